//! A node: its shards, its links to other nodes, and the clients that wait.
//!
//! [`Node`] is a pure state machine. A driver calls [`Node::handle`] with an input and the time,
//! then drains [`Node::poll_output`], and then sets one timer for [`Node::poll_timeout`]. Only
//! `handle`, and `handle_all` for several inputs in one step, change a node. They never fail or
//! block, and neither peers nor clients can make them panic: foreign and stale input is ignored and
//! counted before the node asserts anything about its own state.
//!
//! # Node and groups
//!
//! A [`Group`](crate::raft::Group) is the Raft replica of one shard. It knows no links, other
//! shards or files. The node owns the groups and everything that all of them share: one frame per
//! peer and step ([`outbox`]), one append to the store per step, liveness and leadership once per
//! pair of nodes ([`link`](contact::link), [`confirm`](contact::confirm),
//! [`silence`](contact::silence)), and one set of deadlines. An input touches only the shards that
//! it concerns. At the end of the step, [`Node::settle`] goes through these.
//!
//! # Life of a write
//!
//! `Request(Write)` → the write gets its commit timestamp → it is proposed → `Store(Append)`, and
//! at the same time appends to the followers → a majority holds the entry durably, so it is
//! committed → `Store(Apply)` → the outcome answers the client. If the leadership is lost on the
//! way, the client is told `NotLeader` and repeats the request under the same id; the session table
//! makes sure that it takes effect once. [`writes`] has the details, and the
//! [`oracle`](timestamps::oracle) issues the timestamps.
//!
//! # Life of a read
//!
//! `Request(Read)` → the read notes the commit index and the next round of confirmation → a
//! majority confirms that round, and the index is applied → `Store(Query)` → the value answers the
//! client. A read at a timestamp first waits until no earlier write can come
//! ([`at_leader`](reads::at_leader)).
//!
//! # Life of a transaction
//!
//! The steps of a transaction (`Request(Txn)`) lock keys and ranges ([`locking`](txn::locking),
//! [`steps`](txn::steps), [`scans`](txn::scans)). The last steps prepare its parts on all shards
//! but one, and let that one decide. The leaders make sure that every participant learns the
//! decision ([`finish`](txn::finish)), and that deadlocks end ([`deadlocks`](txn::deadlocks)).
//!
//! # Reads at replicas
//!
//! `Request(ReadReplica)` → the leader gives out a safe time ([`safe_time`](reads::safe_time)) →
//! its index is applied here → `Store(Query)` at the safe time → the value answers the client
//! ([`at_replica`](reads::at_replica)).

mod applying;
mod config;
mod contact;
mod crowding;
mod eventual;
mod incoming;
mod invariants;
mod io;
mod keyspaces;
mod meeting;
mod members;
mod outbox;
mod pacing;
mod planted;
mod reads;
mod released;
mod repair;
mod replica;
mod requests;
mod stored;
mod sweeping;
mod timestamps;
mod txn;
mod waiting;
mod watching;
mod writes;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;

pub use crate::raft::{LeaseConfig, Limits, Timings};
pub use config::{ConfigError, ConfigErrors, NodeConfig};
pub use io::{Arrival, Budget, Event, IgnoreReason, Input, LinkState, Output, Start, TimerReason};
pub use kv_types::availability::REACHABLE_WITHIN;
pub use kv_types::status::{PeerStatus, ShardStatus, Status};

