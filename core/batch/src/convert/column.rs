//! The conversion table: which values each field type accepts.

use arrow_buffer::{ArrowNativeType, Buffer, MutableBuffer, NullBufferBuilder};
use arrow_data::ArrayData;
use nervix_wire::types::{FieldType, FieldTypeShape, RowField, ScalarType};

use super::budget::{Budget, TOO_LARGE};
use super::number::{self, Float, NOT_A_NUMBER, ROUNDED};
use super::value::{decode_hex, parse_bool, Value};
use super::{time, Converted, DataError, Options, OUT_OF_RANGE};
use crate::fields::{data_type, element, innermost, type_name, width};

/// Collects the values of one field. After an error it must be discarded.
pub(super) struct ColumnBuilder<'a> {
    pub(super) field: &'a RowField,
    options: &'a Options,
    nulls: NullBufferBuilder,
    level: Level<'a>,
}

impl<'a> ColumnBuilder<'a> {
    pub(super) fn new(field: &'a RowField, options: &'a Options, budget: &'a Budget) -> Self {
        Self {
            field,
            options,
            nulls: NullBufferBuilder::new(0),
            level: Level::new(&field.field_type, budget),
        }
    }

    /// Allocates for `rows` values at once, which saves copying them as the buffers grow.
    pub(super) fn reserve(&mut self, rows: usize) {
        match self.level.scalar.and_then(width) {
            Some(width) => self.level.values.reserve(rows * width),
            None => self.level.offsets.reserve(rows),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.level.len
    }

    #[inline]
    pub(super) fn push(&mut self, value: &Value<'_>) -> Result<(), DataError> {
        self.append(value).map_err(|reason| self.error(reason))
    }

    #[inline]
    fn append(&mut self, value: &Value<'_>) -> Converted {
        if matches!(value, Value::Null) && self.field.nullable {
            self.nulls.append_null();
            self.level.pad(1)
        } else {
            self.nulls.append_non_null();
            self.level.push(value, self.options)
        }
    }

    /// Appends a CSV cell. Quotes tell a string from a null; for other types they do not matter.
    #[inline]
    pub(super) fn push_cell(&mut self, text: &str, quoted: bool) -> Result<(), DataError> {
        let is_null_marker = self.options.is_null_value(text);
        let null = match self.level.scalar {
            Some(ScalarType::String | ScalarType::Bytes) => {
                is_null_marker && !quoted && (self.field.nullable || !text.is_empty())
            }
            _ => is_null_marker || text.is_empty(),
        };
        let appended = if null {
            self.append(&Value::Null)
        } else {
            self.nulls.append_non_null();
            self.level.push_text(text, self.options)
        };
        appended.map_err(|reason| match reason {
            NOT_A_NUMBER if self.field.nullable && self.level.scalar.is_some() => self.error(
                &format!("{reason}; if it marks a null, set the null values"),
            ),
            _ => self.error(reason),
        })
    }

    /// Packs a host's value instead. It needs `cast` unless it has the field's own kind.
    pub(super) fn pack(mut self, value: &Value<'_>) -> Result<Vec<u8>, DataError> {
        if matches!(value, Value::Null) && self.field.nullable {
            return Ok(vec![0]);
        }
        let pushed = self.level.push(value, self.options);
        pushed.map_err(|reason| self.error(reason))?;
        if let Some(found) = self.level.needs_cast(value).filter(|_| !self.options.cast) {
            let advice = advise_cast(&self.field.field_type, found, self.options);
            return Err(self.error(&format!("{}; {advice}", found.mismatch())));
        }
        let mut packed = Vec::with_capacity(self.level.values.len() + 1 + size_of::<u32>());
        packed.extend(self.field.nullable.then_some(1));
        match self.level.pack(0, &mut packed) {
            Some(()) => Ok(packed),
            None => Err(self.error(TOO_LARGE)),
        }
    }

    #[cold]
    pub(super) fn error(&self, reason: &str) -> DataError {
        if reason == TOO_LARGE {
            return DataError::too_large(&self.field.name);
        }
        let expected = type_name(&self.field.field_type);
        DataError::in_column(&self.field.name, format!("expected {expected}: {reason}"))
    }

    pub(super) fn finish(self) -> Result<ArrayData, DataError> {
        let name = &self.field.name;
        self.level
            .finish(self.nulls)
            .ok_or_else(|| DataError::too_large(name))
    }
}

/// Returns the advice for a value that `cast` converts, with whatever that would assume or round.
pub(super) fn advise_cast(field_type: &FieldType, value: &Value<'_>, options: &Options) -> String {
    let zone = match options.timezone {
        Some(_) => "the given timezone",
        None => "UTC",
    };
    const CAST: &str = "convert it or pass cast=True";
    // `cast` applies to the other columns too, whose own errors the caller would then never see.
    let any_time = format!("assumes {zone} for any time without a zone");
    match (innermost(field_type), value) {
        (Some(ScalarType::Datetime), Value::LocalTimestamp(_)) => {
            format!("set its zone; cast=True would assume {zone}")
        }
        (Some(ScalarType::Datetime), Value::Date(_)) => {
            format!("pass a timestamp with a zone; cast=True would assume midnight in {zone}")
        }
        (Some(ScalarType::Datetime), Value::String(_)) => {
            format!("{CAST}, which assumes {zone} if the text has no zone")
        }
        (Some(ScalarType::F32 | ScalarType::F64), Value::String(_) | Value::Decimal(_)) => {
            format!("{CAST}, which stores the nearest float, and {any_time}")
        }
        _ => format!("{CAST}, which also {any_time}"),
    }
}

/// Returns the advice for a column of another type, given a sample of that type's values.
pub(super) fn advise_column(
    field_type: &FieldType,
    sample: &Value<'_>,
    options: &Options,
) -> String {
    let budget = Budget::new(options);
    match Level::new(field_type, &budget).push(sample, options) {
        Err(reason) if reason == sample.mismatch() => "convert it".to_owned(),
        // No one string stands for all text.
        Err(reason) if !matches!(sample, Value::String(_)) => reason.to_owned(),
        _ => advise_cast(field_type, sample, options),
    }
}

/// The buffers of one nesting level.
struct Level<'a> {
    field_type: &'a FieldType,
    scalar: Option<ScalarType>,
    fixed_length: Option<usize>,
    elements: Option<Box<Level<'a>>>,
    budget: &'a Budget,
    /// The bytes that each cell takes from the budget, apart from its text or elements.
    cell_bytes: usize,
    len: usize,
    values: MutableBuffer,
    offsets: Vec<i32>,
}

