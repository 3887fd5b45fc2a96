//! The end of a transaction that writes nothing: one confirmation per shard, and no log entry.
//!
//! After the last read, each shard checks that the transaction still has its grant there, and then that its leader
//! still leads. So all locks were held at one instant, after the last read. Every writer has its locks before it gets
//! its timestamp, so the reads equal a snapshot at that instant.
//!
//! This also validates reads that a deposed leader may have answered, those of drafts and of a transaction that
//! [defers](crate::TxnOptions::defers_confirmation) its confirmations. A logged commit does the same, because no
//! prepare or decision succeeds with a grant of an old term. An error can follow from such reads too, so it is withheld
//! while the transaction ends without its writes.

use alloc::vec::Vec;

use kv_types::id::ShardId;
use kv_types::txn::AbortReason;
use kv_types::values::ErrorKind;
use kv_types::wire::{Refusal, TxnRequest};

use super::Router;
use crate::transaction::{Phase, Transaction};
use crate::{Answer, CallError, TxnHandle};

impl Router {
    /// Ends a transaction without its writes. Its call gets `result` if the reads turn out to be valid.
    pub(super) fn discard(&mut self, handle: TxnHandle, result: Result<Answer, CallError>) {
        self.drop_steps(handle);
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        txn.forget_writes();
        (txn.claims, txn.scan) = (None, None);
        txn.withheld = Some(result);
        planted!(ErrorUnconfirmed, return self.end_unlogged(handle));
        self.watch(handle);
        self.commit(handle);
    }

    /// Begins to commit a transaction without a log entry, if that is possible. Returns whether it is.
    pub(super) fn commits_unlogged(&mut self, handle: TxnHandle, shard_count: u32) -> bool {
        let Some(txn) = self.txns.get_mut(&handle) else { return false };
        if txn.has_writes() {
            return false;
        }
        if txn.has_only_read_drafts() {
            // The reads are those of the last moment, unless one of them has seen a value that is gone by then.
            if txn.has_seen_expired(txn.drafts.moment()) {
                self.fail(handle, CallError::Aborted(AbortReason::GivenUp));
                return true;
            }
            txn.until = None;
        }
        // Locks do not stop expiry, so only a commit timestamp shows that the values still existed together.
        if txn.until.is_some() {
            return false;
        }
        txn.phase = Phase::Confirming;
        let mut shards: Vec<ShardId> = txn.parts(shard_count).keys().copied().collect();
        planted!(DraftsUnconfirmed, shards.retain(|_| txn.drafts.wall.is_none()));
        planted!(ReadOnlyCommitUnconfirmed, shards.clear());
        planted!(OneShardConfirmed, shards.truncate(1));
        for shard in shards {
            self.send_step(handle, shard, TxnRequest::Confirm);
        }
        self.end_if_confirmed(handle);
        true
    }

    pub(super) fn end_if_confirmed(&mut self, handle: TxnHandle) {
        if !self.has_main_step(handle) {
            self.end_unlogged(handle);
        }
    }

    /// Releases the locks, and answers the call.
    pub(super) fn end_unlogged(&mut self, handle: TxnHandle) {
        self.roll_back(handle);
        self.end_call(handle, Ok(Answer::Committed { commit_ts: None }));
        self.end(handle);
    }
}

/// Returns whether an error must be withheld until the reads of its transaction are confirmed.
pub(super) fn depends_on_unconfirmed_reads(txn: &Transaction, error: &CallError) -> bool {
    let is_reading = txn.phase == Phase::Open && txn.call.is_some() && txn.withheld.is_none();
    if !txn.defers_confirmation || !is_reading {
        return false;
    }
    // Once the commit has begun, only a duplicate is a result. Other refusals concern permissions and disk space.
    if txn.claims.is_some() {
        let duplicate = ErrorKind::Duplicate as u16;
        return matches!(error, CallError::Refused(Refusal::Other { code, .. }) if *code == duplicate);
    }
    matches!(error, CallError::Refused(_) | CallError::TxnTooLarge { .. })
}

/// The result of a call, given that of the commit which has confirmed its reads or failed to.
pub(super) fn released(
    withheld: Option<Result<Answer, CallError>>,
    commit: Result<Answer, CallError>,
) -> Result<Answer, CallError> {
    match (withheld, commit) {
        (Some(result), Ok(_)) => result,
        // That commit had no writes, so nothing is in doubt but the reads.
        (Some(_), Err(CallError::UnknownOutcome { .. })) => {
            Err(CallError::Unavailable { last: None })
        }
        (_, commit) => commit,
    }
}
