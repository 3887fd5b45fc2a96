//! The file that `--history` writes: JSON lines, whatever the workload.
//!
//! A workload for which kv-check has a model writes that model's events. For all others the file lists the calls of the
//! clients under a header that names the workload, so that kv-check can say which model it lacks.

use std::io;

use serde_json::{Value, json};

use crate::engine::{Completion, FaultKind};
use crate::kv::clients::journal::Entry;

/// A history in a format that kv-check reads.
#[derive(Debug)]
pub(crate) enum Checkable {
    JsonLines(String),
    /// Jepsen's events, one per line.
    Edn(String),
}

impl Checkable {
    /// Writes JSON lines, unless EDN is available and wanted.
    pub(crate) fn write_to(&self, out: &mut dyn io::Write, wants_edn: bool) -> io::Result<()> {
        match self {
            Self::Edn(text) if !wants_edn => {
                text.lines().try_for_each(|line| writeln!(out, "{}", edn_to_json(line)))
            }
            Self::JsonLines(text) | Self::Edn(text) => out.write_all(text.as_bytes()),
        }
    }
}

/// The calls of a workload's clients, and the faults.
#[derive(Debug)]
pub(crate) struct Journal {
    lines: Vec<String>,
}

impl Journal {
    pub(crate) fn new(workload: &str) -> Self {
        Self { lines: vec![json!({ "version": 1, "model": workload }).to_string()] }
    }

    pub(crate) fn on_entry(&mut self, now: u64, client: u16, entry: &Entry) {
        let kind: &str = match entry.completion {
            None => "invoke",
            Some(Completion::Ok) => "ok",
            Some(Completion::Failed) => "fail",
            Some(_) => "info",
        };
        let Entry { call, text, .. } = entry;
        self.push(now, json!({ "process": client, "call": call, "type": kind, "value": text }));
    }

    pub(crate) fn on_fault(&mut self, now: u64, kind: FaultKind) {
        self.push(now, json!({ "process": "nemesis", "type": "info", "f": kind.name() }));
    }

    fn push(&mut self, now: u64, mut event: Value) {
        (event["index"], event["time_ns"]) = ((self.lines.len() - 1).into(), now.into());
        self.lines.push(event.to_string());
    }

    pub(crate) fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        self.lines.iter().try_for_each(|line| writeln!(out, "{line}"))
    }
}

/// Converts the EDN that workloads write, which has only maps, vectors, keywords, strings, integers and `nil`.
fn edn_to_json(edn: &str) -> String {
    // For each open bracket, the number of items so far, and true if it is a map.
    let (mut json, mut open): (String, Vec<(usize, bool)>) = Default::default();
    let mut rest: &str = edn;
    while let Some(first) = rest.trim_start_matches([' ', ',']).chars().next() {
        rest = rest.trim_start_matches([' ', ',']);
        let (token, after): (&str, &str) = rest.split_at(token_length(rest));
        rest = after;
        if matches!(first, '}' | ']') {
            open.pop();
        } else if let Some((count, is_map)) = open.last_mut() {
            json.extend((*count > 0).then_some(if *is_map && *count % 2 == 1 { ':' } else { ',' }));
            *count += 1;
        }
        open.extend(matches!(first, '{' | '[').then_some((0, first == '{')));
        let is_json: bool = "{}[]".contains(first) || serde_json::from_str::<Value>(token).is_ok();
        match token {
            "nil" => json += "null",
            _ if is_json => json += token,
            _ => json += &Value::from(token.trim_start_matches(':')).to_string(),
        }
    }
    json
}

fn token_length(text: &str) -> usize {
    if !text.starts_with('"') {
        return text.find([' ', ',', '{', '}', '[', ']']).unwrap_or(text.len()).max(1);
    }
    let mut is_escaped: bool = true;
    let is_end = |char: char| {
        let was_escaped: bool = is_escaped;
        is_escaped = char == '\\' && !was_escaped;
        char == '"' && !was_escaped
    };
    text.find(is_end).map_or(text.len(), |end| end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_keep_their_structure_and_their_strings() {
        let edn: &str = r#"{:process 3, :f :txn :value [[:r "a ]\"" nil] [:w "" -1] {"k" 2}]}"#;
        let expected: Value = json!({
            "process": 3,
            "f": "txn",
            "value": [["r", "a ]\"", null], ["w", "", -1], { "k": 2 }],
        });
        assert_eq!(serde_json::from_str::<Value>(&edn_to_json(edn)).unwrap(), expected);
    }
}
