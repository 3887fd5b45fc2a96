//! The process of a client: a router, its connections, and the tasks of an async program.
//!
//! # Crashes
//!
//! An operation may be chosen to crash after a few requests (`workload.abandon_rate`), and a client that is part of a
//! node crashes with it. From then on nothing is sent, so its transactions get no heartbeat and no rollback. The
//! program drops what it was doing ([`Store::until_crash`]), and continues with a router that knows nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{fmt, mem};

use kv_router::{Call, CallId, Router, RouterConfig, RouterInput};
use kv_task::{CallResult, Host, Runner, Shared, TaskId, Tasks};
use kv_types::access;
use kv_types::id::Address;
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ClientRequest, Context, Priority, RequestFrame};

use crate::engine::{
    Boot, Completion, Draw as _, Input, Machine, Outbox, Phase, ProcessId, Rng, fork_seed,
};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Share, quiet};
use crate::kv::clients::journal::CallLog;
use crate::kv::clients::line::Line;
use crate::kv::clients::recorder::Event;
use crate::kv::clients::tasks::Store;
use crate::kv::cluster::replica::address_of;
use crate::kv::note::Note;
use crate::scenario::Scenario;

/// How long before their deadline clients ask for the outcome of unanswered writes.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// A crashing client sends at most this many requests: enough for some locks, the prepares and a commit.
const SENDS_BEFORE_CRASH_MAX: u64 = 10;
/// Correlation numbers from here on belong to requests that bypass the router.
const RAW_FIRST: u64 = 1 << 62;

/// The configuration of a client. Workloads differ in it on purpose, since real clients do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    /// The time limit of a call, and the time after which a request is retried.
    pub(crate) timeout: Duration,
    pub(crate) attempt_timeout: Duration,
    /// The number of nodes whose addresses it starts with.
    pub(crate) endpoint_count: u16,
    /// True if it asks for the outcome of unanswered writes, and if it reaches leaders through other nodes.
    pub(crate) settles: bool,
    pub(crate) relays: bool,
    pub(crate) priority: Priority,
    /// True if each call is an operation for the service metrics, and for a [`Recorder`](super::tasks::Recorder).
    pub(crate) measures_calls: bool,
    pub(crate) counts_calls: bool,
    /// The operations that crash, in a million.
    pub(crate) crash_rate: u32,
    /// The node with which it crashes and pauses.
    pub(crate) part_of: Option<u16>,
}

impl Setup {
    /// A client of the feature libraries, which checks its own responses.
    pub(crate) fn new(scenario: &Scenario) -> Self {
        Self {
            timeout: Duration::from_nanos(scenario.workload.operation_timeout),
            attempt_timeout: Duration::from_secs(1),
            // If all nodes that a client knows can leave, it needs the others too, as a DNS name would give them.
            endpoint_count: scenario.cluster.nodes
                + scenario.membership().map_or(0, |_| scenario.cluster.spares),
            settles: true,
            relays: false,
            priority: Priority::Normal,
            measures_calls: true,
            counts_calls: true,
            crash_rate: scenario.workload.abandon_rate,
            part_of: None,
        }
    }

    /// A client whose history is checked as a whole. Every second one is left with unknown outcomes.
    pub(crate) fn recorded(scenario: &Scenario, share: &Share) -> Self {
        Self {
            attempt_timeout: Duration::from_millis(500),
            settles: share.client.is_multiple_of(2),
            relays: true,
            counts_calls: false,
            ..Self::new(scenario)
        }
    }

    /// An operator, who knows all nodes and is no part of the service metrics.
    pub(crate) fn operator(scenario: &Scenario, timeout: Duration) -> Self {
        Self {
            timeout,
            attempt_timeout: Duration::from_millis(500),
            endpoint_count: scenario.cluster.nodes + scenario.cluster.spares,
            settles: false,
            measures_calls: false,
            counts_calls: false,
            crash_rate: 0,
            ..Self::new(scenario)
        }
    }

    /// Makes a client that runs a program.
    pub(crate) fn spawn<F>(
        self,
        scenario: &Scenario,
        boot: &Boot,
        program: impl FnOnce(Store) -> F,
    ) -> Box<dyn Caller>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let mut runner = Runner::new(self.router(boot.seed));
        runner.now = Instant::from_nanos(boot.now);
        let process = Shared::new(Process {
            runner,
            line: Line::new(),
            out: Outbox::of(boot.process),
            log: CallLog::default(),
            // After a crash, the first nodes may all be gone.
            setup: Self {
                endpoint_count: scenario.cluster.nodes + scenario.cluster.spares,
                ..self
            },
            seed: boot.seed,
            quiet: quiet(scenario),
            quiet_until: None,
            waiting: BTreeSet::new(),
            call_timeout: None,
            caller: None,
            raw_calls: BTreeMap::new(),
            raw_replies: BTreeMap::new(),
            uncounted: None,
            frontend: None,
            may_crash: false,
            was_refused: false,
            deadlock_count: 0,
        });
        let program: F = program(Store::new(process.clone()));
        process.with(|process| process.runner.spawn(program));
        Box::new(Client {
            process,
            tasks: Tasks::default(),
            part_of: self.part_of,
            has_begun: false,
        })
    }

    pub(crate) fn router_config(&self) -> RouterConfig {
        let servers = (0..self.endpoint_count).map(ProcessId::Server);
        let config = RouterConfig::new(servers.map(address_of).collect());
        RouterConfig { attempt_timeout: self.attempt_timeout, ..config }
    }

    fn router(&self, seed: u64) -> Router {
        let mut router = Router::new(self.router_config(), seed);
        if self.relays {
            router.enable_relays();
        }
        if self.settles { router.settling(SETTLE_TIME) } else { router }
    }
}

