//! Transactions as Jepsen records them in EDN, for Elle.
//!
//! ```text
//! {:process 0, :type :invoke, :f :txn, :value [[:append :x 1] [:r :y nil]]}
//! {:process 0, :type :ok,     :f :txn, :value [[:append :x 1] [:r :y [2 3]]]}
//! ```
//!
//! Results of reads are in the `:ok`; there `nil` is an empty list, or a register without a value.
//! A `:fail` is aborted. The outcome of an `:info`, or of a transaction without an end, is unknown
//! for ever. Events without a `:process` belong to one client. Transactions of registers that only
//! read or only write may be called `:read` and `:write`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::edn::Edn;
use super::edn_events::EdnEvent;
use super::remarks::Account;
use super::source::{Source, Taker};
use crate::history::EventKind;
use crate::parse::ParseError;
use crate::transactions::{ANYBODY, NEVER, Txn, TxnHistory, TxnOp, TxnOutcome, Version};

pub(super) const ASSUMED_INITIAL: &str = "assumed to be its initial value";

/// Type of the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Keys {
    /// Lists: `:append` and `:r`.
    Lists,
    /// Registers: `:w` and `:r`.
    Registers,
}

/// The type of the keys as shown by one event, if it shows it.
pub(super) fn keys_of(event: &EdnEvent<'_>) -> Option<Keys> {
    let (Edn::Sequence(ops), "txn" | "") = (&event.value, event.f) else { return None };
    ops.iter().find_map(|op| {
        let Edn::Sequence(parts) = op else { return None };
        match parts[..] {
            [Edn::Keyword("append"), ..] | [Edn::Keyword("r"), _, Edn::Sequence(_)] => {
                Some(Keys::Lists)
            }
            [Edn::Keyword("w"), ..] | [Edn::Keyword("r"), _, Edn::Number(_)] => {
                Some(Keys::Registers)
            }
            _ => None,
        }
    })
}

/// Returns true if an event reads or writes registers like a transaction, by another name.
pub(super) fn is_of_operations(event: &EdnEvent<'_>) -> bool {
    let Edn::Sequence(ops) = &event.value else { return false };
    let is_op = |op: &Edn<'_>| matches!(op, Edn::Sequence(parts) if matches!(parts[..], [Edn::Keyword("r" | "w"), ..]));
    matches!(event.f, "read" | "write") && ops.iter().any(is_op)
}

/// Reads transactions.
pub(super) fn read(
    source: &Source<'_>,
    keys: Keys,
    account: &mut Account,
) -> Result<TxnHistory, ParseError> {
    let mut reading = Reading {
        keys,
        history: TxnHistory::new(),
        positions: Vec::new(),
        open: BTreeMap::new(),
        name: String::new(),
    };
    source.give(&mut reading, account);
    account.remarks.timeline.renumber(&reading.positions);
    let history = reading.finish()?;
    if let Some(first) = (keys == Keys::Registers).then(|| taken_for_first(&history)).flatten() {
        account.note(first);
    }
    Ok(history)
}

/// A note if reads found values that no transaction wrote, which then count as the first values of
/// their keys.
fn taken_for_first(history: &TxnHistory) -> Option<String> {
    let mut is_written = vec![false; history.version_count()];
    for version in history.all_ops().iter().filter_map(|op| op.written()) {
        is_written[index(version)] = true;
    }
    let mut found = history.all_ops().iter().filter_map(|op| match op {
        TxnOp::Read(key, Some(version)) if !is_written[index(*version)] => Some((*key, *version)),
        _ => None,
    });
    let (key, version) = found.next()?;
    let (key, value) = (history.key_name(key), history.value_name(version));
    let more = match found.count() {
        0 => String::new(),
        more => format!(", and likewise for {more} more reads"),
    };
    Some(format!("nobody wrote the {value} that was read in {key}: {ASSUMED_INITIAL}{more}"))
}

/// The place of a version among all.
fn index(version: Version) -> usize {
    version.0 as usize
}

