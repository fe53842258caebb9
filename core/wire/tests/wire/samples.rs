//! Samples of every protocol type.
//!
//! `T::sample(n)` for `n < T::count()` covers each union member, enum value, absent field and zero
//! in the protocol version selected by `set_protocol`.

use std::cell::Cell as StdCell;
use std::sync::OnceLock;

use bytes::Bytes;
use nervix_wire::types::*;
use nervix_wire::{Dialect, ProtocolVersion, RowsFrame};

use super::repairs;

thread_local! {
    static PROTOCOL: StdCell<ProtocolVersion> = const { StdCell::new(ProtocolVersion::Nxsm) };
}

/// Selects the protocol version for this thread's samples.
pub(crate) fn set_protocol(protocol: ProtocolVersion) {
    PROTOCOL.set(protocol);
}

pub(crate) fn dialect() -> Dialect {
    Dialect::new(PROTOCOL.get())
}

fn protocol_index() -> usize {
    PROTOCOL.get() as usize
}

/// One number per protocol version.
macro_rules! per_protocol {
    ([$($number:literal),*]) => {
        [$($number),*]
    };
    ($number:literal) => {
        [$number; 2]
    };
}

pub(crate) trait Sample: Sized {
    /// How many samples there are before they repeat.
    fn count() -> usize;
    fn sample(n: usize) -> Self;

    fn all() -> impl Iterator<Item = Self> {
        (0..Self::count()).map(Self::sample)
    }
}

/// Adjusts a sample to satisfy a field constraint.
trait Constrain {
    fn nonzero(&mut self) {}
    fn nonempty(&mut self) {}
    fn ascending(&mut self) {}
    fn within(&mut self, _: u16, _: u16) {}
    fn present(&mut self) {}
}

macro_rules! values {
    ($($type:ty: [$($value:expr),*];)*) => {$(
        impl Sample for $type {
            fn count() -> usize {
                [$(stringify!($value)),*].len()
            }

            fn sample(n: usize) -> Self {
                let mut values = [$($value),*].into_iter();
                values.nth(n % Self::count()).unwrap()
            }
        }
    )*};
}

values! {
    (): [()];
    bool: [false, true];
    u8: [0, 1, u8::MAX];
    i8: [0, 1, i8::MAX, i8::MIN];
    u16: [0, 1, u16::MAX];
    i16: [0, 1, i16::MAX, i16::MIN];
    u32: [0, 1, u32::MAX];
    i32: [0, 1, i32::MAX, i32::MIN];
    u64: [0, 1, u64::MAX];
    i64: [0, 1, i64::MAX, i64::MIN];
    f32: [0.0, -0.0, 1.5, f32::INFINITY, f32::MIN_POSITIVE];
    f64: [0.0, -0.0, 1.5, f64::INFINITY, f64::MIN_POSITIVE];
    String: ["text".to_owned(), String::new(), "ä€\u{0}𝄞".to_owned()];
    Bytes: [Bytes::new(), Bytes::from_static(b"\x00\xffbytes")];
    [u8; 16]: [[0; 16], [255; 16]];
    [u8; 32]: [[0; 32], [255; 32]];
    Vec<u64>: [vec![1], vec![0, 2, u64::MAX]];
    Vec<String>: [vec!["text".to_owned(), String::new()], vec![]];
}

impl Constrain for u32 {
    fn nonzero(&mut self) {
        *self = (*self).max(1);
    }
}

impl Constrain for u64 {
    fn nonzero(&mut self) {
        *self = (*self).max(1);
    }
}

impl Constrain for u16 {
    fn within(&mut self, low: u16, high: u16) {
        *self = (*self).clamp(low, high);
    }
}

impl Constrain for f32 {}
impl Constrain for f64 {}

impl<T: Constrain> Constrain for Option<T> {
    fn nonzero(&mut self) {
        self.iter_mut().for_each(T::nonzero);
    }
}

impl Constrain for Bytes {
    fn nonempty(&mut self) {
        if self.is_empty() {
            *self = Self::sample(1);
        }
    }
}

impl<T> Constrain for Vec<T>
where
    Self: Sample,
{
    fn nonempty(&mut self) {
        if self.is_empty() {
            *self = Self::sample(0);
        }
    }
}

impl<T: Sample> Sample for Option<T> {
    fn count() -> usize {
        1 + T::count()
    }

    fn sample(n: usize) -> Self {
        (n % Self::count()).checked_sub(1).map(T::sample)
    }
}

/// Types that are encoded as their own table.
pub(crate) trait InTable: Sample {}

impl<T: InTable> Sample for Vec<T> {
    fn count() -> usize {
        2 * T::count()
    }

    fn sample(n: usize) -> Self {
        match n % 2 {
            0 => vec![T::sample(n / 2), T::sample(n / 2 + 1)],
            _ => vec![],
        }
    }
}

impl<T: Sample> Sample for Unread<T> {
    fn count() -> usize {
        T::count()
    }

    fn sample(n: usize) -> Self {
        Self((PROTOCOL.get() == ProtocolVersion::Nxsm).then(|| T::sample(n)))
    }
}

