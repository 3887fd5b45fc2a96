//! Nodes and their client in one thread.
//!
//! All parts are those of production, from the client's router to the files, but for sockets and
//! threads. Time is simulated, and every frame takes the same time: the same build always does the same.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kv_core::node::{Arrival, Node, NodeConfig, Output, Start};
use kv_core::raft::Role;
use kv_gate::{ClientId, Gate, Reply};
use kv_router::{Answer, Call, Router, RouterConfig, RouterInput, RouterOutput};
use kv_storage::engine::Engine;
use kv_storage::identity::IdentityFile;
use kv_storage::vfs::{OsVfs, Vfs};
use kv_storage::writer::LogWriter;
use kv_storage::{OpenOptions, Opened};
use kv_types::id::{Address, Incarnation, NodeId, RequestHandle, ShardId};
use kv_types::storage::{StorageReply, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{self, AdminRequest, Frame, ReplyFrame};

/// The number of the client among the nodes.
const CLIENT: u64 = 0;
/// The time since 1970 at the start.
const UNIX_TIME: Duration = Duration::from_secs(1 << 30);

/// The sizes of a cluster, which keeps three copies.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) node_count: u64,
    pub(crate) shard_count: u32,
    /// The time of a frame.
    pub(crate) delay: Duration,
    /// The steps in which a caller waits. Heartbeats and the like go on meanwhile at their usual rate.
    pub(crate) tick: Duration,
}

/// A node on its directory.
struct Server {
    node: Node,
    log: LogWriter,
    engine: Engine,
    identity: IdentityFile,
    /// The node's next timeout, so that only the node that has stepped is asked.
    due: Option<Instant>,
}

