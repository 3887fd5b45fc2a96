//! The check of a transaction against [unique indexes](kv_types::index), before its commit begins.
//!
//! 1. The coordinator learns the values that its writes leave. Those of hashes it must ask for.
//! 2. It locks the claim of each value, so that no other transaction is between its lookup and its commit.
//! 3. It asks all shards for the holders of the values. Keys that it writes itself do not count. The connection
//!    [combines](kv_types::wire::ReadBatcher) the probes for the shards of one node.
//!
//! Each stage sends requests and returns; the last answer lets the call go on. A shard has one waiting step for each
//! transaction, so it gets one at a time, and a step covers many keys where it can.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use kv_types::id::ShardId;
use kv_types::index::{self, Index, Schema, Select, Selection, Shape, Source};
use kv_types::op::{Key, Page};
use kv_types::read::{Fetch, Need, Run};
use kv_types::ring;
use kv_types::tables::SortedMap;
use kv_types::txn::{AbortReason, LockMode};
use kv_types::values::{Done, HashOp, KeyOp, Op, Output, StringOp};
use kv_types::wire::TxnRequest;

use super::Router;
use crate::job::{Goal, Probe};
use crate::transaction::Claims;
use crate::{CallError, CallId, TxnHandle};

/// The time for the holders. The read waits for prepared transactions, which may wait for this one's locks, and the
/// search for deadlocks does not see that.
const PROBE_TIME_MAX: Duration = Duration::from_millis(1_500);
/// The most claims or hashes in one step.
const STEP_KEYS_MAX: usize = 1_000;

fn take_last<T>(items: &mut Vec<T>, count: usize) -> Vec<T> {
    items.split_off(items.len().saturating_sub(count))
}

impl Router {
    /// Takes a schema, unless it is an old one.
    pub(super) fn learn_schema(&mut self, schema: Arc<Schema>) {
        if schema.version > self.schema.version {
            self.schema = schema;
            self.streaks.clear();
        }
    }

    /// Returns whether the commit may begin. If not, requests are under way, or the transaction has failed.
    pub(super) fn has_checked(&mut self, handle: TxnHandle, shard_count: u32) -> bool {
        let schema: Arc<Schema> = Arc::clone(&self.schema);
        let is_waiting: bool = schema.version > 0 && self.has_main_step(handle);
        if is_waiting || !self.has_claims(handle, &schema, shard_count) {
            return false;
        }
        let Some(txn) = self.txns.get_mut(&handle) else { return false };
        let Some(Claims { values, unlocked, duplicate }) = txn.claims.as_deref_mut() else {
            // A put without an indexed value needs no transaction.
            return !self.withdraw_prediction(handle);
        };
        unlocked.retain(|_, keys| !keys.is_empty());
        values.retain(|(_, values)| !values.is_empty());
        // A probe proves nothing unless it begins after the claim is locked.
        let mut locks_next = !unlocked.is_empty();
        planted!(ProbeBeforeClaim, locks_next &= values.is_empty());
        if locks_next {
            let locks: Vec<(ShardId, Vec<Key>)> = unlocked
                .iter_mut()
                .map(|(shard, keys)| (*shard, take_last(keys, STEP_KEYS_MAX)))
                .collect();
            for (shard, keys) in locks {
                self.lock_claims(handle, shard, keys);
            }
        } else if !values.is_empty() {
            // One request per index and shard at a time: more would spend their time limit waiting for each other.
            let probes: Vec<(Index, Vec<Bytes>)> = values
                .iter_mut()
                .map(|(index, values)| (index.clone(), take_last(values, Selection::HOLDERS_MAX)))
                .collect();
            for (index, values) in probes {
                self.probe(handle, &index, values, shard_count);
            }
        } else if let Some(error) = duplicate.take() {
            // Only now is it known that the index still exists.
            self.fail(handle, error.into());
        } else {
            return true;
        }
        false
    }

    fn lock_claims(&mut self, handle: TxnHandle, shard: ShardId, keys: Vec<Key>) {
        let mode = LockMode::Exclusive;
        if let [key] = &keys[..] {
            return self.send_own_step(handle, shard, TxnRequest::Lock { key: key.clone(), mode });
        }
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        // As reads of the transaction, the claims are verified at its prepare and stay locked until its commit.
        for key in &keys {
            txn.see(key.clone(), mode, None);
        }
        let fetch = Fetch { keys, need: None, waits: true };
        self.send_own_step(handle, shard, TxnRequest::Fetch(fetch.into()));
    }

