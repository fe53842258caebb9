//! JSON values, split by serde_json without interpreting numbers or merging duplicate keys.
//!
//! The bare `NaN`, `Infinity` and `-Infinity` that Python writes are accepted as numbers.

use std::borrow::Cow;
use std::fmt;

use serde_core::de::{Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::value::Value;
use super::{Converted, DataError, MAX_CELLS, TOO_MANY_CELLS};

const NOT_AN_OBJECT: &str = "the row is not a JSON object";

#[derive(Default)]
struct Entries<'a> {
    /// The key whose value is malformed.
    failed_key: Option<&'a RawValue>,
    too_many: bool,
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
            if entries.len() == MAX_CELLS {
                self.too_many = true;
                return Err(M::Error::custom(TOO_MANY_CELLS));
            }
            entries.push((key, value));
        }
        Ok(entries)
    }
}

/// Passes each item of an array to a function, so that they are never all in memory.
struct Items<F>(F);

impl<'a, F: FnMut(&'a str) -> bool> Visitor<'a> for Items<F> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an array")
    }

    fn visit_seq<S: SeqAccess<'a>>(mut self, mut items: S) -> Result<(), S::Error> {
        while let Some(item) = items.next_element::<&RawValue>()? {
            if !self.0(item.get()) {
                return Err(S::Error::custom("stopped"));
            }
        }
        Ok(())
    }
}

/// Yields the bytes that are not within a string, with their positions.
fn outside_strings(text: &str) -> impl Iterator<Item = (usize, u8)> + '_ {
    let mut bytes = text.bytes().enumerate();
    std::iter::from_fn(move || {
        let (position, byte) = bytes.next()?;
        if byte == b'"' {
            while bytes.find(|(_, byte)| matches!(byte, b'"' | b'\\'))?.1 == b'\\' {
                bytes.next();
            }
        }
        Some((position, byte))
    })
}

/// JSON in which digits of the same length stand for the words that serde_json refuses.
struct Masked<'a> {
    original: &'a str,
    text: Cow<'a, str>,
}

impl<'a> Masked<'a> {
    fn new(original: &'a str) -> Self {
        let mut text = Cow::Borrowed(original);
        if original.contains("NaN") || original.contains("Infinity") {
            let mut previous = b' ';
            for (start, byte) in outside_strings(original) {
                let may_start_value = b":[,".contains(&previous);
                if let Some(word) = non_finite(original, start).filter(|_| may_start_value) {
                    let digits = "1".repeat(word.len());
                    text.to_mut()
                        .replace_range(start..start + word.len(), &digits);
                }
                if !byte.is_ascii_whitespace() {
                    previous = byte;
                }
            }
        }
        Self { original, text }
    }

    /// Returns what the original has in the place of a slice of the masked text.
    fn restore(&self, part: &str) -> &'a str {
        let start = part.as_ptr() as usize - self.text.as_ptr() as usize;
        self.original.get(start..start + part.len()).unwrap_or("")
    }
}

pub(super) const NON_FINITE: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

fn non_finite(text: &str, start: usize) -> Option<&'static str> {
    NON_FINITE.into_iter().find(|word| {
        let rest = text.get(start..).and_then(|text| text.strip_prefix(word));
        rest.is_some_and(|rest| rest.trim_ascii_start().starts_with([',', ']', '}']))
    })
}

/// Splits an object into its keys and the JSON text of their values.
pub(super) fn split_object(text: &str) -> Result<Vec<(Cow<'_, str>, &str)>, DataError> {
    let masked = Masked::new(text);
    let mut parser = serde_json::Deserializer::from_str(&masked.text);
    let mut visitor = Entries::default();
    let entries = parser.deserialize_map(&mut visitor);
    let entries = entries.and_then(|entries| parser.end().map(|()| entries));
    // serde_json's own message may quote the input.
    let entries = entries.map_err(|error| {
        let reason = match text.trim_ascii() {
            _ if visitor.too_many => TOO_MANY_CELLS.to_owned(),
            "{" => "the object spans several lines; put each object on one line, \
                    or all of them in an array"
                .to_owned(),
            row if !row.starts_with('{') => NOT_AN_OBJECT.to_owned(),
            _ if error.line() > 1 => {
                format!("the JSON is invalid in line {} of the row", error.line())
            }
            _ => format!(
                "the JSON is invalid at byte {} of the row",
                error.column().max(1)
            ),
        };
        let key = visitor.failed_key.and_then(|key| unquote(key.get()).ok());
        DataError {
            column: key.map(Cow::into_owned),
            ..DataError::new(reason)
        }
    })?;
    entries
        .into_iter()
        .map(|(key, value)| {
            let key = unquote(masked.restore(key.get())).map_err(DataError::new)?;
            Ok((key, masked.restore(value.get())))
        })
        .collect()
}

/// Visits the JSON text of each item of an array.
pub(super) fn for_each_item<'a>(
    text: &'a str,
    mut visit: impl FnMut(&'a str) -> Converted,
) -> Converted {
    let masked = Masked::new(text);
    let mut parser = serde_json::Deserializer::from_str(&masked.text);
    let mut visited = Ok(());
    let parsed = parser.deserialize_seq(Items(|item| {
        visited = visit(masked.restore(item));
        visited.is_ok()
    }));
    visited?;
    let parsed = parsed.and_then(|()| parser.end());
    parsed.map_err(|_| "the value is not a JSON array")
}

/// Finds the row at the start of `text`, which is the rest of an array of objects.
///
/// Returns the row, which may be empty, and its length with the separator. Returns `None` if more
/// text is needed, or at the closing bracket.
pub(super) fn next_array_row(text: &str, partial: bool) -> Converted<Option<(&str, usize)>> {
    let rest = text.trim_ascii_start();
    match rest.bytes().next() {
        _ if rest.len() < text.len() => return Ok(Some(("", text.len() - rest.len()))),
        Some(b']') if rest.trim_ascii_end() == "]" => return Ok(None),
        Some(b']') => return Err("more text follows the JSON array"),
        Some(b'{') | None => {}
        Some(_) => return Err(NOT_AN_OBJECT),
    }
    let mut depth = 0_usize;
    let last = outside_strings(text).find(|(_, byte)| {
        match byte {
            b'{' => depth += 1,
            b'}' => depth -= 1,
            _ => {}
        }
        depth == 0
    });
    let (row, after) = text.split_at(last.map_or(text.len(), |(position, _)| position + 1));
    let after = after.trim_ascii_start();
    let next = after.strip_prefix(',').map(str::trim_ascii_start);
    match next.unwrap_or(after) {
        "" if partial => Ok(None),
        "" => Err("the JSON array is not closed; the file may be truncated"),
        rest if rest.starts_with(']') == next.is_none() => Ok(Some((row, text.len() - rest.len()))),
        _ => Err("the JSON array has a missing or extra comma after this row"),
    }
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
