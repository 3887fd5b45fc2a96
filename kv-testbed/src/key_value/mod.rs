//! All that a key-value protocol needs beside its server: [disks](Disk), [clients](RecordingClient) that record a
//! history, the check of linearizability, and faults. `examples/register.rs` uses it.
//!
//! Implement [`KeyValueServer`] and run [`KeyValueSystem::experiment`]. The disk and the client also work in a
//! [`System`] of your own.

mod client;
mod disk;

use std::collections::BTreeMap;
use std::io;
use std::marker::PhantomData;

use kv_check::{Report, Verdict};

use crate::{
    Boot, Check, Experiment, FaultSpec, Input, IoToken, Machine, Operations, Outbox, ProcessId,
    Rng, RunConfig, Shape, Step, System, Target, Transport, Violation, World,
};
pub use client::{Recorder, RecordingClient, Reply, Request};
pub use disk::Disk;

const SECOND: u64 = 1_000_000_000;

/// A server that answers each [`Request`] of a client with at most one [`Reply`].
pub trait KeyValueServer: Machine<Note = ()> + Sized {
    /// Starts one of `server_count` servers from what its disk holds.
    ///
    /// # Errors
    /// If it cannot recover, which fails the run.
    fn boot(boot: Boot, server_count: u16, disk: Disk) -> Result<Self, String>;

    /// Returns true if faults that aim at leaders should hit this server.
    fn is_leader(&self) -> bool {
        true
    }
}

/// A server with its disk, which learns when a sync is complete.
#[derive(Debug)]
pub struct WithDisk<S>(S, Disk);

impl<S: KeyValueServer> Machine for WithDisk<S> {
    type Note = ();

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<()>) {
        if let Input::IoDone(token) = input {
            self.1.on_io_done(token);
        }
        self.0.handle(now, input, out);
    }

    fn deadline(&self) -> Option<u64> {
        self.0.deadline()
    }
}

/// The system of such servers.
#[derive(Debug)]
pub struct KeyValueSystem<S> {
    server_count: u16,
    disks: BTreeMap<ProcessId, Disk>,
    leads: BTreeMap<ProcessId, bool>,
    recorder: Recorder,
    server: PhantomData<fn() -> S>,
}

impl<S: KeyValueServer> KeyValueSystem<S> {
    /// The system of a run.
    pub fn new(config: &RunConfig) -> Self {
        let (disks, leads, recorder, server) = Default::default();
        Self { server_count: config.servers, disks, leads, recorder, server }
    }

    /// A minute with five clients under crashes, power failures, network partitions, and lost, duplicated and reordered
    /// messages. Change its `config` for anything else.
    pub fn experiment(server_count: u16) -> Experiment<Self> {
        let faults: Vec<FaultSpec> = vec![
            FaultSpec::Crash {
                interval: 5 * SECOND,
                downtime: SECOND,
                target: Target::Any,
                storm: 0,
            },
            FaultSpec::PowerLoss { interval: 8 * SECOND, downtime: SECOND / 10 },
            FaultSpec::Partition {
                interval: 8 * SECOND,
                duration: 2 * SECOND,
                shapes: vec![Shape::Random],
            },
            FaultSpec::Loss { rate: 5_000 },
            FaultSpec::Duplicate { rate: 10_000, delay_max: SECOND / 10 },
            FaultSpec::Reorder { rate: 50_000, delay_max: SECOND / 20 },
        ];
        let mut config = RunConfig { faults, ..RunConfig::new(server_count, 5) };
        // A connection would neither duplicate nor reorder.
        config.network.transport = Transport::Datagrams;
        Experiment { config, system: Self::new }
    }
}

impl<S: KeyValueServer> System for KeyValueSystem<S> {
    type Note = ();
    type Server = WithDisk<S>;
    type Client = RecordingClient<()>;

    fn boot(&mut self, boot: Boot) -> Result<WithDisk<S>, String> {
        let disk: Disk = self.disks.entry(boot.process).or_default().clone();
        Ok(WithDisk(S::boot(boot, self.server_count, disk.clone())?, disk))
    }

    fn client(&mut self, boot: Boot) -> RecordingClient<()> {
        RecordingClient::new(boot, self.server_count, self.recorder.clone())
    }

    fn crash(
        &mut self,
        process: ProcessId,
        server: &mut WithDisk<S>,
        _: &[IoToken],
        rng: &mut Rng,
    ) {
        self.leads.remove(&process);
        server.1.crash(rng);
    }

    fn after_server_step(
        &mut self,
        step: Step,
        server: &WithDisk<S>,
        _: &mut Vec<()>,
    ) -> Result<(), Violation> {
        self.leads.insert(step.process, server.0.is_leader());
        Ok(())
    }

    fn leaders(&self) -> Vec<ProcessId> {
        self.leads.iter().filter(|(_, leads)| **leads).map(|(server, _)| *server).collect()
    }

    fn converged(&self, world: &World<'_, Self>) -> Result<(), String> {
        let waiting = world.clients().find(|(_, client)| !client.is_done());
        waiting
            .map_or(Ok(()), |(client, _)| Err(format!("{client} still waits for its last reads")))
    }

    fn finish(&mut self, _: &World<'_, Self>) -> Vec<Check> {
        const NAME: &str = "linearizability";
        let report: Report = kv_check::check(&self.recorder.history());
        vec![match report.verdict {
            Verdict::Holds => Check::pass(NAME, format!("{} operations", report.operations.ok)),
            Verdict::Violated => Check::fail(NAME, report.to_string()),
            Verdict::Unknown => Check::invalid(NAME, report.to_string()),
        }]
    }

    fn operations(&self) -> Operations {
        self.recorder.operations()
    }

    fn write_history(&self, out: &mut dyn io::Write) -> io::Result<()> {
        kv_check::write_to(&self.recorder.history(), out)
    }

    fn describe(from: ProcessId, _to: ProcessId, bytes: &[u8]) -> String {
        match str::from_utf8(bytes) {
            Ok(text) if !text.contains(char::is_control) => format!("from {from}: {text}"),
            _ => format!("from {from}: {}", bytes.escape_ascii()),
        }
    }
}
