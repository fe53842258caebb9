//! Matching column names to fields.
//!
//! A column's field depends on its own name only, so reordering columns cannot swap their values.

use std::collections::{HashMap, HashSet};

use nervix_wire::types::RowField;

use super::value::Value;
use super::{DataError, Options};

const MAX_NAME_BYTES: usize = 128;

/// ASCII spellings, and the letters that they stand for. Users' schemas depend on this table.
const ACCENTS: &[(&str, &str)] = &[
    ("a", "àáâãäåāăąǎǟǡǻȁȃȧạảấầẩẫậắằẳẵặ"),
    ("ae", "æ"),
    ("c", "çćĉċč"),
    ("d", "ďðđ"),
    ("e", "èéêëēĕėęěȅȇȩẹẻẽếềểễệ"),
    ("g", "ĝğġģǧǵ"),
    ("h", "ĥȟħ"),
    ("i", "ìíîïĩīĭįǐȉȋỉịı"),
    ("j", "ĵǰ"),
    ("k", "ķǩ"),
    ("l", "ĺļľłŀ"),
    ("n", "ñńņňǹ"),
    ("o", "òóôõöōŏőơǒǫǭȍȏȫȭȯȱọỏốồổỗộớờởỡợø"),
    ("oe", "œ"),
    ("r", "ŕŗřȑȓ"),
    ("s", "śŝşšș"),
    ("ss", "ß"),
    ("t", "ţťțŧ"),
    ("th", "þ"),
    ("u", "ùúûüũūŭůűųưǔǖǘǚǜȕȗụủứừửữự"),
    ("w", "ŵ"),
    ("y", "ýÿŷȳỳỵỷỹ"),
    ("z", "źżž"),
];

/// Lowers the case and removes accents: `Größe` becomes `grosse`.
fn fold(column: &str) -> String {
    let mut folded = String::with_capacity(column.len());
    for letter in column.chars().flat_map(char::to_lowercase) {
        match letter {
            '\0'..='\x7f' => folded.push(letter),
            '\u{300}'..='\u{36f}' => {} // An accent that follows its letter.
            _ => match ACCENTS.iter().find(|(_, letters)| letters.contains(letter)) {
                Some((ascii, _)) => folded.push_str(ascii),
                None => folded.push(letter),
            },
        }
    }
    folded
}

/// Makes a valid field name: `Order ID` becomes `order_id`, and `2024` becomes `_2024`.
///
/// If letters would be lost, a hash keeps `Цена 2023` apart from `Вес 2023`.
pub(super) fn field_name(column: &str) -> String {
    let folded = fold(column);
    match folded.contains(|letter: char| letter.is_alphanumeric() && !letter.is_ascii()) {
        true => unique_name(column, 0),
        false => join_words(&folded),
    }
}

fn join_words(folded: &str) -> String {
    let words = folded.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let mut name = words.join("_");
    if name.is_empty() {
        name.push_str("column");
    } else if name.starts_with(|letter: char| letter.is_ascii_digit()) {
        name.insert(0, '_');
    }
    name.truncate(MAX_NAME_BYTES);
    name
}

/// The field name with a hash of the original, for columns whose field names collide.
pub(super) fn unique_name(column: &str, occurrence: u32) -> String {
    let input = column.bytes().map(u32::from).chain([occurrence]);
    // FNV-1a. Users' schemas contain the result, so it must never change.
    let hash = input.fold(0x811c_9dc5, |hash: u32, item| {
        (hash ^ item).wrapping_mul(0x0100_0193)
    });
    let mut name = join_words(&fold(column));
    name.truncate(MAX_NAME_BYTES - 9);
    format!("{name}_{hash:08x}")
}

pub(super) fn renamed<'a>(column: &'a str, options: &'a Options) -> &'a str {
    options.rename.get(column).map_or(column, String::as_str)
}

/// Pairs each name with the number of identical names before it.
pub(super) fn occurrences<'a>(
    names: impl Iterator<Item = &'a str>,
) -> impl Iterator<Item = (&'a str, u32)> {
    let mut seen = HashMap::new();
    names.map(move |name| {
        (
            name,
            *seen
                .entry(name)
                .and_modify(|count| *count += 1)
                .or_insert(0),
        )
    })
}

pub(super) fn collision(field: &str) -> DataError {
    DataError::in_column(
        field,
        "several columns match this field; rename or remove all but one",
    )
}

/// The result of matching a row key against the fields of the schema.
#[derive(Clone, Copy)]
pub(super) enum KeyMatch {
    Field(usize),
    Ignored,
    /// Matches no field but resembles a renamed key. Ignored only if the row also has that key.
    NearRename,
}

