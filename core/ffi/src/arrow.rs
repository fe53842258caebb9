//! Batches as Arrow of any library: nxx_batch_arrow, nxx_batch_from_stream.
//!
//! Owns the structures of the Arrow C data and stream interfaces. Knows nothing of what is converted, or how.

use std::ffi::{c_char, c_int, c_void, CStr};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::ptr::null_mut;
use std::sync::Arc;

use arrow_array::ffi::from_ffi_and_data_type;
use arrow_array::Array;
use arrow_data::ffi::FFI_ArrowArray;
use arrow_data::ArrayData;
use arrow_schema::ffi::FFI_ArrowSchema;
use arrow_schema::{DataType, Fields};
use nervix_batch::{write_text, Batch, Conversion, DataError, Options};
use nervix_wire::types::RowSchema;
use serde_json::json;

use crate::arguments::{export, invalid, MaybeOut, Out, Outcome, Parameter, Shared};
use crate::batch::refused;
use crate::convert::give_batch;
use crate::event::mistyped;
use crate::text::TextObject;

/// struct ArrowArrayStream. Its release callback is called when it is dropped.
#[repr(C)]
pub struct ArrowArrayStream {
    pub get_schema: Option<unsafe extern "C" fn(*mut Self, *mut FFI_ArrowSchema) -> c_int>,
    pub get_next: Option<unsafe extern "C" fn(*mut Self, *mut FFI_ArrowArray) -> c_int>,
    pub get_last_error: Option<unsafe extern "C" fn(*mut Self) -> *const c_char>,
    pub release: Option<unsafe extern "C" fn(*mut Self)>,
    pub private_data: *mut c_void,
}

impl ArrowArrayStream {
    /// One that was released.
    pub fn empty() -> Self {
        Self {
            get_schema: None,
            get_next: None,
            get_last_error: None,
            release: None,
            private_data: null_mut(),
        }
    }

    /// Refuses a call that failed, in the words of the stream.
    fn done(&mut self, code: c_int) -> Outcome {
        if code == 0 {
            return Ok(());
        }
        let text = self.get_last_error.map_or(std::ptr::null(), |text| {
            // SAFETY: the host's stream is as the C stream interface says, and its last call failed.
            unsafe { text(self) }
        });
        let why = match text.is_null() {
            true => format!("error {code}").into(),
            // SAFETY: the text is the stream's until its next call.
            false => unsafe { CStr::from_ptr(text) }.to_string_lossy(),
        };
        Err(invalid(format!("the stream cannot be read: {why}")))
    }

    fn schema(&mut self) -> Outcome<DataType> {
        let mut schema = FFI_ArrowSchema::empty();
        let call = self.get_schema.ok_or_else(released)?;
        // SAFETY: the host's stream is as the C stream interface says, and the place can be written to.
        let code = unsafe { call(self, &mut schema) };
        self.done(code)?;
        DataType::try_from(&schema)
            .map_err(|error| invalid(format!("the schema of the stream cannot be read: {error}")))
    }

    /// The next array; none at the end.
    fn next(&mut self, data_type: &DataType) -> Outcome<Option<ArrayData>> {
        let mut array = FFI_ArrowArray::empty();
        let call = self.get_next.ok_or_else(released)?;
        // SAFETY: the host's stream is as the C stream interface says, and the place can be written to.
        let code = unsafe { call(self, &mut array) };
        self.done(code)?;
        if array.is_released() {
            return Ok(None);
        }
        bounded(&array)?;
        // SAFETY: the host's arrays are as the C data interface says.
        let array = unsafe { from_ffi_and_data_type(array, data_type.clone()) };
        let array = array.map_err(|error| invalid(format!("an array cannot be read: {error}")))?;
        Ok(Some(array))
    }

    fn columns(&mut self) -> Outcome<Fields> {
        match self.schema()? {
            DataType::Struct(fields) => Ok(fields),
            other => Err(invalid(format!(
                "the data is one column of {other}: pass a table of columns"
            ))),
        }
    }