use crate::cluster::{ClusterMap, Identity};
use crate::id::{AppendId, Epoch, NodeId, RequestHandle, ShardId, Term};
use crate::observe::{Host, Recorder};
use crate::raft::Role;
use crate::rng::Rng;
use crate::storage::{HardState, LogCounters, Recovered, StorageDamage};
use crate::tables::{SerialMap, ShardSet};
use crate::time::Instant;
use crate::wire::{ClientRequest, Refusal};
use applying::Deferrals;
use contact::confirm::Rounds;
use contact::link::Link;
use contact::news::News;
use eventual::Eventual;
use keyspaces::CatalogNews;
use members::formation::Formation;
use members::forward::Forwards;
use members::gossip::Hints;
use members::map::Removing;
use members::runs::Witness;
use members::upgrade::Upgrade;
use outbox::{Outbox, Sender};
use pacing::{Backlog, Spares};
use reads::at_leader::ServedRead;
use reads::at_replica::ReplicaReads;
use repair::decay::Decay;
use repair::disk::Disk;
use repair::snapshots::Snapshots;
use replica::{Replica, Replicas, Reported};
use sweeping::Sweeps;
use timestamps::asking::TimestampRequests;
use timestamps::clocks::OtherClocks;
use timestamps::oracle::Oracle;
use txn::deadlocks::Deadlocks;
use txn::scans::Probe;
use writes::PendingBytes;

#[derive(Debug)]
enum Phase {
    /// The node belongs to no cluster yet.
    Forming(Formation),
    /// The node is a member.
    Running,
    /// The node has the id of a member but not its data, or was not part of the cluster when it was
    /// formed.
    Wiped,
    /// The node was removed from the cluster.
    Removed,
    /// The node's stored data are damaged, and must be set aside.
    Suspect(StorageDamage),
}

/// One node.
///
/// - `replicas`, `links` and `hints` are empty unless the node runs. A suspect node sends peers
///   only its last wishes.
/// - After each step the deadline of every replica is filed unless a link watches the group, and
///   all changes that must be durable are on their way to the store.
#[derive(Debug)]
pub struct Node {
    config: NodeConfig,
    identity: Identity,
    /// The seed, and the last reading of both clocks.
    start: Start,
    started_at: Instant,
    rng: Rng,
    now: Instant,
    phase: Phase,
    map: Option<ClusterMap>,
    replicas: Replicas,
    links: BTreeMap<NodeId, Link>,
    rounds: Rounds,
    forwards: Forwards,
    /// The requests for timestamps, and the work that waits for them.
    stamps: TimestampRequests,
    oracle: Oracle,
    snapshots: Snapshots,
    outbox: Outbox,
    /// The shards that the end of the step must look at.
    touched: ShardSet,
    /// The shards that were touched since the last [`Node::check_touched`].
    unchecked: ShardSet,
    /// The shards with waiting reads or questions for a safe time.
    reading: BTreeSet<ShardId>,
    news: News,
    /// The deadlines of the groups that no link watches.
    deadlines: BTreeSet<(Instant, ShardId)>,
    /// True if the links must learn anew which shards this node leads.
    is_leads_stale: bool,
    last_append: AppendId,
    /// Candidates whose votes for themselves are on their way to the disk.
    own_votes: BTreeSet<(AppendId, ShardId)>,
    pending_bytes: PendingBytes,
    spares: Spares,
    deferrals: Deferrals,
    /// True while the processor is scarce.
    is_crowded: bool,
    meetings: meeting::Meetings,
    unwritten: Backlog,
    unapplied: Backlog,
    log_counters: LogCounters,
    disk: Disk,
    ignored_frame_count: u64,
    /// True if the log of the meta group is known to hold the map.
    is_bootstrapped: bool,
    /// The term in which this node, as meta leader, proposed the map.
    bootstrap_term: Term,
    /// The number of replicas created so far. Each draws its timeouts from a random stream of its
    /// own.
    replica_count: u64,
    /// The replicas that are being given up.
    removing: BTreeMap<ShardId, Removing>,
    /// The hard states of removed replicas, which stay for ever.
    removed: BTreeMap<ShardId, HardState>,
    /// The node that last claimed to lead the meta group.
    meta_leader: Option<NodeId>,
    /// As meta leader: the time at which the version of the map was last sent.
    map_told_at: Instant,
    /// As meta leader: the placements that were proposed, each with the term, its epoch, and the
    /// time until which it is not proposed again.
    placing: BTreeMap<ShardId, (Term, Epoch, Instant)>,
    /// Reads that the store is working on.
    served: SerialMap<RequestHandle, ServedRead>,
    /// Scans of transactions for which the store is looking for the end of the page.
    probes: BTreeMap<RequestHandle, Probe>,
    /// The time of the next look at the transactions; none if there were none at the last one.
    txn_tick_at: Option<Instant>,
    /// The number of the last wait for a lock.
    last_wait: u64,
    /// The last grant of this process.
    last_grant: u64,
    deadlocks: Deadlocks,
    /// The reads at this node's replicas, which need no leadership.
    levels: ReplicaReads,
    /// Gossip, and the hints that it gives.
    hints: Option<Hints>,
    /// Damage that no request has met yet.
    decay: Option<Decay>,
    /// The level of the cluster, and the raise that is under way.
    upgrade: Upgrade,
    /// None unless the driver has the runs of the data directory watched.
    witness: Option<Witness>,
    other_clocks: OtherClocks,
    catalog: CatalogNews,
    sweeps: Sweeps,
    eventual: Eventual,
    /// The times of requests.
    recorder: Recorder,
    host: Host,
}

