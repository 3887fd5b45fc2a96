//! Questions about the outcome of a transaction, which any client may ask that knows its id.
//!
//! The absence of a decision proves nothing: this leader may have been deposed, and the commit may
//! be on its way. So the question itself goes into the anchor's log, as a decision to abort. If the
//! commit came first, its entry has the outcome; if not, no copy of the commit will count. A
//! decision that was forgotten is reported as forgotten.

use kv_types::id::{Epoch, RequestHandle, RequestId, ShardId};
use kv_types::txn::{AbortReason, TxnId};
use kv_types::wire::Refusal;

use super::planted;
use crate::node::shared::Core;
use crate::node::shared::replica::Replica;

/// Answers the question for the outcome of a transaction. The client that asks does not know
/// which answers the transaction's own client has received, so the question acknowledges none
/// of them.
pub(crate) fn settle(
    core: &mut Core,
    handle: RequestHandle,
    anchor: ShardId,
    epoch: Epoch,
    txn: TxnId,
    sequence: u64,
) -> Result<(), Refusal> {
    let request = RequestId { session: txn.session, sequence, acked_below: 0 };
    let count = core.map.as_ref().ok_or(Refusal::NotReady)?.shard_count();
    if anchor == ShardId::META || anchor.0 > count {
        let reason = alloc::format!("{anchor} cannot coordinate transactions");
        return Err(Refusal::InvalidStep { reason });
    }
    core.check_epoch(anchor, epoch)?;
    core.check_session(txn.session)?;
    if !core.replicas.get(&anchor).is_some_and(Replica::is_leader) {
        return Err(core.refusal(anchor));
    }
    planted!(OutcomeWithoutFence, return planted::deny_commit(core, handle, anchor, txn, request));
    core.decide_to_abort(anchor, txn, request, handle, AbortReason::GivenUp)?;
    // A commit that still waits for a lock cannot succeed any more, and its coordinator sends no rollback to a shard
    // that has aborted. While the transaction is active here, its participants keep their locks too.
    core.drop_transaction(anchor, txn, AbortReason::GivenUp);
    Ok(())
}
