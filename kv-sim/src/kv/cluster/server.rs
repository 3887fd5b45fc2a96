//! A server: a machine with a disk, on which a node runs, or is to run.
//!
//! Servers that form the cluster run a node from the beginning. The others are *spare*: their disks
//! are empty, and they wait for an operator's [`Order`] to join. A server with such an order
//! empties its disk, begins a data directory with the incarnation in the order, and asks the
//! cluster to be added, as `kv-node start --join` does. The cluster's record, the map and the new
//! id are made durable, which takes the disk's time, and then the node starts.
//!
//! The incarnation is durable before another server learns of it, and a repeated request under the
//! same one gets the same id. So after a crash at any point it is enough to ask again.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use bytes::Bytes;
use kv_core::node::{Arrival, LeaseConfig, Node, NodeConfig, Start};
use kv_core::tables::SortedMap;
use kv_router::{Answer, Call, CallError, CallId, Router, RouterConfig, RouterInput, RouterOutput};
use kv_storage::mutants::Mutants;
use kv_storage::vfs::{SimDisk, Vfs as _};
use kv_storage::{OpenOptions, Opened};
use kv_types::cluster::{Identity, MetaError};
use kv_types::id::{Address, ClusterId, Incarnation, NodeId};
use kv_types::level::FormatLevel;
use kv_types::storage::{Recovered, Reopen};
use kv_types::time::Instant;
use kv_types::wire::{self, Added, ClientReply, Frame, Refusal, ReplyFrame};

use crate::engine::{Input, Io, IoToken, Kind, Machine, Outbox, ProcessId, fork_seed};
use crate::kv::checks::admission::Admission;
use crate::kv::checks::cells::tap::Tap;
use crate::kv::checks::leaders::{Meter, Placing};
use crate::kv::checks::monitor::Probe;
use crate::kv::clients::line::Line;
use crate::kv::cluster::calendar::Calendar;
use crate::kv::cluster::copies::Copies;
use crate::kv::cluster::disks::{SEGMENT_BYTES, SLACK_BYTES, tree_options};
use crate::kv::cluster::handshakes::{Handshakes, HomeCluster};
use crate::kv::cluster::inbox::Inbox;
use crate::kv::cluster::relay::Relay;
use crate::kv::cluster::release::{Release, Releases};
use crate::kv::cluster::replica::{Replica, address_of, timings};
use crate::kv::cluster::running::Running;
use crate::kv::cluster::wall_clocks::WallClock;
use crate::kv::note::Note;
use crate::scenario::Cluster;

const CLUSTER_NAME: &str = "sim";
/// Beginning of an order; no frame begins in this way.
const ORDER_PREFIX: &[u8] = b"join";
/// Time limit of a joining server for an answer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before the next request.
const JOIN_PAUSE: Duration = Duration::from_millis(500);
/// Size of an identity on the disk, for its simulated time.
const IDENTITY_BYTES: u64 = 4096;

/// An operator's order to join with an empty disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) struct Order {
    /// Incarnation of the new life. An order whose incarnation is not above the current one is a
    /// late copy, and ignored: it would cost a member its data.
    pub(in crate::kv) incarnation: Incarnation,
}

impl Order {
    /// The order with this number, which begins at 1 and grows; `noise` makes incarnations differ
    /// from those of other runs.
    pub(in crate::kv) fn new(number: u32, noise: u32) -> Self {
        Self { incarnation: Incarnation(u64::from(number) << 32 | u64::from(noise)) }
    }

    pub(in crate::kv) fn encode(self) -> Bytes {
        [ORDER_PREFIX, &self.incarnation.0.to_le_bytes()].concat().into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let number = bytes.strip_prefix(ORDER_PREFIX)?.try_into().ok()?;
        Some(Self { incarnation: Incarnation(u64::from_le_bytes(number)) })
    }
}

