//! Three nodes and a client in one thread, so that `.ci/costs` can count what an operation costs.
//!
//! All parts are those of production, from the client's router to the files, but for sockets and
//! threads. Time is simulated, and frames arrive at once: the same build always does the same.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kv_core::client::{Answer, Call, Router, RouterConfig, RouterInput, RouterOutput};
use kv_core::id::{Address, Incarnation, NodeId, RequestHandle, ShardId};
use kv_core::node::{Input, Node, NodeConfig, Output, Start};
use kv_core::op::{Key, Value, WriteOp};
use kv_core::raft::Role;
use kv_core::ring::shard_of;
use kv_core::storage::{StorageReply, StorageRequest};
use kv_core::time::Instant;
use kv_core::txn::{Age, TxnWrite};
use kv_core::wire::{self, AdminRequest, Frame, ReplyFrame};
use kv_storage::engine::Engine;
use kv_storage::identity::IdentityFile;
use kv_storage::vfs::{OsVfs, Vfs};
use kv_storage::writer::LogWriter;
use kv_storage::{OpenOptions, Opened};

/// Count of nodes.
const NODE_COUNT: u64 = 3;
/// Simulated time of an operation. Heartbeats and the like come on top of it at their usual rate.
const OPERATION_TIME: Duration = Duration::from_millis(1);
/// Leaders: the meta group and both shards that are written have different ones, so that
/// no message stays within a node.
const LEADERS: [(ShardId, NodeId); 3] =
    [(ShardId::META, NodeId(1)), (ShardId(1), NodeId(2)), (ShardId(2), NodeId(3))];

/// A node on its directory.
struct Server {
    node: Node,
    log: LogWriter,
    engine: Engine,
    identity: IdentityFile,
}

impl Server {
    fn start(id: NodeId, dir: &Path) -> anyhow::Result<Self> {
        let vfs: Arc<dyn Vfs> = Arc::new(OsVfs::new(dir.join(id.to_string()))?);
        let options = OpenOptions::new("costs", id, Incarnation(id.0));
        let Opened { recovered, log, engine, identity, .. } =
            kv_storage::open(Arc::clone(&vfs), options)?;
        let peers = (1..=NODE_COUNT).map(|peer| (NodeId(peer), address(peer))).collect();
        let config = NodeConfig::new(id, "costs", peers);
        let start =
            Start { seed: id.0, now: Instant::ZERO, unix_time: Duration::from_secs(1 << 30) };
        Ok(Self {
            node: Node::new(config, recovered, start)?,
            log: LogWriter::new(log, vfs, 0),
            engine,
            identity,
        })
    }

    fn store(&mut self, request: StorageRequest) -> anyhow::Result<Vec<StorageReply>> {
        Ok(match request {
            StorageRequest::Append(append) => self.log.append(&[append])?,
            StorageRequest::Release { shard, floor } => {
                self.log.release(&BTreeMap::from([(shard, floor)]))?.into_iter().collect()
            }
            StorageRequest::StoreIdentity(identity) => vec![self.identity.store(&identity)?],
            request => self.engine.execute(&request).into_iter().collect(),
        })
    }
}

/// The address of a node by its number; the client has number 0.
fn address(number: u64) -> Address {
    Address(number.to_string())
}

/// A frame on its way.
struct Packet {
    from: u64,
    to: u64,
    bytes: Vec<u8>,
}

struct Cluster {
    now: Instant,
    servers: BTreeMap<u64, Server>,
    router: Router,
    network: VecDeque<Packet>,
    answer: Option<Answer>,
}

impl Cluster {
    fn start(dir: &Path) -> anyhow::Result<Self> {
        let servers = (1..=NODE_COUNT).map(|id| Ok((id, Server::start(NodeId(id), dir)?)));
        let mut cluster = Self {
            now: Instant::ZERO,
            servers: servers.collect::<anyhow::Result<_>>()?,
            router: Router::new(RouterConfig::new((1..=NODE_COUNT).map(address).collect()), 1),
            network: VecDeque::new(),
            answer: None,
        };
        cluster.pass(Duration::from_secs(10))?;
        for (shard, to) in LEADERS {
            if !cluster.leads(to, shard) {
                cluster.call(Call::Admin(AdminRequest::TransferLeader { shard, to }))?;
                cluster.pass(Duration::from_secs(1))?;
            }
        }
        ensure!(LEADERS.iter().all(|(shard, node)| cluster.leads(*node, *shard)));
        Ok(cluster)
    }

    fn leads(&self, node: NodeId, shard: ShardId) -> bool {
        let shards = self.servers[&node.0].node.status().shards;
        shards.iter().any(|status| status.shard == shard && status.role == Role::Leader)
    }

