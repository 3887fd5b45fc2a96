//! A client or an operator, as the checks see it.

use crate::engine::{Input, Machine, Outbox};
use crate::kv::note::Note;

/// A process that is no server.
pub trait Caller: Machine<Note = Note> {
    /// Returns true if the liveness phase has shown everything that it should.
    fn is_done(&self) -> bool;

    /// What keeps it from being done.
    fn waits_for(&self) -> &'static str {
        "its last calls"
    }

    /// Returns true if a request was refused for good in the liveness phase.
    fn was_refused(&self) -> bool {
        false
    }

    /// Makes the client report each of its calls for the history file.
    fn enable_journal(&mut self) {}
}

impl Machine for Box<dyn Caller> {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        (**self).handle(now, input, out);
    }

    fn deadline(&self) -> Option<u64> {
        (**self).deadline()
    }

    fn part_of(&self) -> Option<u16> {
        (**self).part_of()
    }
}
