//! Batches and builders through the interface, and as Arrow.

use std::ptr::{null, null_mut};
use std::sync::Arc;

use arrow_array::{Array, ArrayRef, Int32Array, StructArray};
use arrow_buffer::Buffer;
use arrow_data::ffi::FFI_ArrowArray;
use arrow_data::ArrayData;
use arrow_schema::ffi::FFI_ArrowSchema;
use arrow_schema::{DataType, Field};
use nervix_batch::Batch;
use nervix_client::batch_error;
use nervix_wire::types::{RowField, RowSchema, ScalarType};

use super::rows::{field, fixed, list, nullable, scalar, schema};
use super::{borrowed, kind, schema_handle, take, INVALID_ARGUMENT, PROTOCOL, TYPE};
use crate::arguments::run_fallible;
use crate::arrow::{nxx_batch_arrow, nxx_batch_from_stream, ArrowArrayStream};
use crate::batch::*;
use crate::builder::*;
use crate::schema::{nx_schema_field_count, nx_schema_free};

struct Schema(*mut RowSchema);

impl Schema {
    fn new(fields: Vec<RowField>) -> Self {
        Self(schema_handle(schema(fields)))
    }
}

impl Drop for Schema {
    fn drop(&mut self) {
        // SAFETY: the schema is valid, freed here once.
        unsafe { nx_schema_free(self.0) }
    }
}

struct Owned(*mut Batch);

impl Drop for Owned {
    fn drop(&mut self) {
        // SAFETY: the batch is valid, and this its reference.
        unsafe { nx_batch_release(self.0) }
    }
}

impl Owned {
    fn ipc(&self) -> Vec<u8> {
        let (mut bytes, mut len) = (null(), 0);
        // SAFETY: the batch is valid, and the outputs are writable.
        unsafe {
            assert_eq!(kind(nx_batch_ipc(self.0, &mut bytes, &mut len)), 0);
            borrowed(bytes, len).to_vec()
        }
    }

    fn states(&self, column: usize, rows: usize) -> Vec<u8> {
        let mut states = vec![0; rows];
        // SAFETY: the batch is valid, and the buffer length is correct.
        let read = unsafe { nx_batch_states(self.0, column, states.as_mut_ptr(), rows) };
        assert_eq!(kind(read), 0);
        states
    }

    fn offsets(&self, column: usize, level: usize, cells: usize) -> Vec<u64> {
        let mut offsets = vec![0; cells + 1];
        // SAFETY: the batch is valid, and the buffer length is correct.
        let read =
            unsafe { nx_batch_offsets(self.0, column, level, offsets.as_mut_ptr(), cells + 1) };
        assert_eq!(kind(read), 0);
        offsets
    }

    fn fixed(&self, column: usize, level: usize, len: usize) -> Vec<u8> {
        let mut values = vec![0; len];
        // SAFETY: the batch is valid, and the buffer length is correct.
        let read =
            unsafe { nx_batch_fixed(self.0, column, level, values.as_mut_ptr().cast(), len) };
        assert_eq!(kind(read), 0);
        values
    }
}

fn sample_schema() -> Schema {
    Schema::new(vec![
        nullable("lists", list(fixed(scalar(ScalarType::U16), 2))),
        field("text", scalar(ScalarType::String)),
        nullable("flag", scalar(ScalarType::Bool)),
    ])
}

/// Fills a builder of three rows of the sample schema.
unsafe fn fill(builder: *mut nervix_batch::Builder) {
    let (ends, text) = ([0_u64, 1, 1, 3], "xé");
    let lists = [0_u64, 2, 2, 3];
    let values: Vec<u8> = (1..=6_u16).flat_map(u16::to_ne_bytes).collect();
    // SAFETY: the builder is valid, and the buffer lengths are correct.
    unsafe {
        let states = [1_u8, 2, 1];
        assert_eq!(
            kind(nx_batch_builder_states(builder, 0, states.as_ptr(), 3)),
            0
        );
        assert_eq!(
            kind(nx_batch_builder_offsets(builder, 0, 0, lists.as_ptr(), 4)),
            0
        );
        let set = nx_batch_builder_fixed(builder, 0, 2, values.as_ptr().cast(), values.len());
        assert_eq!(kind(set), 0);
        let set =
            nx_batch_builder_varlen(builder, 1, 0, ends.as_ptr(), 4, text.as_ptr(), text.len());
        assert_eq!(kind(set), 0);
        assert_eq!(
            kind(nx_batch_builder_fixed(
                builder,
                2,
                0,
                [1_u8, 0, 1].as_ptr().cast(),
                3
            )),
            0
        );
    }
}

