//! Clients of Redis: kinds `redis` and `redis-crowds` ([`appends`]), `redis-queue` ([`queue`]), `redis-commands`
//! ([`commands`]), `redis-topics` ([`topics`]), `redis-caches` ([`caches`]) and `redis-sharing` ([`sharing`]).
//! `redis-failover` ([`failover`]) uses Sentinel discovery.
//!
//! Each client process is a [`Gate`], as `kv-node` runs one, with a [`Program`] that writes requests to it
//! in RESP and reads its replies. In the last five kinds the gate crashes and pauses with a node, and most
//! [`connections`] are imperfect.

mod appends;
mod caches;
mod commands;
mod connections;
mod failover;
mod latencies;
mod queue;
mod record;
mod sharing;
mod topics;
mod units;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::time::Duration;

use kv_core::client::RouterInput;
use kv_core::node::Status;
use kv_core::op::Key;
use kv_core::time::Instant;
use kv_core::wire::{self, ClientReply, Context, Frame, RequestPacker, VERSION_NEWEST};
use kv_gate::{ClientId, Config, Gate, Output, Reply};

use crate::engine::{Boot, Input, Kind, Machine, Outbox, Phase, ProcessId};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Share, quiet};
use crate::kv::clients::keys::final_key;
use crate::kv::cluster::replica::{address_of, server_at};
use crate::kv::note::Note;
use crate::kv::picture::redis_words;
use crate::scenario::Scenario;

pub(super) use appends::Appends;
pub(super) use caches::Caches;
pub(super) use commands::Commands;
pub(super) use failover::Failover;
pub(super) use queue::Queue;
pub(super) use sharing::Sharing;
pub(super) use topics::Topics;

const MILLISECOND: u64 = 1_000_000;
/// The distance between the correlation numbers of two lives of a gate.
const CORRELATIONS_PER_LIFE: u64 = 1 << 32;
/// The pause before a last write is tried again.
const PAUSE: u64 = 100_000_000;

/// What the connections of a process do.
pub(super) trait Program: Debug + Send + 'static {
    /// True if the gate is part of a node, and crashes and pauses with it.
    const IS_MORTAL: bool = false;

    /// The gate has crashed with all its connections, and another one has started.
    fn on_restart(&mut self, _now: u64, _out: &mut Outbox<Note>) {}

    /// A node has reported its status.
    fn on_status(&mut self, _now: u64, _status: &Status) {}

    /// Takes replies and sends requests; new ones only while `goes_on`.
    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>);

    /// The time of the next request, if it waits for no reply.
    fn due_at(&self) -> Option<u64>;

    /// Returns true if no reply is missing.
    fn is_idle(&self) -> bool;
}

/// A gate as its clients see it.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) gate: Gate,
    /// True if its requests name their users.
    pub(super) names_callers: bool,
    replies: BTreeMap<ClientId, VecDeque<Reply>>,
    /// The clients that have closed their side, until the gate closes its own.
    closing: BTreeSet<ClientId>,
    /// The connections that the gate has closed by itself; none if it has no reason to.
    evicted: Option<BTreeSet<ClientId>>,
    /// The offset of the correlation numbers, which keeps apart the answers to earlier lives.
    correlation_base: u64,
    has_moved: bool,
    latencies: latencies::Latencies,
    /// What clients have sent since the last drain, if the run is filmed.
    calls: Option<Vec<(ClientId, String)>>,
}

impl Port {
    fn new(config: Config, seed: u64, correlation_base: u64) -> Self {
        let gate = Gate::new(config, seed ^ correlation_base);
        let (replies, closing) = Default::default();
        Self {
            gate,
            names_callers: false,
            replies,
            closing,
            evicted: None,
            correlation_base,
            has_moved: false,
            latencies: latencies::Latencies::default(),
            calls: None,
        }
    }

    fn open(&mut self) -> ClientId {
        self.gate.open("simulated:0".into())
    }

    /// Sends commands together. Each is a list of words.
    pub(super) fn send<W: AsRef<[u8]>>(&mut self, id: ClientId, commands: &[Vec<W>]) {
        for name in commands.iter().filter_map(|command| command.first()) {
            self.latencies.on_command(id, name.as_ref());
        }
        self.send_bytes(id, &commands.iter().flat_map(request).collect::<Vec<u8>>());
    }

    fn send_bytes(&mut self, id: ClientId, bytes: &[u8]) {
        self.calls.iter_mut().for_each(|calls| calls.push((id, redis_words(bytes))));
        self.gate.on_received(id, bytes);
        self.has_moved = true;
    }

    /// Breaks a connection, or else closes the client's side of it.
    fn leave(&mut self, id: ClientId, breaks: bool) {
        self.latencies.on_left(id);
        if breaks {
            self.gate.on_closed(id);
        } else {
            self.closing.insert(id);
            self.gate.on_received(id, &[]);
        }
        self.has_moved = true;
    }

