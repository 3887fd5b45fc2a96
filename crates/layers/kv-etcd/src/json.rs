//! Messages as the JSON of etcd's gateway.
//!
//! Output has 64-bit integers as strings and bytes as base64, and omits defaults. Input may also have numbers, names in
//! camel case, and unknown fields.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::Value;

use crate::status::{Code, Status};

/// The names of an enumeration's values, in order.
pub type Names = &'static [&'static str];

/// A message or a field.
pub trait Json: Default + PartialEq {
    /// Appends its JSON.
    fn write(&self, names: Names, out: &mut String);

    /// Converts parsed JSON, or says what was expected.
    fn read(value: &Value, names: Names) -> Result<Self, String>;
}

/// Parses a request. An empty body is an empty request.
pub fn decode<T: Json>(text: &[u8]) -> Result<T, Status> {
    // A parsed value takes hundreds of times the memory of `{"":0},`. No valid request has so many.
    if text.iter().filter(|byte| b",:[".contains(byte)).count() > 100_000 {
        return Err(Status::TOO_MANY_OPERATIONS);
    } else if text.trim_ascii().is_empty() {
        return Ok(T::default());
    }
    let value: Result<Value, String> =
        serde_json::from_slice(text).map_err(|error| error.to_string());
    value
        .and_then(|it| T::read(&it, &[]))
        .map_err(|why| Status::new(Code::INVALID, format!("invalid JSON: {why}")))
}

/// The name of a field in JSON.
fn name_of(field: &str) -> &str {
    match field {
        "id" => "ID",
        "ttl" => "TTL",
        "kind" => "type",
        "granted_ttl" => "grantedTTL",
        "auth_revision" => "authRevision",
        "peer_urls" => "peerURLs",
        "client_urls" => "clientURLs",
        "db_size" => "dbSize",
        "db_size_in_use" => "dbSizeInUse",
        "term" => "raftTerm",
        "raft_index" => "raftIndex",
        "raft_applied_index" => "raftAppliedIndex",
        same => same,
    }
}

pub(crate) fn write_field<T: Json>(field: &str, value: &T, names: Option<Names>, out: &mut String) {
    if *value != T::default() {
        let comma: &str = if out.ends_with('{') { "" } else { "," };
        _ = write!(out, "{comma}\"{}\":", name_of(field));
        value.write(names.unwrap_or_default(), out);
    }
}

pub(crate) fn read_field<T: Json>(
    field: &str,
    object: &Value,
    names: Option<Names>,
) -> Result<T, String> {
    let Some(value) = find(name_of(field), object) else { return Ok(T::default()) };
    T::read(value, names.unwrap_or_default()).map_err(|why| format!("{}: {why}", name_of(field)))
}

fn find<'a>(name: &str, object: &'a Value) -> Option<&'a Value> {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    Some(
        object
            .as_object()?
            .iter()
            .find(|(key, value)| letters(key).eq(letters(name)) && !value.is_null())?
            .1,
    )
}

/// The text of an integer, which may also be written like `10.0`.
fn digits(value: &Value) -> Result<String, String> {
    match value.as_f64().filter(|number| value.is_f64() && number.fract() == 0.0) {
        // Lua prints only 14 digits. A watch from a rounded revision would skip events silently.
        Some(number) if number.abs() >= 1e14 => {
            Err("a number this large may have been rounded; send it as a string".into())
        }
        Some(number) => Ok((number as i64).to_string()),
        None => Ok(value.to_string().trim_matches('"').into()),
    }
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl Json for $type {
            fn write(&self, _: Names, out: &mut String) {
                _ = write!(out, "\"{self}\"");
            }

            fn read(value: &Value, _: Names) -> Result<Self, String> {
                digits(value)?.parse().map_err(|_| "expected an integer".into())
            }
        }
    )*};
}

integers!(i64, u64);

/// Only enumerations have this type.
impl Json for i32 {
    fn write(&self, names: Names, out: &mut String) {
        _ = write!(
            out,
            "{}",
            names.get(*self as usize).map_or_else(|| Value::from(*self), |name| (*name).into())
        );
    }

    fn read(value: &Value, names: Names) -> Result<Self, String> {
        let found =
            (0..).zip(names).find(|(number, name): &(Self, _)| value == *name || value == number);
        found
            .map(|(number, _)| number)
            .ok_or_else(|| format!("expected one of {}", names.join(", ")))
    }
}

impl Json for bool {
    fn write(&self, _: Names, out: &mut String) {
        _ = write!(out, "{self}");
    }

    fn read(value: &Value, _: Names) -> Result<Self, String> {
        Ok(value.as_bool().ok_or("expected true or false")?)
    }
}

impl Json for String {
    fn write(&self, _: Names, out: &mut String) {
        _ = write!(out, "{}", Value::from(self.as_str()));
    }

    fn read(value: &Value, _: Names) -> Result<Self, String> {
        Ok(value.as_str().ok_or("expected a string")?.into())
    }
}

impl Json for Bytes {
    fn write(&self, _: Names, out: &mut String) {
        out.push('"');
        STANDARD.encode_string(self, out);
        out.push('"');
    }

    fn read(value: &Value, _: Names) -> Result<Self, String> {
        let text: String = value.as_str().ok_or("expected base64")?.replace(['\r', '\n'], "");
        let decoded = [STANDARD_NO_PAD, URL_SAFE_NO_PAD]
            .iter()
            .find_map(|it| it.decode(text.trim_end_matches('=')).ok());
        Ok(decoded.ok_or("expected base64")?.into())
    }
}

impl<T: Json> Json for Option<T> {
    fn write(&self, names: Names, out: &mut String) {
        self.iter().for_each(|value| value.write(names, out));
    }

    fn read(value: &Value, names: Names) -> Result<Self, String> {
        T::read(value, names).map(Some)
    }
}

impl<T: Json> Json for Vec<T> {
    fn write(&self, names: Names, out: &mut String) {
        out.push('[');
        for (index, item) in self.iter().enumerate() {
            out.push_str(if index == 0 { "" } else { "," });
            item.write(names, out);
        }
        out.push(']');
    }

    fn read(value: &Value, names: Names) -> Result<Self, String> {
        value
            .as_array()
            .ok_or("expected an array")?
            .iter()
            .map(|item| T::read(item, names))
            .collect()
    }
}
