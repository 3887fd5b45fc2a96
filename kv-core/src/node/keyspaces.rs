//! The way of the catalog from the meta group into every shard, and of the sizes back.
//!
//! The meta leader asks all nodes for reports: with each heartbeat while a shard is behind, else once
//! a second. A node that learns of a newer catalog writes it into the logs of the shards that it leads.
//! When the reported sizes of a keyspace reach its limit, the meta leader marks it as full in the
//! catalog. It also purges retired keyspaces, once it has itself seen them
//! retired for their retention: so no wall clock can cut that time short. A cluster that never had a named keyspace or
//! a hold sends none of this.
//!
//! **May touch:** the logs of replicas that lead, for entries of the catalog.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{KeyspaceId, NodeId, RequestHandle, RequestId, ShardId};
use kv_types::keyspace::{Catalog, Keyspace, KeyspaceChange, Keyspaces, Setting, Usage};
use kv_types::machine::Command;
use kv_types::time::Instant;
use kv_types::wire::{KeyspaceMessage, PeerMessage, Refusal};

use super::shared::Core;
use super::shared::waiting::Hold;
use super::{Event, Output};
use crate::tables::SortedMap;

/// The interval between two reports while all shards follow the catalog.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// The catalog as a node knows it.
#[derive(Debug, Default)]
pub(super) struct Catalogs {
    newest: Arc<Catalog>,
    /// As meta leader: the version that each node has reported.
    known: SortedMap<NodeId, u64>,
    /// As meta leader: the version that each shard follows, and its sizes.
    reports: SortedMap<ShardId, (u64, Usage)>,
    asked_at: Option<Instant>,
    /// The time since which this process knows each retired keyspace, by its name.
    retired_at: BTreeMap<String, Instant>,
}

impl Catalogs {
    /// The newest catalog that the node has heard of.
    pub(super) fn newest(&self) -> Arc<Catalog> {
        Arc::clone(&self.newest)
    }
}

impl Catalogs {
    /// As meta leader: the keyspaces for a client.
    pub(super) fn view(&self, core: &Core) -> Keyspaces {
        let Keyspaces { catalog, followed, mut usage } = self.all_keyspaces(core);
        let catalog: Catalog = catalog.without_retired();
        usage.retain(|id, _| catalog.get(*id).is_some());
        Keyspaces { catalog, followed, usage }
    }

