//! A server: a node, its log and its applied state, driven by the engine.
//!
//! The functions are as small as in the production driver: take an input, drain the outputs, and
//! start the work of the [disk].

mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use std::{iter, mem};

use bytes::Bytes;
use kv_core::node::{Arrival, Event, LinkState, Node, Output};
use kv_core::tables::SortedMap;
use kv_storage::Opened;
use kv_storage::engine::Engine;
use kv_storage::identity::IdentityFile;
use kv_storage::lsm::Prefetch;
use kv_storage::scheduler::{ReadId, ReadQueue};
use kv_storage::scrub;
use kv_storage::vfs::SimDisk;
use kv_storage::writer::LogWriter;
use kv_types::access::Caller;
use kv_types::cluster::Identity;
use kv_types::id::{Address, NodeId, RequestHandle, ShardId};
use kv_types::storage::{Reopen, StorageDamage, StorageReply};
use kv_types::time::Instant;
use kv_types::wire::{self, ClientReply, Frame, Refusal, ReplyFrame};

use crate::engine::{Input, IoToken, Machine, Outbox, ProcessId};
use crate::kv::checks::admission::Admission;
use crate::kv::checks::cells::tap::Tap;
use crate::kv::checks::leaders::Meter;
use crate::kv::checks::monitor::Probe;
use crate::kv::checks::progress::Demand;
use crate::kv::cluster::disks::RESERVE_BYTES;
use crate::kv::cluster::inbox::Inbox;
use crate::kv::cluster::release::Release;
use crate::kv::cluster::wall_clocks::WallClock;
use crate::kv::cluster::work::{AnyClient, Work, Write};
use crate::kv::note::Note;
use disk::SCRUBBERS;

/// Number of steps from one check of the touched shards to the next.
const CHECK_INTERVAL: u64 = 16;
/// Time from one check of all shards to the next. It finds changes of shards that no step has touched.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest graceful shutdown, as in `kv-node`.
const STOP_TIME_MAX: Duration = Duration::from_millis(1_500);

/// State that passes from one store to the next.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Rest {
    last_token: u64,
    last_handle: u64,
}

/// One store of a server, and the node on it.
#[derive(Debug)]
pub struct Replica {
    node: Node,
    log: LogWriter,
    engine: Engine,
    identity: IdentityFile,
    /// Work that waits for the disk.
    queued: Work,
    pub(in crate::kv) reads: ReadQueue<AnyClient>,
    /// The prefetches of those reads, by their end and their number.
    prefetches: BTreeMap<(Instant, usize), (ReadId, Prefetch)>,
    prefetch_count: usize,
    /// Work that the disk is doing.
    in_flight: Option<(IoToken, Write)>,
    last_token: u64,
    /// Last operation of a store that was given up; results up to here are ignored.
    void_token: u64,
    /// Damage that makes a reopening of the store necessary, if there is any.
    damage: Option<Reopen>,
    /// True if the store has to apply something else than the log holds.
    misapplies: bool,
    /// Shards whose states the store reports with a wrong hash, until they are removed.
    false_hashes: BTreeSet<ShardId>,
    /// Time at which the log must confirm its end as durable.
    idle_at: Option<Instant>,
    /// Time at which the engine gives memory back.
    rest_at: Option<Instant>,
    /// Time to check for room again; until then appends without room wait.
    retry_at: Option<Instant>,
    /// Time to check the space of a full disk.
    space_at: Option<Instant>,
    /// Within which time everything is to be read, to find damage.
    scrub_period: Duration,
    /// Time at which the next part is due for each of [`SCRUBBERS`].
    scrub_at: [Option<Instant>; SCRUBBERS.len()],
    requests: BTreeMap<RequestHandle, (ProcessId, u64)>,
    last_handle: u64,
    pub(in crate::kv) demand: Demand,
    /// Frames of clients that stay in their sockets while the node pauses requests, with the times of their arrival.
    unread: Vec<(ProcessId, Frame, Instant)>,
    /// Addresses of nodes that the map does not have: removed ones must be told so.
    heard: SortedMap<NodeId, ProcessId>,
    /// Addresses of the nodes that form the cluster.
    peers: Vec<(NodeId, Address)>,
    /// The addresses that the node has told its driver since.
    dialled: SortedMap<NodeId, Address>,
    release: Release,
    scratch: Vec<u8>,
    /// The source of the observer, if the run has one.
    pub(in crate::kv) tap: Option<Tap>,
    pub(in crate::kv) meter: Option<Meter>,
    /// None if each arrival is a step of its own.
    pub(in crate::kv) inbox: Option<Inbox>,
    step_count: u64,
    full_check_at: Instant,
    pub(in crate::kv) wall_clock: WallClock,
    /// The check of admission, if the run has it.
    pub(in crate::kv) admission: Option<Admission>,
    /// True once the disk is known to be a stale copy.
    pub(in crate::kv) is_refused: bool,
    /// True if it keeps users and roles in a file.
    pub(in crate::kv) has_users: bool,
    /// The time at which newer ones are written.
    access_at: Option<Instant>,
    /// While the process shuts down: the time at which it stops waiting.
    exit_by: Option<Instant>,
    disk: SimDisk,
    probe: Probe,
}