impl Node {
    /// Creates a node from the state that its store recovered. The caller must drain its outputs.
    ///
    /// # Errors
    /// If the configuration cannot work, or the data directory belongs to another one. *Nothing was
    /// changed.*
    pub fn new(
        config: NodeConfig,
        recovered: Recovered,
        start: Start,
    ) -> Result<Self, ConfigErrors> {
        let Start { seed, now, .. } = start;
        config.validate()?;
        check_identity(&config, &recovered.identity)?;
        let mut rng = Rng::fork(seed, "node");
        let rounds = Rounds::new(rng.next_u64());
        let upgrade = Upgrade::new(&recovered);
        let pending_bytes = PendingBytes::new(config.pending_bytes_max);
        let mut node = Self {
            config,
            identity: recovered.identity,
            start,
            started_at: now,
            rng,
            now,
            phase: Phase::Forming(Formation::new(now)),
            map: None,
            replicas: Replicas::default(),
            links: BTreeMap::new(),
            rounds,
            forwards: Forwards::default(),
            stamps: TimestampRequests::default(),
            oracle: Oracle::new(now),
            snapshots: Snapshots::default(),
            outbox: Outbox::default(),
            touched: ShardSet::default(),
            unchecked: ShardSet::default(),
            reading: BTreeSet::new(),
            news: News::default(),
            deadlines: BTreeSet::new(),
            is_leads_stale: false,
            last_append: AppendId(0),
            own_votes: BTreeSet::new(),
            pending_bytes,
            spares: Spares::default(),
            deferrals: Deferrals::default(),
            is_crowded: false,
            meetings: meeting::Meetings::default(),
            unwritten: Backlog::default(),
            unapplied: Backlog::default(),
            log_counters: LogCounters::default(),
            disk: Disk::new(),
            ignored_frame_count: 0,
            is_bootstrapped: false,
            bootstrap_term: Term(0),
            replica_count: 0,
            removing: BTreeMap::new(),
            removed: BTreeMap::new(),
            meta_leader: None,
            map_told_at: Instant::ZERO,
            placing: BTreeMap::new(),
            served: SerialMap::default(),
            probes: BTreeMap::new(),
            txn_tick_at: None,
            last_wait: 0,
            last_grant: 0,
            deadlocks: Deadlocks::default(),
            levels: ReplicaReads::default(),
            hints: None,
            decay: None,
            upgrade,
            witness: None,
            other_clocks: OtherClocks::default(),
            catalog: CatalogNews::default(),
            sweeps: Sweeps::default(),
            eventual: Eventual::default(),
            recorder: Recorder::new(now),
            host: Host::default(),
        };
        let is_set_aside = node.identity.repair.as_ref().is_some_and(|repair| repair.is_set_aside);
        match recovered.damage {
            Some(damage) if is_set_aside => {
                node.outbox.push(Output::Event(Event::Damaged(damage)));
                node.start_replicas(recovered.groups);
            }
            Some(damage) => node.become_suspect(damage),
            None if node.was_removed() => node.stay_removed(),
            None if node.identity.cluster.is_some() => node.start_replicas(recovered.groups),
            None => {}
        }
        node.step(now, [Input::Timeout.into()]);
        Ok(node)
    }