fn sample() -> Owned {
    let schema = sample_schema();
    let (mut builder, mut batch) = (null_mut(), null_mut());
    // SAFETY: the objects are valid, and the outputs are writable.
    unsafe {
        assert_eq!(kind(nx_batch_builder_new(schema.0, 3, &mut builder)), 0);
        fill(builder);
        assert_eq!(kind(nx_batch_builder_finish(builder, &mut batch)), 0);
        nx_batch_builder_free(builder);
    }
    Owned(batch)
}

// rule: B-13
#[test]
fn builder_round_trip() {
    let batch = sample();
    let mut schema = null_mut();
    let mut count = 0;
    // SAFETY: the objects are valid, and the outputs are writable.
    unsafe {
        assert_eq!(nx_batch_row_count(batch.0), 3);
        assert_eq!(kind(nx_batch_schema(batch.0, &mut schema)), 0);
        assert_eq!(kind(nx_schema_field_count(schema, 1, &mut count)), 0);
        assert_eq!(count, 3);
        nx_schema_free(schema);
        for (level, cells) in [(0, 3), (1, 3), (2, 6)] {
            assert_eq!(kind(nx_batch_cells(batch.0, 0, level, &mut count)), 0);
            assert_eq!(count, cells);
        }
    }
    assert_eq!(batch.states(0, 3), [1, 2, 1]);
    assert_eq!(batch.states(2, 3), [1, 1, 1]);
    assert_eq!(batch.offsets(0, 0, 3), [0, 2, 2, 3]);
    let values: Vec<u8> = (1..=6_u16).flat_map(u16::to_ne_bytes).collect();
    assert_eq!(batch.fixed(0, 2, 12), values);
    assert_eq!(batch.fixed(2, 0, 3), [1, 0, 1]);
    let (mut offsets, mut data, mut len) = ([9; 4], [0; 8], 0);
    // SAFETY: the batch is valid, and the buffer lengths are correct.
    unsafe {
        let mut varlen = |data, capacity, len| {
            kind(nx_batch_varlen(
                batch.0,
                1,
                0,
                offsets.as_mut_ptr(),
                4,
                data,
                capacity,
                len,
            ))
        };
        assert_eq!(varlen(null_mut(), 0, &mut len), 0);
        assert_eq!(len, 3);
        len = 0;
        assert_eq!(varlen(data.as_mut_ptr(), 2, &mut len), INVALID_ARGUMENT);
        assert_eq!(len, 3);
        assert_eq!(varlen(data.as_mut_ptr(), 8, &mut len), 0);
        assert_eq!(varlen(data.as_mut_ptr(), 8, null_mut()), INVALID_ARGUMENT);
    }
    assert_eq!((offsets, &data[..3]), ([0, 1, 1, 3], "xé".as_bytes()));
}