/// Settings with which a server is started.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Settings {
    /// How often the process has opened its store again to replay the log.
    pub(in crate::kv) replay_count: u64,
    /// True if the server keeps users and roles in a file.
    pub(in crate::kv) has_users: bool,
    /// True if the run has an observer of eventual keyspaces.
    pub(in crate::kv) is_observed: bool,
    /// The wall time at which the server's clock shows zero.
    pub(in crate::kv) unix_epoch: Duration,
    pub(in crate::kv) clock_error: Arc<AtomicI64>,
    /// Set if a workload moves the wall clocks.
    pub(in crate::kv) calendar: Option<Calendar>,
    pub(in crate::kv) cluster: Cluster,
    pub(in crate::kv) placing: Placing,
    pub(in crate::kv) zone: Option<&'static str>,
    pub(in crate::kv) mutants: Mutants,
    pub(in crate::kv) disk: SimDisk,
    /// Seed of this life.
    pub(in crate::kv) seed: u64,
    /// Id of the node on the disk, as long as the disk is that of a server which forms the cluster.
    pub(in crate::kv) founder: Option<NodeId>,
    /// What this life runs.
    pub(in crate::kv) release: Release,
    pub(in crate::kv) releases: Releases,
    pub(in crate::kv) server: ProcessId,
    /// Its address in this life.
    pub(in crate::kv) address: Address,
    pub(in crate::kv) copies: Copies,
    pub(in crate::kv) probe: Probe,
    /// The check of admission, if the run has it.
    pub(in crate::kv) admission: Option<Admission>,
    /// The cluster that callers expect, if the run models handshakes.
    pub(in crate::kv) home: Option<HomeCluster>,
    /// True if the server belongs to another cluster than the one under test.
    pub(in crate::kv) is_foreign: bool,
}

impl Settings {
    /// The settings of a new one-node cluster at the same address, with its own disk and without any checks.
    pub(in crate::kv) fn into_foreign(self) -> Self {
        Self {
            is_foreign: true,
            cluster: Cluster { nodes: 1, replicas: Some(1), ..self.cluster },
            founder: Some(NodeId(1)),
            disk: SimDisk::new(),
            probe: Probe::detached(),
            admission: None,
            is_observed: false,
            replay_count: 0,
            ..self
        }
    }

    /// Opens the disk; `reopen` is the request of the node that has run on it.
    pub(in crate::kv) fn open(
        &self,
        fresh_incarnation: Incarnation,
        reopen: Option<Reopen>,
    ) -> Result<Opened, String> {
        let node = self.founder.unwrap_or(NodeId::UNKNOWN);
        let options = OpenOptions {
            log_segment_bytes: SEGMENT_BYTES,
            tree: tree_options(self.cluster.memory, self.mutants, self.seed),
            reopen,
            ..OpenOptions::new(CLUSTER_NAME, node, fresh_incarnation)
        };
        kv_storage::open(Arc::new(self.disk.clone()), options)
            .map_err(|error| format!("{error}: {:?}", std::error::Error::source(&error)))
    }

