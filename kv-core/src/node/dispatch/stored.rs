//! Answers of the store: durable appends, applied entries, and the results of reads.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use kv_types::id::{LogId, LogIndex, NodeId, RequestHandle, ShardId, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::op::{Page, WriteResult};
use kv_types::read::Answer;
use kv_types::storage::{Outcome, ReadError, Reopen, StateHash, StorageReply};
use kv_types::txn::{AbortReason, TxnOutcome};
use kv_types::values::{ErrorKind, ValueError};
use kv_types::wire::repair::RepairMessage;
use kv_types::wire::{ClientReply, PeerMessage, Refusal, RefusalClass, TxnReply};

use crate::node::members::{admin, formation, handover, map};
use crate::node::reads::at_leader;
use crate::node::reads::at_replica::ServedQuery;
use crate::node::repair::divergence;
use crate::node::shared::phase::Phase;
use crate::node::shared::replies::aborted;
use crate::node::shared::waiting::{Confirmation, Hold, LeaderQuery, PendingWrite, Timing};
use crate::node::txn::finish;
use crate::node::{Event, Node, Output, replication};

impl Node {
    pub(crate) fn on_stored(&mut self, reply: StorageReply) {
        match reply {
            StorageReply::Appended { id, written, counters } => {
                self.core.log_counters = counters;
                replication::on_durable(&mut self.core, id);
                if let Some((_, last)) = written.iter().find(|(shard, _)| *shard == ShardId::LOCAL)
                {
                    self.eventual.on_durable(&mut self.core, *last);
                }
                self.replication.on_appended(&mut self.core, id, written);
                map::give_up_removed(&mut self.core, id);
            }
            StorageReply::Applied { shard: ShardId::LOCAL, applied, outcomes, summary, .. } => {
                self.eventual.on_applied(&mut self.core, applied, outcomes, summary);
            }
            StorageReply::Applied { shard, applied, outcomes, states, summary } => {
                self.core.unapplied.on_answer();
                if let Some(replica) = self.core.replicas.get_mut(&shard) {
                    replica.summary = summary;
                }
                self.on_applied(shard, applied, outcomes, states);
                self.range_repair.on_applied(&mut self.core, shard);
                self.blocking.feeds.on_applied(&mut self.core, shard);
                self.blocking.revisions.on_applied(&mut self.core, shard);
            }
            StorageReply::Read { handle, result } if self.eventual.reads(handle) => {
                if let (Err(ReadError::Damaged(damage)), Phase::Running) =
                    (&result, &self.core.phase)
                {
                    self.become_suspect(damage.clone());
                }
                self.eventual.on_read(&mut self.core, handle, result);
            }
            StorageReply::Read { handle, result } => self.on_read(handle, result),
            StorageReply::Flushed { applied } => self.on_flushed(&applied),
            StorageReply::Space { is_full } => self.on_space(is_full),
            StorageReply::Scarce { is_scarce } => {
                self.core.disk.is_scarce = is_scarce;
                self.core.replicas.values_mut().for_each(|it| it.group.set_scarce(is_scarce));
                if is_scarce {
                    self.snapshots.stop_receiving(&mut self.core);
                }
            }
            StorageReply::Damaged(damage) => self.become_suspect(damage),
            StorageReply::Decayed(damage) => self.latent_damage.on_found(&mut self.core, damage),
            StorageReply::Interrupted(damage) => self.stop_and_reopen(Reopen::Replay(damage)),
            StorageReply::Corruption(report) => {
                self.range_repair.on_report(&mut self.core, *report);
                self.snapshots.requests.ask(&mut self.core);
                self.eventual.follow_stall(&mut self.core);
            }
            StorageReply::Compacted(result) => self.core.compaction = Some(result),
            StorageReply::RangeCopied { to, copy } => {
                self.answer_peer(to, RepairMessage::Copy(*copy))
            }
            StorageReply::Yielded(candidacy) => {
                self.answer_peer(candidacy.node, RepairMessage::Yielded(candidacy))
            }
            StorageReply::Measured { to, size } => self.answer_peer(to, RepairMessage::Size(size)),
            StorageReply::IdentityStored { lock } => {
                self.upgrade.lock = lock;
                if formation::on_identity_stored(&mut self.core) {
                    self.start_replicas(BTreeMap::new());
                    self.core.outbox.push(Output::Event(Event::Joined));
                }
            }
            StorageReply::SnapshotOpened { id } => self.snapshots.on_opened(&mut self.core, id),
            StorageReply::SnapshotRead { id, sequence, chunk } => {
                self.snapshots.on_read(&mut self.core, id, sequence, chunk);
            }
            StorageReply::ChunkStaged { id, sequence, result } => {
                self.snapshots.on_chunk_staged(&mut self.core, id, sequence, result);
            }
            StorageReply::SnapshotInstalled { id, mut state } => {
                // A new map can remove the replica itself.
                state.map.take().into_iter().for_each(|map| self.learn_map(map));
                let level: FormatLevel = state.level;
                if self.snapshots.on_installed(&mut self.core, id, state)
                    && id.shard == ShardId::META
                {
                    self.oracle.forget_raises(&mut self.core);
                    self.upgrade.learn_level(&mut self.core, level);
                }
            }
            StorageReply::ShardRemoved { shard } => map::on_shard_removed(&mut self.core, shard),
        }
    }