    /// Finds the values that a transaction must claim under a schema. Returns false while it waits for some.
    fn has_claims(&mut self, handle: TxnHandle, schema: &Schema, shard_count: u32) -> bool {
        if self.txns.get(&handle).is_none_or(|txn| txn.checked == schema.check_mark()) {
            return true;
        }
        let mut claims = Claims::default();
        for index in schema.enforced() {
            // A rebuild has two of them.
            if claims.values.iter().any(|(other, _)| other.shape == index.shape) {
                continue;
            }
            let Some(own) = self.own_values(handle, &index.shape, shard_count) else {
                return false;
            };
            let mut values: BTreeSet<Bytes> = BTreeSet::new();
            for value in own.into_values().filter(|value| !index::has_null(value)) {
                let claim: Key = index.shape.claim(&value);
                if values.insert(value) {
                    claims
                        .unlocked
                        .entry(ring::shard_of(&claim, shard_count))
                        .or_default()
                        .push(claim);
                } else {
                    planted!(OwnDuplicateIgnored, continue);
                    claims.duplicate = Some(index.duplicate());
                }
            }
            claims
                .values
                .extend((!values.is_empty()).then(|| (index.clone(), Vec::from_iter(values))));
        }
        planted!(ValueNotClaimed, claims.unlocked.clear());
        if let Some(txn) = self.txns.get_mut(&handle) {
            (txn.checked, txn.claims) =
                (schema.check_mark(), (!claims.values.is_empty()).then(|| claims.into()));
        }
        true
    }

    /// The values of the keys that a transaction has written under an index. None while it asks for fields.
    pub(super) fn own_values(
        &mut self,
        handle: TxnHandle,
        shape: &Shape,
        shard_count: u32,
    ) -> Option<BTreeMap<Key, Bytes>> {
        if !self.knows_strings(handle, |key| shape.source == Source::Paths && shape.covers(key))
            || !self.has_drafted_fields(handle, shape, shard_count)
        {
            return None;
        }
        let txn = self.txns.get(&handle)?;
        let mut questions: SortedMap<ShardId, Run> = SortedMap::new();
        for (key, name) in txn.unknown_fields(shape) {
            // One field at a time, because four large ones exceed the limit of a result.
            let run =
                || txn.run_of(key.clone(), alloc::vec![Op::Hash(HashOp::Get(alloc::vec![name]))]);
            questions.entry(ring::shard_of(key, shard_count)).or_insert_with(run);
        }
        if questions.is_empty() {
            return Some(txn.own_values(shape));
        }
        for (shard, run) in questions {
            self.send_own_step(handle, shard, TxnRequest::Run(run.into()));
        }
        None
    }

    /// Reads unknown fields from [drafts](crate::drafts) if asking for each would take several rounds. Returns false
    /// while it waits for drafts or for a timestamp.
    fn has_drafted_fields(&mut self, handle: TxnHandle, shape: &Shape, shard_count: u32) -> bool {
        let Some(txn) = self.txns.get_mut(&handle) else { return false };
        let mut unknown: SortedMap<ShardId, Vec<Key>> = SortedMap::new();
        for (key, _) in
            txn.unknown_fields(shape).filter(|(key, _)| !txn.drafts.undrafted.contains(key))
        {
            unknown.entry(ring::shard_of(key, shard_count)).or_default().push(key.clone());
        }
        if unknown.values().all(|keys| keys.len() == 1) {
            return true;
        }
        let fetch_missing = |(shard, keys): (&ShardId, &Vec<Key>)| {
            let missing = keys.iter().filter(|key| !txn.drafts.keys.contains_key(key));
            let keys: Vec<Key> = missing.take(STEP_KEYS_MAX).cloned().collect();
            // With a need, the response has the first head however large it is, so every round makes progress.
            (!keys.is_empty())
                .then(|| (*shard, Fetch { keys, need: Some(Need::default()), waits: true }))
        };
        let fetches: Vec<(ShardId, Fetch)> = unknown.iter().filter_map(fetch_missing).collect();
        if !txn.is_time_stopped {
            txn.drafts.drop_old_moment(self.now);
        }
        if fetches.is_empty() && txn.drafts.moment.is_some() {
            unknown.values().flatten().for_each(|key| txn.read_drafted_fields(key, shape));
            return true;
        }
        self.want_moment(handle);
        for (shard, fetch) in fetches {
            self.send_own_step(handle, shard, TxnRequest::Fetch(fetch.into()));
        }
        false
    }

