//! How a function of the C interface is written: [`export`], and the types that its parameters can have.
//!
//! Owns the rules about pointers, lengths and text, and keeping panics inside. Knows nothing of what the arguments mean.

use std::any::Any;
use std::ffi::c_void;
use std::marker::PhantomData;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::ptr::{null_mut, NonNull};
use std::sync::Arc;

use nervix_client::Cancel;
use nervix_engine::{Error, ErrorKind};

use crate::errors::ErrorObject;

pub(crate) type Outcome<T = ()> = Result<T, Error>;

/// Runs an entry that can fail; a panic is a PROTOCOL error like any defect.
pub(crate) fn guarded(entry: impl FnOnce() -> Outcome) -> *mut ErrorObject {
    let result =
        catch_unwind(AssertUnwindSafe(entry)).unwrap_or_else(|panic| Err(defect(panic.as_ref())));
    match result {
        Ok(()) => null_mut(),
        Err(error) if error.kind == ErrorKind::GoesOn => null_mut(),
        Err(error) => Box::into_raw(Box::new(ErrorObject::new(error))),
    }
}

/// Runs an entry that cannot fail. What it cannot answer, for NULL or a panic, is nothing: 0, false or NULL.
pub(crate) fn contained<T: Default>(entry: impl FnOnce() -> Outcome<T>) -> T {
    let result = catch_unwind(AssertUnwindSafe(entry));
    result.ok().and_then(Result::ok).unwrap_or_default()
}

fn defect(panic: &(dyn Any + Send)) -> Error {
    let what = panic.downcast_ref::<&str>().copied();
    let what = what
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("no message");
    let line: String = what
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    Error::new(
        ErrorKind::Protocol,
        format!("the library failed, which is a defect of it: {line}"),
    )
}

pub(crate) fn invalid(why: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidArgument, why)
}

/// Refuses to block a thread that drives an async runtime: the runtime could wait for itself (B-5).
pub(crate) fn may_block() -> Outcome {
    match tokio::runtime::Handle::try_current() {
        Ok(_) => Err(invalid("this thread drives an async runtime, which a blocking call would stall: call from another thread")),
        Err(_) => Ok(()),
    }
}

