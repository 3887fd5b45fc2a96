//! The executor: owns the core, and is the only caller of the core.
//!
//! One task waits for the next event (answers of the disk, frames of peers, requests of clients,
//! timeouts), feeds everything that has arrived by then into the node as one step, and carries out
//! all outputs before the next step. So the busier the node is, the more work shares an append, a
//! frame and a wake-up:
//!
//! ```text
//! sockets ── peers, clients ──▶ ┌──────────┐ ── send ──▶ links
//! log's thread ──── stored ───▶ │ executor │ ── reply ─▶ outboxes of clients
//! clock ─────────── alarm ────▶ └──────────┘ ── store ─▶ the disk's threads, or in place
//! ```
//!
//! Answers that the store gives at once are fed into the node before anything else that waits.
//! Frames and requests come through bounded queues, which make their senders wait. Frames and
//! replies leave through bounded queues, which never make the executor wait. The queues to and from
//! the disk have no bound of their own: the core limits the work that is under way.

use std::collections::{BTreeSet, VecDeque};
use std::future::Future;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use kv_core::node::{Arrival, Event, LinkState, Node, Output, Status};
use kv_core::observe::{Host, Span};
use kv_core::raft::Role;
use kv_core::tables::SerialMap;
use kv_gate::IsolationDetector;
use kv_router::ClusterPin;
use kv_types::access::Access;
use kv_types::cluster::ClusterMap;
use kv_types::cluster_time::{LAG_WARNING, period};
use kv_types::id::{ClusterId, NodeId, RequestHandle, ShardId, Term};
use kv_types::storage::{Reopen, StorageReply, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, LocalIdentity, PeerFrame, Refusal};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot, watch};

use crate::bootstrap::foreign_peers::ForeignPeers;
use crate::config::settings::Settings;
use crate::disk::{self, Answers, Disk, DiskMetrics};
use crate::error::NodeError;
use crate::net::clients::Asked;
use crate::net::links::Links;
use crate::net::replies::{Asker, Held, MemoryBudget};
use crate::observe::copies::CopiesNotice;
use crate::observe::metrics::Account;
use crate::observe::{host, logging};
use crate::runtime::clock::{Clock, unix_time};
use crate::runtime::load::Meter;
use crate::runtime::random;
use crate::runtime::scheduling::{give_way, pass};
use crate::runtime::spinning::{Spinning, spin};
use crate::security::Security;

/// Limit of inputs of one kind in one step: enough to share the cost of a step, and few enough that
/// a heartbeat does not wait for long.
const STEP_INPUT_MAX: usize = 128;
/// The processors, and the waiting clients, from which log and apply are left to their threads. The executor is then
/// the limit of the node; with fewer of either, the time of the change of threads counts more.
const MANY_PROCESSORS: usize = 8;
const MANY_CLIENTS: usize = 16;
/// Delay of the timer when the core has set none.
const FAR_AWAY: Duration = Duration::from_secs(3_600);

/// Messages from other tasks and threads.
#[derive(Debug)]
pub(crate) struct Inbox {
    /// Answers of the disk's threads.
    pub(crate) stored: mpsc::UnboundedReceiver<Answers>,
    /// Changes of the connections to peers, from the links.
    pub(crate) links: mpsc::UnboundedReceiver<(NodeId, LinkState)>,
    /// Frames of peers.
    pub(crate) peers: mpsc::Receiver<PeerFrame>,
    /// Requests of clients.
    pub(crate) clients: mpsc::Receiver<Asked>,
    /// Status requests of operators.
    pub(crate) admin: mpsc::Receiver<oneshot::Sender<Status>>,
    /// Requests for the figures of metrics and dashboard.
    pub(crate) accounts: mpsc::Receiver<oneshot::Sender<Account>>,
    /// Maps that members have sent to discovery.
    pub(crate) maps: mpsc::Receiver<ClusterMap>,
    /// The request to hand over leadership for a shutdown, with the channel that reports when that is done.
    pub(crate) handovers: mpsc::Receiver<watch::Sender<bool>>,
}

