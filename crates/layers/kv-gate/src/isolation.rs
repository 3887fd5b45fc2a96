//! Decides when a node has been without a quorum for so long that its clients should move to another node.
//!
//! This is separate from [`Gate`](crate::Gate) because the HTTP frontend needs the same verdict. It reads the node's
//! own status rather than probing the cluster, so it adds no traffic to an idle node.

use std::time::Duration;

use kv_types::gossip::MemberState;
use kv_types::id::ShardId;
use kv_types::status::Status;
use kv_types::time::Instant;

/// Tells a lasting loss of quorum from an election.
#[derive(Clone, Debug)]
pub struct IsolationDetector {
    grace: Duration,
    lost_at: Option<Instant>,
}

impl IsolationDetector {
    /// How often a driver should call [`IsolationDetector::observe`].
    pub const INTERVAL: Duration = Duration::from_millis(250);

    /// A detector for a node with this [leader wait](crate::Config::leader_wait) and maximum election timeout.
    pub fn new(leader_wait: Duration, election_max: Duration) -> Self {
        // Even an election with a split vote must not disconnect anyone, however short the leader wait is.
        Self { grace: leader_wait.max(2 * election_max), lost_at: None }
    }

    /// Takes the node's current status, or none if it does not respond. Returns whether the node is isolated.
    pub fn observe(&mut self, now: Instant, status: Option<&Status>) -> bool {
        if status.is_some_and(has_quorum) {
            self.lost_at = None;
            return false;
        }
        now >= *self.lost_at.get_or_insert(now) + self.grace
    }
}

/// One unavailable shard does not count: it is unavailable through every node, and the other shards still work.
fn has_quorum(status: &Status) -> bool {
    // Every write and every pub/sub message goes through the meta leader.
    if let Some(meta) = status.shards.iter().find(|replica| replica.shard == ShardId::META) {
        return meta.leader.is_some();
    }
    let count =
        |state: MemberState| status.peers.iter().filter(|peer| peer.state == Some(state)).count();
    let alive: usize = count(MemberState::Alive);
    let sees_majority: bool =
        alive > 0 && 2 * alive >= status.peers.len() - count(MemberState::Left);
    sees_majority
        || (!status.shards.is_empty()
            && status.shards.iter().all(|replica| replica.leader.is_some()))
}
