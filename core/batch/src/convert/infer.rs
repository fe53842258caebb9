//! Type inference: a type remains a candidate only while no value would lose information in it.

use std::borrow::Cow;
use std::collections::HashMap;

use super::column::to_timestamp;
use super::csv::Cell;
use super::names::{collision, field_name, occurrences, renamed, unique_name};
use super::number::{is_digits, parse_float, prints_as, Float};
use super::text::RowSink;
use super::value::Value;
use super::{json, time, DataError, Options};

/// A set of types: one bit for each of `TYPE_NAMES`, then the same for lists of them.
type Types = u16;

/// In order of preference. DURATION is left out because not every server has it.
const TYPE_NAMES: [&str; 6] = ["BOOL", "I64", "U64", "F64", "DATETIME", "STRING"];
const BOOL: Types = 1;
const I64: Types = 2;
const U64: Types = 4;
const F64: Types = 8;
const DATETIME: Types = 16;
const STRING: Types = 32;
const ANY: Types = Types::MAX;
const LIST_SHIFT: usize = 8;

/// A column of the source, and the fields that could hold it.
#[derive(Debug)]
pub struct InferredColumn {
    pub name: String,
    pub field_name: String,
    /// The field name to use if `field_name` collides with that of another column.
    pub unique_name: String,
    types: Types,
    last_row: Option<usize>,
}

impl InferredColumn {
    /// The lossless types, best first, or `None` if all values are null. STRING always works.
    pub fn types(&self) -> Option<Vec<String>> {
        let names = |types: Types| {
            let bits = TYPE_NAMES.iter().enumerate();
            bits.filter(move |(bit, _)| (types >> bit) & 1 == 1)
                .map(|(_, name)| *name)
        };
        let lists = names(self.types >> LIST_SHIFT).map(|name| format!("VEC<{name}>"));
        (self.types != ANY).then(|| names(self.types).map(str::to_owned).chain(lists).collect())
    }
}

pub(super) struct Inference<'a> {
    options: &'a Options,
    columns: Vec<InferredColumn>,
    keys: HashMap<String, usize>,
}

impl<'a> Inference<'a> {
    pub(super) fn new(options: &'a Options) -> Self {
        Self {
            options,
            columns: Vec::new(),
            keys: HashMap::new(),
        }
    }

    fn add(&mut self, name: &str, occurrence: u32, types: Types) -> usize {
        let index = self.columns.len();
        self.keys.insert(name.to_owned(), index);
        self.columns.push(InferredColumn {
            name: name.to_owned(),
            field_name: field_name(name),
            unique_name: unique_name(name, occurrence),
            types,
            last_row: None,
        });
        index
    }

    pub(super) fn finish(mut self) -> Vec<InferredColumn> {
        let options = self.options;
        for (name, text, required) in &options.partitions {
            let name = renamed(name, options);
            if *required && !self.keys.contains_key(name) {
                self.add(
                    name,
                    0,
                    text.as_ref().map_or(ANY, |text| cell_types(text, options)),
                );
            }
        }
        self.columns
    }
}

impl RowSink for Inference<'_> {
    fn header(&mut self, names: &[String]) -> Result<(), DataError> {
        let options = self.options;
        for (name, occurrence) in occurrences(names.iter().map(|name| renamed(name, options))) {
            self.add(name, occurrence, ANY);
        }
        Ok(())
    }

    fn record(&mut self, cells: &[Cell<'_>]) -> Result<(), DataError> {
        for (column, Cell { text, quoted }) in self.columns.iter_mut().zip(cells) {
            let null = text.is_empty() || self.options.is_null_value(text);
            match (null, quoted) {
                (true, true) => column.types &= STRING,
                (false, _) if column.types != STRING => {
                    column.types &= cell_types(text, self.options)
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn object(&mut self, entries: &[(Cow<'_, str>, &str)], row: usize) -> Result<(), DataError> {
        for (key, text) in entries {
            let name = renamed(key, self.options);
            let known = self.keys.get(name).copied();
            let index = known.unwrap_or_else(|| self.add(name, 0, ANY));
            let Some(column) = self.columns.get_mut(index) else {
                continue;
            };
            if column.last_row.replace(row) == Some(row) {
                return Err(collision(name));
            }
            column.types &= match json::file_value(text) {
                Value::Null => ANY,
                Value::Invalid(reason) => return Err(DataError::in_column(name, reason)),
                Value::Json(text) => json::parse_list(text).map_or(0, |items| {
                    let types = items.iter().map(|item| scalar_types(item, self.options));
                    types.fold(ANY, |all, one| all & one) << LIST_SHIFT
                }),
                value => scalar_types(&value, self.options),
            };
        }
        Ok(())
    }
}

fn scalar_types(value: &Value<'_>, options: &Options) -> Types {
    match value {
        Value::Bool(_) => BOOL,
        Value::Number(text) => number_types(text),
        Value::Text(text) => string_types(text, options),
        _ => 0,
    }
}

fn cell_types(text: &str, options: &Options) -> Types {
    match text {
        "true" | "false" | "True" | "False" | "TRUE" | "FALSE" => BOOL | STRING,
        "nan" | "inf" | "-inf" => F64 | STRING,
        _ => number_types(text) | string_types(text, options),
    }
}

fn string_types(text: &str, options: &Options) -> Types {
    if matches!(text, "NaN" | "Infinity" | "-Infinity") {
        return F64 | STRING;
    }
    let fits = time::parse_timestamp(text).is_some()
        && to_timestamp(&Value::Text(text.into()), options)
            .is_ok_and(|ns| i64::try_from(ns).is_ok());
    STRING | only_if(fits, DATETIME)
}

fn only_if(condition: bool, types: Types) -> Types {
    if condition {
        types
    } else {
        0
    }
}

/// Whether the text is like `2310009E13` or `12e4`, which is not how programs print floats.
fn is_code_with_e(text: &str) -> bool {
    text.split_once(['e', 'E'])
        .is_some_and(|(before, after)| before.len() > 1 && is_digits(before) && is_digits(after))
}

/// A plus sign, a leading zero or padding marks a code rather than a number.
fn number_types(text: &str) -> Types {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    match unsigned.as_bytes() {
        [b'0', b'0'..=b'9' | b'e' | b'E', ..] => return 0,
        [b'0'..=b'9'] | [b'0'..=b'9' | b'.', .., b'0'..=b'9'] => {}
        _ => return 0,
    }
    let Ok(float) = text.parse::<f64>() else {
        return 0;
    };
    if is_digits(unsigned) {
        return only_if(text != "-0" && text.parse::<i64>().is_ok(), I64)
            | only_if(text.parse::<u64>().is_ok(), U64)
            | only_if(float.abs() < f64::EXACT_BELOW, F64);
    }
    if is_code_with_e(text) {
        return 0;
    }
    // Up to 15 digits always survive in a normal f64.
    let short = text.len() <= 16 && float.is_normal();
    only_if(
        short || parse_float::<f64>(text).is_ok() && prints_as(float, text),
        F64,
    )
}