/// Inputs that have arrived since the last step.
#[derive(Debug, Default)]
struct Arrived {
    arrivals: Vec<Arrival>,
    frames: Vec<PeerFrame>,
    asked: Vec<Asked>,
    /// Memory for values that the store has read, held until they are in frames.
    held: Vec<Held>,
}

impl Arrived {
    fn push(&mut self, arrival: Arrival) {
        self.arrivals.push(arrival);
    }

    fn store_replied(&mut self, answers: Answers) {
        self.arrivals.extend(answers.replies.into_iter().map(Arrival::Stored));
        self.held.extend(answers.held);
    }

    /// Takes waiting inputs, up to the limit of a step for each kind.
    fn take_waiting(&mut self, inbox: &mut Inbox, has_budget: bool) {
        while let Ok(answers) = inbox.stored.try_recv() {
            self.store_replied(answers);
        }
        while self.frames.len() < STEP_INPUT_MAX
            && let Ok(frame) = inbox.peers.try_recv()
        {
            self.frames.push(frame);
        }
        while has_budget
            && self.asked.len() < STEP_INPUT_MAX
            && let Ok(asked) = inbox.clients.try_recv()
        {
            self.asked.push(asked);
        }
    }
}

/// State of the node that other tasks need.
#[derive(Debug)]
pub(crate) struct Published {
    /// Identity of the node.
    pub(crate) identity: watch::Sender<LocalIdentity>,
    /// Members of other clusters that have connected, for reports.
    pub(crate) foreign_peers: ForeignPeers,
    /// True while the node accepts requests.
    pub(crate) has_budget: watch::Sender<bool>,
    /// Errors for discovery: reasons why the cluster has no place for the node.
    pub(crate) verdicts: mpsc::Sender<NodeError>,
    /// The ports, which check logins by the node's users, and the audit.
    pub(crate) security: Arc<Security>,
    /// Set while the node is to end leases.
    pub(crate) reaps: watch::Sender<super::reaper::Duty>,
    /// True while the node has been without a quorum for longer than an election takes.
    pub(crate) is_isolated: watch::Sender<bool>,
    /// True once the node knows that it was removed from the cluster.
    pub(crate) is_removed: watch::Sender<bool>,
    /// See [`Node::clock_error_ms`].
    pub(crate) clock_error_ms: Arc<AtomicI64>,
}

impl Published {
    /// Tells the listener, the links and the node's own clients which cluster the node belongs to.
    pub(crate) fn set_cluster(&self, cluster: Option<ClusterId>) {
        self.identity.send_modify(|identity| identity.cluster = cluster);
        *self.security.cluster.lock() = cluster.map_or(ClusterPin::Pending, ClusterPin::Pinned);
    }
}

/// The parts of the process that an executor works with.
#[derive(Debug)]
pub(crate) struct Surroundings {
    pub(crate) disk: Disk,
    pub(crate) links: Links,
    pub(crate) published: Published,
    /// The memory budget for replies.
    pub(crate) reply_budget: Arc<MemoryBudget>,
}

/// The executor.
#[derive(Debug)]
pub(crate) struct Executor {
    settings: Settings,
    node: Node,
    clock: Clock,
    /// None only while the data directory is reopened.
    disk: Option<Disk>,
    /// Damage that makes a reopening necessary, if there is any.
    damage: Option<Reopen>,
    /// An error that ends the process.
    fatal: Option<NodeError>,
    links: Links,
    published: Published,
    /// Clients that wait for answers, with their shares of the budget for large requests.
    waiting: SerialMap<RequestHandle, (Asker, Option<OwnedSemaphorePermit>)>,
    /// The memory budget for replies.
    reply_budget: Arc<MemoryBudget>,
    disk_metrics: Arc<DiskMetrics>,
    handle_count: u64,
    /// Shards that this node leads; only needed to log gained and lost leaderships apart from other
    /// changes of role.
    led: BTreeSet<ShardId>,
    copies: CopiesNotice,
    /// True if the log last said that the node is too slow to lead.
    is_slow: bool,
    /// The earliest time at which newer users and roles are stored.
    store_access_at: Instant,
    /// Answers that the store gave at once and that the node does not know yet.
    answers: VecDeque<StorageReply>,
    host: watch::Receiver<Host>,
    spinning: Spinning,
    meter: Meter,
    isolation: IsolationDetector,
    check_isolation_at: Instant,
    /// Reports the progress of the handover; none until the node is stopping.
    handed_over: Option<watch::Sender<bool>>,
    /// The way to the collector of traces, if there is one.
    spans: Option<mpsc::Sender<Span>>,
}

