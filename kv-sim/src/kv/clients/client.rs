//! A client: the routing core, working off a workload.
//!
//! One operation is open at a time, whose calls are those of a [`Behaviour`]. In the liveness phase a
//! client finishes the open operation and pauses for a while ([`quiet`]), in which the replicas
//! must become equal without any new work. Then it does its share of the last work, which writes to
//! every shard and reads the keys: so every shard is shown to take writes again, and the history
//! ends with the final state.
//!
//! A client may die in the middle of an operation, between two messages. Another one without any
//! knowledge takes its place.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::mem;
use std::time::Duration;

use kv_core::client::{Answer, Call, CallError, CallId, TxnHandle};
use kv_core::time::Instant;
use kv_core::txn::Age;
use kv_core::wire::Priority;

use crate::engine::{Boot, Completion, Draw, Input, Kind, Machine, Outbox, Phase, ProcessId, Rng};
use crate::kv::clients::caller::{Caller, Line};
use crate::kv::clients::completion;
use crate::kv::note::Note;
use crate::kv::picture::terse;
use crate::scenario::Scenario;

/// Pause of the clients in the liveness phase: some elections long.
const QUIET: Duration = Duration::from_secs(10);

/// The pause where members change: changes that have begun must be complete first.
const QUIET_OF_CHANGES: Duration = Duration::from_secs(40);

/// Longest time before their deadline at which clients begin to settle their writes.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// A client that dies in the middle of an operation dies after so many messages at most: some
/// locks, preparations, and a commit.
const LIFE_SENDS_MAX: u64 = 10;

/// The operations of a client: all that differs between workloads.
pub(crate) trait Behaviour: Debug + Send + 'static {
    /// State of an operation while a call of it is out.
    type Open: Debug + Send + 'static;

    /// Name of the client's random stream.
    const STREAM: &'static str = "pace";
    /// Time after which a request is sent again.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
    /// True if every other client settles its writes; the others are left with unknown outcomes.
    const SETTLES: bool = true;

    /// Begins an operation with at least one call. In the liveness phase it is the next of the last
    /// ones.
    fn begin(&mut self, turn: &mut Turn<'_, Self::Open>);

    /// A call was answered. The operation goes on with another call, or a pause begins.
    fn on_done(
        &mut self,
        turn: &mut Turn<'_, Self::Open>,
        open: Self::Open,
        result: Result<Answer, CallError>,
    );

    /// The stream from which [`Behaviour::begin`] draws, unless it is that of the pace. A script keeps its places.
    fn stream(&mut self) -> Option<&mut Rng> {
        None
    }

    /// The client has died during a call.
    fn on_death(&mut self, _turn: &mut Turn<'_, Self::Open>, open: Self::Open) {
        unreachable!("clients of this workload survive {open:?}")
    }

    /// The liveness phase begins.
    fn on_healed(&mut self) {}

    /// Returns true if nothing of the last work is left.
    fn is_over(&self) -> bool;

    /// All of an answer, for the trace hash.
    fn encode(result: &Result<Answer, CallError>) -> Vec<u8> {
        format!("{result:?}").into_bytes()
    }
}

/// One of several clients: its share of the work, and the values that it alone writes.
#[derive(Debug)]
pub(crate) struct Share {
    pub(crate) client: u64,
    pub(crate) client_count: u64,
    value_count: u64,
}

impl Share {
    pub(crate) fn new(scenario: &Scenario, boot: &Boot) -> Self {
        let ProcessId::Client(index) = boot.process else {
            unreachable!("a server is not a client");
        };
        let client_count = u64::from(scenario.workload.clients);
        Self { client: index.into(), client_count, value_count: 0 }
    }

    /// Returns true if the thing with this number falls to the client.
    pub(crate) fn has(&self, number: u64) -> bool {
        number % self.client_count == self.client
    }

    /// The shards that fall to the client, of so many.
    pub(crate) fn shards(&self, shard_count: u32) -> impl Iterator<Item = u32> {
        (1..=shard_count).filter(move |shard| self.has(u64::from(*shard)))
    }

    /// A value that is written once in a run.
    pub(crate) fn value(&mut self) -> u64 {
        self.value_count += 1;
        self.value_count * self.client_count + self.client
    }
}

/// The times at which a client works.
#[derive(Debug)]
pub(crate) struct Pace {
    pub(crate) rng: Rng,
    /// Time between two operations; none: the next starts when the last has ended.
    pub(crate) interval: Option<u64>,
    next_at: Instant,
    pub(crate) phase: Phase,
    /// Pause in the liveness phase before the last work.
    quiet: Duration,
    quiet_until: Instant,
    /// True if some of the last work came to nothing.
    was_refused: bool,
}

/// Pause of the clients in the liveness phase of a scenario.
pub(in crate::kv) fn quiet(scenario: &Scenario) -> Duration {
    if scenario.membership().is_some() { QUIET_OF_CHANGES } else { QUIET }
}

