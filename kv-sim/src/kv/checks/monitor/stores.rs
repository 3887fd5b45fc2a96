//! The content of one server's disk, against all that its node says and gives up.
//!
//! The store's word that something is durable counts until the next start, which must then find
//! it on the simulated disk.

use std::collections::VecDeque;

use kv_types::cluster::Identity;
use kv_types::id::{AppendId, Incarnation, LogId, LogIndex, NodeId, ShardId, Term};
use kv_types::level::FormatLevel;
use kv_types::storage::{
    Entry, GroupWrite, HardState, Recovered, SnapshotId, StorageReply, StorageRequest,
};
use kv_types::wire::{FormationMessage, LevelMessage, PeerMessage, RaftMessage, VoteKind};

use super::logs::Logs;
use super::rule::{ByShard, Verdict};

/// The store of a node.
#[derive(Debug, Default)]
pub(super) struct Store {
    pub(super) node: NodeId,
    /// The data directory, and the life with which its replicas begin.
    directory: (Option<Incarnation>, u64),
    /// True once the record of a cluster is durable.
    is_formed: bool,
    lock: FormatLevel,
    pub(super) replicas: ByShard<Replica>,
    /// The node's own log, of which only flushes and releases are noted.
    local: Replica,
    /// Writes on their way to the disk, in order.
    unsynced: VecDeque<(AppendId, ShardId, Write)>,
    open_snapshots: Vec<SnapshotId>,
}

#[derive(Debug)]
enum Write {
    HardState(HardState),
    /// Entries of one term, up to this one.
    Entries(LogId),
}

/// The part of a store that belongs to one shard.
#[derive(Debug, Default)]
pub(super) struct Replica {
    /// True if it has stalled since its last snapshot.
    was_stalled: bool,
    /// The hard state that was handed to the store last.
    pub(super) written: HardState,
    /// The same for the end of the log. After a snapshot it is only a lower bound.
    pub(super) last: LogId,
    durable: HardState,
    durable_last: LogIndex,
    /// The last entry whose effect is durable without the log.
    flushed: LogIndex,
    floor: LogIndex,
    /// The last floor that this process has asked for.
    released: Option<LogIndex>,
    /// The last acknowledgement to a leader.
    acknowledged: (Term, LogIndex),
    /// True while its state is being removed, so that a crash may leave it or not.
    is_removing: bool,
    /// The snapshot whose chunks are set aside.
    staged: Option<SnapshotId>,
}

impl Replica {
    pub(super) fn is_staging(&self) -> bool {
        self.staged.is_some()
    }

    /// Returns true if the vote is durable, or its term durably over.
    fn keeps_vote(&self, term: Term, candidate: NodeId) -> bool {
        self.durable.term > term
            || (self.durable.term, self.durable.vote) == (term, Some(candidate))
    }

    /// The same for the entries up to `index`.
    fn keeps_entries(&self, (term, index): (Term, LogIndex)) -> bool {
        (self.durable.term, self.durable_last.max(self.flushed)) >= (term, index)
    }
}

/// The last entry of each term.
fn ends_of_terms(entries: &[Entry]) -> impl Iterator<Item = LogId> {
    let terms = entries.chunk_by(|one, next| one.id.term == next.id.term);
    terms.filter_map(<[Entry]>::last).map(|entry| entry.id)
}

impl Store {
    pub(super) fn recovered(recovered: &Recovered, logs: &mut Logs) -> Self {
        let identity @ Identity { node, lock, .. } = &recovered.identity;
        let mut store = Self {
            node: *node,
            directory: (Some(identity.incarnation), identity.replica_life()),
            is_formed: identity.cluster.is_some(),
            lock: *lock,
            ..Self::default()
        };
        // A node that has not joined yet holds no entries, and gets its lock when it does.
        if store.is_formed {
            logs.on_locked(*node, *lock);
        }
        for (shard, group) in recovered.groups.range(..ShardId::LOCAL) {
            let last: LogId = group.entries.last().map_or(group.floor, |entry| entry.id);
            ends_of_terms(&group.entries).for_each(|end| logs.on_entries(*node, *shard, end));
            logs.on_vote(*node, *shard, &group.hard_state);
            *store.replicas.of(*shard) = Replica {
                written: group.hard_state,
                last,
                durable: group.hard_state,
                durable_last: last.index,
                flushed: group.applied.index,
                floor: group.floor.index,
                ..Replica::default()
            };
        }
        if let Some(own) = recovered.groups.get(&ShardId::LOCAL) {
            (store.local.flushed, store.local.floor) = (own.applied.index, own.floor.index);
        }
        store
    }

