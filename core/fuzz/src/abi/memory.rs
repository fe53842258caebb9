//! Arrow C data structures, and exactly sized buffers in which the sanitizer detects overruns.

use arbitrary::{Result, Unstructured};
use arrow_array::ffi::{from_ffi, to_ffi, FFI_ArrowArray};
use arrow_array::{Array, StructArray};
use arrow_schema::ffi::FFI_ArrowSchema;

/// A host buffer, possibly NULL or misaligned.
pub struct Memory {
    bytes: Option<Vec<u8>>,
    position: usize,
}

/// The fill byte of unwritten output buffers.
const UNTOUCHED: u8 = 0xa5;

impl Memory {
    pub fn null() -> Self {
        Self {
            bytes: None,
            position: 0,
        }
    }

    pub fn with_bytes(value: &[u8], position: usize) -> Self {
        let mut bytes = Vec::with_capacity(position + value.len());
        bytes.resize(position, UNTOUCHED);
        bytes.extend_from_slice(value);
        Self {
            bytes: Some(bytes),
            position,
        }
    }

    /// Allocates an output buffer.
    pub fn output(length: usize, position: usize) -> Self {
        Self::with_bytes(&vec![UNTOUCHED; length], position)
    }

    pub fn is_null(&self) -> bool {
        self.bytes.is_none()
    }

    pub fn address(&mut self) -> u64 {
        let position = self.position;
        let pointer = self.bytes.as_mut();
        pointer.map_or(0, |bytes| bytes.as_mut_ptr().wrapping_add(position) as u64)
    }

    pub fn value(&self) -> &[u8] {
        self.bytes
            .as_deref()
            .map_or(&[], |bytes| &bytes[self.position..])
    }

    pub fn is_untouched(&self) -> bool {
        self.value().iter().all(|byte| *byte == UNTOUCHED)
    }

    /// Reads the buffer as an integer.
    pub fn number(&self) -> u64 {
        let mut buffer = [0; 8];
        let value = self.value();
        buffer[..value.len()].copy_from_slice(value);
        u64::from_ne_bytes(buffer)
    }
}

/// The leading fields of the C struct.
#[repr(C)]
struct RawArray {
    length: i64,
    null_count: i64,
    offset: i64,
    n_buffers: i64,
    n_children: i64,
}

#[repr(C)]
struct RawSchema {
    format: *mut u8,
    name: *mut u8,
    metadata: *mut u8,
    flags: i64,
    n_children: i64,
    children: *mut *mut RawSchema,
    dictionary: *mut RawSchema,
    release: usize,
}

/// A schema and an array.
pub struct Pair {
    schema: Box<FFI_ArrowSchema>,
    array: Box<FFI_ArrowArray>,
}

impl Pair {
    /// Creates output structures.
    pub fn empty() -> Self {
        Self {
            schema: Box::new(FFI_ArrowSchema::empty()),
            array: Box::new(FFI_ArrowArray::empty()),
        }
    }

    pub fn of(rows: &StructArray) -> Self {
        let (array, schema) = to_ffi(&rows.to_data()).unwrap();
        Self {
            schema: Box::new(schema),
            array: Box::new(array),
        }
    }

    pub fn schema(&mut self) -> u64 {
        std::ptr::from_mut(&mut *self.schema) as u64
    }

    pub fn array(&mut self) -> u64 {
        std::ptr::from_mut(&mut *self.array) as u64
    }

    fn raw_schema(&mut self) -> &mut RawSchema {
        // SAFETY: the structure begins with these fields, by the interface.
        unsafe { &mut *std::ptr::from_mut(&mut *self.schema).cast() }
    }

    fn raw_array(&mut self) -> &mut RawArray {
        // SAFETY: the structure begins with these fields, by the interface.
        unsafe { &mut *std::ptr::from_mut(&mut *self.array).cast() }
    }

    pub fn is_consumed(&mut self) -> bool {
        self.array.is_released() && self.raw_schema().release == 0
    }

    /// Makes the pair invalid but still safe to read.
    pub fn corrupt(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        match u.int_in_range(0..=7)? {
            0 => self.raw_array().length = -1 - i64::from(u.arbitrary::<u8>()?),
            1 => self.raw_array().length = i64::MAX,
            2 => self.raw_array().offset = -1,
            3 => self.raw_array().offset = i64::MAX,
            4 => self.raw_array().n_children = -1,
            5 => self.raw_array().null_count = -1,
            6 => *self.array = FFI_ArrowArray::empty(),
            _ => {
                let raw = self.raw_schema();
                // SAFETY: the child count is accurate, and each child's format has at least one
                // byte before its terminator. `?` is not a valid format.
                unsafe {
                    if raw.n_children > 0 && u.arbitrary()? {
                        *(**raw.children).format = b'?';
                    } else {
                        *raw.format = b'?';
                    }
                }
            }
        }
        Ok(())
    }

    /// Imports and validates the library's export.
    pub fn import(self, with_schema: bool) -> Option<StructArray> {
        assert!(!self.array.is_released());
        if !with_schema {
            return None;
        }
        // SAFETY: the library promises that both are as the interface says.
        let data = unsafe { from_ffi(*self.array, &self.schema) }.unwrap();
        data.validate_full().unwrap();
        Some(StructArray::from(data))
    }
}

/// A stream of one array, as a host passes it.
#[repr(C)]
pub struct Stream {
    get_schema: unsafe extern "C" fn(*mut Stream, *mut FFI_ArrowSchema) -> i32,
    get_next: unsafe extern "C" fn(*mut Stream, *mut FFI_ArrowArray) -> i32,
    get_last_error: usize,
    release: Option<unsafe extern "C" fn(*mut Stream)>,
    pair: *mut Pair,
}

impl Stream {
    pub fn of(pair: Pair) -> Box<Self> {
        Box::new(Self {
            get_schema: Self::schema,
            get_next: Self::next,
            get_last_error: 0,
            release: Some(Self::release),
            pair: Box::into_raw(Box::new(pair)),
        })
    }

    pub fn address(&mut self) -> u64 {
        std::ptr::from_mut(self) as u64
    }

    pub fn is_consumed(&self) -> bool {
        self.release.is_none()
    }

    unsafe extern "C" fn schema(stream: *mut Self, out: *mut FFI_ArrowSchema) -> i32 {
        // SAFETY: the library passes the stream, and a valid output pointer.
        unsafe {
            let schema = &mut (*(*stream).pair).schema;
            out.write(std::mem::replace(&mut **schema, FFI_ArrowSchema::empty()));
        }
        0
    }

    unsafe extern "C" fn next(stream: *mut Self, out: *mut FFI_ArrowArray) -> i32 {
        // SAFETY: the library passes the stream, and a valid output pointer.
        unsafe {
            let array = &mut (*(*stream).pair).array;
            out.write(std::mem::replace(&mut **array, FFI_ArrowArray::empty()));
        }
        0
    }

    unsafe extern "C" fn release(stream: *mut Self) {
        // SAFETY: the library releases a stream once.
        unsafe { drop(Box::from_raw((*stream).pair)) }
    }
}
