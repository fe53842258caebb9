//! JSON values, split by serde_json without interpreting numbers or merging duplicate keys.

use std::borrow::Cow;
use std::fmt;

use nervix_wire::types::{FieldType, FieldTypeShape, RowField, ScalarType};
use serde_core::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::value::{decode_hex, Value, UNSUPPORTED};
use super::{Converted, DataError};
use crate::fields::element;

const MAX_DEPTH: usize = 64;

#[derive(Default)]
struct Entries<'a> {
    /// The key whose value is malformed.
    failed_key: Option<&'a RawValue>,
}

impl<'a> Visitor<'a> for &mut Entries<'a> {
    type Value = Vec<(&'a RawValue, &'a RawValue)>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key()? {
            let value = map
                .next_value()
                .inspect_err(|_| self.failed_key = Some(key))?;
            entries.push((key, value));
        }
        Ok(entries)
    }
}

/// Splits an object into its keys and the JSON text of their values.
pub(super) fn split_object(text: &str) -> Result<Vec<(Cow<'_, str>, &str)>, DataError> {
    let mut parser = serde_json::Deserializer::from_str(text);
    let mut visitor = Entries::default();
    let entries = parser.deserialize_map(&mut visitor);
    let entries = entries.and_then(|entries| parser.end().map(|()| entries));
    // serde_json's own message may quote the input.
    let entries = entries.map_err(|error| {
        let byte = error.column().max(1);
        let problem = match text.trim_ascii() {
            "{" => "the object spans several lines; convert the file with jq -c .".to_owned(),
            line if line.starts_with('[') => {
                "found an array; convert the file with jq -c '.[]'".to_owned()
            }
            _ => format!("the line is invalid at byte {byte}"),
        };
        let key = visitor.failed_key.and_then(|key| unquote(key.get()).ok());
        DataError {
            column: key.map(Cow::into_owned),
            ..DataError::new(format!("expected one JSON object per line, but {problem}"))
        }
    })?;
    entries
        .into_iter()
        .map(|(key, value)| Ok((unquote(key.get()).map_err(DataError::new)?, value.get())))
        .collect()
}

fn split_list(text: &str) -> Converted<impl Iterator<Item = &str>> {
    let items: Vec<&RawValue> =
        serde_json::from_str(text).map_err(|_| "the value is not a JSON array")?;
    Ok(items.into_iter().map(RawValue::get))
}

fn unquote(json: &str) -> Converted<Cow<'_, str>> {
    match json
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'))
    {
        Some(plain) if !plain.contains('\\') => Ok(plain.into()),
        _ => serde_json::from_str(json)
            .map(Cow::Owned)
            .map_err(|_| "the string contains a lone surrogate"),
    }
}

pub(super) fn parse_list(text: &str) -> Converted<Vec<Value<'_>>> {
    Ok(split_list(text)?.map(file_value).collect())
}

/// Classifies valid JSON from a file.
pub(super) fn file_value(json: &str) -> Value<'_> {
    match json.as_bytes().first() {
        Some(b'n') => Value::Null,
        Some(b't') => Value::Bool(true),
        Some(b'f') => Value::Bool(false),
        Some(b'"') => unquote(json).map_or_else(Value::Invalid, Value::Text),
        Some(b'[' | b'{') => Value::Json(json),
        _ => Value::Number(json),
    }
}

/// Decodes valid JSON from a host, in which an object is a type tag with its payload.
pub(super) fn host_value<'a>(json: &'a str, field: &RowField, depth: usize) -> Value<'a> {
    let value = match file_value(json) {
        _ if depth > MAX_DEPTH => None,
        Value::Text(text) => Some(Value::String(text)),
        Value::Number(text) if text.contains(['.', 'e', 'E']) => {
            text.parse().ok().map(Value::HostFloat)
        }
        Value::Number(text) => Some(text.parse().map_or(Value::Number(text), Value::Int)),
        Value::Json(text) if text.starts_with('{') => tagged_value(text, field, depth + 1),
        Value::Json(text) => split_list(text).ok().map(|items| {
            Value::List(
                items
                    .map(|item| host_value(item, field, depth + 1))
                    .collect(),
            )
        }),
        other => Some(other),
    };
    value.unwrap_or(Value::Invalid(UNSUPPORTED))
}

fn tagged_value<'a>(json: &'a str, field: &RowField, depth: usize) -> Option<Value<'a>> {
    let (tag, payload) = split_object(json).ok()?.pop()?;
    Some(match &*tag {
        "float" => Value::HostFloat(f64::from_bits(payload.parse().ok()?)),
        "decimal" => Value::Decimal(unquote(payload).ok()?),
        "bytes" => Value::Bytes(decode_hex(&unquote(payload).ok()?).ok()?.into()),
        "timestamp_ns" | "duration_ns" if holds_integers(&field.field_type) => {
            Value::Int(payload.parse().ok()?)
        }
        "timestamp" | "timestamp_ns" => Value::Timestamp(payload.parse().ok()?),
        "local_timestamp" => Value::LocalTimestamp(payload.parse().ok()?),
        "date" => Value::Date(payload.parse().ok()?),
        "time" => Value::Time(payload.parse().ok()?),
        "duration" | "duration_ns" => Value::Duration(payload.parse().ok()?),
        "object" => {
            let entries = split_object(payload).ok()?.into_iter();
            Value::Object(
                entries
                    .map(|(key, item)| (key, host_value(item, field, depth)))
                    .collect(),
            )
        }
        "secret" if field.sensitive => host_value(payload, field, depth),
        "secret" => Value::Invalid(
            "the value is a secret, but the field is not SENSITIVE; mark the field, or send \
             get_secret_value()",
        ),
        "redacted" => Value::Invalid("the value is redacted; replace it before sending the row"),
        "out_of_range" => Value::Invalid(super::OUT_OF_RANGE),
        _ => return None,
    })
}

fn holds_integers(field_type: &FieldType) -> bool {
    use ScalarType::{I16, I32, I64, I8, U16, U32, U64, U8};
    match &field_type.shape {
        FieldTypeShape::ScalarFieldType(scalar) => {
            matches!(scalar.scalar, U8 | I8 | U16 | I16 | U32 | I32 | U64 | I64)
        }
        _ => element(field_type).is_some_and(holds_integers),
    }
}