    /// So many replies, when they have come.
    pub(super) fn take(&mut self, id: ClientId, count: usize) -> Option<Vec<Reply>> {
        let replies = self.replies.entry(id).or_default();
        let taken = (replies.len() >= count).then(|| replies.drain(..count).collect());
        self.has_moved |= taken.is_some();
        taken
    }

    fn drain(&mut self, packers: &mut BTreeMap<ProcessId, RequestPacker>, out: &mut Outbox<Note>) {
        for (id, words) in
            std::mem::replace(&mut self.calls, out.is_filmed().then(Vec::new)).unwrap_or_default()
        {
            out.show_call(id.0, || words);
        }
        while let Some(output) = self.gate.poll_output() {
            match output {
                Output::Send { to, mut request, time_left } => {
                    request.correlation += self.correlation_base;
                    let (mut context, bytes) =
                        (Context::default(), kv_core::codec::encoded_bytes(&request));
                    (context.time_left, context.caller) =
                        (time_left, self.names_callers.then(|| self.gate.caller()));
                    let packer = packers.entry(server_at(&to)).or_default();
                    packer
                        .push(request, context, bytes, VERSION_NEWEST)
                        .expect("this release knows it");
                }
                Output::Write(id, bytes) => {
                    out.record(Kind::Reply, &bytes, || bytes.escape_ascii().to_string());
                    out.show_answer(id.0, || redis_words(&bytes));
                    self.gate.on_written(id, bytes.len());
                    let mut rest = bytes.as_slice();
                    while !rest.is_empty() {
                        let (reply, behind) =
                            Reply::decode(rest).expect("the gate writes whole replies");
                        self.latencies.on_reply(id, &reply, out);
                        self.replies.entry(id).or_default().push_back(reply);
                        rest = behind;
                    }
                }
                Output::Compute(job) => self.gate.on_computed(job.run()),
                Output::Resume(_) => {}
                Output::Close(id) if self.closing.remove(&id) => {}
                Output::Close(id) if self.evicted.as_mut().is_some_and(|all| all.insert(id)) => {}
                Output::Close(id) | Output::Reset(id) => {
                    panic!("{id:?} has done nothing wrong, and is closed")
                }
            }
        }
        self.gate.check_invariants();
    }
}

/// A process with a gate.
#[derive(Debug)]
pub(super) struct Client<P> {
    port: Port,
    program: P,
    /// The settings and the seed for each life of the gate, and its node if it is mortal.
    config: Config,
    seed: u64,
    node: Option<u16>,
    quiet: u64,
    /// The time of its start, from which all its other times count.
    origin: Option<u64>,
    /// In the liveness phase, the time of the next of the last writes.
    last_at: Option<u64>,
    last_keys: Vec<Key>,
    /// The connection of the last write that is under way.
    writer: Option<ClientId>,
}

impl<P: Program> Client<P> {
    pub(super) fn boxed(
        scenario: &Scenario,
        boot: &Boot,
        program: impl FnOnce(&mut Port, Share) -> P,
    ) -> Box<dyn Caller> {
        let mut config = Config::new(
            (0..scenario.cluster.nodes).map(ProcessId::Server).map(address_of).collect(),
        );
        config.timeout = Duration::from_nanos(scenario.workload.operation_timeout);
        let mut port = Port::new(config.clone(), boot.seed, 0);
        // At a restart the first members may all be gone.
        let spares = (0..scenario.cluster.spares).map(|spare| scenario.cluster.nodes + spare);
        config.router.endpoints.extend(spares.map(ProcessId::Server).map(address_of));
        let (share, shard_count) = (Share::new(scenario, boot), scenario.cluster.shards);
        let last_keys =
            share.shards(shard_count).map(|shard| final_key(shard, shard_count)).collect();
        let node: Option<u16> =
            P::IS_MORTAL.then_some(share.client as u16 % scenario.cluster.nodes);
        let (program, quiet) = (program(&mut port, share), quiet(scenario).as_nanos() as u64);
        Box::new(Self {
            port,
            program,
            config,
            seed: boot.seed,
            node,
            quiet,
            origin: None,
            last_at: None,
            last_keys,
            writer: None,
        })
    }

    fn write_last(&mut self, now: u64) {
        if let Some(replies) = self.writer.and_then(|id| self.port.take(id, 1)) {
            self.writer = None;
            match replies[0] {
                Reply::Error(_) => self.last_at = Some(now + PAUSE),
                _ => drop(self.last_keys.pop()),
            }
        }
        if let (None, Some(key), true) =
            (self.writer, self.last_keys.last(), self.last_at.is_some_and(|at| at <= now))
        {
            let id = *self.writer.insert(self.port.open());
            self.port.send(id, &[vec![b"SET".as_slice(), &key.bytes, b"last"]]);
        }
    }
}

