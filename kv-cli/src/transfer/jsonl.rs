//! Records as JSON lines.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Write};
use std::time::{Duration, UNIX_EPOCH};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kv_client::Bytes;
use kv_transfer::record::{COLUMNS, Cells, quoted};
use kv_types::values::EXPIRY_MAX;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::columns::Columns;
use crate::{moment, notation, output};

/// Writes a line that is safe on a terminal, too.
pub(crate) fn write(cells: &Cells, out: &mut dyn Write) -> io::Result<()> {
    let mut lead = '{';
    for (name, cell) in COLUMNS.iter().zip(cells) {
        let Some(cell) = cell else { continue };
        // A control character takes six bytes as text, and a field of bits has little else.
        if cell.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace()) {
            write!(out, r#"{lead}"{name}":{{"b64":"{}"}}"#, BASE64_STANDARD.encode(cell))?;
        } else {
            let text = output::bytes(cell).to_string();
            write!(out, r#"{lead}"{name}":{}"#, notation::escaped(&text))?;
        }
        lead = ',';
    }
    writeln!(out, "}}")
}

/// The members of a JSON object. A map would lose their order, and hide repeated names.
pub(super) struct Members<'a>(pub(super) Vec<(String, &'a RawValue)>);

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// Parses a line that must be an object.
pub(super) fn object<'a, T: Deserialize<'a>>(line: &'a str) -> Result<T, String> {
    if line.trim_start().starts_with('[') {
        return Err(
            "expected an object but found an array; convert it to JSON Lines with jq -c '.[]'"
                .into(),
        );
    }
    serde_json::from_str(line).map_err(|error| {
        format!(
            "invalid JSON at column {}; each line must be one complete object, as printed by jq \
             -c",
            error.column()
        )
    })
}

/// The cells of a line; none for the last line of a scan over HTTP.
pub(super) fn read(line: &str, columns: Columns<'_>) -> Result<Option<Cells>, String> {
    let Members(members) = object(line)?;
    let mut object: BTreeMap<String, &RawValue> = BTreeMap::new();
    for (name, value) in members {
        if object.insert(name.clone(), value).is_some() && columns.place(&name)?.is_some() {
            return Err(format!("the column {} appears twice", quoted(name.as_bytes())));
        }
    }
    if object.keys().eq(["at", "count", "done"]) {
        return Ok(None);
    }
    let mut cells = Cells::default();
    if matches!(columns, Columns::Own)
        && let Some(end) = object.remove("expires_at_ms")
    {
        let ms: u64 = end
            .get()
            .parse()
            .ok()
            .filter(|ms| *ms <= EXPIRY_MAX)
            .ok_or("expires_at_ms is not a valid timestamp")?;
        let [.., expires, _] = &mut cells;
        *expires = Some(moment::shown(UNIX_EPOCH + Duration::from_millis(ms)).into());
    }
    for (name, value) in object {
        match columns.place(&name)? {
            Some(place) if cells[place].is_some() => {
                return Err(format!("the column {} appears twice", quoted(name.as_bytes())));
            }
            Some(place) => cells[place] = cell(value.get())?,
            None => {}
        }
    }
    Ok(Some(cells))
}

/// The bytes of a string or of `{"b64": ...}`. Any other JSON stays as it is written, so that no number
/// is rounded.
pub(super) fn cell(json: &str) -> Result<Option<Bytes>, String> {
    let wrong = |what: &str| format!("{} is not {what}", quoted(json.as_bytes()));
    if json.starts_with('"') {
        let text: String = serde_json::from_str(json).map_err(|_| wrong("Unicode"))?;
        return Ok(Some(text.into()));
    }
    let Members(members) = serde_json::from_str(json).unwrap_or(Members(Vec::new()));
    if members.len() > 1 && members.iter().all(|(name, _)| name == "b64") {
        return Err("the member \"b64\" appears twice".into());
    }
    let encoded: Option<String> = match &members[..] {
        [(name, text)] if name == "b64" => serde_json::from_str(text.get()).ok(),
        _ => None,
    };
    Ok(match encoded {
        Some(text) => Some(BASE64_STANDARD.decode(text).map_err(|_| wrong("base64"))?.into()),
        None => (json != "null").then(|| json.to_owned().into()),
    })
}