    fn log_of(&mut self, shard: ShardId) -> &mut Replica {
        if shard == ShardId::LOCAL { &mut self.local } else { self.replicas.of(shard) }
    }

    /// Returns true if the other is the same store, opened again.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.directory == other.directory
    }

    /// Returns true if the replica may have forgotten its promises.
    pub(super) fn is_suspect(&mut self, shard: ShardId) -> bool {
        self.replicas.of(shard).written.is_suspect(self.directory.1)
    }

    /// Checks that a start has found all that was durable before it.
    pub(super) fn check_kept(&self, found: &mut Self) -> Verdict {
        let has_identity: bool = found.lock >= self.lock && (found.is_formed || !self.is_formed);
        require!(StoredFirst, has_identity, "starts with an older identity than it had stored");
        for (shard, before) in self.replicas.iter() {
            let (after, HardState { term, vote, life, forgotten, .. }) =
                (&*found.replicas.of(shard), before.durable);
            // A replica that becomes whole votes for its leader, whatever it did before.
            let has_vote: bool =
                after.durable.life > life || vote.is_none_or(|vote| after.keeps_vote(term, vote));
            let has_promises: bool =
                has_vote && after.durable.term >= term && after.durable.forgotten >= forgotten;
            let has_data: bool =
                after.keeps_entries(before.acknowledged) && after.flushed >= before.flushed;
            require!(
                StoredFirst,
                has_promises && (has_data || before.is_removing),
                "starts with less of {shard} than it had stored: {after:?} after {before:?}"
            );
        }
        Ok(())
    }

    pub(super) fn on_request(&mut self, request: &StorageRequest) -> Verdict {
        match request {
            StorageRequest::Append(append) => {
                for write in append.writes.iter().filter(|write| write.shard != ShardId::LOCAL) {
                    self.on_write(append.id, write)?;
                }
            }
            StorageRequest::Release { shard, floor } => {
                // The receiver of a snapshot would need the next one at once.
                let is_behind =
                    |id: &&SnapshotId| id.shard == *shard && id.last.index < floor.index;
                let sent: Option<SnapshotId> = self.open_snapshots.iter().find(is_behind).copied();
                let replica: &mut Replica = self.log_of(*shard);
                let flushed: LogIndex = replica.flushed;
                let is_repeated: bool = replica.released.replace(floor.index) == Some(floor.index);
                replica.floor = floor.index;
                // The floor 0 gives up the whole log, which no state may outlive.
                let is_needed: bool = match floor.index {
                    LogIndex(0) => flushed > LogIndex(0),
                    index => index > flushed,
                };
                require!(
                    StoredFirst,
                    !is_needed,
                    "compacts the log of {shard} to {floor}; {flushed} is flushed"
                );
                require!(
                    Limits,
                    !is_repeated || floor.index == LogIndex(0),
                    "compacts the log of {shard} to {floor} again"
                );
                require!(
                    Limits,
                    sent.is_none(),
                    "compacts the log of {shard} to {floor}, while it sends {sent:?}"
                );
            }
            StorageRequest::RemoveShard { shard } => {
                let replica: &mut Replica = self.replicas.of(*shard);
                replica.is_removing = true;
                self.open_snapshots.retain(|open| open.shard != *shard);
                let Replica { durable, last, .. } = replica;
                require!(
                    StoredFirst,
                    durable.forgotten >= *last || durable.is_suspect(self.directory.1),
                    "discards {shard} before it has stored that its log ended at {last}"
                );
            }
            StorageRequest::StageChunk { id, sequence: 0, .. } => {
                self.replicas.of(id.shard).staged = Some(*id)
            }
            StorageRequest::DropStaged { shard } => self.replicas.of(*shard).staged = None,
            StorageRequest::CloseSnapshot { id } => self.open_snapshots.retain(|open| open != id),
            _ => {}
        }
        Ok(())
    }

    fn on_write(&mut self, append: AppendId, write: &GroupWrite) -> Verdict {
        let (shard, replica) = (write.shard, self.replicas.of(write.shard));
        for end in ends_of_terms(&write.entries) {
            replica.last = end;
            self.unsynced.push_back((append, shard, Write::Entries(end)));
        }
        // A start applies the stored entries up to the stored commit index, whoever wrote them.
        let (commit, last) = (write.hard_state.unwrap_or_default().commit, replica.last);
        require!(
            StoredFirst,
            commit <= last.index.max(replica.flushed),
            "stores that {shard} is committed up to {commit}, with a log that ends at {last}"
        );
        let before: HardState = replica.written;
        // The commit index changes with every write, and promises others nothing.
        let is_new = |state: &HardState| HardState { commit: before.commit, ..*state } != before;
        if let Some(state) = write.hard_state.filter(is_new) {
            replica.written = state;
            self.unsynced.push_back((append, shard, Write::HardState(state)));
            let is_free: bool = (state.term, state.life) > (before.term, before.life)
                || before.vote.is_none_or(|vote| state.vote == Some(vote));
            require!(
                Voters,
                is_free && state.term >= before.term && state.forgotten >= before.forgotten,
                "reverts its hard state in {shard}: {state:?} after {before:?}"
            );
        }
        Ok(())
    }

    pub(super) fn on_reply(&mut self, reply: &StorageReply, logs: &mut Logs) {
        match reply {
            StorageReply::Appended { id, .. } => {
                let count: usize = self.unsynced.partition_point(|(append, ..)| append <= id);
                for (_, shard, write) in self.unsynced.drain(..count) {
                    match write {
                        Write::HardState(state) => {
                            self.replicas.of(shard).durable = state;
                            logs.on_vote(self.node, shard, &state);
                        }
                        Write::Entries(end) => {
                            self.replicas.of(shard).durable_last = end.index;
                            logs.on_entries(self.node, shard, end);
                        }
                    }
                }
            }
            StorageReply::Flushed { applied } => {
                for (shard, last) in applied {
                    self.log_of(*shard).flushed = last.index;
                }
            }
            StorageReply::SnapshotOpened { id } if id.last.index > LogIndex(0) => {
                self.open_snapshots.push(*id);
            }
            StorageReply::SnapshotInstalled { id, .. } => {
                let replica: &mut Replica = self.replicas.of(id.shard);
                replica.staged = None;
                replica.flushed = id.last.index;
                // A stalled replica may have committed more than the snapshot holds, and must keep that.
                if !std::mem::take(&mut replica.was_stalled) {
                    replica.last = replica.last.min(id.last);
                }
            }
            StorageReply::Corruption(report) => {
                let groups = report.stalled.iter().filter(|shard| **shard != ShardId::LOCAL);
                groups.for_each(|shard| self.replicas.of(*shard).was_stalled = true);
            }
            StorageReply::ShardRemoved { shard } => {
                let replica: &mut Replica = self.replicas.of(*shard);
                let (written, durable) = (replica.written, replica.durable);
                *replica = Replica { written, durable, ..Replica::default() };
            }
            StorageReply::IdentityStored { lock } => {
                (self.is_formed, self.lock) = (true, *lock);
                logs.on_locked(self.node, *lock);
            }
            _ => {}
        }
    }

    /// Checks that the disk has what a message promises.
    pub(super) fn on_sent(&mut self, to: NodeId, message: &PeerMessage) -> Verdict {
        let is_stored: bool = match message {
            PeerMessage::Raft { shard, message } => {
                let replica: &mut Replica = self.replicas.of(*shard);
                match *message {
                    RaftMessage::Vote { kind: VoteKind::Pre, .. }
                    | RaftMessage::VoteReply { pre: true, .. } => true,
                    RaftMessage::Vote { term, .. } | RaftMessage::Append { term, .. } => {
                        replica.keeps_vote(term, self.node)
                    }
                    RaftMessage::VoteReply { term, granted: true, .. } => {
                        replica.keeps_vote(term, to)
                    }
                    RaftMessage::AppendAccepted { term, matched, standing, .. } => {
                        replica.acknowledged = replica.acknowledged.max((term, matched));
                        replica.keeps_entries((term, matched))
                            && (standing.is_suspect || replica.durable.life >= standing.life)
                    }
                    _ => replica.durable.term >= message.term(),
                }
            }
            PeerMessage::Level(LevelMessage::Member(member)) => member.lock <= self.lock,
            PeerMessage::Formation(FormationMessage::Status { cluster: Some(_), .. }) => {
                self.is_formed
            }
            _ => true,
        };
        require!(StoredFirst, is_stored, "sends {to} state that is not durable: {message:?}");
        Ok(())
    }

    pub(super) fn check_released(&self) -> Result<(), String> {
        if let Some(id) = self.open_snapshots.first() {
            return Err(format!("keeps the snapshot of {id} open"));
        }
        if let Some(id) = self.replicas.iter().find_map(|(_, replica)| replica.staged) {
            return Err(format!("keeps chunks of the snapshot of {id}"));
        }
        let mut logs = self.replicas.iter().chain([(ShardId::LOCAL, &self.local)]);
        match logs.find(|(_, replica)| replica.floor < replica.flushed) {
            Some((shard, Replica { floor, flushed, .. })) => {
                Err(format!("keeps the log of {shard} from {floor} on; {flushed} is flushed"))
            }
            None => Ok(()),
        }
    }
}
