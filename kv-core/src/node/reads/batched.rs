//! Batched reads: the strings of many keys, of any shards that this node leads, in one request.
//!
//! A batch follows the [rules of single reads](super::at_leader), but all of its keys share one confirmation, one
//! request to the store and one reply. It never waits for anything that concerns only some of its keys: a write that is
//! on its way, a prepared transaction, another leader, or a shard that is much slower than the others. Such keys are
//! *skipped*, and the client reads them alone.

use alloc::vec::Vec;
use core::mem;

use crate::id::{LogIndex, RequestHandle, ShardId, Timestamp};
use crate::machine::{Answer, Query};
use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::batches::{BatchQuery, Readiness, WaitingBatch};
use crate::observe::Stage;
use crate::op::Key;
use crate::read::{Lookup, Lookups, ReadTime};
use crate::storage::{Read, StorageRequest};
use crate::tables::SerialMap;
use crate::wire::ClientReply;

/// The batches that the store is working on.
#[derive(Debug, Default)]
pub(crate) struct BatchedReads {
    pub(crate) served: SerialMap<RequestHandle, ServedBatch>,
}

#[derive(Debug)]
pub(crate) struct ServedBatch {
    keys: Vec<Key>,
    /// The places of the keys that are read because of a lease, with their shards.
    by_lease: Vec<(usize, ShardId)>,
}

impl BatchedReads {
    /// Hands the batches that are ready to the store.
    pub(crate) fn serve(&mut self, core: &mut Core) {
        let mut batches: Vec<WaitingBatch> = mem::take(&mut core.batches);
        batches.retain_mut(|batch| {
            let is_ready: bool = is_ready(core, batch);
            if is_ready {
                self.read(core, batch);
            }
            !is_ready
        });
        core.batches = batches;
    }

    fn read(&mut self, core: &mut Core, batch: &mut WaitingBatch) {
        let (handle, at): (RequestHandle, Timestamp) = (batch.handle, batch.at);
        let states: Vec<Readiness> =
            batch.shards.iter().map(|wait| core.readiness(wait, batch.round)).collect();
        let mut by_lease: Vec<(usize, ShardId)> = Vec::new();
        let mut gets: Vec<Option<(ShardId, LogIndex, Key)>> = Vec::with_capacity(batch.keys.len());
        for (key, place) in batch.keys.iter().zip(&batch.places) {
            let get = place.and_then(|place| {
                let Readiness::Ready { is_by_lease } = states[place] else { return None };
                let wait = &batch.shards[place];
                let is_in_doubt: bool = core.replicas[&wait.shard].locking.is_in_doubt(key, at);
                by_lease.extend(is_by_lease.then_some((gets.len(), wait.shard)));
                (!is_in_doubt || planted!(BatchPassesPrepared))
                    .then(|| (wait.shard, wait.index, key.clone()))
            });
            gets.push(get);
        }
        let Some(&(shard, at_least, _)) = gets.iter().flatten().next() else {
            return reply(core, handle, Lookups { at, results: Vec::new() });
        };
        core.recorder.enter(core.now, handle, Stage::Read);
        self.served.insert(handle, ServedBatch { keys: mem::take(&mut batch.keys), by_lease });
        let read = Read { handle, shard, at_least, timestamp: at, query: Query::Gets(gets) };
        core.outbox.push(Output::Store(StorageRequest::Read(read)));
    }
}

impl ServedBatch {
    /// Takes the answer of the store.
    pub(crate) fn on_read(self, core: &mut Core, handle: RequestHandle, answer: Answer) {
        let Answer::Lookups(mut lookups) = answer else {
            // Something expires. Skipping those keys would make every read of a cache take two round trips.
            return core.restart_batch(BatchQuery {
                handle,
                keys: self.keys,
                time: ReadTime::Fresh,
            });
        };
        for (place, _) in self.by_lease.into_iter().filter(|(_, shard)| !core.has_lease(*shard)) {
            lookups.results[place] = Lookup::Skipped;
        }
        reply(core, handle, lookups);
    }
}

/// Returns whether no shard is left for which the batch should wait.
fn is_ready(core: &Core, batch: &mut WaitingBatch) -> bool {
    let WaitingBatch { shards, round, ready_count, since, first_ready_at, .. } = batch;
    let states = || shards.iter().map(|wait| core.readiness(wait, *round));
    let rest = shards[*ready_count..].iter();
    *ready_count += rest.take_while(|it| core.readiness(it, *round) != Readiness::Waiting).count();
    // A shard that has lost its quorum leads until its election timeout, and must not hold up the others for so long.
    let patience = core.config.timings.heartbeat / 2;
    if core.now >= *since + patience && states().any(|it| matches!(it, Readiness::Ready { .. })) {
        first_ready_at.get_or_insert(core.now);
    }
    *ready_count == shards.len() || first_ready_at.is_some_and(|at| core.now >= at + patience)
}

fn reply(core: &mut Core, handle: RequestHandle, lookups: Lookups) {
    // A skipped key counts when it is read alone.
    if let Some(watch) = core.recorder.requests.get_mut(&handle) {
        watch.weight = lookups.results.iter().filter(|it| **it != Lookup::Skipped).count() as u64;
    }
    core.reply(handle, ClientReply::ReadMany(lookups));
}