/// Functions of the C interface. The types of the parameters read what the host passes. A pair of names is a pointer and its
/// length. A function that returns an `Outcome` returns an nx_error. The others answer 0, false or nothing when an object that
/// they need is NULL.
macro_rules! export {
    ($($(#[$about:meta])* fn $name:ident($($parameter:tt: $type:ty),* $(,)?) $(-> $result:ident)? $body:block)*) => {$(
        $crate::arguments::export!(@ [$(#[$about])* $name] [$($result)?] $body [] [] $($parameter: $type,)*);
    )*};
    // One parameter after the other becomes those of the C function, and what reads them.
    (@ $name:tt $result:tt $body:block [$($c:tt)*] [$($read:tt)*] ($pointer:ident, $len:ident): $type:ty, $($rest:tt)*) => {
        $crate::arguments::export!(@ $name $result $body
            [$($c)* $pointer: <$type as $crate::arguments::Buffer>::Pointer, $len: <$type as $crate::arguments::Buffer>::Length,]
            [$($read)* $pointer = <$type as $crate::arguments::Buffer>::read(stringify!($pointer), $pointer, $len),]
            $($rest)*);
    };
    (@ $name:tt $result:tt $body:block [$($c:tt)*] [$($read:tt)*] $parameter:ident: $type:ty, $($rest:tt)*) => {
        $crate::arguments::export!(@ $name $result $body
            [$($c)* $parameter: <$type as $crate::arguments::Parameter>::Raw,]
            [$($read)* $parameter = <$type as $crate::arguments::Parameter>::read(stringify!($parameter), $parameter),]
            $($rest)*);
    };
    (@ $name:tt [Outcome] $body:block $c:tt $read:tt) => {
        $crate::arguments::export!(@ $name (*mut $crate::errors::ErrorObject) guarded $body $c $read);
    };
    (@ $name:tt [] $body:block $c:tt $read:tt) => {
        $crate::arguments::export!(@ $name (()) contained { Ok((|| $body)()) } $c $read);
    };
    (@ $name:tt [$result:ident] $body:block $c:tt $read:tt) => {
        $crate::arguments::export!(@ $name ($result) contained { Ok((|| $body)()) } $c $read);
    };
    (@ [$(#[$about:meta])* $name:ident] ($result:ty) $run:ident $body:block
        [$($c:tt)*] [$($parameter:ident = $read:expr,)*]) => {
        $(#[$about])*
        /// # Safety
        /// As the header says.
        #[no_mangle]
        // A body may return early.
        #[allow(clippy::redundant_closure_call)]
        pub unsafe extern "C" fn $name($($c)*) -> $result {
            $crate::arguments::$run(|| {
                // SAFETY: the host passes what the header asks for.
                $(let $parameter = unsafe { $read };)*
                $(let $parameter = $parameter?;)*
                $body
            })
        }
    };
}

/// The function that frees an object. NULL is nothing to free.
macro_rules! freed {
    ($name:ident, $object:ty) => {
        $crate::arguments::export! {
            fn $name(object: Box<$object>) { drop(object) }
        }
    };
}

/// The functions that add and drop a reference to an object.
macro_rules! counted {
    ($retain:ident, $release:ident, $object:ty) => {
        /// # Safety
        /// As the header says.
        #[no_mangle]
        pub unsafe extern "C" fn $retain(object: *mut $object) -> *mut $object {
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

pub(crate) use {counted, export, freed};

/// A type that one parameter can have.
pub(crate) trait Parameter: Sized {
    /// The type in the C function.
    type Raw;

    /// # Safety
    /// The host passes what the header asks for: an object of this library that it has not freed, a place that can be written to.
    unsafe fn read(name: &'static str, raw: Self::Raw) -> Outcome<Self>;
}

/// A type of a pointer and a length together.
pub(crate) trait Buffer: Sized {
    type Pointer;
    type Length;

    /// # Safety
    /// As [`Parameter::read`]; a buffer has the length that comes with it, and is only used by this call.
    unsafe fn read(name: &'static str, pointer: Self::Pointer, len: Self::Length) -> Outcome<Self>;
}

fn null(name: &str) -> Error {
    let name = name.trim_start_matches("r#");
    invalid(format!("{name} is NULL"))
}

fn nowhere(name: &str) -> Error {
    let name = name.trim_start_matches("r#");
    invalid(format!(
        "{name} is NULL: the call has nowhere to write its result"
    ))
}

macro_rules! values {
    ($($type:ty),*) => {$(
        impl Parameter for $type {
            type Raw = Self;

            unsafe fn read(_: &'static str, raw: Self) -> Outcome<Self> {
                Ok(raw)
            }
        }
    )*};
}

values!(bool, i32, i64, u16, u32, u64, usize);

/// An object that must be there.
impl<T> Parameter for &T {
    type Raw = *const T;

    unsafe fn read(name: &'static str, raw: *const T) -> Outcome<Self> {
        // SAFETY: the caller's promise.
        unsafe { raw.as_ref() }.ok_or_else(|| null(name))
    }
}

/// An object that no other call uses.
impl<T> Parameter for &mut T {
    type Raw = *mut T;

    unsafe fn read(name: &'static str, raw: *mut T) -> Outcome<Self> {
        // SAFETY: the caller's promise.
        unsafe { raw.as_mut() }.ok_or_else(|| null(name))
    }
}

impl<T> Parameter for Option<&T> {
    type Raw = *const T;

    unsafe fn read(_: &'static str, raw: *const T) -> Outcome<Self> {
        // SAFETY: the caller's promise.
        Ok(unsafe { raw.as_ref() })
    }
}

/// An object that the host gives up.
impl<T> Parameter for Box<T> {
    type Raw = *mut T;

    unsafe fn read(name: &'static str, raw: *mut T) -> Outcome<Self> {
        let raw = NonNull::new(raw).ok_or_else(|| null(name))?;
        // SAFETY: the caller's promise; such objects were made by `Out::give`.
        Ok(unsafe { Self::from_raw(raw.as_ptr()) })
    }
}

/// A reference that the host gives up.
impl<T> Parameter for Arc<T> {
    type Raw = *mut T;

    unsafe fn read(name: &'static str, raw: *mut T) -> Outcome<Self> {
        let raw = NonNull::new(raw).ok_or_else(|| null(name))?;
        // SAFETY: the caller's promise; such objects were made by `Out::share`.
        Ok(unsafe { Self::from_raw(raw.as_ptr()) })
    }
}

/// An object that the host keeps. The call gets a reference of its own.
pub(crate) struct Shared<T>(pub(crate) Arc<T>);

impl<T> Parameter for Shared<T> {
    type Raw = *const T;

    unsafe fn read(name: &'static str, raw: *const T) -> Outcome<Self> {
        if raw.is_null() {
            return Err(null(name));
        }
        // SAFETY: the caller's promise; such objects were made by `Out::share`.
        unsafe {
            Arc::increment_strong_count(raw);
            Ok(Self(Arc::from_raw(raw)))
        }
    }
}

/// A pointer that the call reads itself.
impl<T> Parameter for *mut T {
    type Raw = Self;

    unsafe fn read(_: &'static str, raw: Self) -> Outcome<Self> {
        Ok(raw)
    }
}

/// A number that may be absent.
impl Parameter for Option<u64> {
    type Raw = *const u64;

    unsafe fn read(_: &'static str, raw: *const u64) -> Outcome<Self> {
        // SAFETY: the caller's promise; a host's pointer need not be aligned for us.
        Ok((!raw.is_null()).then(|| unsafe { raw.read_unaligned() }))
    }
}

/// What can end the call before it is done. A call that has it may wait.
impl Parameter for Option<Cancel> {
    type Raw = *const Cancel;

    unsafe fn read(_: &'static str, raw: *const Cancel) -> Outcome<Self> {
        may_block()?;
        // SAFETY: the caller's promise. The token is held for as long as the call needs it.
        Ok(unsafe { raw.as_ref() }.cloned())
    }
}

/// A parameter whose failure the call itself looks at.
impl<T: Parameter> Parameter for Outcome<T> {
    type Raw = T::Raw;

    unsafe fn read(name: &'static str, raw: T::Raw) -> Outcome<Self> {
        // SAFETY: the caller's promise.
        Ok(unsafe { T::read(name, raw) })
    }
}

/// A place that a call writes to when it succeeds.
pub(crate) struct Out<T>(NonNull<T>);

impl<T> Parameter for Out<T> {
    type Raw = *mut T;

    unsafe fn read(name: &'static str, raw: *mut T) -> Outcome<Self> {
        NonNull::new(raw).map(Self).ok_or_else(|| nowhere(name))
    }
}

impl<T> Out<T> {
    pub(crate) fn put(self, value: T) -> Outcome {
        // SAFETY: the host promised that the place can be written to; it need not be aligned for us.
        unsafe { self.0.as_ptr().write_unaligned(value) }
        Ok(())
    }
}

impl<T> Out<*mut T> {
    /// Hands an object to the host, which frees it.
    pub(crate) fn give(self, object: T) -> Outcome {
        self.put(Box::into_raw(Box::new(object)))
    }

    /// Hands a reference to the host, or NULL.
    pub(crate) fn share(self, object: impl Into<Option<Arc<T>>>) -> Outcome {
        let object = object
            .into()
            .map_or(null_mut(), |object| Arc::into_raw(object).cast_mut());
        self.put(object)
    }
}

/// A place that the host may leave out.
pub(crate) struct MaybeOut<T>(Option<Out<T>>);

impl<T> Parameter for MaybeOut<T> {
    type Raw = *mut T;

    unsafe fn read(_: &'static str, raw: *mut T) -> Outcome<Self> {
        Ok(Self(NonNull::new(raw).map(Out)))
    }
}

impl<T> MaybeOut<T> {
    pub(crate) fn put(self, value: T) {
        let _ = self.0.map(|place| place.put(value));
    }
}

/// A place for bytes that the host borrows. They live as long as the object that the call reads.
pub(crate) struct OutBytes(Out<*const u8>, Out<usize>);

impl Buffer for OutBytes {
    type Pointer = *mut *const u8;
    type Length = *mut usize;

    unsafe fn read(name: &'static str, pointer: *mut *const u8, len: *mut usize) -> Outcome<Self> {
        let len = NonNull::new(len).ok_or_else(|| nowhere(&format!("{name}_len")));
        // SAFETY: the caller's promise.
        Ok(Self(unsafe { Parameter::read(name, pointer) }?, Out(len?)))
    }
}

impl OutBytes {
    pub(crate) fn put(self, value: &(impl AsRef<[u8]> + ?Sized)) -> Outcome {
        self.0.put(value.as_ref().as_ptr())?;
        self.1.put(value.as_ref().len())
    }
}

/// As [`OutBytes`], but the host may leave out either.
pub(crate) struct MaybeOutBytes(MaybeOut<*const u8>, MaybeOut<usize>);

impl Buffer for MaybeOutBytes {
    type Pointer = *mut *const u8;
    type Length = *mut usize;

    unsafe fn read(name: &'static str, pointer: *mut *const u8, len: *mut usize) -> Outcome<Self> {
        // SAFETY: the caller's promise.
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

/// As [`MaybeOutBytes`], and empty until something is put: also when the object is NULL.
pub(crate) struct Text(MaybeOutBytes);

impl Buffer for Text {
    type Pointer = *mut *const u8;
    type Length = *mut usize;

    unsafe fn read(name: &'static str, pointer: *mut *const u8, len: *mut usize) -> Outcome<Self> {
        // SAFETY: the caller's promise.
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

/// Bytes, or None when they are absent: NULL without a length.
impl Buffer for Option<&[u8]> {
    type Pointer = *const u8;
    type Length = usize;

    unsafe fn read(name: &'static str, pointer: *const u8, len: usize) -> Outcome<Self> {
        if pointer.is_null() {
            return match len {
                0 => Ok(None),
                _ => Err(invalid(format!(
                    "{name} is NULL and its length is {len}: pass a pointer, or the length 0"
                ))),
            };
        }
        bounded(name, len)?;
        // SAFETY: the caller's promise, and the length is one that a buffer can have.
        Ok(Some(unsafe { std::slice::from_raw_parts(pointer, len) }))
    }
}

fn bounded(name: &str, len: usize) -> Outcome {
    match isize::try_from(len) {
        Ok(_) => Ok(()),
        Err(_) => Err(invalid(format!(
            "{name} has the length {len}, which no buffer has"
        ))),
    }
}

/// Several objects.
impl<'a, T> Buffer for Vec<&'a T> {
    type Pointer = *const *const T;
    type Length = usize;

    unsafe fn read(name: &'static str, pointer: *const *const T, len: usize) -> Outcome<Self> {
        let bytes = len.saturating_mul(size_of::<*const T>());
        // SAFETY: the caller's promise.
        let places: &[u8] = unsafe { Buffer::read(name, pointer.cast(), bytes) }?;
        let (places, _) = places.as_chunks();
        let objects = places.iter().map(|place| {
            let object = usize::from_ne_bytes(*place) as *const T;
            // SAFETY: the host's objects live as long as the call.
            unsafe { object.as_ref::<'a>() }.ok_or_else(|| invalid(format!("{name} holds NULL")))
        });
        objects.collect()
    }
}

/// The pointers and lengths of one kind of buffer, read by way of another.
macro_rules! buffers {
    ($($(#[$about:meta])* $type:ty, $pointer:ty: |$name:ident, $value:ident: $inner:ty| $read:expr;)*) => {$(
        $(#[$about])*
        impl Buffer for $type {
            type Pointer = $pointer;
            type Length = usize;

            unsafe fn read($name: &'static str, pointer: $pointer, len: usize) -> Outcome<Self> {
                // SAFETY: the caller's promise.
                let $value = unsafe { <$inner as Buffer>::read($name, pointer.cast(), len) }?;
                $read
            }
        }
    )*};
}

/// Text that must be there.
pub(crate) struct Name<'a>(pub(crate) &'a str);

impl Name<'_> {
    /// Returns the name in lower case, as the server stores it and repeats it in replies.
    pub(crate) fn canonical(&self) -> String {
        self.0.to_ascii_lowercase()
    }
}

/// Values of the width that the call says, at any address.
pub(crate) struct Values<'a>(pub(crate) &'a [u8]);

buffers! {
    &[u8], *const u8: |name, bytes: Option<&[u8]>| Ok(bytes.unwrap_or_default());
    Values<'_>, *const c_void: |name, bytes: &[u8]| Ok(Values(bytes));
    Option<&str>, *const u8: |name, bytes: Option<&[u8]>| {
        bytes.map(std::str::from_utf8).transpose().map_err(|error| {
            let at = error.valid_up_to();
            invalid(format!("{name} is not UTF-8 at byte {at}: encode it as UTF-8"))
        })
    };
    /// Text that may be empty.
    &str, *const u8: |name, text: Option<&str>| Ok(text.unwrap_or_default());
    Name<'_>, *const u8: |name, text: &str| match text {
        "" => Err(invalid(format!("{name} is empty"))),
        text => Ok(Name(text)),
    };
}

/// Offsets, at any address.
pub(crate) struct Offsets<'a>(&'a [u8]);

impl Buffer for Offsets<'_> {
    type Pointer = *const u64;
    type Length = usize;

    unsafe fn read(name: &'static str, pointer: *const u64, len: usize) -> Outcome<Self> {
        let bytes = len.saturating_mul(size_of::<u64>());
        // SAFETY: the caller's promise.
        unsafe { Buffer::read(name, pointer.cast(), bytes) }.map(Self)
    }
}

impl<'a> Offsets<'a> {
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = u64> + 'a {
        let (offsets, _) = self.0.as_chunks();
        offsets.iter().map(|offset| u64::from_ne_bytes(*offset))
    }
}

/// A host's buffer that the call fills, with room for `len` values of type `T`.
pub(crate) struct Room<'a, T> {
    name: &'static str,
    pub(crate) len: usize,
    bytes: Option<&'a mut [u8]>,
    of: PhantomData<T>,
}

impl<T> Buffer for Room<'_, T> {
    type Pointer = *mut T;
    type Length = usize;

    unsafe fn read(name: &'static str, pointer: *mut T, len: usize) -> Outcome<Self> {
        let size = len.saturating_mul(size_of::<T>());
        let pointer = NonNull::new(pointer.cast::<u8>());
        if pointer.is_some() {
            bounded(name, size)?;
        }
        // SAFETY: the caller's promise, and the length is one that a buffer can have; bytes have no alignment.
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

impl<'a, T> Room<'a, T> {
    pub(crate) fn is_null(&self) -> bool {
        self.bytes.is_none()
    }

    /// The buffer, which must have room for exactly what the call writes: `wanted` values, or None for more than there can be.
    pub(crate) fn exactly(
        self,
        wanted: impl Into<Option<usize>>,
        whose: &str,
    ) -> Outcome<&'a mut [u8]> {
        match wanted.into() {
            Some(wanted) if wanted == self.len => self.bytes(),
            Some(wanted) => {
                let (name, len) = (self.name, self.len);
                Err(invalid(format!(
                    "{name}_len is {len}, and {whose} needs {wanted}"
                )))
            }
            None => Err(invalid(format!("{whose} is too long"))),
        }
    }

    pub(crate) fn bytes(self) -> Outcome<&'a mut [u8]> {
        match self.bytes {
            None if self.len == 0 => Ok(&mut []),
            bytes => bytes.ok_or_else(|| nowhere(self.name)),
        }
    }
}

/// Writes offsets or other numbers of 8 bytes to a buffer of exactly as many.
pub(crate) fn fill(buffer: &mut [u8], values: impl Iterator<Item = u64>) {
    for (place, value) in buffer.chunks_exact_mut(size_of::<u64>()).zip(values) {
        place.copy_from_slice(&value.to_ne_bytes());
    }
}
