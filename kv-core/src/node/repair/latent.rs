//! Damage in data that no request has needed yet.
//!
//! The scrub finds damage in the WAL early ([`StorageReply::Decayed`](kv_types::storage::StorageReply::Decayed)), and
//! some corrupt blocks cannot be [repaired by range](super::ranges). Until a request needs the lost data, the node can
//! serve the rest and keep its promises. But its repair begins by giving up all its data ([`damage`](super::damage)).
//! If two nodes of three did that at the same time, their shards would be lost, even if each had lost only a little. So
//! the node waits until the others can do without it.
//!
//! They can if for every shard in which the node votes
//!
//! - the other voters are a majority without it, so a shard with one or two copies keeps them;
//! - the other voters are alive according to gossip;
//! - all voters hold the entries that were committed a moment ago. A replica that is being repaired
//!   fails this test, because its leader has committed a barrier that the replica does not hold yet
//!   ([`raft`](crate::raft)).
//!
//! If several nodes wait, this becomes true for all of them at once. So each node also waits for
//! its turn, by its place among the members. A turn is long enough to notice that another node has
//! begun.
//!
//! All this is only caution. Nodes that begin at the same time after all are suspect like any
//! others, and serve nothing wrong.
//!
//! **What this leaves out:** damage that a request has met. Its repair cannot wait.

use core::time::Duration;

use kv_types::id::{LogIndex, NodeId, ShardId};
use kv_types::storage::StorageDamage;
use kv_types::time::Instant;

use crate::gossip::MemberState;
use crate::node::shared::Core;
use crate::node::shared::phase::Phase;
use crate::node::shared::replica::Replica;
use crate::tables::SortedMap;

/// The interval between two checks of the other nodes.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The length of a turn: the time in which all members hear of a node that gives up its data, after
/// an election if need be.
const TURN: Duration = Duration::from_secs(10);

/// Damage that no request has met yet.
#[derive(Debug, Default)]
pub(crate) struct LatentDamage {
    found: Option<Finding>,
}

/// Damage that is repaired once the others can do without this node.
#[derive(Debug)]
pub(crate) struct Finding {
    damage: StorageDamage,
    /// The time of the next check.
    look_at: Instant,
    /// The commit index of each shard at the last check.
    committed: SortedMap<ShardId, LogIndex>,
    /// The time since which the others can do without this node; none while they cannot.
    spared_since: Option<Instant>,
}

impl LatentDamage {
    /// The store has found damage in data that no request has needed.
    pub(crate) fn on_found(&mut self, core: &mut Core, damage: StorageDamage) {
        let (look_at, committed) = (core.now, SortedMap::new());
        self.found.get_or_insert(Finding { damage, look_at, committed, spared_since: None });
    }

    /// The damage, if its repair is to begin: the others can do without this node, and it is its turn.
    /// `has_shared_cells` says the first for the eventual keyspaces.
    pub(crate) fn on_timeout(
        &mut self,
        core: &mut Core,
        has_shared_cells: bool,
    ) -> Option<StorageDamage> {
        let is_running = matches!(core.phase, Phase::Running);
        let finding =
            self.found.as_ref().filter(|finding| is_running && finding.look_at <= core.now)?;
        // One repair at a time.
        let is_spared = core.identity.repair.is_none()
            && has_shared_cells
            && core.replicas.iter().all(|(shard, replica)| {
                let committed = finding.committed.get(shard);
                committed.is_some_and(|committed| can_be_spared(core, replica, *committed))
            });
        let since = is_spared.then(|| finding.spared_since.unwrap_or(core.now));
        if since.is_some_and(|since| core.now >= since + TURN * place(core)) {
            return self.found.take().map(|finding| finding.damage);
        }
        let commit_index =
            |(shard, replica): (&ShardId, &Replica)| (*shard, replica.group.commit_index());
        let committed = core.replicas.iter().map(commit_index).collect();
        let look_at = core.now + LOOK_INTERVAL;
        if let Some(finding) = &mut self.found {
            (finding.look_at, finding.committed, finding.spared_since) =
                (look_at, committed, since);
        }
        None
    }
}

/// Returns whether a shard can do without its replica on this node. `committed` is its commit
/// index of a moment ago.
fn can_be_spared(core: &Core, replica: &Replica, committed: LogIndex) -> bool {
    let (me, group) = (core.config.id, &replica.group);
    let configuration = group.configuration();
    if !configuration.all_voters().any(|voter| voter == me) {
        return true;
    }
    let gossip = core.gossip.as_ref().map(|state| &state.gossip);
    let is_alive =
        |node: NodeId| gossip.is_some_and(|gossip| gossip.state(node) == Some(MemberState::Alive));
    configuration.is_quorum(|voter| voter != me)
        && configuration.all_voters().all(|voter| voter == me || is_alive(voter))
        && group.leader().is_some()
        && group.held_by_all() >= committed
}

/// The number of members before this node.
fn place(core: &Core) -> u32 {
    let members = core.map.iter().flat_map(|map| &map.members);
    let before = members.filter(|member| member.id < core.config.id).count();
    u32::try_from(before).unwrap_or(0)
}