pub(super) struct Matcher<'a> {
    fields: &'a [RowField],
    options: &'a Options,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(fields: &'a [RowField], options: &'a Options) -> Self {
        Self { fields, options }
    }

    fn find(&self, name: &str, occurrence: u32) -> Option<usize> {
        let names = || self.fields.iter().map(|field| &field.name);
        let position = |name: &str| names().position(|field| field.eq_ignore_ascii_case(name));
        names()
            .position(|field| occurrence == 0 && field == name)
            .or_else(|| position(&unique_name(name, occurrence)))
            .or_else(|| position(name))
            .or_else(|| position(&field_name(name)))
    }

    fn field_list(&self) -> String {
        let names: Vec<&str> = self
            .fields
            .iter()
            .map(|field| field.name.as_str())
            .collect();
        names.join(", ")
    }

    fn check_extra(&self, column: &str) -> Result<(), DataError> {
        // pandas stores an unnamed index under such a name.
        if self.options.ignore_extra || column.starts_with("__index_level_") {
            return Ok(());
        }
        let fields = self.field_list();
        let reason =
            format!("the schema has no such field ({fields}); rename, remove or ignore it");
        Err(DataError::in_column(column, reason))
    }

    /// Refuses to drop a column that an unused rename was evidently meant for.
    pub(super) fn check_missed_rename(
        &self,
        extra: &str,
        columns: &HashSet<&str>,
    ) -> Result<(), DataError> {
        let is_missed = |old: &String| {
            !columns.contains(old.as_str())
                && (old.eq_ignore_ascii_case(extra.trim()) || *old == field_name(extra))
        };
        if self.options.rename.keys().any(is_missed) {
            let reason = "to rename this column, spell its name exactly as the source does";
            return Err(DataError::in_column(extra, reason));
        }
        Ok(())
    }

    /// The error for a header or row in which no name, starting with `first`, has a field.
    pub(super) fn no_match(&self, first: &str, advice: &str) -> DataError {
        let fields = self.field_list();
        let reason = format!("no column matches a field ({fields}); {advice}");
        // If a file has no header, these names are its first row's values.
        match self.fields.iter().any(|field| field.sensitive) {
            true => DataError::new(reason),
            false => DataError::in_column(first, reason),
        }
    }

    /// The field that a column of this name loads into.
    pub(super) fn field(&self, column: &str) -> Option<usize> {
        self.find(renamed(column, self.options), 0)
    }

    pub(super) fn key(&self, key: &str) -> Result<KeyMatch, DataError> {
        if let Some(index) = self.field(key) {
            return Ok(KeyMatch::Field(index));
        }
        self.check_extra(key)?;
        Ok(match self.check_missed_rename(key, &HashSet::new()) {
            Ok(()) => KeyMatch::Ignored,
            Err(_) => KeyMatch::NearRename,
        })
    }

    /// For each field, its value in rows that lack it: that of a partition, or null.
    pub(super) fn defaults(&self) -> Result<Vec<Value<'a>>, DataError> {
        let mut defaults = vec![Value::Null; self.fields.len()];
        for (name, text, required) in &self.options.partitions {
            let found = self.field(name);
            match found.and_then(|index| defaults.get_mut(index)) {
                Some(value) => {
                    *value = text
                        .as_ref()
                        .map_or(Value::Null, |text| Value::Text(text.into()))
                }
                None if *required => self.check_extra(name)?,
                None => {}
            }
        }
        Ok(defaults)
    }

    /// For each field, the position of its column. `advice` is given if no column matches.
    pub(super) fn columns(
        &self,
        columns: &[&str],
        advice: &str,
    ) -> Result<Vec<Option<usize>>, DataError> {
        let mut positions = vec![None; self.fields.len()];
        let mut extra = Vec::new();
        let names = occurrences(columns.iter().map(|name| renamed(name, self.options)));
        for (position, (name, occurrence)) in names.enumerate() {
            let found = self.find(name, occurrence);
            match found.and_then(|index| positions.get_mut(index).zip(self.fields.get(index))) {
                Some((Some(_), field)) => return Err(collision(&field.name)),
                Some((slot, _)) => *slot = Some(position),
                None => extra.push(name),
            }
        }
        if let Some(first) = extra.first().filter(|_| extra.len() == columns.len()) {
            return Err(self.no_match(first, advice));
        }
        let all = columns.iter().copied().collect();
        for name in extra {
            self.check_missed_rename(name, &all)?;
            self.check_extra(name)?;
        }
        for ((field, position), default) in self.fields.iter().zip(&positions).zip(self.defaults()?)
        {
            if position.is_none() && !field.nullable && matches!(default, Value::Null) {
                let reason = "the column is missing, and the field is not OPTIONAL";
                return Err(DataError::in_column(&field.name, reason));
            }
        }
        Ok(positions)
    }
}