// rule: B-13
#[test]
fn readers_reject_bad_indexes_and_types() {
    let batch = sample();
    let (mut bytes, mut offsets, mut count) = ([0_u8; 64], [0_u64; 8], 0);
    // SAFETY: the batch is valid, and the buffer lengths are correct.
    unsafe {
        let values = bytes.as_mut_ptr().cast();
        for (error, expected_kind) in [
            (nx_batch_cells(batch.0, 3, 0, &mut count), INVALID_ARGUMENT),
            (nx_batch_cells(batch.0, 0, 3, &mut count), INVALID_ARGUMENT),
            (nx_batch_cells(batch.0, 0, 0, null_mut()), INVALID_ARGUMENT),
            (
                nx_batch_states(batch.0, 3, bytes.as_mut_ptr(), 3),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_states(batch.0, 0, bytes.as_mut_ptr(), 2),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_states(batch.0, 0, bytes.as_mut_ptr(), 4),
                INVALID_ARGUMENT,
            ),
            (nx_batch_states(batch.0, 0, null_mut(), 3), INVALID_ARGUMENT),
            (
                nx_batch_offsets(batch.0, 0, 0, offsets.as_mut_ptr(), 3),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_offsets(batch.0, 0, 0, null_mut(), 4),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_offsets(batch.0, 0, 1, offsets.as_mut_ptr(), 4),
                TYPE,
            ),
            (
                nx_batch_offsets(batch.0, 1, 0, offsets.as_mut_ptr(), 4),
                TYPE,
            ),
            (
                nx_batch_offsets(batch.0, 1, 1, offsets.as_mut_ptr(), 4),
                INVALID_ARGUMENT,
            ),
            (nx_batch_fixed(batch.0, 0, 2, values, 11), INVALID_ARGUMENT),
            (
                nx_batch_fixed(batch.0, 0, 2, null_mut(), 12),
                INVALID_ARGUMENT,
            ),
            (nx_batch_fixed(batch.0, 0, 0, values, 12), TYPE),
            (nx_batch_fixed(batch.0, 1, 0, values, 3), TYPE),
            (nx_batch_fixed(batch.0, 2, 1, values, 3), INVALID_ARGUMENT),
            (
                nx_batch_varlen(
                    batch.0,
                    2,
                    0,
                    offsets.as_mut_ptr(),
                    4,
                    null_mut(),
                    0,
                    &mut count,
                ),
                TYPE,
            ),
            (
                nx_batch_varlen(
                    batch.0,
                    1,
                    0,
                    offsets.as_mut_ptr(),
                    3,
                    values.cast(),
                    64,
                    &mut count,
                ),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_varlen(batch.0, 1, 0, null_mut(), 4, values.cast(), 64, &mut count),
                INVALID_ARGUMENT,
            ),
        ] {
            assert_eq!(kind(error), expected_kind);
        }
    }
}

// rule: B-13
#[test]
fn builder_keeps_state_after_error() {
    let schema = sample_schema();
    let (mut builder, mut batch) = (null_mut(), null_mut());
    let ends = [0_u64, 1, 0, 3];
    // SAFETY: the objects are valid, and the buffer lengths are correct.
    unsafe {
        assert_eq!(kind(nx_batch_builder_new(schema.0, 3, &mut builder)), 0);
        assert_eq!(
            kind(nx_batch_builder_finish(builder, &mut batch)),
            INVALID_ARGUMENT
        );
        fill(builder);
        for (error, expected_kind) in [
            (
                nx_batch_builder_states(builder, 1, [1_u8, 2, 1].as_ptr(), 3),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_states(builder, 0, [1_u8, 3, 1].as_ptr(), 3),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_states(builder, 0, null(), 3),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_states(builder, 0, null(), 0),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_offsets(builder, 0, 0, ends.as_ptr(), 4),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_offsets(builder, 0, 0, null(), 4),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_offsets(builder, 0, 0, null(), 0),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_offsets(builder, 0, 0, ends.as_ptr(), usize::MAX),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_offsets(builder, 0, 1, ends.as_ptr(), 4),
                TYPE,
            ),
            (
                nx_batch_builder_fixed(builder, 2, 0, [0_u8, 1, 2].as_ptr().cast(), 3),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_fixed(builder, 2, 0, null(), 3),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_fixed(builder, 1, 0, [0_u8; 3].as_ptr().cast(), 3),
                TYPE,
            ),
            (
                nx_batch_builder_varlen(
                    builder,
                    1,
                    0,
                    [0_u64, 1, 2, 3].as_ptr(),
                    4,
                    [0xff_u8; 3].as_ptr(),
                    3,
                ),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_varlen(builder, 1, 0, [0_u64, 1, 2, 3].as_ptr(), 4, null(), 3),
                INVALID_ARGUMENT,
            ),
            (
                nx_batch_builder_finish(builder, null_mut()),
                INVALID_ARGUMENT,
            ),
        ] {
            assert_eq!(kind(error), expected_kind);
        }
        assert_eq!(kind(nx_batch_builder_finish(builder, &mut batch)), 0);
        nx_batch_builder_free(builder);
    }
    assert_eq!(Owned(batch).ipc(), sample().ipc());
}

