//! Arrow data of any library, to a batch or to text.

use std::ops::Range;
use std::sync::Arc;

use arrow_data::transform::MutableArrayData;
use arrow_data::ArrayData;
use arrow_schema::{DataType, Field, Fields, IntervalUnit, TimeUnit};
use nervix_wire::types::{FieldType, RowField, RowSchema};

use super::budget::Budget;
use super::column::{advise_cast, advise_column, ColumnBuilder};
use super::foreign::{self, copy_size, unit_ns, MALFORMED};
use super::names::Matcher;
use super::options::Format;
use super::value::Value;
use super::{DataError, Options};
use crate::batch::same_type;
use crate::fields::{data_type, element, type_name, REDACTED};
use crate::Batch;

const UTC_NAMES: [&str; 4] = ["+00:00", "UTC", "Etc/UTC", "Z"];

/// Converts struct arrays of one Arrow schema to a batch.
#[derive(Debug)]
pub struct Conversion<'a> {
    schema: &'a Arc<RowSchema>,
    options: &'a Options,
    source_fields: Fields,
    /// The column of each field.
    positions: Vec<Option<usize>>,
    defaults: Vec<Value<'a>>,
}

impl<'a> Conversion<'a> {
    /// Matches columns to fields by name.
    ///
    /// # Errors
    /// The first column that is missing, unknown, redacted, or of another type without `cast`.
    pub fn new(
        schema: &'a Arc<RowSchema>,
        source_fields: &Fields,
        options: &'a Options,
    ) -> Result<Self, DataError> {
        let matcher = Matcher::new(&schema.fields, options);
        let names: Vec<&str> = source_fields
            .iter()
            .map(|field| field.name().as_str())
            .collect();
        let positions = matcher.columns(&names, "check the names")?;
        for (field, position) in schema.fields.iter().zip(&positions) {
            let Some(column) = position.and_then(|position| source_fields.get(position)) else {
                continue;
            };
            if let Some(reason) = refusal(column) {
                return Err(DataError::in_column(&field.name, reason));
            }
            let actual = column.data_type();
            if !options.cast && !same_values(actual, &data_type(&field.field_type)?) {
                let expected = type_name(&field.field_type);
                let advice = match spells_uuids(column, field) {
                    true => advise(&DataType::Utf8, &field.field_type, options),
                    false => advise(actual, &field.field_type, options),
                };
                let reason = format!("expected {expected}: got {actual}; {advice}");
                return Err(DataError::in_column(&field.name, reason));
            }
        }
        Ok(Self {
            schema,
            options,
            source_fields: source_fields.clone(),
            positions,
            defaults: matcher.defaults()?,
        })
    }

    /// Refuses to fill a field with nulls if pandas stored its values as a range in the metadata.
    ///
    /// The range cannot be trusted, because sorting or filtering a table keeps its metadata.
    /// `metadata` returns the schema's `pandas` entry, and is called only if a column is missing.
    ///
    /// # Errors
    /// The name of such an index.
    pub fn check_pandas_index(
        &self,
        metadata: impl FnOnce() -> Option<String>,
    ) -> Result<(), DataError> {
        if !self.positions.contains(&None) {
            return Ok(());
        }
        let Some(name) = metadata().as_deref().and_then(range_index_name) else {
            return Ok(());
        };
        let field = Matcher::new(&self.schema.fields, self.options).field(&name);
        match field.and_then(|index| self.positions.get(index).zip(self.defaults.get(index))) {
            Some((None, Value::Null)) => {
                let reason = "this pandas index is stored only as metadata; pass the DataFrame \
                              or convert it with preserve_index=True";
                Err(DataError::in_column(&name, reason))
            }
            _ => Ok(()),
        }
    }

    /// Joins `chunks`, which have the schema given to [`Conversion::new`], into one batch.
    ///
    /// # Errors
    /// The first column that does not fit, and its first such row.
    pub fn batch(&self, chunks: &[ArrayData]) -> Result<Batch, DataError> {
        let mut rows = 0;
        for chunk in chunks {
            if let Some(row) = chunk
                .nulls()
                .and_then(|nulls| nulls.iter().position(|valid| !valid))
            {
                return Err(DataError::new("the whole row is null").at_row(rows + row));
            }
            rows += chunk.len();
        }
        // If copying whole columns fails, going value by value finds the row.
        match self.build(chunks, rows, true) {
            Err(error) if !error.too_large => self.build(chunks, rows, false),
            result => result,
        }
    }

