//! Registers with compare-and-set, as Jepsen records them.
//!
//! A register holds nothing at first, unless the reader is told otherwise: a read of a number that
//! no operation wrote is a mistake.
//!
//! The first versions of Jepsen logged events of etcd, and meant something else than later ones:
//!
//! | | old log | all others |
//! |---|---|---|
//! | `nil` read | nothing was there | the same, or unknown once something was there |
//! | `:fail` of a `cas` | the register was not as wanted | it did not happen |
//!
//! Later tests treat a read of `nil` as one without a result, whatever the register holds. That is
//! a doubt, because a lost write looks the same. In all of them, `:info` is an outcome that is
//! unknown for ever.

use std::collections::hash_map::Entry;

use rustc_hash::FxHashMap;

use super::edn::Edn;
use super::edn_events::EdnEvent;
use super::events::at_line;
use super::remarks::Account;
use super::source::{Source, Taker};
use super::txn_events::name_of;
use crate::history::{Event, EventKind, Expect, History, MicroOp, Model, Observed, Process};
use crate::operation;
use crate::parse::ParseError;
use crate::timeline::Timeline;

/// The name of a register that has no key.
const KEY: &str = "register";

/// Meaning of a format's events, and the first values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Meaning<'r> {
    /// True if it is a log of the first versions.
    pub(super) is_old_log: bool,
    /// True if a read of `nil` always means that the register was empty.
    pub(super) nil_is_absent: bool,
    /// True if there may be a `cas`.
    pub(super) has_cas: bool,
    /// First value of the registers, if they have one.
    pub(super) initial: Option<&'r str>,
}

/// Reads events of registers.
pub(super) fn read(
    source: &Source<'_>,
    meaning: Meaning<'_>,
    account: &mut Account,
) -> Result<History, ParseError> {
    let mut registers = Registers {
        meaning,
        events: Vec::new(),
        positions: Vec::new(),
        clients: FxHashMap::default(),
        keys: FxHashMap::default(),
        late: Vec::new(),
    };
    source.give(&mut registers, account);
    if let Some(first) = registers.late.first() {
        let count = registers.late.len();
        let reads = if count == 1 { "read" } else { "reads" };
        account.doubt(format!(
            "{count} {reads} found nil after a value was written (line {first}): either the write was lost, \
             or nil means that the result is unknown. If nil means absent, pass --nil-is-absent"
        ));
    }
    account.remarks.timeline.renumber(&registers.positions);
    registers.finish(&account.remarks.timeline)
}

/// Registers in the making.
struct Registers<'r> {
    meaning: Meaning<'r>,
    /// Each event with its line.
    events: Vec<(usize, Process, EventKind, MicroOp)>,
    /// The position of each among all events.
    positions: Vec<u64>,
    clients: FxHashMap<u64, Client>,
    /// For each key, true if it certainly held a value by now.
    keys: FxHashMap<String, bool>,
    /// The lines of reads that found nothing where something had been.
    late: Vec<usize>,
}

/// The last request of a process.
struct Client {
    asked: MicroOp,
    state: State,
    /// True if the register certainly held a value before it asked.
    is_late: bool,
    /// Its number in the history: another one after an outcome that was not understood.
    number: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Open,
    Retired,
}

impl<'t> Taker<'t> for Registers<'_> {
    fn take(&mut self, event: &EdnEvent<'t>) -> Result<(), ParseError> {
        let process = event.client()?;
        if event.kind == EventKind::Invoke {
            let op = self.request(event)?;
            return self.invoke(event, process, op);
        }
        let nothing = || {
            event.expected(&format!("an open operation of process {process} for this completion"))
        };
        let client = self.clients.get(&process).filter(|client| client.state == State::Open);
        let Client { asked, is_late, number, .. } = client.ok_or_else(nothing)?;
        if name(asked) != event.f {
            return Err(event.expected(&format!("the end of a :{}", name(asked))));
        }
        let (is_late, number) = (*is_late, *number);
        let (kind, op) = match event.kind {
            EventKind::Ok => (EventKind::Ok, self.answer(event, asked, is_late)?),
            // Here the register was looked at, unless the event names an error instead.
            EventKind::Fail
                if self.meaning.is_old_log && matches!(event.value, Edn::Sequence(_)) =>
            {
                (EventKind::Ok, with_outcome(asked, false))
            }
            kind => (kind, asked.clone()),
        };
        if matches!(&op, MicroOp::Get { value: Observed::NotReported, .. }) && kind == EventKind::Ok
        {
            self.late.push(event.line);
        }
        let shows_value = !matches!(
            op,
            MicroOp::Get { value: Observed::Absent | Observed::NotReported, .. }
                | MicroOp::Cas { applied: Some(false), .. }
        );
        if let Some(held) = self.keys.get_mut(op.key()).filter(|_| shows_value) {
            *held |= kind == EventKind::Ok;
        }
        let state = if kind == EventKind::Info { State::Retired } else { State::Idle };
        if let Some(client) = self.clients.get_mut(&process) {
            client.state = state;
        }
        self.positions.push(event.index as u64);
        self.events.push((event.line, Process::Client(number), kind, op));
        Ok(())
    }

    fn forget(&mut self, process: Option<u64>) {
        let count = self.clients.len() as u64;
        let client = process.and_then(|process| self.clients.get_mut(&process));
        let Some(client) = client.filter(|client| client.state == State::Open) else { return };
        let (number, asked) = (Process::Client(client.number), client.asked.clone());
        // Numbers that no history has, as they count down from the greatest.
        (client.state, client.number) =
            (State::Idle, u64::MAX - 1 - count - self.events.len() as u64);
        self.positions.push(self.positions.last().copied().unwrap_or(0));
        self.events.push((1, number, EventKind::Info, asked));
    }
}

