//! The groups that a leader's heartbeat looks at: it repeats what may have been lost, and tells what is committed.
//!
//! With many shards such notices would be more messages than the entries, which carry them too. So the shards take
//! turns, and one that has had entries since its last turn leaves the notice to its next entry.

use core::time::Duration;

use kv_types::id::{NodeId, ShardId};
use kv_types::time::Instant;

use super::link::Link;
use super::replica::Replicas;
use crate::raft::Group;
use crate::tables::{ShardSet, SortedMap};

/// The number of shards with notices that need no turns.
const NOTICES_PER_HEARTBEAT: usize = 32;
/// The most heartbeats until a shard has its turn. A power of two, so that all smaller counts share a turn.
const TURNS_MAX: usize = 4;

/// The shards that this node leads, by what their followers lack.
#[derive(Debug, Default)]
pub(crate) struct CommitNotices {
    /// Their followers lack something.
    owed: ShardSet,
    /// Those of them in which that is more than a notice.
    lagging: ShardSet,
    /// The shards that have had entries since their last turn.
    fresh: ShardSet,
    heartbeat_count: u64,
}

impl CommitNotices {
    /// Notes the state of a group at the end of a step.
    pub(crate) fn note(&mut self, shard: ShardId, group: &Group) {
        let is_owed = group.needs_heartbeat();
        self.owed.set(shard, is_owed);
        self.lagging.set(shard, is_owed && !group.is_replicated());
    }

    /// The shards whose followers lack something.
    pub(crate) fn owed(&self) -> impl Iterator<Item = ShardId> {
        self.owed.iter()
    }

    /// Forgets a shard of which the node has no replica any more.
    pub(crate) fn forget(&mut self, shard: ShardId) {
        for shards in [&mut self.owed, &mut self.lagging, &mut self.fresh] {
            shards.remove(&shard);
        }
    }

    /// Sets whether the notice of a shard may wait for its next entry.
    pub(crate) fn set_fresh(&mut self, shard: ShardId, is_fresh: bool) {
        self.fresh.set(shard, is_fresh);
    }

    /// Once per heartbeat: lets the groups that are due send what their followers lack.
    pub(crate) fn tell(
        &mut self,
        now: Instant,
        links: &SortedMap<NodeId, Link>,
        replicas: &mut Replicas,
        touched: &mut ShardSet,
    ) {
        let Self { owed, lagging, fresh, heartbeat_count } = self;
        *heartbeat_count += 1;
        let turns = owed.iter().count().div_ceil(NOTICES_PER_HEARTBEAT).next_power_of_two();
        let turns = turns.min(TURNS_MAX) as u64;
        for shard in owed.iter() {
            let has_turn = (*heartbeat_count + u64::from(shard.0)).is_multiple_of(turns);
            let tells = has_turn && (turns == 1 || !fresh.contains(&shard));
            if has_turn {
                fresh.remove(&shard);
            }
            if (tells || shard == ShardId::META || lagging.contains(&shard))
                && let Some(replica) = replicas.get_mut(&shard)
            {
                let delay = |peer: NodeId| {
                    links.get(&peer).map_or(Duration::ZERO, |link| link.echo.timeout(now))
                };
                replica.group.repeat_lost(now, delay);
                touched.insert(shard);
            }
        }
    }
}
