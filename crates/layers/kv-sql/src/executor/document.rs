//! New values within JSON. They are spliced into the text, so all else stays byte for byte: unknown members, their
//! order, and numbers that no float can hold.

use std::ops::Range;

use kv_types::index::json::{Step, locate, steps};
use kv_types::index::{Column, Scalar};

use crate::error::quoted;

/// A number, such that it is read as the same one.
pub(super) fn digits(number: &Scalar) -> String {
    if let Scalar::Integer(number) = number {
        number.to_string()
    } else {
        format!("{:?}", number.as_float().unwrap_or(0.0))
    }
}

/// A document with values in its columns. Without an `old` one, NULL is left out.
pub(super) fn with(old: Option<&[u8]>, values: &[(&Column, Scalar)]) -> Result<Vec<u8>, String> {
    let mut document: Vec<u8> = old.unwrap_or(b"null").to_vec();
    for (column, value) in values {
        let written: String = match value {
            Scalar::Null => "null".to_owned(),
            Scalar::Text(text) => {
                string(str::from_utf8(text).map_err(|_| "a JSON string must be valid UTF-8")?)
            }
            number => digits(number),
        };
        let path = steps(&column.place).unwrap_or_default();
        if !value.is_null() || locate(&document, &path).is_some() {
            set(&mut document, &path, written);
        }
    }
    // This finds all that can go wrong: no JSON, no such place, too large, one column within another.
    match values.iter().find(|(column, value)| column.of_document(&document) != *value) {
        Some((column, _)) => Err(format!(
            "its value is not a JSON document of at most 1 MiB in which {} can be set",
            quoted(&column.place)
        )),
        None if old.is_none() && document == b"null" => Ok(b"{}".to_vec()),
        None => Ok(document),
    }
}

fn string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Sets the value at a path if there is a place for it, and makes the objects and arrays that are missing on the way.
fn set(document: &mut Vec<u8>, mut path: &[Step<'_>], mut value: String) {
    let mut place: Option<Range<usize>> = locate(document, path);
    while let (None, [outer @ .., last]) = (&place, path) {
        let (open, member, close): (u8, String, char) = match last {
            Step::Member(name) => (b'{', format!("{}:{value}", string(name)), '}'),
            Step::Item(_) => (b'[', value, ']'),
        };
        (path, place) = (outer, locate(document, outer));
        value = match place.clone().map(|range| (&document[range.clone()], range.end)) {
            None | Some((b"null", _)) => format!("{}{member}{close}", char::from(open)),
            Some(([first, inner @ .., _], end)) if *first == open => {
                place = Some(end - 1..end - 1);
                if inner.trim_ascii().is_empty() { member } else { format!(",{member}") }
            }
            Some(_) => return,
        };
    }
    if let Some(place) = place {
        document.splice(place, value.into_bytes());
    }
}
