//! The driver: one task that steps all processes.
//!
//! The driver takes the next event from the queue, moves the host's clock to its time, lets the
//! process concerned take one step, turns the step's requests into further events, and shows the
//! step to the system's checks. It only awaits the start and the death of a node of the host: that
//! makes it fast.
//!
//! The inputs of a paused server are kept and delivered in order when it continues, as a stopped
//! process finds its sockets filled; it learns how long each message has [waited](Outbox::waited).
//! Those of a crashed server are lost. Disk operations that are in flight in a crash go to the
//! system, and never complete.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::check::Check;
use super::clock::Clock;
use super::conditions::Conditions;
use super::config::RunConfig;
use super::disk_timing::DiskQueue;
use super::event::Queue;
use super::fault::{Action, AimedTrigger, FaultKind, Nemesis, Trigger};
use super::host::Running;
use super::lifecycle::Lifecycle;
use super::machine::{Input, IoToken, Machine, Outbox, Phase};
use super::network::{Fate, MessageFault, Network};
use super::panic::catch;
use super::process::ProcessId;
use super::rng::{Draw as _, Rng, fork_seed};
use super::script::{Agenda, Script, ScriptedFault, Source};
use super::system::{Boot, Step, System, Violation, World};
use super::trace::{Kind, Tracer, Who};

/// Timers in a row after which a machine's deadline still does not lie ahead: time would stand
/// still.
const STUCK_MAX: u32 = 1_000;
/// Interval at which the liveness phase checks for convergence.
const PROBE_INTERVAL: u64 = 100_000_000;
/// Events from one sign of life to the watchdog to the next.
const PROGRESS_EVENTS: u64 = 1_024;

mod bandwidth;
mod connections;
mod cpu;
mod faults;
mod health;
mod tasks;
mod timeline;
mod watching;

enum Event {
    Deliver {
        from: ProcessId,
        to: ProcessId,
        bytes: Bytes,
    },
    /// A message that has arrived at a paused or busy server, at this time on the server's clock.
    Kept {
        from: ProcessId,
        to: ProcessId,
        bytes: Bytes,
        since: u64,
    },
    Link {
        to: ProcessId,
        peer: ProcessId,
        is_up: bool,
    },
    /// It is time to look at a connection.
    Look {
        from: ProcessId,
        to: ProcessId,
    },
    Timer(ProcessId),
    IoDone {
        server: u16,
        life: u32,
        token: IoToken,
    },
    Wake(usize),
    Scripted(Box<ScriptedFault>),
    Act(Vec<Action>),
    Timeline(Box<timeline::TimelineEvent>),
    /// The first message in the send queue of a link may be complete.
    Transmitted((ProcessId, ProcessId)),
    /// A slow server may be ready to handle its next input.
    CpuDone(u16),
}

struct ProcessState {
    clock: Clock,
    /// Time at which the queue wakes the process next.
    timer_at: u64,
    stuck: u32,
    holds: timeline::Holds,
    /// For a client: true from a crash until its restart, and the inputs that have arrived during a pause.
    must_restart: bool,
    kept: Vec<Event>,
}

struct ServerState {
    process: ProcessState,
    disk: DiskQueue,
    /// Number of lives that have begun.
    life_count: u32,
    up: bool,
    paused: bool,
    /// True while the process at this address belongs to another cluster.
    is_foreign: bool,
    /// True if the machine answers for a process that has ended.
    has_power: bool,
    deferred: VecDeque<Event>,
    cpu: cpu::Cpu,
    /// The step that has asked it to shut down, until it has exited.
    stopping: Option<timeline::Injection>,
    wall_clock_error: i64,
}