/// Transactions in the making.
struct Reading {
    keys: Keys,
    history: TxnHistory,
    /// The position of each event of a client among all events.
    positions: Vec<u64>,
    /// The open transaction of each process.
    open: BTreeMap<Option<u64>, Open>,
    /// Room for the name of a key or a value.
    name: String,
}

/// A transaction that has no end yet.
struct Open {
    invoked: u32,
    process: u32,
    /// The request, without results.
    ops: Vec<TxnOp>,
}

impl<'t> Taker<'t> for Reading {
    fn take(&mut self, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        let position = u32::try_from(self.positions.len()).ok().filter(|it| *it < NEVER - 1);
        let position = position.ok_or_else(|| event.expected("fewer than 2^32 events"))?;
        self.positions.push(event.index as u64);
        match (event.f, self.keys) {
            ("txn" | "", _) | ("read" | "write", Keys::Registers) => {}
            _ => return Err(event.expected(&format!("an :f of :txn; found :{}", event.f))),
        }
        if event.kind == EventKind::Invoke {
            let ops = self.ops(event, false)?;
            let process = process(event)?;
            if self.open.contains_key(&event.process) {
                return Err(
                    event.expected("the completion of the pending transaction of this process")
                );
            }
            self.open.insert(event.process, Open { invoked: position, process, ops });
            return Ok(());
        }
        let done = if event.kind == EventKind::Ok { Some(self.ops(event, true)?) } else { None };
        let Some(Open { invoked, process, ops }) = self.open.get(&event.process) else {
            return Err(event.expected("an invocation by this process before its completion"));
        };
        let (outcome, completed) = match event.kind {
            EventKind::Ok => (TxnOutcome::Committed, position),
            EventKind::Fail => (TxnOutcome::Aborted, position),
            EventKind::Info | EventKind::Invoke => (TxnOutcome::Unknown, NEVER),
        };
        let is_same = |(asked, done): (&TxnOp, &TxnOp)| {
            asked.written() == done.written()
                && self.history.key_of_op(*asked) == self.history.key_of_op(*done)
        };
        let txn = Txn { process: *process, invoked: *invoked, completed, outcome };
        let ops = match &done {
            Some(done) if ops.len() != done.len() || !ops.iter().zip(done).all(is_same) => {
                return Err(event.expected("the operations that this process invoked"));
            }
            Some(done) => done,
            None => ops,
        };
        self.history.push(txn, ops).map_err(|full| event.expected(&full.to_string()))?;
        self.open.remove(&event.process);
        Ok(())
    }

    fn forget(&mut self, process: Option<u64>) {
        let Some(Open { invoked, process, ops }) = self.open.remove(&process) else { return };
        let txn = Txn { process, invoked, completed: NEVER, outcome: TxnOutcome::Unknown };
        // An error can be ignored here: a full history is reported elsewhere.
        let _ = self.history.push(txn, &ops);
    }
}

impl Reading {
    /// The operations of an event, with the results of reads if the event is an end.
    fn ops(&mut self, event: &EdnEvent<'_>, is_end: bool) -> Result<Vec<TxnOp>, ParseError> {
        let Edn::Sequence(ops) = &event.value else {
            return Err(event.expected("a :value with the operations of a transaction"));
        };
        ops.iter().map(|op| self.op(event, op, is_end)).collect()
    }

