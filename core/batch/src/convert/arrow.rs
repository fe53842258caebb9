//! Arrow data of any library, to a batch or to text.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{
    ArrowPrimitiveType, Float16Type, Int16Type, Int32Type, Int64Type, RunEndIndexType,
};
use arrow_array::{make_array, Array, ArrayRef, OffsetSizeTrait};
use arrow_buffer::{i256, ArrowNativeType, IntervalMonthDayNano, ScalarBuffer};
use arrow_data::ArrayData;
use arrow_schema::{DataType, Field, Fields, IntervalUnit, TimeUnit};
use arrow_select::concat::concat;
use nervix_wire::types::{RowField, RowSchema};

use super::column::ColumnBuilder;
use super::names::Matcher;
use super::number::insert_decimal_point;
use super::options::Format;
use super::time::{DAY_NS, SECOND_NS};
use super::value::{Value, UNSUPPORTED};
use super::{DataError, Options};
use crate::batch::same_type;
use crate::fields::{data_type, type_name, REDACTED};
use crate::Batch;

const UTC_NAMES: [&str; 4] = ["+00:00", "UTC", "Etc/UTC", "Z"];
const MALFORMED: &str = "the Arrow array is malformed or contains invalid UTF-8";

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
        let positions = matcher.columns(&names)?;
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
                let reason =
                    format!("expected {expected}: got {actual}; convert it or pass cast=True");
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
                              or its original file, or convert it with preserve_index=True";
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
        self.build(chunks, rows, true)
            .or_else(|_| self.build(chunks, rows, false))
    }

    fn build(&self, chunks: &[ArrayData], rows: usize, copy: bool) -> Result<Batch, DataError> {
        let mut columns = Vec::with_capacity(self.positions.len());
        let sources = self.positions.iter().zip(&self.defaults);
        for (field, (position, default)) in self.schema.fields.iter().zip(sources) {
            let copied = position
                .filter(|_| copy)
                .and_then(|position| whole_column(field, chunks, position, self.options));
            if let Some(column) = copied {
                columns.push(column);
                continue;
            }
            let column = position.and_then(|position| self.source_fields.get(position));
            let spell_uuids = column.and_then(|column| column.extension_type_name())
                == Some("arrow.uuid")
                && data_type(&field.field_type)? == DataType::Utf8;
            let mut builder = ColumnBuilder::new(field, self.options);
            for chunk in chunks {
                let first = builder.len();
                let array = position.map(|position| {
                    validated(chunk, position, &field.name).map_err(|error| DataError {
                        row: invalid_utf8_row(chunk, position).map(|row| first + row),
                        ..error
                    })
                });
                let array = array.transpose()?;
                let read = match &array {
                    Some(array) if spell_uuids => uuid_strings(array),
                    Some(array) => reader(array),
                    None => Box::new(|_| default.clone()),
                };
                for row in 0..chunk.len() {
                    builder
                        .push(&read(row))
                        .map_err(|error| error.at_row(first + row))?;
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
        _ => None,
    }
}

fn child(chunk: &ArrayData, position: usize) -> Option<&ArrayData> {
    let end = chunk.offset().checked_add(chunk.len())?;
    chunk
        .child_data()
        .get(position)
        .filter(|child| end <= child.len())
}

/// Arrow's accessors trust their buffers, so foreign arrays are validated first.
fn validated(chunk: &ArrayData, position: usize, name: &str) -> Result<ArrayRef, DataError> {
    let child = child(chunk, position).filter(|child| child.validate_full().is_ok());
    let child = child.ok_or_else(|| DataError::in_column(name, MALFORMED))?;
    Ok(make_array(child.clone()).slice(chunk.offset(), chunk.len()))
}

/// The first row of a string column that is not UTF-8, if the column is otherwise well-formed.
fn invalid_utf8_row(chunk: &ArrayData, position: usize) -> Option<usize> {
    let strings = child(chunk, position)?;
    let binary = match strings.data_type() {
        DataType::Utf8 => DataType::Binary,
        DataType::LargeUtf8 => DataType::LargeBinary,
        DataType::Utf8View => DataType::BinaryView,
        _ => return None,
    };
    let bytes = strings
        .clone()
        .into_builder()
        .data_type(binary)
        .build()
        .ok()?;
    let bytes = make_array(bytes).slice(chunk.offset(), chunk.len());
    let read = reader(&bytes);
    (0..chunk.len()).find(
        |row| matches!(&read(*row), Value::Bytes(value) if std::str::from_utf8(value).is_err()),
    )
}

/// A column that needs no work per value beyond scaling. [`Batch::copy_from`] validates it.
fn whole_column(
    field: &RowField,
    chunks: &[ArrayData],
    position: usize,
    options: &Options,
) -> Option<ArrayData> {
    let expected = data_type(&field.field_type).ok()?;
    let first = child(chunks.first()?, position)?;
    let scale = match (first.data_type(), &expected) {
        (actual, _) if same_type(actual, &expected) => None,
        (DataType::Timestamp(unit, zone), DataType::Timestamp(..))
            if zone.is_some() || options.timezone.is_none() =>
        {
            Some(i64::try_from(unit_ns(unit)).ok()?)
        }
        _ => return None,
    };
    let column = if let [chunk] = chunks {
        first.slice(chunk.offset(), chunk.len())
    } else {
        let arrays = chunks
            .iter()
            .map(|chunk| validated(chunk, position, &field.name).ok());
        let arrays: Vec<ArrayRef> = arrays.collect::<Option<_>>()?;
        concat(&arrays.iter().map(AsRef::as_ref).collect::<Vec<_>>())
            .ok()?
            .into_data()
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

/// Whether two types differ only in layout or encoding.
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
    let mut arrays = Vec::new();
    for (position, field) in fields.iter().enumerate() {
        if !field.metadata().contains_key(REDACTED) {
            arrays.push((field.name(), validated(chunk, position, field.name())?));
        }
    }
    let columns: Vec<_> = arrays
        .iter()
        .map(|(name, array)| (name.as_str(), reader(array)))
        .collect();
    let delimiter = options.delimiter.unwrap_or(b',');
    for row in 0..chunk.len() {
        let written = match options.format {
            Format::Csv => columns
                .iter()
                .enumerate()
                .try_for_each(|(index, (_, read))| {
                    out.extend((index > 0).then_some(char::from(delimiter)));
                    read(row).write_csv(delimiter, out)
                }),
            _ => object(&columns, row).write_text(out),
        };
        written.map_err(|reason| DataError::new(reason).at_row(row))?;
        out.push('\n');
    }
    Ok(())
}

/// Returns the value at an index of a validated array.
type Reader<'a> = Box<dyn Fn(usize) -> Value<'a> + 'a>;

fn object<'a>(columns: &[(&'a str, Reader<'a>)], row: usize) -> Value<'a> {
    Value::Object(
        columns
            .iter()
            .map(|(name, read)| ((*name).into(), read(row)))
            .collect(),
    )
}

fn reader(array: &dyn Array) -> Reader<'_> {
    let read = non_null_reader(array);
    match array.nulls() {
        Some(nulls) => Box::new(move |row| {
            if nulls.is_null(row) {
                Value::Null
            } else {
                read(row)
            }
        }),
        None => read,
    }
}

fn non_null_reader(array: &dyn Array) -> Reader<'_> {
    use DataType as T;
    macro_rules! borrowed {
        ($variant:ident, $array:expr) => {{
            let array = $array;
            Box::new(move |row| Value::$variant(array.value(row).into()))
        }};
    }
    match array.data_type() {
        T::Null => Box::new(|_| Value::Null),
        T::Boolean => {
            let array = array.as_boolean();
            Box::new(|row| Value::Bool(array.value(row)))
        }
        T::Int8 => integers::<i8>(array),
        T::Int16 => integers::<i16>(array),
        T::Int32 => integers::<i32>(array),
        T::Int64 => integers::<i64>(array),
        T::UInt8 => integers::<u8>(array),
        T::UInt16 => integers::<u16>(array),
        T::UInt32 => integers::<u32>(array),
        T::UInt64 => integers::<u64>(array),
        T::Float16 => primitives(
            array,
            |half: <Float16Type as ArrowPrimitiveType>::Native| Value::F32(half.to_f32()),
        ),
        T::Float32 => primitives(array, Value::F32),
        T::Float64 => primitives(array, Value::F64),
        T::Decimal32(_, scale) => decimals::<i32>(array, *scale),
        T::Decimal64(_, scale) => decimals::<i64>(array, *scale),
        T::Decimal128(_, scale) => decimals::<i128>(array, *scale),
        T::Decimal256(_, scale) => decimals::<i256>(array, *scale),
        T::Timestamp(unit, Some(_)) => times::<i64>(array, unit_ns(unit), Value::Timestamp),
        T::Timestamp(unit, None) => times::<i64>(array, unit_ns(unit), Value::LocalTimestamp),
        T::Date32 => times::<i32>(array, DAY_NS, Value::Date),
        T::Date64 => times::<i64>(array, 1_000_000, |ns| match ns % DAY_NS {
            0 => Value::Date(ns),
            _ => Value::LocalTimestamp(ns),
        }),
        T::Time32(unit) => times::<i32>(array, unit_ns(unit), Value::Time),
        T::Time64(unit) => times::<i64>(array, unit_ns(unit), Value::Time),
        T::Duration(unit) => times::<i64>(array, unit_ns(unit), Value::Duration),
        T::Interval(IntervalUnit::MonthDayNano) => {
            primitives(array, |span: IntervalMonthDayNano| match span.months {
                0 => Value::Duration(i128::from(span.days) * DAY_NS + i128::from(span.nanoseconds)),
                _ => Value::Invalid("an interval of months has no fixed length"),
            })
        }
        T::Utf8 => borrowed!(String, array.as_string::<i32>()),
        T::LargeUtf8 => borrowed!(String, array.as_string::<i64>()),
        T::Utf8View => borrowed!(String, array.as_string_view()),
        T::Binary => borrowed!(Bytes, array.as_binary::<i32>()),
        T::LargeBinary => borrowed!(Bytes, array.as_binary::<i64>()),
        T::BinaryView => borrowed!(Bytes, array.as_binary_view()),
        T::FixedSizeBinary(_) => borrowed!(Bytes, array.as_fixed_size_binary()),
        T::List(_) => lists(
            array.as_list::<i32>().values(),
            array.as_list::<i32>().offsets(),
        ),
        T::LargeList(_) => lists(
            array.as_list::<i64>().values(),
            array.as_list::<i64>().offsets(),
        ),
        T::Map(..) => lists(array.as_map().entries(), array.as_map().offsets()),
        T::ListView(_) => list_views::<i32>(array),
        T::LargeListView(_) => list_views::<i64>(array),
        T::FixedSizeList(_, size) => {
            let (read, size) = (reader(array.as_fixed_size_list().values()), size.as_usize());
            Box::new(move |row| list(&read, row * size, size))
        }
        T::Struct(fields) => {
            let columns = fields.iter().zip(array.as_struct().columns());
            let columns: Vec<_> = columns
                .map(|(field, array)| (field.name().as_str(), reader(array)))
                .collect();
            Box::new(move |row| object(&columns, row))
        }
        T::Dictionary(..) => {
            let array = array.as_any_dictionary();
            let (keys, values) = (non_null_reader(array.keys()), reader(array.values()));
            Box::new(move |row| match keys(row) {
                Value::Int(key) => values(key as usize),
                _ => Value::Invalid(MALFORMED),
            })
        }
        T::RunEndEncoded(ends, _) => match ends.data_type() {
            T::Int16 => runs::<Int16Type>(array),
            T::Int32 => runs::<Int32Type>(array),
            _ => runs::<Int64Type>(array),
        },
        T::Interval(_) | T::Union(..) => Box::new(|_| Value::Invalid(UNSUPPORTED)),
    }
}

fn uuid_strings(array: &dyn Array) -> Reader<'_> {
    let read = reader(array);
    Box::new(move |row| match read(row) {
        Value::Bytes(bytes) => {
            let Ok(bytes) = <[u8; 16]>::try_from(&*bytes) else {
                return Value::Invalid(MALFORMED);
            };
            let mut text = format!("{:032x}", u128::from_be_bytes(bytes));
            for position in [8, 13, 18, 23] {
                text.insert(position, '-');
            }
            Value::String(text.into())
        }
        other => other,
    })
}

