//! The task of a client that is a Redis frontend: it passes inputs to the gate, and lets a [`Program`] use it.

use std::fmt::Debug;
use std::time::Duration;

use kv_gate::{ClientId, Config, Reply};
use kv_router::RouterInput;
use kv_task::Host as _;
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::wire::ClientReply;

use super::Port;
use crate::engine::{Boot, Outbox, ProcessId};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::keys::final_key;
use crate::kv::clients::process::{Frontend, Process, Setup};
use crate::kv::clients::tasks::Store;
use crate::kv::cluster::replica::address_of;
use crate::kv::note::Note;
use crate::scenario::Scenario;

/// The pause before a last write is tried again.
const PAUSE: u64 = 100_000_000;

/// What the connections of a process do. Its times count from the start of the run, so that all processes use the same
/// keys at a time.
pub(crate) trait Program: Debug + Send + 'static {
    /// True if the gate is part of a node, and crashes and pauses with it.
    const IS_MORTAL: bool = false;

    /// The gate has crashed with all its connections, and another one has started.
    fn on_restart(&mut self, _now: u64, _port: &mut Port, _out: &mut Outbox<Note>) {}

    /// Takes replies and sends requests; new ones only while `goes_on`.
    fn step(&mut self, now: u64, port: &mut Port, goes_on: bool, out: &mut Outbox<Note>);

    /// The time of the next request, if it waits for no reply.
    fn due_at(&self) -> Option<u64>;

    /// Returns true if no reply is missing.
    fn is_idle(&self) -> bool;
}

pub(crate) fn spawn<P: Program>(
    scenario: &Scenario,
    boot: &Boot,
    program: impl FnOnce(&mut Port, Share) -> P,
) -> Box<dyn Caller> {
    let (share, cluster) = (Share::new(scenario, boot), &scenario.cluster);
    let part_of: Option<u16> = P::IS_MORTAL.then_some(share.client as u16 % cluster.nodes);
    let setup = Setup { part_of, ..Setup::new(scenario) };
    let addresses = |count: u16| (0..count).map(ProcessId::Server).map(address_of).collect();
    let mut config = Config::new(addresses(cluster.nodes));
    config.timeout = setup.timeout;
    let mut port = Port::new(config.clone(), boot.seed, 0, boot.now);
    // At a restart the first members may all be gone.
    config.router.endpoints = addresses(cluster.nodes + cluster.spares);
    let last_keys: Vec<Key> =
        share.shards(cluster.shards).map(|shard| final_key(shard, cluster.shards)).collect();
    let (program, seed) = (program(&mut port, share), boot.seed);
    setup.spawn(scenario, boot, |store| {
        store.with(|process| process.frontend = Some(Frontend::default()));
        Client { port, program, config, seed, last_at: None, last_keys, writer: None }.run(store)
    })
}

struct Client<P> {
    port: Port,
    program: P,
    /// The settings and the seed for each life of the gate.
    config: Config,
    seed: u64,
    /// In the liveness phase, the time of the next of the last writes.
    last_at: Option<u64>,
    last_keys: Vec<Key>,
    /// The connection of the last write that is under way.
    writer: Option<ClientId>,
}

impl<P: Program> Client<P> {
    async fn run(mut self, store: Store) {
        loop {
            let serve = store.until(|process| {
                self.step(process);
                None::<()>
            });
            store.until_crash(serve).await;
            store.with(|process| {
                self.port.latencies.on_crashed(&mut process.out);
                let (base, origin): (u64, u64) = (process.line.correlation_base, self.port.origin);
                (self.port, self.writer) =
                    (Port::new(self.config.clone(), self.seed, base, origin), None);
                let now: u64 = process.runner().now.as_nanos() - origin;
                self.program.on_restart(now, &mut self.port, &mut process.out);
            });
        }
    }

    fn step(&mut self, process: &mut Process) {
        let origin: u64 = self.port.origin;
        let now: u64 = process.runner().now.as_nanos() - origin;
        self.last_at = self.last_at.or_else(|| Some(process.quiet_until?.as_nanos() - origin));
        (self.port.now, self.port.latencies.now) = (now, process.out.true_time());
        self.port.gate.set_time(Instant::from_nanos(now), Duration::from_nanos(now));
        let input = process.frontend.as_mut().and_then(|frontend| frontend.input.take());
        for input in input.map(|input| process.line.receive(&input)).unwrap_or_default() {
            if let RouterInput::Receive { reply, .. } = &input
                && let ClientReply::Status(status) = &reply.body
            {
                self.port.status = Some(status.clone());
            }
            match input {
                RouterInput::Timeout => self.port.gate.on_timeout(),
                input => self.port.gate.with_router(|router, at| router.handle(at, input)),
            }
        }
        self.port.has_moved = true;
        while std::mem::take(&mut self.port.has_moved) {
            self.port.drain(process);
            self.program.step(now, &mut self.port, self.last_at.is_none(), &mut process.out);
            self.write_last(now);
        }
        let due_at: Option<u64> = match self.last_at {
            None => self.program.due_at(),
            Some(at) => (self.writer.is_none() && !self.last_keys.is_empty()).then_some(at),
        };
        let times = due_at.into_iter().chain(self.port.gate.poll_timeout().map(Instant::as_nanos));
        process.frontend = Some(Frontend {
            input: None,
            wake_at: times.min().map(|at| Instant::from_nanos(origin + at)),
            is_done: self.last_keys.is_empty() && self.program.is_idle(),
        });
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
