//! The [`Core`]: the state that all parts of a node share. Nothing here names a part.
//!
//! A part reads and changes the fields directly, and calls on the core for what others need as well:
//!
//! - [`checks`] and [`unique`] refuse a request before it begins, and [`replies`] answer it;
//! - [`proposals`] and [`reading`] let work wait at a replica;
//! - [`leadership`] and [`placement`] know who leads and where replicas are;
//! - [`clocks`] has the wall time, and [`timing`] and [`tracing`] note where the time of a request goes.
//!
//! The other files have the types of the fields, beginning with [`replica`], [`link`] and [`outbox`].

pub(super) mod batches;
pub(super) mod checks;
pub(super) mod clocks;
mod corruption;
pub(super) mod deferral;
pub(super) mod disk;
pub(super) mod echo;
pub(crate) mod failures;
pub(super) mod gossip;
pub(super) mod held;
pub(super) mod leadership;
pub(super) mod link;
pub(super) mod locking;
pub(super) mod notices;
pub(super) mod outbox;
pub(super) mod pacing;
pub(super) mod phase;
pub(super) mod placement;
pub(super) mod planted;
pub(super) mod proposals;
pub(super) mod reading;
pub(super) mod replica;
pub(super) mod replies;
pub(super) mod rounds;
pub(super) mod stalls;
pub(super) mod stamps;
pub(super) mod states;
pub(super) mod timing;
pub(super) mod tracing;
pub(super) mod unique;
pub(super) mod wait_queues;
pub(super) mod waiting;
pub(super) mod watermark;

use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use alloc::vec::Vec;

use kv_types::cluster::{ClusterMap, Identity};
use kv_types::id::{AppendId, NodeId, RequestHandle, ShardId};
use kv_types::index::Schema;
use kv_types::level::FormatLevel;
use kv_types::rng::Rng;
use kv_types::storage::{HardState, LogCounters};
use kv_types::time::Instant;
use kv_types::wire::PeerFrame;

use super::{IgnoreReason, NodeConfig, Start};
use crate::observe::{Host, Recorder};
use crate::tables::{ShardSet, SortedMap};
use batches::WaitingBatch;
use clocks::OtherClocks;
use disk::Disk;
use gossip::Gossiping;
use link::Link;
use notices::CommitNotices;
use outbox::Outbox;
use pacing::{Backlog, LazyFollowers, PendingBytes};
use phase::{Formation, Phase};
use replica::{Removing, Replicas};
use rounds::Rounds;
use stamps::TimestampRequests;
use wait_queues::WaitQueues;

/// The state that all parts of a node share.
///
/// - `replicas`, `links` and `gossip` are empty unless the node runs. A suspect node sends peers only its last wishes.
/// - After each step the deadline of every replica is filed unless a link watches the group, and all changes that must
///   be durable are on their way to the store.
#[derive(Debug)]
pub(super) struct Core {
    // The node itself.
    pub(super) config: NodeConfig,
    pub(super) identity: Identity,
    pub(super) phase: Phase,
    /// The seed, and the last reading of both clocks.
    pub(super) start: Start,
    pub(super) started_at: Instant,
    /// The level of the cluster as far as this node knows, and at least [`FormatLevel::OLDEST`].
    pub(super) level: FormatLevel,
    pub(super) now: Instant,
    pub(super) other_clocks: OtherClocks,
    pub(super) rng: Rng,
    /// True once the process is shutting down.
    pub(super) is_stopping: bool,
    /// While this node is too slow to lead: the peer that was much faster.
    pub(super) faster_peer: Option<NodeId>,
    /// A node that has recovered from that gets no leadership back before this time.
    pub(super) probation_until: Instant,
    pub(super) stalls: stalls::Stalls,

    // The cluster.
    pub(super) map: Option<ClusterMap>,
    /// The node that last claimed to lead the meta group.
    pub(super) meta_leader: Option<NodeId>,
    /// The newest zones that a meta leader has sent.
    pub(super) zones: Arc<kv_types::zones::Zones>,
    /// The zone that this node was started with.
    pub(super) own_zone: Option<alloc::string::String>,
    pub(super) links: SortedMap<NodeId, Link>,
    pub(super) rounds: Rounds,
    /// True if the links must learn anew which shards this node leads.
    pub(super) is_leads_stale: bool,
    /// Gossip, and the hints that it gives.
    pub(super) gossip: Option<Gossiping>,
    /// The newest schema that the meta leader has told. The node proposes no other in its shards.
    pub(super) schema: Arc<Schema>,

    // The replicas.
    pub(super) replicas: Replicas,
    /// The number of replicas created so far. Each draws its timeouts from a random stream of its
    /// own.
    pub(super) replica_count: u64,
    /// The replicas that are being given up.
    pub(super) removing: SortedMap<ShardId, Removing>,
    /// The hard states of removed replicas, which stay for ever.
    pub(super) removed: SortedMap<ShardId, HardState>,
    /// The shards that the end of the step must look at.
    pub(super) touched: ShardSet,
    /// The shards that were touched since the last [`Node::check_touched`](crate::node::Node::check_touched).
    pub(super) unchecked: ShardSet,
    /// The deadlines of the groups that no link watches.
    pub(super) deadlines: BTreeSet<(Instant, ShardId)>,
    pub(super) commit_notices: CommitNotices,
    pub(super) lazy_followers: LazyFollowers,

