//! Publishes the messages of a transaction after its commit, in commit order.
//!
//! The commit releases the transaction's locks, so the next transaction on the same keys could publish first, from any
//! node. A publisher therefore takes a second set of locks before it commits, one for each of its keys, and holds them
//! until its messages are out. Transactions that do not publish, or use other keys, do not wait for these.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_router::{Call, CallId, TxnHandle, TxnOp};
use kv_task::Store as _;
use kv_types::access::Caller;
use kv_types::id::KeyspaceId;
use kv_types::meeting::Message;
use kv_types::op::Key;
use kv_types::planted;

use crate::changes::SYSTEM;
use crate::commands::databases;
use crate::context::Cx;
use crate::error::Result;
use crate::mutants::Mutant;
use crate::state::{Shared, State};
use crate::topics;

/// The wait for a leader of the locks' shard. Its outage must not stop transactions on other shards.
const LEADER_WAIT: Duration = Duration::from_millis(500);

/// The messages of a transaction that is about to commit.
#[must_use]
pub(crate) struct Outbox {
    messages: Vec<Message>,
    locks: Option<TxnHandle>,
}

impl Outbox {
    /// Takes the messages of a transaction that still holds its locks, and waits for earlier publishers.
    pub(crate) async fn reserve(cx: &mut Cx) -> Self {
        let messages: Vec<Message> = std::mem::take(&mut cx.deferred);
        let mut keys: BTreeSet<Key> = std::mem::take(&mut cx.claimed);
        planted!(Mutant::PublishedUnordered, keys.clear());
        // Pub/sub is best effort during an outage, so the transaction commits even without the locks.
        let locks: Option<TxnHandle> = match messages.is_empty() || keys.is_empty() {
            true => None,
            false => Box::pin(lock(cx, &keys)).await.ok(),
        };
        Self { messages, locks }
    }

    /// Sends the messages if the transaction has committed, and lets the next publisher proceed.
    pub(crate) async fn finish(self, shared: &Shared, has_committed: bool) {
        for message in self.messages.into_iter().filter(|_| has_committed) {
            // Each further message would wait for the same outage.
            if topics::publish(shared, message).await.is_err() {
                break;
            }
        }
        if let Some(txn) = self.locks {
            shared.with(|state| {
                let call: CallId = start(state, txn, TxnOp::Rollback);
                state.runner.abandon(call);
            });
        }
    }
}

async fn lock(cx: &Cx, keys: &BTreeSet<Key>) -> Result<TxnHandle> {
    let keyspace: KeyspaceId = databases::keyspace(cx, SYSTEM, true).await?;
    // The hash tag puts all locks on one shard, so they take one request. Nothing is stored under these names.
    let name = |key: &Key| {
        let digest: String = sha1_smol::Sha1::from(&key.bytes).digest().to_string();
        Key { keyspace, bytes: format!("{{publish}}{}", &digest[..4]).into() }
    };
    let keys: Vec<Key> = keys.iter().map(name).collect();
    let txn: TxnHandle = cx.shared.begin_with(cx.txn_options()).await?;
    let call: CallId =
        cx.shared.with(|state| start(state, txn, TxnOp::Lock { keys, wall: state.unix_time }));
    cx.shared.until(|state| state.runner.take(call)).await?;
    Ok(txn)
}

fn start(state: &mut State, txn: TxnHandle, op: TxnOp) -> CallId {
    let call: CallId =
        state.runner.start_as(Call::Txn { txn, op }, state.config.timeout, Caller::Upkeep);
    state.runner.router.limit_leader_wait(state.runner.now, call, LEADER_WAIT);
    call
}
