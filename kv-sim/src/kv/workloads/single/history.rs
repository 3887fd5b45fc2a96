//! The history of operations on single keys, and its checks.

use std::any::Any;
use std::collections::BTreeMap;

use kv_check::{
    EventKind, Expect as CheckExpect, History as Events, MicroOp, Model, Observed, Process, Verdict,
};
use kv_router::{Answer, Call, CallError};
use kv_types::op::{Expect, Found, Key, Value, WriteOp, WriteResult};

use crate::engine::{Check, FaultKind, Operations};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::checks::version_order;
use crate::kv::clients::history_file::Checkable;
use crate::kv::clients::keys::Hashed;
use crate::kv::clients::workload::{History, OUT_OF_BUDGET};
use crate::scenario::Scenario;

/// One end of an operation.
#[derive(Debug)]
pub(super) struct KeyEvent {
    /// The process of the history: a client goes on under another number after an unknown outcome.
    pub(super) process: u64,
    pub(super) call: Call,
    /// The result; none when the operation begins.
    pub(super) result: Option<Result<Answer, CallError>>,
}

/// The content that the answers promise for a key.
#[derive(Debug, Default)]
struct Promise {
    /// The highest acknowledged version.
    version: u64,
    /// True if a delete may have followed the write of that version.
    may_be_absent: bool,
    /// Deletes that have begun.
    delete_count: u64,
    /// Deletes that may still take effect. One without an answer stays open for ever.
    open_delete_count: u64,
    /// For each process with an open write to the key: the number of deletes that had begun before
    /// the write, if none of them was open then.
    quiet_since: BTreeMap<u64, u64>,
}

impl Promise {
    fn on_delete(&mut self, kind: EventKind) {
        match kind {
            EventKind::Invoke => {
                self.delete_count += 1;
                self.open_delete_count += 1;
                self.may_be_absent = true;
            }
            EventKind::Ok | EventKind::Fail => self.open_delete_count -= 1,
            EventKind::Info => {}
        }
    }

    fn on_write(&mut self, process: u64, kind: EventKind, version: Option<u64>) {
        if kind == EventKind::Invoke {
            self.quiet_since.remove(&process);
            if self.open_delete_count == 0 {
                self.quiet_since.insert(process, self.delete_count);
            }
        }
        if let (EventKind::Ok, Some(version)) = (kind, version) {
            self.version = self.version.max(version);
            // No delete can have come after a write that ran while there was none.
            if self.quiet_since.get(&process) == Some(&self.delete_count) {
                self.may_be_absent = false;
            }
        }
    }
}

/// The history of a run, with its counters.
#[derive(Debug)]
pub(super) struct Recorder {
    events: Events,
    operations: Operations,
    promises: BTreeMap<Hashed, Promise>,
}

impl Recorder {
    pub(super) fn new(model: Model) -> Self {
        let (events, promises) = (Events::new(model), BTreeMap::new());
        Self { events, operations: Operations::default(), promises }
    }

    /// Counts the operation, and returns the kind of the event in the history.
    fn count(&mut self, result: Option<&Result<Answer, CallError>>) -> EventKind {
        let Operations { ok, failed, unknown } = &mut self.operations;
        let (count, kind) = match result {
            None => return EventKind::Invoke,
            Some(Ok(_)) => (ok, EventKind::Ok),
            Some(Err(CallError::UnknownOutcome { .. } | CallError::OutcomeForgotten { .. })) => {
                (unknown, EventKind::Info)
            }
            Some(Err(_)) => (failed, EventKind::Fail),
        };
        *count += 1;
        kind
    }

    /// Checks that the history is linearizable.
    fn linearizability(&self) -> Check {
        let name = "linearizability";
        let mut report = kv_check::check(&self.events);
        match report.verdict {
            Verdict::Holds => {
                let detail = format!("{} keys, {} operations", report.keys, report.operations.ok);
                Check::pass(name, detail)
            }
            Verdict::Violated => {
                report.violations.sort_by_key(|violation| violation.culprit.completed_ns);
                let keys = report.violations.iter().map(|violation| violation.key.as_str());
                let keys = keys.take(5).collect::<Vec<_>>().join(", ");
                let culprit = &report.violations[0].culprit;
                let mistake: String = format!("no linearization explains the reads of {keys}");
                Check::fail(
                    name,
                    dated(culprit.completed_ns.unwrap_or(culprit.invoked_ns), mistake),
                )
            }
            Verdict::Unknown => Check::invalid(name, OUT_OF_BUDGET),
        }
    }
}

