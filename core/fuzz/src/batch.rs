//! An accepted IPC stream must be valid Arrow and round-trip through IPC and the C data interface.

use std::sync::Arc;

use arbitrary::{Result, Unstructured};
use arrow_array::ffi::{from_ffi, to_ffi};
use arrow_array::{Array, StructArray};
use bytes::Bytes;
use nervix_batch::{levels, width, Batch, BatchError};
use nervix_wire::types::{FieldTypeShape, RowSchema, ScalarType};

use crate::generators;

/// Reads everything as hosts do.
fn read(batch: &Batch) {
    for (column, field) in batch.schema().fields.iter().enumerate() {
        assert_eq!(batch.states(column).unwrap().count(), batch.rows());
        let count = levels(&field.field_type).count();
        assert_eq!(batch.cells(column, 0).unwrap(), batch.rows());
        for (level, level_type) in levels(&field.field_type).enumerate() {
            let cells = batch.cells(column, level).unwrap();
            match &level_type.shape {
                FieldTypeShape::ListFieldType(_) => {
                    let offsets = batch.offsets(column, level).unwrap();
                    assert_eq!(offsets.len(), cells + 1);
                    assert_eq!(offsets[0], 0);
                    assert!(offsets.windows(2).all(|pair| pair[0] <= pair[1]));
                    let child_count = batch.cells(column, level + 1).unwrap() as u64;
                    assert_eq!(offsets[cells], child_count);
                }
                FieldTypeShape::FixedListFieldType(list) => {
                    let child_count = batch.cells(column, level + 1).unwrap();
                    assert_eq!(child_count, cells * list.length as usize);
                }
                FieldTypeShape::ScalarFieldType(scalar) => match width(scalar.scalar) {
                    Some(width) => {
                        let length = batch.fixed_len(column, level).unwrap();
                        assert_eq!(length, cells * width);
                        let mut values = vec![0; length];
                        batch.write_fixed(column, level, &mut values).unwrap();
                    }
                    None => {
                        let values = batch.varlen(column, level).unwrap();
                        let offsets: Vec<u64> = values.offsets().collect();
                        assert_eq!(offsets.len(), cells + 1);
                        for pair in offsets.windows(2) {
                            let value = &values.data()[pair[0] as usize..pair[1] as usize];
                            if scalar.scalar == ScalarType::String {
                                std::str::from_utf8(value).unwrap();
                            }
                        }
                    }
                },
            }
        }
        assert!(matches!(
            batch.cells(column, count),
            Err(BatchError::Argument(_))
        ));
    }
    assert!(batch.cells(batch.schema().fields.len(), 0).is_err());
}

fn check_input(schema: &Arc<RowSchema>, stream: Bytes) -> bool {
    let Ok(batch) = Batch::read(Arc::clone(schema), stream) else {
        return false;
    };
    read(&batch);
    let our_batch = batch.to_arrow().unwrap();
    let data = our_batch.to_data();
    data.validate_full().unwrap();
    let (array, arrow_schema) = to_ffi(&data).unwrap();
    // SAFETY: both were just exported, and are consumed here.
    let imported = StructArray::from(unsafe { from_ffi(array, &arrow_schema) }.unwrap());
    assert_eq!(imported, our_batch);
    let columns: Vec<_> = imported
        .columns()
        .iter()
        .map(|column| column.to_data())
        .collect();
    let copy = Batch::copy_from(Arc::clone(schema), batch.rows(), &columns).unwrap();
    assert_eq!(copy.to_arrow().unwrap(), our_batch);
    true
}

fn generate(u: &mut Unstructured<'_>) -> Result<()> {
    let schema = Arc::new(RowSchema {
        fields: generators::fields(u, false)?,
        branch: None,
    });
    let original = generators::batch(u, &schema)?;
    read(&original);
    let stream = original.stream().unwrap().clone();
    assert!(
        check_input(&schema, stream.clone()),
        "a batch that was built reads"
    );
    let mut damaged_stream = stream.to_vec();
    generators::damage(u, &mut damaged_stream)?;
    check_input(&schema, damaged_stream.into());
    let other_schema = Arc::new(RowSchema {
        fields: generators::fields(u, false)?,
        branch: None,
    });
    check_input(&other_schema, stream);
    Ok(())
}

/// Input: schema length, schema, stream. A first byte of 255 generates the stream instead.
pub fn run(data: &[u8]) {
    let Some((length, rest)) = data.split_first() else {
        return;
    };
    if *length == u8::MAX {
        let _ = generate(&mut Unstructured::new(rest));
        return;
    }
    if let Some((schema_input, stream)) = rest.split_at_checked(usize::from(*length)) {
        if let Ok(fields) = generators::fields(&mut Unstructured::new(schema_input), false) {
            let schema = Arc::new(RowSchema {
                fields,
                branch: None,
            });
            check_input(&schema, Bytes::copy_from_slice(stream));
        }
    }
}
