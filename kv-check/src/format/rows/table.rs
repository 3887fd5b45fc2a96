//! Splitting JSON and CSV files into records of named cells.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::row::Field;
use super::value;
use crate::format::edn_events::keys_of_json;
use crate::format::events::at_line;
use crate::parse::ParseError;
use crate::report::shortened;

/// The names and canonical JSON texts of a record's fields. An empty CSV cell is `null`.
pub(super) type Cells<'n> = Vec<(&'n str, String)>;
/// Takes a record with its line, or the reason why a part of the file is none.
type Sink<'s> = dyn FnMut(Result<(usize, Cells<'_>), ParseError>) + 's;

/// Returns true if the first record has the fields of this format.
pub(in crate::format) fn is_rows(text: &str) -> bool {
    let names: Vec<&str> = keys_of_json(text).unwrap_or_else(|| {
        let header = header_of(text);
        let names = header.split(char::from(delimiter_of(header)));
        names.map(|name| name.trim().trim_matches('"')).collect()
    });
    let has = |field: Field| names.iter().any(|name| Field::of(name) == Some(field));
    let is_event = names.contains(&"type") && (names.contains(&"f") || names.contains(&"value"));
    let is_row = has(Field::Start) || (names.contains(&"client") && names.len() > 1);
    is_row && !(is_event && names.contains(&"process"))
}

fn header_of(text: &str) -> &str {
    text.trim_start().lines().next().unwrap_or_default()
}

fn delimiter_of(header: &str) -> u8 {
    b",;\t".iter().copied().find(|byte| header.as_bytes().contains(byte)).unwrap_or(b',')
}

pub(super) fn is_json(text: &str) -> bool {
    text.trim_start().starts_with(['{', '['])
}

pub(super) fn read(text: &str, sink: &mut Sink<'_>) {
    if is_json(text) {
        read_json(text, sink);
    } else if !text.trim().is_empty() {
        read_csv(text, sink);
    }
}

/// The numbers among the inputs that have several spellings, by their canonical text. If two writes differ only in
/// their spelling or beyond floating point, a stale read of the first one would pass for a read of the second.
#[derive(Default)]
struct Spellings(BTreeMap<String, String>);

impl Spellings {
    fn check(&mut self, name: &str, written: &str, canonical: &str) -> Result<(), String> {
        if Field::of(name) != Some(Field::Input)
            || canonical.starts_with('"')
            || !written.contains(['.', 'e', 'E'])
        {
            return Ok(());
        }
        // The first half of a pair may be the value that a cas expects, as its client has read it.
        match serde_json::from_str::<[&RawValue; 2]>(written) {
            Ok([_, new]) => self.check_numbers(new.get()),
            Err(_) => self.check_numbers(written),
        }
    }

    /// `json` has a canonical text, which limits its depth.
    fn check_numbers(&mut self, json: &str) -> Result<(), String> {
        if !json.contains(['.', 'e', 'E']) {
            return Ok(());
        }
        let parts: Vec<&RawValue> = match json.as_bytes()[0] {
            b'[' => serde_json::from_str(json).unwrap_or_default(),
            b'{' => {
                let fields: BTreeMap<String, &RawValue> =
                    serde_json::from_str(json).unwrap_or_default();
                fields.into_values().collect()
            }
            b'-' | b'0'..=b'9' => return self.check_number(json),
            _ => Vec::new(),
        };
        parts.into_iter().try_for_each(|part| self.check_numbers(part.get()))
    }

    fn check_number(&mut self, written: &str) -> Result<(), String> {
        let first = self.0.entry(value::of_cell(written)).or_insert_with(|| written.to_owned());
        if first == written {
            return Ok(());
        }
        Err(format!(
            "expected inputs that differ as numbers, but {} and {} are equal in floating point; write them as JSON \
             strings",
            shortened(first),
            shortened(written)
        ))
    }
}

/// Reads objects, or arrays of them, with any line breaks.
fn read_json(text: &str, sink: &mut Sink<'_>) {
    let (mut line, mut offset) = (1, 0);
    let mut spellings = Spellings::default();
    for json in serde_json::Deserializer::from_str(text).into_iter::<&RawValue>() {
        let json = match json {
            Ok(json) => json,
            Err(error) => return sink(Err(syntax_error(&error))),
        };
        for record in serde_json::from_str(json.get()).unwrap_or_else(|_| vec![json]) {
            let start = record.get().as_ptr().addr() - text.as_ptr().addr();
            line += memchr::memchr_iter(b'\n', &text.as_bytes()[offset..start]).count();
            offset = start;
            let Ok(Fields(fields)) = serde_json::from_str(record.get()) else {
                sink(Err(at_line(line, "expected a JSON object for each operation".to_owned())));
                continue;
            };
            let cells = fields.iter().map(|(name, json)| {
                // Rounding a time to floating point could merge it with another.
                let is_time = matches!(Field::of(name), Some(Field::Start | Field::End));
                let text = if is_time { Ok(json.get().to_owned()) } else { value::canonical(json) };
                let invalid =
                    |why| at_line(line, format!("expected a JSON value in {name:?}: {why}"));
                let text = text.map_err(invalid)?;
                spellings.check(name, json.get(), &text).map_err(|what| at_line(line, what))?;
                Ok((name.as_str(), text))
            });
            sink(cells.collect::<Result<_, _>>().map(|cells| (line, cells)));
        }
    }
}