    /// The peer may have been removed while the store worked.
    fn answer_peer(&mut self, to: NodeId, message: RepairMessage) {
        if self.core.links.contains_key(&to) {
            self.core.outbox.send(to, PeerMessage::Repair(message.into()));
        }
    }

    /// A read was done or refused.
    fn on_read(&mut self, handle: RequestHandle, result: Result<Answer, ReadError>) {
        let result = match (self.leader_reads.batched.served.remove(&handle), result) {
            (Some(batch), Ok(answer)) => return batch.on_read(&mut self.core, handle, answer),
            (_, result) => result,
        };
        let result = match (self.transactions.quota_checks.remove(&handle), result) {
            (Some(check), Ok(answer)) => {
                return self.transactions.on_quotas_checked(&mut self.core, handle, check, answer);
            }
            (_, result) => result,
        };
        let probe = self.transactions.probes.remove(&handle);
        let at_replica = self.replica_reads.take_served(handle);
        let at_leader = self.leader_reads.served.remove(&handle);
        let watch = self.blocking.feeds.reading.remove(&handle);
        let reply = match result {
            Ok(Answer::Changes(changes)) => match watch {
                Some(waiting) => {
                    return self.blocking.feeds.on_read(&mut self.core, (handle, waiting), changes);
                }
                None => ClientReply::Changes(changes),
            },
            Ok(answer) => match (answer.split(), probe, at_replica, at_leader) {
                ((Answer::NeedsTime { next }, _), Some(probe), ..) => {
                    return self.transactions.on_probed(
                        &mut self.core,
                        handle,
                        probe,
                        &Page { next, ..Page::default() },
                    );
                }
                ((Answer::NeedsTime { .. }, _), .., Some(read)) => {
                    return self.core.restart_read(
                        read.shard,
                        LeaderQuery { timing: Timing::Wanted, ..read.query },
                    );
                }
                ((Answer::Page(page), _), Some(probe), ..) => {
                    return self.transactions.on_probed(&mut self.core, handle, probe, &page);
                }
                ((Answer::Found(found), _), _, Some(ServedQuery { at, .. }), _) => {
                    ClientReply::ReplicaRead { found, at }
                }
                // An error comes without a grant, so no later step could confirm it.
                ((Answer::Refused(_), _), .., Some(read))
                    if read.query.confirmation == Confirmation::Deferred =>
                {
                    let query = LeaderQuery { confirmation: Confirmation::Required, ..read.query };
                    return self.core.restart_read(read.shard, query);
                }
                (.., Some(read)) if read.is_by_lease && !self.core.has_lease(read.shard) => {
                    return self.core.restart_read(read.shard, read.query);
                }
                (.., Some(read)) if read.shard == ShardId::META => {
                    match read.query.subject.bounds().0.bytes.as_ref() {
                        b"schema" => ClientReply::Schema(self.schemas.view(&self.core).into()),
                        b"access" => self.rights.view(&self.core),
                        b"time" => match self.oracle.time(&self.core) {
                            Some(time) => ClientReply::Time(time.into()),
                            None => ClientReply::Refused(Refusal::Overloaded),
                        },
                        _ => ClientReply::Keyspaces(self.catalogs.view(&self.core)),
                    }
                }
                ((answer, until), .., Some(read)) => read.reply(&mut self.core, answer, until),
                ((answer, _), ..) => answer.into(),
            },
            Err(ReadError::Damaged(damage)) => {
                self.become_suspect(damage);
                return self.core.refuse_damaged(handle.into());
            }
            Err(ReadError::TooOld { oldest }) => {
                // A timestamp that this node has chosen is chosen anew when the client asks again.
                // Then it also learns of a keyspace that was dropped under the read, and so has no oldest timestamp.
                let is_kept: bool = oldest < Timestamp::MAX || planted!(DroppedCalledTooOld);
                if let Some(read) = at_replica.filter(|_| is_kept) {
                    return self.replica_reads.on_too_old(&mut self.core, read, oldest);
                }
                let named =
                    at_leader.filter(|read| read.query.timing == Timing::AsAsked && is_kept);
                ClientReply::Refused(named.map_or(Refusal::Overloaded, |read| {
                    Refusal::SnapshotTooOld { at: read.query.at, oldest }
                }))
            }
            Err(ReadError::Corrupt(range)) => {
                ClientReply::Refused(self.core.corrupt(&range, RefusalClass::AgainHere))
            }
            Err(ReadError::Lost(range)) => ClientReply::Refused(self.core.lost(&range)),
            Err(ReadError::NoRoom) => ClientReply::Refused(Refusal::Overloaded),
            Err(error @ ReadError::NotApplied { .. }) => {
                panic!("a read is handed out only when its index is applied: {error}")
            }
        };
        self.core.reply(handle, reply);
    }

