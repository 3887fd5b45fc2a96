//! The way of the catalog from the meta group into every shard, and of the sizes back.
//!
//! The meta leader asks all nodes for reports: with each heartbeat while a shard is behind, else once
//! a second. A node that learns of a newer catalog writes it into the logs of the shards that it leads.
//! When the reported sizes of a keyspace reach its limit, the meta leader marks it as full in the
//! catalog. It also purges retired keyspaces, once it has itself seen them
//! retired for their retention: so no wall clock can cut that time short. A cluster that never had a named keyspace or
//! a hold sends none of this.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::waiting::Hold;
use super::{Event, Node, Output};
use crate::id::{KeyspaceId, NodeId, RequestHandle, RequestId, ShardId};
use crate::keyspace::{Catalog, Keyspace, KeyspaceChange, Keyspaces, Setting, Usage};
use crate::level::Level;
use crate::machine::{Command, Summary};
use crate::time::Instant;
use crate::txn::TxnWrite;
use crate::values::ErrorKind;
use crate::wire::{KeyspaceMessage, PeerMessage, Refusal};

/// The interval between two reports while all shards follow the catalog.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// The largest write to a keyspace of the system that a full disk takes.
const NOTE_BYTES_MAX: usize = 512;

/// The catalog as a node knows it.
#[derive(Debug, Default)]
pub(super) struct CatalogNews {
    newest: Arc<Catalog>,
    /// As meta leader: the version that each node has reported.
    known: BTreeMap<NodeId, u64>,
    /// As meta leader: the version that each shard follows, and its sizes.
    reports: BTreeMap<ShardId, (u64, Usage)>,
    asked_at: Option<Instant>,
    /// The time since which this process knows each retired keyspace, by its name.
    retired_at: BTreeMap<String, Instant>,
}

impl Node {
    pub(super) fn summary(&self, shard: ShardId) -> Option<&Summary> {
        self.replicas.get(&shard)?.summary.as_ref()
    }

    /// Refuses a keyspace of which the shard has never heard.
    pub(super) fn check_keyspace(&self, shard: ShardId, id: KeyspaceId) -> Result<(), Refusal> {
        if id.is_eventual() {
            Err(ErrorKind::Invalid
                .because("an eventual keyspace takes no part in transactions and batches")
                .into())
        } else if id == KeyspaceId::DEFAULT
            || self.summary(shard).is_some_and(|it| it.catalog.knows(id))
        {
            Ok(())
        } else if !id.is_of_clients() || self.identity.lock < Level::VALUES {
            let reason = alloc::format!("there is no keyspace number {}; nothing was done", id.0);
            Err(Refusal::InvalidStep { reason })
        } else if self.replicas.get(&shard).is_some_and(|replica| replica.is_leader()) {
            Err(Refusal::for_now(Refusal::NEW_KEYSPACE, "the shard has not heard of the keyspace"))
        } else {
            Err(self.refusal(shard))
        }
    }

    /// Refuses a keyspace that was dropped.
    pub(super) fn check_kept(&self, shard: ShardId, id: KeyspaceId) -> Result<(), Refusal> {
        self.summary(shard).map_or(Ok(()), |summary| Ok(summary.catalog.check_kept(id)?))
    }

    /// Returns whether a write is a small note of the store itself, such as the receipt of a delete.
    pub(super) fn is_note(&self, shard: ShardId, write: &TxnWrite) -> bool {
        let keyspace = || self.summary(shard)?.catalog.get(write.key.keyspace);
        write.size() <= NOTE_BYTES_MAX && keyspace().is_some_and(Keyspace::is_system)
    }

    /// Refuses to add so many bytes to a keyspace in a transaction, which apply cannot refuse.
    pub(super) fn check_limit(
        &self,
        shard: ShardId,
        id: KeyspaceId,
        bytes: u64,
    ) -> Result<(), Refusal> {
        let Some(Summary { catalog, usage, .. }) = self.summary(shard) else { return Ok(()) };
        let bytes = bytes + usage.get(&id).unwrap_or(&0);
        catalog.get(id).map_or(Ok(()), |keyspace| Ok(keyspace.check_room(bytes)?))
    }

    /// As meta leader: proposes a change.
    pub(super) fn change_keyspace(
        &mut self,
        handle: RequestHandle,
        request: RequestId,
        mut change: KeyspaceChange,
    ) -> Result<(), Refusal> {
        change.check()?;
        change.check_allowed()?;
        self.check_session(request.session)?;
        // A new leader may not have applied the raise yet.
        let is_raised = self.replicas.get(&ShardId::META).is_some_and(|meta| {
            meta.level >= Level::UNDROP
                || (self.identity.lock >= Level::UNDROP && !meta.knows_its_past())
        });
        if let (KeyspaceChange::Drop(name), true) = (&change, is_raised) {
            change = KeyspaceChange::Retire(name.clone());
        } else if let (KeyspaceChange::Purge(name), false) = (&change, is_raised) {
            change = KeyspaceChange::Drop(name.clone());
        }
        self.propose(ShardId::META, handle.into(), &Command::ChangeKeyspace { request, change })
    }

    /// As meta leader: the keyspaces for a client.
    pub(super) fn keyspaces_view(&self) -> Keyspaces {
        let Keyspaces { catalog, followed, mut usage } = self.all_keyspaces();
        let catalog: Catalog = catalog.without_retired();
        usage.retain(|id, _| catalog.get(*id).is_some());
        Keyspaces { catalog, followed, usage }
    }

