//! Typed operations of a transaction: on its [drafts](crate::drafts), or else at the leader of their key.
//!
//! A deposed leader may hand out old rows, but its grant is of an old term, so no commit with it succeeds. That
//! includes a commit [without writes](super::confirming).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use kv_types::id::{ShardId, Timestamp};
use kv_types::op::{Found, KEY_BYTES_MAX, Key, Value};
use kv_types::read::{Fetch, Fetched, Need, Newest, Run};
use kv_types::ring;
use kv_types::tables::SortedMap;
use kv_types::time::Instant;
use kv_types::txn::{AbortReason, Grant, LockMode};
use kv_types::values::{Datum, KeyOp, Lack, Moment, Op, SetOp, StringOp};
use kv_types::wire::TxnRequest;

use super::{NEVER, Router};
use crate::drafts::Plan;
use crate::job::Goal;
use crate::{Answer, CallError, CallId, TxnHandle};

impl Router {
    /// Takes back all writes of a transaction. Its commit then only shows that its reads were right.
    pub fn forget_writes(&mut self, handle: TxnHandle) {
        self.txns.get_mut(&handle).into_iter().for_each(|txn| txn.forget_writes());
    }

    /// An estimate of the memory of a transaction's drafts and writes.
    pub fn buffered_bytes(&self, handle: TxnHandle) -> usize {
        self.txns.get(&handle).map_or(0, |txn| txn.buffered_bytes())
    }

    /// Makes the next operation of a transaction fetch a new timestamp, so that its TTL does not start in the past.
    pub fn renew_time(&mut self, handle: TxnHandle) {
        self.txns.get_mut(&handle).into_iter().for_each(|txn| txn.drafts.moment = None);
    }

    /// Takes the next action of [`TxnOp::Lock`](crate::TxnOp::Lock).
    pub(super) fn lock_all(&mut self, handle: TxnHandle, keys: &[Key], wall: Duration) {
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        txn.drafts
            .wall
            .get_or_insert_with(|| wall.saturating_sub(self.now.saturating_since(Instant::ZERO)));
        self.follow_plan(handle, keys, false);
    }

    /// Takes the next action of a step that locks several keys.
    pub(super) fn follow_plan(&mut self, handle: TxnHandle, keys: &[Key], is_prefetch: bool) {
        if keys.is_empty() {
            return self.end_call(handle, Ok(Answer::Buffered));
        }
        if self.has_main_step(handle) {
            return;
        }
        self.unlock_if_busy(handle);
        let Some((_, shard_count)) = self.identify(handle) else { return };
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        if txn.drafts.plan.is_none() {
            let mut shards: SortedMap<ShardId, Vec<Key>> = SortedMap::new();
            // A key that is too long fails only if it is used.
            for key in
                BTreeSet::from_iter(keys.iter().filter(|key| key.bytes.len() <= KEY_BYTES_MAX))
            {
                let shard: ShardId = ring::shard_of(key, shard_count);
                let is_done = if is_prefetch {
                    txn.known(key, LockMode::Exclusive).is_some()
                } else {
                    txn.drafts.has_locked(shard, key)
                };
                if !is_done && !txn.drafts.undrafted.contains(key) {
                    shards.entry(shard).or_default().push(key.clone());
                }
            }
            let (shards, is_first) = (Vec::from_iter(shards), txn.shards.is_empty());
            let prefetched = is_prefetch.then(Vec::new);
            txn.drafts.plan =
                Some(Plan { shards, asked: 0, ordered: 0, busy: None, is_first, prefetched });
        }
        let fetches: Vec<(ShardId, Fetch)> =
            txn.drafts.plan.iter_mut().flat_map(Plan::next).collect();
        if fetches.is_empty() {
            return self.end_plan(handle, shard_count);
        }
        if !is_prefetch {
            self.want_moment(handle);
        }
        for (shard, fetch) in fetches {
            self.send_step(handle, shard, TxnRequest::Fetch(fetch.into()));
        }
    }