impl Pace {
    fn new(scenario: &Scenario, boot: &Boot, stream: &str) -> Self {
        let mut rng = Rng::fork(boot.seed, stream, 0);
        let interval = scenario.workload.rate_per_client.map(|rate| (1e9 / rate) as u64);
        let first = interval.map_or(0, |interval| rng.below(interval));
        Self {
            rng,
            interval,
            next_at: Instant::from_nanos(boot.now + first),
            phase: Phase::Safety,
            quiet: quiet(scenario),
            quiet_until: Instant::ZERO,
            was_refused: false,
        }
    }

    fn on_phase(&mut self, now: Instant, phase: Phase) {
        self.phase = phase;
        self.quiet_until = now + self.quiet;
        self.next_at = self.quiet_until;
    }

    /// Draws the pause between two operations.
    pub(crate) fn draw_pause(&mut self) -> u64 {
        self.interval.map_or(0, |interval| self.rng.around(interval))
    }
}

/// The open calls of a client.
#[derive(Debug)]
struct Desk<O> {
    line: Line,
    open: BTreeMap<CallId, O>,
    /// Number in the history.
    process: u64,
    /// Distance between two numbers of one client.
    client_count: u64,
    /// Time limit of a call.
    timeout: Duration,
    /// The true time at which the open operation began, and the worst that the workload has reported about it.
    started: u64,
    completion: Completion,
}

/// One step of a client, in which its work can make calls.
#[derive(Debug)]
pub(crate) struct Turn<'a, O> {
    pub(crate) now: Instant,
    pub(crate) out: &'a mut Outbox<Note>,
    pub(crate) pace: &'a mut Pace,
    desk: &'a mut Desk<O>,
}

impl<O> Turn<'_, O> {
    /// Number of the client in the history.
    pub(crate) fn process(&self) -> u64 {
        self.desk.process
    }

    /// The outcome of an operation is unknown: the client goes on under another number.
    pub(crate) fn lose_track(&mut self) {
        self.desk.process += self.desk.client_count;
        self.desk.completion = Completion::Unknown;
    }

    /// The last server that answered.
    pub(crate) fn heard_from(&self) -> ProcessId {
        self.desk.line.heard_from
    }

    /// The number of requests about eventual keyspaces that the client has sent.
    pub(crate) fn attempt_count(&self) -> u64 {
        self.desk.line.attempt_count
    }

    /// Deadline of a call that is made now.
    pub(crate) fn deadline(&self) -> Instant {
        self.now + self.desk.timeout
    }

    /// Begins a transaction.
    pub(crate) fn begin(&mut self, age: Age) -> TxnHandle {
        self.desk.line.router.begin(self.now, age)
    }

    /// Tells the history something.
    pub(crate) fn note(&mut self, event: impl Any + Send) {
        self.out.note(Note::Client(Box::new(event)));
    }

    /// Makes a call, which is traced in these words.
    pub(crate) fn call_as(&mut self, words: &str, call: Call, deadline: Instant, open: O) {
        self.out.record(Kind::Call, words.as_bytes(), || words.to_owned());
        self.call(call, deadline, open);
    }

    /// Makes a call that has been traced.
    pub(crate) fn call(&mut self, call: Call, deadline: Instant, open: O) {
        let words: Option<String> = self.out.is_filmed().then(|| terse(&call));
        let id = self.desk.line.router.call(self.now, call, deadline);
        self.out.show_call(id.0, || words.unwrap_or_default());
        self.desk.open.insert(id, open);
    }

    /// Returns true if the last work has begun.
    pub(crate) fn is_final(&self) -> bool {
        self.pace.phase == Phase::Liveness && self.now >= self.pace.quiet_until
    }

    /// The operation came to nothing.
    pub(crate) fn fail(&mut self) {
        self.pace.was_refused |= self.is_final();
        self.desk.completion = self.desk.completion.max(Completion::Failed);
    }

    /// Ends an operation with the usual pause.
    pub(crate) fn pause(&mut self) {
        let pause = match self.pace.phase {
            Phase::Safety => self.pace.draw_pause(),
            Phase::Liveness => 0,
        };
        self.pause_for(pause);
    }

    /// Ends an operation with a pause of so many nanoseconds.
    pub(crate) fn pause_for(&mut self, pause: u64) {
        let end = self.now + Duration::from_nanos(pause);
        self.pace.next_at = end.max(self.pace.quiet_until);
    }
}

/// A client with its work.
#[derive(Debug)]
pub(crate) struct Client<B: Behaviour> {
    pub(crate) pace: Pace,
    desk: Desk<B::Open>,
    behaviour: B,
    /// Number of servers that a process knows which takes the place of a dead one. The first members may all be gone.
    server_count: u16,
    /// Operations in which the client dies, in a million.
    abandon_rate: u32,
}

