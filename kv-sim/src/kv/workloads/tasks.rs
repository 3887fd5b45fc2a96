//! Clients that are async code over [`kv_task`], and judge their own answers when they get them.

use std::any::Any;
use std::collections::BTreeMap;
use std::time::Duration;
use std::{fmt, io};

use kv_core::access;
use kv_core::client::{Answer, Call, CallError, CallId, Router, RouterConfig, RouterInput};
use kv_core::id::{Address, Timestamp};
use kv_core::op::{Found, Key, Value, WriteOp};
use kv_core::time::Instant;
use kv_core::wire::{self, ClientReply, ClientRequest, Context, Frame, RequestFrame};
use kv_task::{CallResult, Host, Runner, Shared, Store as _, TaskId, Tasks};

use crate::engine::{
    Boot, Check, Completion, Input, Kind, Machine, Operations, Outbox, Phase, ProcessId,
};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Share, quiet};
use crate::kv::clients::completion;
use crate::kv::clients::keys::final_key;
use crate::kv::clients::workload::History;
use crate::kv::cluster::replica::{address_of, server_at};
use crate::kv::note::Note;
use crate::kv::picture::terse;
use crate::scenario::Scenario;

/// The numbers of requests from here on are not the router's.
const OWN_FIRST: u64 = 1 << 62;

pub(super) type Store = Shared<Process>;
/// The names of checks, each with the things that a run must have shown for it.
type Checks = &'static [(&'static str, &'static [Proof])];

/// A client that runs a program.
pub(super) fn client<F>(
    scenario: &Scenario,
    boot: &Boot,
    program: impl FnOnce(Store) -> F,
) -> Box<dyn Caller>
where
    F: Future<Output = ()> + Send + 'static,
{
    let servers = (0..scenario.cluster.nodes).map(ProcessId::Server).map(address_of);
    let router = Router::new(RouterConfig::new(servers.collect()), boot.seed);
    let process = Shared::new(Process {
        runner: Runner::new(router.settling(Duration::from_secs(1))),
        timeout: Duration::from_nanos(scenario.workload.operation_timeout),
        requests: Vec::new(),
        own_count: 0,
        replies: BTreeMap::new(),
        events: Vec::new(),
        latencies: Latencies::default(),
        is_final: false,
        caller: None,
    });
    let program: F = program(process.clone());
    process.with(|process| process.runner.spawn(program));
    Box::new(Client { process, tasks: Tasks::default(), has_begun: false })
}

pub(super) fn note(store: &Store, event: Event) {
    tell(store, event);
}

/// The same for a workload with a history of its own.
pub(super) fn tell(store: &Store, event: impl Any + Send) {
    store.with(|process| process.events.push(Box::new(event)));
}

/// Notes a mistake, or else that a promise has held.
pub(super) fn judge(
    store: &Store,
    check: &'static str,
    proof: Option<Proof>,
    mistake: Option<String>,
) {
    let broken: Option<Event> = mistake.map(|mistake| Event::Broken(check, mistake));
    broken.or_else(|| proof.map(Event::Held)).into_iter().for_each(|event| note(store, event));
}

pub(super) async fn timestamp(store: &Store) -> Result<Timestamp, CallError> {
    let Answer::Timestamp(at) = store.call(Call::Timestamp).await? else {
        unreachable!("it was asked for")
    };
    Ok(at)
}

/// The time of the simulation, which no clock fault affects.
pub(super) fn true_time(store: &Store) -> Duration {
    Duration::from_nanos(store.with(|process| process.latencies.now))
}

/// Sends a request past the router, once. Returns its number.
pub(super) fn send(store: &Store, to: ProcessId, body: ClientRequest) -> u64 {
    store.with(|process| {
        process.own_count += 1;
        let correlation: u64 = OWN_FIRST + process.own_count;
        process.latencies.start(correlation);
        let mut context = Context::default();
        context.caller = process.caller;
        process.requests.push((
            address_of(to),
            Frame::RequestWith(RequestFrame { correlation, body }, context),
        ));
        correlation
    })
}

/// The reply to such a request, if it has come.
pub(super) fn reply(store: &Store, number: u64) -> Option<ClientReply> {
    store.with(|process| process.replies.remove(&number))
}

