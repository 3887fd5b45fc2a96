//! The driver of a gate in tests. It checks the invariants of the gate after each step.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_gate::{ClientId, Config, Gate, Output};
use kv_router::RouterInput;
use kv_types::cluster::{ClusterRecord, Member, MemberState};
use kv_types::id::{Address, ClusterId, Incarnation, NodeId, SessionId, Timestamp};
use kv_types::meeting::Request;
use kv_types::op::{Value, WriteOp};
use kv_types::ring;
use kv_types::rng::Rng;
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ClientRequest, MapView, ReplyFrame, RequestFrame, TxnRequest};

/// A gate, its clients, and a store of one node and one shard.
///
/// The store tells its map and its empty schema, and opens sessions by itself. All other requests wait for the test.
pub(crate) struct World {
    gate: Gate,
    now: Instant,
    /// Requests without an answer, each with its [name](name_of) and its correlation.
    asked: Vec<(String, u64)>,
    /// The output that each client has not read, and the number of its bytes.
    unread: BTreeMap<ClientId, (String, usize)>,
    /// The slices of scripts that have left the gate's thread.
    pub(crate) job_count: usize,
    /// The age of the last transaction.
    pub(crate) last_age: u64,
}

impl World {
    pub(crate) fn new<const N: usize>() -> (Self, [ClientId; N]) {
        Self::with_memory(1 << 20)
    }

    pub(crate) fn with_memory<const N: usize>(bytes_max: usize) -> (Self, [ClientId; N]) {
        let gate = Gate::new(Config { bytes_max, ..Config::new(vec![node()]) }, 1);
        let mut world = Self {
            gate,
            now: Instant::ZERO,
            asked: Vec::new(),
            unread: BTreeMap::new(),
            job_count: 0,
            last_age: 0,
        };
        let clients: [ClientId; N] = std::array::from_fn(|_| world.open());
        (world, clients)
    }

    pub(crate) fn open(&mut self) -> ClientId {
        self.gate.open("client".into())
    }

    /// The driver gives the gate some other input.
    pub(crate) fn tell(&mut self, input: impl FnOnce(&mut Gate)) -> &mut Self {
        input(&mut self.gate);
        self.drain()
    }

    /// Bytes come from a client; none close its side.
    pub(crate) fn send(&mut self, client: ClientId, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.gate.on_received(client, bytes.as_ref());
        self.drain()
    }

    /// The connection of a client fails.
    pub(crate) fn close(&mut self, client: ClientId) -> &mut Self {
        self.gate.on_closed(client);
        self.drain()
    }

    /// Lets a client read. `|` stands for the end of a line, `<close>` and `<reset>` for that of the connection.
    pub(crate) fn take(&mut self, client: ClientId) -> String {
        let (text, count) = self.unread.remove(&client).unwrap_or_default();
        self.gate.on_written(client, count);
        self.drain();
        text.replace("\r\n", "|")
    }

    #[track_caller]
    pub(crate) fn gets(&mut self, client: ClientId, expected: &str) -> &mut Self {
        assert_eq!(self.take(client), expected);
        self
    }

    /// Expects exactly these requests to wait for the store.
    #[track_caller]
    pub(crate) fn asks(&mut self, expected: &[&str]) -> &mut Self {
        assert_eq!(self.asked.iter().map(|(name, _)| name).collect::<Vec<&String>>(), expected);
        self
    }

    /// Expects a request, and answers it.
    #[track_caller]
    pub(crate) fn store(&mut self, expected: &str, reply: ClientReply) -> &mut Self {
        let Some(at) = self.asked.iter().position(|(name, _)| name == expected) else {
            panic!("expected '{expected}' among {:?}", self.asked)
        };
        let (_, correlation) = self.asked.remove(at);
        self.answer(correlation, reply);
        self.drain()
    }

    pub(crate) fn answer_all(&mut self, reply: &ClientReply) -> &mut Self {
        for (_, correlation) in std::mem::take(&mut self.asked) {
            self.answer(correlation, reply.clone());
        }
        self.drain()
    }

    /// Answers one of the latest requests, if there is any. Older ones have mostly been given up.
    pub(crate) fn answer_any(
        &mut self,
        rng: &mut Rng,
        reply_to: fn(&mut Rng, &str) -> ClientReply,
    ) {
        let Some(last) = self.asked.len().checked_sub(1) else { return };
        let (name, correlation) = self.asked.remove(last.saturating_sub(rng.below(4) as usize));
        self.answer(correlation, reply_to(rng, &name));
        self.drain();
    }

    pub(crate) fn pass_ms(&mut self, millis: u64) -> &mut Self {
        let end: Instant = self.now + Duration::from_millis(millis);
        while self.now < end {
            self.now = self.gate.poll_timeout().map_or(end, |at| at.min(end));
            self.gate.set_time(self.now, self.now.saturating_since(Instant::ZERO));
            self.gate.on_timeout();
            self.drain();
            assert!(self.gate.poll_timeout().is_none_or(|at| at > self.now), "timers advance");
        }
        self
    }

