//! Damage in data that no request has needed yet.
//!
//! The store reads all its data from time to time, and so finds damage early
//! ([`StorageReply::Decayed`](crate::storage::StorageReply::Decayed)). Until a request needs the
//! lost data, the node can serve the rest and keep its promises. But its repair begins by giving up
//! all its data ([`damage`](super::damage)). If two nodes of three did that at the same time, their
//! shards would be lost, even if each had lost only a little. So the node waits until the others
//! can do without it.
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

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::gossip::MemberState;
use crate::id::{LogIndex, NodeId, ShardId};
use crate::node::{Node, Phase, Replica};
use crate::storage::StorageDamage;
use crate::time::Instant;

/// The interval between two checks of the other nodes.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The length of a turn: the time in which all members hear of a node that gives up its data, after
/// an election if need be.
const TURN: Duration = Duration::from_secs(10);

/// Damage that is repaired once the others can do without this node.
#[derive(Debug)]
pub(in crate::node) struct Decay {
    damage: StorageDamage,
    /// The time of the next check.
    look_at: Instant,
    /// The commit index of each shard at the last check.
    committed: BTreeMap<ShardId, LogIndex>,
    /// The time since which the others can do without this node; none while they cannot.
    spared_since: Option<Instant>,
}

impl Node {
    /// The store has found damage in data that no request has needed.
    pub(in crate::node) fn on_decayed(&mut self, damage: StorageDamage) {
        let (look_at, committed) = (self.now, BTreeMap::new());
        self.decay.get_or_insert(Decay { damage, look_at, committed, spared_since: None });
    }

    /// Begins the repair if the others can do without this node and it is its turn.
    pub(in crate::node) fn on_decay_timeout(&mut self) {
        let is_running = matches!(self.phase, Phase::Running);
        let Some(decay) = self.decay.as_ref().filter(|it| is_running && it.look_at <= self.now)
        else {
            return;
        };
        // One repair at a time.
        let is_spared = self.identity.repair.is_none()
            && self.has_shared_cells()
            && self.replicas.iter().all(|(shard, replica)| {
                let committed = decay.committed.get(shard);
                committed.is_some_and(|committed| self.can_be_spared(replica, *committed))
            });
        let since = is_spared.then(|| decay.spared_since.unwrap_or(self.now));
        if since.is_some_and(|since| self.now >= since + TURN * self.place()) {
            let damage = decay.damage.clone();
            self.decay = None;
            return self.become_suspect(damage);
        }
        let commit_index =
            |(shard, replica): (&ShardId, &Replica)| (*shard, replica.group.commit_index());
        let committed = self.replicas.iter().map(commit_index).collect();
        let look_at = self.now + LOOK_INTERVAL;
        if let Some(decay) = &mut self.decay {
            (decay.look_at, decay.committed, decay.spared_since) = (look_at, committed, since);
        }
    }

    /// Returns whether a shard can do without its replica on this node. `committed` is its commit
    /// index of a moment ago.
    fn can_be_spared(&self, replica: &Replica, committed: LogIndex) -> bool {
        let (me, group) = (self.config.id, &replica.group);
        let configuration = group.configuration();
        if !configuration.all_voters().any(|voter| voter == me) {
            return true;
        }
        let gossip = self.hints.as_ref().map(|hints| &hints.gossip);
        let is_alive = |node: NodeId| {
            gossip.is_some_and(|gossip| gossip.state(node) == Some(MemberState::Alive))
        };
        configuration.is_quorum(|voter| voter != me)
            && configuration.all_voters().all(|voter| voter == me || is_alive(voter))
            && group.leader().is_some()
            && group.held_by_all() >= committed
    }

    /// The number of members before this node.
    fn place(&self) -> u32 {
        let members = self.map.iter().flat_map(|map| &map.members);
        let before = members.filter(|member| member.id < self.config.id).count();
        u32::try_from(before).unwrap_or(0)
    }
}
