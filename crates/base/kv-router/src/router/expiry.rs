//! Steps of a transaction that succeed however many of their keys expire meanwhile.
//!
//! Results must be true at the commit timestamp, so a transaction normally aborts if a value that it has read expires
//! before that. Where keys expire constantly, every retry of a large transaction meets the next expiry. But a locked
//! value can only disappear, at a known time. So a delete needs no such limit: its effect is the same either way, and
//! its result follows from the commit timestamp.

use kv_types::op::Key;
use kv_types::read::{Fetch, Need};
use kv_types::ring;
use kv_types::values::{KeyOp, Op};
use kv_types::wire::TxnRequest;

use super::Router;
use crate::{Answer, TxnHandle};

impl Router {
    pub(super) fn ignore_expiry(&mut self, handle: TxnHandle, ignores: bool) {
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        let earliest: u64 = txn.ignore_expiry(ignores);
        self.end_call(handle, Ok(Answer::Expiry(earliest)));
    }

    /// Takes the next action of [`TxnOp::Remove`](crate::TxnOp::Remove).
    pub(super) fn remove(&mut self, handle: TxnHandle, key: Key) {
        if self.has_main_step(handle) {
            return;
        }
        let Some((_, shard_count)) = self.identify(handle) else { return };
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        if !txn.drafts.keys.contains_key(&key) && !txn.drafts.undrafted.contains(&key) {
            let shard = ring::shard_of(&key, shard_count);
            let fetch: Fetch = txn.drafts.fetch(shard, &key, Need::default());
            return self.send_step(handle, shard, TxnRequest::Fetch(fetch.into()));
        }
        match txn.remove_stored(&key) {
            Some(Ok(end)) => self.end_call(handle, Ok(Answer::Expiry(end))),
            Some(Err(error)) => self.fail(handle, error),
            // The key is absent or already written, or its leader is too old to send drafts.
            None => self.try_out(handle, key, alloc::vec![Op::Key(KeyOp::Delete)]),
        }
    }
}