// rule: B-13
#[test]
fn empty_batch_needs_no_buffers() {
    let schema = Schema::new(vec![
        nullable("a", scalar(ScalarType::I64)),
        field("b", scalar(ScalarType::Bytes)),
    ]);
    let (mut builder, mut batch) = (null_mut(), null_mut());
    // SAFETY: the objects are valid, and the buffer lengths are correct.
    unsafe {
        assert_eq!(kind(nx_batch_builder_new(schema.0, 0, &mut builder)), 0);
        assert_eq!(kind(nx_batch_builder_states(builder, 0, null(), 0)), 0);
        assert_eq!(kind(nx_batch_builder_fixed(builder, 0, 0, null(), 0)), 0);
        let set = nx_batch_builder_varlen(builder, 1, 0, [0_u64].as_ptr(), 1, null(), 0);
        assert_eq!(kind(set), 0);
        assert_eq!(kind(nx_batch_builder_finish(builder, &mut batch)), 0);
        nx_batch_builder_free(builder);
        let batch = Owned(batch);
        assert_eq!(kind(nx_batch_states(batch.0, 0, null_mut(), 0)), 0);
        assert_eq!(kind(nx_batch_fixed(batch.0, 0, 0, null_mut(), 0)), 0);
        assert!(!batch.ipc().is_empty());
    }
}

#[test]
fn null_handles() {
    // SAFETY: these functions check for NULL.
    unsafe {
        assert_eq!(nx_batch_row_count(null()), 0);
        assert!(nx_batch_retain(null_mut()).is_null());
        nx_batch_release(null_mut());
        nx_batch_builder_free(null_mut());
        let (mut schema, mut ipc, mut len, mut batch) = (null_mut(), null(), 0, null_mut());
        let mut builder = null_mut();
        let real = sample_schema();
        for error in [
            nx_batch_schema(null(), &mut schema),
            nx_batch_ipc(null(), &mut ipc, &mut len),
            nx_batch_cells(null(), 0, 0, &mut len),
            nx_batch_states(null(), 0, null_mut(), 0),
            nx_batch_offsets(null(), 0, 0, null_mut(), 0),
            nx_batch_fixed(null(), 0, 0, null_mut(), 0),
            nx_batch_varlen(null(), 0, 0, null_mut(), 0, null_mut(), 0, &mut len),
            nx_batch_builder_new(null(), 0, &mut builder),
            nx_batch_builder_new(real.0, 0, null_mut()),
            nx_batch_builder_states(null_mut(), 0, null(), 0),
            nx_batch_builder_offsets(null_mut(), 0, 0, null(), 0),
            nx_batch_builder_fixed(null_mut(), 0, 0, null(), 0),
            nx_batch_builder_varlen(null_mut(), 0, 0, null(), 0, null(), 0),
            nx_batch_builder_finish(null_mut(), &mut batch),
            nxx_batch_arrow(null(), null_mut(), null_mut()),
            nxx_batch_arrow(sample().0, null_mut(), null_mut()),
            nxx_batch_from_stream(null(), null_mut(), null(), 0, &mut batch),
            nxx_batch_from_stream(real.0, null_mut(), null(), 0, &mut batch),
            nxx_batch_from_stream(real.0, null_mut(), null(), 0, null_mut()),
        ] {
            assert_eq!(kind(error), INVALID_ARGUMENT);
        }
    }
}

fn export(batch: &Owned) -> StructArray {
    let (mut schema, mut array) = (FFI_ArrowSchema::empty(), FFI_ArrowArray::empty());
    // SAFETY: the batch is valid, and the structures can be written to and hold nothing.
    unsafe {
        assert_eq!(kind(nxx_batch_arrow(batch.0, &mut schema, &mut array)), 0);
        StructArray::from(arrow_array::ffi::from_ffi(array, &schema).unwrap())
    }
}

/// An Arrow stream that does not validate its arrays against its schema.
struct Source {
    schema: FFI_ArrowSchema,
    arrays: Vec<FFI_ArrowArray>,
}

impl Source {
    fn stream(schema: FFI_ArrowSchema, arrays: Vec<FFI_ArrowArray>) -> ArrowArrayStream {
        let source = Box::new(Self { schema, arrays });
        ArrowArrayStream {
            get_schema: Some(Self::get_schema),
            get_next: Some(Self::get_next),
            get_last_error: None,
            release: Some(Self::release),
            private_data: Box::into_raw(source).cast(),
        }
    }

    unsafe extern "C" fn get_schema(
        stream: *mut ArrowArrayStream,
        out: *mut FFI_ArrowSchema,
    ) -> i32 {
        // SAFETY: the reader passes its stream and an output for the schema.
        unsafe {
            let source = &mut *(*stream).private_data.cast::<Self>();
            out.write(std::mem::replace(
                &mut source.schema,
                FFI_ArrowSchema::empty(),
            ));
        }
        0
    }

