//! Packed rows: their size bound, and malformed input.

use nervix_batch::{width, Batch, RowFormat};
use nervix_wire::types::{FieldType, FieldTypeShape, RowSchema, ScalarType};

use super::random::{any_schema, Random};

fn pack_value(random: &mut Random, field_type: &FieldType, row: &mut Vec<u8>) {
    let count = random.below(4) as u32;
    match &field_type.shape {
        FieldTypeShape::ListFieldType(list) => {
            row.extend(count.to_le_bytes());
            (0..count).for_each(|_| pack_value(random, &list.element, row));
        }
        FieldTypeShape::FixedListFieldType(list) => {
            (0..list.length).for_each(|_| pack_value(random, &list.element, row));
        }
        FieldTypeShape::ScalarFieldType(scalar) => match width(scalar.scalar) {
            Some(_) if scalar.scalar == ScalarType::Bool => row.push(random.below(2) as u8),
            Some(width) => row.extend(&random.next().to_le_bytes()[..width]),
            None => {
                row.extend((2 * count).to_le_bytes());
                row.extend("é".repeat(count as usize).bytes());
            }
        },
    }
}

fn pack_row(random: &mut Random, schema: &RowSchema) -> Vec<u8> {
    let mut row = Vec::new();
    for field in &schema.fields {
        let present = !field.nullable || random.below(3) > 0;
        if field.nullable {
            row.push(u8::from(present));
        }
        if present {
            pack_value(random, &field.field_type, &mut row);
        }
    }
    row
}

#[test]
fn stream_is_valid_and_within_the_bound() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let schema = any_schema(&mut random);
        let format = RowFormat::new(schema.clone()).unwrap();
        let count = random.below(300) as usize;
        let rows: Vec<_> = (0..count).map(|_| pack_row(&mut random, &schema)).collect();
        let size: usize = rows.iter().map(|row| format.check(row).unwrap()).sum();
        let batch = format.join(&rows.concat(), count).unwrap();
        let stream = batch.stream().unwrap();
        assert!(stream.len() <= size + format.overhead(), "seed {seed}");
        assert_eq!(Batch::read(schema, stream.clone()).unwrap().rows(), count);
    }
}

#[test]
fn a_row_that_passes_the_check_cannot_fail_its_batch() {
    for seed in 0..500 {
        let mut random = Random::new(seed);
        let schema = any_schema(&mut random);
        let format = RowFormat::new(schema.clone()).unwrap();
        let row = pack_row(&mut random, &schema);
        assert_eq!(format.check(&row[..row.len() - 1]), None);
        assert_eq!(format.check(&[&row[..], &[0]].concat()), None);
        let mut changed = row.clone();
        changed[random.below(row.len() as u64) as usize] = random.below(256) as u8;
        if format.check(&changed).is_some() {
            format.join(&[changed, row].concat(), 2).unwrap();
        }
    }
}

#[test]
fn join_refuses_a_wrong_count() {
    for seed in 0..50 {
        let mut random = Random::new(seed);
        let schema = any_schema(&mut random);
        let format = RowFormat::new(schema.clone()).unwrap();
        let row = pack_row(&mut random, &schema);
        for count in [0, 2, usize::MAX] {
            assert!(format.join(&row, count).is_err(), "seed {seed}");
        }
    }
}