pub(crate) struct Driver<'a, S: System> {
    config: &'a RunConfig,
    pub(crate) conditions: &'a Conditions,
    /// True once any link has had a bandwidth limit. Until then, messages bypass the send queues.
    limits_bandwidth: bool,
    send_queues: BTreeMap<(ProcessId, ProcessId), bandwidth::SendQueue>,
    /// For each timeline step, how many of its firings have not happened.
    pub(crate) unfired: Vec<u64>,
    /// For each step, the longest time that it has waited for a target.
    pub(crate) lateness: Vec<u64>,
    /// For each timeline step, the processes that it has hit last.
    targets: Vec<Vec<ProcessId>>,
    /// The firings that wait for their failpoints.
    armed: Vec<timeline::Firing>,
    /// The names of the faults in progress.
    active: Vec<&'static str>,
    /// The marks that were reached while a fault was in progress, each with the name of that fault.
    pub(crate) combinations: BTreeSet<(usize, &'static str)>,
    /// The marks of the current step.
    reached: Vec<usize>,
    /// How often the timeline has injected each fault.
    pub(crate) injected: BTreeMap<&'static str, u64>,
    host: &'a dyn Running,
    pub(crate) now: u64,
    queue: Queue<Event>,
    pub(crate) network: Network,
    lifecycle: Lifecycle<S>,
    servers: Vec<ServerState>,
    clients: Vec<(ProcessState, S::Client)>,
    pub(crate) system: Option<S>,
    nemeses: Vec<Nemesis>,
    trigger: Option<Trigger>,
    aimed_trigger: Option<AimedTrigger>,
    /// The time of the next call of [`System::inspect`].
    inspect_at: u64,
    /// See [`Health::settled_at`](crate::Health::settled_at).
    settled_at: u64,
    /// The script so far, if it is recorded.
    recorded: Option<Script>,
    /// For each mark, the number of steps that have reached it.
    pub(crate) mark_counts: Vec<u64>,
    pending: VecDeque<Action>,
    crash_rng: Rng,
    /// Draws which crashes end connections.
    link_rng: Rng,
    healed: bool,
    /// Faults that have begun and have not ended, but for those that strike single messages.
    lasting: u32,
    pub(crate) outbox: Outbox<S::Note>,
    pub(crate) violation: Option<Violation>,
    pub(crate) convergence: Option<Check>,
    pub(crate) fault_counts: BTreeMap<FaultKind, u64>,
    pub(crate) messages: u64,
    pub(crate) events: u64,
    sent: u64,
    strikes: u64,
    progress: &'a AtomicU64,
    has_tasks: bool,
}

impl<'a, S: System> Driver<'a, S> {
    pub(crate) fn new(
        config: &'a RunConfig,
        conditions: &'a Conditions,
        host: &'a dyn Running,
        mut system: S,
        tracer: Tracer,
        progress: &'a AtomicU64,
    ) -> Self {
        let seed = config.seed;
        system.prepare(conditions);
        let has_tasks: bool =
            system.task_epoch().inspect(|epoch| host.start_tasks(*epoch)).is_some();
        let state = |process: ProcessId| {
            let mut rng = Rng::fork(seed, "clock", u64::from(process.code()));
            ProcessState {
                clock: Clock::draw(config.clocks, &mut rng),
                timer_at: u64::MAX,
                stuck: 0,
                holds: timeline::Holds::default(),
                must_restart: false,
                kept: Vec::new(),
            }
        };
        let servers = (0..config.servers).map(|index| ServerState {
            process: state(ProcessId::Server(index)),
            disk: DiskQueue::new(seed, u64::from(index)),
            life_count: 0,
            up: false,
            paused: false,
            is_foreign: false,
            has_power: true,
            deferred: VecDeque::new(),
            cpu: cpu::Cpu::new(conditions.event_time),
            stopping: None,
            wall_clock_error: 0,
        });
        let servers = servers.collect();
        let clients = (0..config.clients).map(|index| {
            let process = ProcessId::Client(index);
            let state = state(process);
            let now = state.clock.local(0);
            let seed = fork_seed(seed, "client", u64::from(index));
            (state, system.client(Boot { process, restart_count: 0, seed, now }))
        });
        let clients = clients.collect();
        Self {
            config,
            conditions,
            limits_bandwidth: conditions.bandwidth.is_some()
                || !conditions.link_bandwidths.is_empty(),
            send_queues: BTreeMap::new(),
            unfired: vec![0; conditions.timeline.len()],
            lateness: vec![0; conditions.timeline.len()],
            targets: vec![Vec::new(); conditions.timeline.len()],
            armed: Vec::new(),
            active: Vec::new(),
            combinations: BTreeSet::new(),
            reached: Vec::new(),
            injected: BTreeMap::new(),
            host,
            now: 0,
            queue: Queue::new(),
            network: Network::new(
                seed,
                (config.servers.into(), config.clients.into()),
                &config.network,
                system.patience(),
            ),
            lifecycle: Lifecycle::new(config.servers),
            servers,
            clients,
            system: Some(system),
            nemeses: Vec::new(),
            trigger: None,
            aimed_trigger: None,
            inspect_at: 0,
            settled_at: 0,
            recorded: None,
            mark_counts: vec![0; S::MARKS.len()],
            pending: VecDeque::new(),
            crash_rng: Rng::fork(seed, "disk-crash", 0),
            link_rng: Rng::fork(seed, "link", 0),
            healed: false,
            lasting: 0,
            outbox: Outbox::new(tracer),
            violation: None,
            convergence: None,
            fault_counts: BTreeMap::new(),
            messages: 0,
            events: 0,
            sent: 0,
            strikes: 0,
            progress,
            has_tasks,
        }
    }

