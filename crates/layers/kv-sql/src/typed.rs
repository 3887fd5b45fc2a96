//! Rows as the types of a program: a struct or map by the names of the columns, a tuple by their places, and anything
//! else from the only column.

use kv_types::index::Scalar;
use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};

pub(crate) fn from_row<T: DeserializeOwned>(
    columns: &[String],
    values: &[Scalar],
) -> Result<T, Error> {
    T::deserialize(Cells { columns, values })
}

/// A row, or a single value without its name.
struct Cells<'a> {
    columns: &'a [String],
    values: &'a [Scalar],
}

impl<'a> Cells<'a> {
    fn each(&self) -> impl Iterator<Item = Self> + use<'a> {
        self.values.chunks(1).map(|values| Self { columns: &[], values })
    }
}

impl IntoDeserializer<'_, Error> for Cells<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Cells<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.values {
            [Scalar::Integer(number)] => visitor.visit_i64(*number),
            [Scalar::Float(number)] => visitor.visit_f64(*number),
            [Scalar::Text(text)] => match str::from_utf8(text) {
                Ok(text) => visitor.visit_str(text),
                Err(_) => visitor.visit_bytes(text),
            },
            [_] => visitor
                .visit_unit()
                .map_err(|_: Error| Error::custom("a value is NULL, which needs an Option")),
            _ => self.deserialize_map(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.values == [Scalar::Null] { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let [Scalar::Integer(number)] = self.values {
            visitor.visit_bool(*number != 0)
        } else {
            self.deserialize_any(visitor)
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        MapDeserializer::new(self.columns.iter().map(String::as_str).zip(self.each()))
            .deserialize_any(visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match (self.columns, self.values) {
            ([], [Scalar::Text(bytes)]) => {
                SeqDeserializer::new(bytes.iter().copied()).deserialize_any(visitor)
            }
            _ => SeqDeserializer::new(self.each()).deserialize_any(visitor),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let [Scalar::Text(name)] = self.values else { return self.deserialize_any(visitor) };
        visitor.visit_enum(String::from_utf8_lossy(name).into_deserializer())
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct identifier ignored_any
    }
}
