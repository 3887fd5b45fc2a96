//! One node's measurement of its *quorum time*: how long a write would take to become durable on a majority if that
//! node were the leader.
//!
//! Probes leave at a fixed rate, and each is timed from the moment when it was due. A reply covers all earlier probes.
//! So delay, packet loss, a saturated link, a slow processor and a paused process all show up as time.

use core::cmp::Reverse;
use core::time::Duration;

use bytes::Bytes;
use kv_types::id::{NodeId, ShardId};
use kv_types::time::Instant;
use kv_types::wire::{PeerMessage, Probe, ProbeReply};

use crate::node::shared::Core;
use crate::tables::SortedMap;

/// The number of probes that are timed. Further ones are rarer: they make up for losses and fetch the peers' results.
const TIMED_COUNT: u32 = 8;
pub(super) const PROBES_PER_HEARTBEAT: u32 = 2;

/// The replies of one peer.
#[derive(Debug, Default)]
struct Replies {
    /// The number of timed probes that they cover, and the sum of their times.
    count: u32,
    sum: Duration,
    /// The shortest time that a write to both disks was seen to take.
    sync: Option<Duration>,
    /// The peer's own quorum time.
    result: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Series {
    pub(super) comparison: u64,
    shard: ShardId,
    padding: Bytes,
    /// The peer that asked for this series; none if this node compares itself. That peer is not probed: it may be
    /// overloaded already, and a leader that needs it for its quorum would be no better.
    inviter: Option<NodeId>,
    begun_at: Instant,
    /// The time of the next probe; none once the series has ended.
    pub(super) due_at: Option<Instant>,
    replies: SortedMap<NodeId, Replies>,
}

impl Series {
    pub(super) fn new(
        now: Instant,
        comparison: u64,
        shard: ShardId,
        padding: Bytes,
        inviter: Option<NodeId>,
    ) -> Self {
        Self {
            inviter,
            comparison,
            shard,
            padding,
            begun_at: now,
            due_at: Some(now),
            replies: SortedMap::new(),
        }
    }

    /// Sends the next probe to the other voters, if it is due.
    pub(super) fn send_due(&mut self, core: &mut Core) {
        if self.due_at.take_if(|at| *at <= core.now).is_none() {
            return;
        }
        let (interval, elapsed) = (interval(core), core.now.saturating_since(self.begun_at));
        let Some(replica) = core.replicas.get(&self.shard).filter(|_| elapsed < time_limit(core))
        else {
            return;
        };
        let number: u32 = (elapsed.as_nanos() / interval.as_nanos().max(1)) as u32;
        let step: u32 = if number <= TIMED_COUNT { 1 } else { 2 * PROBES_PER_HEARTBEAT };
        self.due_at = Some(self.begun_at + interval * (number + step));
        let padding: Bytes = if number < TIMED_COUNT { self.padding.clone() } else { Bytes::new() };
        let probe = Probe {
            comparison: self.comparison,
            number,
            shard: self.inviter.is_none().then_some(self.shard),
            padding,
        };
        for voter in replica
            .group
            .configuration()
            .all_voters()
            .filter(|voter| core.links.contains_key(voter) && Some(*voter) != self.inviter)
        {
            core.outbox.send(voter, PeerMessage::Probe(probe.clone()));
        }
    }

    pub(super) fn on_reply(&mut self, core: &Core, from: NodeId, reply: ProbeReply) {
        let time = |micros: u32| Duration::from_micros(micros.into());
        // A leader and its follower write in parallel, and a write waits for both.
        let sync: Duration = core.disk.sync_time(core.now).max(time(reply.sync_micros));
        let replies: &mut Replies = self.replies.entry(from).or_default();
        replies.sync = replies.sync.into_iter().chain([sync]).min();
        replies.result = reply.result_micros.map(time).or(replies.result);
        while replies.count < TIMED_COUNT && replies.count <= reply.number {
            replies.sum +=
                core.now.saturating_since(self.begun_at + interval(core) * replies.count);
            replies.count += 1;
        }
    }

    /// The mean quorum time, once a majority has replied to all timed probes.
    pub(super) fn result(&self, core: &Core) -> Option<Duration> {
        quorum_time(core, self.shard, |peer| {
            let replies: &Replies = self.replies.get(&peer)?;
            let round_trip = (replies.sum / TIMED_COUNT).max(core.stalls.mean_delay(core.now));
            (replies.count == TIMED_COUNT).then_some(round_trip + replies.sync?)
        })
    }

    /// The peer with the shortest quorum time, once enough peers for a majority have reported theirs.
    pub(super) fn fastest_peer(&self, core: &Core) -> Option<(Duration, NodeId)> {
        quorum_time(core, self.shard, |peer| self.replies.get(&peer)?.result)?;
        self.replies.iter().filter_map(|(peer, replies)| Some((replies.result?, *peer))).min()
    }
}

fn interval(core: &Core) -> Duration {
    core.config.timings.heartbeat / PROBES_PER_HEARTBEAT
}

/// A leader whose round trips take much longer than this allows loses its quorum anyway.
pub(super) fn time_limit(core: &Core) -> Duration {
    2 * core.config.timings.election_max
}

/// The time within which a majority of the shard's voters responds to this node, given the time of each peer.
pub(super) fn quorum_time(
    core: &Core,
    shard: ShardId,
    of_peer: impl Fn(NodeId) -> Option<Duration>,
) -> Option<Duration> {
    let time =
        |voter: NodeId| if voter == core.config.id { Some(Duration::ZERO) } else { of_peer(voter) };
    let Reverse(time) =
        core.replicas.get(&shard)?.group.reached(|voter| time(voter).map(Reverse))??;
    Some(time)
}