    /// Takes all that has arrived, in order, as one step with one append and one frame per peer. Never fails or
    /// blocks. The caller must then drain [`Node::poll_output`], and must read `now` after the last arrival: the
    /// promises of a voter must not begin earlier.
    pub fn step(&mut self, now: Instant, arrivals: impl IntoIterator<Item = Arrival>) {
        self.advance(now);
        arrivals.into_iter().for_each(|arrival| self.on_arrival(arrival));
        self.settle();
    }

    fn on_arrival(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::Input(input) => self.take(input),
            Arrival::Request { handle, body, context, waited } => {
                if self.let_in((handle, &body), &context, waited) {
                    self.take(Input::Request { handle, body });
                }
            }
            Arrival::WallClock(unix_time) => self.set_wall_clock(self.now, unix_time),
            Arrival::Runs(runs, began) => self.watch_runs(*runs, began),
            Arrival::Crowded(is_crowded) => self.on_crowded(is_crowded),
            Arrival::Host(host) => self.host = *host,
            Arrival::ReplyTimes(times) => self.on_reply_times(&times),
        }
    }

    fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
        if self.now >= self.recorder.second_ends_at {
            self.recorder.turn(self.now);
        }
    }

    fn take(&mut self, input: Input) {
        if matches!(self.phase, Phase::Suspect(_)) {
            return self.handle_while_suspect(input);
        }
        match input {
            Input::Timeout => self.on_timeout(),
            Input::Receive(frame) => self.on_frame(frame),
            Input::Request { handle, body } => match &self.phase {
                // These need no other node, so a stale copy would serve them.
                Phase::Running
                    if matches!(body, ClientRequest::Eventual(_))
                        && self.witness.as_ref().is_some_and(Witness::keeps_out) =>
                {
                    self.refuse_request(handle, &body, Refusal::NotReady);
                }
                Phase::Running => {
                    self.begin_timing(handle, &body, self.now);
                    self.on_request(handle, body);
                }
                Phase::Removed => {
                    let refusal = Refusal::Removed { node: self.config.id };
                    self.refuse_request(handle, &body, refusal);
                }
                Phase::Forming(_) | Phase::Wiped | Phase::Suspect(_) => {
                    self.refuse_request(handle, &body, Refusal::NotReady);
                }
            },
            Input::Stored(reply) => self.on_stored(reply),
            Input::Found(map) => self.on_found(map),
            Input::Link { peer, state } => self.on_link(peer, state),
        }
    }

    /// The next output; none once all are drained.
    pub fn poll_output(&mut self) -> Option<Output> {
        loop {
            let mut output: Output = self.outbox.poll()?;
            let Output::Send(frame) = &mut output else { return Some(output) };
            if self.witness.as_ref().is_none_or(|witness| !witness.keeps_out()) {
                self.tell_clock(frame);
            }
            if self.stamp(frame) {
                return Some(output);
            }
        }
    }

    /// The time of the next call with [`Input::Timeout`]. After a drain it is later than the last
    /// `now`.
    pub fn poll_timeout(&self) -> Option<(Instant, TimerReason)> {
        // Drivers ask after every step, so the timers are compared as they come, without a list.
        let mut first: Option<(Instant, TimerReason)> = self.contact_timeout();
        let mut offer = |at: Instant, reason: TimerReason| {
            if first.is_none_or(|first| (at, reason) < first) {
                first = Some((at, reason));
            }
        };
        if let Phase::Forming(formation) = &self.phase {
            offer(formation.query_at, TimerReason::Formation);
        }
        let groups =
            [self.deadlines.first().copied(), self.spares.deadline(), self.deferrals.deadline()];
        for (at, shard) in groups.iter().flatten() {
            offer(*at, TimerReason::Raft(*shard));
        }
        if let Some((at, shard)) = self.sweeps.next() {
            offer(at, TimerReason::Sweep(shard));
        }
        let mut offer = |at: Option<Instant>, reason: TimerReason| {
            if let Some(at) = at {
                offer(at, reason);
            }
        };
        offer(self.rounds.deadline(), TimerReason::Heartbeat);
        offer(self.forwards.deadline(), TimerReason::Forward);
        offer(self.gossip_timeout(), TimerReason::Gossip);
        offer(self.stamps.deadline(), TimerReason::Oracle);
        offer(self.txn_tick_at, TimerReason::Transactions);
        offer(self.levels.deadline(), TimerReason::SafeTime);
        offer(self.eventual.tick_at, TimerReason::Eventual);
        offer(self.meetings.tick_at, TimerReason::Meetings);
        offer(self.witness.as_ref().and_then(Witness::deadline), TimerReason::Verdicts);
        first
    }

    /// The input that a driver may still feed.
    pub fn budget(&self) -> Budget {
        Budget { request_bytes: self.pending_bytes.left() }
    }

    /// The identity of the node.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The newest map that the node knows; none before the cluster is formed.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    /// The node's view of itself.
    pub fn status(&self) -> Status {
        let shards =
            self.replicas.iter().map(|(shard, Replica { group, store_applied, .. })| ShardStatus {
                shard: *shard,
                role: group.role(),
                term: group.term(),
                leader: group.leader(),
                configuration: group.configuration().clone(),
                last: group.last(),
                commit_index: group.commit_index(),
                applied_index: *store_applied,
                is_suspect: group.is_suspect(),
            });
        Status {
            node: self.config.id,
            incarnation: self.identity.incarnation,
            cluster_name: self.identity.cluster_name.clone(),
            cluster: self.identity.cluster.as_ref().map(|cluster| cluster.id),
            damage: self.damage().cloned().map(Box::new),
            is_full: self.disk.is_full,
            shards: shards.collect(),
            peers: self.peer_statuses(),
            log: Box::new(self.log_counters),
            ignored_frame_count: self.ignored_frame_count,
            pending_bytes: self.pending_bytes.taken(),
        }
    }

    fn on_timeout(&mut self) {
        self.ask_for_verdicts();
        self.on_formation_timeout(self.now);
        self.on_heartbeat_timeout();
        self.on_contact_timeout();
        self.on_forward_timeout();
        self.on_stamps_timeout();
        self.on_levels_timeout();
        self.on_txn_tick();
        self.on_gossip_timeout();
        self.on_deadlines();
        self.on_decay_timeout();
        self.on_sweep_timeout();
        if self.eventual.tick_at.is_some_and(|at| at <= self.now) {
            self.tick_eventual();
        }
    }

    /// Ends a step: collects from the touched shards everything that must be written, sent, applied
    /// or answered. Serving one shard can touch others, so this repeats until no shard is touched.
    fn settle(&mut self) {
        self.spares.begin(self.now, &mut self.touched);
        self.deferrals.begin(self.now, &mut self.touched);
        self.replicas.prefetch(self.touched.iter());
        // A client that only wants a timestamp touches no shard, so the loop would not see it.
        self.ask_for_stamps();
        while !self.touched.is_empty() || self.is_leads_stale {
            let touched = mem::take(&mut self.touched);
            // Writes come before messages. A message with a promise waits for the last append of
            // its group, which must be the one that holds the promise.
            self.collect_writes(&touched);
            for shard in touched.iter() {
                self.unchecked.insert(shard);
                self.collect_messages(shard);
                // The end of a leadership refuses all requests that wait for it. This comes before
                // anything below could serve them.
                self.report_changes(shard);
                let leads = self.replicas.get(&shard).is_some_and(Replica::is_leader);
                if leads {
                    self.bootstrap_map(shard);
                    self.raise_shard(shard);
                }
                // Then the log moves on. Committed entries are applied, old ones are released, and
                // followers that `collect_messages` could not serve from the log get a snapshot.
                self.collect_committed(shard);
                self.release_late(shard);
                self.update_snapshots(shard);
                // Then the waiting requests are served. A step that gets its lock may go on as a
                // read, so locks come before reads. A safe time may be for this node itself, so it
                // comes before the reads at replicas.
                if leads {
                    self.begin_early_writes(shard);
                    self.serve_locks(shard);
                    self.serve_reads(shard);
                    self.serve_safe_times(shard);
                }
                self.serve_levels(shard);
                // All of the above can move the deadline of the group, and the next sweep.
                self.file_deadline(shard);
                if leads {
                    self.plan_sweep(shard);
                    self.arm_txn_tick_for(shard);
                }
            }
            // The oracle depends on no other group.
            if touched.contains(&ShardId::META) {
                self.serve_oracle();
            }
            // All work that this round has registered shares one request for timestamps. All
            // elections that it has decided share one new list of leaderships.
            self.ask_for_stamps();
            self.update_leads();
        }
        // No shard is touched now. All reads that still wait share one round of confirmation, and
        // all messages of the step for one peer share a frame.
        self.begin_round_for_waiting();
        self.arm_txn_tick();
        self.tick_meetings();
        self.end_repair();
        if self.eventual.is_touched {
            self.settle_eventual();
        }
        if !self.recorder.entries.is_empty() {
            self.time_traced_entries();
        }
        self.outbox.pack(Sender {
            cluster: self.identity.cluster.as_ref().map(|cluster| cluster.id),
            node: self.config.id,
            incarnation: self.identity.incarnation,
        });
    }

    /// Reports the changes of a replica to observers, links and waiting clients.
    fn report_changes(&mut self, shard: ShardId) {
        let Some(replica) = self.replicas.get_mut(&shard) else { return };
        for (from, what) in replica.group.take_contradictions() {
            self.outbox.push(Output::Event(Event::Contradicted { shard, from, what }));
        }
        let group = &replica.group;
        let (role, term) = (group.role(), group.term());
        let commit_index = group.commit_index();
        let reported = Reported::new(group, commit_index);
        let before = mem::replace(&mut replica.reported, reported);
        assert!(term >= before.term, "terms never shrink");
        // A replica that is whole again takes the leader of the term for its vote.
        let is_new_voter = term > before.term || reported.life > before.life;
        let is_free = is_new_voter || before.vote.is_none();
        assert!(is_free || reported.vote == before.vote, "a replica votes once in a term");
        assert!(commit_index >= before.commit_index, "what is committed stays committed");
        if commit_index > before.commit_index {
            let (now, disk) = (self.now, &mut self.disk);
            replica.group.overtaken_writes().for_each(|append| disk.on_overtaken(now, append));
            let committed = replica.group.committed();
            self.outbox.push(Output::Event(Event::Committed { shard, committed, term, role }));
        }
        if (role, term) != (before.role, before.term) {
            replica.role_since = self.now;
            self.recorder.current.election_count += u64::from(role == Role::Leader);
            self.outbox.push(Output::Event(Event::RoleChanged { shard, term, role }));
            // A leadership may have begun and ended within the step without being reported.
            if before.role == Role::Leader || role != Role::Leader {
                self.refuse_waiting(shard);
            }
            if role == Role::Leader || before.role == Role::Leader {
                if role == Role::Leader && shard == ShardId::META {
                    self.open_oracle();
                }
                self.is_leads_stale = true;
            }
        }
        // New members must confirm the leadership, too.
        self.is_leads_stale |= role == Role::Leader && reported.epoch != before.epoch;
        if !reported.answers_as(&before) {
            self.links.values_mut().for_each(|link| link.unsettle(shard));
        }
    }
}

fn check_identity(config: &NodeConfig, identity: &Identity) -> Result<(), ConfigErrors> {
    let mut errors = Vec::new();
    if identity.node != config.id || identity.cluster_name != config.cluster_name {
        errors.push(ConfigError::OtherDirectory {
            node: identity.node,
            cluster_name: identity.cluster_name.clone(),
        });
    }
    if errors.is_empty() { Ok(()) } else { Err(ConfigErrors(errors)) }
}
