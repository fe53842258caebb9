//! Conversion options. Hosts pass them as JSON; nervix_client_ext.h lists the keys.

use std::collections::BTreeMap;

use serde_core::de::DeserializeOwned;
use serde_json::Value as Json;
use tz::TimeZone;

use super::value::decode_hex;
use crate::BatchError;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Format {
    #[default]
    Csv,
    JsonLines,
    /// The text after the opening bracket of a JSON array of objects.
    JsonArray,
}

/// The CSV quote character, or `None` if quotes are ordinary text.
#[derive(Debug, Clone, Copy)]
pub(super) struct Quote(pub(super) Option<u8>);

impl Default for Quote {
    fn default() -> Self {
        Self(Some(b'"'))
    }
}

/// How to read and convert data.
#[derive(Debug, Default)]
pub struct Options {
    pub(super) cast: bool,
    pub(super) rename: BTreeMap<String, String>,
    pub(super) ignore_extra: bool,
    /// Name, value, and whether a field must exist for it. Used where the data lacks the column.
    pub(super) partitions: Vec<(String, Option<String>, bool)>,
    /// `None` is UTC.
    pub(super) timezone: Option<TimeZone>,
    /// Units as powers of ten of a nanosecond.
    pub(super) epoch_unit: Option<u8>,
    pub(super) duration_unit: Option<u8>,
    /// Bytes load into STRING fields if they are UTF-8.
    pub(super) bytes_are_text: bool,
    /// The memory that the converted values may take.
    pub(super) max_bytes: Option<usize>,
    pub(super) format: Format,
    pub(super) delimiter: Option<u8>,
    pub(super) quote: Quote,
    pub(super) null_values: Vec<String>,
    pub(super) header: Option<Vec<String>>,
    /// More text follows, so an unterminated last record is left unread.
    pub(super) partial: bool,
    /// The rows in the earlier blocks of the same file.
    pub(super) rows_before: usize,
    pub(super) max_rows: Option<usize>,
    /// Count rows without looking at their values.
    pub(super) skip: bool,
}

impl Options {
    /// Parses a JSON object. An empty string selects the defaults.
    ///
    /// # Errors
    /// [`BatchError::Argument`] for an unknown or invalid option.
    pub fn parse(json: &str) -> Result<Self, BatchError> {
        let mut options = Self::default();
        if json.is_empty() {
            return Ok(options);
        }
        let Ok(Json::Object(entries)) = serde_json::from_str(json) else {
            return Err(BatchError::Argument(
                "options must be a JSON object".to_owned(),
            ));
        };
        for (key, value) in entries {
            if !value.is_null() && options.set(&key, value).is_none() {
                return Err(BatchError::Argument(format!("invalid option {key:?}")));
            }
        }
        if options.quote.0 == Some(options.delimiter.unwrap_or(b',')) {
            return Err(BatchError::Argument(
                "the quote and the delimiter must differ".to_owned(),
            ));
        }
        Ok(options)
    }

    fn set(&mut self, key: &str, value: Json) -> Option<()> {
        match key {
            "cast" => self.cast = value.as_bool()?,
            "rename" => self.rename = typed(value)?,
            "ignore_extra" => self.ignore_extra = value.as_bool()?,
            "partitions" => self.partitions = typed(value)?,
            "timezone" => self.timezone = Some(timezone(&value)?),
            "epoch_unit" => self.epoch_unit = Some(unit(&value)?),
            "duration_unit" => self.duration_unit = Some(unit(&value)?),
            "format" => {
                self.format = match value.as_str()? {
                    "csv" => Format::Csv,
                    "jsonl" => Format::JsonLines,
                    "json_array" => Format::JsonArray,
                    _ => return None,
                }
            }
            "delimiter" => match value.as_str()?.as_bytes() {
                [byte] if !b"\r\n".contains(byte) => self.delimiter = Some(*byte),
                _ => return None,
            },
            "quote" => match value.as_str()?.as_bytes() {
                [] => self.quote = Quote(None),
                [byte] if !b"\r\n".contains(byte) => self.quote = Quote(Some(*byte)),
                _ => return None,
            },
            "bytes_are_text" => self.bytes_are_text = value.as_bool()?,
            "max_bytes" => self.max_bytes = Some(value.as_u64()?.try_into().ok()?),
            "null_values" => self.null_values = typed(value)?,
            "header" => self.header = Some(typed(value)?),
            "partial" => self.partial = value.as_bool()?,
            "rows_before" => self.rows_before = value.as_u64()?.try_into().ok()?,
            "max_rows" => self.max_rows = Some(value.as_u64()?.try_into().ok()?),
            "skip" => self.skip = value.as_bool()?,
            _ => return None,
        }
        Some(())
    }

    #[inline]
    pub(super) fn is_null_value(&self, text: &str) -> bool {
        self.null_values
            .iter()
            .any(|null| null.len() == text.len() && null.bytes().eq(text.bytes()))
    }
}

fn typed<T: DeserializeOwned>(value: Json) -> Option<T> {
    serde_json::from_value(value).ok()
}

fn unit(value: &Json) -> Option<u8> {
    match value.as_str()? {
        "s" => Some(9),
        "ms" => Some(6),
        "us" => Some(3),
        "ns" => Some(0),
        _ => None,
    }
}

fn timezone(value: &Json) -> Option<TimeZone> {
    match value.as_str() {
        Some(tzif) => TimeZone::from_tz_data(&decode_hex(tzif).ok()?).ok(),
        None => TimeZone::fixed(value.as_i64()?.try_into().ok()?).ok(),
    }
}