    pub(super) fn send_own_step(&mut self, handle: TxnHandle, shard: ShardId, request: TxnRequest) {
        self.txns.get_mut(&handle).into_iter().for_each(|txn| txn.asks_for_itself = true);
        self.send_step(handle, shard, request);
    }

    /// Takes the answer about a field, a chunked string or a default TTL.
    pub(super) fn on_field(&mut self, handle: TxnHandle, run: Run, done: Done) {
        if let (Some(txn), [_, Op::Key(KeyOp::DefaultTtl)]) =
            (self.txns.get_mut(&handle), &run.ops[..])
        {
            let ms =
                if let Ok(Output::Int(ms)) = done.result { Some(ms.unsigned_abs()) } else { None };
            txn.default_ttls.insert(run.key.keyspace, ms);
            return self.go_on(handle);
        }
        if let (Some(txn), [Op::String(StringOp::Get)]) = (self.txns.get_mut(&handle), &run.ops[..])
        {
            match done.result {
                Ok(Output::Bytes(string)) => txn.fill_in(run.key, Some(string)),
                Ok(_) => txn.fill_in(run.key, None),
                Err(error) => return self.fail(handle, error.into()),
            }
            return self.go_on(handle);
        }
        let (Some(txn), Some(Op::Hash(HashOp::Get(names)))) =
            (self.txns.get_mut(&handle), run.ops.last())
        else {
            return self.go_on(handle);
        };
        let values: Vec<Option<Bytes>> = match done.result {
            Ok(Output::Values(values)) if values.len() == names.len() => values,
            Ok(_) => alloc::vec![None; names.len()],
            Err(error) => return self.fail(handle, error.into()),
        };
        txn.fields.entry(run.key).or_default().extend(names.iter().cloned().zip(values));
        self.go_on(handle);
    }

    /// Lets the call of a transaction go on if all its requests are answered.
    pub(super) fn go_on(&mut self, handle: TxnHandle) {
        if !self.has_main_step(handle)
            && let Some(txn) = self.txns.get_mut(&handle)
            && let Some(call) = txn.call
        {
            txn.asks_for_itself = false;
            self.watch(handle);
            self.advance(call);
        }
    }

    /// Asks all shards for the holders of values.
    fn probe(&mut self, handle: TxnHandle, index: &Index, values: Vec<Bytes>, shard_count: u32) {
        let what = Selection::Holders { values, version: self.schema.version };
        let select: Box<Select> =
            Select { shape: Arc::clone(&index.shape), at: None, what, program: None }.into();
        for shard in (1..=shard_count).map(ShardId) {
            let probe =
                Probe { handle, shard, select: select.clone(), duplicate: index.duplicate() };
            let id: CallId = self.add_job(Goal::Probe(probe), self.now + PROBE_TIME_MAX);
            self.txns.get_mut(&handle).into_iter().for_each(|txn| _ = txn.steps.insert(id));
            self.advance(id);
        }
    }

    /// Takes the holders that a shard has, or the reason for which it names none.
    pub(super) fn on_probed(&mut self, id: CallId, result: Result<Page, AbortReason>) {
        let Some(Goal::Probe(Probe { handle, duplicate, .. })) =
            self.remove_job(id).map(|job| job.goal)
        else {
            return;
        };
        let Some(txn) = self.txns.get_mut(&handle) else { return };
        txn.steps.remove(&id);
        match result {
            Ok(page) if page.rows.is_empty() => self.go_on(handle),
            Ok(page) if page.rows.iter().all(|row| txn.has_written(&row.key)) => {
                // A put that keeps its value needs no transaction.
                if !self.withdraw_prediction(handle) {
                    self.go_on(handle);
                }
            }
            Ok(_) => self.fail(handle, duplicate.into()),
            Err(reason) => self.fail(handle, CallError::Aborted(reason)),
        }
    }

    /// A node has a newer schema than the one that a job has checked.
    pub(super) fn on_unchecked(&mut self, id: CallId, schema: Arc<Schema>) {
        self.learn_schema(schema);
        match self.jobs.get(&id).map(|job| &job.goal) {
            Some(Goal::User(_)) => self.rerun(id),
            // Other shards may have prepared, and take no further locks then.
            Some(Goal::Step(step)) => {
                self.fail(step.handle, CallError::Aborted(AbortReason::GivenUp))
            }
            // The check begins anew.
            Some(Goal::Probe(_)) => self.on_probed(id, Ok(Page::default())),
            _ => {}
        }
    }
}
