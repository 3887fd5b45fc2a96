//! Answers of the store: durable appends, applied entries, and the results of reads.

use alloc::collections::BTreeMap;

use super::reads::at_replica::ServedQuery;
use super::waiting::{LeaderQuery, Timing};
use super::{Event, Node, Output};
use crate::id::{LogId, RequestHandle, ShardId};
use crate::machine::Answer;
use crate::op::Page;
use crate::storage::{ReadError, StorageReply, StorageRequest};
use crate::wire::{ClientReply, Refusal};

impl Node {
    pub(super) fn on_stored(&mut self, reply: StorageReply) {
        match reply {
            StorageReply::Appended { id, written, counters } => {
                if let Some(since) = self.disk.unsynced_since() {
                    self.recorder.current.syncs.record(self.now.as_nanos() - since.as_nanos(), 1);
                }
                self.disk.on_durable(self.now, id);
                self.log_counters = counters;
                self.unwritten.on_answer();
                self.outbox.on_durable(id);
                self.on_appended(id, written);
                self.give_up_removed(id);
            }
            StorageReply::Applied { shard: ShardId::LOCAL, applied, outcomes, summary, .. } => {
                self.on_local_applied(applied, outcomes, summary);
            }
            StorageReply::Applied { shard, applied, outcomes, states, summary } => {
                self.unapplied.on_answer();
                if let Some(replica) = self.replicas.get_mut(&shard) {
                    replica.summary = summary;
                }
                self.on_applied(shard, applied, outcomes, states);
            }
            StorageReply::Read { handle, result } if self.eventual.reads(handle) => {
                self.on_local_read(handle, result);
            }
            StorageReply::Read { handle, result } => self.on_read(handle, result),
            StorageReply::Flushed { applied } => self.on_flushed(&applied),
            StorageReply::Space { is_full } => self.on_space(is_full),
            StorageReply::Scarce { is_scarce } => {
                self.disk.is_scarce = is_scarce;
                self.replicas.values_mut().for_each(|it| it.group.set_scarce(is_scarce));
            }
            StorageReply::Damaged(damage) => self.become_suspect(damage),
            StorageReply::Decayed(damage) => self.on_decayed(damage),
            StorageReply::IdentityStored { lock } => {
                self.upgrade.lock = lock;
                self.on_identity_stored();
            }
            StorageReply::SnapshotOpened { id } => self.on_snapshot_opened(id),
            StorageReply::SnapshotRead { id, sequence, chunk } => {
                self.on_snapshot_read(id, sequence, chunk);
            }
            StorageReply::ChunkStaged { id, sequence, result } => {
                self.on_chunk_staged(id, sequence, result);
            }
            StorageReply::SnapshotInstalled { id, state } => self.on_snapshot_installed(id, state),
            StorageReply::ShardRemoved { shard } => self.on_shard_removed(shard),
        }
    }

    /// A read was done or refused.
    fn on_read(&mut self, handle: RequestHandle, result: Result<Answer, ReadError>) {
        let probe = self.probes.remove(&handle);
        let at_replica = self.levels.take_served(handle);
        let at_leader = self.served.remove(&handle);
        let reply = match result {
            Ok(answer) => match (answer.split(), probe, at_replica, at_leader) {
                ((Answer::NeedsTime { next }, _), Some(probe), ..) => {
                    return self.on_probed(handle, probe, &Page { next, ..Page::default() });
                }
                ((Answer::NeedsTime { .. }, _), .., Some(read)) => {
                    return self.restart_read(
                        read.shard,
                        LeaderQuery { timing: Timing::Wanted, ..read.query },
                    );
                }
                ((Answer::Page(page), _), Some(probe), ..) => {
                    return self.on_probed(handle, probe, &page);
                }
                ((Answer::Found(found), _), _, Some(ServedQuery { at, .. }), _) => {
                    ClientReply::ReplicaRead { found, at }
                }
                (.., Some(read)) if read.is_by_lease && !self.has_lease(read.shard) => {
                    return self.restart_read(read.shard, read.query);
                }
                // The meta group has no keys: its read only makes sure that the catalog is the newest.
                (.., Some(read)) if read.shard == ShardId::META => {
                    ClientReply::Keyspaces(self.keyspaces_view())
                }
                ((answer, until), .., Some(read)) => read.reply(answer, until),
                ((answer, _), ..) => answer.into(),
            },
            Err(ReadError::Damaged(damage)) => {
                self.become_suspect(damage);
                return self.refuse_damaged(handle.into());
            }
            Err(ReadError::TooOld { oldest }) => {
                if let Some(read) = at_replica {
                    return self.on_replica_too_old(read, oldest);
                }
                // A timestamp that this node has chosen is chosen anew when the client asks again.
                let named = at_leader.filter(|read| read.query.timing == Timing::AsAsked);
                ClientReply::Refused(named.map_or(Refusal::Overloaded, |read| {
                    Refusal::SnapshotTooOld { at: read.query.at, oldest }
                }))
            }
            Err(ReadError::NoRoom) => ClientReply::Refused(Refusal::Overloaded),
            Err(error @ ReadError::NotApplied { .. }) => {
                panic!("a read is handed out only when its index is applied: {error}")
            }
        };
        self.reply(handle, reply);
    }

    /// The disk became full, or has room again.
    fn on_space(&mut self, is_full: bool) {
        self.disk.set_full(self.now, is_full);
        self.outbox.push(Output::Event(Event::SpaceChanged { is_full }));
        if is_full {
            self.stop_receiving();
            self.balance_leaders();
        }
    }

    /// The applied state is durable, so the log can release entries that no member needs.
    fn on_flushed(&mut self, applied: &BTreeMap<ShardId, LogId>) {
        for (shard, flushed) in applied {
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.flushed = flushed.index;
                self.release(*shard);
            } else if *shard == ShardId::LOCAL {
                self.release_local(*flushed);
            }
        }
    }

    /// Releases entries that were flushed before every voter held them, once every voter does, or
    /// once they take far more than the slack. A full node has nothing more to flush, so waiting
    /// for the next flush is not enough.
    pub(super) fn release_late(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get(&shard)
            && replica.group.is_release_due(replica.flushed, self.slack_bytes())
        {
            self.release(shard);
        }
    }

    fn release(&mut self, shard: ShardId) {
        let slack_bytes = self.slack_bytes();
        if let Some(replica) = self.replicas.get_mut(&shard)
            && let Some(floor) = replica.group.release(replica.flushed, slack_bytes)
        {
            self.outbox.push(Output::Store(StorageRequest::Release { shard, floor }));
        }
    }

    /// Bytes of each replica's log that are kept for members that are behind.
    fn slack_bytes(&self) -> usize {
        let share = self.config.node_slack_bytes / self.replicas.len().max(1);
        self.config.slack_bytes.min(share)
    }
}
