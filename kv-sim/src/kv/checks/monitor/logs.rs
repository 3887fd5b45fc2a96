//! The committed logs of all shards, against the disks of all nodes.
//!
//! An entry is judged once, when the first replica applies it. No node can act on it earlier, so the
//! entries of different shards come here in an order that agrees with their causes.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::node::Node;
use kv_core::raft::Configuration;
use kv_core::tables::SortedMap;
use kv_types::cluster::ClusterMap;
use kv_types::id::{LogId, LogIndex, NodeId, ShardId, Term, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::machine::Command;
use kv_types::storage::{Entry, HardState, Outcome};
use kv_types::txn::Decision;
use kv_types::wire::{ClientRequest, PeerMessage, RaftMessage};

use super::rule::{ByShard, Verdict};
use super::transactions::Transactions;

/// A raise of the oracle's bound that lasts only a moment, and the most in a row. Each is a third above the last.
const SMALL_RAISE_MS: u64 = 100;
const SMALL_RAISES_MAX: u32 = 100;
/// The most shards that move at a time.
const MOVES_MAX: usize = 4;

/// The state of the whole cluster.
#[derive(Debug, Default)]
pub(super) struct Logs {
    pub(super) shards: ByShard<Log>,
    pub(super) transactions: Transactions,
    /// The highest timestamp that was seen in use.
    pub(super) newest: Timestamp,
    /// The committed bound of the oracle.
    bound: Timestamp,
    /// The raises in a row that have hardly moved it, and their term.
    small_raises: (Term, u32),
    /// The level at which the cluster was formed.
    first_level: Option<FormatLevel>,
    members: Vec<NodeId>,
    pub(super) map: Option<ClusterMap>,
    /// The durable lock of each node that has ever run.
    locks: SortedMap<NodeId, FormatLevel>,
}

/// The state of one shard.
#[derive(Debug, Default)]
pub(super) struct Log {
    /// The last term that has had a leader.
    pub(super) term: Term,
    pub(super) applied: LogId,
    level: FormatLevel,
    /// The term of the last entry that named a level, and that level.
    raised: (Term, FormatLevel),
    /// The committed configuration; none before the first election.
    configuration: Option<Configuration>,
    /// The last entry of each term that each node has ever had on its disk. An acknowledgement may
    /// count after its entries were lost or replaced.
    stored: BTreeMap<(Term, NodeId), LogIndex>,
    /// Durable votes, each with its voter and then its candidate.
    votes: BTreeSet<(Term, NodeId, NodeId)>,
}

/// Returns true if more than half of the voters agree, or there are none.
fn is_majority(voters: &BTreeSet<NodeId>, agrees: impl Fn(NodeId) -> bool) -> bool {
    voters.is_empty() || voters.iter().filter(|voter| agrees(**voter)).count() * 2 > voters.len()
}

impl Logs {
    pub(super) fn on_request(&mut self, request: &ClientRequest) {
        self.transactions.on_request(request);
    }

    /// Entries of one term, up to `last`, are on the disk of a node.
    pub(super) fn on_entries(&mut self, node: NodeId, shard: ShardId, last: LogId) {
        let stored: &mut LogIndex =
            self.shards.of(shard).stored.entry((last.term, node)).or_default();
        *stored = last.index.max(*stored);
    }

    /// A hard state is on the disk of a node.
    pub(super) fn on_vote(&mut self, node: NodeId, shard: ShardId, state: &HardState) {
        self.shards.of(shard).votes.extend(state.vote.map(|vote| (state.term, node, vote)));
    }

    /// A vote whose voter has stored a later term at once is in no hard state, and binds it all the same.
    pub(super) fn on_sent(&mut self, (node, to): (NodeId, NodeId), message: &PeerMessage) {
        if let PeerMessage::Raft {
            shard,
            message: RaftMessage::VoteReply { term, pre: false, granted: true },
        } = *message
        {
            self.shards.of(shard).votes.insert((term, node, to));
        }
    }

    pub(super) fn on_locked(&mut self, node: NodeId, lock: FormatLevel) {
        self.first_level.get_or_insert(lock);
        let highest: &mut FormatLevel = self.locks.entry(node).or_default();
        *highest = lock.max(*highest);
    }

    /// Returns true if a release that does not know a level could open the directory of a member.
    pub(super) fn is_open(&self, node: NodeId, level: FormatLevel) -> bool {
        self.members.contains(&node) && self.locks.get(&node).is_some_and(|lock| *lock < level)
    }

    /// Checks that no release which cannot read the cluster's forms could open a member's directory.
    pub(super) fn check_lock(&mut self, node: NodeId) -> Verdict {
        let level: FormatLevel = self.shards.of(ShardId::META).level;
        if let Some(lock) = self.locks.get(&node).filter(|_| self.members.contains(&node)) {
            require!(
                Levels,
                *lock >= level,
                "is in a cluster of {level}; {node} is locked for {lock}"
            );
        }
        Ok(())
    }

    pub(super) fn on_elected(&mut self, node: &Node, shard: ShardId, term: Term) -> Verdict {
        let mut shards = node.status().shards.into_iter();
        let Some(status) = shards.find(|status| status.shard == shard) else { return Ok(()) };
        let (log, leader) = (self.shards.of(shard), node.identity().node);
        let Configuration { voters, outgoing, .. } = &status.configuration;
        log.term = log.term.max(term);
        log.configuration.get_or_insert_with(|| status.configuration.clone());
        let has_voted = |voter: NodeId| log.votes.contains(&(term, voter, leader));
        require!(
            StoredFirst,
            is_majority(voters, has_voted) && is_majority(outgoing, has_voted),
            "leads {shard} in term {term}, and no quorum of {} has stored a vote for it",
            status.configuration
        );
        Ok(())
    }

    /// A timestamp answers a request that was made when `before` was in use.
    pub(super) fn on_issued(&mut self, before: Timestamp, issued: Timestamp) -> Verdict {
        self.newest = self.newest.max(issued);
        require!(
            FreshAnswers,
            issued > before,
            "gets timestamp {issued}, although {before} preceded its request"
        );
        let bound: Timestamp = self.bound;
        require!(
            StoredFirst,
            issued <= bound,
            "has timestamp {issued}; the stored bound is {bound}"
        );
        Ok(())
    }

    pub(super) fn on_applied(
        &mut self,
        shard: ShardId,
        entries: &[Entry],
        outcomes: &[(LogIndex, Outcome)],
    ) -> Verdict {
        let mut verdict: Verdict = Ok(());
        for (entry, (_, outcome)) in entries.iter().zip(outcomes) {
            let log: &mut Log = self.shards.of(shard);
            if entry.id.index > log.applied.index {
                let command = Command::decode(&entry.payload).expect("leaders propose commands");
                // Each part records the entry, even after a breach.
                let verdicts: [Verdict; 3] = [
                    log.on_committed(shard, entry.id, &command),
                    self.on_command(shard, &command, outcome),
                    self.transactions.on_command(shard, &command, outcome),
                ];
                verdict = verdicts.into_iter().fold(verdict, Result::and);
            }
        }
        verdict
    }

    fn on_command(&mut self, shard: ShardId, command: &Command, outcome: &Outcome) -> Verdict {
        match (command, outcome) {
            (Command::Level(level), _) => {
                let own: &mut FormatLevel = &mut self.shards.of(shard).level;
                *own = (*level).max(*own);
                let first = self.first_level.unwrap_or_default();
                let cluster = self.shards.of(ShardId::META).level.max(first);
                require!(
                    Levels,
                    *level <= cluster,
                    "upgrades {shard} to {level} in a cluster of {cluster}"
                );
                self.members.clone().into_iter().try_for_each(|member| self.check_lock(member))?;
            }
            (
                Command::Write { commit_ts, .. }
                | Command::Decide { decision: Decision::Commit { commit_ts, .. }, .. },
                _,
            ) => self.on_issued(Timestamp(0), *commit_ts)?,
            (_, Outcome::BoundRaised { before, bound }) => self.on_raised(*before, *bound)?,
            (_, Outcome::MapChanged(map) | Outcome::MemberAdded { map, .. }) => self.on_map(map)?,
            _ => {}
        }
        let (needed, level) = (command.level(), self.shards.of(shard).level);
        require!(
            Levels,
            needed <= level,
            "applies an entry of {needed} to {shard}, which has {level}"
        );
        Ok(())
    }

    /// Raises that can hardly keep up with the clock part follow each other at once, and all writes wait for them.
    fn on_raised(&mut self, before: Timestamp, bound: Timestamp) -> Verdict {
        let (term, (last, count)): (Term, (Term, u32)) =
            (self.shards.of(ShardId::META).term, self.small_raises);
        let is_small: bool = term == last && bound.millis() < before.millis() + SMALL_RAISE_MS;
        (self.bound, self.small_raises) = (bound, (term, if is_small { count + 1 } else { 0 }));
        require!(
            Limits,
            count < SMALL_RAISES_MAX,
            "raises the timestamp bound {count} times in a row by very little"
        );
        Ok(())
    }

    /// A node that has left the map may be switched off, so no shard may need its vote.
    fn on_map(&mut self, map: &ClusterMap) -> Verdict {
        self.map = Some(map.clone());
        self.members = map.members.iter().map(|member| member.id).collect();
        let moving: usize = map.shards.iter().filter(|entry| entry.target.is_some()).count();
        require!(Membership, moving <= MOVES_MAX, "moves {moving} shards at once");
        for (shard, log) in self.shards.iter() {
            for voter in log.configuration.iter().flat_map(Configuration::all_voters) {
                require!(
                    Voters,
                    self.members.contains(&voter),
                    "drops {voter}, a voter of {shard}"
                );
            }
        }
        Ok(())
    }
}

impl Log {
    /// The leader may have been one configuration ahead when it committed the entry. Any quorum of
    /// that one has a majority of the present voters too, though not of the outgoing ones.
    fn on_committed(&mut self, shard: ShardId, id: LogId, command: &Command) -> Verdict {
        self.applied = id;
        let holds = |voter: NodeId| self.stored.get(&(id.term, voter)) >= Some(&id.index);
        let mut is_stored: bool = true;
        if let Command::Level(level) = command {
            let before: (Term, FormatLevel) =
                std::mem::replace(&mut self.raised, (id.term, *level));
            require!(
                Levels,
                before != self.raised,
                "upgrades {shard} to {level} twice in term {}",
                id.term
            );
        }
        if let Command::Configuration(next) = command {
            is_stored = is_majority(&next.outgoing, holds);
            self.configuration = Some(next.clone());
        }
        let configuration = self.configuration.as_ref().expect("entries come from leaders");
        require!(
            StoredFirst,
            is_stored && is_majority(&configuration.voters, holds),
            "applies {id} of {shard}, which no quorum of {configuration} has stored"
        );
        Ok(())
    }
}
