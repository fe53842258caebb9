//! Reading Arrow arrays that nothing has validated.
//!
//! Arrow's typed arrays trust their buffers, and validating one takes time for its whole dictionary
//! or child array, even if a slice uses little of it. So every access here checks its own bounds.

use std::ops::Range;

use arrow_array::types::{ArrowPrimitiveType, Float16Type};
use arrow_buffer::{i256, ArrowNativeType, IntervalMonthDayNano};
use arrow_data::{ArrayData, ByteView, MAX_INLINE_VIEW_LEN};
use arrow_schema::{DataType, IntervalUnit, TimeUnit};

use super::number::insert_decimal_point;
use super::time::{DAY_NS, SECOND_NS};
use super::value::{Value, UNSUPPORTED};

pub(super) const MALFORMED: &str = "the Arrow array is malformed or contains invalid UTF-8";

/// Returns one value of an array. The elements of a list are read only when they are used.
pub(super) fn value(array: &ArrayData, index: usize) -> Value<'_> {
    read(array, index).unwrap_or(Value::Invalid(MALFORMED))
}

fn read(array: &ArrayData, index: usize) -> Option<Value<'_>> {
    use DataType as T;
    if index >= array.len() {
        return None;
    }
    if array.is_null(index) {
        return Some(Value::Null);
    }
    let slot = Slot::new(array, index)?;
    Some(match array.data_type() {
        T::Null => Value::Null,
        T::Boolean => {
            let byte = array.buffers().first()?.get(slot.position / 8)?;
            Value::Bool((byte >> (slot.position % 8)) & 1 == 1)
        }
        T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::UInt8 | T::UInt16 | T::UInt32 | T::UInt64 => {
            Value::Int(slot.integer(array.data_type())?)
        }
        T::Float16 => {
            let half: <Float16Type as ArrowPrimitiveType>::Native = slot.get()?;
            Value::F32(half.to_f32())
        }
        T::Float32 => Value::F32(slot.get()?),
        T::Float64 => Value::F64(slot.get()?),
        T::Decimal32(_, scale) => slot.decimal::<i32>(*scale)?,
        T::Decimal64(_, scale) => slot.decimal::<i64>(*scale)?,
        T::Decimal128(_, scale) => slot.decimal::<i128>(*scale)?,
        T::Decimal256(_, scale) => slot.decimal::<i256>(*scale)?,
        T::Timestamp(unit, Some(_)) => Value::Timestamp(slot.wide::<i64>()? * unit_ns(unit)),
        T::Timestamp(unit, None) => Value::LocalTimestamp(slot.wide::<i64>()? * unit_ns(unit)),
        T::Date32 => Value::Date(slot.wide::<i32>()? * DAY_NS),
        T::Date64 => match slot.wide::<i64>()? * 1_000_000 {
            ns if ns % DAY_NS == 0 => Value::Date(ns),
            ns => Value::LocalTimestamp(ns),
        },
        T::Time32(unit) => Value::Time(slot.wide::<i32>()? * unit_ns(unit)),
        T::Time64(unit) => Value::Time(slot.wide::<i64>()? * unit_ns(unit)),
        T::Duration(unit) => Value::Duration(slot.wide::<i64>()? * unit_ns(unit)),
        T::Interval(IntervalUnit::MonthDayNano) => match slot.get::<IntervalMonthDayNano>()? {
            span if span.months == 0 => {
                Value::Duration(i128::from(span.days) * DAY_NS + i128::from(span.nanoseconds))
            }
            _ => Value::Invalid("an interval of months has no fixed length"),
        },
        T::Utf8 => string(slot.bytes::<i32>()?)?,
        T::LargeUtf8 => string(slot.bytes::<i64>()?)?,
        T::Utf8View => string(slot.viewed_bytes()?)?,
        T::Binary => Value::Bytes(slot.bytes::<i32>()?.into()),
        T::LargeBinary => Value::Bytes(slot.bytes::<i64>()?.into()),
        T::BinaryView => Value::Bytes(slot.viewed_bytes()?.into()),
        T::FixedSizeBinary(size) => {
            Value::Bytes(array.buffers().first()?.get(slot.fixed(*size)?)?.into())
        }
        T::List(_) | T::Map(..) => slot.elements(slot.offsets::<i32>()?)?,
        T::LargeList(_) => slot.elements(slot.offsets::<i64>()?)?,
        T::ListView(_) => slot.elements(slot.list_view::<i32>()?)?,
        T::LargeListView(_) => slot.elements(slot.list_view::<i64>()?)?,
        T::FixedSizeList(_, size) => slot.elements(slot.fixed(*size)?)?,
        T::Struct(fields) => Value::Object(
            (fields.iter().zip(array.child_data()))
                .map(|(field, child)| (field.name().into(), value(child, slot.position)))
                .collect(),
        ),
        T::Dictionary(key, _) => read(
            array.child_data().first()?,
            slot.integer(key)?.try_into().ok()?,
        )?,
        T::RunEndEncoded(..) => read(array.child_data().get(1)?, slot.run()?)?,
        T::Interval(_) | T::Union(..) => Value::Invalid(UNSUPPORTED),
    })
}

fn string(bytes: &[u8]) -> Option<Value<'_>> {
    Some(Value::String(std::str::from_utf8(bytes).ok()?.into()))
}

pub(super) fn unit_ns(unit: &TimeUnit) -> i128 {
    match unit {
        TimeUnit::Second => SECOND_NS,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1000,
        TimeUnit::Nanosecond => 1,
    }
}

fn items<N: ArrowNativeType>(array: &ArrayData, buffer: usize) -> Option<&[N]> {
    Some(array.buffers().get(buffer)?.typed_data())
}

