//! The way of the schema from the meta group into every shard, and of the state of its indexes back.
//!
//! The meta leader asks all nodes for reports: with each heartbeat while a shard is behind or builds, else once a
//! second. A node that learns of a newer schema writes it into the logs of the shards that it leads. The meta leader
//! also drops the items of keyspaces that are gone for good. A cluster that never had an item sends none of this.
//!
//! **May touch:** the node's newest schema; the logs of replicas that lead, for entries of the schema.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::time::Duration;

use kv_types::id::{KeyspaceId, NodeId, ShardId, Term};
use kv_types::index::{Index, Schema, SchemaView};
use kv_types::machine::Command;
use kv_types::time::Instant;
use kv_types::wire::{PeerMessage, SchemaMessage, ShardSchema};

use super::shared::Core;
use super::shared::waiting::Hold;
use crate::tables::SortedMap;

/// The interval between two reports while nothing is under way.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// The schema in the shards, as a node knows it.
#[derive(Debug, Default)]
pub(super) struct Schemas {
    /// As meta leader: the version that each node has reported.
    known: SortedMap<NodeId, u64>,
    /// As meta leader: the last report of each shard.
    reports: SortedMap<ShardId, ShardSchema>,
    asked_at: Option<Instant>,
    /// The last version that this node has proposed in each shard, with the term.
    proposed: SortedMap<ShardId, (Term, u64)>,
}

impl Schemas {
    /// As meta leader: the schema with the sum of the reports.
    pub(super) fn view(&self, core: &Core) -> SchemaView {
        let shard_count: u32 = core.map.as_ref().map_or(0, |map| map.shard_count());
        let version =
            |shard: u32| self.reports.get(&ShardId(shard)).map_or(0, |(version, _)| *version);
        let mut view = SchemaView {
            schema: core.applied_schema(ShardId::META).cloned().unwrap_or_default(),
            followed: (1..=shard_count).map(version).min().unwrap_or(0),
            shard_count,
            builds: BTreeMap::new(),
        };
        for (id, build) in self.reports.values().flat_map(|(_, builds)| builds) {
            view.builds.entry(*id).or_default().add(build);
        }
        view
    }

    /// As meta leader: asks for reports, if that is due.
    pub(super) fn on_heartbeat(&mut self, core: &mut Core) {
        if core.applied_schema(ShardId::META).is_none() || !core.is_meta_leader() {
            return self.reports.clear();
        }
        let view: SchemaView = self.view(core);
        // An index whose maker has gone stays unfinished for good.
        let is_built = |index: &Index| view.is_built(index.id) && !planted!(UnfinishedIndexPolled);
        let is_calm: bool = view.followed >= view.schema.version
            && view.schema.indexes().all(|index| index.is_finished || is_built(index));
        let schema: Arc<Schema> = view.schema;
        if is_calm && self.asked_at.is_some_and(|at| core.now < at + REPORT_PAUSE) {
            return;
        }
        self.asked_at = Some(core.now);
        for node in core.links.keys() {
            let has_it: bool = self.known.get(node) >= Some(&schema.version);
            let ask = SchemaMessage::Ask((!has_it).then(|| Arc::clone(&schema)));
            core.outbox.send(*node, PeerMessage::Schema(ask));
        }
        self.drop_orphans(core, &schema);
        self.on_message(core, core.config.id, SchemaMessage::Ask(Some(schema)));
    }

    pub(super) fn on_message(&mut self, core: &mut Core, from: NodeId, message: SchemaMessage) {
        match message {
            SchemaMessage::Ask(schema) => {
                if let Some(newer) = schema.filter(|schema| schema.version > core.schema.version) {
                    core.schema = newer;
                }
                let report: SchemaMessage = self.follow(core);
                match from == core.config.id {
                    true => self.on_message(core, from, report),
                    false => core.outbox.send(from, PeerMessage::Schema(report)),
                }
            }
            SchemaMessage::Report { known, shards } if core.is_meta_leader() => {
                self.known.insert(from, known);
                self.reports.extend(shards);
            }
            SchemaMessage::Report { .. } => {}
        }
    }

    /// Proposes the newest schema in the shards that this node leads, and reports on them.
    fn follow(&mut self, core: &mut Core) -> SchemaMessage {
        let led = core
            .replicas
            .iter()
            .filter(|(shard, it)| **shard != ShardId::META && it.knows_its_past());
        let shards: alloc::vec::Vec<(ShardId, ShardSchema)> = led
            .map(|(shard, replica)| {
                let derived = replica.summary.as_ref().and_then(|summary| summary.derived.as_ref());
                (*shard, derived.map(|it| (it.schema.version, it.builds())).unwrap_or_default())
            })
            .collect();
        let known: u64 = core.schema.version;
        for (shard, _) in shards.iter().filter(|(_, (version, _))| *version < known) {
            let schema: Arc<Schema> = Arc::clone(&core.schema);
            self.propose(core, *shard, schema);
        }
        SchemaMessage::Report { known, shards }
    }

    /// As meta leader: drops the indexes and feeds of purged keyspaces. If another change comes first, it takes the
    /// version, and this entry does nothing.
    fn drop_orphans(&mut self, core: &mut Core, schema: &Schema) {
        let Some(summary) = core.summary(ShardId::META) else { return };
        let is_gone =
            |id: KeyspaceId| id != KeyspaceId::DEFAULT && summary.catalog.get(id).is_none();
        if let Some(schema) = schema.without(is_gone).filter(|_| !planted!(OrphanIndexStays)) {
            self.propose(core, ShardId::META, schema.into());
        }
    }

    /// Proposes a version of the schema, once in a term.
    fn propose(&mut self, core: &mut Core, shard: ShardId, schema: Arc<Schema>) {
        let Some(replica) = core.replicas.get(&shard) else { return };
        let proposal: (Term, u64) = (replica.group.term(), schema.version);
        if self.proposed.get(&shard) != Some(&proposal)
            && core.propose_holding(shard, None, &Command::Schema(schema), Hold::Nothing).is_ok()
        {
            self.proposed.insert(shard, proposal);
            mark!(SchemaProposed);
        }
    }
}