impl<'a> Level<'a> {
    fn new(field_type: &'a FieldType, budget: &'a Budget) -> Self {
        let (scalar, fixed_length) = match &field_type.shape {
            FieldTypeShape::ScalarFieldType(scalar) => (Some(scalar.scalar), None),
            FieldTypeShape::FixedListFieldType(list) => (None, Some(list.length as usize)),
            FieldTypeShape::ListFieldType(_) => (None, None),
        };
        Self {
            field_type,
            scalar,
            fixed_length,
            elements: element(field_type).map(|inner| Box::new(Self::new(inner, budget))),
            budget,
            cell_bytes: match fixed_length {
                Some(length) => usize::from(length == 0),
                None => scalar.and_then(width).unwrap_or(size_of::<i32>()),
            },
            len: 0,
            values: MutableBuffer::new(0),
            offsets: vec![0],
        }
    }

    /// Like `push` for a [`Value::Text`], with a shorter way for the types that `draft` chooses.
    #[inline]
    fn push_text(&mut self, text: &str, options: &Options) -> Converted {
        match self.scalar {
            Some(ScalarType::I64) => self.push_integer::<i64>(number::parse_integer(text)?)?,
            Some(ScalarType::F64) => self.values.push(number::parse_float::<f64>(text)?),
            Some(ScalarType::String) => self.push_bytes(text.as_bytes())?,
            Some(ScalarType::Datetime) => self.push_timestamp(text_to_timestamp(text, options)?)?,
            _ => return self.push(&Value::Text(text.into()), options),
        }
        self.len += 1;
        self.budget.spend(self.cell_bytes)
    }

