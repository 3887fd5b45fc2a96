//! The votes, confirmations and changes of voters that one node may make.
//!
//! An answer may wait for the disk, so its question is judged when it arrives.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_core::tables::SortedMap;
use kv_types::id::{LogId, LogIndex, NodeId, ShardId, Term};
use kv_types::machine::configuration_in;
use kv_types::storage::{GroupWrite, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{Confirmation, Lead, PeerMessage, RaftMessage, VoteKind};

use super::rule::{ByShard, Verdict};
use super::stores::Store;

/// A node as a voter of its groups.
#[derive(Debug, Default)]
pub(super) struct Voter {
    /// The time for which a confirmation binds the node, if leaders have leases.
    lease: Option<Duration>,
    /// The end of that time in each group. A restart does not shorten it.
    bound_until: ByShard<Instant>,
    /// Candidates that may get a vote, or with true a pre-vote.
    eligible: BTreeSet<(ShardId, Term, NodeId, bool)>,
    /// The last list of each peer's leaderships.
    lists: SortedMap<NodeId, List>,
    groups: ByShard<Group>,
}

#[derive(Debug, Default)]
struct List {
    /// The process of the peer, and the version of its list.
    id: (u64, u64),
    leads: Vec<Lead>,
    /// Those that the node knew to be over when it was last asked.
    ended: Vec<ShardId>,
}

#[derive(Debug, Default)]
struct Group {
    /// The last term that the node has led.
    led: Term,
    /// The first entry of the last term in its log.
    term_start: LogId,
    /// The last configuration in its log.
    configuration: LogIndex,
    /// The step in which it was told that it is whole again. Its store hears of that only after the step.
    cleared_at: Option<Instant>,
}

impl Voter {
    pub(super) fn new(lease: Option<Duration>) -> Self {
        Self { lease, ..Self::default() }
    }

    /// The process starts, on the same store or on another.
    pub(super) fn on_start(&mut self, is_same: bool) {
        let before: Self = std::mem::replace(self, Self::new(self.lease));
        if is_same {
            self.bound_until = before.bound_until;
        }
    }

    pub(super) fn on_elected(&mut self, shard: ShardId, term: Term) {
        self.groups.of(shard).led = term;
    }

    pub(super) fn on_received(
        &mut self,
        now: Instant,
        from: NodeId,
        message: &PeerMessage,
        store: &mut Store,
    ) {
        match message {
            PeerMessage::Raft { shard, message: RaftMessage::Vote { term, last, kind } } => {
                let own = store.replicas.of(*shard);
                let is_up_to_date: bool = *last >= own.last.max(own.written.forgotten);
                let is_free: bool =
                    *kind == VoteKind::Transfer || now >= *self.bound_until.of(*shard);
                let is_whole: bool =
                    !store.is_suspect(*shard) || self.groups.of(*shard).cleared_at == Some(now);
                if is_up_to_date && is_free && is_whole {
                    self.eligible.insert((*shard, *term, from, *kind == VoteKind::Pre));
                }
            }
            PeerMessage::Raft { shard, message: RaftMessage::Cleared { .. } } => {
                self.groups.of(*shard).cleared_at = Some(now)
            }
            PeerMessage::Confirm { boot, version, leads, .. } => {
                let list: &mut List = self.lists.entry(from).or_default();
                if let Some(leads) = leads {
                    (list.id, list.leads) = ((*boot, *version), leads.clone());
                }
                let is_over = |lead: &&Lead| store.replicas.of(lead.shard).written.term > lead.term;
                list.ended = list.leads.iter().filter(is_over).map(|lead| lead.shard).collect();
            }
            _ => {}
        }
    }

    pub(super) fn on_sent(
        &mut self,
        now: Instant,
        to: NodeId,
        message: &PeerMessage,
        store: &mut Store,
    ) -> Verdict {
        match *message {
            PeerMessage::Raft {
                shard,
                message: RaftMessage::VoteReply { term, pre, granted: true },
            } => {
                require!(
                    Voters,
                    self.eligible.contains(&(shard, term, to, pre)),
                    "votes for {to} in term {term} of {shard}, although it has a newer log, is \
                     suspect, or has confirmed a lease"
                );
            }
            PeerMessage::Confirmed(Confirmation { boot, version, ref except, .. }) => {
                let Some(list) = self.lists.get(&to).filter(|list| list.id == (boot, version))
                else {
                    return Ok(());
                };
                for Lead { shard, term } in
                    list.leads.iter().filter(|lead| !except.contains(&lead.shard))
                {
                    require!(
                        Voters,
                        !list.ended.contains(shard) && !store.is_suspect(*shard),
                        "confirms {to} in term {term} of {shard}, although it knows a later term \
                         or is suspect"
                    );
                    if let Some(lease) = self.lease {
                        *self.bound_until.of(*shard) = now + lease;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn on_store(&mut self, request: &StorageRequest) -> Verdict {
        let StorageRequest::Append(append) = request else { return Ok(()) };
        let mut writes = append.writes.iter().filter(|write| write.shard != ShardId::LOCAL);
        writes.try_for_each(|write| self.groups.of(write.shard).on_write(write))
    }
}

impl Group {
    /// A leader changes the voters only when the last change, and an entry of its own term, are
    /// committed.
    fn on_write(&mut self, GroupWrite { shard, hard_state, entries }: &GroupWrite) -> Verdict {
        for entry in entries {
            if entry.id.term != self.term_start.term {
                self.term_start = entry.id;
            }
            if entry.id.index <= self.configuration {
                self.configuration = LogIndex(0);
            }
            if configuration_in(&entry.payload).is_some() {
                let needed: LogIndex = self.configuration.max(self.term_start.index);
                self.configuration = entry.id.index;
                require!(
                    Voters,
                    hard_state.is_none_or(|state| state.term != self.led || state.commit >= needed),
                    "changes the voters of {shard} by {} before {needed} is committed",
                    entry.id
                );
            }
        }
        Ok(())
    }
}