    /// Starts the node that an open disk belongs to.
    pub(in crate::kv) fn start(
        &self,
        mut opened: Opened,
        now: Instant,
        token: u64,
    ) -> Result<Replica, String> {
        let identity = opened.identity.identity().clone();
        let mut config = NodeConfig {
            newest: self.release.newest(),

            leader_pause: self.placing.pause,
            ..node_config(&self.cluster, &identity)
        };
        // A copy of a disk may be on another server than its original.
        config
            .peers
            .iter_mut()
            .filter(|it| it.0 == identity.node)
            .for_each(|it| it.1 = self.address.clone());
        // A node that replays its log stays in its life, but needs other random numbers.
        let life: u64 = identity.life | self.replay_count << 32;
        let is_watched: bool = self.cluster.watches_runs;
        let nonce = fork_seed(self.seed, "run", life) as u32;
        let begun =
            is_watched.then(|| kv_storage::runs::begin(&self.disk, &opened, nonce).ok()).flatten();
        let nothing =
            Recovered { identity: identity.clone(), groups: BTreeMap::new(), damage: None };
        let recovered = mem::replace(&mut opened.recovered, nothing);
        // A node that has just joined was opened without an id.
        let recovered = Recovered { identity, ..recovered };
        self.probe.on_start(&recovered, self.placing.pause);
        let peers = config.peers.clone();
        let seed = fork_seed(self.seed, "life", life);
        let wall_clock = WallClock {
            epoch: self.unix_epoch,
            error: Arc::clone(&self.clock_error),
            calendar: self.calendar.clone().map(|it| (it, self.server)),
        };
        let start = Start { seed, now, unix_time: wall_clock.at(now) };
        let node = Node::new(config, recovered, start).map_err(|wrong| wrong.to_string())?;
        let mut replica = Replica::new(
            node,
            opened,
            self.disk.clone(),
            peers,
            self.release,
            token,
            self.probe.clone(),
        );
        (replica.wall_clock, replica.admission) = (wall_clock, self.admission.clone());
        replica.reads.defers_misses = self.seed.is_multiple_of(2);
        replica.meter = Meter::new(self.placing);
        replica.tap = self.is_observed.then(Tap::default);
        if let Some((runs, written)) = begun {
            replica.step(now, [Arrival::Runs(runs.into(), written)]);
        }
        if let Some(zone) = self.zone {
            replica.step(now, [Arrival::Zone(zone.into())]);
        }
        if self.has_users {
            let access = kv_storage::access::begin(
                &self.disk,
                replica.node().identity(),
                self.cluster.is_born_closed,
            );
            let access = access.map_err(|error| error.to_string())?.map(Arc::new);
            replica.step(now, [Arrival::Access(access.clone())]);
            assert_eq!(
                // The time of a copy is the node's own, and is not stored.
                replica.node().access().map(|copy| Arc::new(copy.at(0))),
                access,
                "a node begins with the rights in its file"
            );
            replica.has_users = true;
        }
        replica.inbox = Inbox::new(Duration::from_nanos(self.cluster.gather));
        if let Some(period) = self.cluster.scrub {
            replica.begin_scrubbing(now, Duration::from_nanos(period));
        }
        Ok(replica)
    }
}

/// The configuration of the node that a disk belongs to.
pub(in crate::kv) fn node_config(cluster: &Cluster, identity: &Identity) -> NodeConfig {
    let founders = (0..cluster.nodes).map(ProcessId::Server);
    let founders = (1_u64..).map(NodeId).zip(founders.map(address_of));
    let recorded = identity.cluster.iter().flat_map(|record| &record.members);
    let members = recorded.chain(identity.map.iter().flat_map(|map| &map.members));
    let members = members.map(|member| (member.id, member.address.clone()));
    // A removed node that knows of its removal finds itself in no list of members.
    let own = identity.map.iter().filter_map(|map| map.address(identity.node));
    let members = own.map(|address| (identity.node, address.clone())).chain(members);
    let peers: SortedMap<NodeId, Address> = match &identity.cluster {
        None => founders.collect(),
        Some(_) => members.collect(),
    };
    NodeConfig {
        shard_count: cluster.shards,
        replica_count: cluster.replicas,
        timings: timings(cluster),
        lease: cluster.lease_drift.map(|drift_max_ppm| LeaseConfig { drift_max_ppm }),
        slack_bytes: SLACK_BYTES,
        pending_bytes_max: cluster.pending_bytes_max,
        // Tombstones go many times within a run.
        compare_pause: Duration::from_millis(250),
        retention: Duration::from_nanos(cluster.retention),
        ..NodeConfig::new(identity.node, CLUSTER_NAME, peers.into_iter().collect())
    }
}

/// The identity of a node that has stored nothing.
pub(in crate::kv) fn empty_identity(node: NodeId) -> Identity {
    Identity {
        cluster_name: CLUSTER_NAME.into(),
        node,
        incarnation: Incarnation(0),
        cluster: None,
        map: None,
        life: 0,
        repair: None,
        lock: FormatLevel::default(),
    }
}

/// One life of a server.
#[derive(Debug)]
pub struct Server {
    settings: Settings,
    state: State,
    /// The last one that was obeyed on this disk.
    last_order: Incarnation,
    /// Storage operations up to this one are of a disk that was emptied since.
    stale: IoToken,
    handshakes: Option<Handshakes>,
    relay: Relay,
}