    fn push(&mut self, value: &Value<'_>, options: &Options) -> Converted {
        self.len += 1;
        // Text that is parsed counts too, because a dictionary can repeat it in every row.
        let parsed_bytes = match value {
            Value::String(text) if self.scalar != Some(ScalarType::String) => text.len(),
            _ => 0,
        };
        self.budget.spend(self.cell_bytes + parsed_bytes)?;
        let Some(scalar) = self.scalar else {
            return self.push_list(value, options);
        };
        match (scalar, value) {
            (ScalarType::U8, _) => self.push_integer::<u8>(to_integer(value)?)?,
            (ScalarType::I8, _) => self.push_integer::<i8>(to_integer(value)?)?,
            (ScalarType::U16, _) => self.push_integer::<u16>(to_integer(value)?)?,
            (ScalarType::I16, _) => self.push_integer::<i16>(to_integer(value)?)?,
            (ScalarType::U32, _) => self.push_integer::<u32>(to_integer(value)?)?,
            (ScalarType::I32, _) => self.push_integer::<i32>(to_integer(value)?)?,
            (ScalarType::U64, _) => self.push_integer::<u64>(to_integer(value)?)?,
            (ScalarType::I64, _) => self.push_integer::<i64>(to_integer(value)?)?,
            (ScalarType::F32, Value::F32(value)) => self.values.push(*value),
            (ScalarType::F32, _) => self.values.push(to_float::<f32>(value)?),
            (ScalarType::F64, _) => self.values.push(to_float::<f64>(value)?),
            (ScalarType::Bool, _) => self.values.push(u8::from(to_bool(value)?)),
            (ScalarType::Datetime, _) => self.push_timestamp(to_timestamp(value, options)?)?,
            (ScalarType::Duration, _) => self.push_integer::<i64>(to_duration(value, options)?)?,
            (ScalarType::Bytes, Value::Bytes(bytes)) => self.push_bytes(bytes)?,
            (ScalarType::Bytes, Value::Text(text)) => self.push_bytes(&decode_hex(text)?)?,
            (ScalarType::String, Value::Bytes(bytes)) if options.bytes_are_text => {
                std::str::from_utf8(bytes).map_err(|_| "the bytes are not UTF-8")?;
                self.push_bytes(bytes)?
            }
            // Between strings and bytes, either UTF-8 or hexadecimal could be meant.
            (ScalarType::Bytes, _) | (ScalarType::String, Value::Null | Value::Bytes(_)) => {
                return Err(value.mismatch())
            }
            (ScalarType::String, Value::String(text) | Value::Text(text)) => {
                self.push_bytes(text.as_bytes())?
            }
            (ScalarType::String, Value::HostFloat(value)) if value.is_nan() => {
                return Err(
                    "NaN is not text; for a missing value pass None, or the DataFrame itself",
                )
            }
            (ScalarType::String, Value::Decimal(text) | Value::Locator(text)) => {
                self.push_bytes(text.as_bytes())?
            }
            (ScalarType::String, _) => {
                let mut text = String::with_capacity(64);
                value.write_text(&mut text, self.budget.remaining())?;
                self.push_bytes(text.as_bytes())?;
            }
        }
        Ok(())
    }

    #[inline]
    fn push_integer<T: ArrowNativeType + TryFrom<i128>>(&mut self, value: i128) -> Converted {
        self.values
            .push(T::try_from(value).map_err(|_| OUT_OF_RANGE)?);
        Ok(())
    }

    #[inline]
    fn push_timestamp(&mut self, ns: i128) -> Converted {
        self.push_integer::<i64>(ns)
            .map_err(|_| "the value is out of range (1677-09-21 to 2262-04-11)")
    }

    #[inline]
    fn push_bytes(&mut self, bytes: &[u8]) -> Converted {
        self.budget.spend(bytes.len())?;
        let end = i32::try_from(self.values.len() + bytes.len()).map_err(|_| TOO_LARGE)?;
        self.offsets.push(end);
        self.values.extend_from_slice(bytes);
        Ok(())
    }

