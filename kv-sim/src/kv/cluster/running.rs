//! A running node whose store can be reopened, as the node requests after damage to its data.
//!
//! The old node and all unfinished work of its store are given up. The data directory is opened
//! again with a report of the damage, and another node continues in the same process: it keeps the
//! clock, and waiting clients are told.

use kv_types::storage::Reopen;
use kv_types::time::Instant;

use crate::engine::{Input, Machine, Outbox};
use crate::kv::cluster::replica::Replica;
use crate::kv::cluster::server::Settings;
use crate::kv::note::Note;

/// A node that runs on a server, with everything needed to reopen its disk.
#[derive(Debug)]
pub(in crate::kv) struct Running {
    settings: Settings,
    /// None only during the reopening.
    replica: Option<Replica>,
}

impl Running {
    pub(in crate::kv) fn new(settings: Settings, replica: Replica) -> Self {
        Self { settings, replica: Some(replica) }
    }

    /// The node, with its disk.
    pub(in crate::kv) fn replica(&self) -> &Replica {
        self.replica.as_ref().expect("a node has a store between two steps")
    }

    /// Makes the node's store apply something else than the log holds, at the next opportunity.
    pub(in crate::kv) fn misapply(&mut self) {
        self.replica.iter_mut().for_each(Replica::misapply);
    }

    /// Carries out the current work of the disk, as far as the disk lets it, because the process is
    /// about to die.
    pub(in crate::kv) fn crash_during_io(&mut self) {
        self.replica.iter_mut().for_each(Replica::crash_during_io);
    }

    fn reopen(&mut self, now: u64, reason: Reopen, out: &mut Outbox<Note>) {
        let old = self.replica.take().expect("a node has a store between two steps");
        let incarnation = old.node().identity().incarnation;
        let rest = old.give_up(reason.damage(), out);
        self.settings.replay_count += u64::from(matches!(reason, Reopen::Replay(_)));
        let opened = self.settings.open(incarnation, Some(reason));
        let opened = opened.expect("a directory that was open can be opened again");
        let replica = self.settings.start(opened, Instant::from_nanos(now), 0);
        let mut replica = replica.expect("who was a member can start");
        replica.go_on_after(rest);
        replica.handle(now, Input::Start, out);
        self.replica = Some(replica);
    }
}

impl Machine for Running {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        let replica = self.replica.as_mut().expect("a node has a store between two steps");
        replica.handle(now, input, out);
        if let Some(damage) = replica.take_damage() {
            self.reopen(now, damage, out);
        }
    }

    fn stop(&mut self, now: u64, out: &mut Outbox<Note>) {
        self.replica.iter_mut().for_each(|replica| replica.stop(now, out));
        self.handle(now, Input::Timer, out);
    }

    fn deadline(&self) -> Option<u64> {
        self.replica().deadline()
    }
}
