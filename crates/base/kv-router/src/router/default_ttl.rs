//! The default TTL of a value that a transaction creates and then looks at.
//!
//! Apply gives a new value its default at the commit. An operation before that would find no TTL, and so behave
//! differently in a transaction than alone. The coordinator therefore applies the default first. It becomes a step of
//! the script, so the result and the commit agree even if the setting changes in between.

use alloc::vec::Vec;

use kv_types::id::{KeyspaceId, ShardId};
use kv_types::op::Key;
use kv_types::read::Run;
use kv_types::values::{KeyOp, Op, Script, When};
use kv_types::wire::TxnRequest;

use super::Router;
use crate::TxnHandle;

/// Returns whether the TTL of the key matters to an operation. Only the last one of a step has a result.
fn observes_ttl(op: &Op, is_last: bool) -> bool {
    if let Op::Key(KeyOp::Expire(_, when)) = op {
        return *when != When::Always;
    }
    is_last && matches!(op, Op::Key(KeyOp::Ttl | KeyOp::ExpiresAt | KeyOp::Persist))
}

impl Router {
    /// The operations, with the default TTL applied before those that observe it. None if the leader has to be asked
    /// for the default first, which happens once for each keyspace of a transaction.
    pub(super) fn with_default_ttl(
        &mut self,
        handle: TxnHandle,
        shard: ShardId,
        key: &Key,
        mut ops: Vec<Op>,
    ) -> Option<Vec<Op>> {
        planted!(DefaultTtlHidden, return Some(ops));
        if key.keyspace == KeyspaceId::DEFAULT {
            return Some(ops);
        }
        let txn = self.txns.get(&handle)?;
        // From the back, so that an insertion moves no operation that is still to be looked at.
        let count = ops.len();
        for at in (0..count).rev() {
            if !observes_ttl(&ops[at], at + 1 == count) {
                continue;
            }
            if !txn.may_have_created(key) && !ops[..at].iter().any(Op::may_create) {
                break;
            }
            match txn.default_ttls.get(&key.keyspace) {
                Some(Some(ms)) => ops.insert(at, Op::Key(KeyOp::ApplyDefaultTtl(*ms))),
                Some(None) => break,
                None => {
                    // The key is written anyway, and a shared lock would have to be upgraded.
                    let ops = [KeyOp::Claim, KeyOp::DefaultTtl].map(Op::Key).into();
                    let run =
                        Run { key: key.clone(), earlier: Script::default(), ops, moment: None };
                    self.send_own_step(handle, shard, TxnRequest::Run(run.into()));
                    return None;
                }
            }
        }
        Some(ops)
    }
}