impl Executor {
    /// An executor of a node that has just been made.
    pub(crate) fn new(
        settings: Settings,
        node: Node,
        clock: Clock,
        Surroundings { disk, links, published, reply_budget }: Surroundings,
    ) -> Result<Self, NodeError> {
        let backups = super::backups::start(&settings, &published.security, disk.is_copy)
            .map_err(|source| NodeError::System { what: "start scheduled backups", source })?;
        let backup_status = move || Some(backups.as_ref()?.status());
        Ok(Self {
            host: host::watch(
                settings.data_dir.clone(),
                settings.disk_reserve_bytes,
                backup_status,
            )
            .map_err(|source| NodeError::System { what: "start a thread", source })?,
            spans: settings.collector.clone().map(|collector| collector.start(node.identity())),
            spinning: Spinning::new(settings.spin),
            meter: Meter::new(settings.processor_count),
            disk_metrics: Arc::clone(&disk.metrics),
            isolation: IsolationDetector::new(settings.leader_wait, settings.timings.election_max),
            check_isolation_at: Instant::ZERO,
            handed_over: None,
            settings,
            node,
            clock,
            disk: Some(disk),
            damage: None,
            fatal: None,
            links,
            published,
            waiting: SerialMap::default(),
            reply_budget,
            handle_count: 0,
            led: BTreeSet::new(),
            copies: CopiesNotice::default(),
            is_slow: false,
            store_access_at: Instant::ZERO,
            answers: VecDeque::new(),
        })
    }

    /// Runs the node until `shutdown` completes.
    ///
    /// # Errors
    /// [`NodeError`] if data are damaged and the directory cannot be reopened, or if it is a stale copy.
    pub(crate) async fn run(
        mut self,
        mut inbox: Inbox,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), NodeError> {
        let mut shutdown = std::pin::pin!(shutdown);
        let mut alarm = std::pin::pin!(tokio::time::sleep_until(self.wake_at()));
        let mut arrived = Arrived::default();
        if let Some(map) = self.node.map() {
            self.copies.look(self.node.identity().node, map, self.node.zones());
        }
        self.begin()?;
        while self.fatal.is_none() {
            self.run_disk(&mut inbox, &mut arrived).await;
            // The core has found damage in the last step and asked for a new store. No input may
            // reach the old node after that.
            if let Some(damage) = self.damage.take() {
                inbox.stored.close();
                inbox.stored = self.reopen(damage)?;
                continue;
            }
            if let Some(handed_over) = &self.handed_over {
                handed_over.send_replace(self.node.has_handed_over());
            }
            // Requests of clients stay in their queue while the core has no budget, so that the
            // clients wait, not the core.
            let has_budget = self.publish_budget();
            let wake_at = self.wake_at();
            // An early timeout does no harm, and moving the timer costs a system call.
            if wake_at < alarm.deadline() || alarm.is_elapsed() {
                alarm.as_mut().reset(wake_at);
            }
            let spin_end = self.spinning.end(self.clock.now());
            tokio::select! {
                () = &mut shutdown => break,
                () = spin(self.clock, spin_end, &mut self.meter.spun) => {}
                () = &mut alarm => self.on_timeout(&mut arrived),
                Some(answers) = inbox.stored.recv() => arrived.store_replied(answers),
                Some((peer, state)) = inbox.links.recv() => {
                    arrived.push(Arrival::Link { peer, state });
                }
                1.. = inbox.peers.recv_many(&mut arrived.frames, STEP_INPUT_MAX) => {}
                1.. = inbox.clients.recv_many(&mut arrived.asked, STEP_INPUT_MAX), if has_budget => {}
                () = self.reply_budget.freed() => {
                    self.disk.iter().for_each(Disk::look_for_memory);
                    continue;
                }
                Some(reply) = inbox.admin.recv() => {
                    // The asker may have gone.
                    let _ = reply.send(self.status());
                    continue;
                }
                Some(reply) = inbox.accounts.recv() => {
                    let _ = reply.send(self.account());
                    continue;
                }
                Some(map) = inbox.maps.recv() => arrived.push(Arrival::Found(map)),
                Some(report) = inbox.handovers.recv() => {
                    self.handed_over = Some(report);
                    arrived.arrivals.push(Arrival::Stopping);
                }
            }
            // Where several clients wait, their next requests are about to come, and one step can take them all.
            if self.waiting.len() > 1 {
                give_way().await;
            }
            arrived.take_waiting(&mut inbox, has_budget);
            self.on_arrived(&mut arrived);
        }
        inbox.stored.close();
        self.store_runs(true);
        self.disk.into_iter().for_each(Disk::close);
        self.fatal.map_or(Ok(()), Err)
    }