#[derive(Debug)]
enum State {
    /// The disk is empty.
    Spare,
    /// Has a data directory, and asks to be added.
    Joining(Box<Joiner>),
    /// Runs a node, which may have been removed since.
    Running(Box<Running>),
}

impl Server {
    /// Starts from whatever the disk holds.
    pub(in crate::kv) fn boot(
        mut settings: Settings,
        (server, fresh_incarnation): (ProcessId, Incarnation),
        now: Instant,
    ) -> Result<Self, String> {
        let is_empty = settings.disk.list("").map_err(|error| error.to_string())?.is_empty();
        let mut last_order = Incarnation(0);
        let state = if settings.founder.is_none() && is_empty {
            State::Spare
        } else {
            let opened = settings.open(fresh_incarnation, None)?;
            let identity = opened.identity.identity();
            if identity.lock > settings.release.newest() {
                settings.release = Release::Current;
                settings.releases.set(server, Release::Current);
            }
            if settings.founder.is_none() {
                last_order = identity.incarnation;
            }
            if identity.node == NodeId::UNKNOWN {
                State::Joining(Box::new(Joiner::new(&settings, opened, 0)))
            } else {
                let replica = settings.start(opened, now, 0)?;
                State::Running(Box::new(Running::new(settings.clone(), replica)))
            }
        };
        let handshakes: Option<Handshakes> = settings.home.clone().map(Handshakes::new);
        Ok(Self {
            settings,
            state,
            last_order,
            stale: IoToken(0),
            handshakes,
            relay: Relay::default(),
        })
    }

    /// The node that runs, with its disk; none if it belongs to another cluster.
    pub fn replica(&self) -> Option<&Replica> {
        match &self.state {
            State::Running(running) => (!self.is_foreign()).then(|| running.replica()),
            State::Spare | State::Joining(_) => None,
        }
    }

    pub(in crate::kv) fn is_foreign(&self) -> bool {
        self.settings.is_foreign
    }

    /// Returns whether a message gets past the handshake.
    fn admits(&mut self, from: ProcessId, bytes: &[u8]) -> bool {
        let (Some(handshakes), State::Running(running)) = (&mut self.handshakes, &self.state)
        else {
            return true;
        };
        let cluster: Option<ClusterId> =
            running.replica().node().identity().cluster.as_ref().map(|record| record.id);
        handshakes.admits(from, bytes, cluster)
    }

    /// What it runs.
    pub(in crate::kv) fn release(&self) -> Release {
        self.settings.release
    }

    pub(in crate::kv) fn address(&self) -> &Address {
        &self.settings.address
    }

    /// Makes the store apply something else than the log holds, at the next opportunity.
    pub(in crate::kv) fn misapply(&mut self) {
        if !self.is_foreign()
            && let State::Running(running) = &mut self.state
        {
            running.misapply();
        }
    }

    /// Carries out the current work of the disk, as far as the disk lets it, because the process is
    /// about to die.
    pub(in crate::kv) fn crash_during_io(&mut self) {
        match &mut self.state {
            State::Spare => {}
            State::Joining(joiner) => joiner.crash_during_io(),
            State::Running(running) => running.crash_during_io(),
        }
    }

    /// Empties the disk and begins to join.
    fn obey(&mut self, order: Order, out: &mut Outbox<Note>) {
        if order.incarnation <= self.last_order || self.is_foreign() {
            return;
        }
        let token = match &self.state {
            State::Spare => self.stale.0,
            State::Joining(joiner) => joiner.last_token,
            State::Running(running) => running.replica().last_token(),
        };
        // Nothing on the disk may be open when it is emptied.
        self.state = State::Spare;
        self.settings.disk.wipe();
        out.note(Note::Wiped);
        let Order { incarnation } = order;
        out.record(Kind::StorageRequest, &order.encode(), || {
            format!("wipe, join as {incarnation}")
        });
        self.settings.founder = None;
        self.settings.seed = fork_seed(self.settings.seed, "join", incarnation.0);
        (self.last_order, self.stale) = (incarnation, IoToken(token));
        let opened = self.settings.open(incarnation, None).expect("an empty disk can be opened");
        self.state = State::Joining(Box::new(Joiner::new(&self.settings, opened, token)));
    }

