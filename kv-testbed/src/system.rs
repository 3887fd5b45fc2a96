//! The interface of a simulated protocol.
//!
//! The engine steps processes, moves messages and injects faults; it does not know their purpose. A
//! [`System`] makes the processes, keeps the data that survive their crashes (the disks), and
//! judges their behaviour: after each step, at the end of the run, and when all faults are healed
//! and they must have converged.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::MutexGuard;
use std::time::Duration;

use super::check::Check;
use super::conditions::{Conditions, Operation};
use super::connection::Patience;
use super::fault::{FaultEvent, FaultKind};
use super::health::Health;
use super::machine::{IoToken, Machine};
use super::measures::Measures;
use super::picture::{Caption, Part};
use super::process::ProcessId;
use super::rng::Rng;

thread_local! {
    /// The faults that have reached the default of a method, with its name. They had no effect, so they do not count.
    pub(crate) static UNIMPLEMENTED: RefCell<BTreeMap<FaultKind, &'static str>> =
        const { RefCell::new(BTreeMap::new()) };
}

fn note_unimplemented(kind: FaultKind, method: &'static str) {
    UNIMPLEMENTED.with_borrow_mut(|methods| methods.insert(kind, method));
}

/// A protocol under simulation.
pub trait System: Send + Sized + 'static {
    /// Message of machines to [`System::after_server_step`] and [`System::after_client_step`].
    type Note: Send + 'static;
    /// A server.
    type Server: Machine<Note = Self::Note>;
    /// A client.
    type Client: Machine<Note = Self::Note>;

    /// Names of the *marks*, or failpoints: points in the protocol at which a fault can strike, and which sweeps count.
    const MARKS: &'static [&'static str] = &[];

    /// How many of the first marks a [`Triggered`](crate::Triggered) fault chooses from if it names none. The choice
    /// draws a random number for each, so a system that adds marks keeps its recorded seeds by fixing this number.
    const DEFAULT_MARK_COUNT: usize = Self::MARKS.len();

    /// The marks that were reached since the last call, a bit for each of the first 64.
    fn take_marks(&mut self) -> u64 {
        0
    }

    /// The same for any number of marks: adds their numbers in ascending order. Called after each step.
    fn take_reached(&mut self, reached: &mut Vec<usize>) {
        let marks: u64 = self.take_marks();
        reached.extend((0..64 - marks.leading_zeros() as usize).filter(|it| marks >> it & 1 == 1));
    }

    /// Called once before anything else, for checks that depend on the capacity limits or the timeline.
    fn prepare(&mut self, _conditions: &Conditions) {}

    /// The time that this run gets to converge in addition to [`RunConfig::liveness`](crate::RunConfig::liveness).
    fn convergence_allowance(&self) -> u64 {
        0
    }

    /// Has an operator begin something, for a step of the timeline. Returns false if that is not possible now.
    fn operate(&mut self, _operation: Operation, _server: ProcessId) -> bool {
        false
    }

    /// Returns true if the system promises to survive the loss of this server's disk now.
    fn may_wipe(&self, _server: ProcessId) -> bool {
        false
    }

    /// Empties the disk of a server that is down.
    fn wipe(&mut self, _server: ProcessId) {}

    /// Sets the nanoseconds by which a server's wall clock is ahead.
    fn set_wall_clock_error(&mut self, _server: ProcessId, _error: i64) {}

    /// If clients run [tasks](crate::tasks): the time since 1970 that their wall clock shows at the start, in 2023 or
    /// later. Such a run is slower, because the engine lets madsim work between any two events.
    fn task_epoch(&self) -> Option<Duration> {
        None
    }

    /// Starts a life of a server, from whatever its disk holds. An error is a failed check named
    /// `recovery`.
    fn boot(&mut self, boot: Boot) -> Result<Self::Server, String>;

    /// Makes a client.
    fn client(&mut self, boot: Boot) -> Self::Client;

    /// A server crashes. Its machine is dropped right after this call. `in_flight` names the
    /// storage operations whose time was not over, in order: each may have been carried out in
    /// part. Here unsynced data is lost.
    fn crash(
        &mut self,
        _server: ProcessId,
        _machine: &mut Self::Server,
        _in_flight: &[IoToken],
        _rng: &mut Rng,
    ) {
    }

    /// Patience of the processes with connections that deliver nothing. Asked once.
    fn patience(&self) -> Patience {
        Patience::default()
    }

    /// Fails the sync on which the operations `in_flight` wait, and ends the process. Its machine
    /// is dropped right after this call. Its writes stay in the page cache, durable or not.
    fn fail_sync(
        &mut self,
        server: ProcessId,
        machine: &mut Self::Server,
        in_flight: &[IoToken],
        rng: &mut Rng,
    ) {
        self.crash(server, machine, in_flight, rng);
    }

    /// Called after each step of a server. All notes must be taken out of `notes`; the rest is
    /// dropped.
    fn after_server_step(
        &mut self,
        step: Step,
        machine: &Self::Server,
        notes: &mut Vec<Self::Note>,
    ) -> Result<(), Violation>;

    /// A client took a step.
    fn after_client_step(
        &mut self,
        _step: Step,
        _machine: &Self::Client,
        _notes: &mut Vec<Self::Note>,
    ) -> Result<(), Violation> {
        Ok(())
    }

    /// Called when a fault begins, strikes again or ends. `lasting` is the number of faults that
    /// last after that, without those that strike single messages. The healing at the end of the
    /// safety phase is not reported.
    fn on_fault(&mut self, _now: u64, _fault: &FaultEvent, _lasting: u32) {}

    /// Called between two steps, about every [`Health::INTERVAL`] in both phases, for checks that bound the time which
    /// something takes while the faults allow it. It cannot change the run.
    fn inspect(&mut self, _world: &World<'_, Self>, _health: &Health) {}

    /// Changes durable bits on a server's disk, whether the server is up or down. Returns their
    /// place; none if the disk is still empty.
    fn rot(&mut self, _server: ProcessId, _rng: &mut Rng) -> Option<String> {
        note_unimplemented(FaultKind::BitRot, "rot");
        None
    }

    /// Fills a server's disk, or makes room on it. May repeat the current state.
    fn set_full(&mut self, _server: ProcessId, _is_full: bool, _rng: &mut Rng) {
        note_unimplemented(FaultKind::DiskFull, "set_full");
    }

    /// Makes a server apply something else than its log holds, at the next opportunity.
    fn misapply(&mut self, _machine: &mut Self::Server) {
        note_unimplemented(FaultKind::Misapply, "misapply");
    }

    /// Takes a copy of a server's disk.
    fn copy_disk(&mut self, _server: ProcessId) {}

    /// Puts the last copy on the disk of a server that is down.
    fn restore_disk(&mut self, _server: ProcessId) {
        note_unimplemented(FaultKind::Copy, "restore_disk");
    }

    /// Makes the next [`System::boot`] of a server start one of an unrelated cluster, which leaves the disk alone.
    fn prepare_foreign(&mut self, _server: ProcessId) {
        note_unimplemented(FaultKind::ForeignCluster, "prepare_foreign");
    }

    /// Called when a server's disk becomes slow, or normal again. The engine accounts for the time;
    /// checks may need to know. The healing at the end of the safety phase is not reported.
    fn set_slow(&mut self, _now: u64, _server: ProcessId, _is_slow: bool) {}

    /// Number of strikes of a kind of fault, where only the system can count them.
    fn fault_count(&self, _kind: FaultKind) -> Option<u64> {
        None
    }

    /// The servers that lead something at the moment: some faults aim at them.
    fn leaders(&self) -> Vec<ProcessId>;

    /// The current leader of a replication group, for the roles in a timeline.
    fn leader_of(&self, _group: u32) -> Option<ProcessId> {
        self.leaders().first().copied()
    }

    /// Returns true if a server is a voting replica of a group.
    fn is_voter(&self, server: ProcessId, _group: u32) -> bool {
        self.is_member(server)
    }

    /// Returns true if the others count on the server: crashes and pauses leave a majority of
    /// those.
    fn is_member(&self, _server: ProcessId) -> bool {
        true
    }

    /// Checks in the liveness phase that everything is in order without faults. The error names the
    /// missing part.
    fn converged(&self, world: &World<'_, Self>) -> Result<(), String>;

    /// Judges the whole run. Called once, after the last step, outside of simulated time.
    fn finish(&mut self, _world: &World<'_, Self>) -> Vec<Check> {
        Vec::new()
    }

    /// Counts of the clients' operations so far, by result.
    fn operations(&self) -> Operations;

    /// Returns true if a server must be restarted when the faults end, for example to complete an upgrade.
    fn must_restart(&self, _server: ProcessId) -> bool {
        false
    }

    /// Text to append to the message of a failed check, which explains names in it.
    fn legend(&self, _message: &str) -> String {
        String::new()
    }

    /// Measurements beside the verdicts. Asked for once, after the last step.
    fn measures(&self) -> Measures {
        Measures::default()
    }

    /// Called before the run if [`System::write_history`] will write to this file, so that other runs need not record.
    fn record_history(&mut self, _file: &Path) {}

    /// Writes the history of the clients' operations.
    fn write_history(&self, _out: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }

    /// A message in words, for the text trace.
    fn describe(from: ProcessId, _to: ProcessId, bytes: &[u8]) -> String {
        format!("from {from}, {} bytes", bytes.len())
    }

    /// A message in the picture.
    fn caption(from: ProcessId, to: ProcessId, bytes: &[u8]) -> Caption {
        Caption { words: Self::describe(from, to, bytes), deeds: Vec::new() }
    }

    /// The state of a server in the picture. Asked after each of its steps, if the run is filmed.
    fn portrait(_server: &Self::Server) -> Vec<Part> {
        Vec::new()
    }
}

/// The start of one life of a process.
#[derive(Clone, Copy, Debug)]
pub struct Boot {
    /// The process.
    pub process: ProcessId,
    /// Number of earlier lives of the process.
    pub restart_count: u32,
    /// Seeds the random generators of this life.
    pub seed: u64,
    /// The process's own clock.
    pub now: u64,
}

/// One step of a process.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// The process.
    pub process: ProcessId,
    /// True time, in nanoseconds since the start of the run.
    pub now: u64,
}

