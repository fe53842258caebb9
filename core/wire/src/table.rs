//! The traits and macros behind the generated `types`.
//!
//! All reads go through the flatbuffers verifier, so arbitrary input yields either a valid value or
//! a violation (F-3, F-4).

use bytes::Bytes;
use flatbuffers::{ForwardsUOffset, InvalidFlatbuffer, TableVerifier, Verifiable, Verifier};

use crate::dialect::ProtocolVersion;
use crate::encoder::{Encoder, Offset, Value};
use crate::frame::Frame;
use crate::raw::{array, follow, string};
use crate::rules::refused;
use crate::violation::{EncodeError, Violation, ViolationKind};

/// A value encoded as a table.
pub(crate) trait Table: Sized {
    fn read<'x>(
        frame: &Frame,
        verifier: &mut Verifier<'x, 'x>,
        offset: usize,
    ) -> Result<Self, Violation>;
    fn write(&self, encoder: &mut Encoder) -> Result<Offset, EncodeError>;
}

/// A value encoded as a table field.
pub(crate) trait Field: Sized {
    /// A union takes two slots: its tag, then its member.
    const UNION: bool = false;

    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation>;
    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError>;

    /// Returns whether this is the default value, which is omitted unless the field is required.
    fn is_default(&self) -> bool {
        false
    }
}

/// A reader positioned at one field of a received table.
pub(crate) struct FieldCursor<'p, 'x> {
    frame: &'p Frame,
    verifier: &'p mut Verifier<'x, 'x>,
    /// `Table.field`, for error messages.
    name: &'static str,
    offset: Option<usize>,
    /// The position of a union's member offset.
    member: Option<usize>,
}

impl<'p, 'x> FieldCursor<'p, 'x> {
    pub(crate) fn new<T: Field>(
        frame: &'p Frame,
        table: &'p mut TableVerifier<'_, 'x, 'x>,
        slot: u16,
        name: &'static str,
    ) -> Result<Self, Violation> {
        let offset = match slot {
            0 => None, // This protocol version has no such field.
            slot => table.deref(slot)?,
        };
        let member = if T::UNION && slot != 0 {
            table.deref(slot + 2)?
        } else {
            None
        };
        Ok(Self {
            frame,
            verifier: table.verifier(),
            name,
            offset,
            member,
        })
    }

    fn required(&self) -> Result<usize, Violation> {
        match self.offset {
            Some(offset) => Ok(offset),
            None => Ok(InvalidFlatbuffer::new_missing_required(self.name)?),
        }
    }

    /// Reads the `N` bytes of a scalar of type `T`.
    fn scalar<T, const N: usize>(&mut self) -> Result<Option<[u8; N]>, Violation> {
        let Some(offset) = self.offset else {
            return Ok(None);
        };
        self.verifier.in_buffer::<T>(offset)?;
        Ok(array(self.frame, offset))
    }

    /// Returns the position of a vector's first entry, and its length.
    fn vector<T>(&mut self) -> Result<(usize, usize), Violation> {
        let offset = self.required()?;
        let vector = offset.saturating_add(self.verifier.get_uoffset(offset)? as usize);
        let len = self.verifier.get_uoffset(vector)? as usize;
        let first = vector.saturating_add(4);
        self.verifier.is_aligned::<T>(first)?;
        self.verifier
            .range_in_buffer(first, len.saturating_mul(size_of::<T>()))?;
        Ok((first, len))
    }

    fn bytes(&mut self) -> Result<&'p [u8], Violation> {
        let (first, len) = self.vector::<u8>()?;
        Ok(self
            .frame
            .get(first..first.saturating_add(len))
            .unwrap_or_default())
    }

    /// The two numbers of a `pair`.
    pub(crate) fn pair<const N: usize>(&mut self) -> Result<[[u8; N]; 2], Violation> {
        let offset = self.required()?;
        self.verifier.range_in_buffer(offset, 2 * N)?;
        Ok([offset, offset + N].map(|offset| array(self.frame, offset).unwrap_or([0; N])))
    }

    /// Follows the offset stored at `offset` and reads the table there.
    pub(crate) fn table<T: Table>(&mut self, offset: usize) -> Result<T, Violation> {
        let table = offset.saturating_add(self.verifier.get_uoffset(offset)? as usize);
        T::read(self.frame, self.verifier, table)
    }

    /// Returns a union's tag and the position of its member offset.
    pub(crate) fn union(&mut self) -> Result<(u8, usize), Violation> {
        match (self.offset, self.member) {
            (Some(tag), Some(member)) => Ok((self.verifier.get_u8(tag)?, member)),
            (None, None) => Ok(InvalidFlatbuffer::new_missing_required(self.name)?),
            _ => Ok(InvalidFlatbuffer::new_inconsistent_union(
                self.name, self.name,
            )?),
        }
    }

    pub(crate) fn protocol(&self) -> ProtocolVersion {
        self.frame.dialect().protocol
    }

    pub(crate) fn undeclared_member<T>(&self, tag: u8) -> Result<T, Violation> {
        Err(match tag {
            0 => refused(self.name, "holds nothing"),
            _ => Violation::of_value(
                ViolationKind::UndeclaredMember,
                self.name,
                &format!("has the undeclared member {tag}"),
            ),
        })
    }

    /// Reads a required enum, given its variants in wire order.
    pub(crate) fn declared<T: Copy>(&mut self, all: &[T]) -> Result<T, Violation> {
        self.present(&())?;
        let [number] = self.scalar::<u8, 1>()?.unwrap_or_default();
        match all.get(usize::from(number)) {
            Some(value) => Ok(*value),
            None => Err(Violation::of_value(
                ViolationKind::UndeclaredValue,
                self.name,
                &format!("has the undeclared value {number}"),
            )),
        }
    }
}