    fn push_list(&mut self, value: &Value<'_>, options: &Options) -> Converted {
        let elements = self.elements.as_mut().ok_or(value.mismatch())?;
        let start = elements.len;
        value.for_each_element(&mut |item| match item {
            Value::Null => Err("list elements cannot be null"),
            _ => elements.push(item, options),
        })?;
        match self.fixed_length {
            Some(length) if elements.len - start == length => {}
            Some(_) => return Err("the list has the wrong length"),
            None => self
                .offsets
                .push(i32::try_from(elements.len).map_err(|_| TOO_LARGE)?),
        }
        Ok(())
    }

    /// Appends placeholders for null cells.
    fn pad(&mut self, count: usize) -> Converted {
        self.budget.spend(count.saturating_mul(self.cell_bytes))?;
        self.len = self.len.saturating_add(count);
        if let (Some(length), Some(elements)) = (self.fixed_length, &mut self.elements) {
            elements.pad(count.saturating_mul(length))?;
        } else if let Some(width) = self.scalar.and_then(width) {
            self.values.extend_zeros(count * width);
        } else {
            let end = self.offsets.last().copied().unwrap_or(0);
            self.offsets.resize(self.len + 1, end);
        }
        Ok(())
    }

    /// Returns the part of an accepted value that is not of this type's own kind.
    fn needs_cast<'v>(&self, value: &'v Value<'v>) -> Option<&'v Value<'v>> {
        match (self.scalar, value) {
            (None, Value::List(items)) => {
                let elements = self.elements.as_ref()?;
                items.iter().find_map(|item| elements.needs_cast(item))
            }
            (Some(ScalarType::String), Value::String(_)) => None,
            (Some(ScalarType::String), _) => Some(value),
            (Some(ScalarType::F32 | ScalarType::F64), Value::F64(_) | Value::HostFloat(_)) => None,
            (_, Value::Int(_) | Value::Bool(_) | Value::Bytes(_)) => None,
            (_, Value::Timestamp(_) | Value::Duration(_)) => None,
            _ => Some(value),
        }
    }

    /// Appends a cell in the form of a packed row.
    fn pack(&self, index: usize, out: &mut Vec<u8>) -> Option<()> {
        if let Some(width) = self.scalar.and_then(width) {
            out.extend_from_slice(self.values.get(index * width..(index + 1) * width)?);
            return Some(());
        }
        let mut range = match self.fixed_length {
            Some(length) => index * length..(index + 1) * length,
            None => {
                let &[start, end] = self.offsets.get(index..)?.first_chunk()?;
                out.extend((end - start).to_le_bytes());
                start.to_usize()?..end.to_usize()?
            }
        };
        match &self.elements {
            Some(elements) => range.try_for_each(|index| elements.pack(index, out)),
            None => self
                .values
                .get(range)
                .map(|bytes| out.extend_from_slice(bytes)),
        }
    }

    fn finish(self, mut nulls: NullBufferBuilder) -> Option<ArrayData> {
        let offsets = Buffer::from_vec(self.offsets);
        let buffers = match self.scalar {
            Some(ScalarType::Bool) => vec![self.values.iter().map(|byte| *byte != 0).collect()],
            Some(ScalarType::String | ScalarType::Bytes) => vec![offsets, self.values.into()],
            Some(_) => vec![self.values.into()],
            None if self.fixed_length.is_some() => vec![],
            None => vec![offsets],
        };
        let mut data = ArrayData::builder(data_type(self.field_type).ok()?);
        if let Some(elements) = self.elements {
            data = data.add_child_data(elements.finish(NullBufferBuilder::new(0))?);
        }
        data.len(self.len)
            .nulls(nulls.finish())
            .buffers(buffers)
            .build()
            .ok()
    }
}

#[inline]
fn to_integer(value: &Value<'_>) -> Converted<i128> {
    match value {
        Value::Int(value) => Ok(*value),
        Value::F32(value) => number::float_to_integer((*value).into()),
        Value::F64(value) | Value::HostFloat(value) => number::float_to_integer(*value),
        Value::Text(text) | Value::String(text) | Value::Decimal(text) => {
            number::parse_integer(text)
        }
        Value::Number(text) => number::parse_integer(text),
        _ => Err(value.mismatch()),
    }
}