/// The fields of a JSON object. A map would hide repeated names.
struct Fields<'t>(Vec<(String, &'t RawValue)>);

impl<'t> Deserialize<'t> for Fields<'t> {
    fn deserialize<D: Deserializer<'t>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'t> Visitor<'t> for Fields<'t> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'t>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}

fn syntax_error(error: &serde_json::Error) -> ParseError {
    let reason = error.to_string();
    let reason = reason.rsplit_once(" at line ").map_or(&*reason, |(reason, _)| reason);
    let expected = format!("expected JSON, so the rest of the file was not read: {reason}");
    ParseError { line: error.line().max(1), column: error.column().max(1), expected }
}

/// Returns whether a row appends to a string.
fn has_appends(builder: &csv::ReaderBuilder, text: &str) -> bool {
    let mut records = builder.from_reader(text.as_bytes()).into_records().flatten();
    let is_op = |name: &str| Field::of(name) == Some(Field::Op);
    let Some(column) = records.next().and_then(|names| names.iter().position(is_op)) else {
        return false;
    };
    records.any(|row| row.get(column).is_some_and(|op| op.trim().eq_ignore_ascii_case("append")))
}

/// After a quote that is not closed, CSV reads on until the next one. The record keeps the right length if the file
/// ends there or that quote is in the same column, and the lines of the cell then add up to at least one whole row.
fn has_swallowed_a_row(cell: &str, header: &str) -> bool {
    if !cell.contains('\n') || serde_json::from_str::<&RawValue>(cell).is_ok() {
        return false;
    }
    let delimiter = char::from(delimiter_of(header));
    let count = |line: &str| line.matches(delimiter).count();
    let mut counts = cell.lines().map(count);
    let rest_of_first_row = counts.next().unwrap_or(0);
    counts.any(|in_line| rest_of_first_row + in_line >= count(header))
}

fn read_csv(text: &str, sink: &mut Sink<'_>) {
    // Such a line would pass for the header of a table without rows, and so be left out silently.
    if text.trim().lines().count() == 1 && !is_rows(text) {
        return sink(Err(at_line(
            1,
            "expected JSON, or a CSV header with `client` and `start`".into(),
        )));
    }
    let mut builder = csv::ReaderBuilder::new();
    builder.delimiter(delimiter_of(header_of(text))).has_headers(false).flexible(true);
    let mut header: Option<csv::StringRecord> = None;
    let mut spellings = Spellings::default();
    let has_appends = has_appends(&builder, text);
    let (mut line, mut offset) = (1, 0);
    for record in builder.from_reader(text.as_bytes()).into_records() {
        let record = match record {
            Ok(record) => record,
            Err(error) => return sink(Err(at_line(line, format!("expected CSV: {error}")))),
        };
        // The reader's position is that of the line breaks before the record.
        let position = record.position().map_or(offset, |position| position.byte() as usize);
        let start = text.len() - text[position..].trim_start_matches(['\r', '\n']).len();
        line += memchr::memchr_iter(b'\n', &text.as_bytes()[offset..start]).count();
        offset = start;
        if record.iter().all(|cell| cell.trim().is_empty()) {
            continue;
        }
        // Concatenated files repeat their header.
        let names = header.get_or_insert_with(|| record.clone());
        if *names == record {
            continue;
        }
        if names.len() != record.len() {
            let what =
                format!("expected {} cells, as in the header; found {}", names.len(), record.len());
            sink(Err(at_line(line, what)));
            continue;
        }
        if record.iter().any(|cell| has_swallowed_a_row(cell, header_of(text))) {
            let what = "expected a closing quote; a cell in this row contains the rows after it";
            sink(Err(at_line(line, what.into())));
            continue;
        }
        let json = |name: &str, cell: &str| match Field::of(name) {
            _ if cell.is_empty() => "null".to_owned(),
            // Appended strings may look like a number, whose spelling matters then.
            Some(Field::Input | Field::Output) if has_appends && cell.parse::<f64>().is_ok() => {
                value::quoted(cell)
            }
            Some(Field::Input | Field::Output) => value::of_cell(cell),
            _ => value::quoted(cell),
        };
        // A header like `client, start` shows that the spaces are only for the eye.
        let cells = names.iter().zip(&record).map(|(name, cell)| {
            (name.trim(), json(name, if name.trim() == name { cell } else { cell.trim() }))
        });
        let cells: Cells<'_> = cells.collect();
        if cells.iter().any(|(_, json)| json == r#""""# || json.ends_with(r#",""]"#)) {
            sink(Err(at_line(
                line,
                "expected no empty string, which CSV cannot tell from null; use JSON".into(),
            )));
            continue;
        }
        let mut pairs = cells.iter().zip(&record);
        let checked =
            pairs.try_for_each(|((name, json), cell)| spellings.check(name, cell.trim(), json));
        sink(checked.map(|()| (line, cells)).map_err(|what| at_line(line, what)));
    }
}
