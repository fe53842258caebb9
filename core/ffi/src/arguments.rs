//! The [`export`] macro, which validates C arguments and catches panics at the boundary.

use std::any::Any;
use std::ffi::c_void;
use std::marker::PhantomData;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::ptr::{null_mut, NonNull};
use std::sync::Arc;

use nervix_client::Cancel;
use nervix_engine::{Error, ErrorKind};

use crate::errors::ErrorObject;

pub(crate) type FfiResult<T = ()> = Result<T, Error>;

/// Runs a fallible entry point, converting a panic to a PROTOCOL error.
pub(crate) fn run_fallible(body: impl FnOnce() -> FfiResult) -> *mut ErrorObject {
    let result = catch_unwind(AssertUnwindSafe(body))
        .unwrap_or_else(|panic| Err(panic_error(panic.as_ref())));
    match result {
        Ok(()) => null_mut(),
        Err(error) if error.kind == ErrorKind::Pending => null_mut(),
        Err(error) => Box::into_raw(Box::new(ErrorObject::new(error))),
    }
}

/// Runs an infallible entry point. Returns 0, false or NULL on a NULL argument or a panic.
pub(crate) fn run_infallible<T: Default>(body: impl FnOnce() -> FfiResult<T>) -> T {
    let result = catch_unwind(AssertUnwindSafe(body));
    result.ok().and_then(Result::ok).unwrap_or_default()
}

fn panic_error(panic: &(dyn Any + Send)) -> Error {
    let message = panic.downcast_ref::<&str>().copied();
    let message = message
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message");
    Error::new(
        ErrorKind::Protocol,
        format!("internal error (this is a bug in the library): {message}"),
    )
}

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidArgument, message)
}

