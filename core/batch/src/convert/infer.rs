//! Type inference: a type remains a candidate only while no value would lose information in it.

use std::borrow::Cow;
use std::collections::HashMap;

use super::column::text_to_timestamp;
use super::csv::Cell;
use super::names::{collision, field_name, occurrences, renamed, unique_name};
use super::number::{is_digits, parse_float, prints_as, Float};
use super::options::Format;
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

/// Common spellings of a missing value. Being constants, these may appear in messages.
const NULL_MARKERS: [&str; 12] = [
    "NA", "N/A", "n/a", "na", "#N/A", "NULL", "null", "None", "\\N", "?", "-", ".",
];

/// A column of the source, and the fields that could hold it.
#[derive(Debug, Default)]
pub struct InferredColumn {
    pub name: String,
    pub field_name: String,
    /// The field name to use if `field_name` collides with that of another column.
    pub unique_name: String,
    /// CSV cells such as `NA`, which `types` leaves out. Unless they are nulls, only STRING works.
    pub null_markers: Vec<&'static str>,
    /// The fewest decimal places of any CSV cell that has some.
    pub fewest_places: Option<usize>,
    /// The most decimal places of any CSV cell in which the last of them is a zero.
    pub padded_places: usize,
    /// Whether a cell equals the column's header cell.
    pub repeats_header: bool,
    /// Whether a quoted cell contains a line break.
    pub spans_lines: bool,
    header: String,
    header_types: Types,
    types: Types,
    last_row: Option<usize>,
}

impl InferredColumn {
    /// The lossless types, best first, or `None` if all values are null. STRING always works.
    pub fn types(&self) -> Option<Vec<String>> {
        type_names(self.types)
    }

    /// The types that the header cell would fit if it were a value, or `None` for a null.
    pub fn header_types(&self) -> Option<Vec<String>> {
        type_names(self.header_types)
    }

    fn add_cell(&mut self, text: &str, quoted: bool, options: &Options) {
        self.repeats_header |= !text.is_empty() && text == self.header;
        self.spans_lines |= quoted && text.contains(['\r', '\n']);
        if self.types == STRING {
            return;
        }
        if text.is_empty() || options.is_null_value(text) {
            self.types &= if quoted { STRING } else { ANY };
        } else if let Some(marker) = null_marker(text).filter(|_| !quoted) {
            if !self.null_markers.contains(&marker) {
                self.null_markers.push(marker);
            }
        } else {
            self.types &= cell_types(text, options);
            self.count_places(text);
        }
    }

    fn count_places(&mut self, text: &str) {
        let fraction = text.split_once('.').map(|(_, fraction)| fraction);
        if let Some(fraction) = fraction.filter(|fraction| is_digits(fraction)) {
            let places = fraction.len();
            self.fewest_places = Some(self.fewest_places.map_or(places, |few| few.min(places)));
            if fraction.ends_with('0') {
                self.padded_places = self.padded_places.max(places);
            }
        }
    }
}

fn null_marker(text: &str) -> Option<&'static str> {
    NULL_MARKERS.into_iter().find(|marker| *marker == text)
}

fn type_names(types: Types) -> Option<Vec<String>> {
    let names = |types: Types| {
        let bits = TYPE_NAMES.iter().enumerate();
        bits.filter(move |(bit, _)| (types >> bit) & 1 == 1)
            .map(|(_, name)| *name)
    };
    let lists = names(types >> LIST_SHIFT).map(|name| format!("VEC<{name}>"));
    (types != ANY).then(|| names(types).map(str::to_owned).chain(lists).collect())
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
            header_types: ANY,
            ..InferredColumn::default()
        });
        index
    }

    pub(super) fn finish(mut self) -> Vec<InferredColumn> {
        let options = self.options;
        for (name, text, required) in &options.partitions {
            let name = renamed(name, options);
            let types = text.as_ref().map_or(ANY, |text| cell_types(text, options));
            match self
                .keys
                .get(name)
                .and_then(|index| self.columns.get_mut(*index))
            {
                // A JSON row that lacks the key gets the partition's value.
                Some(column) if options.format != Format::Csv => column.types &= types,
                None if *required => drop(self.add(name, 0, types)),
                _ => {}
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
        for (column, text) in self.columns.iter_mut().zip(names) {
            column.header.clone_from(text);
            if !(text.is_empty() || options.is_null_value(text) || null_marker(text).is_some()) {
                column.header_types = cell_types(text, options);
            }
        }
        Ok(())
    }

    fn record(&mut self, cells: &[Cell<'_>]) -> Result<(), DataError> {
        for (column, Cell { text, quoted }) in self.columns.iter_mut().zip(cells) {
            column.add_cell(text, *quoted, self.options);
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
                value @ Value::Json(_) => {
                    let mut types = ANY;
                    let visited = value.for_each_element(&mut |item| {
                        types &= scalar_types(item, self.options);
                        Ok(())
                    });
                    only_if(visited.is_ok(), types << LIST_SHIFT)
                }
                value => scalar_types(&value, self.options),
            };
        }
        Ok(())
    }
}

fn scalar_types(value: &Value<'_>, options: &Options) -> Types {
    match value {
        Value::Bool(_) => BOOL,
        Value::Number(text) if json::NON_FINITE.contains(text) => F64,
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
    if json::NON_FINITE.contains(&text) {
        return F64 | STRING;
    }
    let fits = time::parse_timestamp(text).is_some()
        && !may_be_time_range(text)
        && text_to_timestamp(text, options).is_ok_and(|ns| i64::try_from(ns).is_ok());
    STRING | only_if(fits, DATETIME)
}

/// Whether a timestamp's offset may be the end of a slot, as in `2024-01-31 09:00-12:00`.
fn may_be_time_range(timestamp: &str) -> bool {
    let time = timestamp.get("2024-01-31".len()..).unwrap_or_default();
    let has_seconds = |clock: &str| clock.matches(':').count() == 2;
    time.split_once('-')
        .is_some_and(|(start, end)| !has_seconds(start) || has_seconds(end) || end > "12:00")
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
