//! The answers of all members to an observer, and the facts that need several of them.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;
use core::time::Duration;

use super::report::{HotLock, PeerContact, Report, SILENCE_MICROS};
use crate::availability;
use crate::cluster::{ClusterMap, Member, ShardEntry};
use crate::group::Role;
use crate::id::{Address, ClusterId, NodeId, ShardId};
use crate::status::{ShardStatus, Status};

/// The answer of one member to an observer.
#[derive(Clone, Debug)]
pub struct Sighting {
    pub(super) node: NodeId,
    pub(super) address: Address,
    /// The answer, or the reason why there is none.
    pub(super) answer: Result<(Status, Box<Report>), String>,
    /// The observer's wall clock at the question and at the answer.
    between: Range<Duration>,
}

impl Sighting {
    /// The time that an observer waits for a member. A longer one would delay the word about the others.
    pub const PATIENCE: Duration = Duration::from_secs(1);

    /// The `answer` from the address of a member, asked for and received `between` two times since 1970.
    pub fn new(
        (cluster, member): (ClusterId, &Member),
        answer: Result<(Status, Box<Report>), String>,
        between: Range<Duration>,
    ) -> Self {
        let answer = answer.and_then(|(status, report)| {
            match (status.cluster, status.incarnation) == (Some(cluster), member.incarnation) {
                true => Ok((status, report)),
                false => Err("a node without its data answers at its address".into()),
            }
        });
        Self { node: member.id, address: member.address.clone(), answer, between }
    }

    /// The least and the most by which the member's clock is ahead of the observer's, in milliseconds.
    fn clock(&self) -> Option<(i128, i128)> {
        let own = i128::from(self.answer.as_ref().ok()?.1.unix_ms?);
        let ahead_of = |time: Duration| own - time.as_millis() as i128;
        Some((ahead_of(self.between.end), ahead_of(self.between.start)))
    }
}

/// The answers of all members.
#[derive(Clone, Debug)]
pub struct Sightings {
    /// The map by which they were asked.
    pub(super) map: ClusterMap,
    /// One sighting of each member, by id.
    pub(super) members: Vec<Sighting>,
}

impl Sightings {
    /// The answers of the members of a map, in any order.
    pub fn new(map: ClusterMap, mut members: Vec<Sighting>) -> Self {
        members.sort_by_key(|member| member.node);
        Self { map, members }
    }

    /// Leaves out the keys, for readers who may not see data.
    pub fn hide_keys(&mut self) {
        self.members.iter_mut().flat_map(|it| &mut it.answer).for_each(|it| it.1.hide_keys());
    }

    pub(super) fn answers(&self) -> impl Iterator<Item = (&Status, &Report)> {
        self.members.iter().flat_map(|it| &it.answer).map(|(status, report)| (status, &**report))
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = &Report> {
        self.answers().map(|(_, report)| report)
    }

    /// All contacts, each with the node that reports it.
    pub(super) fn contacts(&self) -> impl Iterator<Item = (NodeId, &PeerContact)> {
        self.answers().flat_map(|(status, report)| report.peers.iter().map(|it| (status.node, it)))
    }

    /// The members that answer the observer, or that another member hears.
    pub(super) fn running(&self) -> BTreeSet<NodeId> {
        let is_heard = |it: &&PeerContact| it.silent_micros.is_some_and(|it| it < SILENCE_MICROS);
        let heard = self.contacts().map(|(_, contact)| contact).filter(is_heard);
        self.answers().map(|(status, _)| status.node).chain(heard.map(|it| it.node)).collect()
    }

    /// The replicas of a shard on the members that answer.
    pub(super) fn replicas(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, &ShardStatus)> {
        self.answers().filter_map(move |(status, _)| {
            let at = status.shards.binary_search_by_key(&shard, |it| it.shard).ok()?;
            Some((status.node, status.shards.get(at)?))
        })
    }

    /// The leader of the newest term that has one. A follower's word counts if the leader gives none.
    pub(super) fn leader(&self, shard: ShardId) -> Option<NodeId> {
        let is_plausible = |replica: &&ShardStatus| {
            let is_silent = |leader| self.answers().all(|(status, _)| status.node != leader);
            replica.role == Role::Leader || replica.leader.is_some_and(is_silent)
        };
        let replicas = self.replicas(shard).map(|(_, replica)| replica);
        replicas.filter(is_plausible).max_by_key(|replica| replica.term)?.leader
    }

    /// The number of committed entries that each replica has not applied.
    pub(super) fn lags(&self, shard: ShardId) -> impl Iterator<Item = (NodeId, u64)> {
        let committed = self.replicas(shard).map(|(_, it)| it.commit_index.0).max().unwrap_or(0);
        let lag = move |replica: &ShardStatus| committed.saturating_sub(replica.applied_index.0);
        self.replicas(shard).map(move |(node, replica)| (node, lag(replica)))
    }

    /// The number of further failures that a shard survives; none if it has no majority.
    pub(super) fn margin(&self, entry: &ShardEntry, running: &BTreeSet<NodeId>) -> Option<usize> {
        let counting: BTreeSet<NodeId> = self.undamaged(entry, running);
        availability::survives_without(entry, &counting, |node| self.is_catching_up(entry, node))
    }

    /// Returns whether a shard has no majority without the replicas that must catch up on a full disk.
    pub(super) fn waits_for_space(&self, entry: &ShardEntry, running: &BTreeSet<NodeId>) -> bool {
        let mut counting: BTreeSet<NodeId> = self.undamaged(entry, running);
        for (status, report) in self.answers() {
            if status.is_full && report.catching_up.contains(&entry.shard) {
                counting.remove(&status.node);
            }
        }
        availability::survives(entry, &counting).is_none()
    }

    /// The running members, except those whose replica of a shard is being repaired.
    pub(super) fn undamaged(
        &self,
        entry: &ShardEntry,
        running: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let mut counting = running.clone();
        for (node, _) in self.replicas(entry.shard).filter(|(_, replica)| replica.is_suspect) {
            counting.remove(&node);
        }
        counting
    }

    pub(super) fn is_catching_up(&self, entry: &ShardEntry, node: NodeId) -> bool {
        self.answers().filter(|(status, _)| status.node == node).any(|(status, report)| {
            entry.names(node)
                && !status.knows_leader_of(entry.shard)
                && self.leader(entry.shard).is_some()
                || report.catching_up.contains(&entry.shard)
        })
    }

    /// The milliseconds by which a member's clock is certainly ahead of the middle one of all members.
    pub(super) fn clock_offset_ms(&self, member: &Sighting) -> Option<i64> {
        let (least, most) = member.clock()?;
        let mut clocks: Vec<(i128, i128)> =
            self.members.iter().filter_map(Sighting::clock).collect();
        // The observer decides between two halves.
        clocks.extend(clocks.len().is_multiple_of(2).then_some((0, 0)));
        clocks.sort_unstable();
        let middle = clocks[clocks.len() / 2];
        i64::try_from((least - middle.1).max(0) + (most - middle.0).min(0)).ok()
    }

    /// The keys with waits, the longest first.
    pub(super) fn locks(&self) -> Vec<HotLock> {
        let mut locks: Vec<HotLock> = self.reports().flat_map(|it| it.locks.clone()).collect();
        locks.sort_by_key(|lock| Reverse(lock.waited_micros));
        locks
    }
}