/// The value constraints, named as in the schema.
impl FieldCursor<'_, '_> {
    pub(crate) fn present<T>(&self, _: &T) -> Result<(), Violation> {
        self.require(self.offset.is_some(), "is absent")
    }

    pub(crate) fn nonzero(&self, value: &impl Number) -> Result<(), Violation> {
        self.require(!value.is_zero(), "is zero")
    }

    pub(crate) fn nonempty<T>(
        &self,
        value: &impl std::ops::Deref<Target = [T]>,
    ) -> Result<(), Violation> {
        self.require(!value.is_empty(), "is empty")
    }

    pub(crate) fn ascending(&self, value: &[u64]) -> Result<(), Violation> {
        self.require(
            value.is_sorted_by(|previous, next| previous < next),
            "is not in strictly ascending order",
        )
    }

    pub(crate) fn within(&self, value: &u16, low: u16, high: u16) -> Result<(), Violation> {
        self.require((low..=high).contains(value), "is out of range")
    }

    fn require(&self, condition: bool, problem: &str) -> Result<(), Violation> {
        if condition {
            return Ok(());
        }
        Err(refused(self.name, problem))
    }
}

pub(crate) trait Number {
    fn is_zero(&self) -> bool;
}

macro_rules! scalars {
    ($($type:ident $slot:ident;)*) => {$(
        impl Field for $type {
            fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
                let bytes = cursor.scalar::<$type, { size_of::<$type>() }>()?;
                Ok(Self::from_le_bytes(bytes.unwrap_or_default()))
            }

            fn write(&self, _: &mut Encoder) -> Result<Value, EncodeError> {
                Ok(Value::$slot(self.to_le_bytes()))
            }

            fn is_default(&self) -> bool {
                self.to_le_bytes() == [0; size_of::<$type>()]
            }
        }

        impl Number for $type {
            fn is_zero(&self) -> bool {
                *self == Self::default()
            }
        }
    )*};
}

scalars! {
    u8 One; i8 One; u16 Two; i16 Two; u32 Four; i32 Four; f32 Four; u64 Eight; i64 Eight; f64 Eight;
}

impl<T: Number> Number for Option<T> {
    fn is_zero(&self) -> bool {
        self.as_ref().is_some_and(T::is_zero)
    }
}

impl Field for bool {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        Ok(u8::read(cursor)? != 0)
    }

    fn write(&self, _: &mut Encoder) -> Result<Value, EncodeError> {
        Ok(Value::One([u8::from(*self)]))
    }

    fn is_default(&self) -> bool {
        !self
    }
}

impl Field for String {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        let offset = cursor.required()?;
        <ForwardsUOffset<&str>>::run_verifier(cursor.verifier, offset)?;
        let text = follow(cursor.frame, offset).and_then(|offset| string(cursor.frame, offset));
        Ok(text.unwrap_or_default().to_owned())
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        encoder.string(self).map(Value::Offset)
    }
}

/// Bytes are shared with the frame (F-9).
impl Field for Bytes {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        let bytes = cursor.bytes()?;
        Ok(cursor.frame.share(bytes))
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        encoder.bytes(self).map(Value::Offset)
    }
}

impl<const N: usize> Field for [u8; N] {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        let bytes = cursor.bytes()?;
        let length_error = |_| refused(cursor.name, &format!("has {} bytes, not {N}", bytes.len()));
        bytes.try_into().map_err(length_error)
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        encoder.bytes(self).map(Value::Offset)
    }
}