    /// The status for probes. A removed node has nothing to do with those that it last knew.
    fn status(&self) -> Status {
        let mut status: Status = self.node.status();
        if self.node.map().is_some_and(|map| map.is_removed(status.node)) {
            (status.shards, status.peers) = Default::default();
        }
        status
    }

    /// Takes the first outputs of a new node.
    fn begin(&mut self) -> Result<(), NodeError> {
        if let Some(disk) = &self.disk {
            let access = disk.first_access(&self.settings, self.node.identity())?;
            self.node.step(self.clock.now(), [Arrival::Access(access)]);
        }
        if let Some((runs, written)) = self.disk.as_mut().and_then(|disk| disk.begun.take()) {
            self.node.step(self.clock.now(), [Arrival::Runs(runs.into(), written)]);
        }
        if let Some(zone) = self.settings.zone.clone() {
            self.node.step(self.clock.now(), [Arrival::Zone(zone)]);
        }
        // A node that replaces a corrupt one during a shutdown must not take leadership back.
        if self.handed_over.is_some() {
            self.node.step(self.clock.now(), [Arrival::Stopping]);
        }
        self.drain_outputs();
        self.feed_answers();
        Ok(())
    }

    /// Gives newer users and roles to the ports, and stores them. They change so seldom that the node may wait.
    fn keep_access(&mut self, now: Instant) {
        if let Some(access) = self.node.access() {
            self.published.security.publish(access);
        }
        let Some(access) = self
            .node
            .unstored_access()
            .filter(|_| now >= self.store_access_at)
            .map(Arc::<Access>::clone)
        else {
            return;
        };
        match self.disk.as_ref().map(|disk| kv_storage::access::write(&*disk.vfs, &access)) {
            Some(Ok(())) => self.node.step(now, [Arrival::Access(Some(access))]),
            Some(Err(error)) => {
                tracing::warn!(
                    "the latest users and roles are in effect, but cannot be saved yet: {error}"
                );
                self.store_access_at = now + Duration::from_secs(1);
            }
            None => {}
        }
    }

    fn store_runs(&mut self, is_last: bool) {
        if let (Some(disk), Some(runs)) = (&self.disk, self.node.take_runs(is_last)) {
            disk.remember(runs);
        }
    }

    fn on_timeout(&mut self, arrived: &mut Arrived) {
        self.share_measurements(arrived);
        arrived
            .arrivals
            .extend(self.meter.take(self.clock.now(), &self.disk_metrics).map(Arrival::Load));
        self.store_runs(false);
        let duty = self.node.reaps_leases().then(|| self.node.catalog());
        self.published
            .reaps
            .send_if_modified(|old| std::mem::replace(old, duty).is_some() != old.is_some());
        self.check_isolation();
        arrived.push(Arrival::Timeout);
    }