    /// As meta leader: the catalog with the sum of the reports.
    fn all_keyspaces(&self) -> Keyspaces {
        let mut usage = Usage::new();
        for (id, bytes) in self.catalog.reports.values().flat_map(|(_, usage)| usage) {
            let sum = usage.entry(*id).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        let catalog = self.summary(ShardId::META).map(|summary| Catalog::clone(&summary.catalog));
        Keyspaces { catalog: catalog.unwrap_or_default(), followed: self.followed(), usage }
    }

    fn followed(&self) -> u64 {
        let count = self.map.as_ref().map_or(0, |map| map.shard_count());
        let version = |shard: u32| self.catalog.reports.get(&ShardId(shard)).map_or(0, |it| it.0);
        (1..=count).map(version).min().unwrap_or(0)
    }

    /// As meta leader: asks for reports, if that is due.
    pub(super) fn tell_catalog(&mut self) {
        let catalog = self.summary(ShardId::META).map(|summary| Arc::clone(&summary.catalog));
        let Some(catalog) = catalog.filter(|it| it.version > 0 && self.is_meta_leader()) else {
            return self.catalog.reports.clear();
        };
        let is_due = self.catalog.asked_at.is_none_or(|at| at + REPORT_PAUSE <= self.now);
        if !is_due && self.followed() >= catalog.version {
            return;
        }
        self.catalog.asked_at = Some(self.now);
        for node in self.links.keys() {
            let has_it = self.catalog.known.get(node) >= Some(&catalog.version);
            let ask = KeyspaceMessage::Ask((!has_it).then(|| Arc::clone(&catalog)));
            self.outbox.send(*node, PeerMessage::Keyspace(ask));
        }
        self.on_keyspace_message(self.config.id, KeyspaceMessage::Ask(Some(catalog)));
    }

    pub(super) fn on_keyspace_message(&mut self, from: NodeId, message: KeyspaceMessage) {
        match message {
            KeyspaceMessage::Ask(catalog) => {
                if let Some(newer) = catalog.filter(|it| it.version > self.catalog.newest.version) {
                    self.follow_ring(&newer);
                    self.note_drops(&newer);
                    self.catalog.newest = newer;
                }
                let report = self.follow_catalog();
                match from == self.config.id {
                    true => self.on_keyspace_message(from, report),
                    false => self.outbox.send(from, PeerMessage::Keyspace(report)),
                }
            }
            KeyspaceMessage::Report { known, shards } if self.is_meta_leader() => {
                self.catalog.known.insert(from, known);
                self.catalog.reports.extend(
                    shards.into_iter().map(|(shard, version, usage)| (shard, (version, usage))),
                );
                self.mark_full();
            }
            KeyspaceMessage::Report { .. } => {}
        }
    }

    /// Tells of the keyspaces that a newer catalog drops or brings back.
    fn note_drops(&mut self, newer: &Catalog) {
        for old in &self.catalog.newest.keyspaces {
            let name: String = old.retired().map_or(old.name.as_str(), |it| it.0).into();
            self.outbox.push(Output::Event(match newer.get(old.id) {
                Some(new) if new.name == old.name => continue,
                Some(new) if new.retired().is_none() => {
                    Event::KeyspaceUndropped { name: new.name.clone() }
                }
                new => Event::KeyspaceDropped { name, is_final: new.is_none() },
            }));
        }
        let before = core::mem::take(&mut self.catalog.retired_at);
        for Keyspace { name, .. } in newer.keyspaces.iter().filter(|it| it.retired().is_some()) {
            self.catalog
                .retired_at
                .insert(name.clone(), before.get(name).copied().unwrap_or(self.now));
        }
    }

    /// Proposes the newest catalog in the shards that this node leads, and reports on them.
    fn follow_catalog(&mut self) -> KeyspaceMessage {
        let led =
            self.replicas.iter().filter(|(id, it)| **id != ShardId::META && it.knows_its_past());
        let summaries =
            led.filter_map(|(shard, replica)| Some((*shard, replica.summary.as_ref()?)));
        let shards: Vec<(ShardId, u64, Usage)> =
            summaries.map(|(shard, it)| (shard, it.catalog.version, it.usage.clone())).collect();
        let known = self.catalog.newest.version;
        for (shard, ..) in shards.iter().filter(|(_, version, _)| *version < known) {
            self.propose_catalog(*shard, Arc::clone(&self.catalog.newest));
        }
        KeyspaceMessage::Report { known, shards }
    }

    /// As meta leader: marks the keyspaces that have reached their limits, and no others. If another
    /// change comes first, it takes the version, and this entry does nothing.
    fn mark_full(&mut self) {
        let Keyspaces { mut catalog, followed, usage } = self.all_keyspaces();
        // Old versions must not take the last room.
        let lacks_room = self.disk.is_full || !self.full_disks().is_empty();
        let mut is_changed = lacks_room && !core::mem::take(&mut catalog.holds).is_empty();
        is_changed |= catalog.purge(|keyspace| {
            let retention = keyspace
                .setting(Setting::RetentionMs)
                .map_or(self.config.retention, Duration::from_millis);
            // A node with a full disk leads only if too few others have room, so writes are refused then.
            self.catalog
                .retired_at
                .get(&keyspace.name)
                .is_some_and(|at| self.disk.is_full || *at + retention <= self.now)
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
            self.propose_catalog(ShardId::META, Arc::new(catalog));
        }
    }

    /// Proposes a version of the catalog, once in a term.
    fn propose_catalog(&mut self, shard: ShardId, catalog: Arc<Catalog>) {
        let Some(replica) = self.replicas.get(&shard) else { return };
        let proposal = (replica.group.term(), catalog.version);
        if replica.catalog_proposed != proposal
            && self.propose_holding(shard, None, &Command::Catalog(catalog), Hold::Nothing).is_ok()
            && let Some(replica) = self.replicas.get_mut(&shard)
        {
            replica.catalog_proposed = proposal;
        }
    }
}
