//! The decisions of one leader that depend on how far its followers are: to release the log, and to promote a learner.
//!
//! A log that is released too early only costs a snapshot, and a learner that votes too early only stalls writes while
//! another voter is away. No result shows either.

use std::collections::VecDeque;
use std::time::Duration;

use kv_core::node::{Node, ShardStatus};
use kv_core::raft::Role;
use kv_core::tables::SortedMap;
use kv_types::id::{LogIndex, NodeId, ShardId, Term};
use kv_types::machine::configuration_in;
use kv_types::storage::{GroupWrite, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{PeerMessage, RaftMessage};

use super::rule::{ByShard, Verdict};
use crate::engine::FaultKind;
use crate::kv::cluster::disks::SLACK_BYTES;
use crate::scenario::Scenario;

/// The most entries that a learner may lack when it becomes a voter.
const LAG_MAX: u64 = 1_024;

#[derive(Debug)]
pub(super) struct Followers {
    /// A follower that has acknowledged within this time is responsive; none if disks can fill up or lose entries.
    patience: Option<Duration>,
    groups: ByShard<Group>,
}

#[derive(Debug, Default)]
struct Group {
    /// The last term that the node has led, and each follower's highest acknowledgement in it, with the last time.
    term: Term,
    acknowledged: SortedMap<NodeId, (LogIndex, Instant)>,
    /// The index and size of the entries that this process has written and not released.
    sizes: VecDeque<(LogIndex, usize)>,
    /// The last entry that has begun a change of the voters.
    joint: LogIndex,
}

impl Followers {
    pub(super) fn new(scenario: &Scenario) -> Self {
        use FaultKind::{BitRot, Copy, DiskFull, Misapply};
        let mut kinds = scenario.faults.iter().map(|fault| fault.kind());
        let has_bad_disks: bool =
            kinds.any(|kind| matches!(kind, BitRot | Copy | DiskFull | Misapply));
        let patience = Duration::from_nanos(scenario.cluster.election_min);
        Self { patience: (!has_bad_disks).then_some(patience), groups: ByShard::default() }
    }

    pub(super) fn on_start(&mut self) {
        self.groups = ByShard::default();
    }

    pub(super) fn on_elected(&mut self, shard: ShardId, term: Term) {
        let group: &mut Group = self.groups.of(shard);
        group.term = term;
        group.acknowledged.clear();
    }

    pub(super) fn on_received(&mut self, now: Instant, from: NodeId, message: &PeerMessage) {
        if let PeerMessage::Raft {
            shard,
            message: RaftMessage::AppendAccepted { term, matched, .. },
        } = *message
            && let group = self.groups.of(shard)
            && group.term == term
        {
            let known: &mut (LogIndex, Instant) = group.acknowledged.entry(from).or_default();
            *known = (known.0.max(matched), now);
        }
    }

    pub(super) fn on_store(
        &mut self,
        (now, node): (Instant, &Node),
        request: &StorageRequest,
    ) -> Verdict {
        match request {
            StorageRequest::Append(append) => {
                let mut writes = append.writes.iter().filter(|write| write.shard != ShardId::LOCAL);
                writes.try_for_each(|write| self.groups.of(write.shard).on_write(write))
            }
            StorageRequest::Release { shard, floor } if *shard != ShardId::LOCAL => {
                self.on_release((now, node), *shard, floor.index)
            }
            _ => Ok(()),
        }
    }

    fn on_release(
        &mut self,
        (now, node): (Instant, &Node),
        shard: ShardId,
        floor: LogIndex,
    ) -> Verdict {
        let Group { term, acknowledged, sizes, joint } = self.groups.of(shard);
        let first: Option<LogIndex> = sizes.front().map(|(index, _)| *index);
        sizes.drain(..sizes.partition_point(|(index, _)| *index <= floor));
        // Earlier entries may have been held by all voters of their time, although a new voter lacks them.
        if floor < *joint {
            return Ok(());
        }
        // An acknowledgement of this very step may have come after the decision.
        let mut behind =
            acknowledged.iter().filter(|(_, (index, at))| *index < floor && *at < now).peekable();
        let (Some(patience), Some(first), Some(_)) = (self.patience, first, behind.peek()) else {
            return Ok(());
        };
        let leads = |it: &ShardStatus| (it.shard, it.term, it.role) == (shard, *term, Role::Leader);
        let Some(status) = node.status().shards.into_iter().find(leads) else { return Ok(()) };
        let has_all_sizes: bool = sizes.len() as u64 == status.last.index.0 - floor.0;
        let bytes: usize = sizes.iter().map(|(_, bytes)| bytes).sum();
        // A follower that needs a snapshot anyway has no use for the log.
        let needs_log = |(follower, (index, _)): &(&NodeId, &(LogIndex, Instant))| {
            index.next() >= first && status.configuration.is_voter(**follower)
        };
        for (follower, (index, at)) in behind.filter(needs_log) {
            let what =
                format!("releases the log of {shard} up to {floor}, and {follower} is at {index}");
            require!(Retention, now > *at + patience, "{what} and responsive");
            require!(
                Retention,
                bytes >= SLACK_BYTES || !has_all_sizes,
                "{what}, but only {bytes} bytes remain"
            );
        }
        Ok(())
    }
}

impl Group {
    fn on_write(&mut self, GroupWrite { shard, entries, .. }: &GroupWrite) -> Verdict {
        for entry in entries {
            while self.sizes.back().is_some_and(|(index, _)| *index >= entry.id.index) {
                self.sizes.pop_back();
            }
            self.sizes.push_back((entry.id.index, entry.payload.len()));
            let Some(joint) = configuration_in(&entry.payload).filter(|next| next.is_joint())
            else {
                continue;
            };
            self.joint = entry.id.index;
            if entry.id.term != self.term {
                continue;
            }
            for voter in joint.voters.difference(&joint.outgoing) {
                let held: Option<LogIndex> = self.acknowledged.get(voter).map(|(index, _)| *index);
                require!(
                    Membership,
                    held.is_some_and(|held| held.next().0 + LAG_MAX >= entry.id.index.0),
                    "makes {voter} a voter of {shard} by {}, although it has only {held:?}",
                    entry.id
                );
            }
        }
        Ok(())
    }
}