    fn build(&self, chunks: &[ArrayData], rows: usize, copy: bool) -> Result<Batch, DataError> {
        let budget = Budget::new(self.options);
        let mut columns = Vec::with_capacity(self.positions.len());
        let sources = self.positions.iter().zip(&self.defaults);
        for (field, (position, default)) in self.schema.fields.iter().zip(sources) {
            let copied = position
                .filter(|_| copy)
                .and_then(|position| whole_column(field, chunks, position, self.options, &budget));
            if let Some(column) = copied {
                columns.push(column);
                continue;
            }
            let column = position.and_then(|position| self.source_fields.get(position));
            let spell_uuids = column.is_some_and(|column| spells_uuids(column, field));
            let mut builder = ColumnBuilder::new(field, self.options, &budget);
            for chunk in chunks {
                let array = position.and_then(|position| chunk.child_data().get(position));
                for index in child_rows(chunk) {
                    let value = match array {
                        Some(array) if spell_uuids => spell_uuid(foreign::value(array, index)),
                        Some(array) => foreign::value(array, index),
                        None if position.is_some() => Value::Invalid(MALFORMED),
                        None => default.clone(),
                    };
                    let row = builder.len();
                    builder.push(&value).map_err(|error| error.at_row(row))?;
                }
            }
            columns.push(builder.finish()?);
        }
        Ok(Batch::copy_from(Arc::clone(self.schema), rows, &columns)?)
    }
}

fn range_index_name(pandas_metadata: &str) -> Option<String> {
    let metadata: serde_json::Value = serde_json::from_str(pandas_metadata).ok()?;
    match metadata.pointer("/index_columns/0/name")? {
        serde_json::Value::Null => None,
        serde_json::Value::String(name) => Some(name.clone()),
        other => Some(other.to_string()),
    }
}

/// The reason to refuse a column whose stored data is not its values.
fn refusal(column: &Field) -> Option<&'static str> {
    if column.metadata().contains_key(REDACTED) {
        return Some("the values are redacted; replace or remove the column");
    }
    match column.extension_type_name()? {
        "pandas.period" => Some("periods are not supported; convert them to timestamps or strings"),
        "arrow.parquet.variant" | "parquet.variant" => {
            Some("VARIANT is not supported; convert it to JSON")
        }
        "ray.data.arrow_pickled_object" => {
            Some("Ray has pickled these values; convert them to a type that Arrow has")
        }
        _ => None,
    }
}

/// The rows of a struct array, as indexes into its children.
fn child_rows(chunk: &ArrayData) -> Range<usize> {
    chunk.offset()..chunk.offset().saturating_add(chunk.len())
}

/// A column that needs no work per value beyond scaling. [`Batch::copy_from`] validates it.
fn whole_column(
    field: &RowField,
    chunks: &[ArrayData],
    position: usize,
    options: &Options,
    budget: &Budget,
) -> Option<ArrayData> {
    let expected = data_type(&field.field_type).ok()?;
    let arrays = chunks.iter().map(|chunk| chunk.child_data().get(position));
    let arrays: Vec<&ArrayData> = arrays.collect::<Option<_>>()?;
    let first = arrays.first()?;
    let scale = match (first.data_type(), &expected) {
        (actual, _) if same_type(actual, &expected) => None,
        (DataType::Timestamp(unit, zone), DataType::Timestamp(..))
            if zone.is_some() || options.timezone.is_none() =>
        {
            Some(i64::try_from(unit_ns(unit)).ok()?)
        }
        _ => return None,
    };
    let mut size = 0_usize;
    for (array, chunk) in arrays.iter().zip(chunks) {
        size = size.saturating_add(copy_size(array, child_rows(chunk))?);
    }
    budget.spend(size).ok()?;
    let column = if let [chunk] = chunks {
        first.slice(chunk.offset(), chunk.len())
    } else {
        let count = chunks.iter().map(ArrayData::len).sum();
        let mut joined = MutableArrayData::try_new(arrays, false, count).ok()?;
        for (index, rows) in chunks.iter().map(child_rows).enumerate() {
            if !rows.is_empty() {
                joined.try_extend(index, rows.start, rows.end).ok()?;
            }
        }
        joined.into_builder().build().ok()?
    };
    let Some(scale) = scale else {
        return Some(column);
    };
    column.validate().ok()?;
    let mut values = column.buffer::<i64>(0).get(..column.len())?.to_vec();
    for value in &mut values {
        *value = value.checked_mul(scale)?;
    }
    let scaled = ArrayData::builder(expected)
        .len(column.len())
        .nulls(column.nulls().cloned());
    scaled.add_buffer(values.into()).build().ok()
}