    /// As meta leader: the catalog with the sum of the reports.
    fn all_keyspaces(&self, core: &Core) -> Keyspaces {
        let mut usage = Usage::new();
        for (id, bytes) in self.reports.values().flat_map(|(_, usage)| usage) {
            let sum = usage.entry(*id).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        let catalog = core.summary(ShardId::META).map(|summary| Catalog::clone(&summary.catalog));
        Keyspaces { catalog: catalog.unwrap_or_default(), followed: self.followed(core), usage }
    }

    fn followed(&self, core: &Core) -> u64 {
        let count = core.map.as_ref().map_or(0, |map| map.shard_count());
        let version = |shard: u32| self.reports.get(&ShardId(shard)).map_or(0, |it| it.0);
        planted!(FollowedByOneShard, return (1..=count).map(version).max().unwrap_or(0));
        (1..=count).map(version).min().unwrap_or(0)
    }

    /// As meta leader: asks for reports, if that is due.
    pub(super) fn on_heartbeat(&mut self, core: &mut Core) {
        let catalog = core.summary(ShardId::META).map(|summary| Arc::clone(&summary.catalog));
        let Some(catalog) = catalog.filter(|it| it.version > 0 && core.is_meta_leader()) else {
            return self.reports.clear();
        };
        let is_due = self.asked_at.is_none_or(|at| at + REPORT_PAUSE <= core.now);
        if !is_due && self.followed(core) >= catalog.version {
            return;
        }
        self.asked_at = Some(core.now);
        for node in core.links.keys() {
            let has_it = self.known.get(node) >= Some(&catalog.version);
            let ask = KeyspaceMessage::Ask((!has_it).then(|| Arc::clone(&catalog)));
            core.outbox.send(*node, PeerMessage::Keyspace(ask));
        }
        self.on_message(core, core.config.id, KeyspaceMessage::Ask(Some(catalog)));
    }

    pub(super) fn on_message(&mut self, core: &mut Core, from: NodeId, message: KeyspaceMessage) {
        match message {
            KeyspaceMessage::Ask(catalog) => {
                if let Some(newer) = catalog.filter(|it| it.version > self.newest.version) {
                    self.note_drops(core, &newer);
                    self.newest = newer;
                }
                let report = self.follow_catalog(core);
                match from == core.config.id {
                    true => self.on_message(core, from, report),
                    false => core.outbox.send(from, PeerMessage::Keyspace(report)),
                }
            }
            KeyspaceMessage::Report { known, shards } if core.is_meta_leader() => {
                self.known.insert(from, known);
                self.reports.extend(
                    shards.into_iter().map(|(shard, version, usage)| (shard, (version, usage))),
                );
                self.mark_full(core);
            }
            KeyspaceMessage::Report { .. } => {}
        }
    }

    /// Tells of the keyspaces that a newer catalog drops or brings back.
    fn note_drops(&mut self, core: &mut Core, newer: &Catalog) {
        for old in self.newest.keyspaces.iter().filter(|it| it.id != KeyspaceId::DEFAULT) {
            let name: String = old.retired().map_or(old.name.as_str(), |it| it.0).into();
            core.outbox.push(Output::Event(match newer.get(old.id) {
                Some(new) if new.name == old.name => continue,
                Some(new) if new.retired().is_none() => {
                    Event::KeyspaceUndropped { name: new.name.clone() }
                }
                new => Event::KeyspaceDropped { name, is_final: new.is_none() },
            }));
            mark!(KeyspaceDropped);
        }
        let before = core::mem::take(&mut self.retired_at);
        for Keyspace { name, .. } in newer.keyspaces.iter().filter(|it| it.retired().is_some()) {
            self.retired_at.insert(name.clone(), before.get(name).copied().unwrap_or(core.now));
        }
    }

    /// The monotonic clock may have jumped, so the gap does not count toward the retention of dropped keyspaces.
    pub(super) fn on_gap(&mut self, length: Duration) {
        self.retired_at.values_mut().for_each(|at| *at = *at + length);
    }

    /// Proposes the newest catalog in the shards that this node leads, and reports on them.
    fn follow_catalog(&mut self, core: &mut Core) -> KeyspaceMessage {
        let led =
            core.replicas.iter().filter(|(id, it)| **id != ShardId::META && it.knows_its_past());
        let summaries =
            led.filter_map(|(shard, replica)| Some((*shard, replica.summary.as_ref()?)));
        let shards: Vec<(ShardId, u64, Usage)> =
            summaries.map(|(shard, it)| (shard, it.catalog.version, it.usage.clone())).collect();
        let known = self.newest.version;
        for (shard, ..) in shards.iter().filter(|(_, version, _)| *version < known) {
            propose_catalog(core, *shard, Arc::clone(&self.newest));
        }
        KeyspaceMessage::Report { known, shards }
    }

    /// As meta leader: marks the keyspaces that have reached their limits, and no others. If another
    /// change comes first, it takes the version, and this entry does nothing.
    fn mark_full(&mut self, core: &mut Core) {
        let Keyspaces { mut catalog, followed, usage } = self.all_keyspaces(core);
        // Old versions must not take the last room.
        let lacks_room = core.disk.is_full || !core.full_disks().is_empty();
        let mut is_changed = lacks_room && !core::mem::take(&mut catalog.holds).is_empty();
        is_changed |= catalog.purge(|keyspace| {
            let retention = keyspace
                .setting(Setting::RetentionMs)
                .map_or(core.config.retention, Duration::from_millis);
            // A node with a full disk leads only if too few others have room, so writes are refused then.
            self.retired_at
                .get(&keyspace.name)
                .is_some_and(|at| core.disk.is_full || *at + retention <= core.now)
        });
        for keyspace in &mut catalog.keyspaces {
            let limit = keyspace.setting(Setting::BytesMax);
            let is_over = limit.is_some_and(|max| usage.get(&keyspace.id) >= Some(&max));
            // The sum is too low until every shard has reported to this leader.
            let is_full = is_over || (keyspace.is_full && followed == 0);
            is_changed |= is_full != keyspace.is_full;
            keyspace.is_full = is_full;
        }
        if is_changed {
            catalog.version += 1;
            propose_catalog(core, ShardId::META, Arc::new(catalog));
        }
    }
}

/// As meta leader: proposes a change.
pub(super) fn change_keyspace(
    core: &mut Core,
    handle: RequestHandle,
    request: RequestId,
    mut change: KeyspaceChange,
) -> Result<(), Refusal> {
    change.check()?;
    change.check_allowed()?;
    core.check_session(request.session)?;
    check_copyable(core, &change)?;
    // In the log, `Drop` means an immediate purge, which a request for a drop does not.
    if let KeyspaceChange::Drop(name) = change {
        change = KeyspaceChange::Retire(name);
    }
    core.propose(ShardId::META, handle.into(), &Command::ChangeKeyspace { request, change })
}

/// Refuses a replication factor if some keys have no reachable replica before or after the change. New replicas would
/// stay empty, and the keys would be unavailable until the old ones return.
fn check_copyable(core: &Core, change: &KeyspaceChange) -> Result<(), Refusal> {
    let KeyspaceChange::Alter(name, settings) = change else { return Ok(()) };
    let Some(meta) = core.summary(ShardId::META).filter(|_| core.is_meta_leader()) else {
        return Ok(());
    };
    let Some(keyspace) = meta.catalog.eventual().find(|keyspace| keyspace.name == *name) else {
        return Ok(());
    };
    let count = u64::from(keyspace.count(Setting::Replicas));
    let changed = |setting: &Setting| {
        if let Setting::Replicas(new) = setting { new.filter(|new| *new != count) } else { None }
    };
    let Some(new_count) = settings.iter().find_map(changed) else { return Ok(()) };
    let shards = (1..=meta.catalog.ring.shard_count).map(ShardId);
    let replicas = shards.map(|shard| {
        let mut nodes = meta.catalog.homes(keyspace.id, shard);
        nodes.truncate(new_count as usize);
        nodes
    });
    let outside = |live: BTreeSet<NodeId>| {
        replicas.clone().find(|nodes| !nodes.iter().any(|node| live.contains(node)))
    };
    let Some(lost) = outside(core.reachable()) else {
        // A node that has just died still counts as reachable, so the client retries until that is clear.
        let is_unclear = outside(core.just_heard()).is_some();
        return if is_unclear { Err(Refusal::NotReady) } else { Ok(()) };
    };
    let names: Vec<String> = lost.iter().map(ToString::to_string).collect();
    let text = format!(
        "the replication factor of '{name}' cannot change, because some keys would depend on unreachable nodes \
         alone ({}); restart such a node first, or give up its data with `kv cluster remove-node --force`",
        names.join(", ")
    );
    Err(Refusal::last(Refusal::NO_REPLICA, text))
}

/// Proposes a version of the catalog, once in a term.
fn propose_catalog(core: &mut Core, shard: ShardId, catalog: Arc<Catalog>) {
    let Some(replica) = core.replicas.get(&shard) else { return };
    let proposal = (replica.group.term(), catalog.version);
    if replica.catalog_proposed != proposal
        && core.propose_holding(shard, None, &Command::Catalog(catalog), Hold::Nothing).is_ok()
        && let Some(replica) = core.replicas.get_mut(&shard)
    {
        replica.catalog_proposed = proposal;
        mark!(CatalogProposed);
    }
}