/// Address of a server: its name.
pub(in crate::kv) fn address_of(server: ProcessId) -> Address {
    Address(server.to_string())
}

/// Another address of a server, which it has in one life.
pub(in crate::kv) fn alias_of(server: ProcessId, life: u32) -> Address {
    Address(format!("{server}/{life}"))
}

/// The server that is reached at an address, or was.
pub(in crate::kv) fn server_at(address: &Address) -> ProcessId {
    let number: Option<u16> =
        address.0.split(['n', '/']).nth(1).and_then(|number| number.parse().ok());
    ProcessId::Server(number.expect("addresses are names of servers") - 1)
}

impl Replica {
    pub(in crate::kv) fn new(
        node: Node,
        opened: Opened,
        disk: SimDisk,
        peers: Vec<(NodeId, Address)>,
        release: Release,
        last_token: u64,
        probe: Probe,
    ) -> Self {
        Self {
            probe,
            false_hashes: BTreeSet::new(),
            release,
            heard: SortedMap::new(),
            dialled: SortedMap::new(),
            peers,
            node,
            log: LogWriter::new(opened.log, Arc::new(disk.clone()), RESERVE_BYTES),
            engine: opened.engine,
            identity: opened.identity,
            queued: Work::default(),
            reads: ReadQueue::default(),
            prefetches: BTreeMap::new(),
            prefetch_count: 0,
            in_flight: None,
            last_token,
            void_token: 0,
            damage: None,
            misapplies: false,
            idle_at: None,
            rest_at: None,
            retry_at: None,
            space_at: None,
            scrub_period: Duration::ZERO,
            scrub_at: Default::default(),
            requests: BTreeMap::new(),
            last_handle: 0,
            demand: Demand::default(),
            unread: Vec::new(),
            scratch: Vec::new(),
            tap: None,
            meter: None,
            inbox: None,
            step_count: 0,
            full_check_at: Instant::ZERO,
            wall_clock: WallClock::default(),
            admission: None,
            is_refused: false,
            has_users: false,
            access_at: None,
            exit_by: None,
            disk,
        }
    }

    /// Has everything that is stored read from now on, in the background.
    pub(in crate::kv) fn begin_scrubbing(&mut self, now: Instant, period: Duration) {
        let since = now.saturating_since(Instant::ZERO);
        self.engine.scrub_from(scrub::cycle_position(since, period));
        (self.scrub_period, self.scrub_at) = (period, [Some(now); SCRUBBERS.len()]);
    }

    /// Storage operations up to this one have begun.
    pub(in crate::kv) fn last_token(&self) -> u64 {
        self.last_token
    }

    pub(in crate::kv) fn node(&self) -> &Node {
        &self.node
    }

