//! The removal of tombstones, expired values and strays, and the corrections after a loss of rows, one small entry at a
//! time.

use core::mem;

use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::machine::{LocalCommand, LocalOutcome, RefillStep};

use super::log::Purpose;
use super::{Eventual, Upkeep};
use crate::node::shared::Core;

impl Eventual {
    pub(super) fn keep_up(&mut self, core: &mut Core) {
        let now_ms = if self.time.is_sure { self.time_ms(core) } else { 0 };
        let epoch = self.epoch();
        let (upkeep @ Upkeep { is_busy: false, .. }, stored) = (&mut self.upkeep, &self.stored)
        else {
            return;
        };
        let from = upkeep
            .drop_from
            .take()
            .or_else(|| mem::take(&mut upkeep.may_drop).then_some((KeyspaceId::DEFAULT, 0)));
        let command = if let Some(step) = stored.refill {
            upkeep.drop_from = from;
            match step {
                RefillStep::Begin(loss_count) => LocalCommand::BeginRefill(loss_count),
                RefillStep::Continue => LocalCommand::Refill,
            }
        } else if let Some(from) = from.filter(|_| stored.stray_count > 0) {
            let passes = self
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
        self.propose(command, Purpose::Upkeep);
    }

    pub(super) fn on_kept_up(&mut self, core: &mut Core, outcome: Option<&LocalOutcome>) {
        self.upkeep.is_busy = false;
        if let Some(LocalOutcome::Dropped(next)) = outcome {
            self.upkeep.drop_from = *next;
        }
        self.keep_up(core);
    }
}