/// Defines C functions whose arguments are converted by [`Parameter`], or by [`Buffer`] for a
/// `(pointer, length)` pair. An `FfiResult` is returned as an `nx_error`. Other functions return
/// their default value if a required argument is NULL.
macro_rules! export {
    ($($(#[$attr:meta])* fn $name:ident($($parameter:tt: $type:ty),* $(,)?)
        $(-> $result:ident)? $body:block)*) => {$(
        $crate::arguments::export!(@ [$(#[$attr])* $name] [$($result)?] $body [] []
            $($parameter: $type,)*);
    )*};
    // Accumulate the C parameters and their conversions, one parameter at a time.
    (@ $name:tt $result:tt $body:block [$($c:tt)*] [$($read:tt)*]
        ($pointer:ident, $len:ident): $type:ty, $($rest:tt)*) => {
        $crate::arguments::export!(@ $name $result $body
            [$($c)* $pointer: <$type as $crate::arguments::Buffer>::Pointer,
                $len: <$type as $crate::arguments::Buffer>::Length,]
            [$($read)* $pointer =
                <$type as $crate::arguments::Buffer>::read(stringify!($pointer), $pointer, $len),]
            $($rest)*);
    };
    (@ $name:tt $result:tt $body:block [$($c:tt)*] [$($read:tt)*]
        $parameter:ident: $type:ty, $($rest:tt)*) => {
        $crate::arguments::export!(@ $name $result $body
            [$($c)* $parameter: <$type as $crate::arguments::Parameter>::Raw,]
            [$($read)* $parameter =
                <$type as $crate::arguments::Parameter>::read(stringify!($parameter), $parameter),]
            $($rest)*);
    };
    (@ $name:tt [FfiResult] $body:block $c:tt $read:tt) => {
        $crate::arguments::export!(@ $name (*mut $crate::errors::ErrorObject)
            run_fallible $body $c $read);
    };
    (@ $name:tt [] $body:block $c:tt $read:tt) => {
        $crate::arguments::export!(@ $name (()) run_infallible { Ok((|| $body)()) } $c $read);
    };
    (@ $name:tt [$result:ident] $body:block $c:tt $read:tt) => {
        $crate::arguments::export!(@ $name ($result) run_infallible { Ok((|| $body)()) } $c $read);
    };
    (@ [$(#[$attr:meta])* $name:ident] ($result:ty) $run:ident $body:block
        [$($c:tt)*] [$($parameter:ident = $read:expr,)*]) => {
        $(#[$attr])*
        /// # Safety
        /// The arguments must meet the contract in the C header.
        #[no_mangle]
        // A body may return early.
        #[allow(clippy::redundant_closure_call)]
        pub(crate) unsafe extern "C" fn $name($($c)*) -> $result {
            $crate::arguments::$run(|| {
                // SAFETY: the host upholds the contract in the C header.
                $(let $parameter = unsafe { $read };)*
                $(let $parameter = $parameter?;)*
                $body
            })
        }
    };
}

/// Defines a free function that accepts NULL.
macro_rules! export_free {
    ($name:ident, $object:ty) => {
        $crate::arguments::export! {
            fn $name(object: Box<$object>) { drop(object) }
        }
    };
}

/// Defines the retain and release functions of a reference-counted object.
macro_rules! export_refcount {
    ($retain:ident, $release:ident, $object:ty) => {
        /// # Safety
        /// The arguments must meet the contract in the C header.
        #[no_mangle]
        pub(crate) unsafe extern "C" fn $retain(object: *mut $object) -> *mut $object {
            if !object.is_null() {
                // SAFETY: the host holds a reference, and such an object lives in an Arc.
                unsafe { std::sync::Arc::increment_strong_count(object.cast_const()) }
            }
            object
        }

        $crate::arguments::export! {
            fn $release(object: std::sync::Arc<$object>) { drop(object) }
        }
    };
}

pub(crate) use {export, export_free, export_refcount};

/// A type that is converted from one C argument.
pub(crate) trait Parameter: Sized {
    /// The type in the C function.
    type Raw;

    /// # Safety
    /// A non-null pointer must be a live object of this library or, for an out-parameter, valid for
    /// writes.
    unsafe fn read(name: &'static str, raw: Self::Raw) -> FfiResult<Self>;
}

/// A type that is converted from a pointer and a length.
pub(crate) trait Buffer: Sized {
    type Pointer;
    type Length;

    /// # Safety
    /// See [`Parameter::read`]. The buffer must have the stated length, and must not be used
    /// elsewhere during the call.
    unsafe fn read(
        name: &'static str,
        pointer: Self::Pointer,
        len: Self::Length,
    ) -> FfiResult<Self>;
}

fn null(name: &str) -> Error {
    let name = name.trim_start_matches("r#");
    invalid(format!("{name} is NULL"))
}

fn null_output(name: &str) -> Error {
    let name = name.trim_start_matches("r#");
    invalid(format!("{name} is NULL: pass a pointer for the result"))
}

macro_rules! values {
    ($($type:ty),*) => {$(
        impl Parameter for $type {
            type Raw = Self;

            unsafe fn read(_: &'static str, raw: Self) -> FfiResult<Self> {
                Ok(raw)
            }
        }
    )*};
}

values!(bool, i32, i64, u16, u32, u64, usize);

/// A required object.
impl<T> Parameter for &T {
    type Raw = *const T;

    unsafe fn read(name: &'static str, raw: *const T) -> FfiResult<Self> {
        // SAFETY: guaranteed by the caller.
        unsafe { raw.as_ref() }.ok_or_else(|| null(name))
    }
}

/// An exclusively borrowed object.
impl<T> Parameter for &mut T {
    type Raw = *mut T;

    unsafe fn read(name: &'static str, raw: *mut T) -> FfiResult<Self> {
        // SAFETY: guaranteed by the caller.
        unsafe { raw.as_mut() }.ok_or_else(|| null(name))
    }
}

impl<T> Parameter for Option<&T> {
    type Raw = *const T;

    unsafe fn read(_: &'static str, raw: *const T) -> FfiResult<Self> {
        // SAFETY: guaranteed by the caller.
        Ok(unsafe { raw.as_ref() })
    }
}

/// Takes ownership of the host's object.
impl<T> Parameter for Box<T> {
    type Raw = *mut T;

    unsafe fn read(name: &'static str, raw: *mut T) -> FfiResult<Self> {
        let raw = NonNull::new(raw).ok_or_else(|| null(name))?;
        // SAFETY: guaranteed by the caller; the pointer came from `Out::give`.
        Ok(unsafe { Self::from_raw(raw.as_ptr()) })
    }
}

/// Takes over the host's reference.
impl<T> Parameter for Arc<T> {
    type Raw = *mut T;

    unsafe fn read(name: &'static str, raw: *mut T) -> FfiResult<Self> {
        let raw = NonNull::new(raw).ok_or_else(|| null(name))?;
        // SAFETY: guaranteed by the caller; the pointer came from `Out::share`.
        Ok(unsafe { Self::from_raw(raw.as_ptr()) })
    }
}

/// A new reference to an object that the host still owns.
pub(crate) struct Shared<T>(pub(crate) Arc<T>);

impl<T> Parameter for Shared<T> {
    type Raw = *const T;

    unsafe fn read(name: &'static str, raw: *const T) -> FfiResult<Self> {
        if raw.is_null() {
            return Err(null(name));
        }
        // SAFETY: guaranteed by the caller; the pointer came from `Out::share`.
        unsafe {
            Arc::increment_strong_count(raw);
            Ok(Self(Arc::from_raw(raw)))
        }
    }
}

/// An unchecked pointer.
impl<T> Parameter for *mut T {
    type Raw = Self;

    unsafe fn read(_: &'static str, raw: Self) -> FfiResult<Self> {
        Ok(raw)
    }
}

/// An optional cancel token.
impl Parameter for Option<Cancel> {
    type Raw = *const Cancel;

    unsafe fn read(_: &'static str, raw: *const Cancel) -> FfiResult<Self> {
        // SAFETY: guaranteed by the caller. The clone keeps the token alive during the call.
        Ok(unsafe { raw.as_ref() }.cloned())
    }
}

/// Lets the function body handle a failed conversion.
impl<T: Parameter> Parameter for FfiResult<T> {
    type Raw = T::Raw;

    unsafe fn read(name: &'static str, raw: T::Raw) -> FfiResult<Self> {
        // SAFETY: guaranteed by the caller.
        Ok(unsafe { T::read(name, raw) })
    }
}

/// A required out-parameter, written on success.
pub(crate) struct Out<T>(NonNull<T>);

impl<T> Parameter for Out<T> {
    type Raw = *mut T;

    unsafe fn read(name: &'static str, raw: *mut T) -> FfiResult<Self> {
        NonNull::new(raw).map(Self).ok_or_else(|| null_output(name))
    }
}

impl<T> Out<T> {
    pub(crate) fn put(self, value: T) -> FfiResult {
        // SAFETY: the host guarantees that the pointer is writable. It may be unaligned.
        unsafe { self.0.as_ptr().write_unaligned(value) }
        Ok(())
    }
}

impl<T> Out<*mut T> {
    /// Transfers ownership of `object` to the host.
    pub(crate) fn put_boxed(self, object: T) -> FfiResult {
        self.put(Box::into_raw(Box::new(object)))
    }

    /// Hands a reference to the host, or NULL.
    pub(crate) fn put_shared(self, object: impl Into<Option<Arc<T>>>) -> FfiResult {
        let object = object
            .into()
            .map_or(null_mut(), |object| Arc::into_raw(object).cast_mut());
        self.put(object)
    }
}

/// An optional out-parameter.
pub(crate) struct MaybeOut<T>(Option<Out<T>>);

impl<T> Parameter for MaybeOut<T> {
    type Raw = *mut T;

    unsafe fn read(_: &'static str, raw: *mut T) -> FfiResult<Self> {
        Ok(Self(NonNull::new(raw).map(Out)))
    }
}

impl<T> MaybeOut<T> {
    pub(crate) fn put(self, value: T) {
        let _ = self.0.map(|slot| slot.put(value));
    }
}

/// Out-parameters for bytes that the host borrows from an object.
pub(crate) struct OutBytes(Out<*const u8>, Out<usize>);

impl Buffer for OutBytes {
    type Pointer = *mut *const u8;
    type Length = *mut usize;

    unsafe fn read(
        name: &'static str,
        pointer: *mut *const u8,
        len: *mut usize,
    ) -> FfiResult<Self> {
        let len = NonNull::new(len).ok_or_else(|| null_output(&format!("{name}_len")));
        // SAFETY: guaranteed by the caller.
        Ok(Self(unsafe { Parameter::read(name, pointer) }?, Out(len?)))
    }
}

impl OutBytes {
    pub(crate) fn put(self, value: &(impl AsRef<[u8]> + ?Sized)) -> FfiResult {
        self.0.put(value.as_ref().as_ptr())?;
        self.1.put(value.as_ref().len())
    }
}

/// Like [`OutBytes`], but either pointer may be NULL.
pub(crate) struct MaybeOutBytes(MaybeOut<*const u8>, MaybeOut<usize>);

impl Buffer for MaybeOutBytes {
    type Pointer = *mut *const u8;
    type Length = *mut usize;

    unsafe fn read(
        name: &'static str,
        pointer: *mut *const u8,
        len: *mut usize,
    ) -> FfiResult<Self> {
        // SAFETY: guaranteed by the caller.
        unsafe {
            Ok(Self(
                Parameter::read(name, pointer)?,
                Parameter::read(name, len)?,
            ))
        }
    }
}

impl MaybeOutBytes {
    pub(crate) fn put(self, value: &(impl AsRef<[u8]> + ?Sized)) {
        self.0.put(value.as_ref().as_ptr());
        self.1.put(value.as_ref().len());
    }
}

/// Like [`MaybeOutBytes`], but initialised to empty, even if the object is NULL.
pub(crate) struct Text(MaybeOutBytes);

impl Buffer for Text {
    type Pointer = *mut *const u8;
    type Length = *mut usize;

    unsafe fn read(
        name: &'static str,
        pointer: *mut *const u8,
        len: *mut usize,
    ) -> FfiResult<Self> {
        // SAFETY: guaranteed by the caller.
        unsafe {
            <MaybeOutBytes as Buffer>::read(name, pointer, len)?.put("");
            Ok(Self(Buffer::read(name, pointer, len)?))
        }
    }
}

impl Text {
    pub(crate) fn put(self, value: &(impl AsRef<[u8]> + ?Sized)) {
        self.0.put(value);
    }
}

/// Optional bytes. NULL with length 0 is `None`.
impl Buffer for Option<&[u8]> {
    type Pointer = *const u8;
    type Length = usize;

    unsafe fn read(name: &'static str, pointer: *const u8, len: usize) -> FfiResult<Self> {
        if pointer.is_null() {
            return match len {
                0 => Ok(None),
                _ => Err(invalid(format!(
                    "{name} is NULL and its length is {len}: pass a pointer, or the length 0"
                ))),
            };
        }
        check_length(name, len)?;
        // SAFETY: guaranteed by the caller, and the length was checked above.
        Ok(Some(unsafe { std::slice::from_raw_parts(pointer, len) }))
    }
}

fn check_length(name: &str, len: usize) -> FfiResult {
    match isize::try_from(len) {
        Ok(_) => Ok(()),
        Err(_) => Err(invalid(format!("{name} has an impossible length of {len}"))),
    }
}

/// Implements [`Buffer`] for a type in terms of another implementation.
macro_rules! buffers {
    ($($(#[$attr:meta])* $type:ty, $pointer:ty:
        |$name:ident, $value:ident: $inner:ty| $read:expr;)*) => {$(
        $(#[$attr])*
        impl Buffer for $type {
            type Pointer = $pointer;
            type Length = usize;

            unsafe fn read($name: &'static str, pointer: $pointer, len: usize) -> FfiResult<Self> {
                // SAFETY: guaranteed by the caller.
                let $value = unsafe { <$inner as Buffer>::read($name, pointer.cast(), len) }?;
                $read
            }
        }
    )*};
}

/// A non-empty string.
pub(crate) struct Name<'a>(pub(crate) &'a str);

impl Name<'_> {
    /// Returns the name in lower case, as the server stores it and repeats it in replies.
    pub(crate) fn canonical(&self) -> String {
        self.0.to_ascii_lowercase()
    }
}

/// Fixed-width values, possibly unaligned.
pub(crate) struct Values<'a>(pub(crate) &'a [u8]);

buffers! {
    &[u8], *const u8: |name, bytes: Option<&[u8]>| Ok(bytes.unwrap_or_default());
    Values<'_>, *const c_void: |name, bytes: &[u8]| Ok(Values(bytes));
    Option<&str>, *const u8: |name, bytes: Option<&[u8]>| {
        bytes.map(std::str::from_utf8).transpose().map_err(|error| {
            let offset = error.valid_up_to();
            invalid(format!("{name} is not UTF-8 at byte {offset}: encode it as UTF-8"))
        })
    };
    /// Text that may be empty.
    &str, *const u8: |name, text: Option<&str>| Ok(text.unwrap_or_default());
    Name<'_>, *const u8: |name, text: &str| match text {
        "" => Err(invalid(format!("{name} is empty"))),
        text => Ok(Name(text)),
    };
}

/// Offsets, possibly unaligned.
pub(crate) struct Offsets<'a>(&'a [u8]);

impl Buffer for Offsets<'_> {
    type Pointer = *const u64;
    type Length = usize;

    unsafe fn read(name: &'static str, pointer: *const u64, len: usize) -> FfiResult<Self> {
        let bytes = len.saturating_mul(size_of::<u64>());
        // SAFETY: guaranteed by the caller.
        unsafe { Buffer::read(name, pointer.cast(), bytes) }.map(Self)
    }
}

impl<'a> Offsets<'a> {
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = u64> + 'a {
        let (offsets, _) = self.0.as_chunks();
        offsets.iter().map(|offset| u64::from_ne_bytes(*offset))
    }
}

/// A host-allocated output buffer of `len` values.
pub(crate) struct OutBuffer<'a, T> {
    name: &'static str,
    pub(crate) len: usize,
    bytes: Option<&'a mut [u8]>,
    of: PhantomData<T>,
}

impl<T> Buffer for OutBuffer<'_, T> {
    type Pointer = *mut T;
    type Length = usize;

    unsafe fn read(name: &'static str, pointer: *mut T, len: usize) -> FfiResult<Self> {
        let size = len.saturating_mul(size_of::<T>());
        let pointer = NonNull::new(pointer.cast::<u8>());
        if pointer.is_some() {
            check_length(name, size)?;
        }
        // SAFETY: guaranteed by the caller. The length was checked, and bytes need no alignment.
        let bytes = pointer
            .map(|pointer| unsafe { std::slice::from_raw_parts_mut(pointer.as_ptr(), size) });
        Ok(Self {
            name,
            len,
            bytes,
            of: PhantomData,
        })
    }
}

