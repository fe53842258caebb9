//! `nx_fields`: builds and validates the fields that a host expects of an endpoint.

use std::ptr::null_mut;
use std::sync::Arc;

use nervix_wire::types::{
    FieldType, FieldTypeShape, FixedListFieldType, ListFieldType, RowField, RowSchema,
    ScalarFieldType, ScalarType,
};

use crate::arguments::{export, export_free, invalid, FfiResult, Name, Out};

/// The maximum nesting depth of lists.
const MAX_LIST_DEPTH: usize = 32;

const FIXED_LIST: i32 = 15;
const LIST: i32 = 16;

/// One level of a list type.
#[derive(Debug, Clone, Copy)]
enum List {
    Fixed(u32),
    Any,
}

/// A field, complete once its innermost type is a scalar.
#[derive(Debug)]
struct PartialField {
    name: String,
    lists: Vec<List>,
    scalar: Option<ScalarType>,
    nullable: bool,
    sensitive: bool,
}

enum Level {
    List(List),
    Scalar(ScalarType),
}

/// nx_fields.
#[derive(Debug, Default)]
pub(crate) struct FieldsObject {
    fields: Vec<PartialField>,
}

fn scalar(number: i32) -> Option<ScalarType> {
    Some(match number {
        1 => ScalarType::U8,
        2 => ScalarType::I8,
        3 => ScalarType::U16,
        4 => ScalarType::I16,
        5 => ScalarType::U32,
        6 => ScalarType::I32,
        7 => ScalarType::U64,
        8 => ScalarType::I64,
        9 => ScalarType::F32,
        10 => ScalarType::F64,
        11 => ScalarType::Bool,
        12 => ScalarType::String,
        13 => ScalarType::Bytes,
        14 => ScalarType::Datetime,
        17 => ScalarType::Duration,
        _ => return None,
    })
}

/// Decodes one level of a type from an `nx_type` and a length.
fn level(number: i32, length: u32) -> FfiResult<Level> {
    if number == FIXED_LIST {
        return match i32::try_from(length) {
            Ok(1..) => Ok(Level::List(List::Fixed(length))),
            _ => Err(invalid(format!(
                "invalid fixed list length {length}: it must be 1 to {}",
                i32::MAX
            ))),
        };
    }
    let level = match (number, scalar(number)) {
        (LIST, _) => Level::List(List::Any),
        (_, Some(scalar)) => Level::Scalar(scalar),
        (other, None) => return Err(invalid(format!("there is no type {other}"))),
    };
    match length {
        0 => Ok(level),
        length => Err(invalid(format!(
            "length is {length}: it must be 0 except for a fixed list"
        ))),
    }
}

impl PartialField {
    fn put(&mut self, level: Level) -> FfiResult {
        match level {
            Level::Scalar(scalar) => self.scalar = Some(scalar),
            Level::List(_) if self.lists.len() >= MAX_LIST_DEPTH => {
                return Err(invalid(format!(
                    "the field {:?} nests more than {MAX_LIST_DEPTH} lists",
                    self.name
                )))
            }
            Level::List(list) => self.lists.push(list),
        }
        Ok(())
    }

    fn complete(&self) -> FfiResult<RowField> {
        let scalar = self.scalar.ok_or_else(|| {
            invalid(format!(
                "the field {:?} has no element type: set it with nx_fields_element",
                self.name
            ))
        })?;
        let shape = FieldTypeShape::ScalarFieldType(ScalarFieldType { scalar });
        let innermost = FieldType { shape };
        let field_type = self.lists.iter().rfold(innermost, |element, list| {
            let shape = match *list {
                List::Fixed(length) => {
                    FieldTypeShape::FixedListFieldType(Box::new(FixedListFieldType {
                        element,
                        length,
                    }))
                }
                List::Any => FieldTypeShape::ListFieldType(Box::new(ListFieldType { element })),
            };
            FieldType { shape }
        });
        Ok(RowField {
            name: self.name.clone(),
            field_type,
            nullable: self.nullable,
            sensitive: self.sensitive,
        })
    }
}

impl FieldsObject {
    /// Returns the fields, or an error if a list lacks its element type.
    pub(crate) fn complete(&self) -> FfiResult<Vec<RowField>> {
        self.fields.iter().map(PartialField::complete).collect()
    }
}

#[no_mangle]
pub(crate) extern "C" fn nx_fields_new() -> *mut FieldsObject {
    std::panic::catch_unwind(|| Box::into_raw(Box::default())).unwrap_or(null_mut())
}

export! {
    fn nx_fields_add(
        fields: &mut FieldsObject,
        (name, name_len): Name,
        r#type: i32,
        length: u32,
        nullable: bool,
        sensitive: bool,
    ) -> FfiResult {
        if let Some(last) = fields.fields.last() {
            last.complete()?;
        }
        let name = name.canonical();
        let mut draft = PartialField { name, lists: Vec::new(), scalar: None, nullable, sensitive };
        draft.put(level(r#type, length)?)?;
        fields.fields.push(draft);
        Ok(())
    }

    fn nx_fields_element(fields: &mut FieldsObject, r#type: i32, length: u32) -> FfiResult {
        match fields.fields.last_mut() {
            Some(draft) if draft.scalar.is_none() => draft.put(level(r#type, length)?),
            Some(draft) => Err(invalid(format!(
                "the field {:?} is complete: only a list has elements",
                draft.name
            ))),
            None => Err(invalid("there is no field yet: add one with nx_fields_add")),
        }
    }

    fn nxx_fields_schema(fields: &FieldsObject, out: Out<*mut RowSchema>) -> FfiResult {
        let fields = fields.complete()?;
        let branch = None;
        out.put_shared(Arc::new(RowSchema { fields, branch }))
    }
}

export_free!(nx_fields_free, FieldsObject);
