//! The history of typed operations, and its checks.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use kv_check::values::Word;
use kv_check::{Options, Reading, Verdict};
use kv_router::CallError;
use kv_types::id::Timestamp;
use kv_types::op::Key;

use super::model::{Action, State, Step};
use crate::engine::{Check, Operations};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::history_file::Checkable;
use crate::kv::clients::workload::{History, OUT_OF_BUDGET};
use crate::scenario::Scenario;

/// The least number of updates that must meet something that has expired, where anything expires.
const EXPIRED_MIN: usize = 20;

/// The beginning or the end of a client's operation.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) process: u64,
    /// The keys that it may change.
    pub(super) written: Vec<Key>,
    pub(super) result: Option<Result<Ran, CallError>>,
}

/// A single operation, a committed transaction, or the reads of a snapshot.
#[derive(Clone, Debug)]
pub(super) struct Ran {
    /// Its timestamp; none if it changed nothing and the store has named none.
    pub(super) at: Option<Timestamp>,
    pub(super) steps: Vec<Step>,
}

/// An operation with its place in real time.
#[derive(Debug)]
struct Record {
    /// The number of records that had ended when it began.
    after: usize,
    /// The true time of its end.
    ended: u64,
    is_update: bool,
    ran: Ran,
}

/// The state of a key from a timestamp on, and the `after` of the record that has made it.
type Version = (Timestamp, State, usize);

/// The operations of all clients, in the order of their ends.
#[derive(Debug, Default)]
pub(super) struct Recorder {
    expires: bool,
    open: BTreeMap<u64, usize>,
    records: Vec<Record>,
    operations: Operations,
}

impl Recorder {
    pub(super) fn new(expires: bool) -> Self {
        Self { expires, ..Self::default() }
    }

    /// Replays the updates, and places the reads. Returns the number of updates that met an expiry.
    fn replay(&self) -> Result<usize, String> {
        let updates = self.records.iter().filter(|record| record.is_update);
        let mut updates: Vec<(Timestamp, &Record)> =
            updates.filter_map(|it| Some((it.ran.at?, it))).collect();
        updates.sort_by_key(|(at, _)| *at);
        let steps = self.records.iter().flat_map(|record| &record.ran.steps);
        let mut keys: BTreeMap<&Key, Vec<Version>> =
            steps.map(|step| (&step.key, vec![Version::default()])).collect();
        let mut expired: usize = 0;
        for (at, record) in updates {
            for step in &record.ran.steps {
                let versions = keys.entry(&step.key).or_default();
                let (since, mut state, _) = versions.last().cloned().unwrap_or_default();
                match since == at {
                    true => drop(versions.pop()),
                    false => expired += usize::from(state.advance(at.millis())),
                }
                compare(step, &state.run(step), at).map_err(|it| dated(record.ended, it))?;
                versions.push((at, state, record.after));
            }
        }
        // The highest timestamp among the first so many records.
        let mut known: Vec<Timestamp> = vec![Timestamp(0)];
        for (number, Record { after, ended, is_update, ran }) in self.records.iter().enumerate() {
            let least = known[*after];
            let mut highest = ran.at.unwrap_or(least);
            if highest < least {
                return Err(dated(
                    *ended,
                    format!("{:?} ran at {highest}, after {least} was seen", ran.steps),
                ));
            }
            for step in ran.steps.iter().filter(|_| !(*is_update && ran.at.is_some())) {
                let versions = &keys[&step.key];
                let at = ran.at.or_else(|| place(step, versions, least, number)).unwrap_or(least);
                compare(step, &reply_at(step, versions, at), at).map_err(|it| dated(*ended, it))?;
                highest = highest.max(at);
            }
            known.push(highest.max(known[number]));
        }
        Ok(expired)
    }