impl History for Recorder {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        let KeyEvent { process, call, result } = event.downcast_ref().expect("clients of keys");
        let kind = self.count(result.as_ref());
        let answer = result.as_ref().and_then(|result| result.as_ref().ok());
        let operation = micro_operation(call, answer);
        let mut written = None;
        if let Call::Write(op) = call {
            written = Some(op.key());
            let promise = self.promises.entry(Hashed::new(op.key())).or_default();
            match &operation {
                MicroOp::Put { version, .. } | MicroOp::Cas { version, .. } => {
                    promise.on_write(*process, kind, *version);
                }
                MicroOp::Delete { .. } | MicroOp::Get { .. } => promise.on_delete(kind),
            }
        }
        self.events.push(now, Process::Client(*process), kind, vec![operation]);
        if let Some(result) = result {
            timeline.full_disks.on_result(result);
        }
        let result = result.as_ref().map(|result| result.as_ref().map(|_| ()));
        timeline.on_operation(now, *process, written, result);
    }

    fn on_fault(&mut self, now: u64, kind: FaultKind) {
        self.events.push_fault(now, &kind.to_string());
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn checkable(&self) -> Option<Checkable> {
        let mut bytes: Vec<u8> = Vec::new();
        kv_check::write_to(&self.events, &mut bytes).expect("a vector takes everything");
        Some(Checkable::JsonLines(String::from_utf8(bytes).expect("JSON is text")))
    }

    fn promised_keys(&self) -> Vec<&Key> {
        let promises = self.promises.iter().filter(|(_, promise)| promise.version > 0);
        promises.map(|(hashed, _)| &hashed.key).collect()
    }

    /// The newest version of a replica is at least the highest acknowledged one, unless a delete
    /// may have followed.
    fn broken_promise(&self, key: &Key, held: Option<&Found>) -> Option<String> {
        let Promise { version, may_be_absent, .. } = &self.promises[&Hashed::new(key)];
        let held = held.map(|found| found.version.0);
        let is_kept = held.map_or(*may_be_absent, |held| held >= *version);
        (!is_kept).then(|| format!("was acknowledged at version {version}, is at {held:?}"))
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, _is_complete: bool) -> Vec<Check> {
        vec![self.linearizability(), version_order::judge(&self.events)]
    }
}

/// The operation in the words of the history, with its results if there are any.
fn micro_operation(call: &Call, answer: Option<&Answer>) -> MicroOp {
    let op = match call {
        Call::Get { key } => {
            let (value, version) = match answer {
                Some(Answer::Got(Some(Found { version, value }))) => {
                    (Observed::Value(content(value)), Some(version.0))
                }
                Some(Answer::Got(None)) => (Observed::Absent, None),
                _ => (Observed::NotReported, None),
            };
            return MicroOp::Get { key: text(key), value, version };
        }
        Call::Write(op) => op,
        call => unreachable!("{call:?} is about more than a key"),
    };
    let (mut version, mut existed, mut applied) = (None, None, None);
    match answer {
        Some(Answer::Written(WriteResult::Put { version: new })) => version = Some(new.0),
        Some(Answer::Written(WriteResult::Delete { existed: did })) => existed = Some(*did),
        Some(Answer::Written(WriteResult::Cas { applied: did, version: new })) => {
            applied = Some(*did);
            version = new.filter(|_| *did).map(|new| new.0);
        }
        _ => {}
    }
    match op {
        WriteOp::Update { .. } | WriteOp::Revise { .. } | WriteOp::Etcd { .. } => {
            unreachable!("these keys hold plain strings")
        }
        WriteOp::Put { key, value } => {
            MicroOp::Put { key: text(key), value: content(value), version }
        }
        WriteOp::Delete { key } => MicroOp::Delete { key: text(key), existed },
        WriteOp::Cas { key, expect, value } => {
            let (expect, value) = (expectation(expect), content(value));
            MicroOp::Cas { key: text(key), expect, value, applied, version }
        }
    }
}

fn expectation(expect: &Expect) -> CheckExpect {
    match expect {
        Expect::Value(value) => CheckExpect::Value(content(value)),
        Expect::Version(version) => CheckExpect::Version(version.0),
        Expect::Absent => CheckExpect::Absent,
    }
}

fn content(value: &Value) -> String {
    match value {
        Value::String(bytes) => {
            str::from_utf8(bytes.trim_ascii_end()).unwrap_or("not text").to_owned()
        }
    }
}

/// Keys of workloads are text.
fn text(key: &Key) -> String {
    String::from_utf8_lossy(&key.bytes).into_owned()
}
