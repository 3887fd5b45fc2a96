//! The part of `cluster status` about shards.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use kv_types::availability::{FewCopies, copies, few_copies_with_zones, survives_without};
use kv_types::cluster::{ClusterMap, ShardEntry};
use kv_types::group::Role;
use kv_types::id::{NodeId, ShardId, Term};
use kv_types::zones::Zones;
use serde_json::{Value as Json, json};

use crate::failure::Failure;
use crate::moves::{Loss, names, progress};
use crate::nodes::Row;
use crate::output;

/// State of all shards: from the map, and from the nodes that answered.
pub(crate) struct Shards<'a> {
    map: &'a ClusterMap,
    leaders: BTreeMap<ShardId, (Term, NodeId)>,
    reachable: BTreeSet<NodeId>,
    /// Nodes that answer, but are behind a shard's leader, cut off from it, or without the replica.
    catching_up: BTreeSet<(NodeId, ShardId)>,
    pub(crate) few_copies: Option<FewCopies>,
}

impl<'a> Shards<'a> {
    /// Puts the map and the answers together.
    pub(crate) fn new(map: &'a ClusterMap, zones: &Zones, rows: &[Row]) -> Self {
        let few_copies = few_copies_with_zones(map, Some(zones));
        let mut leaders = BTreeMap::new();
        for status in rows.iter().filter_map(Row::status) {
            for held in status.shards.iter().filter(|held| held.role == Role::Leader) {
                // The leader of an older term has not noticed yet that it was replaced.
                let newest = leaders.entry(held.shard).or_insert((held.term, status.node));
                *newest = (*newest).max((held.term, status.node));
            }
        }
        let well = rows.iter().filter(|row| row.is_well());
        let mut catching_up: BTreeSet<(NodeId, ShardId)> = BTreeSet::new();
        for row in rows {
            let Some((node, status)) = row.member_id().zip(row.status()) else { continue };
            let cut_off = leaders.keys().filter(|shard| !status.knows_leader_of(**shard));
            catching_up.extend(cut_off.chain(&row.catching_up).map(|shard| (node, *shard)));
        }
        Self {
            map,
            few_copies,
            leaders,
            reachable: well.filter_map(Row::member_id).collect(),
            catching_up,
        }
    }

    fn survives(&self, entry: &ShardEntry) -> Option<usize> {
        survives_without(entry, &self.reachable, |node| {
            self.catching_up.contains(&(node, entry.shard))
        })
    }

    /// The leader of the shard, by its own report.
    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.leaders.get(&shard).map(|(_, node)| *node)
    }

    /// The shards that no answering node leads.
    pub(crate) fn without_leader(&self) -> Vec<ShardId> {
        let shards = self.map.shards.iter().map(|entry| entry.shard);
        shards.filter(|shard| self.leader(*shard).is_none()).collect()
    }

    /// JSON for programs.
    pub(crate) fn json(&self) -> Json {
        self.map.shards.iter().map(|entry| self.entry_json(entry)).collect()
    }

    /// JSON for programs: the members that do not answer, with the shards that cannot do without
    /// them.
    pub(crate) fn losses_json(&self) -> Json {
        let losses = self.losses();
        losses.map(|(node, loss)| json!({ "node": node.0, "shards": loss.json() })).collect()
    }

    fn losses(&self) -> impl Iterator<Item = (NodeId, Loss)> {
        let nodes = self.map.members.iter().map(|member| member.id);
        nodes.filter_map(move |node| Some((node, Loss::of(self.map, node, &self.reachable)?)))
    }

    fn entry_json(&self, entry: &ShardEntry) -> Json {
        let ids = |nodes: &[NodeId]| nodes.iter().map(|id| id.0).collect::<Vec<_>>();
        json!({
            "shard": entry.shard.0,
            "epoch": entry.epoch.0,
            "leader": self.leader(entry.shard).map(|id| id.0),
            "voters": ids(&entry.voters),
            "outgoing": ids(&entry.outgoing),
            "learners": ids(&entry.learners),
            "goal": ids(&entry.goal),
            "move": progress(entry).map(|(word, _)| word),
            "survives": self.survives(entry),
            "copies": copies(entry),
        })
    }

    /// Text for people: a table, and a summary.
    pub(crate) fn print(&self, out: &mut dyn Write) -> Result<(), Failure> {
        let header = ["SHARD", "EPOCH", "LEADER", "SURVIVES", "VOTERS", "MOVE"];
        let mut table = vec![header.map(str::to_owned).to_vec()];
        table.extend(self.map.shards.iter().map(|entry| self.cells(entry)));
        output::print_table(&table, out)?;
        let map = self.map;
        let mut summary =
            format!("cluster {}: {} shards and the meta group s0", map.cluster, map.shard_count());
        let without_leader = self.without_leader();
        if without_leader.is_empty() {
            summary.push_str(", all with a leader");
        } else {
            let shards: Vec<_> = without_leader.iter().map(ToString::to_string).collect();
            summary.push_str(&format!("; no reachable leader: {}", shards.join(" ")));
        }
        writeln!(out, "{summary}")?;
        let survived = map.shards.iter().map(|entry| self.survives(entry));
        match survived.clone().min().flatten() {
            None => {
                let lost = survived.filter(Option::is_none).count();
                writeln!(out, "shards without a quorum, and therefore unavailable: {lost}")?;
            }
            Some(0) => {
                let bare = survived.filter(|count| *count == Some(0)).count();
                writeln!(out, "shards that cannot tolerate another node failure: {bare}")?;
            }
            Some(1) => writeln!(out, "every shard can tolerate at least 1 more node failure")?,
            Some(count) => {
                writeln!(out, "every shard can tolerate at least {count} more node failures")?
            }
        }
        for (_, loss) in self.losses() {
            writeln!(out, "{loss}")?;
        }
        if let Some(few) = &self.few_copies {
            writeln!(out, "{few}")?;
        }
        let moving = map.shards.iter().filter(|entry| progress(entry).is_some()).count();
        if moving > 0 {
            writeln!(out, "{moving} still to be moved")?;
        }
        Ok(())
    }

    fn cells(&self, entry: &ShardEntry) -> Vec<String> {
        let leader = self.leader(entry.shard).map_or_else(|| "-".to_owned(), |id| id.to_string());
        let survived = match self.survives(entry) {
            None => "no quorum".to_owned(),
            Some(count) => count.to_string(),
        };
        vec![
            entry.shard.to_string(),
            entry.epoch.0.to_string(),
            leader,
            survived,
            names(&entry.voters),
            progress(entry).map(|(_, sentence)| sentence).unwrap_or_default(),
        ]
    }
}