    unsafe extern "C" fn get_next(stream: *mut ArrowArrayStream, out: *mut FFI_ArrowArray) -> i32 {
        // SAFETY: the reader passes its stream and an output for the array.
        unsafe {
            let source = &mut *(*stream).private_data.cast::<Self>();
            out.write(source.arrays.pop().unwrap_or_else(FFI_ArrowArray::empty));
        }
        0
    }

    unsafe extern "C" fn release(stream: *mut ArrowArrayStream) {
        // SAFETY: the reader releases its stream once.
        unsafe { drop(Box::from_raw((*stream).private_data.cast::<Self>())) }
    }
}

fn import_stream(schema: &Schema, mut stream: ArrowArrayStream) -> Result<Owned, (i32, String)> {
    let mut batch = null_mut();
    // SAFETY: the schema and the stream are valid, and the output is writable.
    let error = unsafe { nxx_batch_from_stream(schema.0, &mut stream, null(), 0, &mut batch) };
    assert!(stream.release.is_none(), "a stream is always consumed");
    match take(error) {
        (0, _) => Ok(Owned(batch)),
        refused => Err(refused),
    }
}

fn import(schema: &Schema, rows: &StructArray) -> Result<Owned, (i32, String)> {
    let (array, arrow_type) = arrow_array::ffi::to_ffi(&rows.to_data()).unwrap();
    import_stream(schema, Source::stream(arrow_type, vec![array]))
}

fn addresses(data: &arrow_data::ArrayData, pointers: &mut Vec<usize>) {
    pointers.extend(data.buffers().iter().map(|buffer| buffer.as_ptr() as usize));
    pointers.extend(data.nulls().map(|nulls| nulls.buffer().as_ptr() as usize));
    data.child_data()
        .iter()
        .for_each(|child| addresses(child, pointers));
}

#[test]
fn arrow_round_trip() {
    let batch = sample();
    let rows = export(&batch);
    let copy = import(&sample_schema(), &rows).unwrap();
    assert_eq!(copy.ipc(), batch.ipc());
    // The copy owns its buffers and outlives the source.
    drop((rows, batch));
    let (mut ipc, mut len) = (null(), 0);
    // SAFETY: the batch is valid, and the outputs are writable.
    unsafe { assert_eq!(kind(nx_batch_ipc(copy.0, &mut ipc, &mut len)), 0) };
    let stream = ipc as usize..ipc as usize + len;
    let rows = export(&copy);
    drop(copy);
    let mut pointers = Vec::new();
    addresses(&rows.to_data(), &mut pointers);
    assert!(pointers.len() > 5 && pointers.iter().all(|address| stream.contains(address)));
    assert_eq!(rows.len(), 3);
}

fn table(columns: Vec<(&str, ArrayRef)>) -> StructArray {
    let columns = columns.into_iter().map(|(name, array)| {
        (
            Arc::new(Field::new(name, array.data_type().clone(), true)),
            array,
        )
    });
    StructArray::from(columns.collect::<Vec<_>>())
}

fn numbers(values: Vec<Option<i32>>) -> ArrayRef {
    Arc::new(Int32Array::from(values))
}

#[test]
fn imports_sliced_table() {
    let schema = Schema::new(vec![field("a", scalar(ScalarType::I32))]);
    let rows = table(vec![("a", numbers((0..10).map(Some).collect()))]);
    let batch = import(&schema, &rows.slice(3, 4)).unwrap();
    let values: Vec<u8> = (3..7_i32).flat_map(i32::to_ne_bytes).collect();
    assert_eq!(batch.fixed(0, 0, 16), values);
}

// rule: B-13
#[test]
fn rejects_non_table_and_inconsistent_streams() {
    let schema = Schema::new(vec![field("a", scalar(ScalarType::I32))]);
    let import_error = |arrow_type: &DataType, arrays: Vec<FFI_ArrowArray>| {
        let arrow_type = FFI_ArrowSchema::try_from(arrow_type).unwrap();
        let (kind, message) = import_stream(&schema, Source::stream(arrow_type, arrays))
            .err()
            .unwrap();
        assert_eq!(kind, INVALID_ARGUMENT, "{message}");
        message
    };
    let column = || FFI_ArrowArray::new(&numbers(vec![Some(1)]).to_data());
    assert!(import_error(&DataType::Int32, vec![column()]).contains("one column"));
    let arrow_type = DataType::Struct(vec![Field::new("a", DataType::Int32, false)].into());
    import_error(&arrow_type, vec![column()]);
    let mut stream = ArrowArrayStream::empty();
    stream.private_data = std::ptr::dangling_mut();
    assert!(import_stream(&schema, stream)
        .err()
        .unwrap()
        .1
        .contains("released"));
}