    /// Ends a step that has locked all its keys.
    fn end_plan(&mut self, handle: TxnHandle, shard_count: u32) {
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        let prefetched = txn.drafts.plan.as_mut().and_then(|plan| plan.prefetched.as_mut());
        // A fetch is never confirmed, but one ordinary read per shard under the same grant confirms all of its keys.
        let mut to_confirm: SortedMap<ShardId, Key> = SortedMap::new();
        for (key, found) in prefetched.map(mem::take).unwrap_or_default() {
            if !txn.defers_confirmation {
                to_confirm.insert(ring::shard_of(&key, shard_count), key.clone());
            }
            txn.see(key, LockMode::Exclusive, found);
        }
        if to_confirm.is_empty() {
            if txn.drafts.plan.take().is_some_and(|plan| plan.is_first) {
                txn.drafts.drop_old_moment(self.now);
            }
            return self.end_call(handle, Ok(Answer::Buffered));
        }
        for (shard, key) in to_confirm {
            self.send_own_step(handle, shard, TxnRequest::Lock { key, mode: LockMode::Exclusive });
        }
    }

    pub(super) fn is_prefetching(&self, handle: TxnHandle) -> bool {
        let plan = self.txns.get(&handle).and_then(|txn| txn.drafts.plan.as_ref());
        plan.is_some_and(|plan| plan.prefetched.is_some())
    }

    /// Gives all locks back if a shard was busy. A late copy of a rollback would free later locks of the same name, so
    /// the transaction gets another one.
    fn unlock_if_busy(&mut self, handle: TxnHandle) {
        let plan = self.txns.get_mut(&handle).and_then(|txn| txn.drafts.plan.as_mut());
        let Some((busy, plan)) = plan.and_then(|plan| Some((plan.busy.take()?, plan))) else {
            return;
        };
        (plan.asked, plan.ordered) = (0, plan.shards.partition_point(|(shard, _)| *shard <= busy));
        plan.prefetched.iter_mut().for_each(Vec::clear);
        self.roll_back(handle);
        if let Some(txn) = self.txns.get_mut(&handle) {
            txn.id = None;
            txn.drafts.unlock();
        }
    }

    pub(super) fn on_busy(&mut self, handle: TxnHandle, shard: ShardId) {
        if let Some(plan) = self.txns.get_mut(&handle).and_then(|txn| txn.drafts.plan.as_mut()) {
            plan.busy = Some(plan.busy.map_or(shard, |other| other.min(shard)));
        }
        self.go_on(handle);
    }

    pub(super) fn on_fetched(
        &mut self,
        (handle, shard, grant): (TxnHandle, ShardId, Grant),
        keys: &[Key],
        fetched: Fetched,
    ) {
        let Some(txn) = self.take_grant(handle, shard, grant) else { return };
        match txn.drafts.plan.as_mut().and_then(|plan| plan.prefetched.as_mut()) {
            Some(prefetched) => {
                let heads = keys.iter().zip(fetched.heads);
                prefetched
                    .extend(heads.filter_map(|(key, head)| Some((key.clone(), plain_read(head)?))));
            }
            None => txn.drafts.add(shard, keys, fetched),
        }
        self.go_on(handle);
    }

    /// Asks for a moment, unless the transaction has one.
    pub(super) fn want_moment(&mut self, handle: TxnHandle) {
        if self.txns.get(&handle).is_some_and(|txn| txn.drafts.moment.is_none()) {
            let id: CallId = self.add_job(Goal::Moment(handle), NEVER);
            self.txns.get_mut(&handle).into_iter().for_each(|txn| _ = txn.steps.insert(id));
            self.advance(id);
        }
    }

    pub(super) fn on_moment(&mut self, id: CallId, handle: TxnHandle, at: Timestamp) {
        self.remove_job(id);
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        txn.steps.remove(&id);
        let moment: Moment = match txn.drafts.wall {
            Some(wall) => Moment::new(at, wall + self.now.saturating_since(Instant::ZERO)),
            None => Moment { at, lag_ms: txn.lag_ms },
        };
        txn.drafts.moment = Some((moment, self.now));
        self.go_on(handle);
    }