#[inline]
fn to_float<F: Float>(value: &Value<'_>) -> Converted<F> {
    match value {
        Value::Int(value) => match i64::try_from(*value).map(|value| value as f64) {
            Ok(small) if small.abs() < F::EXACT_BELOW => Ok(F::nearest(small)),
            _ => number::parse_float(&value.to_string()),
        },
        Value::F32(value) => Ok(F::nearest((*value).into())),
        Value::F64(value) | Value::HostFloat(value) => {
            let float = F::nearest(*value);
            (float.into().is_finite() == value.is_finite())
                .then_some(float)
                .ok_or(OUT_OF_RANGE)
        }
        Value::Decimal(text) => number::decimal_to_float(text),
        Value::Text(text) | Value::String(text) => number::parse_float(text),
        Value::Number(text) => number::parse_float(text),
        _ => Err(value.mismatch()),
    }
}

fn to_bool(value: &Value<'_>) -> Converted<bool> {
    match value {
        Value::Bool(value) => Ok(*value),
        Value::Text(text) | Value::String(text) => parse_bool(text),
        _ => Err(value.mismatch()),
    }
}

fn epoch_unit(options: &Options) -> Converted<u8> {
    options.epoch_unit.ok_or(
        "a number needs a unit; use a timestamp, or load with an epoch unit of s, ms, us or ns",
    )
}

fn to_timestamp(value: &Value<'_>, options: &Options) -> Converted<i128> {
    match value {
        Value::Timestamp(ns) => Ok(*ns),
        Value::LocalTimestamp(ns) | Value::Date(ns) => {
            time::localize(*ns, options.timezone.as_ref())
        }
        Value::Text(text) | Value::String(text) => text_to_timestamp(text, options),
        _ => to_nanoseconds(value, epoch_unit(options)),
    }
}

#[inline]
pub(super) fn text_to_timestamp(text: &str, options: &Options) -> Converted<i128> {
    match time::parse_timestamp(text.trim_ascii()) {
        Some((ns, true)) => Ok(ns),
        Some((ns, false)) => time::localize(ns, options.timezone.as_ref()),
        None if number::is_number(text) => number::parse_scaled(text, epoch_unit(options)?),
        None => Err("the text is not a valid ISO 8601 timestamp, such as 2024-01-31T09:30:00Z"),
    }
}

fn to_duration(value: &Value<'_>, options: &Options) -> Converted<i128> {
    let unit = options.duration_unit.ok_or(
        "a number needs a unit; use a duration, or load with a duration unit of s, ms, us or ns",
    );
    match value {
        Value::Duration(ns) | Value::Time(ns) => Ok(*ns),
        Value::Text(text) | Value::String(text) => match time::parse_duration(text.trim_ascii()) {
            Some(ns) => Ok(ns),
            None if number::is_number(text) => number::parse_scaled(text, unit?),
            None => Err("the text is not a duration, such as PT1.5S or 00:00:01.5"),
        },
        _ => to_nanoseconds(value, unit),
    }
}

fn to_nanoseconds(value: &Value<'_>, unit: Converted<u8>) -> Converted<i128> {
    let float = match value {
        Value::Int(count) => {
            return count
                .checked_mul(10_i128.pow(unit?.into()))
                .ok_or(OUT_OF_RANGE)
        }
        Value::Number(text) => return number::parse_scaled(text, unit?),
        Value::Decimal(text) => return number::parse_scaled(text, unit?),
        Value::F32(float) => f64::from(*float),
        Value::F64(float) | Value::HostFloat(float) => *float,
        _ => return Err(value.mismatch()),
    };
    match number::float_to_integer(float) {
        Ok(count) => to_nanoseconds(&Value::Int(count), unit),
        // A fraction counts as it prints: 0.1 s is 100 ms.
        Err(ROUNDED) => number::parse_scaled(&float.to_string(), unit?),
        Err(reason) => Err(reason),
    }
}