/// The end of a program: a last write to each of its shards.
pub(super) async fn finish(store: &Store, scenario: &Scenario, share: Share) {
    store.sleep(quiet(scenario)).await;
    let shard_count: u32 = scenario.cluster.shards;
    for shard in Vec::from_iter(share.shards(shard_count)) {
        let last =
            WriteOp::Put { key: final_key(shard, shard_count), value: Value::string("last") };
        while store.call(Call::Write(last.clone())).await.is_err() {
            store.sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Something that a client has done or seen.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// A call has ended: with an answer, with none, or certainly without effect.
    Ended(Option<bool>),
    Written(Key),
    /// A promise was tested, and has held.
    Held(Proof),
    /// A promise is broken, with the name of its check.
    Broken(&'static str, String),
}

/// The things that a run must have shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Proof {
    Build,
    Lookup,
    LookupInTransaction,
    UniqueSnapshot,
    RefusedDuplicate,
    Transfer,
    Sum,
    SumInTransaction,
    Query,
    Restore,
    Import,
    Allowed,
    Denied,
    OwnCommit,
    Copy,
    Resumption,
    Expiry,
    TimedExpiry,
    Undrop,
    Renewal,
    Turn,
    GuardedWrite,
    Deadlock,
    Episode,
}

/// Times the calls of a client, for the service metrics.
#[derive(Default)]
struct Latencies {
    /// The true time of the current step.
    now: u64,
    /// When the open calls began, by task or by the number of a request that bypasses the router.
    open: BTreeMap<u64, Vec<u64>>,
    ended: Vec<(u64, Completion)>,
}

impl Latencies {
    fn start(&mut self, owner: u64) {
        self.open.entry(owner).or_default().push(self.now);
    }

    /// A host is not told which call of a task has ended. Older ones may be abandoned, so this takes the latest.
    fn end(&mut self, owner: u64, completion: Completion) {
        self.ended
            .extend(self.open.get_mut(&owner).and_then(Vec::pop).map(|start| (start, completion)));
    }
}

/// The state that a client's program shares with its connections.
pub(super) struct Process {
    runner: Runner,
    timeout: Duration,
    requests: Vec<(Address, Frame)>,
    /// The number of requests that have gone past the router, and the replies to them that nobody has taken.
    own_count: u64,
    replies: BTreeMap<u64, ClientReply>,
    events: Vec<Box<dyn Any + Send>>,
    latencies: Latencies,
    /// The caller of further calls, if the client is a port with users.
    pub(super) caller: Option<access::Caller>,
    /// True in the liveness phase.
    pub(super) is_final: bool,
}

impl Host for Process {
    fn runner(&mut self) -> &mut Runner {
        &mut self.runner
    }

    fn start(&mut self, call: Call) -> CallId {
        self.latencies.start(self.runner.current().0);
        self.runner.start_as(call, self.timeout, self.caller.unwrap_or_default())
    }

    fn send(&mut self, to: Address, request: RequestFrame, time_left: Option<Duration>) {
        let mut context = Context::default();
        context.time_left = time_left;
        context.caller = self.caller.map(|_| self.runner.router.maker_of(&request));
        self.requests.push((to, Frame::RequestWith(request, context)));
    }

    fn on_done(&mut self, task: TaskId, result: &CallResult) {
        self.latencies.end(task.0, completion::of(result));
        let is_unknown = matches!(result, Err(CallError::UnknownOutcome { .. }));
        self.events.push(Box::new(Event::Ended((!is_unknown).then_some(result.is_ok()))));
    }
}

struct Client {
    process: Shared<Process>,
    tasks: Tasks,
    has_begun: bool,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a client of tasks")
    }
}

impl Caller for Client {
    fn is_done(&self) -> bool {
        self.has_begun && self.tasks.count() == 0
    }
}

impl Machine for Client {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        let now = Instant::from_nanos(now);
        self.process.with(|Process { runner, is_final, replies, events, latencies, .. }| {
            runner.now = now;
            latencies.now = out.true_time();
            match input {
                Input::Deliver { from, bytes } => {
                    if let Ok(Frame::Reply(reply)) = wire::decode(&bytes) {
                        out.show_answer(reply.correlation, || terse(&reply.body));
                        if reply.correlation >= OWN_FIRST {
                            let is_ok: bool = !matches!(reply.body, ClientReply::Refused(_));
                            events.push(Box::new(Event::Ended(Some(is_ok))));
                            latencies.end(
                                reply.correlation,
                                if is_ok { Completion::Ok } else { Completion::Failed },
                            );
                            replies.insert(reply.correlation, reply.body);
                        } else {
                            runner.router.handle(
                                now,
                                RouterInput::Receive { from: address_of(from), reply },
                            );
                        }
                    }
                }
                Input::Link { peer, is_up: false } => {
                    runner.router.handle(now, RouterInput::Unreachable { to: address_of(peer) })
                }
                Input::Timer => runner.on_timeout(),
                Input::Phase(Phase::Liveness) => *is_final = true,
                Input::Start | Input::Phase(_) | Input::IoDone(_) | Input::Link { .. } => {}
            }
        });
        self.tasks.run(&self.process);
        self.has_begun = true;
        self.process.with(|Process { requests, events, latencies, .. }| {
            for (start, completion) in latencies.ended.drain(..) {
                out.measure_operation(start, completion);
            }
            for (to, frame) in requests.drain(..) {
                if let Frame::RequestWith(request, _) = &frame {
                    out.show_call(request.correlation, || terse(&request.body));
                }
                out.send(server_at(&to), wire::encode(&frame).into());
            }
            for event in events.drain(..) {
                if let Some(Event::Broken(_, text)) = event.downcast_ref() {
                    out.record(Kind::Reply, text.as_bytes(), || text.clone());
                }
                out.note(Note::Client(event));
            }
        });
    }

    fn deadline(&self) -> Option<u64> {
        self.process.with(|process| process.runner.poll_timeout()).map(Instant::as_nanos)
    }
}