/// Something that must never be so. The run ends at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the check that found it.
    pub check: &'static str,
    /// The observation, and the expectation.
    pub detail: String,
}

/// Counts of the clients' operations by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Operations {
    /// Acknowledged.
    pub ok: u64,
    /// Ended without effect.
    pub failed: u64,
    /// Ended with an unknown effect.
    pub unknown: u64,
}

/// All processes, between two steps.
pub struct World<'a, S: System> {
    pub(crate) now: u64,
    pub(crate) is_complete: bool,
    pub(crate) servers: Vec<MutexGuard<'a, Option<S::Server>>>,
    pub(crate) clients: Vec<&'a S::Client>,
}

impl<S: System> World<'_, S> {
    /// True time, in nanoseconds since the start of the run.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Returns true if the run came to its end. One that a violation ended early leaves replicas
    /// that had no time to catch up.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Every server; none for one that is down.
    pub fn servers(&self) -> impl Iterator<Item = (ProcessId, Option<&S::Server>)> {
        self.servers
            .iter()
            .enumerate()
            .map(|(index, slot)| (ProcessId::Server(index as u16), slot.as_ref()))
    }

    /// Every client.
    pub fn clients(&self) -> impl Iterator<Item = (ProcessId, &S::Client)> {
        self.clients
            .iter()
            .enumerate()
            .map(|(index, client)| (ProcessId::Client(index as u16), *client))
    }
}

impl<S: System> fmt::Debug for World<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("World").field("now", &self.now).finish_non_exhaustive()
    }
}
