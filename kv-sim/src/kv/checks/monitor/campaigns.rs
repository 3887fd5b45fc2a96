//! The times at which one node asks for votes: soon if the process of its leader has ended, and else seldom.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_core::tables::SortedMap;
use kv_types::id::{NodeId, ShardId};
use kv_types::time::Instant;
use kv_types::wire::{PeerMessage, RaftMessage, VoteKind};

use super::rule::Verdict;
use crate::engine::FaultKind;
use crate::scenario::Scenario;

/// The campaigns that may follow each other quickly, while a node hears nothing.
const HASTY_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct Campaigns {
    election_min: Duration,
    /// The time for a campaign after the end of a leader; none if a lease or a bad disk may delay it.
    haste: Option<Duration>,
    /// The last arrival from another node.
    heard_at: Instant,
    /// The moments since then at which it has asked for pre-votes. Questions that waited for the disk leave together.
    asked: SortedMap<(ShardId, NodeId), BTreeSet<Instant>>,
    /// The groups whose leaders have ended, each with its leader and the time of that.
    orphans: SortedMap<ShardId, (NodeId, Instant)>,
}

impl Campaigns {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let cluster = &scenario.cluster;
        let is_plain: bool = scenario.faults.iter().all(|it| it.kind() == FaultKind::Crash)
            && cluster.lease_drift.is_none();
        Self {
            election_min: Duration::from_nanos(cluster.election_min),
            haste: is_plain.then(|| {
                Duration::from_nanos(
                    2 * cluster.heartbeat + cluster.gather + scenario.disk.sync.max,
                )
            }),
            heard_at: Instant::ZERO,
            asked: SortedMap::new(),
            orphans: SortedMap::new(),
        }
    }

    pub(super) fn on_start(&mut self) {
        self.asked.clear();
        self.orphans.clear();
    }

    /// A connection has changed. If it has ended, the node has followed its peer in these groups.
    pub(super) fn on_link(
        &mut self,
        now: Instant,
        peer: NodeId,
        followed: impl Iterator<Item = ShardId>,
    ) {
        self.heard_at = now;
        self.asked.clear();
        self.orphans
            .extend(followed.filter(|_| self.haste.is_some()).map(|shard| (shard, (peer, now))));
    }

    pub(super) fn on_received(&mut self, now: Instant, from: NodeId, message: &PeerMessage) {
        self.heard_at = now;
        self.asked.clear();
        self.orphans.retain(|_, (leader, _)| *leader != from);
        match message {
            // Another node is quicker.
            PeerMessage::Raft {
                shard,
                message:
                    RaftMessage::Append { .. }
                    | RaftMessage::Vote { kind: VoteKind::Election | VoteKind::Transfer, .. },
            } => _ = self.orphans.remove(shard),
            PeerMessage::Confirm { leads: Some(leads), .. } => {
                leads.iter().for_each(|lead| _ = self.orphans.remove(&lead.shard))
            }
            _ => {}
        }
    }

    pub(super) fn on_sent(&mut self, now: Instant, to: NodeId, message: &PeerMessage) -> Verdict {
        if let PeerMessage::Raft { shard, message: RaftMessage::Vote { kind, .. } } = message {
            self.orphans.remove(shard);
            let moments: &mut BTreeSet<Instant> = self.asked.entry((*shard, to)).or_default();
            moments.extend((*kind == VoteKind::Pre).then_some(now));
            let count: u32 = moments.len() as u32;
            let silence: Duration = now.saturating_since(self.heard_at);
            require!(
                Campaigns,
                self.election_min * count.saturating_sub(HASTY_MAX + 1) <= silence,
                "asks {count} times in {silence:?} for votes in {shard}"
            );
        }
        let late = self
            .orphans
            .iter()
            .find(|(_, (_, since))| self.haste.is_some_and(|haste| now > *since + haste));
        require!(
            Campaigns,
            late.is_none(),
            "does not start an election although its leader has exited: {late:?}"
        );
        Ok(())
    }
}
