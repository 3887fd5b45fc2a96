//! Eventual keyspaces from outside: the cells on the disks of the servers, during a run ([`observer`]) and at its end.

mod answers;
mod disk;
mod entries;
mod observer;
mod spreading;
mod state;
pub(in crate::kv) mod tap;
mod update;

use std::collections::BTreeMap;

use kv_types::eventual::Cell;
use kv_types::id::{NodeId, ShardId};
use kv_types::op::Key;

use crate::engine::World;
use crate::kv::checks::membership::{newest_map, replicas};
use crate::kv::cluster::wall_clocks::{WRONG_BY, true_time};
use crate::kv::system::KvSystem;
pub(in crate::kv) use observer::Observer;

/// All cells, once each is equal on its homes and nowhere else, and has neither tombstones nor an expiry.
pub(in crate::kv) fn converged(
    world: &World<'_, KvSystem>,
    has_set_clocks: bool,
) -> Result<BTreeMap<Key, Cell>, String> {
    let map = newest_map(world).ok_or("no server has the shard map")?;
    let members = || {
        replicas(world)
            .map(|(_, it)| (it.node().identity().node, it))
            .filter(|it| map.member(it.0).is_some())
    };
    // A wrong clock delays an expiry by its error, which a timeline can choose freely.
    let patience = if has_set_clocks { std::time::Duration::from_secs(10) } else { WRONG_BY / 2 };
    let soon = true_time(world.now() + patience.as_nanos() as u64).millis();
    for (node, replica) in members() {
        let it = replica.node().local_summary();
        if it.stray_count > 0 || it.due_round.is_some() || it.due_ms.is_some_and(|due| due < soon) {
            return Err(format!("{node} has not finished its cleanup of eventual keys"));
        }
    }
    let mut copies: BTreeMap<Key, (Cell, Vec<NodeId>)> = BTreeMap::new();
    for (node, replica) in members() {
        let rows =
            replica.engine().rows(ShardId::LOCAL).map_err(|damage| format!("{node}: {damage}"))?;
        for (row, _, datum) in rows.into_iter().filter(|(row, ..)| row.keyspace.is_eventual()) {
            let key = Key { bytes: row.bytes.slice(size_of::<u16>()..), ..row };
            let cell = datum
                .into_string()
                .ok()
                .and_then(|bytes| Cell::decode(&bytes, 0))
                .ok_or("a stored row cannot be decoded as a cell")?;
            let homes = || replica.node().local_summary().catalog.homes_of(&key);
            let (first, missing) =
                copies.entry(key.clone()).or_insert_with(|| (cell.clone(), homes()));
            if *first != cell || !missing.contains(&node) || cell.due_round().is_some() {
                return Err(format!(
                    "{node} has {key:?} as {cell:?}; its replicas {:?} should have {first:?}",
                    homes()
                ));
            }
            missing.retain(|home| *home != node);
        }
    }
    let whole = |(key, (cell, missing)): (Key, (Cell, Vec<NodeId>))| match missing.first() {
        Some(home) => Err(format!("{home} lacks {key:?}")),
        None => Ok((key, cell)),
    };
    copies.into_iter().map(whole).collect()
}