    fn chunks(&mut self, columns: &Fields) -> Outcome<Vec<ArrayData>> {
        let data_type = DataType::Struct(columns.clone());
        std::iter::from_fn(|| self.next(&data_type).transpose()).collect()
    }

    /// Converts all rows. A stream whose columns do not fit is not read.
    fn batch(
        &mut self,
        schema: &Arc<RowSchema>,
        options: &Options,
    ) -> Outcome<Result<Batch, DataError>> {
        let columns = self.columns()?;
        Ok(match Conversion::new(schema, &columns, options) {
            Ok(conversion) => conversion.batch(&self.chunks(&columns)?),
            Err(error) => Err(error),
        })
    }

    fn text(&mut self, options: &Options) -> Outcome<String> {
        let (columns, mut text) = (self.columns()?, String::new());
        for chunk in self.chunks(&columns)? {
            write_text(&columns, &chunk, options, &mut text)
                .map_err(|error| invalid(error.reason))?;
        }
        Ok(text)
    }
}

/// Arrow's readers trust that the structures fit together, and panic when they do not.
fn read_foreign<T>(read: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    catch_unwind(AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err(invalid("the stream does not fit its own schema")))
}

impl Drop for ArrowArrayStream {
    fn drop(&mut self) {
        if let Some(release) = self.release {
            // SAFETY: a stream that was not released has to be, once.
            unsafe { release(self) }
        }
    }
}

fn released() -> nervix_engine::Error {
    invalid("the stream was released: it holds nothing any more")
}

/// Refuses lengths that no batch has, before buffers of such lengths are imagined.
fn bounded(array: &FFI_ArrowArray) -> Outcome {
    for length in [array.len(), array.offset(), array.num_children()] {
        if u32::try_from(length).is_err() {
            return Err(invalid(
                "an array has a negative length, or one that no batch has",
            ));
        }
    }
    array.dictionary().map_or(Ok(()), bounded)?;
    (0..array.num_children()).try_for_each(|index| bounded(array.child(index)))
}

/// A stream that the host gives up: it finds a released one in its place, whatever comes of the call.
impl Parameter for ArrowArrayStream {
    type Raw = *mut Self;

    unsafe fn read(name: &'static str, raw: *mut Self) -> Outcome<Self> {
        if raw.is_null() {
            return Err(invalid(format!("{name} is NULL")));
        }
        // SAFETY: the caller's promise.
        Ok(unsafe { raw.replace(Self::empty()) })
    }
}

export! {
    fn nxx_batch_arrow(batch: &Batch, schema: MaybeOut<FFI_ArrowSchema>, array: Out<FFI_ArrowArray>) -> Outcome {
        let rows = batch.to_arrow().map_err(refused)?;
        let misfit = |error| mistyped(format!("the batch does not fit Arrow: {error}"));
        schema.put(FFI_ArrowSchema::try_from(rows.data_type()).map_err(misfit)?);
        array.put(FFI_ArrowArray::new(&rows.into_data()))
    }

    fn nxx_batch_from_stream(
        schema: Shared<RowSchema>,
        stream: ArrowArrayStream,
        (options, options_len): &str,
        out: Out<*mut Batch>,
        report: Out<*mut TextObject>,
    ) -> Outcome {
        let (mut stream, options) = (stream, Options::parse(options).map_err(refused)?);
        let result = read_foreign(|| stream.batch(&schema.0, &options))?;
        give_batch(result.map(|batch| (batch, json!({}))), out, report)
    }

    fn nxx_text_from_stream(
        stream: ArrowArrayStream,
        (options, options_len): &str,
        out: Out<*mut TextObject>,
    ) -> Outcome {
        let (mut stream, options) = (stream, Options::parse(options).map_err(refused)?);
        out.give(TextObject(read_foreign(|| stream.text(&options))?))
    }
}
