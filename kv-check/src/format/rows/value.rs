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
        Some(b'-' | b'0'..=b'9') if json.contains(['.', 'e', 'E']) => {
            // This also rejects an exponent that would need too many zeros.
            let rounded: f64 = serde_json::from_str(json)?;
            let exact = if rounded == 0.0 { None } else { exact_integer(json) };
            exact.unwrap_or_else(|| (rounded + 0.0).to_string())
        }
        _ if json == "-0" => "0".to_owned(),
        _ => json.to_owned(),
    })
}

/// The digits of a number like `12.0` or `1.2e1`, which may be more than floating point holds. `None` for a fraction.
fn exact_integer(number: &str) -> Option<String> {
    let (sign, number) = number.strip_prefix('-').map_or(("", number), |rest| ("-", rest));
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all_digits = format!("{whole}{fraction}");
    let digits = all_digits.trim_end_matches('0');
    let point = whole.len().checked_add_signed(exponent.parse().ok()?)?;
    let zeros = "0".repeat(point.checked_sub(digits.len())?);
    Some(format!("{sign}{}{zeros}", digits.trim_start_matches('0')))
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
