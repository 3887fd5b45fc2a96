//! Checks that a shard loses no key to corruption which one of its replicas could still read.
//!
//! The evidence is gone once the other replicas get their snapshots, so this looks while all of them are frozen.

use std::collections::BTreeSet;

use kv_types::id::ShardId;
use kv_types::op::Key;

use crate::engine::{Check, ProcessId, World};
use crate::kv::checks::membership::replicas;
use crate::kv::cluster::replica::Replica;
use crate::kv::system::KvSystem;

#[derive(Debug, Default)]
pub(in crate::kv) struct Losses {
    /// The times that bits have flipped since no repair was under way.
    rot_count: u32,
    /// The first key that was lost needlessly.
    violation: Option<String>,
}

impl Losses {
    pub(in crate::kv) fn on_rot(&mut self) {
        self.rot_count += 1;
    }

    pub(in crate::kv) fn inspect(&mut self, shard_count: u32, world: &World<'_, KvSystem>) {
        let shards = || (1..=shard_count).map(ShardId);
        let is_whole = |it: &Replica| {
            shards().all(|shard| {
                !it.engine().has_corrupt_blocks(shard) && !it.engine().is_frozen(shard)
            })
        };
        if world.servers().all(|(_, it)| it.is_some())
            && replicas(world).all(|(_, it)| is_whole(it))
        {
            self.rot_count = 0;
        }
        // Otherwise the last intact copy of a key may have been hit while it was on its way to another replica.
        if self.rot_count <= 1 && self.violation.is_none() {
            self.violation = shards().find_map(|shard| needless_loss(world, shard));
        }
    }

    pub(in crate::kv) fn judge(&self) -> Option<Check> {
        self.violation.as_ref().map(|detail| Check::fail("keeps-data", detail.clone()))
    }
}

fn needless_loss(world: &World<'_, KvSystem>, shard: ShardId) -> Option<String> {
    let has_shard = |(_, it): &(ProcessId, &Replica)| it.engine().machine(shard).is_some();
    let all = || replicas(world).filter(has_shard);
    let applied = |it: &Replica| it.engine().applied(shard).index;
    let (server, winner) = all().min_by_key(|(_, it)| it.node().identity().node)?;
    // A replica that has applied less may have outdated keys.
    if !all().all(|(_, it)| it.engine().is_frozen(shard) && applied(it) == applied(winner)) {
        return None;
    }
    let keys = |it: &Replica| {
        let engine = Some(it.engine()).filter(|engine| !engine.has_corrupt_blocks(shard))?;
        let rows = engine.rows(shard).ok()?.into_iter();
        Some(rows.map(|(key, ..)| key).filter(|key| !key.keyspace.is_of_feed()).collect())
    };
    let kept: BTreeSet<Key> = keys(winner)?;
    all().find_map(|(other, replica)| {
        let intact: BTreeSet<Key> = keys(replica)?;
        let key: &Key = intact.difference(&kept).next()?;
        Some(format!("{server} gives up {}, which {other} can read", key.bytes.escape_ascii()))
    })
}
