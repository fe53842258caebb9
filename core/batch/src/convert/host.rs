//! The values of a host's rows that it cannot pack itself, one at a time.
//!
//! "Host values" in nervix_client_ext.h describes their encoding.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use nervix_wire::types::{RowField, RowSchema, ScalarType};

use super::budget::{Budget, TOO_LARGE};
use super::column::ColumnBuilder;
use super::names::{collision, KeyMatch, Matcher};
use super::value::Value;
use super::{DataError, Options, OUT_OF_RANGE};
use crate::fields::innermost;

const MAX_DEPTH: usize = 64;
const MALFORMED: &str = "the value is malformed";
const TOO_DEEP: &str = "the value refers to itself, or is nested more than 64 levels deep";
const NESTED_MODEL: &str = "a model or dataclass is nested in a pydantic model, which may leave \
                            some of it out; send the outer model's model_dump()";
const NESTED_DICT: &str = "the pydantic model has a TypedDict, of which it may leave some keys \
                           out; send its model_dump()";
const EXPOSED_SECRET: &str = "the value is a secret, but the field is not SENSITIVE; mark the \
                              field, or send get_secret_value()";

/// Applies the conversion table to the keys and values of a host's rows.
#[derive(Debug)]
pub struct Converter {
    schema: Arc<RowSchema>,
    options: Options,
}

impl Converter {
    pub fn new(schema: Arc<RowSchema>, options: Options) -> Self {
        Self { schema, options }
    }

    /// Returns the position of the field that a key loads into.
    pub fn field(&self, key: &str) -> Option<usize> {
        Matcher::new(&self.schema.fields, &self.options).field(key)
    }

    /// Checks all keys of one row.
    ///
    /// # Errors
    /// A key has no field and cannot be ignored, two share a field, or none has one.
    pub fn check_keys(&self, keys: &[String]) -> Result<(), DataError> {
        let matcher = Matcher::new(&self.schema.fields, &self.options);
        let all = keys.iter().map(String::as_str).collect();
        let mut taken = HashSet::new();
        for key in keys {
            match matcher.key(key)? {
                KeyMatch::Field(index) if !taken.insert(index) => {
                    let field = self.schema.fields.get(index);
                    return Err(collision(field.map_or(key, |field| &field.name)));
                }
                KeyMatch::NearRename => matcher.check_missed_rename(key, &all)?,
                KeyMatch::Field(_) | KeyMatch::Ignored => {}
            }
        }
        match keys.first().filter(|_| taken.is_empty()) {
            Some(first) => Err(matcher.no_match(first, "check the keys")),
            None => Ok(()),
        }
    }

    /// Converts a value to its part of a packed row. Returns `None` if there is no such field.
    pub fn pack(&self, index: usize, encoded: &[u8]) -> Option<Result<Vec<u8>, DataError>> {
        let field = self.schema.fields.get(index)?;
        let budget = Budget::new(&self.options);
        let column = ColumnBuilder::new(field, &self.options, &budget);
        let mut reader = Reader {
            rest: encoded,
            field,
        };
        Some(match reader.value(0, Within::Plain) {
            Ok(value) if reader.rest.is_empty() => column.pack(&value),
            Ok(_) => Err(column.error(MALFORMED)),
            Err(reason) => Err(column.error(&reason)),
        })
    }
}

/// A reason may name a class, but never shows a value.
type Decoded<T> = Result<T, String>;

/// The container of a value. pydantic's serializer would filter its models, or also its dicts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Within {
    Plain,
    Pydantic,
    PydanticWithTypedDict,
}