    /// Runs on the core's timer and wakes the frontends only for a change, so an idle node makes no extra system calls.
    fn check_isolation(&mut self) {
        let now: Instant = self.clock.now();
        // The channel is closed if the node has no frontend.
        if now < self.check_isolation_at || self.published.is_isolated.is_closed() {
            return;
        }
        self.check_isolation_at = now + IsolationDetector::INTERVAL;
        let status: Status = self.status();
        let is_removed = self.node.map().is_some_and(|map| map.is_removed(status.node));
        if is_removed {
            self.published.is_removed.send_replace(true);
        }
        let is_isolated: bool = self.isolation.observe(now, Some(&status)) || is_removed;
        if is_isolated != *self.published.is_isolated.borrow() {
            self.published.is_isolated.send_replace(is_isolated);
            match is_isolated {
                true => tracing::warn!(
                    "{} cannot reach a quorum: closing subscriptions and watches",
                    status.node
                ),
                false => tracing::info!("{} can reach a quorum again", status.node),
            }
        }
    }

    /// Has the requests to the store carried out or handed over, first those that somebody waits for.
    async fn run_disk(&mut self, inbox: &mut Inbox, arrived: &mut Arrived) {
        let owes_log = self.disk.as_ref().is_some_and(Disk::owes_log);
        if owes_log && self.waiting.len() > 1 {
            self.spinning.on_shared_write(self.clock.now());
        }
        let writes_in_place: bool = self.settings.processor_count.get() < MANY_PROCESSORS
            || self.waiting.len() < MANY_CLIENTS;
        while let Some(disk) = self.disk.as_mut().filter(|_| self.damage.is_none()) {
            let mut is_answered = !self.waiting.is_empty() && disk.run_engine(writes_in_place);
            if !is_answered {
                // Frames leave first, so that the other nodes sync at the same time.
                pass().await;
                is_answered = disk.owes_log() && disk.run_log(writes_in_place)
                    || disk.run_engine(writes_in_place);
            }
            if !is_answered {
                return;
            }
            while let Ok(answers) = inbox.stored.try_recv() {
                arrived.store_replied(answers);
            }
            self.on_arrived(arrived);
        }
    }

    /// Closes the store, opens it again, and continues with a new node. Returns the
    /// channel for the answers of the new store.
    fn reopen(&mut self, reason: Reopen) -> Result<mpsc::UnboundedReceiver<Answers>, NodeError> {
        self.store_runs(true);
        self.disk.take().into_iter().for_each(Disk::close);
        self.answers.clear();
        let node = self.node.identity().node;
        // The new node knows nothing of these requests, and would never answer them.
        for handle in self.waiting.iter().map(|(handle, _)| *handle).collect::<Vec<_>>() {
            let refusal = Refusal::Damaged { node, damage: reason.damage().clone() };
            self.reply(handle, ClientReply::Refused(refusal));
        }
        let (sender, stored) = mpsc::unbounded_channel();
        let shared = (Arc::clone(&self.reply_budget), Arc::clone(&self.disk_metrics));
        let (recovered, disk) = disk::open(&self.settings, sender, shared, Some(reason))?;
        self.disk = Some(disk);
        let config = self.settings.config_of(&recovered.identity);
        let start = self.clock.node_start(random::number()?);
        self.node = Node::new(config, recovered, start).map_err(NodeError::Mismatch)?;
        self.begin()?;
        Ok(stored)
    }

    fn wake_at(&self) -> tokio::time::Instant {
        match self.node.poll_timeout() {
            Some((at, _)) => self.clock.at(at),
            None => tokio::time::Instant::now() + FAR_AWAY,
        }
    }

    fn publish_budget(&self) -> bool {
        let has_budget = self.node.budget().request_bytes > 0;
        self.published.has_budget.send_if_modified(|published| {
            let is_changed = *published != has_budget;
            *published = has_budget;
            is_changed
        });
        has_budget
    }

