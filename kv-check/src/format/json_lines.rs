//! JSON lines as a recorder leaves them: perhaps killed in the middle of a line, or run on keys that were not empty.

use std::collections::BTreeSet;

use super::remarks::Account;
use crate::history::{Event, EventKind, History, MicroOp, Observed, Process};
use crate::parse::ParseError;
use crate::timeline::Timeline;

/// Reads a history whose keys all start with the value `initial`, or else absent.
pub(super) fn read(
    text: &str,
    initial: Option<&str>,
    account: &mut Account,
) -> Result<History, ParseError> {
    let history: History = History::parse(without_torn_line(text, account))?;
    account.remarks.timeline = Timeline::of(&history);
    Ok(starting_with(history, initial, account))
}

/// Gives all keys their first value, or notes that they seem to have had one.
pub(super) fn starting_with(
    history: History,
    initial: Option<&str>,
    account: &mut Account,
) -> History {
    if let Some(value) = initial {
        return with_initial(history, value);
    }
    if let Some(key) = unwritten_read(&history) {
        let key: String = crate::report::shortened(&format!("{key:?}"));
        account.note(format!(
            "a read of {key} returned a value that nobody wrote. Keys must start absent: use fresh keys, or pass \
             their value with --initial"
        ));
    }
    history
}

/// A recorder that is killed leaves the start of a line. All that precedes it is a valid history, in which the calls
/// that were open stay open.
fn without_torn_line<'t>(text: &'t str, account: &mut Account) -> &'t str {
    let Some((whole, last)) = text.rsplit_once('\n') else { return text };
    let is_torn: bool = last.starts_with('{')
        && serde_json::from_str::<serde::de::IgnoredAny>(last).is_err_and(|error| error.is_eof());
    if !is_torn {
        return text;
    }
    account.note(format!("line {} is incomplete and was ignored", whole.lines().count() + 1));
    whole
}

/// Puts a write of each key before all events.
fn with_initial(history: History, value: &str) -> History {
    let ops = history.events.iter().flat_map(|event| &event.ops);
    let keys: BTreeSet<&str> = ops.map(MicroOp::key).collect();
    let mut whole = History { header: history.header.clone(), events: Vec::new() };
    for key in keys {
        for kind in [EventKind::Invoke, EventKind::Ok] {
            whole.push(0, Process::Client(u64::MAX), kind, vec![MicroOp::put(key, value)]);
        }
    }
    whole.events.iter_mut().for_each(Event::make_initial);
    let invented: u64 = whole.invented();
    let moved = |event: Event| Event { index: event.index.saturating_add(invented), ..event };
    whole.events.extend(history.events.into_iter().map(moved));
    whole
}

/// A key whose first completed read has a value that was never written to it.
fn unwritten_read(history: &History) -> Option<&str> {
    let ops = || history.events.iter().flat_map(|event| &event.ops);
    let mut keys_read: BTreeSet<&str> = BTreeSet::new();
    let mut first_reads: BTreeSet<(&str, &str)> = BTreeSet::new();
    for op in ops() {
        match op {
            MicroOp::Get { key, value: Observed::Value(value), .. } if keys_read.insert(key) => {
                first_reads.insert((key, value));
            }
            MicroOp::Get { key, value: Observed::Absent, .. } => _ = keys_read.insert(key),
            _ => {}
        }
    }
    for op in ops() {
        if let MicroOp::Put { key, value, .. } | MicroOp::Cas { key, value, .. } = op {
            first_reads.remove(&(key.as_str(), value.as_str()));
        }
    }
    first_reads.first().map(|(key, _)| *key)
}