impl Field for Vec<u64> {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        let (first, len) = cursor.vector::<u64>()?;
        let entries = cursor
            .frame
            .get(first..first.saturating_add(len * 8))
            .unwrap_or_default();
        Ok(entries
            .as_chunks()
            .0
            .iter()
            .map(|entry| u64::from_le_bytes(*entry))
            .collect())
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        encoder.numbers(self).map(Value::Offset)
    }
}

impl Field for Vec<String> {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        let (first, len) = cursor.vector::<u32>()?;
        (0..len)
            .map(|index| {
                let offset = first + 4 * index;
                <ForwardsUOffset<&str>>::run_verifier(cursor.verifier, offset)?;
                let text =
                    follow(cursor.frame, offset).and_then(|offset| string(cursor.frame, offset));
                Ok(text.unwrap_or_default().to_owned())
            })
            .collect()
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        encoder
            .each(self, |encoder, text| encoder.string(text))
            .map(Value::Offset)
    }
}

impl<T: Table> Field for Vec<T> {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        let (first, len) = cursor.vector::<u32>()?;
        (0..len)
            .map(|index| cursor.table(first + 4 * index))
            .collect()
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        encoder
            .each(self, |encoder, table| table.write(encoder))
            .map(Value::Offset)
    }
}

/// Absent is distinct from zero (F-5).
impl<T: Field> Field for Option<T> {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        cursor.offset.map(|_| T::read(cursor)).transpose()
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        self.as_ref()
            .map_or(Ok(Value::Absent), |value| value.write(encoder))
    }
}

impl<T: Table> Field for T {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        let offset = cursor.required()?;
        cursor.table(offset)
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        Table::write(self, encoder).map(Value::Offset)
    }
}

impl<T: Table> Table for Box<T> {
    fn read<'x>(
        frame: &Frame,
        verifier: &mut Verifier<'x, 'x>,
        offset: usize,
    ) -> Result<Self, Violation> {
        T::read(frame, verifier, offset).map(Box::new)
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Offset, EncodeError> {
        T::write(self, encoder)
    }
}

/// A field that is encoded, but skipped when decoding `nxel`, where its layout varies between
/// builds.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Unread<T>(pub Option<T>);

impl<T> From<T> for Unread<T> {
    fn from(value: T) -> Self {
        Self(Some(value))
    }
}

impl<T: Field> Field for Unread<T> {
    fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
        match cursor.protocol() {
            ProtocolVersion::Nxsm => T::read(cursor).map(Self::from),
            ProtocolVersion::Nxel => Ok(Self(None)),
        }
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
        self.0.write(encoder)
    }
}

/// A table without fields.
impl Table for () {
    fn read<'x>(
        _: &Frame,
        verifier: &mut Verifier<'x, 'x>,
        offset: usize,
    ) -> Result<Self, Violation> {
        verifier.visit_table(offset)?.finish();
        Ok(())
    }

    fn write(&self, encoder: &mut Encoder) -> Result<Offset, EncodeError> {
        encoder.table(|_| Ok([]))
    }
}

/// Expands a list of schema declarations.
macro_rules! types {
    ($(
        $(#[$attribute:meta])* $kind:ident $name:ident $(where $check:ident)? { $($body:tt)* }
        $(+ { $($later:tt)* })? $([$($listed:tt)*])*
    )*) => {
        $($kind! {
            $(#[$attribute])* $name $(where $check)? { $($body)* }
            $(+ { $($later)* })? $([$($listed)*])*
        })*
    };
}

/// Declares a table, with each field's slot and constraints.
macro_rules! table {
    ($(#[$attribute:meta])* $name:ident $(where $check:ident)? {$(
        $field:ident: $type:ty = $slot:tt $([$($rule:ident $(($($limit:literal),*))?),*])?,
    )*}) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, PartialEq)]
        pub struct $name {
            $(pub $field: $type,)*
        }

        impl Table for $name {
            fn read<'x>(
                frame: &Frame,
                verifier: &mut Verifier<'x, 'x>,
                offset: usize
            ) -> Result<Self, Violation> {
                let mut table = verifier.visit_table(offset)?;
                let value = Self {$(
                    $field: {
                        let name = concat!(stringify!($name), ".", stringify!($field));
                        let slot = frame.dialect().protocol.pick(per_version!($slot));
                        let mut cursor = FieldCursor::new::<$type>(frame, &mut table, slot, name)?;
                        let value = <$type as Field>::read(&mut cursor)?;
                        if slot != 0 {
                            $($(cursor.$rule(&value $($(, $limit)*)?)?;)*)?
                        }
                        value
                    },
                )*};
                table.finish();
                $(rules::$check(&value)?;)?
                Ok(value)
            }

            fn write(&self, encoder: &mut Encoder) -> Result<Offset, EncodeError> {
                let protocol = encoder.protocol();
                encoder.table(|encoder| Ok([$(
                    match protocol.pick(per_version!($slot)) {
                        0 => (0, Value::Absent),
                        slot if Field::is_default(&self.$field) $($(&& !is_present!($rule))*)? =>
                            (slot, Value::Absent),
                        slot => (slot, Field::write(&self.$field, encoder)?),
                    }
                ),*]))
            }
        }
    };
}

