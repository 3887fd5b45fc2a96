//! JSON values as texts that are equal exactly if the values are.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

const DEPTH_MAX: usize = 64;

/// Sorts the fields of objects, and gives each string and number one spelling. Long integers keep all their digits,
/// which `serde_json::Value` would round.
pub(crate) fn canonical(json: &RawValue) -> Result<String, String> {
    nested(json.get(), 0).map_err(|error| error.to_string())
}

fn nested(json: &str, depth: usize) -> serde_json::Result<String> {
    if depth > DEPTH_MAX {
        return Err(serde::de::Error::custom("the value is nested too deeply"));
    }
    Ok(match json.as_bytes().first() {
        Some(b'"') if json.contains('\\') => quoted(&serde_json::from_str::<String>(json)?),
        Some(b'[') => {
            let items: Vec<&RawValue> = serde_json::from_str(json)?;
            let items = items.iter().map(|item| nested(item.get(), depth + 1));
            format!("[{}]", items.collect::<Result<Vec<_>, _>>()?.join(","))
        }
        Some(b'{') => {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
            let mut texts: Vec<String> = Vec::new();
            for (name, value) in fields {
                texts.push(format!("{}:{}", quoted(&name), nested(value.get(), depth + 1)?));
            }
            format!("{{{}}}", texts.join(","))
        }
        // Python writes 1.0 where Go and JavaScript write 1.
        Some(b'-' | b'0'..=b'9') if json.contains(['.', 'e', 'E']) => match whole_part(json) {
            Some(digits) => digits.to_owned(),
            None => (serde_json::from_str::<f64>(json)? + 0.0).to_string(),
        },
        _ => json.to_owned(),
    })
}

/// The integer in a number like `12.00`, which may have more digits than floating point. `-0.0` is left to the
/// caller, which drops the sign.
fn whole_part(number: &str) -> Option<&str> {
    let (whole, fraction) = number.split_once('.')?;
    (whole != "-0" && fraction.bytes().all(|digit| digit == b'0')).then_some(whole)
}

pub(super) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The content of a string, or the JSON text of any other value.
pub(super) fn plain(json: &str) -> String {
    match json.strip_prefix('"') {
        Some(rest) if !rest.contains('\\') => rest[..rest.len() - 1].to_owned(),
        _ => serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()),
    }
}

/// The value of a CSV cell: JSON if it looks like that, and otherwise a string. Python and spreadsheets have their own
/// spellings of booleans.
pub(super) fn of_cell(cell: &str) -> String {
    if matches!(cell, "True" | "TRUE" | "False" | "FALSE") {
        return cell.to_ascii_lowercase();
    }
    let json = serde_json::from_str::<&RawValue>(cell).ok().filter(|_| cell.trim() == cell);
    json.and_then(|json| canonical(json).ok()).unwrap_or_else(|| quoted(cell))
}