impl<T: Sample> Sample for Box<T> {
    fn count() -> usize {
        T::count()
    }

    fn sample(n: usize) -> Self {
        Self::new(T::sample(n))
    }
}

impl Sample for RowsFrame {
    fn count() -> usize {
        4
    }

    fn sample(n: usize) -> Self {
        repairs::rows(n)
    }
}

macro_rules! types {
    ($(
        $(#[$attribute:meta])* $kind:ident $name:ident $(where $check:ident)? { $($body:tt)* }
        $(+ { $($later:tt)* })? $([$($listed:tt)*])*
    )*) => {
        $($kind! { $name $(where $check)? { $($body)* } $(+ { $($later)* })? $([$($listed)*])* })*
    };
}

macro_rules! table {
    // Recursive types are implemented below.
    (ListCell $($rest:tt)*) => {};
    (ListFieldType $($rest:tt)*) => {};
    (FixedListFieldType $($rest:tt)*) => {};
    ($name:ident $(where $check:ident)? {$(
        $field:ident: $type:ty = $slot:tt $([$($rule:ident $(($($limit:literal),*))?),*])?,
    )*}) => {
        impl InTable for $name {}

        impl Sample for $name {
            fn count() -> usize {
                static COUNT: [OnceLock<usize>; 2] = [const { OnceLock::new() }; 2];
                *COUNT[protocol_index()]
                    .get_or_init(|| [$(<$type>::count()),*].into_iter().max().unwrap_or(1))
            }

            fn sample(n: usize) -> Self {
                let value = Self {$(
                    $field: {
                        // A field that some protocol version lacks is optional.
                        let missing = per_protocol!($slot)[protocol_index()] == 0;
                        #[allow(unused_mut)]
                        let mut value = <$type>::sample(if missing { 0 } else { n });
                        $($(value.$rule($($($limit),*)?);)*)?
                        value
                    },
                )*};
                $(let value = repairs::$check(value);)?
                value
            }
        }
    };
}

macro_rules! pair {
    (
        $name:ident where $check:ident { $one:ident, $two:ident: [$type:ident; 2] as $slot:ident }
    ) => {
        impl Sample for $name {
            fn count() -> usize {
                $type::count()
            }

            fn sample(n: usize) -> Self {
                repairs::$check(Self {
                    $one: $type::sample(n),
                    $two: $type::sample(n + 1),
                })
            }
        }
    };
}

macro_rules! union {
    ($name:ident { $($member:ident $(($type:ty))? = $tag:tt,)* }) => {
        impl Sample for $name {
            fn count() -> usize {
                static COUNT: [OnceLock<usize>; 2] = [const { OnceLock::new() }; 2];
                *COUNT[protocol_index()].get_or_init(|| 0 $(+ match per_protocol!($tag)[protocol_index()] {
                    0 => 0,
                    _ => <member!($($type)?)>::count(),
                })*)
            }

            #[allow(unused_variables)]
            fn sample(n: usize) -> Self {
                let mut n = n % Self::count();
                $(
                    let count = match per_protocol!($tag)[protocol_index()] {
                        0 => 0,
                        _ => <member!($($type)?)>::count(),
                    };
                    if n < count {
                        return Self::$member $((<$type>::sample(n)))?;
                    }
                    n -= count;
                )*
                unreachable!("n is below the count, not {n} above it")
            }
        }
    };
}

macro_rules! member {
    () => {
        ()
    };
    ($type:ty) => {
        $type
    };
}

/// An enum's values in each protocol version.
trait Listed: Sized + 'static {
    const LISTED: [&[Self]; 2];
}

macro_rules! choice {
    ($name:ident { $($value:ident),* $(,)? }) => {
        choice!($name {} [$($value),*] [$($value),*]);
    };
    ($name:ident { $($value:ident),* $(,)? } + { $($later:ident),* $(,)? }) => {
        choice!($name {} [$($value),*] [$($value,)* $($later),*]);
    };
    ($name:ident { $($value:tt)* } $([$($listed:ident),* $(,)?])+) => {
        impl Listed for $name {
            const LISTED: [&[Self]; 2] = [$(&[$($name::$listed),*]),+];
        }

        impl Sample for $name {
            fn count() -> usize {
                Self::LISTED[protocol_index()].len()
            }

            fn sample(n: usize) -> Self {
                Self::LISTED[protocol_index()][n % Self::count()]
            }
        }
    };
}

include!("../../src/schema.rs");

impl Sample for ListCell {
    fn count() -> usize {
        4
    }

    fn sample(n: usize) -> Self {
        let elements = repairs::list_cell_elements(n);
        Self { elements }
    }
}

impl Sample for ListFieldType {
    fn count() -> usize {
        3
    }

    fn sample(n: usize) -> Self {
        let element = repairs::list_field_type_element(n);
        Self { element }
    }
}

impl Sample for FixedListFieldType {
    fn count() -> usize {
        3
    }

    fn sample(n: usize) -> Self {
        let element = repairs::list_field_type_element(n);
        let length = u32::sample(n).max(1);
        Self { element, length }
    }
}