    /// The history as events of Jepsen. Each step of a transaction is a process of its own.
    fn text(&self) -> String {
        let mut events: Vec<(usize, bool, usize, &Step)> = Vec::new();
        for (number, record) in self.records.iter().enumerate() {
            for step in &record.ran.steps {
                let process = events.len() / 2;
                events
                    .extend([(record.after, false, process, step), (number, true, process, step)]);
            }
        }
        events.sort_by_key(|(time, is_end, ..)| (*time, *is_end));
        let mut text = String::new();
        for (_, is_end, process, step) in events {
            let (f, args) = match &step.action {
                Action::Plain(command) => (command.name(), command.args().to_vec()),
                other => ("expiry", vec![format!("{other:?}").replace('"', "").into()]),
            };
            let (kind, words) = if is_end { ("ok", &step.reply) } else { ("invoke", &args) };
            let key = name(&step.key);
            let _ = writeln!(
                text,
                "{{:process {process} :type :{kind} :f :{f} :value [{key:?} {words:?}]}}"
            );
        }
        text
    }

    /// The verdict of kv-check, which takes no timestamp on trust.
    fn linearizability(&self) -> Check {
        let name = "linearizability";
        let mut reading = Reading::default();
        reading.model = "values".parse().ok();
        match reading.text(&self.text()).map(|it| it.check(&Options::default()).verdict()) {
            Ok(Verdict::Holds) => Check::pass(name, "one order per key explains all results"),
            Ok(Verdict::Violated) => Check::fail(name, "no order explains the results of some key"),
            Ok(Verdict::Unknown) => Check::invalid(name, OUT_OF_BUDGET),
            Err(error) => Check::invalid(name, error.to_string()),
        }
    }
}

fn name(key: &Key) -> String {
    format!("{}/{}", key.keyspace.0, String::from_utf8_lossy(&key.bytes))
}

fn compare(step: &Step, right: &[Word], at: Timestamp) -> Result<(), String> {
    let Step { key, action, reply, .. } = step;
    match reply == right {
        true => Ok(()),
        false => {
            Err(format!("{}: {action:?} at {at} gave {reply:?} instead of {right:?}", name(key)))
        }
    }
}

fn reply_at(step: &Step, versions: &[Version], at: Timestamp) -> Vec<Word> {
    let mut state = versions[versions.partition_point(|version| version.0 <= at) - 1].1.clone();
    state.advance(at.millis());
    state.run(step)
}

/// The earliest timestamp from `least` on at which a read of the record `number` is right. It leaves the
/// most room to later operations, so no other one needs a try.
fn place(step: &Step, versions: &[Version], least: Timestamp, number: usize) -> Option<Timestamp> {
    let first = versions.partition_point(|version| version.0 <= least) - 1;
    let begun = versions[first..].iter().take_while(|(.., after)| *after <= number);
    let changes =
        begun.flat_map(|(at, state, _)| state.ends().map(Timestamp::at_millis).chain([*at]));
    changes.map(|at| at.max(least)).filter(|at| reply_at(step, versions, *at) == step.reply).min()
}

impl History for Recorder {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        let Event { process, written, result } = event.downcast_ref().expect("clients of values");
        timeline.on_operation(
            now,
            *process,
            written,
            result.as_ref().map(|it| it.as_ref().map(drop)),
        );
        let Some(result) = result else {
            self.open.insert(*process, self.records.len());
            return;
        };
        let after = self.open.remove(process).expect("an operation begins before it ends");
        match result {
            Ok(ran) => {
                self.operations.ok += 1;
                self.records.push(Record {
                    after,
                    ended: now,
                    is_update: !written.is_empty(),
                    ran: ran.clone(),
                });
            }
            Err(CallError::UnknownOutcome { .. }) => self.operations.unknown += 1,
            Err(error) => {
                timeline.full_disks.on_result(&Err(error.clone()));
                self.operations.failed += 1;
            }
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn checkable(&self) -> Option<Checkable> {
        (!self.expires).then(|| Checkable::Edn(self.text()))
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        let name = "typed-values";
        if !is_complete {
            return vec![Check::skipped(name, "the run ended before this check")];
        }
        if self.operations.unknown > 0 || !self.open.is_empty() {
            return vec![Check::invalid(name, "an operation has no outcome")];
        }
        match self.replay() {
            Err(mistake) => vec![Check::fail(name, mistake)],
            Ok(..EXPIRED_MIN) if self.expires => {
                vec![Check::invalid(name, "too few keys expired")]
            }
            Ok(count) if self.expires => {
                vec![Check::pass(name, format!("all results are correct, {count} after an expiry"))]
            }
            Ok(_) => vec![Check::pass(name, "all results are correct"), self.linearizability()],
        }
    }
}
