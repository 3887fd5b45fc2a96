//! The choice between leaders that stay together and leaders that are spread.
//!
//! Leaders at one node share their appends, frames and timestamps, and so need a third less processor time. But that
//! node has one thread for all of them. So its load decides, and it is the leader of the meta group:
//!
//! - The leaders spread when its thread has been the limit for some seconds, and most other machines have a processor
//!   to spare.
//! - They gather again when the threads of *all* nodes together have long had much less to do than that limit. One node
//!   can do this work alone, so a steady load never makes them swing.
//!
//! The choice is only a time until which the leaders stay spread. All nodes are told it, so a new meta leader goes on
//! from there, and nothing is stored.

use core::mem;
use core::time::Duration;

use kv_types::id::NodeId;
use kv_types::time::Instant;
use kv_types::wire::{LeadersMessage, Load, PeerMessage};

use super::handover;
use crate::node::shared::Core;
use crate::tables::SortedMap;

/// The load from which a thread is the limit, and the number of seconds in a row that show it.
const LIMIT_PERCENT: u8 = 80;
const LIMIT_COUNT: u32 = 3;
/// The sum of all loads from which leaders that are spread stay so.
const SPREAD_PERCENT: u32 = 50;
/// The time for which they stay so without a reason, in pauses of leaders. Each handover aborts transactions, so bursts
/// that come every few minutes must not move anything.
const SPREAD_PAUSES: u32 = 36;

/// The loads as a node knows them.
#[derive(Debug, Default)]
pub(crate) struct Spreading {
    own: Load,
    /// The number of own loads in a row that were at the limit.
    limit_count: u32,
    /// The answers to the last question.
    reports: SortedMap<NodeId, Load>,
    spread_until: Instant,
}

impl Spreading {
    pub(super) fn is_spread(&self, now: Instant) -> bool {
        now < self.spread_until
    }

    /// Takes the own load. The meta leader then decides, and asks for the others' if they may matter.
    pub(crate) fn on_load(&mut self, core: &mut Core, own: Load) {
        let is_limit: bool = own.executor_percent >= LIMIT_PERCENT;
        self.own = own;
        self.limit_count = if is_limit { self.limit_count.saturating_add(1) } else { 0 };
        let reports: SortedMap<NodeId, Load> = mem::take(&mut self.reports);
        if !core.is_meta_leader() {
            return;
        }
        let has_reason: bool = if self.is_spread(core.now) && !planted!(SpreadJudgedAlone) {
            let all = reports.values().chain([&own]);
            all.map(|load| u32::from(load.executor_percent)).sum::<u32>() >= SPREAD_PERCENT
        } else {
            let spare_count: usize = reports.values().filter(|it| it.has_spare_processor).count();
            self.limit_count >= LIMIT_COUNT && 2 * spare_count > reports.len()
        };
        if has_reason {
            self.spread_until = core.now + core.config.leader_pause * SPREAD_PAUSES;
        }
        if is_limit || self.is_spread(core.now) {
            let spread_ms = self.spread_until.saturating_since(core.now).as_millis() as u64;
            for peer in core.links.keys() {
                core.outbox.send(*peer, PeerMessage::Leaders(LeadersMessage::Ask { spread_ms }));
            }
        }
    }

    pub(crate) fn on_message(&mut self, core: &mut Core, from: NodeId, message: LeadersMessage) {
        match message {
            LeadersMessage::Ask { spread_ms } => {
                let longest: Duration = core.config.leader_pause * SPREAD_PAUSES;
                if !planted!(SpreadNotTold) {
                    let until: Instant = core.now + Duration::from_millis(spread_ms).min(longest);
                    self.spread_until = self.spread_until.max(until);
                }
                core.outbox.send(from, PeerMessage::Leaders(LeadersMessage::Report(self.own)));
            }
            LeadersMessage::Report(load) => _ = self.reports.insert(from, load),
            LeadersMessage::Chosen(shard) => handover::keep(core, shard),
        }
    }
}