/// Expands to one number per protocol version, repeating a single number.
macro_rules! per_version {
    ([$($number:literal),*]) => {
        [$($number),*]
    };
    ($number:literal) => {
        [$number; 2]
    };
}

/// Whether a rule is `present`.
macro_rules! is_present {
    (present) => {
        true
    };
    ($rule:ident) => {
        false
    };
}

/// Declares an inline struct of two numbers.
macro_rules! pair {
    (
        $(#[$attribute:meta])* $name:ident where $check:ident
        { $first:ident, $second:ident: [$type:ident; 2] as $slot:ident }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub struct $name {
            pub $first: $type,
            pub $second: $type,
        }

        impl Field for $name {
            fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
                let [$first, $second] = cursor.pair()?.map($type::from_le_bytes);
                let value = Self { $first, $second };
                rules::$check(&value)?;
                Ok(value)
            }

            fn write(&self, _: &mut Encoder) -> Result<Value, EncodeError> {
                Ok(Value::$slot([self.$first, self.$second]))
            }
        }
    };
}

/// Declares a union. A member without fields becomes a unit variant.
macro_rules! union {
    ($(#[$attribute:meta])* $name:ident { $($member:ident $(($type:ty))? = $tag:tt,)* }) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, PartialEq)]
        pub enum $name {
            $($member $(($type))?,)*
        }

        impl Field for $name {
            const UNION: bool = true;

            #[allow(unused_variables)]
            fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
                let (tag, offset) = cursor.union()?;
                let protocol = cursor.protocol();
                $(if tag != 0 && tag == protocol.pick(per_version!($tag)) {
                    let value = cursor.table::<member!($($type)?)>(offset)?;
                    return Ok(Self::$member $((member!($type, value)))?);
                })*
                cursor.undeclared_member(tag)
            }

            fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
                let (tags, table) = match self {
                    $(Self::$member $((member!($type, value)))? => {
                        (per_version!($tag), Table::write(member!(& $($type, value)?), encoder)?)
                    })*
                };
                match encoder.protocol().pick(tags) {
                    0 => Err(EncodeError::NotInProtocol(stringify!($name))),
                    tag => Ok(Value::Union(tag, table)),
                }
            }
        }
    };
}

/// The type or the value of a union's member, which is `()` for one without fields.
macro_rules! member {
    (&) => {
        &()
    };
    (& $type:ty, $value:ident) => {
        $value
    };
    () => {
        ()
    };
    ($type:ty) => {
        $type
    };
    ($type:ty, $value:ident) => {
        $value
    };
}

/// Declares an enum.
macro_rules! choice {
    ($(#[$attribute:meta])* $name:ident { $($value:ident),* $(,)? }) => {
        choice!($(#[$attribute])* $name { $($value),* } [$($value),*] [$($value),*]);
    };
    (
        $(#[$attribute:meta])* $name:ident { $($value:ident),* $(,)? } + { $($later:ident),* $(,)? }
    ) => {
        choice!(
            $(#[$attribute])* $name { $($value,)* $($later),* }
            [$($value),*] [$($value,)* $($later),*]
        );
    };
    // The general case lists each protocol version's variants in wire order.
    (
        $(#[$attribute:meta])* $name:ident { $($value:ident),* $(,)? }
        $([$($listed:ident),* $(,)?])+
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name {
            $($value,)*
        }

        impl $name {
            pub const ALL: &'static [Self] = &[$(Self::$value),*];
            /// Each protocol version's variants, in wire order.
            const LISTED: [&'static [Self]; 2] = [$(&[$(Self::$listed),*]),+];
        }

        impl Field for $name {
            fn read(cursor: &mut FieldCursor<'_, '_>) -> Result<Self, Violation> {
                cursor.declared(cursor.protocol().pick(Self::LISTED))
            }

            fn write(&self, encoder: &mut Encoder) -> Result<Value, EncodeError> {
                let variants = encoder.protocol().pick(Self::LISTED);
                let number = variants.iter().position(|value| value == self);
                let number = number.and_then(|number| u8::try_from(number).ok());
                number
                    .map(|number| Value::One([number]))
                    .ok_or(EncodeError::NotInProtocol(stringify!($name)))
            }
        }
    };
}

pub(crate) use {choice, is_present, member, pair, per_version, table, types, union};
