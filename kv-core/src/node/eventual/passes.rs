//! Anti-entropy. After a pass, a home has everything of its ranges that this node had at the beginning.
//!
//! The pass goes down the tree of hashes, depth first, wherever the home's hash differs, and pushes the
//! cells that it finds there. It only pushes: the home's own pass brings what this node lacks.

use core::mem;

use kv_types::eventual::{Body, Refused};
use kv_types::id::NodeId;
use kv_types::machine::LocalQuery;
use kv_types::read::LocalAnswer;

use super::Eventual;
use super::log::Purpose;
use super::peer::{Begun, Errand, Pass};
use crate::node::shared::Core;

/// The rest after a pass as a multiple of its duration, and its limit as a multiple of the least pause.
const REST_FACTOR: u32 = 4;
const REST_PAUSES_MAX: u32 = 8;
/// The most probes in one question.
const PROBES_MAX: usize = 512;
/// The unwanted cells in a row after which a pass may give way, and how often in a row it may.
const MISSES_MAX: usize = 2 * PROBES_MAX;
const YIELDS_MAX: u32 = 8;

impl Eventual {
    pub(super) fn begin_pass(&mut self, core: &mut Core, node: NodeId) {
        let (number, now) = (self.next_message(core), core.now);
        let epoch = self.epoch();
        let Some(peer) = self.peers.get_mut(&node).filter(|peer| peer.pass.is_none()) else {
            return;
        };
        // Hints go first, because they need no search.
        let is_due = peer.pass_at <= now && !peer.is_handing_over;
        if is_due && peer.is_reachable(now) && peer.beacon(epoch).is_some() {
            let begun =
                Begun { round: self.stored.progress.round, index: self.log.applied, at: now };
            peer.pass = Some(Pass { number, begun, ..Pass::default() });
            mark!(ComparisonBegun);
            self.read_local(core, LocalQuery::Roots(node), Purpose::Pass(node, number));
        }
    }

    fn pass(&mut self, node: NodeId, number: u64) -> Option<&mut Pass> {
        self.peers.get_mut(&node)?.pass.as_mut().filter(|pass| pass.number == number)
    }

    pub(super) fn on_pass_read(
        &mut self,
        core: &mut Core,
        node: NodeId,
        number: u64,
        answer: LocalAnswer,
    ) {
        let Some(pass) = self.pass(node, number) else { return };
        if let LocalAnswer::Cells(cells) = answer {
            pass.keys.retain(|key| !cells.cells.contains_key(key));
            pass.miss_count = 0;
            self.ask_host(core, node, Body::Push(cells), Errand::Pass(number));
        } else if let LocalAnswer::Probes(probes, spans) = answer {
            (pass.probes, pass.spans) = (probes, spans);
            self.continue_pass(core, node, number);
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "any other answer ends the pass")]
    pub(super) fn on_pass_answer(
        &mut self,
        core: &mut Core,
        node: NodeId,
        number: u64,
        answer: Body,
    ) {
        let Some(pass) = self.pass(node, number) else { return };
        match answer {
            Body::Stored(Refused::Keys(keys)) => pass.has_gap |= !keys.is_empty(),
            Body::Compared(verdicts) if (1..=pass.probes.len()).contains(&verdicts.len()) => {
                pass.miss_count +=
                    pass.probes[..verdicts.len()].iter().filter(|(_, key)| key.is_some()).count();
                for ((probe, key), _) in
                    pass.probes.drain(..verdicts.len()).zip(verdicts).filter(|it| it.1)
                {
                    pass.spans.extend(key.is_none().then_some(probe.span));
                    pass.keys.extend(key);
                }
            }
            _ => return self.end_pass(core, node, false),
        }
        // While this node catches up, its hashes differ by what it lacks, and the search finds nothing.
        let (is_vain, begun_at) = (pass.miss_count >= MISSES_MAX, pass.begun.at);
        if is_vain
            && self.flooded_at >= begun_at
            && let Some(peer) = self.peers.get_mut(&node).filter(|it| it.yield_count < YIELDS_MAX)
        {
            peer.yield_count += 1;
            return self.end_pass(core, node, false);
        }
        self.continue_pass(core, node, number);
    }

    fn continue_pass(&mut self, core: &mut Core, node: NodeId, number: u64) {
        let Some(pass) = self.pass(node, number) else { return };
        let query = if !pass.keys.is_empty() {
            LocalQuery::Cells(pass.keys.iter().cloned().collect())
        } else if !pass.probes.is_empty() {
            let probes = pass.probes.iter().take(PROBES_MAX).map(|(probe, _)| *probe).collect();
            return self.ask_host(core, node, Body::Compare(probes), Errand::Pass(number));
        } else if !pass.spans.is_empty() {
            LocalQuery::Expand(mem::take(&mut pass.spans))
        } else {
            return self.end_pass(core, node, true);
        };
        self.read_local(core, query, Purpose::Pass(node, number));
    }

    pub(super) fn end_pass(&mut self, core: &mut Core, node: NodeId, is_through: bool) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let Some(Pass { begun, has_gap, .. }) = peer.pass.take() else { return };
        let (pause, taken) = (core.config.compare_pause, core.now.saturating_since(begun.at));
        peer.pass_at = core.now + (taken * REST_FACTOR).clamp(pause, pause * REST_PAUSES_MAX);
        if is_through {
            (peer.has_filled, peer.yield_count) = (true, 0);
        }
        if is_through && !has_gap {
            (peer.passed, self.upkeep.may_drop) = (Some(begun), true);
        }
    }
}