    /// The address at which `kv-node` would look for a member.
    pub(in crate::kv) fn dialled(&self, member: NodeId) -> Option<&Address> {
        let listed =
            || self.peers.iter().find(|(peer, _)| *peer == member).map(|(_, address)| address);
        self.dialled.get(&member).or_else(listed).or_else(|| self.node.map()?.address(member))
    }

    /// The identity on the disk.
    pub(in crate::kv) fn stored_identity(&self) -> &Identity {
        self.identity.identity()
    }

    /// Gives up the store, and returns the state for the next one.
    pub(in crate::kv) fn give_up(self, damage: &StorageDamage, out: &mut Outbox<Note>) -> Rest {
        let Self { node, requests, last_token, last_handle, .. } = self;
        for (client, correlation) in requests.into_values() {
            let refusal = Refusal::Damaged { node: node.identity().node, damage: damage.clone() };
            let body = ClientReply::Refused(refusal);
            out.send(client, wire::encode(&Frame::Reply(ReplyFrame { correlation, body })).into());
        }
        Rest { last_token, last_handle }
    }

    pub(in crate::kv) fn go_on_after(&mut self, rest: Rest) {
        (self.last_token, self.last_handle) = (rest.last_token, rest.last_handle);
        self.void_token = rest.last_token;
    }

    /// Damage that makes a reopening of the store necessary, if there is any.
    pub(in crate::kv) fn take_damage(&mut self) -> Option<Reopen> {
        self.damage.take()
    }

    /// Makes the store apply something else than the log holds, at the next opportunity.
    pub(in crate::kv) fn misapply(&mut self) {
        self.misapplies = true;
    }

    /// Returns true if the node's data are damaged and not repaired yet.
    pub(in crate::kv) fn is_damaged(&self) -> bool {
        self.node.status().damage.is_some()
    }

    pub(in crate::kv) fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Checks that nothing is left of work that has ended: no request, lock, snapshot or flushed entry.
    pub(in crate::kv) fn check_released(&self) -> Result<(), String> {
        if let Some((client, correlation)) = self.requests.values().next() {
            return Err(format!("has not answered request {correlation} of {client}"));
        }
        // A removed node does nothing any more, and its operator deletes its directory.
        let identity = self.node.identity();
        if identity.map.as_ref().is_some_and(|map| map.is_removed(identity.node)) {
            return Ok(());
        }
        match self.node.busy_shard() {
            Some(shard) => Err(format!("keeps a lock or a write in {shard}")),
            None => self.probe.check_released(),
        }
    }

    fn stored<R>(&mut self, now: Instant, replies: R)
    where
        R: AsRef<[StorageReply]> + IntoIterator<Item = StorageReply>,
    {
        replies.as_ref().iter().for_each(|reply| self.probe.on_stored(reply));
        let arrivals = replies.into_iter().map(Arrival::Stored);
        // The observer takes what the store was asked for as known to the node.
        if self.tap.is_some() { self.step(now, arrivals) } else { self.arrive(now, arrivals) }
    }

    fn arrive(&mut self, now: Instant, arrivals: impl IntoIterator<Item = Arrival>) {
        match &mut self.inbox {
            Some(inbox) => inbox.add(now, arrivals),
            None => self.step(now, arrivals),
        }
    }

    /// One step of the node, which begins with the wall clock as in production.
    pub(in crate::kv) fn step(
        &mut self,
        now: Instant,
        arrivals: impl IntoIterator<Item = Arrival>,
    ) {
        let unix_time = self.wall_clock.at(now);
        // Arrivals are large: a chain that owned them would copy them at each call that it passes.
        let clock = iter::once_with(|| Arrival::WallClock(unix_time));
        let mut arrivals = arrivals.into_iter().inspect(|arrival| {
            self.probe.on_arrival(now, arrival);
            self.tap.iter_mut().for_each(|tap| tap.on_arrival(arrival));
        });
        self.node.step(now, clock.chain(&mut arrivals));
        self.probe.after_step(now, &self.node);
    }

