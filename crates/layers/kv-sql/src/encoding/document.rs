//! New values within JSON. They are spliced into the text, so all else stays byte for byte: unknown members, their
//! order, and numbers that no float can hold.

use std::ops::Range;

use kv_types::index::json::{Step, locate, steps};
use kv_types::index::{Column, ColumnType, Scalar};

use crate::error::quoted;

/// Well below the size up to which columns read a document, so a smaller one needs no check.
const FLAT_BYTES_MAX: usize = 64 * 1024;
/// The size up to which columns read a document.
const DOCUMENT_BYTES_MAX: usize = 1024 * 1024;

/// A number or boolean, such that its column reads it as the same one.
pub(super) fn literal(kind: ColumnType, number: &Scalar) -> String {
    match number {
        Scalar::Integer(number) if kind == ColumnType::Boolean => (*number != 0).to_string(),
        Scalar::Integer(number) => number.to_string(),
        _ => format!("{:?}", number.as_float().unwrap_or(0.0)),
    }
}

fn to_json(kind: ColumnType, value: &Scalar) -> Result<String, String> {
    Ok(match value {
        Scalar::Null => "null".to_owned(),
        Scalar::Text(text) => {
            string(str::from_utf8(text).map_err(|_| "a JSON string must be valid UTF-8")?)
        }
        number => literal(kind, number),
    })
}

/// A new document in the common case of distinct top-level members. Splicing parses it several times per column.
fn flat(values: &[(&Column, Scalar)]) -> Option<Vec<u8>> {
    let (mut document, mut names): (String, Vec<&str>) = ("{".to_owned(), Vec::new());
    for (column, value) in values {
        let [Step::Member(name)] = steps(&column.place)?[..] else { return None };
        if names.contains(&name) {
            return None;
        }
        names.push(name);
        if !value.is_null() {
            let comma: &str = if document.len() > 1 { "," } else { "" };
            document.extend([comma, &string(name), ":", &to_json(column.kind, value).ok()?]);
        }
    }
    document.push('}');
    (document.len() <= FLAT_BYTES_MAX).then(|| document.into_bytes())
}

/// A document with values in its columns. Without an `old` one, NULL is left out.
pub(super) fn with(old: Option<&[u8]>, values: &[(&Column, Scalar)]) -> Result<Vec<u8>, String> {
    if old.is_none()
        && let Some(document) = flat(values)
    {
        return Ok(document);
    }
    let mut document: Vec<u8> = old.unwrap_or(b"null").to_vec();
    for (column, value) in values {
        let written: String = to_json(column.kind, value)?;
        let path = steps(&column.place).unwrap_or_default();
        if !value.is_null() || locate(&document, &path).is_some() {
            set(&mut document, &path, written);
        }
    }
    // This finds all that can go wrong: no JSON, no such place, too large, one column within another.
    match values.iter().find(|(column, value)| column.of_document(&document) != *value) {
        Some(_) if document.len() > DOCUMENT_BYTES_MAX => {
            Err("the row is too large; its JSON document can be at most 1 MiB".to_owned())
        }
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
