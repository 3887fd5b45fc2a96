//! Snapshots for replicas that have all entries but [cannot apply them](crate::raft::Group::stall).
//!
//! Raft sees no need for such a snapshot, so the replica asks its leader until it has installed one.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{NodeId, ShardId};
use kv_types::time::Instant;
use kv_types::wire::PeerMessage;
use kv_types::wire::repair::RepairMessage;

use crate::node::shared::Core;
use crate::node::shared::replica::Replica;

/// The least pause between two requests.
const REQUEST_PAUSE: Duration = Duration::from_millis(200);
/// The time for which a request counts.
const REQUEST_LIFE: Duration = Duration::from_secs(2);
/// The time in which a new leader gets the requests of all stalled replicas.
const LEADER_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct SnapshotRequests {
    /// As leader: the time of the last request of each replica.
    received: BTreeMap<(ShardId, NodeId), Instant>,
    ask_at: Instant,
}

impl SnapshotRequests {
    /// Asks the leader of each stalled shard for a snapshot.
    pub(crate) fn ask(&mut self, core: &mut Core) {
        if core.now < self.ask_at || core.corruption.stalled.is_empty() {
            return;
        }
        self.ask_at = core.now + REQUEST_PAUSE;
        for shard in core.corruption.stalled.clone() {
            self.hand_over(core, shard);
            let leader = core.replicas.get(&shard).and_then(|replica| replica.group.leader());
            if let Some(leader) = leader.filter(|it| core.can_repair(*it) == Some(true)) {
                let message = RepairMessage::WantSnapshot(shard);
                core.outbox.send(leader, PeerMessage::Repair(message.into()));
            }
        }
    }

    /// As a stalled leader: hands over to a voter that is not stalled. If all are, it stays and tells clients why.
    fn hand_over(&mut self, core: &mut Core, shard: ShardId) {
        let now: Instant = core.now;
        let has_heard_all = |it: &Replica| it.is_leader() && now >= it.role_since + LEADER_PAUSE;
        if !core.replicas.get(&shard).is_some_and(has_heard_all) {
            return;
        }
        core.sync_contact(shard);
        let stalled: Vec<NodeId> = self.requesters(now, shard);
        let Some(Replica { group, .. }) = core.replicas.get_mut(&shard) else { return };
        let successor: Option<NodeId> = group.successors(now).find(|it| !stalled.contains(it));
        if successor.is_some_and(|to| group.transfer(now, to).is_ok()) {
            core.touched.insert(shard);
        }
    }

    pub(crate) fn on_request(&mut self, core: &mut Core, from: NodeId, shard: ShardId) {
        let replica = core.replicas.get(&shard);
        if replica.is_some_and(|it| it.is_leader() && it.group.configuration().is_member(from)) {
            self.received.insert((shard, from), core.now);
            core.touched.insert(shard);
        }
    }

    /// As leader: the replicas that have asked lately.
    pub(super) fn requesters(&mut self, now: Instant, shard: ShardId) -> Vec<NodeId> {
        self.received.retain(|_, at| now < *at + REQUEST_LIFE);
        self.received.keys().filter(|(of, _)| *of == shard).map(|(_, node)| *node).collect()
    }
}