    /// Takes the next action of [`TxnOp::Run`](crate::TxnOp::Run).
    pub(super) fn try_out(&mut self, handle: TxnHandle, key: Key, ops: Vec<Op>) {
        if self.has_main_step(handle) {
            return;
        }
        let Some((_, shard_count)) = self.identify(handle) else { return };
        let shard: ShardId = ring::shard_of(&key, shard_count);
        let Some(mut ops) = self.with_default_ttl(handle, shard, &key, ops) else { return };
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        if !txn.is_drafted(&key) {
            let run: Run = txn.run_of(key, ops);
            return self.send_step(handle, shard, TxnRequest::Run(run.into()));
        }
        if !txn.is_time_stopped {
            txn.drafts.drop_old_moment(self.now);
        }
        // The key is locked against all others anyway, and one that is only read stays out of the commit's writes.
        ops.retain(|op| *op != Op::Key(KeyOp::Claim));
        let ops: Vec<Op> = txn.behind_plain_write(&key, ops);
        txn.drafts.pick_seed = matches!(ops[..], [Op::Set(SetOp::Random(_))]).then(|| {
            txn.drafts.pick_seed.unwrap_or_else(|| self.rng.below(1 << Timestamp::COUNTER_BITS))
        });
        let node: Option<u64> = match txn.try_draft(&key, &ops) {
            Some(Ok(trial)) => {
                txn.drafts.pick_seed = None;
                return match txn.keep(key, ops, trial) {
                    Ok(done) => self.end_call(handle, Ok(Answer::Done(done.into()))),
                    Err(error) => self.fail(handle, error),
                };
            }
            // Only an expiry changes a locked value, and the transaction has seen it before that.
            Some(Err(Lack::Misfit(_))) => {
                return self.fail(handle, CallError::Aborted(AbortReason::GivenUp));
            }
            Some(Err(Lack::Row(node))) => Some(node),
            None if txn.drafts.keys.contains_key(&key) => return self.want_moment(handle),
            None => None,
        };
        let is_behind: bool = txn.drafts.keys.get(&key).is_none_or(|it| it.is_stored_value());
        let earlier = txn.script(&key).filter(|_| is_behind).into_iter().flat_map(|it| &it.steps);
        let all = earlier.map(|(_, op)| op).chain(&ops);
        // Most strings have no rows, and their operations may be large. Only a chunked one can lack a row.
        let needs_rows = |op: &&Op| match op {
            Op::Key(_) | Op::String(StringOp::Set(..)) => false,
            Op::String(_) => node.is_some(),
            Op::List(_) | Op::Set(_) | Op::Sorted(_) | Op::Hash(_) | Op::Stream(_) => true,
        };
        let ops: Vec<Op> = all.filter(needs_rows).cloned().collect();
        let moment: Moment = txn.drafts.seeded(txn.drafts.moment().unwrap_or_default());
        let need = Need { ops, moment, node };
        let fetch: Fetch = txn.drafts.fetch(shard, &key, need);
        self.want_moment(handle);
        self.send_step(handle, shard, TxnRequest::Fetch(fetch.into()));
    }

    /// Returns whether a transaction has the bytes of the strings that it has updated and that `are_needed`. A draft of
    /// a chunked one has only those that were touched, so it asks the leader for the next one that is missing.
    pub(super) fn knows_strings(
        &mut self,
        handle: TxnHandle,
        are_needed: impl Fn(&Key) -> bool,
    ) -> bool {
        let Some(txn) = self.txns.get(&handle) else { return false };
        let Some(key) = txn.chunked.iter().find(|key| are_needed(key)) else { return true };
        planted!(OwnChunksUnread, return true);
        let run: Run = txn.run_of(key.clone(), alloc::vec![Op::String(StringOp::Get)]);
        if !self.has_main_step(handle)
            && let Some((_, shard_count)) = self.identify(handle)
        {
            let shard: ShardId = ring::shard_of(&run.key, shard_count);
            self.send_own_step(handle, shard, TxnRequest::Run(run.into()));
        }
        false
    }
}

/// What a get finds in the stored row of a key; none if that depends on the time, on further rows or on the type.
fn plain_read((version, datum): Newest) -> Option<Option<Found>> {
    match datum {
        None => Some(None),
        Some(Datum::String(string)) => Some(Some(Found { version, value: Value::String(string) })),
        Some(Datum::Record(_)) => None,
    }
}