    /// The whole run: safety phase, healing, liveness phase. Ends early with the first violation.
    pub(crate) async fn run(&mut self, source: Source<'_>) {
        self.follow(source);
        for index in 0..self.config.servers {
            self.start(index).await;
        }
        for index in 0..self.config.clients {
            self.step_client(index, Input::Start);
        }
        self.declare_faults(source);
        self.schedule_timeline();
        self.run_until(self.config.safety).await;
        if self.violation.is_none() {
            self.heal().await;
            self.liveness().await;
        }
    }

    async fn run_until(&mut self, limit: u64) {
        while self.violation.is_none() {
            if let Some(action) = self.pending.pop_front() {
                self.act(action).await;
                continue;
            }
            if self.has_tasks && self.run_tasks(limit).await {
                continue;
            }
            let Some((time, event)) = self.queue.pop_until(limit) else {
                self.advance_to(limit);
                return;
            };
            self.advance_to(time);
            if time >= self.inspect_at {
                self.inspect();
            }
            self.events += 1;
            if self.events.is_multiple_of(PROGRESS_EVENTS) {
                self.progress.store(self.events, Ordering::Relaxed);
            }
            self.dispatch(event);
        }
    }

    #[inline]
    fn advance_to(&mut self, time: u64) {
        self.now = time;
        self.host.advance_to(time);
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Deliver { from, to, bytes } => self.deliver(from, to, bytes, None),
            Event::Kept { from, to, bytes, since } => self.deliver(from, to, bytes, Some(since)),
            Event::Link { to, peer, is_up } => self.on_link(to, peer, is_up),
            Event::Look { from, to } => self.look(from, to),
            Event::Timer(process) => self.on_timer(process),
            Event::IoDone { server, life, token } => self.on_io_done(server, life, token),
            Event::Wake(index) => self.wake_nemesis(index),
            Event::Transmitted(link) => self.on_transmitted(link),
            Event::CpuDone(server) => self.on_cpu_done(server),
            // The healing has already ended all faults.
            Event::Scripted(fault) if !self.healed => self.strike_by_script(*fault),
            Event::Act(actions) if !self.healed => self.pending.extend(actions),
            Event::Timeline(event) if !self.healed => self.on_timeline(*event),
            Event::Act(_) | Event::Scripted(_) | Event::Timeline(_) => {}
        }
    }

    fn deliver(&mut self, from: ProcessId, to: ProcessId, bytes: Bytes, since: Option<u64>) {
        let who = Who { process: Some(to), peer: Some(from) };
        if !self.gets_through(from, to) || !self.is_up(to) {
            self.outbox
                .tracer
                .event(self.now, who, Kind::Lose, &[], || format!("from {from}: cut off or down"));
            return;
        }
        if self.defers(to) || self.waits_for_cpu(to) {
            let since = since.unwrap_or_else(|| self.local_time(to));
            self.defer(to, Event::Kept { from, to, bytes, since });
            return;
        }
        self.messages += 1;
        self.outbox
            .tracer
            .event(self.now, who, Kind::Deliver, &bytes, || S::describe(from, to, &bytes));
        self.outbox.waited = since.map_or(0, |since| self.local_time(to).saturating_sub(since));
        self.step(to, Input::Deliver { from, bytes });
    }

    fn local_time(&mut self, process: ProcessId) -> u64 {
        let now = self.now;
        self.process(process).clock.local(now)
    }

    /// Delivers the end of a connection, which travels like a message: a process that is cut off
    /// does not learn of it, unless it has itself given the connection up.
    fn on_link(&mut self, to: ProcessId, peer: ProcessId, is_up: bool) {
        let is_told = self.network.has_connections || self.network.is_open(peer, to);
        if !is_told || !self.is_up(to) {
            return;
        }
        if self.defers(to) || self.waits_for_cpu(to) {
            return self.defer(to, Event::Link { to, peer, is_up });
        }
        let who = Who { process: Some(to), peer: Some(peer) };
        let state = if is_up { "stands" } else { "broke off" };
        self.outbox.tracer.event(self.now, who, Kind::Link, &[u8::from(is_up)], || {
            format!("the connection to {peer} {state}")
        });
        self.step(to, Input::Link { peer, is_up });
    }

    fn on_timer(&mut self, process: ProcessId) {
        let now = self.now;
        let state = self.process(process);
        if state.timer_at != now {
            return;
        }
        state.timer_at = u64::MAX;
        if self.defers(process) || !self.is_up(process) {
            return;
        }
        let clock = self.process(process).clock;
        let deadline = self.deadline(process);
        if deadline.is_none_or(|deadline| clock.true_time(deadline) > now) {
            self.arm(process, deadline);
            return;
        }
        if self.waits_for_cpu(process) {
            // A time in the past keeps the timer from being set again while it waits.
            self.process(process).timer_at = 0;
            return self.defer(process, Event::Timer(process));
        }
        self.outbox.tracer.event(self.now, process.into(), Kind::Timer, &[], String::new);
        self.step(process, Input::Timer);
        self.check_time_passes(process);
    }

    fn check_time_passes(&mut self, process: ProcessId) {
        let now = self.now;
        let state = self.process(process);
        state.stuck = if state.timer_at > now { 0 } else { state.stuck + 1 };
        if state.stuck > STUCK_MAX {
            let detail = format!("{process} keeps setting a timer that has already expired");
            self.violation.get_or_insert(Violation { check: "progress", detail });
        }
    }

    fn on_io_done(&mut self, server: u16, life: u32, token: IoToken) {
        let state = &mut self.servers[usize::from(server)];
        if state.life_count != life || !state.up {
            return;
        }
        if state.paused || state.cpu.is_queueing {
            return self.defer(ProcessId::Server(server), Event::IoDone { server, life, token });
        }
        state.disk.end(token);
        let process = ProcessId::Server(server);
        self.outbox.tracer.event(
            self.now,
            process.into(),
            Kind::IoDone,
            &token.0.to_le_bytes(),
            || token.0.to_string(),
        );
        self.step(process, Input::IoDone(token));
    }

    /// The server whose crashes and pauses strike a process.
    fn server_of(&self, process: ProcessId) -> Option<u16> {
        match process {
            ProcessId::Server(index) => Some(index),
            ProcessId::Client(index) => self.clients[usize::from(index)].1.part_of(),
        }
    }

    /// The clients that are part of a server.
    fn clients_in(&self, server: u16) -> Vec<ProcessId> {
        let clients = (0..self.config.clients).map(ProcessId::Client);
        clients.filter(|client| self.server_of(*client) == Some(server)).collect()
    }

    fn is_up(&self, process: ProcessId) -> bool {
        self.client_holds(process).is_none_or(|holds| holds.down == 0)
            && self.server_of(process).is_none_or(|index| self.servers[usize::from(index)].up)
    }

    fn defers(&self, process: ProcessId) -> bool {
        self.client_holds(process).is_some_and(|holds| holds.paused > 0)
            || self.server_of(process).is_some_and(|index| self.servers[usize::from(index)].paused)
    }

    fn client_holds(&self, process: ProcessId) -> Option<&timeline::Holds> {
        let ProcessId::Client(index) = process else { return None };
        Some(&self.clients.get(usize::from(index))?.0.holds)
    }

    fn defer(&mut self, process: ProcessId, event: Event) {
        if self.client_holds(process).is_some_and(|holds| holds.paused > 0) {
            self.process(process).kept.push(event);
        } else if let Some(index) = self.server_of(process) {
            self.servers[usize::from(index)].deferred.push_back(event);
            self.schedule_cpu(index);
        }
    }

    fn process(&mut self, process: ProcessId) -> &mut ProcessState {
        match process {
            ProcessId::Server(index) => &mut self.servers[usize::from(index)].process,
            ProcessId::Client(index) => &mut self.clients[usize::from(index)].0,
        }
    }

    fn deadline(&self, process: ProcessId) -> Option<u64> {
        match process {
            ProcessId::Server(index) => {
                self.lifecycle.slot(index).as_ref().and_then(Machine::deadline)
            }
            ProcessId::Client(index) => self.clients[usize::from(index)].1.deadline(),
        }
    }

    fn step(&mut self, process: ProcessId, input: Input) {
        match process {
            ProcessId::Server(index) => self.step_server(index, input),
            ProcessId::Client(index) => self.step_client(index, input),
        }
    }

    fn step_server(&mut self, index: u16, input: Input) {
        self.call_server(index, |machine, now, out| machine.handle(now, input, out));
    }

    fn call_server(
        &mut self,
        index: u16,
        call: impl FnOnce(&mut S::Server, u64, &mut Outbox<S::Note>),
    ) {
        let is_stopping: bool = self.servers[usize::from(index)].stopping.is_some();
        let process = ProcessId::Server(index);
        let local = self.servers[usize::from(index)].process.clock.local(self.now);
        (self.outbox.now, self.outbox.process) = (self.now, process);
        let mut slot = self.lifecycle.slot(index);
        let (Some(machine), Some(system)) = (slot.as_mut(), self.system.as_mut()) else { return };
        let outbox = &mut self.outbox;
        let step = Step { process, now: self.now };
        let result = catch(|| {
            call(machine, local, outbox);
            if is_stopping && machine.has_exited() {
                self.pending.push_back(Action::Exit(index));
            }
            (system.after_server_step(step, machine, &mut outbox.notes), machine.deadline())
        });
        drop(slot);
        self.after_step(process, result);
    }

    fn step_client(&mut self, index: u16, input: Input) {
        let process = ProcessId::Client(index);
        (self.outbox.now, self.outbox.process) = (self.now, process);
        let (state, machine) = &mut self.clients[usize::from(index)];
        let local = state.clock.local(self.now);
        let Some(system) = self.system.as_mut() else { return };
        let outbox = &mut self.outbox;
        let step = Step { process, now: self.now };
        let result = catch(|| {
            machine.handle(local, input, outbox);
            (system.after_client_step(step, machine, &mut outbox.notes), machine.deadline())
        });
        self.after_step(process, result);
    }

    fn after_step(
        &mut self,
        process: ProcessId,
        result: Result<(Result<(), Violation>, Option<u64>), String>,
    ) {
        self.outbox.notes.clear();
        self.reached.clear();
        self.system.iter_mut().for_each(|system| system.take_reached(&mut self.reached));
        for index in 0..self.reached.len() {
            self.on_mark(process, self.reached[index]);
        }
        if self.outbox.is_filmed() {
            self.film_step(process, !matches!(result, Ok((Ok(()), _))));
        }
        match result {
            Ok((Ok(()), deadline)) => {
                self.flush(process);
                self.arm(process, deadline);
            }
            Ok((Err(violation), _)) => _ = self.violation.get_or_insert(violation),
            Err(panic) => {
                let detail = format!("{process}: {panic}");
                self.violation.get_or_insert(Violation { check: "panic", detail });
            }
        }
    }

    /// Turns the requests of a step into events.
    fn flush(&mut self, process: ProcessId) {
        let mut sends = std::mem::take(&mut self.outbox.sends);
        for (to, bytes) in sends.drain(..) {
            if self.limits_bandwidth {
                self.send_limited((process, to), bytes);
            } else {
                self.send(process, to, bytes);
            }
        }
        self.outbox.sends = sends;
        if self.outbox.ios.is_empty() {
            return;
        }
        let ProcessId::Server(server) = process else { panic!("{process} has no disk") };
        let state = &mut self.servers[usize::from(server)];
        for io in self.outbox.ios.drain(..) {
            let at = state.disk.start(self.now, io, &self.config.disk);
            self.queue.push(at, Event::IoDone { server, life: state.life_count, token: io.token });
        }
    }

    fn send(&mut self, from: ProcessId, to: ProcessId, mut bytes: Bytes) {
        self.sent += 1;
        if self.config.probes.corrupt_message == Some(self.sent) {
            bytes = corrupted(&bytes);
        }
        match self.network.send(self.now, from, to) {
            Fate::Lost => {
                let who = Who { process: Some(to), peer: Some(from) };
                self.outbox
                    .tracer
                    .event(self.now, who, Kind::Lose, &[], || format!("from {from}: lost"));
            }
            Fate::Waits => {
                let at = self.network.keep(self.now, (from, to), bytes);
                self.look_at(at, from, to);
            }
            Fate::Arrives { at, copy } => {
                if let Some(copy) = copy {
                    self.queue.push(copy, Event::Deliver { from, to, bytes: bytes.clone() });
                }
                self.queue.push(at, Event::Deliver { from, to, bytes });
            }
        }
    }

    /// Makes sure that the queue wakes the process no later than its deadline.
    #[inline]
    fn arm(&mut self, process: ProcessId, deadline: Option<u64>) {
        let Some(deadline) = deadline else { return };
        let now = self.now;
        let state = self.process(process);
        let at = state.clock.true_time(deadline).max(now);
        if at < state.timer_at {
            state.timer_at = at;
            self.queue.push(at, Event::Timer(process));
        }
    }

    async fn liveness(&mut self) {
        let begin = self.now;
        let allowance: u64 = self.system.as_ref().map_or(0, System::convergence_allowance);
        let limit = begin + self.config.liveness + allowance;
        while self.violation.is_none() {
            self.run_until((self.now + PROBE_INTERVAL).min(limit)).await;
            let took = (self.now - begin) / 1_000_000;
            match self.probe() {
                Ok(()) => {
                    let detail = format!("{took} ms after all faults were healed");
                    self.convergence = Some(Check::pass("convergence", detail));
                    return;
                }
                Err(missing) if self.now >= limit => {
                    let detail =
                        format!("not within {took} ms after all faults were healed: {missing}");
                    self.convergence = Some(Check::fail("convergence", detail));
                    return;
                }
                Err(_) => {}
            }
        }
    }

    /// Kills all servers and task groups: a host may not drop the tasks of its nodes by itself.
    pub(crate) async fn shut_down(&mut self) {
        if self.has_tasks {
            self.clients.clear();
        }
        for server in 0..self.config.servers {
            self.lifecycle.kill(server).await;
        }
    }

    fn probe(&self) -> Result<(), String> {
        match &self.system {
            Some(system) => catch(|| system.converged(&self.world()))?,
            None => Err("the system is lent out".into()),
        }
    }

    /// All processes as they are.
    pub(crate) fn world(&self) -> World<'_, S> {
        World {
            now: self.now,
            is_complete: self.convergence.is_some(),
            servers: (0..self.config.servers).map(|index| self.lifecycle.slot(index)).collect(),
            clients: self.clients.iter().map(|(_, client)| client).collect(),
        }
    }
}

fn corrupted(bytes: &Bytes) -> Bytes {
    let mut bytes = bytes.to_vec();
    if let Some(first) = bytes.first_mut() {
        *first ^= 1;
    }
    bytes.into()
}
