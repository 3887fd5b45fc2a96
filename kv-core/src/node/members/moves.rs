//! Moving replicas: each leader carries out the target that the map gives its shard.
//!
//! A move takes several steps, each an entry of the shard's log. First the new nodes become
//! learners. When they have caught up, one joint change makes them voters, and the group leaves the
//! joint configuration by itself. Before each step the map must have the configuration from which
//! the step starts (see [`cluster`](kv_types::cluster)). So the leader reports every committed
//! configuration to the meta leader until the map has it.
//!
//! All of this is in the logs, so the next leader goes on from there.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::cluster::{MemberState, ShardEntry};
use kv_types::id::{Epoch, NodeId, ShardId, Term};
use kv_types::machine::{Command, MetaCommand};
use kv_types::time::Instant;
use kv_types::wire::{MapMessage, PeerMessage};

use super::slowness::Slowness;
use super::slowness::watchdog::Watchdog;
use super::spreading::Spreading;
use crate::node::shared::Core;
use crate::raft::Configuration;
use crate::tables::SortedMap;

/// The interval at which a configuration is reported until the map has it.
const REPORT_INTERVAL: Duration = Duration::from_millis(300);

/// The moves as the meta leader sees them.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// As meta leader: the placements that were proposed, each with the term, its epoch, and the
    /// time until which it is not proposed again.
    placing: SortedMap<ShardId, (Term, Epoch, Instant)>,
    /// The loads by which leaderships move.
    pub(crate) spreading: Spreading,
    pub(crate) slowness: Slowness,
    pub(crate) watchdog: Watchdog,
}

impl Moves {
    /// Once per heartbeat: takes the shards that this node leads one step towards their targets.
    pub(crate) fn advance(&mut self, core: &mut Core) {
        drop_dead_members(core);
        let Some(map) = &core.map else { return };
        let leads = |entry: &&ShardEntry| {
            core.replicas.get(&entry.shard).is_some_and(|replica| {
                let epoch = replica.group.configuration().epoch;
                let is_due = entry.target.is_some() || epoch != entry.epoch;
                replica.is_leader() && is_due
            })
        };
        let due: Vec<ShardEntry> = map.shards.iter().filter(leads).cloned().collect();
        due.iter().for_each(|entry| self.advance_shard(core, entry));
    }

    fn advance_shard(&mut self, core: &mut Core, entry: &ShardEntry) {
        let shard = entry.shard;
        // A node that has just died would stop the shard.
        let reachable = core.just_heard();
        let Some(replica) = core.replicas.get_mut(&shard) else { return };
        if !replica.group.is_configuration_committed() {
            return;
        }
        let configuration = replica.group.configuration().clone();
        if configuration.epoch > entry.epoch {
            return self.report_placement(core, shard, configuration);
        }
        let Some(target) = &entry.target else { return };
        if configuration.epoch < entry.epoch || configuration.is_joint() {
            return;
        }
        let voters: BTreeSet<NodeId> = target.iter().copied().collect();
        let newcomers = &voters - &configuration.voters;
        let is_same = voters == configuration.voters && configuration.learners.is_empty();
        let proposed = if is_same {
            replica.group.propose_same(core.now)
        } else if newcomers != configuration.learners && !newcomers.is_empty() {
            replica.group.propose_change(core.now, configuration.voters, newcomers)
        } else if 2 * voters.intersection(&reachable).count() <= voters.len() {
            // The joint configuration needs a majority of the new voters, and cannot be taken back without one.
            return;
        } else {
            replica.group.propose_change(core.now, voters, BTreeSet::new())
        };
        // A step that is not possible yet is tried again at the next heartbeat.
        if proposed.is_ok() {
            core.touched.insert(shard);
        }
    }

    /// Reports the configuration of a shard to the meta leader.
    fn report_placement(&mut self, core: &mut Core, shard: ShardId, configuration: Configuration) {
        let Some(replica) = core.replicas.get_mut(&shard) else { return };
        if core.now < replica.reported_at + REPORT_INTERVAL {
            return;
        }
        replica.reported_at = core.now;
        mark!(PlacementReported);
        if core.is_meta_leader() {
            return self.on_placed(core, shard, configuration);
        }
        if let Some(leader) = core.meta_leader() {
            let message = MapMessage::Placed { shard, configuration };
            core.outbox.send(leader, PeerMessage::Map(message));
        }
    }

    /// As meta leader: notes the configuration that the leader of a shard reports.
    pub(crate) fn on_placed(
        &mut self,
        core: &mut Core,
        shard: ShardId,
        configuration: Configuration,
    ) {
        let is_new = |epoch: Option<Epoch>| epoch.is_some_and(|epoch| epoch < configuration.epoch);
        let held = core.map.as_ref().and_then(|map| map.entry(shard)).map(|entry| entry.epoch);
        let term = core.replicas.get(&ShardId::META).map(|replica| replica.group.term());
        let proposed = self.placing.get(&shard).copied();
        let is_proposed = proposed.is_some_and(|(at, epoch, until)| {
            Some(at) == term && epoch >= configuration.epoch && core.now < until
        });
        if !is_new(held) || is_proposed || !core.is_meta_leader() {
            return;
        }
        let until = core.now + REPORT_INTERVAL * 10;
        let placing = term.map(|term| (term, configuration.epoch, until));
        self.placing.extend(placing.map(|placing| (shard, placing)));
        let command = MetaCommand::Placed { shard, configuration };
        propose_meta(core, command);
    }
}

/// As leader of shards with corrupt rows: removes the dead members that are leaving, before their successors join.
///
/// A successor needs a snapshot, and so the repair. That waits for all members, because one that came back would apply
/// entries without the losses of the others.
fn drop_dead_members(core: &mut Core) {
    let corrupt = core.corruption.ranges.iter().map(|range| range.rows.shard);
    let shards: BTreeSet<ShardId> =
        corrupt.chain(core.corruption.stalled.iter().copied()).collect();
    for shard in shards {
        let Some(replica) = core.replicas.get(&shard).filter(|it| it.is_leader()) else { continue };
        let configuration: &Configuration = replica.group.configuration();
        let dead: BTreeSet<NodeId> =
            configuration.members().filter(|it| is_dead_and_leaving(core, *it)).collect();
        if dead.is_empty() || configuration.is_joint() {
            continue;
        }
        let (voters, learners) = (&configuration.voters - &dead, &configuration.learners - &dead);
        let Some(replica) = core.replicas.get_mut(&shard) else { continue };
        if replica.group.propose_change(core.now, voters, learners).is_ok() {
            core.touched.insert(shard);
        }
    }
}

fn is_dead_and_leaving(core: &Core, node: NodeId) -> bool {
    let member = core.map.as_ref().and_then(|map| map.member(node));
    let seen = core.gossip.as_ref().and_then(|it| it.gossip.state(node));
    node != core.config.id
        && member.is_some_and(|it| it.state == MemberState::Leaving)
        && seen.is_none_or(|state| !state.is_live())
}

/// As meta leader: proposes a command that no client waits for.
fn propose_meta(core: &mut Core, command: MetaCommand) {
    let payload = Command::Meta(command).encode();
    if let Some(meta) = core.replicas.get_mut(&ShardId::META) {
        // If the command is refused, the next report brings it again.
        let _ = meta.group.propose(core.now, payload.into());
        core.touched.insert(ShardId::META);
    }
}