    /// Puts back what the disk held before a copy that was refused, and starts on that.
    fn take_copy_back(&mut self, now: u64, out: &mut Outbox<Note>) {
        let token: u64 = self.replica().map_or(0, Replica::last_token);
        (self.state, self.stale) = (State::Spare, IoToken(token));
        let Some(image) = self.settings.copies.on_refused(self.settings.server) else { return };
        image.put_on(&self.settings.disk);
        self.settings.seed = fork_seed(self.settings.seed, "original", 0);
        if self.settings.founder.is_some() {
            let opened = self.settings.open(Incarnation(0), None);
            let replica = opened
                .and_then(|opened| self.settings.start(opened, Instant::from_nanos(now), token));
            self.state = State::Running(
                Running::new(self.settings.clone(), replica.expect("an original starts")).into(),
            );
            self.handle(now, Input::Start, out);
        }
    }

    /// Starts the node that has just become a member.
    fn start_node(&mut self, now: Instant) {
        let State::Joining(joiner) = mem::replace(&mut self.state, State::Spare) else {
            return;
        };
        let Joiner { opened, last_token, .. } = *joiner;
        let replica = self.settings.start(opened, now, last_token);
        let replica = replica.expect("who was added can start");
        let running = Running::new(self.settings.clone(), replica);
        self.state = State::Running(Box::new(running));
    }

    fn serve(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        match &input {
            Input::IoDone(token) if *token <= self.stale => return,
            Input::Deliver { from, bytes } if !self.admits(*from, bytes) => {
                return refuse(*from, bytes, out);
            }
            Input::Deliver { bytes, .. } => {
                if let Some(order) = Order::decode(bytes) {
                    self.obey(order, out);
                    return self.handle(now, Input::Start, out);
                }
            }
            _ => {}
        }
        match &mut self.state {
            State::Spare => {
                if let Input::Deliver { from, bytes } = input {
                    refuse(from, &bytes, out);
                }
            }
            State::Joining(joiner) => {
                let now = Instant::from_nanos(now);
                if joiner.handle(now, input, out) {
                    self.start_node(now);
                    self.handle(now.as_nanos(), Input::Start, out);
                } else if joiner.newest > self.settings.release.newest() {
                    self.settings.release = Release::Current;
                    self.settings.releases.set(self.settings.server, Release::Current);
                }
            }
            State::Running(running) => {
                running.handle(now, input, out);
                if running.replica().is_refused {
                    self.take_copy_back(now, out);
                }
            }
        }
    }
}

impl Machine for Server {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        if let Some(input) = self.relay.receive(input, out) {
            self.serve(now, input, out);
            self.relay.route_responses(out);
        }
    }

    fn stop(&mut self, now: u64, out: &mut Outbox<Note>) {
        if let State::Running(running) = &mut self.state {
            running.stop(now, out);
            self.relay.route_responses(out);
        }
    }

    fn has_exited(&self) -> bool {
        self.replica().is_none_or(Replica::has_exited)
    }

    fn deadline(&self) -> Option<u64> {
        match &self.state {
            State::Spare => None,
            State::Joining(joiner) => joiner.deadline(),
            State::Running(running) => running.deadline(),
        }
    }
}

/// Answers the requests to a server on which no node of the caller's cluster runs.
fn refuse(from: ProcessId, bytes: &[u8], out: &mut Outbox<Note>) {
    for (request, _) in wire::decode(bytes).ok().and_then(Frame::into_requests).unwrap_or_default()
    {
        let body = ClientReply::Refused(Refusal::NotReady);
        let reply = ReplyFrame { correlation: request.correlation, body };
        out.send(from, wire::encode(&Frame::Reply(reply)).into());
    }
}

/// A server with a data directory that belongs to no cluster yet.
#[derive(Debug)]
struct Joiner {
    opened: Opened,
    router: Router,
    line: Line,
    /// The highest level that its release knows.
    newest: FormatLevel,
    call: Option<CallId>,
    /// Time of the next request; none once the answer is known.
    ask_at: Option<Instant>,
    /// Identity that is being made durable.
    storing: Option<(IoToken, Identity)>,
    last_token: u64,
}

