//! Import and export of batches through the Arrow C data and stream interfaces.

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
use nervix_client::batch_error;
use nervix_wire::types::RowSchema;

use crate::arguments::{export, invalid, FfiResult, MaybeOut, Out, Parameter, Shared};
use crate::convert::data_error;
use crate::event::type_error;
use crate::text::TextObject;

/// Limits recursion. Arrow's own readers have the same limit.
const MAX_DEPTH: usize = 64;

/// struct ArrowArrayStream. Its release callback is called when it is dropped.
#[repr(C)]
pub(crate) struct ArrowArrayStream {
    pub get_schema: Option<unsafe extern "C" fn(*mut Self, *mut FFI_ArrowSchema) -> c_int>,
    pub get_next: Option<unsafe extern "C" fn(*mut Self, *mut FFI_ArrowArray) -> c_int>,
    pub get_last_error: Option<unsafe extern "C" fn(*mut Self) -> *const c_char>,
    pub release: Option<unsafe extern "C" fn(*mut Self)>,
    pub private_data: *mut c_void,
}

impl ArrowArrayStream {
    /// Returns a stream in the released state.
    pub(crate) fn empty() -> Self {
        Self {
            get_schema: None,
            get_next: None,
            get_last_error: None,
            release: None,
            private_data: null_mut(),
        }
    }

    /// Converts a failure code to an error with the stream's own message.
    fn check_status(&mut self, code: c_int) -> FfiResult {
        if code == 0 {
            return Ok(());
        }
        let text = self.get_last_error.map_or(std::ptr::null(), |text| {
            // SAFETY: the stream follows the C stream interface, and its last call failed.
            unsafe { text(self) }
        });
        let reason = match text.is_null() {
            true => format!("error {code}").into(),
            // SAFETY: the string is valid until the next call on the stream.
            false => unsafe { CStr::from_ptr(text) }.to_string_lossy(),
        };
        Err(invalid(format!("the stream cannot be read: {reason}")))
    }

    fn schema(&mut self) -> FfiResult<FFI_ArrowSchema> {
        let mut schema = FFI_ArrowSchema::empty();
        // A released stream keeps its other callbacks, which must not be called.
        let call = self
            .release
            .and(self.get_schema)
            .ok_or_else(released_error)?;
        // SAFETY: the stream follows the C stream interface, and `schema` is writable.
        let code = unsafe { call(self, &mut schema) };
        self.check_status(code)?;
        check_schema(&schema, 0)?;
        Ok(schema)
    }

    /// Returns the next array, or `None` at the end of the stream.
    fn next(&mut self, data_type: &DataType) -> FfiResult<Option<ArrayData>> {
        let mut array = FFI_ArrowArray::empty();
        let call = self.get_next.ok_or_else(released_error)?;
        // SAFETY: the stream follows the C stream interface, and `array` is writable.
        let code = unsafe { call(self, &mut array) };
        self.check_status(code)?;
        if array.is_released() {
            return Ok(None);
        }
        check_array(&array, 0)?;
        // SAFETY: the host's arrays follow the C data interface.
        let array = unsafe { from_ffi_and_data_type(array, data_type.clone()) };
        let array = array.map_err(|error| invalid(format!("an array cannot be read: {error}")))?;
        check_buffers(&array)?;
        Ok(Some(array))
    }

    fn columns(schema: &FFI_ArrowSchema) -> FfiResult<Fields> {
        let unreadable =
            |error| invalid(format!("the schema of the stream cannot be read: {error}"));
        match DataType::try_from(schema).map_err(unreadable)? {
            DataType::Struct(fields) => Ok(fields),
            other => Err(invalid(format!(
                "the data is one column of {other}: pass a table of columns"
            ))),
        }
    }

    fn chunks(&mut self, columns: &Fields) -> FfiResult<Vec<ArrayData>> {
        let data_type = DataType::Struct(columns.clone());
        std::iter::from_fn(|| self.next(&data_type).transpose()).collect()
    }

    /// Converts all rows. Fails without reading the stream if its columns do not match.
    fn batch(
        &mut self,
        schema: &Arc<RowSchema>,
        options: &Options,
    ) -> FfiResult<Result<Batch, DataError>> {
        let source_schema = self.schema()?;
        let columns = Self::columns(&source_schema)?;
        let conversion = Conversion::new(schema, &columns, options).and_then(|conversion| {
            conversion
                .check_pandas_index(|| source_schema.metadata().ok()?.get("pandas").cloned())?;
            Ok(conversion)
        });
        Ok(match conversion {
            Ok(conversion) => conversion.batch(&self.chunks(&columns)?),
            Err(error) => Err(error),
        })
    }