    /// The disk became full, or has room again.
    fn on_space(&mut self, is_full: bool) {
        self.core.disk.set_full(self.core.now, is_full);
        self.core.outbox.push(Output::Event(Event::SpaceChanged { is_full }));
        if is_full {
            self.snapshots.stop_receiving(&mut self.core);
            handover::balance_leaders(&mut self.core, &self.moves.spreading);
        }
    }

    /// The applied state is durable, so the log can release entries that no member needs.
    fn on_flushed(&mut self, applied: &BTreeMap<ShardId, LogId>) {
        mark!(Flushed);
        for (shard, flushed) in applied {
            if let Some(replica) = self.core.replicas.get_mut(shard) {
                replica.flushed = flushed.index;
            } else if *shard == ShardId::LOCAL {
                self.eventual.release(&mut self.core, *flushed);
            }
        }
        self.snapshots.on_flushed(&mut self.core);
    }

    /// The store has applied entries.
    fn on_applied(
        &mut self,
        shard: ShardId,
        applied: LogId,
        outcomes: Vec<(LogIndex, Outcome)>,
        states: Vec<StateHash>,
    ) {
        if let Some(replica) = self.core.replicas.get_mut(&shard) {
            replica.store_applied = applied.index;
            self.core.touched.insert(shard);
        }
        // A leader whose state is not that of the majority gives up its replica here, and answers
        // no requests.
        let verdict: Option<LogIndex> = divergence::on_own_states(&mut self.core, shard, states);
        self.quarantine(shard, verdict);
        for (index, outcome) in outcomes {
            self.on_outcome(shard, index, outcome);
        }
    }