impl<'a, T> OutBuffer<'a, T> {
    pub(crate) fn is_null(&self) -> bool {
        self.bytes.is_none()
    }

    /// Returns the buffer if it holds exactly `expected` values. `None` means the size overflowed.
    pub(crate) fn require_len(
        self,
        expected: impl Into<Option<usize>>,
        subject: &str,
    ) -> FfiResult<&'a mut [u8]> {
        match expected.into() {
            Some(expected) if expected == self.len => self.bytes(),
            Some(expected) => {
                let (name, len) = (self.name, self.len);
                Err(invalid(format!(
                    "{name}_len is {len}, and {subject} needs {expected}"
                )))
            }
            None => Err(invalid(format!("{subject} is too long"))),
        }
    }

    pub(crate) fn bytes(self) -> FfiResult<&'a mut [u8]> {
        match self.bytes {
            None if self.len == 0 => Ok(&mut []),
            bytes => bytes.ok_or_else(|| null_output(self.name)),
        }
    }
}

/// Writes 64-bit values to a buffer of matching size.
pub(crate) fn fill(buffer: &mut [u8], values: impl Iterator<Item = u64>) {
    for (slot, value) in buffer.chunks_exact_mut(size_of::<u64>()).zip(values) {
        slot.copy_from_slice(&value.to_ne_bytes());
    }
}