    fn on_arrived(&mut self, arrived: &mut Arrived) {
        let now = self.clock.now();
        if !arrived.asked.is_empty() {
            self.spinning.on_asked(now);
        }
        arrived.arrivals.extend(arrived.frames.drain(..).map(Arrival::Receive));
        arrived.arrivals.extend(arrived.asked.drain(..).map(|asked| self.on_asked(now, asked)));
        // The wall clock jumps when it is corrected, or when a suspended machine resumes.
        let wall_clock = iter::once(Arrival::WallClock(unix_time()));
        self.node.step(now, wall_clock.chain(arrived.arrivals.drain(..)));
        self.published.clock_error_ms.store(self.node.clock_error_ms(), Ordering::Relaxed);
        self.keep_access(now);
        self.drain_outputs();
        // The values are in frames now, which count against the budget themselves.
        arrived.held.clear();
        self.feed_answers();
    }

    fn on_asked(&mut self, now: Instant, asked: Asked) -> Arrival {
        let (body, context) = (*asked.body, asked.context);
        let waited = self.clock.at(now) - asked.since;
        if context.trace_id.is_some() || context.user.is_some() {
            let trace_id = context.trace_id.map(|id| format!("{id:032x}"));
            tracing::debug!(trace_id, user = context.user, ?waited, "request received");
        }
        self.handle_count += 1;
        let handle = RequestHandle(self.handle_count);
        self.waiting.insert(handle, (asked.asker, asked.share));
        Arrival::Request { handle, body, context, waited }
    }

    /// Exchanges measurements with the core. A timeout comes often enough for that, and spares requests
    /// the work.
    fn share_measurements(&mut self, arrived: &mut Arrived) {
        let mut host: Host = self.host.borrow().clone();
        host.ports = self.published.security.ports();
        host.foreign_peers = self.published.foreign_peers.recent();
        arrived.arrivals.extend([
            Arrival::Host(host.into()),
            Arrival::ReplyTimes(self.reply_budget.take_reply_times().into()),
        ]);
        if let Some(demotion) =
            self.node.demotion().filter(|demotion| demotion.is_slow != self.is_slow)
        {
            self.is_slow = demotion.is_slow;
            logging::demotion(self.node.identity().node, &demotion);
        }
        while let Some(slow) = self.node.poll_slow() {
            logging::slow(slow);
        }
        while let (Some(spans), Some(span)) = (&self.spans, self.node.poll_span()) {
            // A collector that does not keep up loses spans.
            let _ = spans.try_send(span);
        }
    }

    fn account(&mut self) -> Account {
        let mut arrived = Arrived::default();
        self.share_measurements(&mut arrived);
        self.on_arrived(&mut arrived);
        let node = &self.node;
        Account {
            status: self.status(),
            report: node.report(),
            totals: node.totals(),
            map: node.map().cloned(),
        }
    }

    fn feed_answers(&mut self) {
        while let Some(reply) = self.answers.pop_front() {
            self.node.step(self.clock.now(), [Arrival::Stored(reply)]);
            self.drain_outputs();
        }
    }

    fn drain_outputs(&mut self) {
        while let Some(output) = self.node.poll_output() {
            match output {
                Output::Send(frame) => self.send(frame),
                Output::SendTo(address, frame) => self.links.send_once(address, frame),
                Output::Reply { handle, body } => self.reply(handle, body),
                Output::Store(request) => self.store(request),
                Output::Event(event) => self.on_event(&event),
                Output::Connect { peer, address } => self.links.redirect(peer, address),
                Output::Reopen(damage) => self.damage = Some(damage),
            }
        }
    }

    /// Sends a frame to a member, or to a removed node that must be told so.
    fn send(&mut self, frame: PeerFrame) {
        if let Some(link) = self.links.to(frame.to, self.node.map()) {
            link.send(frame);
        }
    }

