//! The library `cjson`. It reads more than JSON: any bytes in strings, and all numbers that C reads.

use mlua::{BString, Error, Lua, LuaString, Result, Table, Value};

use super::convert::{Budget, extent_of, number_of};
use super::{Abort, BYTES_MAX};

/// The deepest nesting, whatever the settings are.
const DEPTH_MAX: usize = 1_000;

pub(super) fn library(lua: &Lua) -> Result<Table> {
    let table: Table = lua.create_table()?;
    table.set("encode", lua.create_function(encode)?)?;
    table.set("decode", lua.create_function(decode)?)?;
    table.set("null", Value::NULL)?;
    Ok(table)
}

/// A value on its way into text, with the settings that the sandbox keeps.
struct Encoder<'a> {
    settings: &'a Table,
    depth_max: usize,
    /// The function of Lua that writes a number, and its format.
    format: (mlua::Function, LuaString),
    budget: Budget,
    out: Vec<u8>,
}

fn encode(
    lua: &Lua,
    (value, settings, format): (Value, Table, mlua::Function),
) -> Result<LuaString> {
    let depth_max: usize = DEPTH_MAX.min(settings.raw_get("encode_max_depth")?);
    let format = (
        format,
        lua.create_string(format!("%.{}g", settings.raw_get::<u8>("encode_number_precision")?))?,
    );
    let mut encoder = Encoder {
        settings: &settings,
        depth_max,
        format,
        budget: Budget::default(),
        out: Vec::new(),
    };
    encoder.value(&value, 0).and_then(|()| lua.create_string(encoder.out))
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.budget.count(value, 0)?;
        match value {
            Value::Table(table) if depth < self.depth_max => self.table(table, depth + 1),
            Value::Table(_) => Err(Error::runtime("Cannot serialise, excessive nesting")),
            _ => self.plain(value),
        }
    }

    /// Writes any value but a table. It is not inlined, so that the frames of deep tables stay small.
    #[inline(never)]
    fn plain(&mut self, value: &Value) -> Result<()> {
        let invalid = || self.settings.raw_get::<Value>("encode_invalid_numbers");
        match (value, number_of(value)) {
            (Value::Nil | Value::LightUserData(_), _) => self.out.extend(b"null"),
            (Value::Boolean(is_so), _) => self.out.extend(is_so.to_string().bytes()),
            (Value::String(text), _) => quote(&text.as_bytes(), &mut self.out)?,
            (_, Some(number)) if number.is_finite() || invalid()? == Value::Boolean(true) => {
                self.out.extend(self.format.0.call::<BString>((&self.format.1, number))?.iter());
            }
            (_, Some(_)) if invalid()?.is_string() => self.out.extend(b"null"),
            (_, Some(_)) => {
                return Err(Error::runtime("Cannot serialise number: must not be NaN or Inf"));
            }
            _ => {
                return Err(Error::runtime(format!(
                    "Cannot serialise {}: type not supported",
                    value.type_name()
                )));
            }
        }
        Ok(())
    }

    /// The length of a table, if it is to be written as an array.
    #[inline(never)]
    fn length_of(&self, table: &Table) -> Result<Option<usize>> {
        let Some((length @ 1.., count)) = extent_of(table)? else { return Ok(None) };
        let setting = |name: &str| self.settings.raw_get::<usize>(name);
        let ratio: usize = if length > count { setting("sparse_ratio")? } else { 0 };
        match ratio > 0 && length > setting("sparse_safe")?.max(ratio.saturating_mul(count)) {
            true if self.settings.raw_get("sparse_converts")? => Ok(None),
            true => Err(Error::runtime("Cannot serialise table: excessively sparse array")),
            false => Ok(Some(length)),
        }
    }

    #[inline(never)]
    fn name(&mut self, name: &Value, is_first: bool) -> Result<()> {
        let mark: &[u8] = match name {
            Value::String(_) => b"",
            Value::Number(_) | Value::Integer(_) => b"\"",
            _ => {
                return Err(Error::runtime(
                    "Cannot serialise: table key must be a number or string",
                ));
            }
        };
        self.budget.count(name, 0)?;
        self.out.extend((!is_first).then_some(&b',').into_iter().chain(mark));
        self.plain(name).map(|()| self.out.extend(mark.iter().chain(b":")))
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let Some(length) = self.length_of(table)? else {
            self.out.push(b'{');
            for (at, pair) in table.pairs::<Value, Value>().enumerate() {
                let (name, value) = pair?;
                self.name(&name, at == 0)?;
                self.value(&value, depth)?;
            }
            return (self.out.push(b'}'), Ok(())).1;
        };
        for index in 1..=length {
            self.out.push(if index == 1 { b'[' } else { b',' });
            self.value(&table.raw_get(index)?, depth)?;
        }
        (self.out.push(b']'), Ok(())).1
    }
}

/// Writes a string, whose bytes need not be text.
fn quote(text: &[u8], out: &mut Vec<u8>) -> Result<()> {
    out.push(b'"');
    for byte in text {
        match b"\"\\/\x08\x0c\n\r\t".iter().position(|special| special == byte) {
            Some(at) => out.extend([b'\\', b"\"\\/bfnrt"[at]]),
            None if byte.is_ascii_control() => out.extend(format!("\\u{byte:04x}").bytes()),
            None => out.push(*byte),
        }
        // The budget has counted the string without its escapes, which can make it six times as long.
        if out.len() > BYTES_MAX {
            return Err(Abort::Memory.into());
        }
    }
    out.push(b'"');
    Ok(())
}

