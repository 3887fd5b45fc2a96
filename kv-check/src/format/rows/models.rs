//! From ordered rows to the operations of a model.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use super::Step;
use super::row::{Row, Status};
use super::value::{of_cell, plain};
use crate::custom::Operation;
use crate::format::edn::{Edn, Reader};
use crate::format::edn_events::{EdnEvent, NOTHING, name_operations};
use crate::format::events::{At, Pairing, at_line};
use crate::format::porcupine::by_key;
use crate::format::remarks::Account;
use crate::format::source::Source;
use crate::format::txn_events::ASSUMED_INITIAL;
use crate::format::workload::Subject;
use crate::format::{Reading, Recorded, Workload, json_lines};
use crate::history::{EventKind, Expect, History, MicroOp, Model, Observed, Process};
use crate::object::{Call, CounterAction, PENDING, SetAction, StringAction};
use crate::parse::ParseError;
use crate::report::shortened;
use crate::timeline::Timeline;
use crate::transactions::SPLIT_SESSION;

/// The name of the object in a history without keys.
const NO_KEY: &str = "object";
/// The operations of Jepsen's workloads that a key-value store does not have.
const OTHER_OPS: [&str; 8] =
    ["enqueue", "dequeue", "drain", "acquire", "release", "add", "txn", "transfer"];

/// An operation of a key-value store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Get,
    Put,
    Delete,
    Cas,
    Append,
}

impl Verb {
    fn of(row: &Row) -> Option<Self> {
        Some(match row.op.to_ascii_lowercase().as_str() {
            "get" | "read" => Self::Get,
            "put" | "write" | "set" => Self::Put,
            "delete" | "del" => Self::Delete,
            "cas" => Self::Cas,
            "append" => Self::Append,
            _ => return None,
        })
    }
}