impl<P: Program> Caller for Client<P> {
    fn is_done(&self) -> bool {
        self.last_keys.is_empty() && self.program.is_idle()
    }
}

impl<P: Program> Machine for Client<P> {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        let is_restart: bool = matches!(input, Input::Start) && self.origin.is_some();
        // The clock of a process begins anywhere, and all must use the same keys at a time.
        let now = now - *self.origin.get_or_insert(now);
        if is_restart {
            self.port.latencies.on_crashed(out);
            let base: u64 = self.port.correlation_base + CORRELATIONS_PER_LIFE;
            self.port = Port::new(self.config.clone(), self.seed, base);
            self.program.on_restart(now, out);
        }
        self.port.latencies.now = out.true_time();
        let gate = &mut self.port.gate;
        gate.set_time(Instant::from_nanos(now), Duration::from_nanos(now));
        match input {
            Input::Deliver { from, bytes } => {
                if let Ok(Frame::Reply(mut reply)) = wire::decode(&bytes)
                    && let Some(own) = reply.correlation.checked_sub(self.port.correlation_base)
                {
                    reply.correlation = own;
                    if let ClientReply::Status(status) = &reply.body {
                        self.program.on_status(now, status);
                    }
                    gate.with_router(|it, at| {
                        it.handle(at, RouterInput::Receive { from: address_of(from), reply })
                    });
                }
            }
            Input::Link { peer, is_up: false } => {
                gate.with_router(|it, at| {
                    it.handle(at, RouterInput::Unreachable { to: address_of(peer) })
                });
            }
            Input::Timer => gate.on_timeout(),
            Input::Phase(Phase::Liveness) => self.last_at = Some(now + self.quiet),
            Input::Start | Input::Phase(_) | Input::IoDone(_) | Input::Link { .. } => {}
        }
        let mut packers = BTreeMap::new();
        self.port.has_moved = true;
        while std::mem::take(&mut self.port.has_moved) {
            self.port.drain(&mut packers, out);
            self.program.step(now, &mut self.port, self.last_at.is_none(), out);
            self.write_last(now);
        }
        for (to, packer) in &mut packers {
            packer.frames().for_each(|frame| out.send(*to, wire::encode(&frame).into()));
        }
    }

    fn part_of(&self) -> Option<u16> {
        self.node
    }

    fn deadline(&self) -> Option<u64> {
        let own = match self.last_at {
            None => self.program.due_at(),
            Some(at) => (self.writer.is_none() && !self.last_keys.is_empty()).then_some(at),
        };
        Some(
            self.origin?
                + own
                    .into_iter()
                    .chain(self.port.gate.poll_timeout().map(Instant::as_nanos))
                    .min()?,
        )
    }
}

/// The bytes of a request with these words.
fn request(words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut bytes: Vec<u8> = Vec::new();
    let words = words.into_iter().map(|word| Reply::Bulk(word.as_ref().to_vec().into()));
    Reply::Array(words.collect()).encode(false, &mut bytes);
    bytes
}

/// The bytes of a command of a [plan](connections::Plan).
fn encoded(command: &str) -> Vec<u8> {
    request(command.split(' ').map(|word| word.replace('\t', " ")))
}

fn name_of(command: &str) -> &str {
    command.split_once(' ').map_or(command, |(name, _)| name)
}

/// The end of a command that has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Miss {
    /// It had no effect.
    Failed(String),
    /// It may have one.
    Unknown,
}

/// The reply, unless it is an error. An error that an outage does not explain ends the run.
fn checked(reply: &Reply) -> Result<&Reply, Miss> {
    const OUTAGES: [&str; 4] = ["CLUSTERDOWN", "TRYAGAIN", "EXECABORT", "LOADING"];
    match reply {
        Reply::Error(text) if text.starts_with("UNKNOWN") => Err(Miss::Unknown),
        Reply::Error(text) if OUTAGES.iter().any(|code| text.starts_with(code)) => {
            Err(Miss::Failed(text.clone()))
        }
        Reply::Error(text) => panic!("a right command is answered with {text}"),
        _ => Ok(reply),
    }
}

/// The strings and numbers in a reply, in their order.
pub(super) fn words(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
        Reply::Int(number) => vec![number.to_string()],
        Reply::Array(items) | Reply::Push(items) => items.iter().flat_map(words).collect(),
        Reply::Map(pairs) => {
            pairs.iter().flat_map(|(name, value)| [words(name), words(value)]).flatten().collect()
        }
        Reply::Verbatim(text) => vec![text.clone()],
        _ => Vec::new(),
    }
}
