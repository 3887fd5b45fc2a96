//! Replicas whose disks are full or slow: they avoid leading, and may not take all entries.
//!
//! Safety does not depend on this module. It keeps one bad disk from holding up a group that has
//! enough good ones. The group does not know disks; the node tells it which ones are bad.
//!
//! # Elections
//!
//! A replica is *reluctant* if its node's disk is full, slow, or being repaired. When its leader is
//! silent, it gives the others a head start of one more election timeout, and votes for any
//! suitable candidate meanwhile. So it leads only if no other replica can. If a replica asks for a
//! vote but lacks entries that this one has, the others may be unable to win: then the head start
//! is over.
//!
//! # Entries
//!
//! A follower whose disk is *scarce* (almost without room) ignores entries that a majority can hold
//! without it. The remaining room then stays for tables and compactions, which free more. The
//! follower treats such an append as lost, so it never acknowledges entries that it does not hold,
//! and the leader offers them again. If they are still not committed by then, a majority needs this
//! replica, and it takes all entries for a while. When the disk has room again, the replica catches
//! up like one that was away.
//!
//! A leader sends one append at a time to a follower with a full disk. If the follower ignores
//! committed entries, the leader waits longer than usual before it offers them again.
//!
//! A follower that is behind is offered its oldest missing entries, which are committed even if newer
//! ones wait for it. The leader then withholds its commit index, so that the follower sees that it is
//! needed. That is safe, because an append that was delayed has an old commit index too.

use alloc::collections::BTreeSet;

use kv_types::id::{LogId, LogIndex, NodeId};
use kv_types::time::Instant;

use super::progress::{PATIENCE_HEARTBEATS, Progress};
use super::{Group, State};

/// Time for which a follower takes all entries once a majority needed it, in longest election
/// timeouts.
const NEEDED_TIMEOUTS: u32 = 2;

/// The number of heartbeats after which committed entries are offered again to a follower with a
/// full disk.
const FULL_PATIENCE_HEARTBEATS: u32 = 10;

/// Knowledge of a group about disks, and the state that follows from it.
#[derive(Debug, Default)]
pub(super) struct Disks {
    /// True if this replica should rather not lead.
    is_reluctant: bool,
    /// True if the others had their head start since the last contact with a leader.
    is_head_start_over: bool,
    /// True if this replica should take no entries that a majority can hold without it.
    is_scarce: bool,
    /// Entries up to here were offered and ignored.
    left: LogIndex,
    /// All entries are taken until then, because a majority needed this replica.
    needed_until: Instant,
    /// Other nodes whose disks are full.
    full: BTreeSet<NodeId>,
}

impl Disks {
    /// Notes contact with a leader.
    pub(super) fn on_leader(&mut self) {
        self.is_head_start_over = false;
    }

    /// Returns whether the disk of `peer` is full.
    pub(super) fn is_full(&self, peer: NodeId) -> bool {
        self.full.contains(&peer)
    }

    /// The number of heartbeats without an answer after which an append to `peer` is taken for
    /// lost.
    pub(super) fn patience(&self, peer: NodeId, progress: &Progress, commit: LogIndex) -> u32 {
        let is_left = self.is_full(peer) && !progress.is_awaited(commit);
        if is_left { FULL_PATIENCE_HEARTBEATS } else { PATIENCE_HEARTBEATS }
    }
}

impl Group {
    /// Sets whether this replica should rather not lead.
    pub fn set_reluctant(&mut self, is_reluctant: bool) {
        self.disks.is_reluctant = is_reluctant;
    }

    /// Sets whether this replica should take no entries that a majority can hold without it.
    pub fn set_scarce(&mut self, is_scarce: bool) {
        self.disks.is_scarce = is_scarce;
    }

    /// Has the unchanged hard state written again, so that the node can time its disk.
    pub(crate) fn rewrite_hard_state(&mut self) {
        // A candidate would have to wait for this write before it counts its own vote.
        self.hard_state_unsaved |= !matches!(self.state, State::Candidate { .. });
    }

    /// Sets the other nodes whose disks are full.
    pub fn set_full_disks(&mut self, full: BTreeSet<NodeId>) {
        self.disks.full = full;
    }

    /// Called when the time to campaign has come. Returns whether the others get a head start:
    /// once, if any other voter has a better disk.
    pub(super) fn gives_head_start(&mut self) -> bool {
        let is_better = |node: NodeId| node != self.config.me && !self.disks.full.contains(&node);
        let gives = self.disks.is_reluctant
            && !self.disks.is_head_start_over
            && self.configuration().all_voters().any(is_better);
        self.disks.is_head_start_over |= gives;
        gives
    }

    /// Ends the head start of the others. Called when there is no leader, and a candidate lacks
    /// entries that this replica has: this may be the only replica that can win.
    pub(super) fn end_head_start(&mut self, now: Instant) {
        if self.disks.is_reluctant && matches!(self.state, State::Follower) && self.may_campaign() {
            self.disks.is_head_start_over = true;
            self.leader = None;
            let heartbeat = self.config.timings.heartbeat;
            let soon = now + self.rng.duration(heartbeat / 2, heartbeat * 3 / 2);
            self.deadline = self.deadline.min(soon);
        }
    }

    /// As follower: returns whether to ignore an append of `count` entries behind `prev`, from a
    /// leader that has committed the entries up to `commit`.
    pub(super) fn leaves(
        &mut self,
        now: Instant,
        prev: LogId,
        count: usize,
        commit: LogIndex,
    ) -> bool {
        let own = self.log.last().index;
        // The numbers come from a peer and may be too large to add.
        let last = LogIndex(prev.index.0.saturating_add(count as u64));
        if !self.disks.is_scarce || now < self.disks.needed_until || count == 0 || last <= own {
            return false;
        }
        let first = LogIndex(prev.index.max(own).0.saturating_add(1));
        // The entries were offered before, and are still not committed.
        if first <= self.disks.left && commit < first {
            let memory = self.config.timings.election_max * NEEDED_TIMEOUTS;
            self.disks.needed_until = now + memory;
            return false;
        }
        self.disks.left = self.disks.left.max(last);
        true
    }
}