pub(super) fn convert(
    reading: &Reading,
    steps: &[Step<'_>],
    timeline: Timeline,
    account: &mut Account,
) -> Result<Recorded, ParseError> {
    let rows = || steps.iter().filter(|step| step.kind == EventKind::Invoke).map(|step| step.row);
    if rows().any(|row| row.key.is_some()) {
        let keyless = rows().filter(|row| row.key.is_none());
        keyless.for_each(|row| account.miss(row.expected("a key, as other rows have")));
    }
    let is_key_value = match reading.model.map(|model| model.0) {
        Some(subject) => {
            matches!(subject, Subject::Known(Workload::Register | Workload::CasRegister))
        }
        None => rows().all(|row| !OTHER_OPS.contains(&row.op.as_str())),
    };
    let has_appends = rows().any(|row| Verb::of(row) == Some(Verb::Append));
    let takes_initial = is_key_value && !has_appends && !reading.has_custom_model;
    let takes_total = !is_key_value && !reading.has_custom_model;
    if (reading.initial.is_some() && !takes_initial) || (reading.total.is_some() && !takes_total) {
        return Err(at_line(
            1,
            "expected keys without appends for --initial, and a bank for --total".into(),
        ));
    }
    account.remarks.timeline = timeline;
    if reading.has_custom_model {
        let operation =
            |row: &Row| Ok(Operation::new(&row.op, row.input.clone(), row.output.clone()));
        return Ok(Recorded::Custom(calls(steps, account, operation)));
    }
    if !is_key_value {
        return events(reading, steps, account);
    }
    let has_result = |row: &&Row| matches!(Verb::of(row), Some(Verb::Get | Verb::Cas));
    let mut unchecked =
        rows().filter(|row| row.status == Status::Ok && row.output.is_none()).filter(has_result);
    if let Some(first) = unchecked.next() {
        account.doubt(format!(
            "successful operations without an output: {}, first in line {}. Write null for an absent key, and in Go \
             do not use omitempty",
            1 + unchecked.count(),
            account.locate(first.line).1
        ));
    }
    if has_appends {
        return Ok(Recorded::Strings(calls(steps, account, string_action)));
    }
    check_types(rows(), account);
    Ok(Recorded::Keys(keys(steps, reading.initial.as_deref(), account)))
}

/// The calls of each key, without those that failed or are not understood.
fn calls<A>(
    steps: &[Step<'_>],
    account: &mut Account,
    action: impl Fn(&Row) -> Result<A, ParseError>,
) -> Vec<(String, Vec<Call<A>>)> {
    let mut pairing: Pairing<u64, (&str, A)> = Pairing::new();

    for (position, Step { row, kind, process }) in steps.iter().enumerate() {
        let at = At { line: row.line, position };
        let key = row.key.as_deref().unwrap_or(NO_KEY);
        match kind {
            EventKind::Invoke => {
                account.take(
                    action(row).and_then(|action| pairing.invoke(at, *process, (key, action))),
                );
            }
            // These fail only for a row that has been reported at its start.
            EventKind::Ok => _ = pairing.complete(at, *process),
            EventKind::Fail | EventKind::Info => _ = pairing.fail(row.line, *process),
        }
    }
    by_key(pairing.finish())
}

fn verb(row: &Row) -> Result<Verb, ParseError> {
    let verb = Verb::of(row).ok_or_else(|| {
        row.expected(&format!(
            "get, put, delete, cas or append in the field op; found {}. Other operations need --model or \
             --model-command",
            shortened(&format!("{:?}", row.op))
        ))
    })?;
    match verb {
        Verb::Put | Verb::Append => check_acknowledgement(row)?,
        // A compare-and-delete is no plain delete.
        Verb::Get | Verb::Delete
            if !matches!(row.input.as_deref(), None | Some("null" | "\"\"")) =>
        {
            return Err(row.expected(&format!(
                "no input for {}; the key belongs into the field key",
                row.op
            )));
        }
        Verb::Get | Verb::Delete | Verb::Cas => {}
    }
    Ok(verb)
}

/// The output of a write can only confirm it. Anything else may mean that it failed, or be a previous value.
fn check_acknowledgement(row: &Row) -> Result<(), ParseError> {
    let Some(output) = row.output.as_deref().filter(|_| row.output != row.input || row.op == "add")
    else {
        return Ok(());
    };
    if ["null", "true", "ok", ""].contains(&plain(output).to_ascii_lowercase().as_str()) {
        return Ok(());
    }
    Err(row.expected(&format!(
        "no output for {}, or true or \"ok\"; found {}. If it had no effect, set its status to fail",
        shortened(&row.op),
        shortened(output)
    )))
}

fn input(row: &Row) -> Result<&str, ParseError> {
    let what = || row.expected(&format!("the value in the field input of a {}", row.op));
    row.input.as_deref().filter(|json| *json != "null").ok_or_else(what)
}

/// The output of a `cas` or a `delete`.
fn flag(row: &Row) -> Result<Option<bool>, ParseError> {
    match row.output.as_deref().map(|json| plain(json).to_ascii_lowercase()).as_deref() {
        None => Ok(None),
        Some("true" | "1") => Ok(Some(true)),
        Some("false" | "0") => Ok(Some(false)),
        Some("null" | "ok" | "") if Verb::of(row) == Some(Verb::Delete) => Ok(None),
        Some(_) => Err(row.expected(&format!("true or false as the output of a {}", row.op))),
    }
}

/// The expected and the new value of a `cas`.
fn cas_values(row: &Row) -> Result<[&str; 2], ParseError> {
    let pair: Option<[&RawValue; 2]> = serde_json::from_str(input(row)?).ok();
    let pair = pair.map(|pair| pair.map(RawValue::get)).filter(|[_, new]| *new != "null");
    pair.ok_or_else(|| {
        row.expected("[EXPECTED, NEW] as the input of a cas, with null for an absent key")
    })
}

fn string_action(row: &Row) -> Result<StringAction, ParseError> {
    let text = |json: &str| if json == "null" { String::new() } else { plain(json) };
    let is_list = |json: &Option<String>| json.as_ref().is_some_and(|json| json.starts_with('['));
    match verb(row)? {
        _ if is_list(&row.output) => {
            Err(row
                .expected("a string, because append joins strings; a list needs --model-command"))
        }
        Verb::Get => Ok(StringAction::Get(row.output.as_deref().map(text))),
        Verb::Put => Ok(StringAction::Put(text(input(row)?))),
        Verb::Append => Ok(StringAction::Append(text(input(row)?))),
        Verb::Delete if flag(row)?.is_none() => Ok(StringAction::Put(String::new())),
        Verb::Delete | Verb::Cas => {
            Err(row.expected("no cas, and no delete with an output, beside appends"))
        }
    }
}

/// A recorder that writes `1` and reads `"1"` has forgotten a conversion, which is no fault of the store.
fn check_types<'r>(rows: impl Iterator<Item = &'r Row>, account: &mut Account) {
    let mut written: BTreeSet<&str> = BTreeSet::new();
    let mut seen: BTreeMap<&str, &Row> = BTreeMap::new();
    for row in rows {
        match Verb::of(row) {
            Some(Verb::Put) => written.extend(row.input.as_deref()),
            Some(Verb::Get) => {
                _ = row.output.as_deref().map(|json| seen.entry(json).or_insert(row))
            }
            Some(Verb::Cas) => {
                if let Ok([expected, new]) = cas_values(row) {
                    seen.entry(expected).or_insert(row);
                    written.insert(new);
                }
            }
            _ => {}
        }
    }
    seen.retain(|json, _| *json != "null" && !written.contains(json));
    if seen.is_empty() {
        return;
    }
    let by_text: BTreeMap<String, &str> =
        written.into_iter().map(|json| (plain(json), json)).collect();
    for (json, row) in seen {
        if let Some(other) = by_text.get(&plain(json)) {
            let (json, other) = (shortened(json), shortened(other));
            account.miss(row.expected(&format!(
                "each value to have one JSON type; this row has {json}, and a write has {other}"
            )));
        }
    }
}

fn keys(steps: &[Step<'_>], initial: Option<&str>, account: &mut Account) -> History {
    let mut history = History::new(Model::Kv);
    let mut positions: Vec<u64> = Vec::new();
    // Reports put values in quotes, so those of a string stay only where another type has the same text.
    let is_typed = |json: &Option<String>| {
        json.as_ref().is_some_and(|json| json != "null" && !json.starts_with('"'))
    };
    let has_types = steps.iter().any(|step| match Verb::of(step.row) {
        Some(Verb::Cas) => cas_values(step.row)
            .is_ok_and(|pair| pair.iter().any(|it| is_typed(&Some((*it).into())))),
        Some(Verb::Get) => is_typed(&step.row.output),
        _ => is_typed(&step.row.input),
    });
    let text = |json: &str| {
        let text = plain(json);
        if has_types && serde_json::from_str::<&RawValue>(&text).is_ok() {
            json.to_owned()
        } else {
            text
        }
    };
    for (position, Step { row, kind, process }) in (0..).zip(steps) {
        match micro_op(row, text) {
            Ok(op) => {
                let time = account.remarks.timeline.time(position).unwrap_or(0);
                history.push(time, Process::Client(*process), *kind, vec![op]);
                positions.push(position);
            }
            Err(error) if *kind == EventKind::Invoke => account.miss(error),
            Err(_) => {}
        }
    }
    account.remarks.timeline.renumber(&positions);
    // The option is written like a value of the history, but a string needs no quotes.
    let initial = initial.filter(|value| *value != "null").map(|value| {
        if has_types || value.starts_with('"') { text(&of_cell(value)) } else { value.to_owned() }
    });
    json_lines::starting_with(history, initial.as_deref(), account)
}

/// The request with its result, which counts only in a completion.
fn micro_op(row: &Row, text: impl Fn(&str) -> String) -> Result<MicroOp, ParseError> {
    let key = row.key.as_deref().unwrap_or(NO_KEY).to_owned();
    Ok(match verb(row)? {
        Verb::Get => {
            let value = match row.output.as_deref() {
                None => Observed::NotReported,
                Some("null") => Observed::Absent,
                Some(json) => Observed::Value(text(json)),
            };
            MicroOp::Get { key, value, version: None }
        }
        Verb::Put | Verb::Append => MicroOp::Put { key, value: text(input(row)?), version: None },
        Verb::Delete => MicroOp::Delete { key, existed: flag(row)? },
        Verb::Cas => {
            let [old, new] = cas_values(row)?;
            let expect = if old == "null" { Expect::Absent } else { Expect::Value(text(old)) };
            MicroOp::Cas { key, expect, value: text(new), applied: flag(row)?, version: None }
        }
    })
}

/// Reads the rows as Jepsen's events, which gives them all other built-in models.
fn events(
    reading: &Reading,
    steps: &[Step<'_>],
    account: &mut Account,
) -> Result<Recorded, ParseError> {
    let has_replies = reading.model.is_some_and(|model| model.0 == Subject::Values);
    let mut events: Vec<EdnEvent<'_>> = Vec::with_capacity(steps.len());
    for (index, Step { row, kind, process }) in steps.iter().enumerate() {
        let f = if row.op == "get" && !has_replies { "read" } else { &row.op };
        let has_result = has_replies || matches!(f, "read" | "dequeue" | "drain" | "txn");
        let json = if *kind == EventKind::Ok && has_result { &row.output } else { &row.input };
        if *kind == EventKind::Ok && !has_result {
            account.take(check_acknowledgement(row));
        }
        if *kind == EventKind::Invoke
            && f == "acquire"
            && row.key.is_none()
            && row.input.as_ref().is_some_and(|it| it != "null")
        {
            account.miss(row.expected("the name of a lock in the field key, and not as the input"));
        }
        let mut value = json.as_deref().map_or(Ok(Edn::Nil), |json| Reader::json(json).value())?;
        name_operations(&mut value, false);
        events.push(EdnEvent {
            line: row.line,
            index,
            process: Some(*process),
            kind: *kind,
            f,
            key: row.key.as_deref().map(Edn::Keyword),
            value,
            has_value: json.is_some(),
            ..NOTHING
        });
    }
    let mut reading = reading.clone();
    reading.nil_is_absent = true;
    let mut recorded = reading.events(&Source::of_events(events), reading.model, false, account)?;
    apply_conventions(&mut recorded, account);
    Ok(recorded)
}

/// Jepsen's readers allow for the habits of its tests. Here objects start empty, `null` means empty, and every read
/// counts.
fn apply_conventions(recorded: &mut Recorded, account: &mut Account) {
    let is_of_sessions = matches!(recorded, Recorded::Sessions(_));
    match recorded {
        Recorded::Apart(parts) => {
            parts.iter_mut().for_each(|(_, part)| apply_conventions(part, account))
        }
        Recorded::Set(record) => {
            record.is_full = true;
            for call in record.calls.iter_mut().filter(|call| call.completed != PENDING) {
                if let SetAction::Read(found) = &mut call.action {
                    found.get_or_insert_default();
                }
            }
        }
        Recorded::Counter(calls) => {
            for call in calls.iter_mut().filter(|call| call.completed != PENDING) {
                if let CounterAction::Read(found) = &mut call.action {
                    found.get_or_insert(0);
                }
            }
        }
        Recorded::Transactions(history) | Recorded::Sessions(history) => {
            history.starts_empty = true;
            account.remarks.notes.retain(|note| !note.contains(ASSUMED_INITIAL));
            history.clients.clone_from(&account.remarks.timeline.clients);
            history.join_unknown_outcomes();
            if is_of_sessions && history.has_split_session() {
                account.doubt(SPLIT_SESSION.to_owned());
            }
        }
        _ => {}
    }
}