impl<B: Behaviour> Client<B> {
    pub(crate) fn new(scenario: &Scenario, boot: Boot, behaviour: B) -> Self {
        let Share { client, client_count, .. } = Share::new(scenario, &boot);
        let server_count: u16 = scenario.cluster.nodes + scenario.cluster.spares;
        let mut line = Self::line(scenario.cluster.nodes, client, boot.seed);
        line.priority = (!scenario.mixes_releases()).then_some(Priority::Normal);
        let desk = Desk {
            line,
            open: BTreeMap::new(),
            process: client,
            client_count,
            timeout: Duration::from_nanos(scenario.workload.operation_timeout),
            started: 0,
            completion: Completion::Ok,
        };
        let pace = Pace::new(scenario, &boot, B::STREAM);
        Self { pace, desk, behaviour, server_count, abandon_rate: scenario.workload.abandon_rate }
    }

    /// The line of a client that has done nothing yet.
    fn line(server_count: u16, process: u64, seed: u64) -> Line {
        let mut line = Line::new(server_count, B::ATTEMPT_TIMEOUT, seed);
        line.router.enable_relays();
        if B::SETTLES && process.is_multiple_of(2) {
            line.router = line.router.settling(SETTLE_TIME);
        }
        line
    }

    /// Returns true if nothing is left to be begun.
    fn is_over(&self) -> bool {
        self.pace.phase == Phase::Liveness && self.behaviour.is_over()
    }

    fn turn<'a>(
        &'a mut self,
        now: Instant,
        out: &'a mut Outbox<Note>,
    ) -> (&'a mut B, Turn<'a, B::Open>) {
        let Self { pace, desk, behaviour, .. } = self;
        (behaviour, Turn { now, out, pace, desk })
    }

    /// Returns true if the time of the next operation has come, by its own pace or by a script.
    fn is_due(&mut self, now: Instant, out: &Outbox<Note>) -> bool {
        if let Some(at) = out.next_operation() {
            self.pace.next_at = Instant::from_nanos(at);
        }
        self.pace.next_at <= now
    }

    fn begin(&mut self, now: Instant, out: &mut Outbox<Note>) {
        (self.desk.started, self.desk.completion) = (out.true_time(), Completion::Ok);
        out.begin_operation(self.behaviour.stream().unwrap_or(&mut self.pace.rng));
        let (behaviour, mut turn) = self.turn(now, out);
        behaviour.begin(&mut turn);
        let may_die = self.abandon_rate > 0 && self.pace.phase == Phase::Safety;
        if may_die && self.pace.rng.chance(self.abandon_rate) {
            self.desk.line.sends_left = Some(self.pace.rng.between(1, LIFE_SENDS_MAX));
        }
    }

    fn drain(&mut self, now: Instant, out: &mut Outbox<Note>) {
        loop {
            while let Some((id, result)) = self.desk.line.next_done(out) {
                out.record(Kind::Reply, &B::encode(&result), || format!("{result:?}"));
                out.show_answer(id.0, || result.as_ref().map_or_else(ToString::to_string, terse));
                let open = self.desk.open.remove(&id);
                let open = open.unwrap_or_else(|| panic!("{id:?} was not called"));
                let last: Completion = completion::of(&result);
                let (behaviour, mut turn) = self.turn(now, out);
                behaviour.on_done(&mut turn, open, result);
                if self.desk.open.is_empty() {
                    out.measure_operation(self.desk.started, self.desk.completion.max(last));
                    self.desk.line.sends_left = None;
                }
            }
            if self.desk.line.sends_left != Some(0) {
                return;
            }
            self.die(now, out);
        }
    }

    /// Lets the client die: its unsent messages are lost, its locks get no more heartbeats, and its
    /// transactions are never rolled back.
    fn die(&mut self, now: Instant, out: &mut Outbox<Note>) {
        out.record(Kind::Reply, b"abandoned", || "abandoned".into());
        let seed = self.pace.rng.next_u64();
        let line = Self::line(self.server_count, self.desk.process, seed);
        self.desk.line = line.after(&self.desk.line);
        for (id, open) in mem::take(&mut self.desk.open) {
            out.show_answer(id.0, || "the client dies".into());
            let (behaviour, mut turn) = self.turn(now, out);
            behaviour.on_death(&mut turn, open);
        }
    }
}

impl<B: Behaviour> Caller for Client<B> {
    fn is_done(&self) -> bool {
        self.desk.open.is_empty() && self.is_over()
    }

    fn was_refused(&self) -> bool {
        self.pace.was_refused
    }
}

impl<B: Behaviour> Machine for Client<B> {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        let now = Instant::from_nanos(now);
        if let Input::Phase(phase) = input {
            self.pace.on_phase(now, phase);
            self.desk.line.sends_left = None;
            self.behaviour.on_healed();
        }
        self.desk.line.handle(now, &input);
        self.drain(now, out);
        // An operation may end within the step that begins it; then the next one may be due at
        // once.
        while self.desk.open.is_empty() && self.is_due(now, out) && !self.is_over() {
            self.begin(now, out);
            self.drain(now, out);
        }
    }

    fn deadline(&self) -> Option<u64> {
        let is_due = self.desk.open.is_empty() && !self.is_over();
        let next = is_due.then_some(self.pace.next_at);
        self.desk.line.router.poll_timeout().into_iter().chain(next).min().map(Instant::as_nanos)
    }
}
