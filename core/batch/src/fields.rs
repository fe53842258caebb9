//! The mapping from field types to Arrow types (P-3).

use std::sync::Arc;

use arrow_schema::{DataType, Field, FieldRef, Fields, TimeUnit};
use nervix_wire::types::{FieldType, FieldTypeShape, RowField, ScalarType};

use crate::BatchError;

/// The time zone of every timestamp.
pub(crate) const UTC: &str = "+00:00";

/// The metadata key that marks a redacted Arrow field.
pub(crate) const REDACTED: &str = "nervix.redacted";

/// The element type of a list; none for a scalar.
pub(crate) fn element(field_type: &FieldType) -> Option<&FieldType> {
    match &field_type.shape {
        FieldTypeShape::ScalarFieldType(_) => None,
        FieldTypeShape::FixedListFieldType(list) => Some(&list.element),
        FieldTypeShape::ListFieldType(list) => Some(&list.element),
    }
}

/// Each level's type, from the field's own to the scalar inside.
pub fn levels(field_type: &FieldType) -> impl Iterator<Item = &FieldType> {
    std::iter::successors(Some(field_type), |level| element(level))
}

/// The size in bytes of a value in host buffers, or `None` for variable-length types.
pub fn width(scalar: ScalarType) -> Option<usize> {
    match scalar {
        ScalarType::U8 | ScalarType::I8 | ScalarType::Bool => Some(1),
        ScalarType::U16 | ScalarType::I16 => Some(2),
        ScalarType::U32 | ScalarType::I32 | ScalarType::F32 => Some(4),
        ScalarType::U64
        | ScalarType::I64
        | ScalarType::F64
        | ScalarType::Datetime
        | ScalarType::Duration => Some(8),
        ScalarType::String | ScalarType::Bytes => None,
    }
}

/// The Plexus name of a type, for error messages.
pub(crate) fn type_name(field_type: &FieldType) -> String {
    match &field_type.shape {
        FieldTypeShape::ScalarFieldType(scalar) => format!("{:?}", scalar.scalar).to_uppercase(),
        FieldTypeShape::FixedListFieldType(list) => {
            format!("ARRAY<{}, {}>", type_name(&list.element), list.length)
        }
        FieldTypeShape::ListFieldType(list) => format!("VEC<{}>", type_name(&list.element)),
    }
}

/// The Arrow type of a field type.
///
/// # Errors
/// A fixed list that is too long for Arrow.
pub(crate) fn data_type(field_type: &FieldType) -> Result<DataType, BatchError> {
    Ok(match &field_type.shape {
        FieldTypeShape::ScalarFieldType(scalar) => match scalar.scalar {
            ScalarType::U8 => DataType::UInt8,
            ScalarType::I8 => DataType::Int8,
            ScalarType::U16 => DataType::UInt16,
            ScalarType::I16 => DataType::Int16,
            ScalarType::U32 => DataType::UInt32,
            ScalarType::I32 => DataType::Int32,
            ScalarType::U64 => DataType::UInt64,
            ScalarType::I64 => DataType::Int64,
            ScalarType::F32 => DataType::Float32,
            ScalarType::F64 => DataType::Float64,
            ScalarType::Bool => DataType::Boolean,
            ScalarType::String => DataType::Utf8,
            ScalarType::Bytes => DataType::Binary,
            ScalarType::Datetime => DataType::Timestamp(TimeUnit::Nanosecond, Some(UTC.into())),
            ScalarType::Duration => DataType::Duration(TimeUnit::Nanosecond),
        },
        FieldTypeShape::FixedListFieldType(list) => {
            DataType::FixedSizeList(item(&list.element)?, length(list.length)?)
        }
        FieldTypeShape::ListFieldType(list) => DataType::List(item(&list.element)?),
    })
}

/// The child field of a list of such elements.
///
/// # Errors
/// As [`data_type`].
pub(crate) fn item(element: &FieldType) -> Result<FieldRef, BatchError> {
    Ok(Arc::new(Field::new("item", data_type(element)?, false)))
}

/// The length of a fixed list as Arrow has it.
///
/// # Errors
/// As [`data_type`].
pub(crate) fn length(length: u32) -> Result<i32, BatchError> {
    i32::try_from(length).map_err(|_| {
        BatchError::Argument(format!(
            "a fixed list of {length} elements does not fit Arrow"
        ))
    })
}

/// The Arrow fields of an endpoint's fields.
///
/// # Errors
/// As [`data_type`].
pub(crate) fn arrow_fields(fields: &[RowField]) -> Result<Fields, BatchError> {
    fields
        .iter()
        .map(|field| {
            let data_type = data_type(&field.field_type)?;
            Ok(Field::new(&field.name, data_type, field.nullable))
        })
        .collect()
}

/// Describes the first difference between two field lists.
pub fn difference(expected: &[RowField], actual: &[RowField]) -> Option<String> {
    for (index, (expected, actual)) in expected.iter().zip(actual).enumerate() {
        let name = &expected.name;
        if expected.name != actual.name {
            let actual = &actual.name;
            return Some(format!("field {index} is {actual:?}, expected {name:?}"));
        }
        if expected.field_type != actual.field_type {
            let (expected, actual) = (
                type_name(&expected.field_type),
                type_name(&actual.field_type),
            );
            return Some(format!(
                "the field {name:?} is {actual}, expected {expected}"
            ));
        }
        if expected.nullable != actual.nullable {
            let expected = if expected.nullable {
                "OPTIONAL"
            } else {
                "required"
            };
            return Some(format!("the field {name:?} is not {expected}"));
        }
        if expected.sensitive != actual.sensitive {
            let expected = if expected.sensitive {
                "sensitive"
            } else {
                "public"
            };
            return Some(format!("the field {name:?} is not {expected}"));
        }
    }
    let (expected, actual) = (expected.len(), actual.len());
    (expected != actual).then(|| format!("there are {actual} fields, expected {expected}"))
}

/// Returns the type of a field's values, below all lists.
pub(crate) fn innermost(field_type: &FieldType) -> Option<ScalarType> {
    levels(field_type).find_map(|level| match &level.shape {
        FieldTypeShape::ScalarFieldType(scalar) => Some(scalar.scalar),
        _ => None,
    })
}