impl Server {
    fn start(id: NodeId, shape: &Shape, dir: &Path) -> anyhow::Result<Self> {
        let vfs: Arc<dyn Vfs> = Arc::new(OsVfs::new(dir.join(id.to_string()))?);
        let options = OpenOptions::new("costs", id, Incarnation(id.0));
        let Opened { recovered, log, engine, identity, .. } =
            kv_storage::open(Arc::clone(&vfs), options)?;
        let peers = (1..=shape.node_count).map(|peer| (NodeId(peer), address(peer))).collect();
        let config = NodeConfig {
            shard_count: shape.shard_count,
            replica_count: Some(shape.node_count.min(3) as u32),
            ..NodeConfig::new(id, "costs", peers)
        };
        let start = Start { seed: id.0, now: Instant::ZERO, unix_time: UNIX_TIME };
        Ok(Self {
            node: Node::new(config, recovered, start)?,
            log: LogWriter::new(log, vfs, 0),
            engine,
            identity,
            due: Some(Instant::ZERO),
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

/// The address of a node by its number.
fn address(number: u64) -> Address {
    Address(number.to_string())
}

/// A frame on its way.
struct Packet {
    at: Instant,
    from: u64,
    to: u64,
    bytes: Vec<u8>,
}

/// A gate with one connection, and the bytes that this has got.
struct Door {
    gate: Gate,
    client: ClientId,
    received: Vec<u8>,
}

pub(crate) struct Cluster {
    pub(crate) now: Instant,
    /// The frames that have arrived, by the number of their receiver.
    pub(crate) frame_counts: Vec<u64>,
    /// The bytes of all of them.
    pub(crate) byte_count: usize,
    pub(crate) router: Router,
    pub(crate) answers: Vec<Answer>,
    shape: Shape,
    servers: BTreeMap<u64, Server>,
    /// From the first command of Redis on, this is the client in place of `router`.
    door: Option<Door>,
    network: VecDeque<Packet>,
}

impl Cluster {
    pub(crate) fn start(shape: Shape, dir: &Path) -> anyhow::Result<Self> {
        let numbers = 1..=shape.node_count;
        let servers = numbers.clone().map(|id| Ok((id, Server::start(NodeId(id), &shape, dir)?)));
        let mut cluster = Self {
            now: Instant::ZERO,
            frame_counts: vec![0; numbers.clone().count() + 1],
            byte_count: 0,
            router: Router::new(RouterConfig::new(numbers.map(address).collect()), 1),
            answers: Vec::new(),
            servers: servers.collect::<anyhow::Result<_>>()?,
            shape,
            door: None,
            network: VecDeque::new(),
        };
        cluster.pass(Duration::from_secs(10))?;
        Ok(cluster)
    }

    /// Gives the meta group to node 1, and the first shards in turn to nodes 2 and 3, so that no message stays within
    /// a node.
    pub(crate) fn part_leaders(&mut self, shard_count: u32) -> anyhow::Result<()> {
        for shard in (0..=shard_count).map(ShardId) {
            let to = NodeId(if shard == ShardId::META { 1 } else { 3 - u64::from(shard.0 % 2) });
            if self.leader(shard) != Some(to) {
                self.call(Call::Admin(AdminRequest::TransferLeader { shard, to }))?;
                self.pass(Duration::from_secs(1))?;
            }
            ensure!(self.leader(shard) == Some(to));
        }
        Ok(())
    }

    pub(crate) fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let leads = |server: &Server| {
            let shards = server.node.status().shards;
            shards.iter().any(|status| status.shard == shard && status.role == Role::Leader)
        };
        self.servers.iter().find(|(_, server)| leads(server)).map(|(number, _)| NodeId(*number))
    }

    /// Gives a node an input, and carries out what the node wants.
    fn handle(&mut self, number: u64, input: Arrival) -> anyhow::Result<()> {
        let server = self.servers.get_mut(&number).context("there is no such node")?;
        server.node.step(self.now, [input]);
        while let Some(output) = server.node.poll_output() {
            let (to, frame) = match output {
                Output::Send(frame) => (frame.to.0, Frame::Peer(frame)),
                Output::Reply { handle, body } => {
                    (CLIENT, Frame::Reply(ReplyFrame { correlation: handle.0, body }))
                }
                Output::Store(request) => {
                    for reply in server.store(request)? {
                        server.node.step(self.now, [Arrival::Stored(reply)]);
                    }
                    continue;
                }
                Output::Event(_) | Output::Connect { .. } => continue,
                Output::SendTo(address, _) => bail!("a second process at {address}"),
                Output::Reopen(reason) => bail!("{}", reason.damage()),
            };
            let (at, bytes) = (self.now + self.shape.delay, wire::encode(&frame));
            self.network.push_back(Packet { at, from: number, to, bytes });
        }
        server.due = server.node.poll_timeout().map(|(at, _)| at);
        Ok(())
    }

    /// Gives the client an input, if there is one, and carries out what the client wants.
    fn route(&mut self, input: Option<RouterInput>) -> anyhow::Result<()> {
        let (now, at) = (self.now, self.now + self.shape.delay);
        let mut send = |to: Address, request| -> anyhow::Result<()> {
            let bytes: Vec<u8> = wire::encode(&Frame::Request(request));
            self.network.push_back(Packet { at, from: CLIENT, to: to.0.parse()?, bytes });
            Ok(())
        };
        let Some(Door { gate, client, received }) = &mut self.door else {
            input.into_iter().for_each(|input| self.router.handle(now, input));
            while let Some(output) = self.router.poll_output() {
                match output {
                    RouterOutput::Send { to, request } => send(to, request)?,
                    RouterOutput::Done { result, .. } => self.answers.push(result?),
                }
            }
            return Ok(());
        };
        gate.set_time(now, UNIX_TIME + now.saturating_since(Instant::ZERO));
        match input {
            Some(RouterInput::Timeout) => gate.on_timeout(),
            Some(input) => gate.with_router(|router, now| router.handle(now, input)),
            None => {}
        }
        while let Some(output) = gate.poll_output() {
            match output {
                kv_gate::Output::Send { to, request, .. } => send(to, request)?,
                kv_gate::Output::Write(_, bytes) => {
                    gate.on_written(*client, bytes.len());
                    received.extend(bytes);
                }
                kv_gate::Output::Compute(job) => gate.on_computed(job.run()),
                kv_gate::Output::Resume(_) => {}
                end => bail!("the gate wants {end:?}"),
            }
        }
        Ok(())
    }

    /// Delivers the frames whose time has come.
    fn deliver(&mut self) -> anyhow::Result<()> {
        while let Some(Packet { from, to, bytes, .. }) =
            self.network.pop_front_if(|packet| packet.at <= self.now)
        {
            self.frame_counts[usize::try_from(to)?] += 1;
            self.byte_count += bytes.len();
            match wire::decode(&bytes)? {
                Frame::Peer(frame) => self.handle(to, Arrival::Receive(frame))?,
                Frame::Request(request) | Frame::RequestWith(request, _) => {
                    let handle = RequestHandle(request.correlation);
                    let (body, context, waited) =
                        (request.body, Default::default(), Default::default());
                    self.handle(to, Arrival::Request { handle, body, context, waited })?;
                }
                Frame::Reply(reply) => {
                    self.route(Some(RouterInput::Receive { from: address(from), reply }))?;
                }
                Frame::Hello(_) | Frame::HelloReply(_) | Frame::LogIn(_) | Frame::Requests(_) => {
                    bail!("there are no connections")
                }
            }
        }
        Ok(())
    }

    /// Lets time pass.
    pub(crate) fn pass(&mut self, time: Duration) -> anyhow::Result<()> {
        let end = self.now + time;
        loop {
            self.deliver()?;
            let nodes = self.servers.iter().map(|(number, server)| (server.due, Some(*number)));
            let client: Option<Instant> = match &self.door {
                Some(door) => door.gate.poll_timeout(),
                None => self.router.poll_timeout(),
            };
            let others = [(client, Some(CLIENT)), (self.network.front().map(|it| it.at), None)];
            let next = nodes.chain(others).filter_map(|(at, number)| Some((at?, number))).min();
            let Some((at, number)) = next.filter(|(at, _)| *at <= end) else { break };
            self.now = self.now.max(at);
            match number {
                Some(CLIENT) => self.route(Some(RouterInput::Timeout))?,
                Some(number) => self.handle(number, Arrival::Timeout)?,
                None => {}
            }
        }
        self.now = end;
        Ok(())
    }

    /// Begins a call, whose answer comes to `answers`.
    pub(crate) fn begin(&mut self, call: Call) -> anyhow::Result<()> {
        self.router.call(self.now, call, self.now + Duration::from_secs(10));
        self.route(None)
    }

    pub(crate) fn call(&mut self, call: Call) -> anyhow::Result<Answer> {
        self.begin(call)?;
        loop {
            if let Some(answer) = self.answers.pop() {
                return Ok(answer);
            }
            self.pass(self.shape.tick)?;
        }
    }

    /// Sends commands of Redis together, and waits until all have succeeded.
    pub(crate) fn pipeline(&mut self, commands: &[Vec<String>]) -> anyhow::Result<()> {
        let endpoints: Vec<Address> = self.servers.keys().copied().map(address).collect();
        let Door { gate, client, .. } = self.door.get_or_insert_with(|| {
            let mut gate = Gate::new(kv_gate::Config::new(endpoints), 2);
            Door { client: gate.open("client".into()), gate, received: Vec::new() }
        });
        let mut bytes: Vec<u8> = Vec::new();
        for words in commands {
            let words = words.iter().map(|word| Reply::Bulk(word.clone().into()));
            Reply::Array(words.collect()).encode(false, &mut bytes);
        }
        gate.on_received(*client, &bytes);
        self.route(None)?;
        for words in commands {
            let reply: Reply = loop {
                match self.take_reply() {
                    Some(reply) => break reply,
                    None => self.pass(self.shape.tick)?,
                }
            };
            ensure!(!matches!(reply, Reply::Error(_)), "{words:?}: {reply:?}");
        }
        Ok(())
    }

    fn take_reply(&mut self) -> Option<Reply> {
        let received: &mut Vec<u8> = &mut self.door.as_mut()?.received;
        let (reply, rest) = Reply::decode(received)?;
        received.drain(..received.len() - rest.len());
        Some(reply)
    }
}