    fn deliver(&mut self, now: Instant, from: ProcessId, bytes: &Bytes, out: &mut Outbox<Note>) {
        match wire::decode(bytes) {
            Ok(Frame::Peer(frame)) => {
                if self.node.map().is_some_and(|map| map.member(frame.from).is_none()) {
                    self.heard.insert(frame.from, from);
                }
                self.arrive(now, [Arrival::Receive(frame)]);
            }
            Ok(frame) => {
                let waited = Duration::from_nanos(out.waited());
                if self.node.pauses_requests() {
                    out.leave_unread();
                    self.unread.push((from, frame, now - waited));
                } else {
                    self.take_requests(now, from, (frame, waited), out);
                }
            }
            // A production node closes the connection; there is none here.
            Err(_) => {}
        }
    }

    /// Handles the requests of a frame as one step.
    fn take_requests(
        &mut self,
        now: Instant,
        from: ProcessId,
        (frame, waited): (Frame, Duration),
        out: &mut Outbox<Note>,
    ) {
        let mut arrivals: Vec<Arrival> = Vec::new();
        for (request, mut context) in frame.into_requests().unwrap_or_default() {
            context.caller = context.caller.or_else(|| self.has_users.then_some(Caller::Node));
            self.last_handle += 1;
            let handle = RequestHandle(self.last_handle);
            self.requests.insert(handle, (from, request.correlation));
            self.demand.on_request(handle, &request.body);
            arrivals.push(Arrival::Request { handle, body: request.body, context, waited });
        }
        if let Some(admission) = &self.admission {
            admission.on_arrivals(out.process(), &arrivals, self.node.budget());
        }
        self.arrive(now, arrivals);
    }

    /// The server that a node runs on, as far as this one knows.
    fn server_of(&self, node: NodeId) -> Option<ProcessId> {
        let member = self.node.map().and_then(|map| map.member(node));
        let listed = || self.peers.iter().find(|(peer, _)| *peer == node);
        let known = member.map(|member| server_at(&member.address));
        known
            .or_else(|| self.heard.get(&node).copied())
            .or_else(|| listed().map(|(_, address)| server_at(address)))
    }

    /// The node that runs on a server, as far as this one knows.
    fn node_on(&self, server: ProcessId) -> Option<NodeId> {
        let members = self.node.map().into_iter().flat_map(|map| &map.members);
        let known =
            members.filter(|member| server_at(&member.address) == server).map(|member| member.id);
        let listed = self.peers.iter().filter(|(_, listed)| server_at(listed) == server);
        known.max().or_else(|| listed.map(|(node, _)| *node).max())
    }

    fn reply(&mut self, handle: RequestHandle, mut body: ClientReply, out: &mut Outbox<Note>) {
        // Clients know each server by its name.
        if let ClientReply::Map(view) = &mut body {
            view.map
                .members
                .iter_mut()
                .for_each(|it| it.address = address_of(server_at(&it.address)));
        }
        if let Some(admission) = &self.admission {
            admission.on_reply(out.process(), handle, &body);
        }
        self.demand.on_reply(handle, &body);
        let (client, correlation) = self.requests.remove(&handle).expect("a request has one reply");
        out.send(client, wire::encode(&Frame::Reply(ReplyFrame { correlation, body })).into());
    }

    fn drain(&mut self, now: Instant, out: &mut Outbox<Note>) {
        while let Some(output) = self.node.poll_output() {
            self.probe.on_output((now, out.true_time()), &self.node, &output);
            self.tap.iter_mut().for_each(|tap| tap.on_output(&output));
            match output {
                Output::Send(frame) => {
                    if let Some(to) = self.server_of(frame.to) {
                        out.send(to, wire::encode(&Frame::Peer(frame)).into());
                    }
                }
                Output::Reply { handle, body } => {
                    self.probe.on_audited(handle, &body, self.node.poll_act());
                    self.reply(handle, body, out);
                }
                Output::Store(request) => self.store(now, request, out),
                Output::SendTo(address, frame) => {
                    out.send(server_at(&address), wire::encode(&Frame::Peer(frame)).into())
                }
                Output::Event(event) => {
                    self.is_refused |= matches!(event, Event::Stale { .. });
                    out.note(Note::Node(event));
                }
                Output::Connect { peer, address } => _ = self.dialled.insert(peer, address),
                Output::Reopen(damage) => self.damage = Some(damage),
            }
        }
    }
}

