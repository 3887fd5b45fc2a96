//! Eventual keyspaces from outside: the wall clocks of the servers, and the cells on their disks.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_core::eventual::Cell;
use kv_core::id::{NodeId, ShardId, Timestamp};
use kv_core::op::Key;

use super::membership::{newest_map, replicas};
use super::system::KvSystem;
use crate::engine::{Boot, FaultKind, ProcessId, World};
use crate::scenario::Scenario;

/// The time since 1970 at which a run begins.
const UNIX_EPOCH: Duration = Duration::from_secs(1_767_225_600);
/// The error of the one wall clock that is far off.
pub(super) const WRONG_BY: Duration = Duration::from_secs(3_600);

pub(super) fn true_time(now: u64) -> Timestamp {
    Timestamp::at_millis((UNIX_EPOCH + Duration::from_nanos(now)).as_millis() as u64)
}

pub(super) fn has_wrong_clocks(scenario: &Scenario) -> bool {
    scenario.faults.iter().any(|it| {
        matches!(it.kind(), FaultKind::ClockDrift | FaultKind::ClockFreeze | FaultKind::ClockJump)
    })
}

/// A server, and the wall time at which its clock shows zero if it is far off.
pub(super) fn draw_wrong_clock(count: u16, seed: u64) -> (ProcessId, Duration) {
    let server = ProcessId::Server((seed / 2 % u64::from(count)) as u16);
    (server, if seed.is_multiple_of(2) { UNIX_EPOCH - WRONG_BY } else { UNIX_EPOCH + WRONG_BY })
}

/// The wall time at which the clock of a server shows zero.
pub(super) fn unix_epoch(scenario: &Scenario, boot: &Boot) -> Duration {
    match scenario.is_eventual()
        && has_wrong_clocks(scenario)
        && boot.process == ProcessId::Server(0)
    {
        true if boot.seed.is_multiple_of(3) => UNIX_EPOCH - WRONG_BY,
        true => UNIX_EPOCH + WRONG_BY,
        false => UNIX_EPOCH,
    }
}

/// All cells, once each is equal on its homes and nowhere else, and has neither tombstones nor an expiry.
pub(super) fn converged(world: &World<'_, KvSystem>) -> Result<BTreeMap<Key, Cell>, String> {
    let map = newest_map(world).ok_or("no server knows the map")?;
    let members = || {
        replicas(world)
            .map(|(_, it)| (it.node().identity().node, it))
            .filter(|it| map.member(it.0).is_some())
    };
    let soon = true_time(world.now() + WRONG_BY.as_nanos() as u64 / 2).millis();
    for (node, replica) in members() {
        let it = replica.node().local_summary();
        if it.stray_count > 0 || it.due_round.is_some() || it.due_ms.is_some_and(|due| due < soon) {
            return Err(format!("{node} is not tidy: {it:?}"));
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
                .ok_or("a row is no cell")?;
            let homes = || replica.node().local_summary().catalog.homes_of(&key);
            let (first, missing) =
                copies.entry(key.clone()).or_insert_with(|| (cell.clone(), homes()));
            if *first != cell || !missing.contains(&node) || cell.due_round().is_some() {
                return Err(format!(
                    "{node} has {key:?} as {cell:?}; its homes {:?} should have {first:?}",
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
