//! The record of all calls of a client: for the trace, the HTML report, and the history file.

use std::collections::VecDeque;
use std::fmt::Debug;

use bytes::Bytes;
use kv_router::{Call, TxnOp};
use kv_types::eventual::{Action, Subject};
use kv_types::op::Key;
use kv_types::wire::ClientRequest;

use crate::engine::{CallKind, Completion, Kind, Outbox};
use crate::kv::note::Note;
use crate::kv::picture::terse;

/// The most keys of an operation that are remembered. The latest ones are the likeliest to be wrong.
const TOUCHED_MAX: usize = 16;

/// The start or the end of a call, for the history file.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) call: u64,
    /// None at the start.
    pub(crate) completion: Option<Completion>,
    pub(crate) text: String,
}

/// Numbers and records the calls of one client.
#[derive(Debug, Default)]
pub(crate) struct CallLog {
    /// True if a history file is written from [`Entry`]s.
    pub(crate) is_journaled: bool,
    last_id: u64,
    /// The keys of the current operation, each with true if it was written.
    touched: VecDeque<(Bytes, bool)>,
}

impl CallLog {
    /// Returns true if anybody reads the text of calls. Formatting them would take a large part of a run's time.
    pub(crate) fn is_verbose(&self, out: &Outbox<Note>) -> bool {
        self.is_journaled || out.is_filmed()
    }

    pub(super) fn begin_operation(&mut self) {
        self.touched.clear();
    }

    /// Records the start of a call, and returns its id.
    pub(super) fn begin(&mut self, out: &mut Outbox<Note>, call: &Call, tracks_keys: bool) -> u64 {
        let id: u64 = self.begin_any(out, call);
        if !tracks_keys && !out.is_filmed() {
            return id;
        }
        let (kind, keys): (CallKind, Vec<&Key>) = classify(call);
        for key in &keys {
            let entry: (Bytes, bool) = (key.bytes.clone(), kind == CallKind::Write);
            self.touched.retain(|other| *other != entry);
            self.touched.push_back(entry);
        }
        self.touched.drain(..self.touched.len().saturating_sub(TOUCHED_MAX));
        if out.is_filmed() {
            // A commit names no key, but it is the step that writes them.
            let keys: Vec<String> = match call {
                Call::Txn { op: TxnOp::Commit, .. } => {
                    self.touched.iter().filter(|it| it.1).map(|(key, _)| text(key)).collect()
                }
                _ => keys.iter().map(|key| text(&key.bytes)).collect(),
            };
            out.show_keys(id, kind, keys);
        }
        id
    }

    /// The same for a request that bypasses the router.
    pub(super) fn begin_raw(&mut self, out: &mut Outbox<Note>, request: &ClientRequest) -> u64 {
        self.begin_any(out, request)
    }

    fn begin_any(&mut self, out: &mut Outbox<Note>, call: &impl Debug) -> u64 {
        self.last_id += 1;
        // The hash of the trace needs no more than the id, since it covers all frames.
        out.record(Kind::Call, &self.last_id.to_le_bytes(), || format!("{call:?}"));
        self.show(out, self.last_id, None, || terse(call));
        self.last_id
    }

    /// Records the end of a call.
    pub(super) fn end(
        &self,
        out: &mut Outbox<Note>,
        id: u64,
        completion: Completion,
        result: &impl Debug,
    ) {
        let summary: u64 = id << 2 | completion as u64;
        out.record(Kind::Reply, &summary.to_le_bytes(), || format!("{result:?}"));
        self.show(out, id, Some(completion), || terse(result));
    }

    /// Adds the start or the end of a call to the report and the history file.
    pub(crate) fn show(
        &self,
        out: &mut Outbox<Note>,
        call: u64,
        completion: Option<Completion>,
        text: impl FnOnce() -> String,
    ) {
        if !self.is_verbose(out) {
            return;
        }
        let text: String = text();
        match completion {
            None => out.show_call(call, || text.clone()),
            Some(_) => out.show_answer(call, || text.clone()),
        }
        if self.is_journaled {
            out.note(Note::Client(Box::new(Entry { call, completion, text })));
        }
    }

    /// Adds the keys of the current operation to a mistake that names none. A key of another operation, such as one
    /// that a watch has reported, is recognized by its opening quote and first two characters.
    pub(super) fn with_keys(&self, mistake: String) -> String {
        let mut keys: Vec<String> =
            self.touched.iter().map(|(key, _)| format!("{:?}", text(key))).collect();
        keys.sort_unstable();
        keys.dedup();
        let is_named = |key: &String| mistake.contains(key.get(..3).unwrap_or(key));
        match keys.is_empty() || keys.iter().any(is_named) {
            true => mistake,
            false => format!("{mistake}; the operation used the keys {}", keys.join(", ")),
        }
    }
}

fn text(key: &Bytes) -> String {
    String::from_utf8_lossy(key).into_owned()
}

/// What a call does, and the keys that it names.
fn classify(call: &Call) -> (CallKind, Vec<&Key>) {
    let (writes, keys): (bool, Vec<&Key>) = match call {
        Call::ChangeKeyspace(_) | Call::Admin(_) => return (CallKind::Administrative, Vec::new()),
        Call::Get { key } | Call::GetAt { key, .. } | Call::GetReplica { key, .. } => {
            (false, vec![key])
        }
        Call::GetMany(keys) => (false, keys.iter().collect()),
        Call::Write(op) => (true, vec![op.key()]),
        Call::WriteBatch { writes, .. } => (true, writes.iter().map(|write| &write.key).collect()),
        Call::Run { key, op, .. } => (op.is_update(), vec![key]),
        Call::Eventual(subject, _) => match &**subject {
            Subject::Key { key, action: Action::Run(op), .. } => (op.is_update(), vec![key]),
            Subject::Key { key, action, .. } => (matches!(action, Action::Resolve(..)), vec![key]),
            _ => (false, Vec::new()),
        },
        Call::Txn { op, .. } => match op {
            TxnOp::Get { key } | TxnOp::GetForUpdate { key } => (false, vec![key]),
            TxnOp::Put { key, .. } | TxnOp::Delete { key } | TxnOp::Remove { key } => {
                (true, vec![key])
            }
            TxnOp::WriteAll(writes) => (true, writes.iter().map(|write| &write.key).collect()),
            TxnOp::Run { key, ops } => (ops.iter().any(|op| op.is_update()), vec![key]),
            TxnOp::Lock { keys, .. } | TxnOp::Prefetch { keys } => (false, keys.iter().collect()),
            op => (*op == TxnOp::Commit, Vec::new()),
        },
        _ => (false, Vec::new()),
    };
    (if writes { CallKind::Write } else { CallKind::Read }, keys)
}
