//! Scans of transactions, and the part of a range that they lock.
//!
//! A scan names a range, but a page may hold only the beginning of it. A lock on the whole range
//! would block writes of keys that the transaction has not read. So only the range of the page is
//! locked:
//!
//! 1. A *probe* reads one page of the newest versions, without a lock or a confirmation. It is only
//!    a hint for the end of the page.
//! 2. The range up to that end is locked, in shared mode and like any other lock.
//! 3. The locked range is read again, with a confirmation. This page is the answer. The next page
//!    begins where the lock ends, or earlier if more rows have come meanwhile.
//!
//! Until the transaction ends, the lock prevents rows from appearing or vanishing in the range (no
//! phantoms). A prepared transaction keeps its ranges in the log, like its keys.
//!
//! # Repetitions
//!
//! A second probe may find another end. So if a scan is repeated while it waits for its lock, it
//! keeps that lock and asks the store nothing. A repetition after the lock was granted may lock a
//! second range; the transaction keeps both until it ends.
//!
//! **What this leaves out:** shrinking a lock when the page turns out to be shorter than the
//! probe's; scans that lock for update.

use kv_types::id::{LogIndex, RequestHandle, ShardId, Timestamp};
use kv_types::machine::Query;
use kv_types::op::{KeyRange, Page, PageLimit};
use kv_types::storage::{Read, StorageRequest};
use kv_types::txn::TxnId;
use kv_types::wire::{ClientReply, Refusal, TxnRequest};

use super::planted::locks_on_rows;
use super::{Transactions, steps};
use crate::locks::Target;
use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::waiting::{ScanStep, Step, TxnPlace};
use crate::observe::Stage;

/// Limit on the probes under way on all shards: each of them reads a page.
const PROBES_MAX: usize = 256;

/// A scan whose end the store is looking for.
#[derive(Debug)]
pub(crate) struct Probe {
    place: TxnPlace,
    range: KeyRange,
    limit: PageLimit,
}

impl Transactions {
    /// Begins a scan. Returns the step if it is known which range to lock.
    pub(super) fn begin_scan(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        place: TxnPlace,
        range: KeyRange,
        limit: PageLimit,
    ) -> Option<ScanStep> {
        if let Some(step) = waiting_scan(core, place, &range, limit) {
            return Some(step);
        }
        if self.probes.len() >= PROBES_MAX {
            core.reply(handle, ClientReply::Refused(Refusal::Overloaded));
            return None;
        }
        let shard = place.shard;
        let (at_least, timestamp) = (LogIndex(0), Timestamp::MAX);
        let query = Query::Scan { range: range.clone(), limit };
        let read = Read { handle, shard, at_least, timestamp, query };
        core.recorder.enter(core.now, handle, Stage::Read);
        core.outbox.push(Output::Store(StorageRequest::Read(read)));
        self.probes.insert(handle, Probe { place, range, limit });
        None
    }

    /// The store has answered a probe. The earlier checks are repeated, because their results may
    /// have changed.
    pub(crate) fn on_probed(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        probe: Probe,
        page: &Page,
    ) {
        let Probe { place, range, limit } = probe;
        let request = TxnRequest::Scan { range: range.clone(), limit };
        if let Err(refusal) = steps::check_txn(core, place, &request) {
            return core.reply(handle, ClientReply::Refused(refusal));
        }
        let step = waiting_scan(core, place, &range, limit)
            .unwrap_or_else(|| ScanStep::up_to_end_of(page, range, limit));
        self.lock_for(core, handle, place, Step::Scan(step));
    }

    /// Notes that a transaction has ended, so that its probes do not bring it back.
    pub(super) fn end_probes(&mut self, core: &mut Core, shard: ShardId, txn: TxnId) {
        let is_of_txn = |probe: &Probe| probe.place.txn == txn && probe.place.shard == shard;
        if self.probes.values().any(is_of_txn)
            && let Some(replica) = core.replicas.get_mut(&shard)
        {
            replica.locking.end_unbegun(txn);
        }
    }
}

/// The waiting step of the transaction, if it is this scan.
fn waiting_scan(
    core: &Core,
    place: TxnPlace,
    range: &KeyRange,
    limit: PageLimit,
) -> Option<ScanStep> {
    let active = core.replicas.get(&place.shard)?.locking.active.get(&place.txn)?;
    let Step::Scan(step) = &active.waiting.as_ref()?.step else { return None };
    (step.asked == *range && step.limit == limit).then(|| step.clone())
}

impl ScanStep {
    /// The step that locks the range of a page.
    fn up_to_end_of(page: &Page, asked: KeyRange, limit: PageLimit) -> Self {
        let until = page.next.clone();
        let end = until.clone().or_else(|| asked.end.clone());
        let range = KeyRange { start: asked.start.clone(), end };
        assert!(!range.is_empty(), "a page that goes on has told something");
        let mut locks = alloc::vec![Target::Range(range)];
        planted!(ScanLocksRowsOnly, locks = locks_on_rows(page));
        Self { asked, limit, until, locks }
    }
}
