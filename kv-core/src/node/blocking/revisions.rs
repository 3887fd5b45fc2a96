//! Reads of the etcd API that wait for a new revision.
//!
//! As with [feeds](super::feeds), any applied state gives a right answer, so no leadership is confirmed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;

use kv_types::id::{RequestHandle, ShardId, Timestamp};
use kv_types::machine::Query;
use kv_types::storage::{Read, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::ClientReply;

use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::held::HOLD;

/// The most reads that a node holds. Each etcd port has one, and further ones are answered at once.
const HELD_MAX: usize = 1_024;

#[derive(Debug)]
struct Waiting {
    seen: i64,
    until: Instant,
    query: Query,
}

type Held = BTreeMap<(ShardId, RequestHandle), Waiting>;

/// The reads that a node holds.
#[derive(Debug, Default)]
pub(crate) struct Revisions {
    held: Held,
}

impl Revisions {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn begin(
        &mut self,
        core: &mut Core,
        place: (ShardId, RequestHandle),
        seen: i64,
        query: Query,
    ) {
        if self.held.len() >= HELD_MAX || has_passed(core, place.0, seen) {
            return read(core, place, query);
        }
        self.held.insert(place, Waiting { seen, until: core.now + HOLD, query });
    }

    pub(crate) fn on_applied(&mut self, core: &mut Core, shard: ShardId) {
        if !self.held.is_empty() {
            self.release(core, |core, own, waiting| {
                own == shard && has_passed(core, shard, waiting.seen)
            });
        }
    }

    pub(super) fn tick(&mut self, core: &mut Core) {
        self.release(core, |core, _, waiting| core.now >= waiting.until);
    }

    /// Takes the requests that are held for a shard.
    pub(super) fn close(&mut self, shard: ShardId) -> Vec<RequestHandle> {
        self.take(|own, _| own == shard).into_keys().map(|(_, handle)| handle).collect()
    }

    fn release(&mut self, core: &mut Core, is_ready: impl Fn(&Core, ShardId, &Waiting) -> bool) {
        for (place, waiting) in self.take(|shard, waiting| is_ready(core, shard, waiting)) {
            read(core, place, waiting.query);
        }
    }

    fn take(&mut self, is_taken: impl Fn(ShardId, &Waiting) -> bool) -> Held {
        let (taken, kept) = mem::take(&mut self.held)
            .into_iter()
            .partition(|((shard, _), it)| is_taken(*shard, it));
        self.held = kept;
        taken
    }
}

fn has_passed(core: &Core, shard: ShardId, seen: i64) -> bool {
    core.summary(shard).and_then(|summary| summary.etcd).is_none_or(|etcd| etcd.revision > seen)
}

fn read(core: &mut Core, (shard, handle): (ShardId, RequestHandle), query: Query) {
    let Some(at_least) = core.replicas.get(&shard).map(|replica| replica.store_applied) else {
        return core.reply(handle, ClientReply::Refused(core.refusal(shard)));
    };
    let read = Read { handle, shard, at_least, timestamp: Timestamp::MAX, query };
    core.outbox.push(Output::Store(StorageRequest::Read(read)));
}
