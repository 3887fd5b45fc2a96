//! Ranges of keys that corruption has destroyed on all of their replicas.
//!
//! Anti-entropy cannot tell such keys from ones that never existed. So a node that has given up rows tells the others
//! until they are filled again. What all replicas lack at the same time is lost for good. Every host records that, so
//! that it outlasts any change of the members.

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::eventual::{Body, Losses, Placement, Unfilled};
use kv_types::id::NodeId;
use kv_types::level::FormatLevel;
use kv_types::machine::LocalCommand;
use kv_types::wire::repair::{CorruptRange, RowRange};

use super::Eventual;
use super::log::Purpose;
use crate::node::shared::Core;

/// A report comes with every beacon, so one that is this old has ended.
const REPORT_LIFE: Duration = Duration::from_secs(2);

impl Eventual {
    pub(super) fn tell_losses(&mut self, core: &mut Core, node: NodeId) {
        if *self.stored.losses != Losses::default() && core.level >= FormatLevel::LOST_RANGES {
            let id: u64 = self.next_message(core);
            self.tell(core, node, id, Body::Losses(Losses::clone(&self.stored.losses).into()));
        }
    }

    pub(super) fn on_losses(&mut self, core: &Core, from: NodeId, losses: Losses) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.unfilled = (losses.unfilled, core.now);
        }
        self.record_lost(core, losses.lost);
    }

    /// Records the parts of the own unfilled ranges that no other node can fill.
    pub(super) fn confirm_losses(&mut self, core: &Core) {
        let mut lost: Vec<CorruptRange> = Vec::new();
        for unfilled in &self.stored.losses.unfilled {
            for replicas in self.replica_sets(unfilled) {
                let parts: Vec<RowRange> = self.lacked_by_all(core, unfilled, &replicas);
                let damage = &unfilled.range.damage;
                lost.extend(
                    parts.into_iter().map(|rows| CorruptRange { rows, damage: damage.clone() }),
                );
            }
        }
        self.record_lost(core, lost);
    }

    /// Each set of nodes that may be the only ones with some keys of a range: during a move, also the former replicas.
    fn replica_sets(&self, Unfilled { keyspace, shard, .. }: &Unfilled) -> Vec<Vec<NodeId>> {
        let former = self.moves.former(*keyspace).map(|Placement { ring, replica_count }| {
            ring.preference(*shard).into_iter().take(*replica_count as usize).collect()
        });
        former.chain([self.stored.catalog.homes(*keyspace, *shard)]).collect()
    }

    fn lacked_by_all(&self, core: &Core, own: &Unfilled, replicas: &[NodeId]) -> Vec<RowRange> {
        let is_replica: bool = replicas.contains(&core.config.id);
        let mut parts: Vec<RowRange> = Vec::from_iter(is_replica.then(|| own.range.rows.clone()));
        // A former replica that is no host any more has nothing to give.
        for (reported, at) in replicas.iter().filter_map(|it| Some(&self.peers.get(it)?.unfilled)) {
            let reported = reported.iter().filter(|_| core.now < *at + REPORT_LIFE);
            let common = reported.flat_map(|theirs| {
                parts.iter().filter_map(|part| part.intersection(&theirs.range.rows))
            });
            parts = common.collect();
        }
        parts
    }

    fn record_lost(&mut self, core: &Core, mut ranges: Vec<CorruptRange>) {
        let known: &[CorruptRange] = &self.stored.losses.lost;
        ranges.retain(|range| known.iter().all(|it| it.rows != range.rows));
        if !ranges.is_empty() && core.level >= FormatLevel::LOST_RANGES && self.log.has_room() {
            self.propose(LocalCommand::RecordLost(ranges), Purpose::Nothing);
        }
    }
}
