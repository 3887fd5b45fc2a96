//! Steps of planted bugs ([`mutants`](kv_types::mutants)); no product runs any of this.

use alloc::vec::Vec;

use kv_types::id::{RequestHandle, RequestId, ShardId};
use kv_types::op::Page;
use kv_types::txn::{AbortReason, TxnId, TxnOutcome};
use kv_types::wire::{Refusal, TxnMessage};

use super::finish;
use crate::locks::Target;
use crate::node::shared::Core;
use crate::node::shared::replies::aborted;

/// `ScanLocksRowsOnly`: the locks on the rows of a page.
pub(crate) fn locks_on_rows(page: &Page) -> Vec<Target> {
    page.rows.iter().map(|row| Target::Key(row.key.clone())).collect()
}

/// `FenceSkipped`: tells a participant of an abort that no entry decides.
pub(super) fn deny_decision(core: &mut Core, anchor: ShardId, participant: ShardId, txn: TxnId) {
    let outcome = TxnOutcome::Aborted;
    let message = TxnMessage::Finish { anchor, participant, txn, outcome };
    finish::tell_shard(core, participant, message, true);
}

/// `OutcomeWithoutFence`: tells a client of an abort that no entry decides, unless the
/// transaction is known to be committed.
pub(super) fn deny_commit(
    core: &mut Core,
    handle: RequestHandle,
    anchor: ShardId,
    txn: TxnId,
    request: RequestId,
) -> Result<(), Refusal> {
    if core.replicas[&anchor].locking.transactions.decided.contains_key(&txn) {
        return core.decide_to_abort(anchor, txn, request, handle, AbortReason::GivenUp);
    }
    core.reply(handle, aborted(AbortReason::GivenUp));
    Ok(())
}

/// `AbortsAlone`: aborts prepared transactions without a question to their anchors.
pub(super) fn abort_alone(core: &mut Core, shard: ShardId, txns: Vec<TxnId>) {
    for txn in txns {
        finish::on_finish(core, None, (ShardId::META, shard), txn, TxnOutcome::Aborted);
    }
}