#[derive(Debug, Default)]
pub(super) struct Recorder {
    checks: Checks,
    operations: Operations,
    proofs: BTreeMap<Proof, u64>,
    /// The first mistake that each check has found.
    mistakes: BTreeMap<&'static str, String>,
}

impl Recorder {
    pub(super) fn of(checks: Checks) -> Box<dyn History> {
        Box::new(Self { checks, ..Self::default() })
    }

    fn check(&self, name: &'static str, needed: &[Proof], is_complete: bool) -> Check {
        let count = |proof: &Proof| self.proofs.get(proof).copied().unwrap_or(0);
        let counts: Vec<String> =
            needed.iter().map(|proof| format!("{proof:?} {}", count(proof))).collect();
        match self.mistakes.get(name) {
            Some(mistake) => Check::fail(name, mistake.clone()),
            None if !is_complete => Check::skipped(name, "the run ended before this check"),
            None if needed.iter().all(|proof| count(proof) > 0) => {
                Check::pass(name, counts.join(", "))
            }
            None => Check::invalid(
                name,
                format!("too few: raise `run.safety_seconds`: {}", counts.join(", ")),
            ),
        }
    }
}

impl History for Recorder {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        match event.downcast_ref::<Event>().expect("clients of tasks").clone() {
            Event::Ended(Some(true)) => self.operations.ok += 1,
            Event::Ended(Some(false)) => self.operations.failed += 1,
            Event::Ended(None) => self.operations.unknown += 1,
            Event::Written(key) => timeline.on_operation(now, 0, [&key], Some(Ok::<(), &str>(()))),
            Event::Held(proof) => *self.proofs.entry(proof).or_default() += 1,
            Event::Broken(check, mistake) => _ = self.mistakes.entry(check).or_insert(mistake),
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        writeln!(out, "{:?}\n{:?}", self.proofs, self.mistakes)
    }

    // The clients judge by their own reads.
    fn promised_keys(&self) -> Vec<&Key> {
        Vec::new()
    }

    fn broken_promise(&self, _key: &Key, _held: Option<&Found>) -> Option<String> {
        None
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        self.checks.iter().map(|(name, needed)| self.check(name, needed, is_complete)).collect()
    }
}