impl Registers<'_> {
    fn invoke(
        &mut self,
        event: &EdnEvent<'_>,
        process: u64,
        op: MicroOp,
    ) -> Result<(), ParseError> {
        let is_late =
            self.meaning.initial.is_some() || self.keys.get(op.key()).is_some_and(|it| *it);
        let number = match self.clients.entry(process) {
            Entry::Vacant(client) => {
                client.insert(Client {
                    asked: op.clone(),
                    state: State::Open,
                    is_late,
                    number: process,
                });
                process
            }
            Entry::Occupied(client) if client.get().state != State::Idle => {
                let problem = operation::Problem::ProcessBusy { process };
                return Err(at_line(event.line, problem.to_string()));
            }
            Entry::Occupied(mut client) => {
                let client = client.get_mut();
                (client.asked, client.state, client.is_late) = (op.clone(), State::Open, is_late);
                client.number
            }
        };
        if !self.keys.contains_key(op.key()) {
            self.keys.insert(op.key().to_owned(), false);
        }
        self.positions.push(event.index as u64);
        self.events.push((event.line, Process::Client(number), EventKind::Invoke, op));
        Ok(())
    }

    /// The request of an invocation.
    fn request(&self, event: &EdnEvent<'_>) -> Result<MicroOp, ParseError> {
        let key = match &event.key {
            Some(key) => name_of(event, key)?,
            None => KEY.to_owned(),
        };
        match (event.f, &event.value) {
            ("read", _) => Ok(MicroOp::Get { key, value: Observed::NotReported, version: None }),
            ("write", value) => {
                Ok(MicroOp::Put { key, value: written(event, value)?, version: None })
            }
            ("cas", Edn::Sequence(pair)) if self.meaning.has_cas && pair.len() == 2 => {
                let [from, to] = [&pair[0], &pair[1]].map(|value| written(event, value));
                Ok(MicroOp::Cas {
                    key,
                    expect: Expect::Value(from?),
                    value: to?,
                    applied: None,
                    version: None,
                })
            }
            ("cas", _) if self.meaning.has_cas => Err(event.expected("a :value like [0 1]")),
            (other, _) => {
                let cas = if self.meaning.has_cas { ", :write or :cas" } else { " or :write" };
                Err(event.expected(&format!("an :f of :read{cas}; found :{other}")))
            }
        }
    }

    /// The request with its result.
    fn answer(
        &self,
        event: &EdnEvent<'_>,
        asked: &MicroOp,
        is_late: bool,
    ) -> Result<MicroOp, ParseError> {
        let mut op = asked.clone();
        if let MicroOp::Get { value: seen, .. } = &mut op {
            *seen = match &event.value {
                Edn::Nil if !event.has_value => {
                    return Err(event.expected("a :value that was read, or nil"));
                }
                Edn::Nil if is_late && !self.meaning.nil_is_absent => Observed::NotReported,
                Edn::Nil => Observed::Absent,
                value => Observed::Value(written(event, value)?),
            };
            return Ok(op);
        }
        // A completion that names a request must name the same one.
        if event.value != Edn::Nil && !self.request(event)?.is_same_request(asked) {
            return Err(event.expected("the same :value as in the invocation"));
        }
        Ok(with_outcome(asked, true))
    }

    fn finish(self, timeline: &Timeline) -> Result<History, ParseError> {
        let mut history = History::new(Model::Register);
        let mut lines = Vec::with_capacity(self.events.len());
        if let Some(initial) = self.meaning.initial {
            let mut keys: Vec<_> = self.keys.keys().collect();
            keys.sort_unstable();
            for key in keys {
                for kind in [EventKind::Invoke, EventKind::Ok] {
                    let first = vec![MicroOp::put(key, initial)];
                    history.push(0, Process::Client(u64::MAX), kind, first);
                    lines.push(1);
                }
            }
            history.events.iter_mut().for_each(Event::make_initial);
        }
        history.events.reserve(self.events.len());
        let mut time = 0;
        for (position, (line, process, kind, op)) in (0..).zip(self.events) {
            time = timeline.time(position).unwrap_or(lines.len() as u64).max(time);
            history.push(time, process, kind, vec![op]);
            lines.push(line);
        }
        match operation::verify(&history) {
            Ok(()) => Ok(history),
            Err(error) => Err(at_line(lines[error.event], error.problem.to_string())),
        }
    }
}

/// Jepsen's name of an operation.
fn name(op: &MicroOp) -> &'static str {
    match op {
        MicroOp::Get { .. } => "read",
        MicroOp::Cas { .. } => "cas",
        MicroOp::Put { .. } | MicroOp::Delete { .. } => "write",
    }
}

/// The operation; if it is a `cas`, with its success.
fn with_outcome(asked: &MicroOp, has_applied: bool) -> MicroOp {
    let mut op = asked.clone();
    if let MicroOp::Cas { applied, .. } = &mut op {
        *applied = Some(has_applied);
    }
    op
}

/// The text of a value of a register: a number or one word.
fn written(event: &EdnEvent<'_>, value: &Edn<'_>) -> Result<String, ParseError> {
    match value {
        Edn::Number(_) | Edn::Text(_) | Edn::Keyword(_) | Edn::Symbol(_) => Ok(value.to_string()),
        Edn::Nil | Edn::Sequence(_) | Edn::Map(_) => {
            Err(event.expected("a :value with a number or a word"))
        }
    }
}
