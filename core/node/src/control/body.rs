//! Deserializes a flat JSON object into several structs and enums.
//!
//! Actions share groups of fields. `#[serde(flatten)]` and `#[serde(tag)]` cannot express that
//! here: the former defeats `deny_unknown_fields`, and both buffer values in a way that breaks
//! numbers under serde_json's `arbitrary_precision`.

use std::fmt::Debug;

use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, MapAccess, VariantAccess, Visitor,
};
use serde::{forward_to_deserialize_any, Deserializer};
use serde_json::{Error, Map, Value};

/// The fields of a request that have not been read yet. A null field counts as absent.
pub(super) struct Body(Map<String, Value>);

impl Body {
    pub(super) fn from_json(bytes: &[u8]) -> Result<Self, String> {
        if bytes.is_empty() {
            return Ok(Self(Map::new()));
        }
        match serde_json::from_slice(bytes) {
            Ok(Value::Object(fields)) => Ok(Self(fields)),
            Ok(_) => Err("the body is not a JSON object".to_owned()),
            Err(error) => Err(format!("the body is not JSON: {error}")),
        }
    }

    /// Removes the fields of the struct `T`, and leaves the others.
    pub(super) fn take<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        self.read("", false)
    }

    /// Removes the fields of the named variant of the enum `T`, and leaves the others.
    pub(super) fn take_variant<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, String> {
        self.read(name, false)
    }

    /// Removes a required field unchanged. Deserializing it would lose null, and the sign of `-0`.
    pub(super) fn take_raw(&mut self, name: &str) -> Result<Value, String> {
        self.0
            .shift_remove(name)
            .ok_or_else(|| format!("missing field `{name}`"))
    }

    /// Deserializes all remaining fields. `T` should have `deny_unknown_fields`.
    pub(super) fn parse<T: DeserializeOwned>(mut self) -> Result<T, String> {
        self.read("", true)
    }

    /// Fails if any field remains.
    pub(super) fn finish(self) -> Result<(), String> {
        match self.0.keys().next() {
            None => Ok(()),
            Some(name) => Err(format!("unknown field `{name}`")),
        }
    }

    pub(super) fn into_map(self) -> Map<String, Value> {
        self.0
    }

    fn read<T: DeserializeOwned>(&mut self, variant: &str, exhaustive: bool) -> Result<T, String> {
        let reader = Reader {
            fields: &mut self.0,
            variant,
            exhaustive,
        };
        T::deserialize(reader).map_err(|error| error.to_string())
    }
}

/// Looks up a variant by name, for enums that do not implement `Deserialize`.
pub(super) fn find_variant<T: Copy + Debug>(variants: &[T], name: &str) -> Result<T, String> {
    variants
        .iter()
        .copied()
        .find(|variant| format!("{variant:?}") == name)
        .ok_or_else(|| format!("`{name}` is not one of {variants:?}"))
}

struct Reader<'a> {
    fields: &'a mut Map<String, Value>,
    variant: &'a str,
    /// Whether to also pass on the fields that the struct does not declare.
    exhaustive: bool,
}

impl Reader<'_> {
    fn take_entries(self, declared: &[&str]) -> Entries {
        let mut entries = Vec::new();
        self.fields.retain(|name, value| {
            let is_declared = declared.contains(&name.as_str());
            if !is_declared && !self.exhaustive {
                return true;
            }
            if !is_declared || !value.is_null() {
                entries.push((name.clone(), value.take()));
            }
            false
        });
        Entries(entries)
    }
}

impl<'de> Deserializer<'de> for Reader<'_> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(self.take_entries(fields))
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de> EnumAccess<'de> for Reader<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((
            seed.deserialize(StrDeserializer::<Error>::new(self.variant))?,
            self,
        ))
    }
}

impl<'de> VariantAccess<'de> for Reader<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("tuple variants are not supported"))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(self.take_entries(fields))
    }
}

/// The fields of one struct. An error in a value names its field.
struct Entries(Vec<(String, Value)>);

impl<'de> MapAccess<'de> for Entries {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.0
            .last()
            .map(|(name, _)| seed.deserialize(StrDeserializer::new(name)))
            .transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let (name, value) = self.0.pop().unwrap_or_default();
        seed.deserialize(value)
            .map_err(|error| Error::custom(format!("`{name}`: {error}")))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Count {
        #[serde(default)]
        count: u64,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Pace {
        Unpaced,
        Paced { rate: f64 },
    }

    fn parse(variant: &str, json: &str) -> Result<(Pace, u64), String> {
        let mut body = Body::from_json(json.as_bytes())?;
        Ok((body.take_variant(variant)?, body.parse::<Count>()?.count))
    }

    #[test]
    fn splits_fields_between_types() {
        let json = r#"{"count": 18446744073709551615, "rate": 1.50}"#;
        assert_eq!(
            parse("Paced", json),
            Ok((Pace::Paced { rate: 1.5 }, u64::MAX))
        );
        assert_eq!(
            parse("Unpaced", r#"{"count": null}"#),
            Ok((Pace::Unpaced, 0))
        );
    }

    #[test]
    fn errors_name_the_field() {
        for (variant, json, name) in [
            ("Unpaced", r#"{"rate": 1}"#, "`rate`"),
            ("Unpaced", r#"{"extra": null}"#, "`extra`"),
            ("Unpaced", r#"{"count": -1}"#, "`count`"),
            ("Paced", r#"{"rate": null}"#, "`rate`"),
            ("Fast", "", "`Fast`"),
        ] {
            assert!(parse(variant, json).unwrap_err().contains(name), "{json}");
        }
    }
}
