//! Batched reads: the strings of many keys, or the same index read, on any shards that this node leads, in one request.
//!
//! A batch follows the [rules of single reads](super::at_leader), but all of its reads share one timestamp, one
//! confirmation, one request to the store and one reply. It never waits for anything that concerns only some of them: a
//! write that is on its way, a prepared transaction, another leader, or a shard that is much slower than the others.
//! Such reads are *skipped*, and the client sends them alone. So is a read that fails, which then gets its own error.

use alloc::boxed::Box;
use alloc::vec::Vec;

use kv_types::id::{LogIndex, RequestHandle, ShardId};
use kv_types::index::Select;
use kv_types::machine::Query;
use kv_types::op::{Key, Page};
use kv_types::read::{Answer, Lookup, Lookups, ReadTime};
use kv_types::storage::{Read, StorageRequest};
use kv_types::wire::ClientReply;

use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::batches::{BatchQuery, Readiness, Subject, WaitingBatch};
use crate::node::shared::waiting::LeaderQuery;
use crate::observe::Stage;
use crate::tables::SerialMap;

/// The batches that the store is working on.
#[derive(Debug, Default)]
pub(crate) struct BatchedReads {
    pub(crate) served: SerialMap<RequestHandle, ServedBatch>,
}

#[derive(Debug)]
pub(crate) struct ServedBatch {
    subject: Subject,
    /// The places of the reads that are served because of a lease, with their shards.
    by_lease: Vec<(usize, ShardId)>,
}

/// The shard of a read, with the entry that it must have applied; none if the read is skipped.
type Source = Option<(ShardId, LogIndex)>;

impl BatchedReads {
    /// Hands the batches that are ready to the store.
    pub(crate) fn serve(&mut self, core: &mut Core) {
        let mut batches: Vec<WaitingBatch> = core::mem::take(&mut core.batches);
        let ready: Vec<WaitingBatch> =
            batches.extract_if(.., |batch| is_ready(core, batch)).collect();
        core.batches = batches;
        for batch in ready {
            self.read(core, batch);
        }
    }

    fn read(&mut self, core: &mut Core, batch: WaitingBatch) {
        let WaitingBatch { handle, at, .. } = batch;
        let states: Vec<Readiness> =
            batch.shards.iter().map(|wait| core.readiness(wait, batch.round)).collect();
        let mut by_lease: Vec<(usize, ShardId)> = Vec::new();
        let sources = batch.places.iter().enumerate().map(|(number, place)| {
            let Readiness::Ready { is_by_lease } = states[(*place)?] else { return None };
            let wait = &batch.shards[(*place)?];
            by_lease.extend(is_by_lease.then_some((number, wait.shard)));
            Some((wait.shard, wait.index))
        });
        let read = match &batch.subject {
            Subject::Keys(keys) => gets(core, &batch, keys, sources),
            Subject::Index { select, .. } => selects(core, &batch, select, sources),
        };
        let Some(read) = read else {
            return match batch.subject {
                Subject::Keys(_) => reply(core, handle, Lookups { at, results: Vec::new() }),
                Subject::Index { .. } => reply_with_pages(core, handle, Vec::new()),
            };
        };
        core.recorder.enter(core.now, handle, Stage::Read);
        self.served.insert(handle, ServedBatch { subject: batch.subject, by_lease });
        core.outbox.push(Output::Store(StorageRequest::Read(read)));
    }
}

/// The store's read of the keys that no prepared transaction writes; none if all are skipped.
fn gets(
    core: &Core,
    batch: &WaitingBatch,
    keys: &[Key],
    sources: impl Iterator<Item = Source>,
) -> Option<Read> {
    let get = |(key, source): (&Key, Source)| {
        let (shard, index) = source?;
        let mut is_in_doubt = core.replicas[&shard].locking.is_in_doubt(key, batch.at);
        planted!(BatchPassesPrepared, is_in_doubt = false);
        (!is_in_doubt).then(|| (shard, index, key.clone()))
    };
    let gets: Vec<_> = keys.iter().zip(sources).map(get).collect();
    let &(shard, at_least, _) = gets.iter().flatten().next()?;
    let query = Query::Gets(gets);
    Some(Read { handle: batch.handle, shard, at_least, timestamp: batch.at, query })
}

/// The store's read of the shards on which no prepared transaction writes under the index; none if all are skipped.
fn selects(
    core: &Core,
    batch: &WaitingBatch,
    select: &Select,
    sources: impl Iterator<Item = Source>,
) -> Option<Read> {
    let select = Box::new(select.clone());
    let alone = LeaderQuery::newest(batch.handle, select.clone().into(), None);
    let alone = LeaderQuery { at: batch.at, ..alone };
    let is_decided = |(shard, _): &(ShardId, LogIndex)| {
        planted!(IndexBatchPassesPrepared, return true);
        core.replicas[shard].locking.doubt_about(&alone).is_none()
    };
    let shards: Vec<Source> = sources.map(|source| source.filter(is_decided)).collect();
    let &(shard, at_least) = shards.iter().flatten().next()?;
    let query = Query::Selects(select, shards);
    Some(Read { handle: batch.handle, shard, at_least, timestamp: batch.at, query })
}

impl ServedBatch {
    /// Takes the answer of the store.
    pub(crate) fn on_read(mut self, core: &mut Core, handle: RequestHandle, answer: Answer) {
        // A lease must still hold after the read.
        self.by_lease.retain(|(_, shard)| !core.has_lease(*shard));
        let unconfirmed = self.by_lease.into_iter().map(|(place, _)| place);
        if let Answer::Lookups(mut lookups) = answer {
            unconfirmed.for_each(|place| lookups.results[place] = Lookup::Skipped);
            reply(core, handle, lookups);
        } else if let Answer::Pages(mut pages) = answer {
            unconfirmed.for_each(|place| pages[place] = None);
            reply_with_pages(core, handle, pages);
        } else {
            // A key expires. Skipping those keys would make every read of a cache take two round trips.
            core.restart_batch(BatchQuery { handle, subject: self.subject, time: ReadTime::Fresh });
        }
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

fn reply_with_pages(core: &mut Core, handle: RequestHandle, pages: Vec<Option<Page>>) {
    // A skipped shard counts when it is read alone.
    if let Some(watch) = core.recorder.requests.get_mut(&handle) {
        watch.weight = pages.iter().flatten().count() as u64;
    }
    core.reply(handle, ClientReply::Pages(pages));
}
