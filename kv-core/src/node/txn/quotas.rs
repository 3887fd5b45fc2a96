//! The size limits of keyspaces, for the steps that end a transaction.
//!
//! If an upper bound of its growth fits, a step goes on at once. Otherwise the store tries its writes, and the step is
//! accepted if they fit or add nothing. That happens before the step takes its last locks. A value may change in
//! between, but only by writes that the limit has accepted too.

use kv_types::id::{LogIndex, RequestHandle, Timestamp};
use kv_types::machine::Query;
use kv_types::read::Answer;
use kv_types::storage::{Read, StorageRequest};
use kv_types::txn::Part;
use kv_types::wire::{ClientReply, Refusal, TxnRequest};

use super::{Transactions, steps};
use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::waiting::TxnPlace;
use crate::observe::Stage;

/// Limit on the checks under way on all shards.
const CHECKS_MAX: usize = 256;

/// A step whose writes the store is trying.
#[derive(Debug)]
pub(crate) struct QuotaCheck {
    place: TxnPlace,
    step: TxnRequest,
    bytes: usize,
}

fn part_of(step: &TxnRequest) -> Option<&Part> {
    let (TxnRequest::Prepare { part, .. } | TxnRequest::Commit { part, .. }) = step else {
        return None;
    };
    Some(part)
}

impl Transactions {
    /// Returns the step if no limit is in its way. Otherwise it is answered or continued later.
    pub(super) fn check_quotas(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        place: TxnPlace,
        step: TxnRequest,
    ) -> Option<TxnRequest> {
        let Some(part) = part_of(&step) else { return Some(step) };
        let shard = place.shard;
        let writes = core.writes_near_limits(shard, part);
        if writes.is_empty() {
            return Some(step);
        }
        // The store gets a copy.
        let bytes = 2 * part.size();
        let held_bytes: usize = self.quota_checks.values().map(|check| check.bytes).sum();
        let has_room = self.quota_checks.is_empty()
            || (self.quota_checks.len() < CHECKS_MAX
                && core.pending_bytes.check(held_bytes + bytes).is_ok());
        if !has_room {
            core.reply(handle, ClientReply::Refused(Refusal::Overloaded));
            return None;
        }
        let query = Query::Quotas(writes);
        let read = Read { handle, shard, at_least: LogIndex(0), timestamp: Timestamp::MAX, query };
        core.recorder.enter(core.now, handle, Stage::Read);
        core.outbox.push(Output::Store(StorageRequest::Read(read)));
        self.quota_checks.insert(handle, QuotaCheck { place, step, bytes });
        None
    }

    /// The store has tried the writes. The earlier checks are repeated, because this node may have lost its leadership.
    pub(crate) fn on_quotas_checked(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        QuotaCheck { place, step, .. }: QuotaCheck,
        answer: Answer,
    ) {
        let mut checked = steps::check_txn(core, place, &step);
        if let (Ok(()), Answer::Refused(error)) = (&checked, answer) {
            checked = Err(error.into());
        }
        match checked {
            Ok(()) => self.on_checked_step(core, handle, place, step),
            Err(refusal) => core.reply(handle, ClientReply::Refused(refusal)),
        }
    }
}
