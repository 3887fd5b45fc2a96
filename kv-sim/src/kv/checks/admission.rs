//! Check of admission: a node refuses late requests, and background work while it is busy.
//!
//! The check knows what each request is owed before the node sees it, and judges the answer:
//!
//! - A request is refused as too late exactly if it has waited for longer than it had time.
//! - Background work is refused while more than half of the budget for writes is taken.
//! - A write is not applied if all of its attempts were to be refused.
//!
//! # What this leaves out
//!
//! Refusals for load at a node that was not busy: earlier requests of the same step, or a store that is
//! behind, are good reasons for them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kv_core::node::{Arrival, Budget};
use kv_types::id::{RequestHandle, SessionId};
use kv_types::machine::Command;
use kv_types::storage::Entry;
use kv_types::wire::{ClientReply, ClientRequest, Priority, Refusal};

use crate::engine::{Check, ProcessId};

const NAME: &str = "admission";

/// The decision that a request is owed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Owed {
    Admitted,
    TooLate,
    Busy,
}

/// The check of a run, which the system and its servers share.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Admission(Arc<Mutex<Ledger>>);

#[derive(Debug, Default)]
struct Ledger {
    pending_bytes_max: usize,
    /// Requests without an answer.
    open: BTreeMap<(ProcessId, RequestHandle), Owed>,
    /// Writes by session and sequence; true if some attempt was to be admitted.
    may_run: BTreeMap<(SessionId, u64), bool>,
    answer_count: u64,
    late_count: u64,
    busy_count: u64,
    first_mistake: Option<String>,
}

impl Admission {
    /// The check of servers with this budget for writes.
    pub(in crate::kv) fn new(pending_bytes_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Ledger { pending_bytes_max, ..Ledger::default() })))
    }

    /// Notes the requests of a step, before which the node has `budget` left.
    pub(in crate::kv) fn on_arrivals(
        &self,
        server: ProcessId,
        arrivals: &[Arrival],
        budget: Budget,
    ) {
        let mut ledger = self.ledger();
        let is_busy: bool = budget.request_bytes < ledger.pending_bytes_max / 2;
        for arrival in arrivals {
            let Arrival::Request { handle, body, context, waited } = arrival else { continue };
            let owed = if context.time_left.is_some_and(|left| *waited > left) {
                Owed::TooLate
            } else if is_busy && context.priority == Priority::Background {
                Owed::Busy
            } else {
                Owed::Admitted
            };
            ledger.open.insert((server, *handle), owed);
            if let ClientRequest::Write { request, .. } = body {
                let write = (request.session, request.sequence);
                *ledger.may_run.entry(write).or_default() |= owed == Owed::Admitted;
            }
        }
    }

    /// Judges an answer.
    pub(in crate::kv) fn on_reply(
        &self,
        server: ProcessId,
        handle: RequestHandle,
        reply: &ClientReply,
    ) {
        let mut ledger = self.ledger();
        let Some(owed) = ledger.open.remove(&(server, handle)) else { return };
        let given = match reply {
            ClientReply::Refused(Refusal::Other { code: Refusal::TOO_LATE, .. }) => Owed::TooLate,
            ClientReply::Refused(Refusal::Overloaded) if owed == Owed::Busy => Owed::Busy,
            _ => Owed::Admitted,
        };
        ledger.answer_count += 1;
        ledger.late_count += u64::from(given == Owed::TooLate);
        ledger.busy_count += u64::from(given == Owed::Busy);
        if given != owed {
            let mistake =
                format!("{server} should have responded with {owed:?}, but sent {reply:?}");
            ledger.first_mistake.get_or_insert(mistake);
        }
    }

    /// Judges entries that a replica applies.
    pub(in crate::kv) fn on_applied(&self, entries: &[Entry]) {
        let mut ledger = self.ledger();
        for entry in entries {
            if let Ok(Command::Write { request, .. }) = Command::decode(&entry.payload)
                && ledger.may_run.get(&(request.session, request.sequence)) == Some(&false)
            {
                let mistake =
                    format!("write {request} was applied although it should have been rejected");
                ledger.first_mistake.get_or_insert(mistake);
            }
        }
    }

    /// The verdict. A run without both kinds of refusal proves nothing.
    pub(in crate::kv) fn judge(&self) -> Check {
        let Ledger { answer_count, late_count, busy_count, first_mistake, .. } = &*self.ledger();
        let counts = format!(
            "of {answer_count} requests, {late_count} were rejected as expired and {busy_count} as background work"
        );
        let advice = "pause servers for longer than `workload.operation_timeout_ms`, and lower \
                      `cluster.pending_bytes_max`";
        match first_mistake {
            Some(mistake) => Check::fail(NAME, mistake.clone()),
            None if *late_count == 0 || *busy_count == 0 => {
                Check::invalid(NAME, format!("too few: {advice}: {counts}"))
            }
            None => Check::pass(NAME, counts),
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