/// The rest of a text. Values of Lua are made as they are read, so that its limit of memory counts.
struct Decoder<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
    length: usize,
    takes_invalid_numbers: bool,
}

fn decode(lua: &Lua, (text, settings): (BString, Table)) -> Result<Value> {
    let takes_invalid_numbers: bool = settings.raw_get("decode_invalid_numbers")?;
    let mut decoder = Decoder { lua, rest: &text, length: text.len(), takes_invalid_numbers };
    let value: Value = decoder.value(DEPTH_MAX.min(settings.raw_get("decode_max_depth")?))?;
    if decoder.rest.trim_ascii().is_empty() { Ok(value) } else { Err(decoder.expected("the end")) }
}

impl Decoder<'_> {
    fn expected(&self, what: &str) -> Error {
        let at: usize = self.length - self.rest.len() + 1;
        Error::runtime(format!("Expected {what} but found invalid token at character {at}"))
    }

    fn eat(&mut self, word: &[u8]) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(word).map(|rest| self.rest = rest).is_some()
    }

    fn value(&mut self, depth_left: usize) -> Result<Value> {
        let is_array: bool = self.eat(b"[");
        if !is_array && !self.eat(b"{") {
            return self.plain();
        }
        let too_deep = || Error::runtime("Found too many nested data structures");
        let (depth_left, table) =
            (depth_left.checked_sub(1).ok_or_else(too_deep)?, self.lua.create_table()?);
        let mut count: usize = 0;
        while !self.eat(if is_array { b"]" } else { b"}" }) {
            if count > 0 && !self.eat(b",") {
                return Err(self.expected("comma or end"));
            }
            count += 1;
            let name: Value = if is_array { Value::Number(count as f64) } else { self.name()? };
            table.raw_set(name, self.value(depth_left)?)?;
        }
        Ok(Value::Table(table))
    }

    #[inline(never)]
    fn name(&mut self) -> Result<Value> {
        let name: Value = match self.plain() {
            Ok(name @ Value::String(_)) => name,
            Err(error @ Error::MemoryError(_)) => return Err(error),
            _ => return Err(self.expected("object key string")),
        };
        if self.eat(b":") { Ok(name) } else { Err(self.expected("colon")) }
    }

    #[inline(never)]
    fn plain(&mut self) -> Result<Value> {
        let words = [
            ("null", Value::NULL),
            ("true", Value::Boolean(true)),
            ("false", Value::Boolean(false)),
        ];
        if let Some((_, value)) = words.into_iter().find(|(word, _)| self.eat(word.as_bytes())) {
            return Ok(value);
        }
        match self.eat(b"\"") {
            true => self.string().map(|bytes| self.lua.create_string(bytes).map(Value::String)),
            false => self.number().map(|number| Ok(Value::Number(number))),
        }
        .unwrap_or_else(|| Err(self.expected("value")))
    }

    fn number(&mut self) -> Option<f64> {
        let count: usize = self
            .rest
            .iter()
            .take_while(|it| it.is_ascii_alphanumeric() || b"+-.".contains(it))
            .count();
        let text: &str = str::from_utf8(&self.rest[..count]).ok()?;
        let digits: &str = text.strip_prefix('-').unwrap_or(text);
        let is_valid = matches!(
            digits.as_bytes(),
            [b'1'..=b'9', ..] | [b'0'] | [b'0', b'.' | b'e' | b'E', ..]
        );
        let number: f64 = match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
            Some(hex) => {
                u64::from_str_radix(hex, 16).ok()? as f64 * if digits == text { 1.0 } else { -1.0 }
            }
            None => text.parse().ok().filter(|_| !text.starts_with('.'))?,
        };
        (is_valid || self.takes_invalid_numbers)
            .then(|| (self.rest = &self.rest[count..], number).1)
    }

    fn string(&mut self) -> Option<Vec<u8>> {
        let mut bytes: Vec<u8> = Vec::new();
        loop {
            match *self.rest.split_off_first().filter(|byte| **byte != 0)? {
                b'"' => return Some(bytes),
                b'\\' if self.rest.starts_with(b"u") => {
                    let mut units: Vec<u16> = vec![self.unit(b"u")?];
                    units.extend(
                        (0xd800..0xdc00).contains(&units[0]).then(|| self.unit(b"\\u")).flatten(),
                    );
                    bytes.extend(String::from_utf16(&units).ok()?.bytes());
                }
                b'\\' => {
                    let mark: &u8 = self.rest.split_off_first()?;
                    bytes.push(
                        b"\"\\/\x08\x0c\n\r\t"[b"\"\\/bfnrt".iter().position(|it| it == mark)?],
                    );
                }
                byte => bytes.push(byte),
            }
        }
    }

    /// A unit of UTF-16 behind a mark.
    fn unit(&mut self, mark: &[u8]) -> Option<u16> {
        self.rest = self.rest.strip_prefix(mark)?;
        u16::from_str_radix(str::from_utf8(self.rest.split_off(..4)?).ok()?, 16).ok()
    }
}
