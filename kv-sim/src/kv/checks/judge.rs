//! The verdicts after the run.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kv_core::node::ShardStatus;
use kv_core::tables::SortedMap;
use kv_types::cluster::ClusterMap;
use kv_types::id::{Address, KeyspaceId, LogIndex, NodeId, ShardId, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::machine::{Summary, Transactions};
use kv_types::op::{Found, Key};
use kv_types::ring;
use kv_types::values::Datum;

use crate::engine::{Check, FaultKind, ProcessId, World};
use crate::kv::checks::membership::{newest_map, replicas};
use crate::kv::clients::workload::History;
use crate::kv::cluster::replica::{Replica, server_at};
use crate::kv::cluster::server::Server;
use crate::kv::system::KvSystem;
use crate::scenario::{Expect, Scenario};

/// Checks that every replica holds what the clients were promised. Data that may have rotted may
/// also be refused.
pub(in crate::kv) fn durability(
    history: &dyn History,
    scenario: &Scenario,
    world: &World<'_, KvSystem>,
) -> Check {
    let name = "durability";
    if !world.is_complete() {
        return Check::skipped(name, "the run ended before this check");
    }
    if scenario.expect == Expect::Refusal && !scenario.rotting.is_tables_only() {
        return Check::skipped(name, "corruption may have destroyed data");
    }
    if let Some((server, _)) = world.servers().find(|(_, machine)| machine.is_none()) {
        return Check::skipped(name, format!("{server} is down"));
    }
    let may_rot = scenario.faults.iter().any(|fault| fault.kind() == FaultKind::BitRot);
    let mut promised: SortedMap<ShardId, Vec<&Key>> = SortedMap::new();
    for key in history.promised_keys() {
        promised.entry(ring::shard_of(key, scenario.cluster.shards)).or_default().push(key);
    }
    let (mut copies, mut damaged, mut rows) = (0, Vec::new(), BTreeMap::new());
    let mut firsts = BTreeMap::new();
    // A replica that is behind has lost nothing. It fails `convergence`, and those ahead of it are checked here.
    let has_converged: bool = equal_replicas(world).is_ok();
    let is_behind = |replica: &Replica, shard: ShardId| {
        replicas(world).any(|(_, other)| {
            !other.is_damaged()
                && other.engine().applied(shard).index > replica.engine().applied(shard).index
        })
    };
    // A damaged replica counts for nothing until the others have filled it again.
    for (server, replica) in replicas(world).filter(|(_, replica)| !replica.is_damaged()) {
        for shard in replica.node().status().shards.iter().map(|status| status.shard) {
            if !has_converged && is_behind(replica, shard) {
                continue;
            }
            let keys = promised.get(&shard).map_or(&[][..], Vec::as_slice);
            copies += keys.len();
            let held: BTreeMap<Key, Found> = match replica.engine().scan(shard) {
                Ok(held) => held.into_iter().collect(),
                Err(damage) if may_rot => {
                    damaged.push(format!("{server}: {damage}"));
                    continue;
                }
                Err(damage) => return Check::fail(name, format!("{server}: {damage}")),
            };
            // Reads of these fail, which the history shows.
            let lost = replica.engine().machine(shard).map_or(&[][..], |machine| machine.lost());
            let is_lost =
                |key: &Key| !held.contains_key(key) && lost.iter().any(|it| it.rows.contains(key));
            let broken = keys
                .iter()
                .filter(|key| !is_lost(key))
                .find_map(|key| Some((*key, history.broken_promise(key, held.get(key))?)));
            if let Some((key, broken)) = broken {
                let key = String::from_utf8_lossy(&key.bytes);
                return Check::fail(name, format!("{server}: {key} {broken}"));
            }
            // State hashes follow the log, so only the rows themselves show what storage has made of it.
            match firsts.entry((shard, replica.engine().applied(shard).index)) {
                Entry::Vacant(first) => rows.extend(first.insert((server, held)).1.clone()),
                Entry::Occupied(first) => {
                    let (other, theirs): &(ProcessId, BTreeMap<Key, Found>) = first.get();
                    // Each replica drops the old rows of a change feed whenever it happens to compact them.
                    let differs = |key: &&Key| {
                        !key.keyspace.is_of_feed() && held.get(*key) != theirs.get(*key)
                    };
                    if let Some(key) = held.keys().chain(theirs.keys()).find(differs) {
                        let (own, theirs) = (held.get(key), theirs.get(key));
                        let detail = format!(
                            "{:?} is {own:?} on {server}, {theirs:?} on {other}",
                            key.bytes
                        );
                        return Check::fail(name, detail);
                    }
                }
            }
        }
    }
    if let Some(broken) = history.broken_state(&rows) {
        return Check::fail(name, broken);
    }
    let keys: usize = promised.values().map(Vec::len).sum();
    let detail = format!("{keys} keys, {copies} copies");
    match damaged.is_empty() {
        true => Check::pass(name, detail),
        false => Check::pass(name, format!("{detail}; damage: {}", damaged.join(", "))),
    }
}

/// Returns true if all clients were served once nothing is broken.
pub(in crate::kv) fn served(
    world: &World<'_, KvSystem>,
    upgrader: Option<ProcessId>,
) -> Result<(), String> {
    // The operator who finalizes the upgrade waits for all nodes to run the new release.
    let excused: Option<ProcessId> = upgrader.filter(|_| has_old_release(world));
    match world.clients().find(|(client, caller)| !caller.is_done() && Some(*client) != excused) {
        Some((client, caller)) => Err(format!("{client} still waits for {}", caller.waits_for())),
        None => Ok(()),
    }
}

/// Returns true if the safety phase has ended before a rolling upgrade has reached every member.
pub(in crate::kv) fn has_old_release(world: &World<'_, KvSystem>) -> bool {
    let is_old = |(_, server): &(ProcessId, Option<&Server>)| {
        server.is_some_and(|server| server.release().newest() < FormatLevel::NEWEST)
    };
    let is_member = |server: ProcessId| {
        let mut members = newest_map(world).into_iter().flat_map(|map| &map.members);
        members.any(|member| server_at(&member.address) == server)
    };
    world.servers().filter(is_old).any(|(server, _)| is_member(server))
}

/// Returns true if every client got its calls answered or refused, now that nothing changes any
/// more.
pub(in crate::kv) fn refused(world: &World<'_, KvSystem>) -> Result<(), String> {
    match world.clients().find(|(_, caller)| !caller.is_done() && !caller.was_refused()) {
        Some((client, _)) => Err(format!("{client} still waits for an answer")),
        None => Ok(()),
    }
}

/// Checks that all corruption is repaired or given up. It stays if a replica that needs a snapshot may have the only
/// copy, because nothing tells whether that is outdated. A block may span several shards, which all wait then.
pub(in crate::kv) fn repaired_if_possible(world: &World<'_, KvSystem>) -> Result<(), String> {
    let map = newest_map(world).ok_or("no server has the shard map")?;
    let is_blocked = |shard: ShardId| {
        let statuses = replicas(world).filter_map(|(_, replica)| {
            let status = replica.node().status().shards.into_iter().find(|it| it.shard == shard)?;
            // Neither kind of replica can send a snapshot.
            let engine = replica.engine();
            Some((status.last.index, engine.has_corrupt_blocks(shard) || engine.is_frozen(shard)))
        });
        let statuses: Vec<(LogIndex, bool)> = statuses.collect();
        let end: Option<LogIndex> = statuses.iter().map(|(last, _)| *last).max();
        // An only replica gives a block up when something needs it.
        if let [(_, is_corrupt)] = statuses[..] {
            return is_corrupt;
        }
        statuses.iter().any(|(last, _)| Some(*last) < end)
            && statuses.iter().all(|(last, is_corrupt)| *is_corrupt || Some(*last) < end)
            && replicas(world).any(|(_, it)| it.node().catching_up().any(|it| it == shard))
    };
    if map.shards.iter().any(|it| is_blocked(it.shard)) { Ok(()) } else { equal_replicas(world) }
}

/// Returns true if all is well once nothing is broken: one leader per shard, all replicas equal,
/// all that was damaged repaired, and all transactions finished.
pub(in crate::kv) fn equal_replicas(world: &World<'_, KvSystem>) -> Result<(), String> {
    let map = newest_map(world).ok_or("no server has the shard map")?;
    let replicas = replicas(world).map(|(_, replica)| (replica.node().identity().node, replica));
    let replicas: SortedMap<NodeId, &Replica> =
        replicas.filter(|(node, _)| map.member(*node).is_some()).collect();
    if let Some((node, _)) = replicas.iter().find(|(_, replica)| replica.is_damaged()) {
        return Err(format!("{node} is not repaired"));
    }
    for (node, replica) in &replicas {
        if let Some(it) = map.shards.iter().find(|it| replica.engine().has_corrupt_blocks(it.shard))
        {
            return Err(format!("{} is not repaired on {node}", it.shard));
        }
    }
    let mut views: SortedMap<ShardId, Vec<ShardStatus>> = SortedMap::new();
    for status in replicas.values().flat_map(|replica| replica.node().status().shards) {
        views.entry(status.shard).or_default().push(status);
    }
    for entry in &map.shards {
        let states = entry.voters.iter().map(|voter| {
            let replica = replicas.get(voter).ok_or_else(|| format!("{voter} is down"))?;
            let engine = replica.engine();
            Ok((engine.applied(entry.shard), engine.state_hash(entry.shard)))
        });
        let states: Vec<_> = states.collect::<Result<_, String>>()?;
        if states.iter().any(|state| *state != states[0]) {
            return Err(format!("the replicas of {} have applied {states:?}", entry.shard));
        }
        for voter in &entry.voters {
            finished(replicas[voter], entry.shard)?;
        }
        one_leader(views.get(&entry.shard).map_or(&[], Vec::as_slice), entry.shard)?;
    }
    Ok(())
}

/// Checks that every lock is free, and that logs and snapshots have given their space back.
pub(in crate::kv) fn released(world: &World<'_, KvSystem>) -> Result<(), String> {
    replicas(world).try_for_each(|(server, replica)| {
        replica.check_released().map_err(|kept| format!("{server} {kept}"))
    })
}

/// Returns true if every shard has reached the newest level.
pub(in crate::kv) fn raised(world: &World<'_, KvSystem>) -> Result<(), String> {
    for (server, replica) in replicas(world) {
        for shard in replica.node().status().shards.iter().map(|status| status.shard) {
            let level = replica.engine().level(shard);
            if level < FormatLevel::NEWEST {
                return Err(format!("{shard} is still at format {level} on {server}"));
            }
        }
    }
    Ok(())
}

/// Checks that the tables on the disks are nearly empty.
pub(in crate::kv) fn emptied(world: &World<'_, KvSystem>) -> Result<(), String> {
    /// Tombstones may stay below the share that is worth a compaction.
    const BYTES_MAX: u64 = 128 * 1024;
    replicas(world).try_for_each(|(server, replica)| {
        // A few stray chunks or B-tree nodes are too small to show in the size of the tables.
        let nodes = KeyspaceId::DEFAULT.of_nodes()..KeyspaceId::DUE;
        for shard in replica.node().status().shards.iter().map(|status| status.shard) {
            let rows = replica.engine().rows(shard).unwrap_or_default();
            if let Some((key, ..)) = rows.iter().find(|(key, ..)| nodes.contains(&key.keyspace)) {
                return Err(format!(
                    "{shard} on {server} keeps {key:?}, a part of a removed value"
                ));
            }
        }
        match replica.engine().stats().map_or(0, |stats| stats.level_bytes.iter().sum()) {
            ..=BYTES_MAX => Ok(()),
            bytes => Err(format!("{server} keeps {bytes} bytes of deleted data")),
        }
    })
}

/// Checks that all members would find each other: now, after their next start, and by the log alone.
pub(in crate::kv) fn located(
    world: &World<'_, KvSystem>,
    logged: Option<ClusterMap>,
) -> Result<(), String> {
    let map = newest_map(world).ok_or("no server has the shard map")?;
    let members = || {
        let running =
            world.servers().filter_map(|(_, server)| Some((server?.address(), server?.replica()?)));
        running
            .map(|(address, it)| (it.node().identity().node, address, it))
            .filter(|(id, ..)| map.member(*id).is_some())
    };
    for (id, address, _) in members() {
        for (other, _, replica) in members().filter(|(other, ..)| *other != id) {
            let maps =
                [replica.node().map(), replica.stored_identity().map.as_ref(), logged.as_ref()];
            let known: Vec<Option<&Address>> = maps
                .iter()
                .flatten()
                .map(|map| map.address(id))
                .chain([replica.dialled(id)])
                .collect();
            if known.iter().any(|known| *known != Some(address)) {
                return Err(format!("{id} is at {address}, and {other} looks for it at {known:?}"));
            }
        }
    }
    Ok(())
}

/// Checks that nothing is left of the values and keyspaces that the clients have removed.
pub(in crate::kv) fn swept(world: &World<'_, KvSystem>) -> Result<(), String> {
    for (server, replica) in replicas(world) {
        for shard in replica.node().status().shards.iter().map(|status| status.shard) {
            let rows = replica.engine().rows(shard).unwrap_or_default();
            // Each store drops the rows of feeds in its own time.
            let mut ids = rows
                .iter()
                .map(|(key, ..)| key.keyspace)
                .filter(|id| *id != KeyspaceId::RESULTS && !id.is_of_feed());
            if let Some(row) = stray_index_row(replica.engine().summary(shard), &rows) {
                return Err(format!(
                    "{shard} on {server} keeps {row:?}, whose key or index is gone"
                ));
            }
            for (id, build) in replica
                .engine()
                .summary(shard)
                .and_then(|it| it.derived)
                .iter()
                .flat_map(|it| it.builds())
            {
                let count: usize = rows
                    .iter()
                    .filter(|(key, ..)| key.keyspace == KeyspaceId::of_index(id))
                    .count();
                if build.row_count != count as u64 {
                    return Err(format!(
                        "{shard} on {server} has {count} rows of index {id}, but reports {build:?}"
                    ));
                }
            }
            if let Some(Summary { usage, catalog, .. }) = replica.engine().summary(shard)
                && let Some(id) = usage.keys().find(|id| catalog.get(**id).is_none())
            {
                return Err(format!(
                    "{shard} on {server} still tracks the usage of {id}, which was dropped"
                ));
            }
            // The keys of clients come first. As long as there is one, other rows may belong to it.
            if let Some(id) = ids.next().filter(|id| *id != KeyspaceId::DEFAULT) {
                return Err(format!(
                    "{shard} on {server} keeps rows of keyspace {:#x} that no key needs",
                    id.0
                ));
            }
        }
    }
    Ok(())
}

/// No transaction is between two steps: each must finish without new work.
fn finished(replica: &Replica, shard: ShardId) -> Result<(), String> {
    let Transactions { prepared, decided } = replica.engine().transactions(shard);
    match (prepared.keys().next(), decided.keys().next()) {
        (Some(txn), _) => Err(format!("{txn} is prepared in {shard} and waits for its decision")),
        (None, Some(txn)) => Err(format!("{txn} is decided in {shard} and waits for participants")),
        (None, None) => Ok(()),
    }
}

/// All replicas of `shard` are of one term, know the same leader, and have applied its whole log.
fn one_leader(statuses: &[ShardStatus], shard: ShardId) -> Result<(), String> {
    let view = |status: &ShardStatus| {
        (status.term, status.leader, status.last.index, status.applied_index)
    };
    let mut views = statuses.iter().map(view);
    let Some(first @ (_, Some(_), last, applied)) = views.next() else {
        return Err(format!("{shard} has no leader"));
    };
    match views.find(|view| *view != first) {
        None if last == applied => Ok(()),
        None => Err(format!("{shard} has applied {applied} of {last}")),
        Some(other) => Err(format!("the replicas of {shard} differ: {first:?} and {other:?}")),
    }
}

/// A row of an index that was dropped, or of a key that has no row itself.
fn stray_index_row(summary: Option<Summary>, rows: &[(Key, Timestamp, Datum)]) -> Option<&Key> {
    let schema = summary?.derived?.schema;
    let is_stray = |row: &&Key| {
        let Some(id) = row.keyspace.0.checked_sub(KeyspaceId::of_index(0).0) else { return false };
        let Ok(index) = schema.get(id) else { return !row.keyspace.is_of_feed() };
        let key = Key {
            keyspace: index.shape.prefix.keyspace,
            bytes: kv_types::index::key_of(&row.bytes),
        };
        rows.binary_search_by_key(&&key, |(key, ..)| key).is_err()
    };
    rows.iter().map(|(row, ..)| row).find(is_stray)
}