/// Returns what to do about a column of another type. Its values have not been read.
fn advise(actual: &DataType, expected: &FieldType, options: &Options) -> String {
    use DataType as T;
    let sample = match actual {
        T::Dictionary(_, values) => return advise(values, expected, options),
        T::RunEndEncoded(_, values) => return advise(values.data_type(), expected, options),
        T::List(item)
        | T::LargeList(item)
        | T::ListView(item)
        | T::LargeListView(item)
        | T::FixedSizeList(item, _)
        | T::Map(item, _) => match (element(expected), actual, data_type(expected)) {
            (_, T::FixedSizeList(_, size), Ok(T::FixedSizeList(_, length))) if *size != length => {
                return "the lists have the wrong length".to_owned()
            }
            (Some(element), ..) => return advise(item.data_type(), element, options),
            (None, ..) => Value::List(Vec::new()),
        },
        T::Null => return advise_cast(expected, &Value::Null, options),
        T::Boolean => Value::Bool(false),
        T::Utf8 | T::LargeUtf8 | T::Utf8View => Value::String("".into()),
        T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_) => {
            Value::Bytes(Vec::new().into())
        }
        T::Timestamp(_, Some(_)) => Value::Timestamp(0),
        T::Timestamp(_, None) => Value::LocalTimestamp(0),
        T::Date32 | T::Date64 => Value::Date(0),
        T::Time32(_) | T::Time64(_) => Value::Time(0),
        T::Duration(_) | T::Interval(IntervalUnit::MonthDayNano) => Value::Duration(0),
        T::Struct(_) => Value::Object(Vec::new()),
        _ if actual.is_integer() || actual.is_floating() => Value::Int(0),
        _ if actual.is_numeric() => Value::Decimal("0".into()),
        _ => return "convert it".to_owned(),
    };
    advise_column(expected, &sample, options)
}

/// Whether a column needs no `cast`: its type differs only in layout, or is a float for F32.
fn same_values(actual: &DataType, expected: &DataType) -> bool {
    use DataType as T;
    match (actual, expected) {
        (T::Dictionary(_, values), _) => same_values(values, expected),
        (T::RunEndEncoded(_, values), _) => same_values(values.data_type(), expected),
        (
            T::List(one) | T::LargeList(one) | T::ListView(one) | T::LargeListView(one),
            T::List(other),
        ) => same_values(one.data_type(), other.data_type()),
        (T::FixedSizeList(one, size), T::FixedSizeList(other, length)) => {
            size == length && same_values(one.data_type(), other.data_type())
        }
        (T::Float16 | T::Float64, T::Float32) => true,
        (T::LargeUtf8 | T::Utf8View, T::Utf8) | (T::LargeBinary | T::BinaryView, T::Binary) => true,
        (T::Timestamp(TimeUnit::Nanosecond, Some(zone)), T::Timestamp(..)) => {
            UTC_NAMES.contains(&&**zone)
        }
        _ => actual == expected,
    }
}

/// Appends the rows of a struct array as CSV without a header, or as JSON Lines.
///
/// Redacted columns are left out.
///
/// # Errors
/// A malformed array, or a type that has no text spelling.
pub fn write_text(
    fields: &Fields,
    chunk: &ArrayData,
    options: &Options,
    out: &mut String,
) -> Result<(), DataError> {
    let columns: Vec<_> = (fields.iter().zip(chunk.child_data()))
        .filter(|(field, _)| !field.metadata().contains_key(REDACTED))
        .collect();
    let delimiter = options.delimiter.unwrap_or(b',');
    for (row, index) in child_rows(chunk).enumerate() {
        let cells = columns
            .iter()
            .map(|(field, array)| (field.name().into(), foreign::value(array, index)));
        let written = match options.format {
            Format::Csv => cells.enumerate().try_for_each(|(column, (_, value))| {
                out.extend((column > 0).then_some(char::from(delimiter)));
                value.write_csv(delimiter, out)
            }),
            _ => Value::Object(cells.collect()).write_text(out, usize::MAX),
        };
        written.map_err(|reason| DataError::new(reason).at_row(row))?;
        out.push('\n');
    }
    Ok(())
}

fn spells_uuids(column: &Field, field: &RowField) -> bool {
    column.extension_type_name() == Some("arrow.uuid")
        && data_type(&field.field_type) == Ok(DataType::Utf8)
}

fn spell_uuid(value: Value<'_>) -> Value<'_> {
    let Value::Bytes(bytes) = value else {
        return value;
    };
    let Ok(bytes) = <[u8; 16]>::try_from(&*bytes) else {
        return Value::Invalid(MALFORMED);
    };
    let mut text = format!("{:032x}", u128::from_be_bytes(bytes));
    for position in [8, 13, 18, 23] {
        text.insert(position, '-');
    }
    Value::String(text.into())
}