    fn reply(&mut self, handle: RequestHandle, body: ClientReply) {
        let (asker, _) = self.waiting.remove(&handle).expect("the core answers each request once");
        if let Some(act) = self.node.poll_act() {
            self.published.security.audit.note(&asker.origin(), act);
        }
        asker.answer(body);
    }

    fn store(&mut self, request: StorageRequest) {
        // Without a disk the node is being replaced.
        let Some(disk) = &mut self.disk else { return };
        match request {
            StorageRequest::Read(read) if let Some((asker, _)) = self.waiting.get(&read.handle) => {
                disk.read_for(Arc::clone(asker.mailbox()), read);
            }
            request => self.answers.extend(disk.execute(request)),
        }
    }

    fn on_event(&mut self, event: &Event) {
        let me = self.node.identity().node;
        match event {
            Event::RoleChanged { shard, term, role } => self.on_role(me, *shard, *term, *role),
            Event::Committed { shard, committed, .. } => {
                tracing::trace!("{me}: {shard} is committed up to {committed}");
            }
            Event::Joined => {
                let cluster = self.node.identity().cluster.as_ref().map(|record| record.id);
                self.published.set_cluster(cluster);
                let id = cluster.map(|id| id.to_string()).unwrap_or_default();
                tracing::info!("{me} is a member of cluster {id}");
            }
            Event::Damaged(damage) => tracing::error!(
                "{me}: {damage}; acknowledged writes may be affected, so all of the node's data is set \
                 aside. It does not count toward quorums until it is rebuilt from the other nodes. Check \
                 the drive"
            ),
            Event::Interrupted(damage) => tracing::warn!(
                "{me}: {damage}; a write needs that block, so the node restarts from its log. It keeps its data"
            ),
            Event::CorruptionFound { damage, ranges } if ranges.is_empty() => {
                tracing::error!(
                    "{me}: {damage}; no key is affected, and the file is written anew. Check the drive"
                )
            }
            Event::CorruptionFound { damage, ranges } => tracing::error!(
                "{me}: {damage}; cannot read {}{}, and looks for another copy. Check the drive",
                ranges[0],
                if ranges.len() > 1 { ", and more" } else { "" }
            ),
            Event::CorruptionRepaired => tracing::warn!("{me} has repaired its corrupt data"),
            Event::KeysLost(range) => tracing::error!(
                "{me} has lost keys that had no other copy: {range}. 'kv doctor' says what to do"
            ),
            Event::Repaired => tracing::warn!(
                "{me} has rebuilt its data from the other nodes; the corrupt copy is removed"
            ),
            Event::Diverged { shard, index, is_decided: true } => tracing::error!(
                "{me}: its replica of {shard} diverged from the majority after entry {index}, and will be \
                 rebuilt from the others. This should never happen: check the machine's memory and report a \
                 bug"
            ),
            Event::Diverged { shard, index, is_decided: false } => tracing::error!(
                "{me}: the replicas of {shard} diverged after entry {index}, and no state has a majority: \
                 the shard is unavailable. Stop all of its nodes, and keep their data directories"
            ),
            Event::SpaceChanged { is_full: true } => tracing::warn!(
                "{me}: the disk is full: leadership moves to nodes with free space; if there are none, \
                 writes that need space are rejected"
            ),
            Event::SpaceChanged { is_full: false } => {
                tracing::info!("{me}: the disk has free space again");
            }
            Event::MapChanged { version } => {
                tracing::debug!("{me} has version {version} of the cluster map");
                if let Some(map) = self.node.map() {
                    self.links.follow(map, me);
                    self.copies.look(me, map, self.node.zones());
                }
            }
            Event::LevelRaised { level } => tracing::info!(
                "the cluster is at format {level}: from now on {me} needs a release that supports it"
            ),
            Event::ReplicaRemoved { shard } => {
                tracing::info!("{me} no longer has a replica of {shard}: it was moved");
            }
            Event::Removed => {
                // A removed node has no timer that would run the usual check.
                self.published.is_removed.send_replace(true);
                self.published.is_isolated.send_replace(true);
                self.conclude(NodeError::Removed { node: me });
            }
            Event::PeerChanged { node, state } => {
                tracing::info!(peer = node.0, ?state, "{me} now sees peer {node} as {state:?}");
            }
            Event::LeaderUnresponsive { node } => {
                tracing::warn!(
                    "{me} stops following {node}, which takes longer than an election timeout to respond; check \
                     the CPU and the network of {node}"
                );
            }
            Event::Stale { by } => {
                tracing::error!(
                    "{me} is stopping: {by} reports that its data directory is a stale copy"
                );
                self.fatal = Some(NodeError::Stale { node: me, by: *by });
            }
            Event::RivalFound { address, yields: true } => {
                self.fatal = Some(NodeError::RecoveredTwice { address: address.clone() });
            }
            Event::RivalFound { address, yields: false } => tracing::error!(
                "a second recovery of this cluster, made at {address}, is running and is told to stop. It may \
                 have acknowledged writes that this cluster lacks; 'kv-node salvage' extracts them"
            ),
            Event::TwinRefused { node, address } => tracing::error!(
                "{me} rejected a second process of {node}, at {address}: it runs on a copy of that data \
                 directory. Stop that process"
            ),
            Event::ClockJudged { error_ms: Some(ms) } => tracing::warn!(
                "the clock of {me} is {:+.1} s off from the other nodes, so it uses their time. Fix clock \
                 synchronization (NTP)",
                *ms as f64 / 1e3
            ),
            Event::ClockJudged { error_ms: None } => {
                tracing::info!("the clock of {me} agrees with the others again")
            }
            // Most changes of leader skip a few seconds.
            Event::TimeStepped { length, .. } if *length < LAG_WARNING => {}
            Event::TimeStepped { from, length } => tracing::info!(
                "cluster time has skipped {} to match the nodes' clocks; the last version before that is {from}",
                period(length.as_millis() as u64)
            ),
            Event::TimeJudged { problem: Some(problem) } => {
                tracing::warn!("{problem}. {}", problem.advice())
            }
            Event::TimeJudged { problem: None } => {
                tracing::info!("cluster time matches the nodes' clocks again")
            }
            Event::KeyspaceDropped { name, is_final: true } => {
                tracing::info!("keyspace '{name}' is dropped permanently")
            }
            Event::KeyspaceDropped { name, is_final: false } => tracing::info!(
                "keyspace '{name}' is dropped; 'kv keyspace undrop' restores it within its retention period"
            ),
            Event::KeyspaceUndropped { name } => {
                tracing::info!("a dropped keyspace was restored as '{name}'")
            }
            Event::WipedNode => self.conclude(NodeError::NotMember { node: me }),
            Event::Contradicted { shard, from, what } => {
                tracing::error!(
                    "{me}: ignored an invalid message from {from} about {shard}: {what}"
                );
            }
            Event::InvalidCluster { from } => {
                tracing::error!("{me}: ignored an invalid cluster record from {from}");
            }
            Event::FrameIgnored { from, reason } => {
                tracing::debug!("{me}: a frame from {from} was dropped: {reason:?}");
            }
        }
    }

    /// Reports that the cluster has no place for the node. The process then ends, unless the node
    /// has taken part before: in that case the operator who removed the node stops it.
    fn conclude(&self, verdict: NodeError) {
        if self.published.verdicts.is_closed() {
            tracing::warn!("{verdict}. Stop it");
        } else {
            // One verdict is enough.
            let _ = self.published.verdicts.try_send(verdict);
        }
    }

    fn on_role(&mut self, me: NodeId, shard: ShardId, term: Term, role: Role) {
        if role == Role::Leader {
            self.led.insert(shard);
            tracing::info!(shard = shard.0, term = term.0, "{me} leads {shard} in term {term}");
        } else if self.led.remove(&shard) {
            tracing::info!(
                shard = shard.0,
                term = term.0,
                "{me} no longer leads {shard}: {role} in term {term}"
            );
        } else {
            tracing::debug!("{me} is {role} of {shard} in term {term}");
        }
    }
}