    // Requests that wait.
    pub(super) pending_bytes: PendingBytes,
    /// The requests for timestamps, and the work that waits for them.
    pub(super) stamps: TimestampRequests,
    /// The shards with waiting reads or questions for a safe time.
    pub(super) reading: BTreeSet<ShardId>,
    /// The batched reads that wait, in the order of their rounds.
    pub(super) batches: Vec<WaitingBatch>,
    /// The clients of Redis that are blocked on a key.
    pub(super) wait_queues: WaitQueues,
    /// Requests that a stopping node will redirect once their shards have new leaders.
    pub(super) redirects: Vec<(RequestHandle, ShardId)>,

    // The ways out.
    pub(super) outbox: Outbox,
    pub(super) last_append: AppendId,
    /// Entries that the store is writing, and those that it is applying.
    pub(super) unwritten: Backlog,
    pub(super) unapplied: Backlog,
    /// The space and the speed of the own disk.
    pub(super) disk: Disk,
    /// The store's last report of corrupt blocks.
    pub(super) corruption: kv_types::wire::repair::Corruption,

    // Figures for observers.
    /// The times of requests.
    pub(super) recorder: Recorder,
    pub(super) log_counters: LogCounters,
    pub(super) ignored_frame_count: u64,
    pub(super) corruption_count: u64,
    /// The corrupt ranges for which a write was refused. The checks that note them change nothing else.
    pub(super) refused_ranges: core::cell::RefCell<BTreeSet<kv_types::wire::repair::RowRange>>,
    /// The last compaction that an operator has asked for.
    pub(super) compaction: Option<kv_types::storage::Compaction>,
    pub(super) host: Host,
}

impl Core {
    /// The core of a node that belongs to no cluster.
    pub(super) fn new(config: NodeConfig, identity: Identity, start: Start) -> Self {
        let Start { seed, now, .. } = start;
        let mut rng = Rng::fork(seed, "node");
        Self {
            identity,
            phase: Phase::Forming(Formation::new(now)),
            start,
            level: FormatLevel::OLDEST,
            started_at: now,
            now,
            other_clocks: OtherClocks::default(),
            is_stopping: false,
            faster_peer: None,
            probation_until: Instant::ZERO,
            stalls: stalls::Stalls::default(),
            map: None,
            meta_leader: None,
            zones: Default::default(),
            own_zone: None,
            links: SortedMap::new(),
            rounds: Rounds::new(rng.next_u64()),
            is_leads_stale: false,
            gossip: None,
            schema: Arc::default(),
            replicas: Replicas::default(),
            replica_count: 0,
            removing: SortedMap::new(),
            removed: SortedMap::new(),
            touched: ShardSet::default(),
            unchecked: ShardSet::default(),
            deadlines: BTreeSet::new(),
            commit_notices: CommitNotices::default(),
            lazy_followers: LazyFollowers::default(),
            pending_bytes: PendingBytes::new(config.pending_bytes_max),
            stamps: TimestampRequests::default(),
            reading: BTreeSet::new(),
            batches: Vec::new(),
            wait_queues: WaitQueues::default(),
            redirects: Vec::new(),
            outbox: Outbox::default(),
            last_append: AppendId(0),
            unwritten: Backlog::default(),
            unapplied: Backlog::default(),
            disk: Disk::new(),
            corruption: Default::default(),
            recorder: Recorder::new(now),
            log_counters: LogCounters::default(),
            ignored_frame_count: 0,
            corruption_count: 0,
            refused_ranges: Default::default(),
            compaction: None,
            host: Host::default(),
            rng,
            config,
        }
    }
}

impl Core {
    pub(super) fn advance(&mut self, now: Instant) {
        let stall_min = self.config.timings.heartbeat / 2;
        if now > self.now + stall_min {
            // Followers have no heartbeats, but they gossip.
            let timers = [self.rounds.heartbeat_at, self.gossip.as_ref().and_then(|it| it.due_at)];
            let due_at = timers.into_iter().flatten().min().map(|at| at.max(self.now));
            if let Some(due_at) = due_at.filter(|at| now > *at + stall_min) {
                planted!(StallsForgotten, return self.now = now);
                self.stalls.note(due_at, now.saturating_since(due_at));
            }
        }
        self.now = self.now.max(now);
        if self.now >= self.recorder.second_ends_at {
            self.recorder.turn(self.now);
        }
    }

    pub(super) fn reason_to_ignore(&self, frame: &PeerFrame) -> Option<IgnoreReason> {
        let is_listed = match &self.map {
            Some(_) => self.links.contains_key(&frame.from),
            None => self.config.peers.iter().any(|(peer, _)| *peer == frame.from),
        };
        let ours = self.identity.cluster.as_ref().map(|cluster| cluster.id);
        let link = self.links.get(&frame.from);
        if frame.to != self.config.id || frame.from == self.config.id {
            Some(IgnoreReason::WrongReceiver)
        } else if !is_listed {
            Some(IgnoreReason::UnknownSender)
        } else if ours.is_some() && frame.cluster.is_some() && frame.cluster != ours {
            Some(IgnoreReason::WrongCluster)
        } else if link.is_some_and(|link| link.incarnation != frame.from_incarnation) {
            Some(IgnoreReason::WrongIncarnation)
        } else {
            None
        }
    }

    /// Returns whether the store is too far behind to take further entries of other leaders.
    pub(super) fn is_store_behind(&self) -> bool {
        self.unwritten.bytes() + self.unapplied.bytes() > 2 * self.config.pending_bytes_max
    }
}