/// The link to a program that has a router of its own, as the Redis frontend does.
#[derive(Debug, Default)]
pub(crate) struct Frontend {
    /// The input of this step, until the program takes it.
    pub(crate) input: Option<Input>,
    pub(crate) wake_at: Option<Instant>,
    /// True while its final requests are complete. It keeps running, since the cluster may still need its replies.
    pub(crate) is_done: bool,
}

/// The state that the tasks of a client share.
pub(crate) struct Process {
    runner: Runner,
    pub(crate) line: Line,
    /// The engine's outbox during a step, and an empty one in between.
    pub(crate) out: Outbox<Note>,
    pub(crate) log: CallLog,
    pub(super) setup: Setup,
    seed: u64,
    quiet: Duration,
    /// The end of the idle period; none before the liveness phase.
    pub(crate) quiet_until: Option<Instant>,
    /// The tasks to wake at a crash, a restart, the liveness phase or an input for the frontend.
    waiting: BTreeSet<TaskId>,
    /// Replaces the time limit for the call that is about to start.
    pub(super) call_timeout: Option<Duration>,
    /// The caller of further calls, if the client is a port with users.
    pub(crate) caller: Option<access::Caller>,
    /// The start times of the requests that bypass the router, and the replies that nobody has taken.
    raw_calls: BTreeMap<u64, u64>,
    pub(super) raw_replies: BTreeMap<u64, ClientReply>,
    /// Under a script, the operations that have begun and are not counted yet. Only the first call of each counts,
    /// so that the size of a shrunk run does not include setup, polling and the reads of the checks.
    pub(super) uncounted: Option<u64>,
    pub(crate) frontend: Option<Frontend>,
    /// True while the model can do without the outcome of the current operation.
    may_crash: bool,
    was_refused: bool,
    /// The calls that were aborted as the victim of a deadlock, including those that a library has retried.
    pub(crate) deadlock_count: u64,
}

impl Process {
    /// Returns true in the liveness phase.
    pub(crate) fn is_final(&self) -> bool {
        self.quiet_until.is_some()
    }

    /// Returns true after the idle period of the liveness phase.
    pub(crate) fn is_last_work(&self) -> bool {
        self.quiet_until.is_some_and(|end| end <= self.runner.now)
    }

    /// Has the current task polled again when the state of the process changes.
    pub(crate) fn subscribe(&mut self) {
        self.waiting.insert(self.runner.current());
    }

    fn wake_subscribers(&mut self) {
        mem::take(&mut self.waiting).into_iter().for_each(|task| self.runner.wake(task));
    }

    /// Decides whether the operation that begins now crashes. It takes nothing from the operation's random stream, but
    /// follows from it, so the same operations crash when others are shrunk away.
    pub(crate) fn plan_crash(&mut self, stream: &Rng) {
        self.may_crash = self.setup.crash_rate > 0;
        if self.setup.crash_rate > 0 && !self.line.is_down() {
            let mut rng = Rng::fork(stream.clone().next_u64(), "crash", 0);
            let crashes: bool = rng.chance(self.setup.crash_rate);
            self.line.sends_left = crashes.then(|| rng.between(1, SENDS_BEFORE_CRASH_MAX));
        }
    }

    /// Cancels a crash that is planned but has not happened.
    pub(super) fn cancel_crash(&mut self) {
        self.may_crash = false;
        self.line.sends_left.take_if(|left| *left > 0);
    }

    /// Accounts for a call that began at the true time `start`.
    pub(super) fn on_completion(&mut self, start: u64, completion: Completion, is_write: bool) {
        self.was_refused |= self.is_last_work() && completion != Completion::Ok;
        if self.setup.measures_calls {
            self.out.measure(start, completion, is_write);
        }
        if self.setup.counts_calls && self.uncounted != Some(0) {
            self.uncounted = self.uncounted.map(|count| count - 1);
            self.out.note(Note::Client(Box::new(Event::Ended(completion))));
        }
    }