/// An index into an array's buffers.
struct Slot<'a> {
    array: &'a ArrayData,
    position: usize,
}

impl<'a> Slot<'a> {
    fn new(array: &'a ArrayData, index: usize) -> Option<Self> {
        let position = array.offset().checked_add(index)?;
        Some(Self { array, position })
    }

    fn get<N: ArrowNativeType>(&self) -> Option<N> {
        items(self.array, 0)?.get(self.position).copied()
    }

    fn wide<N: ArrowNativeType + Into<i128>>(&self) -> Option<i128> {
        self.get::<N>().map(Into::into)
    }

    fn integer(&self, data_type: &DataType) -> Option<i128> {
        match data_type {
            DataType::Int8 => self.wide::<i8>(),
            DataType::Int16 => self.wide::<i16>(),
            DataType::Int32 => self.wide::<i32>(),
            DataType::Int64 => self.wide::<i64>(),
            DataType::UInt8 => self.wide::<u8>(),
            DataType::UInt16 => self.wide::<u16>(),
            DataType::UInt32 => self.wide::<u32>(),
            DataType::UInt64 => self.wide::<u64>(),
            _ => None,
        }
    }

    fn decimal<N: ArrowNativeType + ToString>(&self, scale: i8) -> Option<Value<'a>> {
        let digits = self.get::<N>()?.to_string();
        Some(Value::Decimal(insert_decimal_point(&digits, scale).into()))
    }

    fn offsets<O: ArrowNativeType>(&self) -> Option<Range<usize>> {
        let [start, end] = items::<O>(self.array, 0)?
            .get(self.position..)?
            .first_chunk()?;
        Some(start.to_usize()?..end.to_usize()?)
    }

    fn list_view<O: ArrowNativeType>(&self) -> Option<Range<usize>> {
        let start = self.get::<O>()?.to_usize()?;
        let length = items::<O>(self.array, 1)?.get(self.position)?.to_usize()?;
        Some(start..start.checked_add(length)?)
    }

    fn fixed(&self, size: i32) -> Option<Range<usize>> {
        let size = size.to_usize()?;
        let start = self.position.checked_mul(size)?;
        Some(start..start.checked_add(size)?)
    }

    fn bytes<O: ArrowNativeType>(&self) -> Option<&'a [u8]> {
        self.array.buffers().get(1)?.get(self.offsets::<O>()?)
    }

    fn viewed_bytes(&self) -> Option<&'a [u8]> {
        let view = ByteView::from(self.get::<u128>()?);
        let (buffer, start) = match view.length <= MAX_INLINE_VIEW_LEN {
            true => (0, self.position * size_of::<u128>() + size_of::<u32>()),
            false => (
                view.buffer_index.as_usize().checked_add(1)?,
                view.offset.as_usize(),
            ),
        };
        let bytes = self.array.buffers().get(buffer)?.get(start..)?;
        bytes.get(..view.length.as_usize())
    }

    fn elements(&self, range: Range<usize>) -> Option<Value<'a>> {
        let child = self.array.child_data().first()?;
        (range.start <= range.end && range.end <= child.len())
            .then_some(Value::Elements(child, range))
    }

    /// The index of the run that contains this slot.
    fn run(&self) -> Option<usize> {
        fn search<N: ArrowNativeType>(ends: &ArrayData, position: usize) -> Option<usize> {
            let ends = items::<N>(ends, 0)?
                .get(ends.offset()..)?
                .get(..ends.len())?;
            let run = ends.partition_point(|end| end.to_usize() <= Some(position));
            // Checking all the ends for every slice would take quadratic time. If they are out of
            // order, some row's search stops next to the fault.
            let nearby = ends.get(run.saturating_sub(2)..ends.len().min(run + 2))?;
            let is_ordered = nearby.is_sorted_by(|one, next| one.to_usize() < next.to_usize());
            (run < ends.len() && is_ordered).then_some(run)
        }
        let ends = self.array.child_data().first()?;
        match ends.data_type() {
            DataType::Int16 => search::<i16>(ends, self.position),
            DataType::Int32 => search::<i32>(ends, self.position),
            DataType::Int64 => search::<i64>(ends, self.position),
            _ => None,
        }
    }
}

/// Returns the bytes that a copy of some rows takes, for an array of a field's own type.
///
/// Returns `None` unless all their offsets are in order and within bounds.
pub(super) fn copy_size(array: &ArrayData, rows: Range<usize>) -> Option<usize> {
    if rows.end > array.len() {
        return None;
    }
    if rows.is_empty() {
        return Some(0);
    }
    let start = array.offset().checked_add(rows.start)?;
    let end = array.offset().checked_add(rows.end)?;
    let span = || {
        let offsets = items::<i32>(array, 0)?.get(start..=end)?;
        offsets.is_sorted().then_some(())?;
        Some(offsets.first()?.to_usize()?..offsets.last()?.to_usize()?)
    };
    let offset_bytes = rows.len().saturating_mul(size_of::<i32>());
    let child = array.child_data().first();
    Some(match array.data_type() {
        DataType::Boolean => rows.len(),
        DataType::Utf8 | DataType::Binary => {
            offset_bytes.saturating_add(array.buffers().get(1)?.get(span()?)?.len())
        }
        DataType::List(_) => offset_bytes.saturating_add(copy_size(child?, span()?)?),
        DataType::FixedSizeList(_, size) => {
            let size = size.to_usize()?;
            copy_size(child?, start.checked_mul(size)?..end.checked_mul(size)?)?
        }
        other => rows.len().saturating_mul(other.primitive_width()?),
    })
}
