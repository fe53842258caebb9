//! `nx_schema`. Nested list types are exposed as levels.

use std::sync::Arc;

use nervix_batch::levels;
use nervix_wire::types::{FieldType, FieldTypeShape, RowField, RowSchema, ScalarType};
use nervix_wire::Part;

use crate::arguments::{export, invalid, FfiResult, MaybeOutBytes, Out, OutBytes};

/// Decodes an `nx_part`.
pub(crate) fn part(number: i32) -> FfiResult<Part> {
    match number {
        1 => Ok(Part::Rows),
        2 => Ok(Part::BranchKey),
        other => Err(invalid(format!(
            "there is no part {other}: 1 is the rows, 2 the branch key"
        ))),
    }
}

fn fields(schema: &RowSchema, part: Part) -> &[RowField] {
    match part {
        Part::Rows => &schema.fields,
        Part::BranchKey => schema.branch.as_ref().map_or(&[], |branch| &branch.fields),
    }
}

fn field(schema: &RowSchema, number: i32, index: usize) -> FfiResult<&RowField> {
    let fields = fields(schema, part(number)?);
    fields.get(index).ok_or_else(|| {
        invalid(format!(
            "there is no field {index}: the part has {}",
            fields.len()
        ))
    })
}

/// Returns the outermost `nx_type` and its length, which is 0 except for fixed lists.
fn outermost_type(field_type: &FieldType) -> (i32, u32) {
    match &field_type.shape {
        FieldTypeShape::ScalarFieldType(scalar) => {
            let number = match scalar.scalar {
                ScalarType::U8 => 1,
                ScalarType::I8 => 2,
                ScalarType::U16 => 3,
                ScalarType::I16 => 4,
                ScalarType::U32 => 5,
                ScalarType::I32 => 6,
                ScalarType::U64 => 7,
                ScalarType::I64 => 8,
                ScalarType::F32 => 9,
                ScalarType::F64 => 10,
                ScalarType::Bool => 11,
                ScalarType::String => 12,
                ScalarType::Bytes => 13,
                ScalarType::Datetime => 14,
                ScalarType::Duration => 17,
            };
            (number, 0)
        }
        FieldTypeShape::FixedListFieldType(list) => (15, list.length),
        FieldTypeShape::ListFieldType(_) => (16, 0),
    }
}

export! {
    fn nx_schema_field_count(schema: &RowSchema, part: i32, count: Out<usize>) -> FfiResult {
        count.put(fields(schema, self::part(part)?).len())
    }

    fn nx_schema_field(
        schema: &RowSchema,
        part: i32,
        index: usize,
        (name, name_len): OutBytes,
        r#type: Out<i32>,
        nullable: Out<bool>,
        sensitive: Out<bool>,
    ) -> FfiResult {
        let field = field(schema, part, index)?;
        name.put(&field.name)?;
        r#type.put(outermost_type(&field.field_type).0)?;
        nullable.put(field.nullable)?;
        sensitive.put(field.sensitive)
    }

    fn nx_schema_field_levels(
        schema: &RowSchema,
        part: i32,
        index: usize,
        levels: Out<usize>,
    ) -> FfiResult {
        let field = field(schema, part, index)?;
        levels.put(self::levels(&field.field_type).count())
    }

    fn nx_schema_field_level(
        schema: &RowSchema,
        part: i32,
        index: usize,
        level: usize,
        r#type: Out<i32>,
        length: Out<u32>,
    ) -> FfiResult {
        let field = field(schema, part, index)?;
        let Some(level_type) = levels(&field.field_type).nth(level) else {
            let count = levels(&field.field_type).count();
            return Err(invalid(format!("there is no level {level}: the field has {count}")));
        };
        let (number, count) = outermost_type(level_type);
        r#type.put(number)?;
        length.put(count)
    }

    fn nx_schema_branch(schema: &RowSchema, (name, name_len): MaybeOutBytes) -> bool {
        let branch = schema.branch.as_ref();
        branch.map(|branch| name.put(&branch.branch)).is_some()
    }

    fn nx_schema_free(schema: Arc<RowSchema>) {
        drop(schema)
    }
}
