//! Source values, and the text spelling of each.

use std::borrow::Cow;
use std::fmt::{Debug, Write};
use std::ops::Range;

use arrow_data::ArrayData;

use super::budget::TOO_LARGE;
use super::{foreign, json, time, Converted};

/// One value as its source has it. Times are in nanoseconds.
#[derive(Debug, Clone)]
pub(super) enum Value<'a> {
    Null,
    Bool(bool),
    Int(i128),
    F32(f32),
    F64(f64),
    /// A float in a host's row, where NaN often stands for a missing value.
    HostFloat(f64),
    Decimal(Cow<'a, str>),
    /// A string in a typed source.
    String(Cow<'a, str>),
    /// The text of an IP address, a path or a URL, which only STRING accepts.
    Locator(Cow<'a, str>),
    /// A CSV cell or JSON string, which may spell any type.
    Text(Cow<'a, str>),
    /// A JSON number, as written.
    Number(&'a str),
    /// A JSON array or object, as written.
    Json(&'a str),
    Bytes(Cow<'a, [u8]>),
    Timestamp(i128),
    LocalTimestamp(i128),
    Date(i128),
    Time(i128),
    Duration(i128),
    List(Vec<Value<'a>>),
    /// A list in Arrow data. It may have far more elements than its buffers have bytes.
    Elements(&'a ArrayData, Range<usize>),
    Object(Vec<(Cow<'a, str>, Value<'a>)>),
    /// Something that no field accepts, with the reason.
    Invalid(&'static str),
}

pub(super) const UNSUPPORTED: &str = "the value's type is not supported";

impl Value<'_> {
    /// The reason to give when a field does not accept this kind of value.
    pub(super) fn mismatch(&self) -> &'static str {
        match self {
            Self::Null => "the value is null or missing, but the field is not OPTIONAL",
            Self::Bool(_) => "got a boolean",
            Self::Int(_) => "got an integer",
            Self::F32(_) | Self::F64(_) | Self::HostFloat(_) => "got a float",
            Self::Decimal(_) => "got a decimal",
            Self::String(_) | Self::Text(_) => "got a string",
            Self::Locator(_) => "got an IP address, a path or a URL",
            Self::Number(_) => "got a number",
            Self::Bytes(_) => "got bytes",
            Self::Timestamp(_) => "got a timestamp",
            Self::LocalTimestamp(_) => "got a timestamp with no zone",
            Self::Date(_) => "got a date",
            Self::Time(_) => "got a time of day",
            Self::Duration(_) => "got a duration",
            Self::List(_) | Self::Elements(..) => "got a list",
            Self::Json(_) | Self::Object(_) => {
                "got a nested value, which loads into STRING as JSON"
            }
            Self::Invalid(reason) => reason,
        }
    }

    /// Visits the elements of a list, or of a JSON array in text.
    pub(super) fn for_each_element(
        &self,
        visit: &mut dyn FnMut(&Value<'_>) -> Converted,
    ) -> Converted {
        match self {
            Self::List(items) => items.iter().try_for_each(visit),
            Self::Elements(array, range) => range
                .clone()
                .try_for_each(|index| visit(&foreign::value(array, index))),
            Self::Json(text) => json::for_each_item(text, |item| visit(&json::file_value(item))),
            Self::String(text) | Self::Text(text) => Value::Json(text).for_each_element(visit),
            _ => Err(self.mismatch()),
        }
    }

    /// Appends the text spelling, without quotes. Fails once `out` exceeds `max_bytes`.
    pub(super) fn write_text(&self, out: &mut String, max_bytes: usize) -> Converted {
        match self {
            Self::Null => out.push_str("null"),
            Self::Bool(value) => write_debug(value, out),
            Self::Int(value) => write_debug(value, out),
            Self::F32(value) if value.is_finite() => write_debug(value, out),
            Self::F32(value) => Self::F64(f64::from(*value)).write_text(out, max_bytes)?,
            Self::F64(value) | Self::HostFloat(value) => match *value {
                f64::INFINITY => out.push_str("Infinity"),
                f64::NEG_INFINITY => out.push_str("-Infinity"),
                _ => write_debug(value, out),
            },
            Self::Decimal(text) | Self::String(text) | Self::Text(text) => out.push_str(text),
            Self::Locator(text) => out.push_str(text),
            Self::Number(text) | Self::Json(text) => out.push_str(text),
            Self::Bytes(bytes) => {
                let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
                out.extend(nibbles.filter_map(|nibble| char::from_digit(nibble.into(), 16)));
            }
            Self::Timestamp(ns) => {
                time::write_timestamp(*ns, out)?;
                out.push('Z');
            }
            Self::LocalTimestamp(ns) => time::write_timestamp(*ns, out)?,
            Self::Date(ns) => time::write_date(*ns, out)?,
            Self::Time(ns) => time::write_time(*ns, out),
            Self::Duration(ns) => time::write_duration(*ns, out),
            Self::List(_) | Self::Elements(..) => {
                let mut separator = "";
                out.push('[');
                self.for_each_element(&mut |item| {
                    out.push_str(separator);
                    separator = ",";
                    item.write_json(out, max_bytes)
                })?;
                out.push(']');
            }
            Self::Object(entries) => {
                out.push('{');
                for (index, (key, item)) in entries.iter().enumerate() {
                    out.push_str(if index == 0 { "" } else { "," });
                    write_json_string(key, out)?;
                    out.push(':');
                    item.write_json(out, max_bytes)?;
                }
                out.push('}');
            }
            Self::Invalid(reason) => return Err(reason),
        }
        Ok(())
    }

    /// Appends the text spelling, in quotes unless it is valid JSON as it is.
    fn write_json(&self, out: &mut String, max_bytes: usize) -> Converted {
        if out.len() > max_bytes {
            return Err(TOO_LARGE);
        }
        let is_unquoted = match self {
            Self::String(text) | Self::Text(text) | Self::Locator(text) => {
                return write_json_string(text, out)
            }
            Self::F32(value) => value.is_finite(),
            Self::F64(value) | Self::HostFloat(value) => value.is_finite(),
            Self::Null | Self::Bool(_) | Self::Int(_) | Self::Decimal(_) | Self::Number(_) => true,
            Self::Json(_) | Self::List(_) | Self::Elements(..) | Self::Object(_) => true,
            _ => false,
        };
        let quote = if is_unquoted { "" } else { "\"" };
        out.push_str(quote);
        self.write_text(out, max_bytes)?;
        out.push_str(quote);
        Ok(())
    }

    /// Appends a CSV cell. Null is an empty cell; an empty value is quoted.
    pub(super) fn write_csv(&self, delimiter: u8, out: &mut String) -> Converted {
        if matches!(self, Self::Null) {
            return Ok(());
        }
        let start = out.len();
        self.write_text(out, usize::MAX)?;
        let cell = out.as_bytes().get(start..).unwrap_or_default();
        let special = |byte: &u8| *byte == delimiter || matches!(byte, b'"' | b'\r' | b'\n');
        if cell.is_empty() || cell.iter().any(special) {
            let escaped = out.split_off(start).replace('"', "\"\"");
            out.extend(["\"", &escaped, "\""]);
        }
        Ok(())
    }
}

/// `Debug` gives a float its shortest exact digits, and always a point or an exponent.
fn write_debug(value: &impl Debug, out: &mut String) {
    let _ = write!(out, "{value:?}");
}

fn write_json_string(text: &str, out: &mut String) -> Converted {
    let needs_escape = |byte| matches!(byte, b'"' | b'\\' | ..b' ');
    match text.bytes().any(needs_escape) {
        true => out.push_str(&serde_json::to_string(text).map_err(|_| UNSUPPORTED)?),
        false => out.extend(["\"", text, "\""]),
    }
    Ok(())
}

pub(super) fn decode_hex(text: &str) -> Converted<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let bytes = text.as_bytes().chunks(2).map(|pair| match pair {
        [high, low] => u8::try_from(digit(high)? * 16 + digit(low)?).ok(),
        _ => None,
    });
    bytes
        .collect::<Option<_>>()
        .ok_or("the text is not pairs of hexadecimal digits")
}

pub(super) fn parse_bool(text: &str) -> Converted<bool> {
    let text = text.trim_ascii();
    let is_one_of = |words: [&str; 5]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    if is_one_of(["true", "t", "yes", "y", "1"]) {
        Ok(true)
    } else if is_one_of(["false", "f", "no", "n", "0"]) {
        Ok(false)
    } else {
        Err("the text is neither true nor false")
    }
}