    /// Sends a request past the router, once. Returns its number.
    pub(super) fn send_raw(&mut self, to: ProcessId, body: ClientRequest) -> u64 {
        let correlation: u64 = RAW_FIRST + self.log.begin_raw(&mut self.out, &body);
        self.raw_calls.insert(correlation, self.out.true_time());
        let mut context = Context::default();
        context.caller = self.caller;
        let request = RequestFrame { correlation, body };
        self.line.send(&mut self.out, (&address_of(to), None), request, context);
        correlation
    }

    fn on_raw_reply(&mut self, correlation: u64, reply: ClientReply) {
        let Some(start) = self.raw_calls.remove(&correlation) else { return };
        let is_refused: bool = matches!(reply, ClientReply::Refused(_));
        let completion: Completion = if is_refused { Completion::Failed } else { Completion::Ok };
        self.log.end(&mut self.out, correlation - RAW_FIRST, completion, &reply);
        self.on_completion(start, completion, false);
        self.raw_replies.insert(correlation, reply);
    }

    fn on_input(&mut self, now: Instant, input: Input, is_restart: bool) {
        self.runner.now = now;
        // A client that may not crash now has merely lost its messages.
        if is_restart && (self.may_crash || self.setup.part_of.is_some()) {
            self.line.sends_left = Some(0);
        } else if let Input::Phase(Phase::Liveness) = input {
            self.quiet_until = Some(now + self.quiet);
            self.cancel_crash();
            self.wake_subscribers();
        }
        if let Some(frontend) = &mut self.frontend {
            frontend.input = Some(input);
            return self.wake_subscribers();
        }
        for input in self.line.receive(&input) {
            match input {
                RouterInput::Timeout => self.runner.on_timeout(),
                RouterInput::Receive { reply, .. } if reply.correlation >= RAW_FIRST => {
                    self.on_raw_reply(reply.correlation, reply.body);
                }
                input => self.runner.router.handle(now, input),
            }
        }
    }

    fn restart(&mut self) {
        self.line.restart();
        let seed: u64 = fork_seed(self.seed, "restart", self.line.correlation_base);
        self.runner.router = self.setup.router(seed);
        self.wake_subscribers();
    }
}

impl Host for Process {
    fn runner(&mut self) -> &mut Runner {
        &mut self.runner
    }

    fn start(&mut self, call: Call) -> CallId {
        let timeout: Duration = self.call_timeout.take().unwrap_or(self.setup.timeout);
        self.runner.start_as(call, timeout, self.caller.unwrap_or_default())
    }

    fn send(&mut self, to: Address, request: RequestFrame, time_left: Option<Duration>) {
        let router: &Router = &self.runner.router;
        let mut context = Context::default();
        (context.time_left, context.priority) = (time_left, self.setup.priority);
        context.caller = self.caller.map(|_| router.maker_of(&request));
        let relay: Option<&Address> = router.relay_for(&to, &request);
        self.line.send(&mut self.out, (&to, relay), request, context);
    }

    fn unix_time(&mut self) -> Duration {
        Duration::from_nanos(self.out.true_time())
    }

    // `Store::call` accounts for results, because only it knows which call has ended.
    fn on_done(&mut self, _task: TaskId, _result: &CallResult) {}
}

struct Client {
    process: Shared<Process>,
    tasks: Tasks,
    part_of: Option<u16>,
    has_begun: bool,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a client")
    }
}

/// Lends the engine's outbox to a process, and takes it back even if a task panics: it holds the trace.
struct Loan<'a>(&'a Shared<Process>, &'a mut Outbox<Note>);

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.with(|process| {
            process.line.flush(&mut process.out);
            mem::swap(&mut process.out, self.1);
        });
    }
}

impl Machine for Client {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        let is_restart: bool =
            mem::replace(&mut self.has_begun, true) && matches!(input, Input::Start);
        self.process.with(|process| mem::swap(&mut process.out, out));
        let _loan = Loan(&self.process, out);
        self.process.with(|process| process.on_input(Instant::from_nanos(now), input, is_restart));
        self.tasks.run(&self.process);
        while self.process.with(|process| process.line.is_down()) {
            // Dropped futures cancel calls and transactions, whose ids mean something only to the old router.
            self.process.with(Process::wake_subscribers);
            self.tasks.run(&self.process);
            self.process.with(Process::restart);
            self.tasks.run(&self.process);
        }
    }

    fn deadline(&self) -> Option<u64> {
        let next = self.process.with(|process| match &process.frontend {
            Some(frontend) => frontend.wake_at,
            None => process.runner.poll_timeout(),
        });
        next.map(Instant::as_nanos)
    }

    fn part_of(&self) -> Option<u16> {
        self.part_of
    }
}

impl Caller for Client {
    fn is_done(&self) -> bool {
        let is_idle =
            |process: &mut Process| process.frontend.as_ref().is_some_and(|it| it.is_done);
        self.has_begun && (self.tasks.count() == 0 || self.process.with(is_idle))
    }

    fn was_refused(&self) -> bool {
        self.process.with(|process| process.was_refused)
    }

    fn enable_journal(&mut self) {
        self.process.with(|process| process.log.is_journaled = true);
    }
}