    fn op(
        &mut self,
        event: &EdnEvent<'_>,
        op: &Edn<'_>,
        is_end: bool,
    ) -> Result<TxnOp, ParseError> {
        let expected = match self.keys {
            Keys::Lists => "an operation like [:append :x 1] or [:r :x [1]]",
            Keys::Registers => "an operation like [:w :x 1] or [:r :x 1]",
        };
        let Edn::Sequence(parts) = op else { return Err(event.expected(expected)) };
        let (f, key, value) = match parts.as_slice() {
            [Edn::Keyword(f), key, value] => (f, key, value),
            // A read has no result yet when it is invoked.
            [Edn::Keyword(f @ "r"), key] if !is_end => (f, key, &Edn::Nil),
            _ => return Err(event.expected(expected)),
        };
        self.name(event, key)?;
        if let Some(object) = &event.key {
            let mut name = name_of(event, object)?;
            name.push('/');
            self.name.insert_str(0, &name);
        }
        let key = self.history.key(&self.name);
        let keys = self.keys;
        let mut version = |value: &Edn<'_>| {
            self.name(event, value)?;
            Ok(self.history.version(key, &self.name))
        };
        Ok(match (*f, keys, value) {
            ("append", Keys::Lists, value) => TxnOp::Append(version(value)?),
            ("w", Keys::Registers, value) => TxnOp::Write(version(value)?),
            ("r", Keys::Registers, Edn::Nil) => TxnOp::Read(key, None),
            ("r", Keys::Registers, value) if is_end => TxnOp::Read(key, Some(version(value)?)),
            ("r", Keys::Registers, _) => TxnOp::Read(key, None),
            ("r", Keys::Lists, Edn::Sequence(elements)) if is_end => {
                let elements: Vec<_> = elements.iter().map(version).collect::<Result<_, _>>()?;
                let list = self.history.list(&elements);
                TxnOp::ReadList(key, list.map_err(|full| event.expected(&full.to_string()))?)
            }
            ("r", Keys::Lists, value) if !is_end || *value == Edn::Nil => {
                let list = self.history.list(&[]);
                TxnOp::ReadList(key, list.map_err(|full| event.expected(&full.to_string()))?)
            }
            _ => return Err(event.expected(expected)),
        })
    }

    /// Takes down the name of a key or a value.
    fn name(&mut self, event: &EdnEvent<'_>, value: &Edn<'_>) -> Result<(), ParseError> {
        self.name.clear();
        write_name(&mut self.name, event, value)
    }

    fn finish(mut self) -> Result<TxnHistory, ParseError> {
        for open in self.open.into_values() {
            let (process, invoked, outcome) = (open.process, open.invoked, TxnOutcome::Unknown);
            let txn = Txn { process, invoked, completed: NEVER, outcome };
            self.history.push(txn, &open.ops).map_err(|full| ParseError {
                line: 1,
                column: 1,
                expected: full.to_string(),
            })?;
        }
        Ok(self.history)
    }
}

fn process(event: &EdnEvent<'_>) -> Result<u32, ParseError> {
    let Some(process) = event.process else { return Ok(ANYBODY) };
    let process = u32::try_from(process).ok().filter(|process| *process != ANYBODY);
    process.ok_or_else(|| event.expected("a :process below 2^32"))
}

/// The name of a key, an account or a value.
///
/// Different ones have different names: only keywords begin with a letter, or else a colon, texts
/// begin with a quotation mark and symbols with an apostrophe.
pub(super) fn name_of(event: &EdnEvent<'_>, value: &Edn<'_>) -> Result<String, ParseError> {
    let mut name = String::new();
    write_name(&mut name, event, value)?;
    Ok(name)
}

fn write_name(name: &mut String, event: &EdnEvent<'_>, value: &Edn<'_>) -> Result<(), ParseError> {
    match value {
        Edn::Number(number) => write!(name, "{number}").expect("a text takes everything"),
        Edn::Text(text) => write!(name, "\"{text}\"").expect("a text takes everything"),
        Edn::Keyword(word) if word.starts_with(char::is_alphabetic) => name.push_str(word),
        Edn::Keyword(word) => write!(name, ":{word}").expect("a text takes everything"),
        Edn::Symbol(word) => write!(name, "'{word}").expect("a text takes everything"),
        Edn::Nil | Edn::Sequence(_) | Edn::Map(_) => {
            return Err(event.expected("keys and values that are numbers, words or texts"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::edn_events::EdnEvents;

    #[test]
    fn keywords_symbols_numbers_and_texts_are_different_keys() {
        let text = "{:type :invoke, :value [:x x \"x\" 1 :1 :'x]}";
        let event = EdnEvents::new(text, &[]).next().unwrap().unwrap();
        let Edn::Sequence(keys) = &event.value else { panic!("{event:?}") };
        let names: Vec<_> = keys.iter().map(|key| name_of(&event, key).unwrap()).collect();
        assert_eq!(names, ["x", "'x", "\"x\"", "1", ":1", ":'x"]);
    }
}
