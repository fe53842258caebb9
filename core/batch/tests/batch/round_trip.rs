//! IPC round trips.

use std::sync::Arc;

use arrow_array::{Array, RecordBatch, StructArray};
use arrow_ipc::reader::StreamReader;
use bytes::Bytes;
use nervix_batch::{Batch, Builder};
use nervix_wire::types::ScalarType;
use proptest::prelude::*;

use super::random::{any_batch, fill, Random, SCALARS};
use super::{field, fixed, list, nullable, scalar, schema, snapshot};

/// Decodes a stream with arrow-rs.
pub(crate) fn arrow(stream: &[u8]) -> Option<StructArray> {
    let mut reader = StreamReader::try_new(stream, None).ok()?;
    let batch: RecordBatch = reader.next()?.ok()?;
    reader.next().is_none().then(|| StructArray::from(batch))
}

/// Collects the address and length of each buffer.
fn addresses(array: &arrow_data::ArrayData, ranges: &mut Vec<(usize, usize)>) {
    for buffer in array.buffers() {
        ranges.push((buffer.as_ptr() as usize, buffer.len()));
    }
    if let Some(nulls) = array.nulls() {
        ranges.push((nulls.buffer().as_ptr() as usize, nulls.buffer().len()));
    }
    for child in array.child_data() {
        addresses(child, ranges);
    }
}

fn aligned(stream: &[u8]) -> Bytes {
    nervix_wire::Frame::copy_from(stream).to_bytes()
}

proptest! {
    // rule: P-3, EC-3, B-13, R-3, R-5
    #[test]
    fn built_batch_round_trips(seed: u64) {
        let original = any_batch(seed);
        let stream = original.stream().unwrap().clone();
        let read = Batch::read(Arc::clone(original.schema()), stream.clone()).unwrap();
        prop_assert_eq!(read.rows(), original.rows());
        prop_assert_eq!(snapshot(&read), snapshot(&original));
        prop_assert_eq!(read.stream().unwrap(), &stream);
        // Arrow's own reader sees the same, in the same types.
        let arrow_batch = arrow(&stream).unwrap();
        let our_batch = original.to_arrow().unwrap();
        prop_assert_eq!(arrow_batch.data_type(), our_batch.data_type());
        prop_assert_eq!(&arrow_batch, &read.to_arrow().unwrap());
        // Written again from its columns, it is the same stream.
        let columns: Vec<_> =
            read.to_arrow().unwrap().columns().iter().map(|one| one.to_data()).collect();
        let copy =
            Batch::copy_from(Arc::clone(original.schema()), original.rows(), &columns).unwrap();
        prop_assert_eq!(copy.stream().unwrap(), &stream);
    }

    #[test]
    fn decoding_is_zero_copy(seed: u64) {
        let original = any_batch(seed);
        let stream = aligned(original.stream().unwrap());
        let read = Batch::read(Arc::clone(original.schema()), stream.clone()).unwrap();
        let mut places = Vec::new();
        addresses(&read.to_arrow().unwrap().to_data(), &mut places);
        let begin = stream.as_ptr() as usize;
        for (address, length) in places {
            let is_in_stream = address >= begin && address + length <= begin + stream.len();
            // An empty array's single offset is allocated separately.
            prop_assert!(is_in_stream || original.rows() == 0 || length <= 4, "{address} {length}");
        }
    }

    #[test]
    fn misaligned_stream_is_accepted(seed: u64, shift in 1_usize..8) {
        let original = any_batch(seed);
        let mut bytes = vec![0; shift];
        bytes.extend_from_slice(original.stream().unwrap());
        let stream = aligned(&bytes).slice(shift..);
        let read = Batch::read(Arc::clone(original.schema()), stream).unwrap();
        prop_assert_eq!(snapshot(&read), snapshot(&original));
    }

    #[test]
    fn builder_is_reusable(seed: u64) {
        let fields = vec![
            nullable(field("a", scalar(ScalarType::U16))),
            field("b", list(scalar(ScalarType::String)))
        ];
        let schema = schema(fields);
        let mut builder = Builder::new(Arc::clone(&schema), 3).unwrap();
        prop_assert!(builder.finish().is_err());
        fill(&mut Random::new(seed), &mut builder, &schema, 3);
        let first = builder.finish().unwrap();
        // `finish` resets the builder.
        prop_assert!(builder.finish().is_err());
        fill(&mut Random::new(seed), &mut builder, &schema, 3);
        prop_assert_eq!(snapshot(&builder.finish().unwrap()), snapshot(&first));
    }
}

// rule: P-3
#[test]
fn stream_layout_is_canonical() {
    let mut builder = Builder::new(schema(vec![field("a", scalar(ScalarType::I64))]), 2).unwrap();
    builder.fixed(0, 0, &[7; 16]).unwrap();
    let batch = builder.finish().unwrap();
    let stream = batch.stream().unwrap();
    assert_eq!(stream[..4], [0xff; 4]);
    assert_eq!(
        stream[stream.len() - 8..],
        [0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]
    );
    assert_eq!(stream.len() % 8, 0);
    // No validity buffer is written where nothing is null, and the values are there once.
    assert_eq!(
        stream
            .windows(16)
            .filter(|window| *window == [7; 16])
            .count(),
        1
    );
}

// rule: F-6
#[test]
fn nested_types_round_trip() {
    for kind in SCALARS {
        for depth in [0, 1, 2, 28, 32] {
            for lists in [true, false] {
                let kind = (0..depth).fold(scalar(kind), |element, _| match lists {
                    true => list(element),
                    false => fixed(element, 1),
                });
                let schema = schema(vec![nullable(field("deep", kind))]);
                for rows in [0, 1, 9] {
                    let mut builder = Builder::new(Arc::clone(&schema), rows).unwrap();
                    fill(&mut Random::new(1), &mut builder, &schema, rows);
                    let original = builder.finish().unwrap();
                    let stream = original.stream().unwrap().clone();
                    let read = Batch::read(Arc::clone(&schema), stream).unwrap();
                    assert_eq!(snapshot(&read), snapshot(&original));
                }
            }
        }
    }
}