    /// Gives a node an input, and carries out what the node wants.
    fn handle(&mut self, number: u64, input: Input) -> anyhow::Result<()> {
        let server = self.servers.get_mut(&number).context("there is no such node")?;
        server.node.step(self.now, [input.into()]);
        while let Some(output) = server.node.poll_output() {
            let (to, frame) = match output {
                Output::Send(frame) => (frame.to.0, Frame::Peer(frame)),
                Output::Reply { handle, body } => {
                    (0, Frame::Reply(ReplyFrame { correlation: handle.0, body }))
                }
                Output::Store(request) => {
                    for reply in server.store(request)? {
                        server.node.step(self.now, [Input::Stored(reply).into()]);
                    }
                    continue;
                }
                Output::Event(_) | Output::Connect { .. } => continue,
                Output::SendTo(address, _) => bail!("a second process at {address}"),
                Output::Reopen(damage) => bail!("{damage}"),
            };
            self.network.push_back(Packet { from: number, to, bytes: wire::encode(&frame) });
        }
        Ok(())
    }

    /// Carries out what the client wants.
    fn route(&mut self) -> anyhow::Result<()> {
        while let Some(output) = self.router.poll_output() {
            match output {
                RouterOutput::Send { to, request } => {
                    let bytes = wire::encode(&Frame::Request(request));
                    self.network.push_back(Packet { from: 0, to: to.0.parse()?, bytes });
                }
                RouterOutput::Done { result, .. } => self.answer = Some(result?),
            }
        }
        Ok(())
    }

    fn deliver(&mut self) -> anyhow::Result<()> {
        while let Some(Packet { from, to, bytes }) = self.network.pop_front() {
            match wire::decode(&bytes)? {
                Frame::Peer(frame) => self.handle(to, Input::Receive(frame))?,
                Frame::Request(request) | Frame::RequestWith(request, _) => {
                    let handle = RequestHandle(request.correlation);
                    self.handle(to, Input::Request { handle, body: request.body })?;
                }
                Frame::Reply(reply) => {
                    let from = address(from);
                    self.router.handle(self.now, RouterInput::Receive { from, reply });
                    self.route()?;
                }
                Frame::Hello(_) | Frame::HelloReply(_) | Frame::LogIn(_) => {
                    bail!("there are no connections")
                }
                Frame::Requests(_) => bail!("one call is made at a time"),
            }
        }
        Ok(())
    }

    /// Lets time pass.
    fn pass(&mut self, time: Duration) -> anyhow::Result<()> {
        let end = self.now + time;
        loop {
            self.deliver()?;
            let due =
                |(number, server): (&u64, &Server)| Some((server.node.poll_timeout()?.0, *number));
            let client = self.router.poll_timeout().map(|at| (at, 0));
            let next = self.servers.iter().filter_map(due).chain(client).min();
            let Some((at, number)) = next.filter(|(at, _)| *at <= end) else { break };
            self.now = self.now.max(at);
            if number == 0 {
                self.router.handle(self.now, RouterInput::Timeout);
                self.route()?;
            } else {
                self.handle(number, Input::Timeout)?;
            }
        }
        self.now = end;
        Ok(())
    }

    fn call(&mut self, call: Call) -> anyhow::Result<Answer> {
        self.router.call(self.now, call, self.now + Duration::from_secs(10));
        self.route()?;
        loop {
            self.pass(OPERATION_TIME)?;
            if let Some(answer) = self.answer.take() {
                return Ok(answer);
            }
        }
    }

    /// Makes the calls that are counted: `.ci/costs` knows this function by its name.
    #[inline(never)]
    fn make_counted_calls(&mut self, calls: Vec<Call>) -> anyhow::Result<()> {
        calls.into_iter().try_for_each(|call| self.call(call).map(drop))
    }
}

/// Keys of a shard.
fn keys(shard: u32) -> impl Iterator<Item = Key> {
    let keys = (0_u64..).map(|number| Key::new(format!("{number:016x}")));
    keys.filter(move |key| shard_of(key, 16) == ShardId(shard))
}

fn main() -> anyhow::Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let [operation, count, dir] = &args[..] else { bail!("usage: costs put|get|batch COUNT DIR") };
    let mut cluster = Cluster::start(Path::new(dir))?;
    let value = || Value::string(vec![b'x'; 256]);
    let put = |key| Call::Write(WriteOp::Put { key, value: value() });
    let write = |key| TxnWrite { key, value: Some(value()) };
    let calls = keys(1).zip(keys(2)).map(|(key, other)| match operation.as_str() {
        "get" => Call::Get { key },
        "batch" => Call::WriteBatch { age: Age(1), writes: vec![write(key), write(other)] },
        _ => put(key),
    });
    let calls: Vec<_> = calls.take(count.parse()?).collect();
    for key in keys(1).take(calls.len()) {
        cluster.call(put(key))?;
    }
    cluster.make_counted_calls(calls)?;
    // Everything from those calls on is counted, and the end of the nodes belongs to no operation.
    std::process::exit(0)
}
