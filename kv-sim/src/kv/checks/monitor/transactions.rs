//! The steps of two-phase commit over all shards, and the victims of deadlocks.

use std::collections::BTreeMap;

use kv_types::etcd;
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::machine::Command;
use kv_types::op::{Key, WriteOp};
use kv_types::storage::Outcome;
use kv_types::txn::{AbortReason, Age, Decision, Part, TxnId, TxnOutcome, TxnWrite};
use kv_types::wire::{ClientReply, ClientRequest, TxnReply};

use super::rule::{ByShard, Verdict};

/// The transactions of the whole cluster.
#[derive(Debug, Default)]
pub(super) struct Transactions {
    prepared: ByShard<Vec<Prepared>>,
    ages: BTreeMap<TxnId, Age>,
}

/// A part that is prepared and not finished.
#[derive(Debug)]
struct Prepared {
    txn: TxnId,
    part: Part,
    min_commit: Timestamp,
    /// The decision in the anchor's log. Without one, the part may only abort.
    outcome: TxnOutcome,
}

impl Prepared {
    fn writes(&self, key: &Key) -> bool {
        self.part.writes.iter().any(|write| write.key.bytes == key.bytes && write.target() == *key)
    }

    fn locks(&self, key: &Key) -> bool {
        let Part { reads, ranges, .. } = &self.part;
        self.writes(key) || reads.contains(key) || ranges.iter().any(|range| range.contains(key))
    }
}

impl Transactions {
    pub(super) fn on_command(
        &mut self,
        shard: ShardId,
        command: &Command,
        outcome: &Outcome,
    ) -> Verdict {
        match (command, outcome) {
            (Command::Update { op: WriteOp::Etcd { key, write }, .. }, Outcome::Written(_))
                if write.op.needs_keys() =>
            {
                self.check_etcd_free(shard, key.keyspace)?;
            }
            (Command::Update { op: WriteOp::Etcd { .. }, .. }, _) => {}
            (Command::ExpireLeases { keyspace, .. }, _) => {
                self.check_etcd_free(shard, *keyspace)?
            }
            (Command::Write { op, .. } | Command::Update { op, .. }, Outcome::Written(_)) => {
                self.check_free(shard, op.key())?;
            }
            (
                Command::Prepare { txn, part, .. },
                Outcome::Prepared { prepared: Some(_), min_commit, .. },
            ) => {
                let is_free: Verdict = self.check_part(shard, part);
                let (txn, part, min_commit) = (*txn, part.clone(), *min_commit);
                self.prepared.of(shard).push(Prepared {
                    txn,
                    part,
                    min_commit,
                    outcome: TxnOutcome::Aborted,
                });
                is_free?;
            }
            // A repeated commit has another timestamp than the one that counts.
            (
                Command::Decide {
                    txn,
                    decision: Decision::Commit { commit_ts, writes, participants },
                    ..
                },
                Outcome::Decided { outcome: TxnOutcome::Committed { commit_ts: decided }, .. },
            ) if commit_ts == decided => {
                self.on_commit(*txn, *commit_ts, participants)?;
                self.check_writes(shard, writes)?;
            }
            (Command::Finish { txn, outcome }, _) => {
                let parts: &mut Vec<Prepared> = self.prepared.of(shard);
                if let Some(at) = parts.iter().position(|part| part.txn == *txn) {
                    let decided: TxnOutcome = parts.swap_remove(at).outcome;
                    require!(
                        Transactions,
                        *outcome == decided,
                        "ends {txn} in {shard} as {outcome:?}, not {decided:?}"
                    );
                }
            }
            (Command::Forget { txns }, _) => {
                for (waiting, parts) in self.prepared.iter() {
                    for Prepared { txn, .. } in parts {
                        require!(
                            Transactions,
                            !txns.contains(txn),
                            "forgets {txn}, for which {waiting} waits"
                        );
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn on_commit(&mut self, txn: TxnId, commit_ts: Timestamp, participants: &[ShardId]) -> Verdict {
        for shard in participants {
            let is_ready = |part: &&mut Prepared| part.txn == txn && part.min_commit <= commit_ts;
            let part: Option<&mut Prepared> = self.prepared.of(*shard).iter_mut().find(is_ready);
            require!(
                Transactions,
                part.is_some(),
                "commits {txn}, and {shard} is not prepared for {commit_ts}"
            );
            part.into_iter().for_each(|part| part.outcome = TxnOutcome::Committed { commit_ts });
        }
        Ok(())
    }

    fn check_part(&mut self, shard: ShardId, part: &Part) -> Verdict {
        for other in self.prepared.of(shard).iter() {
            let is_free: bool = !part.reads.iter().any(|key| other.writes(key));
            require!(
                Transactions,
                is_free,
                "prepares a read of what {} writes in {shard}",
                other.txn
            );
        }
        self.check_writes(shard, &part.writes)
    }

    fn check_writes(&mut self, shard: ShardId, writes: &[TxnWrite]) -> Verdict {
        writes.iter().try_for_each(|write| self.check_free(shard, &write.target()))
    }

    /// A request of the etcd API may read or write any of its keys.
    fn check_etcd_free(&mut self, shard: ShardId, keyspace: KeyspaceId) -> Verdict {
        let all = etcd::key_range(keyspace, &etcd::ALL);
        let writes = self.prepared.of(shard).iter().flat_map(|other| &other.part.writes);
        let held: Option<Key> = writes.map(TxnWrite::target).find(|key| all.contains(key));
        held.map_or(Ok(()), |key| self.check_free(shard, &key))
    }

    /// The locks of a prepared transaction hold through all changes of the leader.
    fn check_free(&mut self, shard: ShardId, key: &Key) -> Verdict {
        for other in self.prepared.of(shard).iter() {
            require!(
                Transactions,
                !other.locks(key),
                "writes {key:?}, which {} has prepared",
                other.txn
            );
        }
        Ok(())
    }

    pub(super) fn on_request(&mut self, request: &ClientRequest) {
        if let ClientRequest::TxnWith(step) = request {
            self.ages.entry(step.txn).or_insert(step.age);
        }
    }

    /// The youngest gives way, so that a transaction which tries again wins in the end.
    pub(super) fn on_reply(&self, reply: &ClientReply) -> Verdict {
        if let ClientReply::Txn(TxnReply::Aborted(AbortReason::Deadlock { cycle })) = reply {
            let ages: Vec<Option<&Age>> = cycle.iter().map(|txn| self.ages.get(txn)).collect();
            require!(
                Transactions,
                ages.len() > 1 && ages.iter().max() == ages.first(),
                "aborts the first of a deadlock with the ages {ages:?}"
            );
        }
        Ok(())
    }
}