    /// The entry at `index` was applied: answers its request, if it was made at this node.
    fn on_outcome(&mut self, shard: ShardId, index: LogIndex, outcome: Outcome) {
        // First come the effects on every replica, whichever node proposed the entry. A new map can
        // remove the replica itself.
        if let Some(map) = outcome.map() {
            self.learn_map(map.clone());
        }
        if let Outcome::BoundRaised { before, bound } = outcome {
            self.oracle.on_bound_raised(&mut self.core, index, before, bound);
        }
        if let Outcome::LevelRaised { level } = outcome {
            self.upgrade.on_level_raised(&mut self.core, shard, level);
        }
        let Some(replica) = self.core.replicas.get_mut(&shard) else { return };
        // Followers keep the locks of prepared transactions, too, because any of them may lead
        // next.
        replica.locking.note(&outcome);
        if let Outcome::WatermarkRaised { watermark } = outcome {
            replica.watermark = replica.watermark.max(watermark);
        }
        // Reads that waited for the decision begin again, now that `note` has ended the doubt.
        if matches!(outcome, Outcome::Finished { .. }) {
            at_leader::start_unblocked(&mut self.core, shard);
        }
        // Then comes the request that waits for the entry, if this leader has proposed it.
        let Some(replica) = self.core.replicas.get_mut(&shard) else { return };
        let Some(PendingWrite { reply_to, bytes, hold, if_aborted }) =
            replica.pending.remove(&index)
        else {
            return;
        };
        self.core.pending_bytes.give_back(bytes);
        // The locks are released before other shards are told. One of them may be led by this node,
        // which then handles the message at once and must find the locks as the entry has left
        // them.
        let rolled_back = replica.locking.rolled_back(&hold);
        replica.locking.unlock(&hold);
        finish::on_ended(&mut self.core, shard, &hold, &outcome);
        // The victim of a deadlock often has a prepare under way on another shard. Its locks must not wait for a
        // timeout.
        if let Some(txn) = rolled_back {
            finish::resolve(&mut self.core, shard, txn);
        }
        if let Some(reply_to) = reply_to {
            let is_aborted =
                matches!(outcome, Outcome::Decided { outcome: TxnOutcome::Aborted, .. });
            let reply: ClientReply = match if_aborted.filter(|_| is_aborted) {
                Some(refusal) => *refusal,
                None => self.reply_to_applied(shard, outcome, hold),
            };
            self.core.reply(reply_to, reply);
        }
    }

    /// The answer to a request whose entry was applied.
    fn reply_to_applied(&self, shard: ShardId, outcome: Outcome, hold: Hold) -> ClientReply {
        match outcome {
            Outcome::Written(WriteResult::Done(done)) => match done.result {
                Err(ValueError { kind: ErrorKind::Unchecked, text }) => {
                    self.core.unchecked(shard, text)
                }
                _ => ClientReply::Written(WriteResult::Done(done)),
            },
            Outcome::Written(result) => ClientReply::Written(result),
            Outcome::None
                if matches!(
                    hold,
                    Hold::InFlight(_) | Hold::Write(_) | Hold::EtcdKeys(_) | Hold::EtcdState
                ) =>
            {
                ClientReply::Refused(Refusal::Other {
                    code: Refusal::RESULT_KEPT,
                    class: RefusalClass::Unknown,
                    text: "the node has too little free memory for the result; retry later".into(),
                })
            }
            Outcome::SessionOpened(session) => match self.core.applied_schema(shard) {
                Some(schema) if schema.enforced().next().is_some() => {
                    ClientReply::SessionWith(session, schema.clone())
                }
                Some(_) | None => ClientReply::SessionOpened(session),
            },
            Outcome::SessionExpired => ClientReply::Refused(Refusal::SessionExpired),
            Outcome::Superseded => ClientReply::Refused(Refusal::Superseded),
            Outcome::Prepared { min_commit, .. } => {
                ClientReply::Txn(TxnReply::Prepared { min_commit })
            }
            Outcome::Decided { outcome: TxnOutcome::Committed { commit_ts }, .. } => {
                ClientReply::Txn(TxnReply::Committed { commit_ts })
            }
            Outcome::Decided { outcome: TxnOutcome::Aborted, .. } => {
                let Hold::Abort(reason) = hold else { return aborted(AbortReason::GivenUp) };
                aborted(reason)
            }
            outcome @ (Outcome::None
            | Outcome::MapChanged(_)
            | Outcome::MemberAdded { .. }
            | Outcome::MetaRefused(_)
            | Outcome::BoundRaised { .. }
            | Outcome::WatermarkRaised { .. }
            | Outcome::Finished { .. }
            | Outcome::Forgotten { .. }
            | Outcome::LevelRaised { .. }
            | Outcome::Local(_)) => admin::reply_to_applied(&self.core, &self.upgrade, outcome),
        }
    }
}
