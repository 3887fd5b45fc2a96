//! The removal of tombstones, expired values and strays, one small entry at a time.

use core::mem;

use super::log::Purpose;
use crate::id::{KeyspaceId, Timestamp};
use crate::machine::{LocalCommand, LocalOutcome};
use crate::node::Node;

/// The state of the upkeep.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    /// True while an entry is on its way.
    is_busy: bool,
    /// True if a pass or a ring has come since the last walk over the strays began.
    pub(super) may_drop: bool,
    /// The place at which that walk goes on.
    drop_from: Option<(KeyspaceId, u64)>,
}

impl Node {
    pub(super) fn keep_up(&mut self) {
        let now_ms = if self.eventual.time.is_sure { self.time_ms() } else { 0 };
        let (epoch, it) = (self.eventual.epoch(), &mut self.eventual);
        let (upkeep @ Upkeep { is_busy: false, .. }, stored) = (&mut it.upkeep, &it.stored) else {
            return;
        };
        let from = upkeep
            .drop_from
            .take()
            .or_else(|| mem::take(&mut upkeep.may_drop).then_some((KeyspaceId::DEFAULT, 0)));
        let command = if let Some(from) = from.filter(|_| stored.stray_count > 0) {
            let passes = it
                .peers
                .iter()
                .filter_map(|(node, peer)| Some((*node, Timestamp(peer.passed?.index.0))));
            LocalCommand::Drop { epoch, passes: passes.collect(), from }
        } else if stored.due_ms.is_some_and(|due| due < now_ms)
            || stored.due_round.is_some_and(|due| due < stored.progress.horizon)
        {
            LocalCommand::Tidy(now_ms)
        } else {
            return;
        };
        upkeep.is_busy = true;
        it.propose(command, Purpose::Upkeep);
    }

    pub(super) fn on_kept_up(&mut self, outcome: Option<&LocalOutcome>) {
        self.eventual.upkeep.is_busy = false;
        if let Some(LocalOutcome::Dropped(next)) = outcome {
            self.eventual.upkeep.drop_from = *next;
        }
        self.keep_up();
    }
}