// rule: B-13
#[test]
fn hostile_arrays_are_refused() {
    let texts = Buffer::from(b"abcdef");
    let offsets = |ends: [i64; 4]| Buffer::from_vec(ends.to_vec());
    let numbers = numbers(vec![Some(1), Some(2), Some(3)]).to_data();
    let text = scalar(ScalarType::String);
    let large_strings = |ends| {
        (
            DataType::LargeUtf8,
            vec![offsets(ends), texts.clone()],
            vec![],
        )
    };
    let keys = DataType::Dictionary(Box::new(DataType::Int8), Box::new(DataType::Int32));
    let item = Arc::new(Field::new("item", DataType::Int32, true));
    let views = DataType::ListView(Arc::clone(&item));
    let words = |words: [i32; 3]| Buffer::from_vec(words.to_vec());
    for (expected_type, (kind, buffers, children)) in [
        (text.clone(), large_strings([0, 5, 2, 6])),
        (text.clone(), large_strings([-1, 2, 3, 6])),
        (
            text.clone(),
            (
                DataType::LargeUtf8,
                vec![offsets([0, 1, 2, 3]), Buffer::from(&[0xff; 3])],
                vec![],
            ),
        ),
        (
            text,
            (
                DataType::Utf8View,
                vec![Buffer::from_vec(vec![u128::MAX; 3])],
                vec![],
            ),
        ),
        (
            scalar(ScalarType::I32),
            (keys, vec![Buffer::from(&[0, 1, 3])], vec![numbers.clone()]),
        ),
        (
            list(scalar(ScalarType::I32)),
            (
                views,
                vec![words([0, 1, 2]), words([1, 1, 2])],
                vec![numbers],
            ),
        ),
    ] {
        let data = ArrayData::builder(kind)
            .len(3)
            .buffers(buffers)
            .child_data(children);
        // SAFETY: only the library reads the array, and it must validate it first.
        let data = unsafe { data.build_unchecked() };
        let kind = data.data_type().clone();
        let fields = DataType::Struct(vec![Field::new("a", kind.clone(), true)].into());
        let rows = ArrayData::builder(fields.clone())
            .len(3)
            .add_child_data(data);
        // SAFETY: as above.
        let array = FFI_ArrowArray::new(&unsafe { rows.build_unchecked() });
        let stream = Source::stream(FFI_ArrowSchema::try_from(&fields).unwrap(), vec![array]);
        let import_result = import_stream(&Schema::new(vec![field("a", expected_type)]), stream);
        assert_eq!(import_result.err().unwrap().0, INVALID_ARGUMENT, "{kind}");
    }
}

// rule: B-13
#[test]
fn stream_error_message_is_reported() {
    unsafe extern "C" fn fail(_: *mut ArrowArrayStream, _: *mut FFI_ArrowArray) -> i32 {
        5
    }
    unsafe extern "C" fn last_error(_: *mut ArrowArrayStream) -> *const std::ffi::c_char {
        c"the disk is gone".as_ptr()
    }
    let schema = Schema::new(vec![field("a", scalar(ScalarType::I32))]);
    let rows = table(vec![("a", numbers(vec![Some(1)]))]);
    let arrow_type = FFI_ArrowSchema::try_from(rows.data_type()).unwrap();
    let mut stream = Source::stream(arrow_type, Vec::new());
    stream.get_next = Some(fail);
    stream.get_last_error = Some(last_error);
    let (_, message) = import_stream(&schema, stream).err().unwrap();
    assert!(message.ends_with("the disk is gone"), "{message}");
}

#[test]
fn refusal_error_kinds() {
    use nervix_batch::BatchError;
    for (refusal, number) in [
        (BatchError::Argument("a".into()), INVALID_ARGUMENT),
        (BatchError::Type("a".into()), TYPE),
        (BatchError::Stream("a".into()), PROTOCOL),
    ] {
        assert_eq!(
            take(run_fallible(|| Err(batch_error(refusal)))),
            (number, "a".to_owned())
        );
    }
}