impl Machine for Replica {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        let now = Instant::from_nanos(now);
        match input {
            Input::Start => self.look_at_space(now),
            Input::Phase(_) => {}
            Input::Deliver { from, bytes } => self.deliver(now, from, &bytes, out),
            Input::Link { peer, is_up } => {
                let state = if is_up { LinkState::Up } else { LinkState::Down };
                if let Some(peer) = self.node_on(peer) {
                    self.probe.on_link(now, &self.node, (peer, state));
                    self.arrive(now, [Arrival::Link { peer, state }]);
                }
            }
            Input::Timer => {
                self.exit_by.take_if(|at| *at <= now);
                let load = self.meter.as_mut().and_then(|meter| meter.take(now, self.last_handle));
                let mut arrivals: Vec<Arrival> =
                    self.inbox.as_mut().map(Inbox::take).unwrap_or_default();
                arrivals.extend(load.map(Arrival::Load));
                self.step(now, arrivals.into_iter().chain([Arrival::Timeout]));
                // A full disk keeps the file that it has.
                _ = self
                    .node
                    .take_runs(false)
                    .map(|runs| kv_storage::runs::write(&self.disk, &runs));
                self.check_prefetches(now, out);
                self.check_idle(now);
                self.check_space(now);
                self.check_scrub(now, out);
            }
            Input::IoDone(token) => self.finish_io(now, token, out),
        }
        if self.has_users {
            self.store_access(now);
        }
        self.drain(now, out);
        if !self.unread.is_empty() && !self.node.pauses_requests() {
            for (from, frame, at) in mem::take(&mut self.unread) {
                self.take_requests(now, from, (frame, now.saturating_since(at)), out);
                self.drain(now, out);
            }
        }
        self.tap.iter_mut().for_each(|tap| tap.flush(&self.node, now, out));
        self.start_io(out);
        self.step_count += 1;
        if now >= self.full_check_at {
            self.full_check_at = now + FULL_CHECK_INTERVAL;
            self.node.check_invariants();
        } else if self.step_count.is_multiple_of(CHECK_INTERVAL) {
            self.node.check_touched();
        }
    }

    fn stop(&mut self, now: u64, _out: &mut Outbox<Note>) {
        let now = Instant::from_nanos(now);
        self.exit_by = Some(now + STOP_TIME_MAX);
        self.step(now, [Arrival::Stopping]);
    }

    fn has_exited(&self) -> bool {
        self.exit_by.is_none() || (self.node.has_handed_over() && self.requests.is_empty())
    }

    fn deadline(&self) -> Option<u64> {
        let node = self.node.poll_timeout().map(|(at, _)| at);
        let [log, tables] = self.scrub_at;
        let mut first: u64 = u64::MAX;
        for at in [
            node,
            self.idle_at,
            self.rest_at,
            self.retry_at,
            self.space_at,
            self.access_at,
            self.exit_by,
            self.prefetches.first_key_value().map(|((at, _), _)| *at),
            self.inbox.as_ref().and_then(|inbox| inbox.due_at),
            log,
            tables,
        ] {
            first = first.min(at.map_or(u64::MAX, Instant::as_nanos));
        }
        (first < u64::MAX).then_some(first)
    }
}

/// The timers of a scenario, for a node.
pub(in crate::kv) fn timings(cluster: &crate::scenario::Cluster) -> kv_core::node::Timings {
    kv_core::node::Timings {
        heartbeat: Duration::from_nanos(cluster.heartbeat),
        election_min: Duration::from_nanos(cluster.election_min),
        election_max: Duration::from_nanos(cluster.election_max),
    }
}