    fn text(&mut self, options: &Options) -> FfiResult<String> {
        let (columns, mut text) = (Self::columns(&self.schema()?)?, String::new());
        for chunk in self.chunks(&columns)? {
            write_text(&columns, &chunk, options, &mut text)
                .map_err(|error| invalid(error.reason))?;
        }
        Ok(text)
    }
}

/// Catches the panics that arrow-rs raises for inconsistent structures.
fn read_foreign<T>(read: impl FnOnce() -> FfiResult<T>) -> FfiResult<T> {
    catch_unwind(AssertUnwindSafe(read))
        .unwrap_or_else(|_| Err(invalid("the stream does not fit its own schema")))
}

impl Drop for ArrowArrayStream {
    fn drop(&mut self) {
        if let Some(release) = self.release {
            // SAFETY: the callback is set, so the stream has not been released yet.
            unsafe { release(self) }
        }
    }
}

fn released_error() -> nervix_engine::Error {
    invalid("the stream was already released")
}

/// Rejects a schema whose pointers are no longer valid, or which is nested without end.
fn check_schema(schema: &FFI_ArrowSchema, depth: usize) -> FfiResult {
    if schema.release().is_none() {
        return Err(invalid("the schema was already consumed"));
    }
    if depth > MAX_DEPTH {
        return Err(invalid("the schema is nested too deeply"));
    }
    (schema.children().chain(schema.dictionary()))
        .try_for_each(|child| check_schema(child, depth + 1))
}

/// Rejects impossible lengths before they are used to compute buffer sizes.
fn check_array(array: &FFI_ArrowArray, depth: usize) -> FfiResult {
    if array.is_released() {
        return Err(invalid("an array was already consumed"));
    }
    if depth > MAX_DEPTH {
        return Err(invalid("an array is nested too deeply"));
    }
    for length in [
        array.len(),
        array.offset(),
        array.num_children(),
        array.num_buffers(),
    ] {
        if u32::try_from(length).is_err() {
            return Err(invalid("an array has a negative length or is too long"));
        }
    }
    let children = (0..array.num_children()).map(|index| array.child(index));
    (children.chain(array.dictionary())).try_for_each(|child| check_array(child, depth + 1))
}

/// Rejects a negative last offset, which arrow-rs takes for the size of a buffer.
fn check_buffers(array: &ArrayData) -> FfiResult {
    if (array.buffers().iter()).any(|buffer| isize::try_from(buffer.len()).is_err()) {
        return Err(invalid("an array has a negative offset"));
    }
    array.child_data().iter().try_for_each(check_buffers)
}

/// Moves the stream out and leaves a released one behind, even if the call fails.
impl Parameter for ArrowArrayStream {
    type Raw = *mut Self;

    unsafe fn read(name: &'static str, raw: *mut Self) -> FfiResult<Self> {
        if raw.is_null() {
            return Err(invalid(format!("{name} is NULL")));
        }
        // SAFETY: guaranteed by the caller.
        Ok(unsafe { raw.replace(Self::empty()) })
    }
}

export! {
    fn nxx_batch_arrow(
        batch: &Batch,
        schema: MaybeOut<FFI_ArrowSchema>,
        array: Out<FFI_ArrowArray>,
    ) -> FfiResult {
        let rows = batch.to_arrow().map_err(batch_error)?;
        let export_error = |error| type_error(format!("the batch does not fit Arrow: {error}"));
        schema.put(FFI_ArrowSchema::try_from(rows.data_type()).map_err(export_error)?);
        array.put(FFI_ArrowArray::new(&rows.into_data()))
    }

    fn nxx_batch_from_stream(
        schema: Shared<RowSchema>,
        stream: ArrowArrayStream,
        (options, options_len): &str,
        out: Out<*mut Batch>,
    ) -> FfiResult {
        let (mut stream, options) = (stream, Options::parse(options).map_err(batch_error)?);
        let result = read_foreign(|| stream.batch(&schema.0, &options))?;
        out.put_shared(std::sync::Arc::new(result.map_err(data_error)?))
    }

    fn nxx_text_from_stream(
        stream: ArrowArrayStream,
        (options, options_len): &str,
        out: Out<*mut TextObject>,
    ) -> FfiResult {
        let (mut stream, options) = (stream, Options::parse(options).map_err(batch_error)?);
        out.put_boxed(TextObject(read_foreign(|| stream.text(&options))?))
    }
}