    /// Expects that no request, no output and no task is left.
    #[track_caller]
    pub(crate) fn end(&mut self) {
        self.asks(&[]);
        assert_eq!(self.unread, BTreeMap::new());
        assert_eq!(format!("{:?}", self.gate), "Gate { task_count: 0, .. }");
    }

    fn answer(&mut self, correlation: u64, body: ClientReply) {
        let input = RouterInput::Receive { from: node(), reply: ReplyFrame { correlation, body } };
        self.gate.with_router(|router, now| router.handle(now, input));
    }

    fn drain(&mut self) -> &mut Self {
        while let Some(output) = self.gate.poll_output() {
            match output {
                Output::Send { request, .. } => self.on_request(request),
                Output::Write(client, bytes) => self.show(client, &text(&bytes), bytes.len()),
                Output::Close(client) => self.show(client, "<close>", 0),
                Output::Reset(client) => self.show(client, "<reset>", 0),
                Output::Resume(client) => self.show(client, "<resume>", 0),
                Output::Compute(job) => {
                    self.job_count += 1;
                    self.gate.on_computed(job.run());
                }
            }
        }
        self.gate.check_invariants();
        self
    }

    fn show(&mut self, client: ClientId, more: &str, byte_count: usize) {
        let (text, count) = self.unread.entry(client).or_default();
        text.push_str(more);
        *count += byte_count;
    }

    fn on_request(&mut self, RequestFrame { correlation, body }: RequestFrame) {
        if let ClientRequest::TxnWith(step) = &body {
            self.last_age = step.age.0;
        }
        match body {
            ClientRequest::Map => self.answer(correlation, ClientReply::Map(map())),
            ClientRequest::OpenSession { nonce } => {
                let session = SessionId { opened_ts: Timestamp(1), nonce };
                self.answer(correlation, ClientReply::SessionOpened(session));
            }
            ClientRequest::Schema => self.answer(correlation, ClientReply::Schema(Box::default())),
            other => self.asked.push((name_of(&other), correlation)),
        }
    }
}

fn node() -> Address {
    Address("n1".into())
}

fn map() -> MapView {
    let (id, incarnation) = (NodeId(1), Incarnation(1));
    let members = vec![Member { id, incarnation, address: node(), state: MemberState::Active }];
    let record = ClusterRecord { id: ClusterId(1), members, shard_count: 1, replica_count: 1 };
    MapView { map: ring::initial_map(&record), leaders: Vec::new() }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into()
}

fn words<'a>(all: impl Iterator<Item = &'a Bytes>) -> String {
    all.map(|word| text(word)).collect::<Vec<String>>().join(" ")
}

/// A request without the numbers that the router adds.
fn name_of(request: &ClientRequest) -> String {
    match request {
        ClientRequest::Timestamp => "timestamp".into(),
        ClientRequest::Read { key, .. } => format!("get {}", text(&key.bytes)),
        ClientRequest::ReadAt { key, at, .. } => format!("get {} at {at}", text(&key.bytes)),
        ClientRequest::ReadMany { keys, .. } => {
            format!("gets {}", words(keys.iter().map(|it| &it.bytes)))
        }
        ClientRequest::Run { key, op, at: Some(at), .. } => {
            format!("run {} {op:?} at {at}", text(&key.bytes))
        }
        ClientRequest::Write { op: WriteOp::Put { key, value: Value::String(value) }, .. } => {
            format!("put {} {}", text(&key.bytes), text(value))
        }
        ClientRequest::Write { op: WriteOp::Update { key, op }, .. } => {
            format!("update {} {op:?}", text(&key.bytes))
        }
        ClientRequest::TxnWith(with) => match &with.step {
            TxnRequest::Run(run) => format!("try {} {:?}", text(&run.key.bytes), run.ops),
            TxnRequest::Commit { part, .. } => {
                format!("commit {}", words(part.writes.iter().map(|write| &write.key.bytes)))
            }
            TxnRequest::Fetch(fetch) => {
                format!("fetch {}", words(fetch.keys.iter().map(|key| &key.bytes)))
            }
            step => format!("{step:?}"),
        },
        ClientRequest::Meeting { request, .. } => match &**request {
            Request::Pass(line) => format!("pass {}", text(&line.key.bytes)),
            Request::Wait { line, since: Some(_), .. } => format!("wait {}", text(&line.key.bytes)),
            Request::Wait { line, since: None, .. } => format!("leave {}", text(&line.key.bytes)),
            Request::Publish(message) => {
                format!("publish {} {}", text(&message.channel), text(&message.payload))
            }
            Request::Listen { topics: Some(topics), .. } => {
                format!("listen to [{}]", words(topics.channels.keys()))
            }
            Request::Listen { topics: None, .. } => "listen".into(),
            Request::Topics => "topics".into(),
        },
        other => format!("{other:?}"),
    }
}