impl Joiner {
    fn new(settings: &Settings, opened: Opened, last_token: u64) -> Self {
        let Cluster { nodes, spares, .. } = settings.cluster;
        let endpoints = (0..nodes + spares).map(ProcessId::Server).map(address_of).collect();
        let attempt_timeout = Duration::from_millis(500);
        let config = RouterConfig { attempt_timeout, ..RouterConfig::new(endpoints) };
        let (router, line) = (Router::new(config, settings.seed), Line::new());
        let (ask_at, newest) = (Some(Instant::ZERO), settings.release.newest());
        Self { opened, router, line, newest, call: None, ask_at, storing: None, last_token }
    }

    /// Returns true if the node is a member, durably, from this step on.
    fn handle(&mut self, now: Instant, input: Input, out: &mut Outbox<Note>) -> bool {
        match &input {
            Input::Start | Input::Phase(_) | Input::Link { .. } => {}
            Input::Deliver { from, bytes } => {
                self.line.receive(&input).into_iter().for_each(|it| self.router.handle(now, it));
                refuse(*from, bytes, out);
            }
            Input::Timer => self.router.handle(now, RouterInput::Timeout),
            Input::IoDone(token) => {
                if let Some((_, identity)) = self.storing.take_if(|(storing, _)| storing == token) {
                    self.opened.identity.store(&identity).expect("the disk takes the identity");
                    return true;
                }
            }
        }
        if self.call.is_none() && self.ask_at.is_some_and(|at| at <= now) {
            let incarnation = self.opened.identity.identity().incarnation;
            let (address, newest) = (address_of(out.process()), self.newest);
            let call = Call::AddMember { incarnation, address, newest };
            self.call = Some(self.router.call(now, call, now + JOIN_TIMEOUT));
            self.ask_at = None;
        }
        self.drain(now, out);
        false
    }

    fn drain(&mut self, now: Instant, out: &mut Outbox<Note>) {
        while let Some(output) = self.router.poll_output() {
            match output {
                RouterOutput::Send { to, request } => {
                    self.line.send(out, (&to, None), request, wire::Context::default());
                    self.line.flush(out);
                }
                RouterOutput::Done { result, .. } => {
                    self.call = None;
                    self.on_answer(now, result, out);
                }
            }
        }
    }

    fn on_answer(
        &mut self,
        now: Instant,
        result: Result<Answer, CallError>,
        out: &mut Outbox<Note>,
    ) {
        match result {
            Ok(Answer::MemberAdded(added)) => {
                let Added { id, cluster, map, level: lock } = *added;
                let before = self.opened.identity.identity().clone();
                let (cluster, map) = (Some(cluster), Some(map));
                self.last_token += 1;
                let token = IoToken(self.last_token);
                out.record(Kind::StorageRequest, &id.0.to_le_bytes(), || format!("become {id}"));
                out.start_io(Io { token, bytes: IDENTITY_BYTES, sync: true });
                self.storing = Some((token, Identity { node: id, cluster, map, lock, ..before }));
            }
            // The server was a member, and was removed: only another order helps.
            Err(CallError::Refused(Refusal::Meta(MetaError::RemovedMember { .. }))) => {}
            // The cluster was upgraded while this server stood by. Its operator installs the new release, as told.
            Err(CallError::Refused(Refusal::Other { code: Refusal::UNKNOWN_LEVEL, .. })) => {
                (self.newest, self.ask_at) = (FormatLevel::NEWEST, Some(now + JOIN_PAUSE));
            }
            _ => self.ask_at = Some(now + JOIN_PAUSE),
        }
    }

    fn crash_during_io(&mut self) {
        if let Some((_, identity)) = self.storing.take() {
            // A failure here comes from the loss of power, and is reported to no process.
            let _ = self.opened.identity.store(&identity);
        }
    }

    fn deadline(&self) -> Option<u64> {
        let times = self.router.poll_timeout().into_iter().chain(self.ask_at);
        times.min().map(Instant::as_nanos)
    }
}