fn unit_ns(unit: &TimeUnit) -> i128 {
    match unit {
        TimeUnit::Second => SECOND_NS,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1000,
        TimeUnit::Nanosecond => 1,
    }
}

fn primitives<'a, N: ArrowNativeType>(
    array: &dyn Array,
    wrap: impl Fn(N) -> Value<'a> + 'a,
) -> Reader<'a> {
    let data = array.to_data();
    let buffer = data.buffers().first().cloned().unwrap_or_default();
    let values = ScalarBuffer::<N>::new(buffer, data.offset(), data.len());
    Box::new(move |row| match values.get(row) {
        Some(value) => wrap(*value),
        None => Value::Invalid(MALFORMED),
    })
}

fn integers<N: ArrowNativeType + Into<i128>>(array: &dyn Array) -> Reader<'_> {
    primitives(array, |value: N| Value::Int(value.into()))
}

fn decimals<N: ArrowNativeType + ToString>(array: &dyn Array, scale: i8) -> Reader<'_> {
    primitives(array, move |value: N| {
        Value::Decimal(insert_decimal_point(&value.to_string(), scale).into())
    })
}

fn times<'a, N: ArrowNativeType + Into<i128>>(
    array: &dyn Array,
    unit_ns: i128,
    wrap: fn(i128) -> Value<'a>,
) -> Reader<'a> {
    primitives(array, move |count: N| wrap(count.into() * unit_ns))
}

fn list<'a>(read: &Reader<'a>, start: usize, length: usize) -> Value<'a> {
    Value::List((start..start + length).map(read).collect())
}

fn lists<'a, O: OffsetSizeTrait>(values: &'a dyn Array, offsets: &'a [O]) -> Reader<'a> {
    let read = reader(values);
    Box::new(move |row| match offsets.get(row..) {
        Some([start, end, ..]) => list(&read, start.as_usize(), (*end - *start).as_usize()),
        _ => Value::Invalid(MALFORMED),
    })
}

fn list_views<O: OffsetSizeTrait>(array: &dyn Array) -> Reader<'_> {
    let array = array.as_list_view::<O>();
    let read = reader(array.values());
    Box::new(move |row| {
        list(
            &read,
            array.value_offset(row).as_usize(),
            array.value_size(row).as_usize(),
        )
    })
}

fn runs<R: RunEndIndexType>(array: &dyn Array) -> Reader<'_> {
    let array = array.as_run::<R>();
    let read = reader(array.values());
    Box::new(move |row| read(array.get_physical_index(row)))
}