struct Reader<'a> {
    rest: &'a [u8],
    field: &'a RowField,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: u64) -> Decoded<&'a [u8]> {
        let parts = usize::try_from(length).ok();
        let parts = parts.and_then(|length| self.rest.split_at_checked(length));
        let (taken, rest) = parts.ok_or(MALFORMED)?;
        self.rest = rest;
        Ok(taken)
    }

    fn value(&mut self, depth: usize, mut within: Within) -> Decoded<Value<'a>> {
        let count = self.rest.iter().take_while(|tag| tag.is_ascii_uppercase());
        let mut meaning = None;
        let mut inner_meaning = None;
        for tag in self.take(count.count() as u64)? {
            match tag {
                b'S' if !self.field.sensitive => return Err(EXPOSED_SECRET.into()),
                b'M' if within != Within::Plain => return Err(NESTED_MODEL.into()),
                b'S' | b'M' => {}
                b'P' => within = within.max(Within::Pydantic),
                b'Q' => within = Within::PydanticWithTypedDict,
                _ if meaning.is_none() => meaning = Some(*tag),
                _ if inner_meaning.is_none() => inner_meaning = Some(*tag),
                _ => return Err(MALFORMED.into()),
            }
        }
        let value = self.plain_value(depth, within)?;
        let mut tags = inner_meaning.into_iter().chain(meaning);
        tags.try_fold(value, |value, tag| self.interpret(tag, value))
    }

    fn plain_value(&mut self, depth: usize, within: Within) -> Decoded<Value<'a>> {
        let ([kind, number @ ..], rest) = self.rest.split_first_chunk::<9>().ok_or(MALFORMED)?;
        self.rest = rest;
        let number = u64::from_le_bytes(*number);
        Ok(match kind {
            b'0' => Value::Null,
            b'?' => Value::Bool(number != 0),
            b'i' => Value::Int((number as i64).into()),
            b'f' => Value::HostFloat(f64::from_bits(number)),
            b'y' => Value::Bytes(self.take(number)?.into()),
            b's' => {
                let text = std::str::from_utf8(self.take(number)?);
                Value::String(text.map_err(|_| MALFORMED)?.into())
            }
            b'[' | b'{' if depth >= MAX_DEPTH => return Err(TOO_DEEP.into()),
            b'[' => {
                let items = (0..number).map(|_| self.value(depth + 1, within));
                Value::List(items.collect::<Decoded<_>>()?)
            }
            b'{' if within == Within::PydanticWithTypedDict => return Err(NESTED_DICT.into()),
            b'{' => {
                let entries = (0..number).map(|_| match self.value(depth + 1, within)? {
                    Value::String(key) => Ok((key, self.value(depth + 1, within)?)),
                    _ => Err(MALFORMED.into()),
                });
                Value::Object(entries.collect::<Decoded<_>>()?)
            }
            _ => return Err(MALFORMED.into()),
        })
    }

    fn interpret(&self, tag: u8, value: Value<'a>) -> Decoded<Value<'a>> {
        Ok(match (tag, value) {
            (b'I', Value::String(Cow::Borrowed(text))) => {
                text.parse().map_or(Value::Number(text), Value::Int)
            }
            (b'F', Value::String(text)) if text.ends_with("Infinity") || text.contains("NaN") => {
                let name = text.trim_end_matches(|digit: char| digit.is_ascii_digit());
                Value::F64(name.parse().map_err(|_| OUT_OF_RANGE)?) // A signalling NaN fails.
            }
            (b'F', Value::String(text)) => Value::Decimal(text),
            (b'X', Value::String(text)) => Value::Locator(text),
            // No time is as far from zero, and arithmetic on it could overflow.
            (_, Value::Int(ns)) if ns.unsigned_abs() >> 120 != 0 => return Err(OUT_OF_RANGE.into()),
            (b'N' | b'E', Value::Int(ns)) if self.holds_integers() => Value::Int(ns),
            (b'T' | b'N', Value::Int(ns)) => Value::Timestamp(ns),
            (b'D' | b'E', Value::Int(ns)) => Value::Duration(ns),
            (b'L', Value::Int(ns)) => Value::LocalTimestamp(ns),
            (b'A', Value::Int(ns)) => Value::Date(ns),
            (b'C', Value::Int(ns)) => Value::Time(ns),
            (tag, value) => return Err(refusal(tag, &value)),
        })
    }

    fn holds_integers(&self) -> bool {
        use ScalarType::{I16, I32, I64, I8, U16, U32, U64, U8};
        let scalar = innermost(&self.field.field_type);
        matches!(scalar, Some(U8 | I8 | U16 | I16 | U32 | I32 | U64 | I64))
    }
}

#[cold]
fn refusal(tag: u8, value: &Value<'_>) -> String {
    match (tag, value) {
        (b'U', Value::String(class)) => format!(
            "a value of type {class} is not supported; convert it, for example to a str or a list"
        ),
        (b'K', Value::String(class)) => {
            format!("a nested key of type {class} is not supported; convert it to a str")
        }
        (b'R', _) => "the value is redacted; replace it before sending the row".into(),
        (b'G', _) => "the string contains a lone surrogate".into(),
        (b'Y', _) => TOO_DEEP.into(),
        (b'Z', _) => TOO_LARGE.into(),
        (b'O', _) | (_, Value::Number(_)) => OUT_OF_RANGE.into(),
        _ => MALFORMED.into(),
    }
}
