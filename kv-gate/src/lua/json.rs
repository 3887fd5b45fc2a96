//! The library `cjson`.

use std::fmt;

use mlua::{BString, Error, Lua, LuaString, Result, Table, Value};
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};

use super::convert::{Budget, extent_of, number_of};

/// The length up to which an array may have any number of holes.
const SPARSE_MAX: usize = 10;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let table: Table = lua.create_table()?;
    table.set("encode", lua.create_function(encode)?)?;
    table.set("decode", lua.create_function(decode)?)?;
    table.set("null", Value::NULL)?;
    Ok(table)
}

fn encode(lua: &Lua, value: Value) -> Result<LuaString> {
    let mut text: Vec<u8> = Vec::new();
    write(lua, &value, (&mut Budget::default(), 0), &mut text)?;
    lua.create_string(text)
}

fn write(
    lua: &Lua,
    value: &Value,
    (budget, depth): (&mut Budget, usize),
    out: &mut Vec<u8>,
) -> Result<()> {
    budget.count(value, depth)?;
    match value {
        Value::Nil | Value::LightUserData(_) => out.extend(b"null"),
        Value::Boolean(is_so) => out.extend(is_so.to_string().bytes()),
        Value::String(text) => quote(&text.as_bytes(), out),
        Value::Table(table) => write_table(lua, table, (budget, depth + 1), out)?,
        number if number_of(number).is_some_and(f64::is_finite) => {
            out.extend(text_of(lua, number)?.iter())
        }
        other => return Err(Error::runtime(format!("Cannot serialise {}", other.type_name()))),
    }
    Ok(())
}

/// A string, or a number with the 14 digits that Lua gives it.
fn text_of(lua: &Lua, value: &Value) -> Result<Vec<u8>> {
    let text = lua.coerce_string(value.clone())?;
    Ok(text
        .ok_or_else(|| Error::runtime("Cannot serialise: table key must be a number or string"))?
        .as_bytes()
        .to_vec())
}

fn write_table(
    lua: &Lua,
    table: &Table,
    (budget, depth): (&mut Budget, usize),
    out: &mut Vec<u8>,
) -> Result<()> {
    let Some((length @ 1.., count)) = extent_of(table)? else {
        out.push(b'{');
        for (at, pair) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = pair?;
            budget.count(&name, depth)?;
            out.extend((at > 0).then_some(b','));
            quote(&text_of(lua, &name)?, out);
            out.push(b':');
            write(lua, &value, (budget, depth), out)?;
        }
        out.push(b'}');
        return Ok(());
    };
    if length > SPARSE_MAX.max(2 * count) {
        return Err(Error::runtime("Cannot serialise table: excessively sparse array"));
    }
    for index in 1..=length {
        out.push(if index == 1 { b'[' } else { b',' });
        write(lua, &table.raw_get(index)?, (budget, depth), out)?;
    }
    out.push(b']');
    Ok(())
}

/// Writes a string, whose bytes need not be text.
fn quote(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for byte in text {
        match b"\"\\/\x08\x0c\n\r\t".iter().position(|special| special == byte) {
            Some(at) => out.extend([b'\\', b"\"\\/bfnrt"[at]]),
            None if byte.is_ascii_control() => out.extend(format!("\\u{byte:04x}").bytes()),
            None => out.push(*byte),
        }
    }
    out.push(b'"');
}

fn decode(lua: &Lua, text: BString) -> Result<Value> {
    let mut reader = serde_json::Deserializer::from_slice(&text);
    let value = Maker(lua).deserialize(&mut reader).and_then(|value| reader.end().map(|()| value));
    value.map_err(Error::runtime)
}

/// Makes values of Lua as they are read, so that its limit of memory counts.
#[derive(Clone, Copy)]
struct Maker<'a>(&'a Lua);

impl<'de> DeserializeSeed<'de> for Maker<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(
        self,
        reader: D,
    ) -> std::result::Result<Value, D::Error> {
        reader.deserialize_any(self)
    }
}

macro_rules! plain {
    ($($name:ident($($value:ident: $type:ty)?) => $made:expr;)*) => {
        $(fn $name<E>(self $(, $value: $type)?) -> std::result::Result<Value, E> {
            Ok($made)
        })*
    };
}

impl<'de> Visitor<'de> for Maker<'_> {
    type Value = Value;

    plain! {
        visit_unit() => Value::NULL;
        visit_bool(is_so: bool) => Value::Boolean(is_so);
        visit_i64(number: i64) => Value::Number(number as f64);
        visit_u64(number: u64) => Value::Number(number as f64);
        visit_f64(number: f64) => Value::Number(number);
    }

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> std::result::Result<Value, E> {
        self.0.create_string(text).map(Value::String).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> std::result::Result<Value, A::Error> {
        let table = self.0.create_table().map_err(de::Error::custom)?;
        while let Some(item) = items.next_element_seed(self)? {
            table.raw_push(item).map_err(de::Error::custom)?;
        }
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut pairs: A) -> std::result::Result<Value, A::Error> {
        let table = self.0.create_table().map_err(de::Error::custom)?;
        while let Some((name, value)) = pairs.next_entry_seed(self, self)? {
            table.raw_set(name, value).map_err(de::Error::custom)?;
        }
        Ok(Value::Table(table))
    }
}
