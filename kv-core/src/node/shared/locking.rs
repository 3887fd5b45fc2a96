//! The locks of one replica, and the transactions that hold them or wait for them.
//!
//! Every replica holds the locks of the transactions that have *prepared* on its shard. They are
//! part of the replicated state, because the next leader must respect them. All other locks belong
//! to *active* transactions and exist only at the leader. They are released when the leadership
//! ends, or when the coordinator is silent for too long.
//!
//! # Rules
//!
//! - No lock is given and no write begins before the leader has applied all entries that earlier
//!   leaders committed, because they may hold locks.
//! - A write of a single key takes no lock if the key is not locked; the key is in flight until the
//!   write is applied. Otherwise the write waits for the lock like a transaction.
//! - Work that waits for a lock is registered for a timestamp only once it has the lock.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem;
use core::ops::Bound;

use kv_types::etcd;
use kv_types::id::{KeyspaceId, RequestId, ShardId, Timestamp};
use kv_types::machine::Transactions;
use kv_types::op::{Key, KeyRange};
use kv_types::storage::Outcome;
use kv_types::time::Instant;
use kv_types::txn::{Age, Grant, Part, Prepared, TxnId};

use super::waiting::{AwaitingTimestamp, Hold, LeaderQuery, ReplyTo, WaitingStep};
use crate::locks::{Acquire, LockMode, LockTable, Target};
use crate::observe::Obstacle;

/// The number of ended transactions that a leader remembers: about as many as end while a late copy
/// of a request can still arrive.
const ENDED_MAX: usize = 2_048;

/// The owner of a lock, or of a wait for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    /// A transaction.
    Txn(TxnId),
    /// A write of a single key that found the key locked, with a number that this leader gave it.
    Write(u64),
}

/// A transaction that has neither prepared nor ended on this shard, as the leader knows it.
#[derive(Debug)]
pub(crate) struct ActiveTxn {
    pub(crate) age: Age,
    pub(crate) grant: Grant,
    /// The number of steps that the coordinator has requested, repetitions included.
    pub(crate) step_count: usize,
    pub(crate) begun_at: Instant,
    /// The time of the last message of the coordinator.
    pub(crate) heard_at: Instant,
    /// The step that waits for locks.
    pub(crate) waiting: Option<WaitingStep>,
    /// True if the preparation or decision was proposed, or is about to be. The transaction then
    /// keeps its locks until the entry is applied.
    pub(crate) is_ending: bool,
    /// True if its rollback came too late, while that entry was on its way.
    pub(crate) is_rolled_back: bool,
    /// At its anchor: the prepared participants that have asked for its outcome, which its rollback settles.
    pub(crate) asked_by: Vec<(ShardId, RequestId)>,
}

/// A prepared transaction, as the shard's leader knows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InDoubt {
    /// The time at which the leader first looked at the transaction.
    pub(crate) since: Instant,
    /// The last time at which the leader heard from the coordinator or the anchor, or asked the
    /// anchor.
    pub(crate) quiet_since: Instant,
    /// True if the end of the transaction was proposed.
    pub(crate) is_finishing: bool,
}

/// The delivery of a decision to the participants.
#[derive(Clone, Debug)]
pub(crate) struct DecisionDelivery {
    /// The participants that have not reported that they applied the decision.
    pub(crate) left: BTreeSet<ShardId>,
    /// The time at which they were last told; none before the first time.
    pub(crate) told_at: Option<Instant>,
    /// True if an entry that forgets the decision was proposed.
    pub(crate) is_forgetting: bool,
}

/// Transactions that have ended lately.
#[derive(Debug, Default)]
struct Ended {
    txns: BTreeSet<TxnId>,
    /// The same transactions, the oldest first.
    order: VecDeque<TxnId>,
}

impl Ended {
    fn insert(&mut self, txn: TxnId) {
        if !self.txns.insert(txn) {
            return;
        }
        self.order.push_back(txn);
        if self.order.len() > ENDED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.txns.remove(&oldest);
        }
    }
}

/// The locks of one replica.
///
/// - Every key and range of the transactions in `transactions.prepared` is locked for them.
/// - Without these, only `ended` and `finished_ts` may hold anything unless the replica leads.
#[derive(Debug, Default)]
pub(crate) struct Locking {
    pub(crate) table: LockTable<Owner>,
    /// The unfinished transactions in the applied state.
    pub(crate) transactions: Transactions,
    /// The keys that prepared transactions write, each with its transaction.
    prepared_writes: BTreeMap<Key, TxnId>,
    pub(crate) active: BTreeMap<TxnId, ActiveTxn>,
    /// Transactions that have got a lock or begun to wait in this step, and so may have closed a deadlock.
    pub(crate) changed: Vec<TxnId>,
    ended: Ended,
    pub(crate) doubts: BTreeMap<TxnId, InDoubt>,
    pub(crate) deliveries: BTreeMap<TxnId, DecisionDelivery>,
    /// Questions of participants whose answers are on their way into the log.
    pub(crate) resolving: BTreeSet<(TxnId, ShardId)>,
    /// Writes of single keys that wait for a lock.
    pub(crate) writes: BTreeMap<u64, AwaitingTimestamp>,
    pub(crate) last_write: u64,
    /// The bytes of all prepared transactions.
    pub(crate) prepared_bytes: usize,
    /// Writes that came before this leader knew its past.
    pub(crate) early: VecDeque<AwaitingTimestamp>,
    /// Reads of keys that a prepared transaction writes.
    pub(crate) blocked: Vec<LeaderQuery>,
    /// The highest timestamp of a decision that was finished here in this term.
    pub(crate) finished_ts: Timestamp,
    /// True while a sweep waits for its timestamp, or to be applied.
    pub(crate) is_sweeping: bool,
    /// The same for the expiry of etcd leases.
    pub(crate) is_expiring: bool,
    /// For each keyspace whose etcd writes wait in `writes`, the one that claims the keys for them all.
    etcd_claims: BTreeMap<KeyspaceId, u64>,
    /// The time up to which this leader has advanced the clock of etcd leases.
    pub(crate) lease_clock_at: Option<Instant>,
}

impl Locking {
    /// The locks of a replica whose applied state has these unfinished transactions.
    pub(crate) fn new(transactions: Transactions) -> Self {
        let mut locking = Self { transactions, ..Self::default() };
        locking.lock_prepared();
        locking
    }

    /// Begins anew with the transactions of a snapshot.
    pub(crate) fn install(&mut self, transactions: Transactions) {
        let blocked = mem::take(&mut self.blocked);
        *self = Self { blocked, ..Self::new(transactions) };
    }

    fn lock_prepared(&mut self) {
        for (txn, prepared) in &self.transactions.prepared {
            lock(&mut self.table, *txn, prepared);
            let keys = prepared.part.writes.iter().map(|write| write.target());
            self.prepared_writes.extend(keys.map(|key| (key, *txn)));
            self.prepared_bytes += prepared.part.size();
        }
    }

    /// Returns whether there are no transactions.
    pub(crate) fn is_idle(&self) -> bool {
        let Transactions { prepared, decided } = &self.transactions;
        self.active.is_empty() && prepared.is_empty() && decided.is_empty()
    }

    /// Returns whether a transaction has ended here lately. A late copy of its first lock must not
    /// bring it back: its coordinator would not know about its locks and waits, and others could
    /// deadlock with it.
    pub(crate) fn has_ended(&self, txn: TxnId) -> bool {
        self.ended.txns.contains(&txn)
    }

    /// A prepared transaction that writes anything that is read here. The read must then wait for
    /// the decision, which other clients may know already. A transaction that can only commit after
    /// the timestamp of the read does not matter.
    pub(crate) fn doubt_about(&self, query: &LeaderQuery) -> Option<Obstacle> {
        planted!(ReaderPassesPrepared, return None);
        if self.prepared_writes.is_empty() {
            return None;
        }
        let (first, end) = query.subject.bounds();
        let mut written = self.prepared_writes.range::<Key, _>((Bound::Included(first), end));
        let (key, txn) = written.find(|(_, txn)| self.may_be_seen(txn, query.at))?;
        Some(Obstacle { key: key.clone(), holder: Some(*txn) })
    }

    /// Returns whether there is such a transaction for one key.
    pub(crate) fn is_in_doubt(&self, key: &Key, at: Timestamp) -> bool {
        self.prepared_writes.get(key).is_some_and(|txn| self.may_be_seen(txn, at))
    }

    fn may_be_seen(&self, txn: &TxnId, at: Timestamp) -> bool {
        self.transactions.prepared.get(txn).is_none_or(|prepared| prepared.min_commit <= at)
    }

    /// The first lock for which an owner waits.
    pub(crate) fn obstacle(&self, owner: Owner) -> Option<Obstacle> {
        let (target, mut blockers) = self.table.first_wait(owner)?;
        let (Target::Key(key) | Target::Range(KeyRange { start: key, .. })) = target;
        let holder = blockers.find_map(|blocker| match blocker {
            Owner::Txn(txn) => Some(txn),
            Owner::Write(_) => None,
        });
        Some(Obstacle { key: key.clone(), holder })
    }

    /// Returns whether a transaction would wait for a key behind another one that is not about to end.
    pub(crate) fn is_contested(&self, key: &Key, txn: TxnId) -> bool {
        let may_wait = |other: TxnId| self.active.get(&other).is_some_and(|it| !it.is_ending);
        let is_rival =
            |owner: Owner| matches!(owner, Owner::Txn(other) if other != txn && may_wait(other));
        self.table.claimants(&Target::Key(key.clone())).any(is_rival)
    }

    /// The time since which this leader knows the oldest prepared transaction.
    pub(crate) fn in_doubt_since(&self) -> Option<Instant> {
        self.doubts.values().map(|doubt| doubt.since).min()
    }

    /// Follows the outcome of an entry.
    pub(crate) fn note(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Prepared { txn, prepared: Some(prepared), .. } => {
                lock(&mut self.table, *txn, prepared);
                for write in &prepared.part.writes {
                    self.prepared_writes.insert(write.target(), *txn);
                }
                self.prepared_bytes += prepared.part.size();
            }
            Outcome::Finished { txn } => {
                self.ended.insert(*txn);
                if let Some(prepared) = self.transactions.prepared.get(txn) {
                    for write in &prepared.part.writes {
                        self.prepared_writes.remove(&write.target());
                    }
                    self.prepared_bytes -= prepared.part.size();
                    self.table.release(Owner::Txn(*txn));
                }
                self.doubts.remove(txn);
            }
            Outcome::Forgotten { txns } => {
                self.deliveries.retain(|txn, _| !txns.contains(txn));
            }
            Outcome::Prepared { .. }
            | Outcome::Decided { .. }
            | Outcome::None
            | Outcome::Written(_)
            | Outcome::SessionExpired
            | Outcome::Superseded
            | Outcome::SessionOpened(_)
            | Outcome::MapChanged(_)
            | Outcome::MemberAdded { .. }
            | Outcome::MetaRefused(_)
            | Outcome::BoundRaised { .. }
            | Outcome::WatermarkRaised { .. }
            | Outcome::LevelRaised { .. }
            | Outcome::Local(_) => {}
        }
        self.transactions.note(outcome);
    }

    /// Takes the reads that need not wait for a decision any longer.
    pub(crate) fn take_unblocked(&mut self) -> Vec<LeaderQuery> {
        let (blocked, free) = mem::take(&mut self.blocked)
            .into_iter()
            .partition(|query: &LeaderQuery| self.doubt_about(query).is_some());
        self.blocked = blocked;
        free
    }

    /// The transaction of an entry, if it was rolled back while the entry was on its way.
    pub(crate) fn rolled_back(&self, hold: &Hold) -> Option<TxnId> {
        let Hold::Txn(txn) = hold else { return None };
        self.active.get(txn)?.is_rolled_back.then_some(*txn)
    }

    /// Releases what a proposed entry held, because the entry was applied or never will be.
    pub(crate) fn unlock(&mut self, hold: &Hold) {
        match hold {
            Hold::InFlight(key) => self.table.end_write(key),
            Hold::Sweep => self.is_sweeping = false,
            Hold::EtcdKeys(keyspace) | Hold::EtcdExpiry(keyspace) => {
                self.is_expiring &= !matches!(hold, Hold::EtcdExpiry(_));
                self.table.end_range_write(&etcd::key_range(*keyspace, &etcd::ALL));
            }
            Hold::Write(number) => self.table.release(Owner::Write(*number)),
            Hold::Txn(txn) => {
                let was_active = self.active.remove(txn).is_some();
                let prepared = self.transactions.prepared.get(txn);
                if was_active && prepared.is_none() {
                    self.ended.insert(*txn);
                }
                // A prepared part keeps its locks until the decision, even if it has only read.
                let mut is_done: bool = prepared.is_none();
                planted!(
                    ReadLocksDroppedAtPrepare,
                    is_done = prepared.is_none_or(|prepared| prepared.part.writes.is_empty())
                );
                if is_done {
                    self.table.release(Owner::Txn(*txn));
                }
            }
            Hold::Resolve { txn, participant } => {
                self.resolving.remove(&(*txn, *participant));
            }
            Hold::Nothing | Hold::EtcdState | Hold::Abort(_) | Hold::Finish { .. } => {}
        }
    }

    /// Begins work that may write any etcd key of a keyspace. Returns the work that can go on, which is none if it
    /// waits for transactions; or the work itself as an error if the lock table is full.
    ///
    /// Such writes never wait for each other. So those that wait share one claim, and go on together.
    pub(crate) fn admit_etcd_write(
        &mut self,
        now: Instant,
        keyspace: KeyspaceId,
        write: AwaitingTimestamp,
    ) -> Result<Vec<AwaitingTimestamp>, Box<AwaitingTimestamp>> {
        let range: KeyRange = etcd::key_range(keyspace, &etcd::ALL);
        if self.table.is_range_free(&range) {
            self.table.begin_range_write(&range);
            return Ok(alloc::vec![write]);
        }
        self.last_write += 1;
        let (number, rank) = (self.last_write, (now, Age(u64::MAX)));
        let acquired: Acquire = match self.etcd_claims.contains_key(&keyspace) {
            true => Acquire::Waiting,
            false => self.table.acquire_since(
                Owner::Write(number),
                Target::Range(range),
                LockMode::Exclusive,
                rank,
            ),
        };
        if acquired == Acquire::Full {
            return Err(write.into());
        }
        self.etcd_claims.entry(keyspace).or_insert(number);
        self.writes.insert(number, write);
        Ok(if acquired == Acquire::Granted { self.take_granted_writes(number) } else { Vec::new() })
    }

    /// The writes that can go on because the claim of this one was granted.
    pub(crate) fn take_granted_writes(&mut self, number: u64) -> Vec<AwaitingTimestamp> {
        let Some((&keyspace, _)) = self.etcd_claims.iter().find(|(_, owner)| **owner == number)
        else {
            return Vec::from_iter(self.writes.remove(&number));
        };
        self.etcd_claims.remove(&keyspace);
        let (sharing, others): (BTreeMap<_, _>, _) = mem::take(&mut self.writes).into_iter().partition(
            |(_, write)| matches!(write.hold, Hold::EtcdKeys(own) | Hold::EtcdExpiry(own) if own == keyspace),
        );
        self.writes = others;
        let writes: Vec<AwaitingTimestamp> = sharing.into_values().collect();
        let range: KeyRange = etcd::key_range(keyspace, &etcd::ALL);
        writes.iter().for_each(|_| self.table.begin_range_write(&range));
        self.table.release(Owner::Write(number));
        writes
    }

    /// Notes the end of a transaction that has only begun to probe for a scan.
    pub(crate) fn end_unbegun(&mut self, txn: TxnId) {
        self.ended.insert(txn);
    }

    /// Drops an active transaction, unless its end is on its way. Returns the step that waited.
    pub(crate) fn drop_active(&mut self, txn: TxnId) -> Option<WaitingStep> {
        if self.active.get(&txn).is_none_or(|active| active.is_ending) {
            return None;
        }
        let active = self.active.remove(&txn)?;
        self.ended.insert(txn);
        self.table.release(Owner::Txn(txn));
        active.waiting
    }

    /// Bytes that the waiting steps and writes take of the node's budget.
    pub(crate) fn waiting_bytes(&self) -> usize {
        let steps = self.active.values().filter_map(|active| active.waiting.as_ref());
        let writes = self.writes.values().chain(&self.early).map(|write| write.bytes);
        steps.map(|step| step.bytes).chain(writes).sum()
    }

    /// Drops everything that only a leader has, because the leadership has ended. Returns the
    /// requesters that waited.
    pub(crate) fn close(&mut self) -> Vec<ReplyTo> {
        let Self { active, writes, early, blocked, transactions, .. } = mem::take(self);
        *self = Self::new(transactions);
        let steps =
            active.into_values().filter_map(|active| Some(active.waiting?.reply_to?.into()));
        let writes = writes.into_values().chain(early).map(|write| write.reply_to);
        let reads = blocked.into_iter().map(|query| query.handle.into());
        steps.chain(writes).chain(reads).collect()
    }

    /// Panics if a promise of the type is broken.
    pub(crate) fn check_invariants(&self, is_leader: bool) {
        if !is_leader {
            assert!(self.active.is_empty(), "only a leader gives out locks");
            assert!(self.writes.is_empty() && self.early.is_empty(), "only a leader has writes");
            assert!(self.blocked.is_empty(), "only a leader has reads");
            let is_quiet = self.doubts.is_empty() && self.deliveries.is_empty();
            assert!(is_quiet && self.resolving.is_empty(), "only a leader ends transactions");
        }
        let Ended { txns, order } = &self.ended;
        assert!(txns.len() == order.len() && txns.len() <= ENDED_MAX, "the oldest are forgotten");
        let prepared = self.transactions.prepared.iter();
        let bytes = prepared.clone().map(|(_, prepared)| prepared.part.size());
        assert_eq!(self.prepared_bytes, bytes.sum::<usize>(), "prepared bytes are counted");
        let mut write_count = 0;
        for (txn, Prepared { part: Part { writes, ranges, .. }, .. }) in prepared {
            let is_noted = |key: &Key| self.prepared_writes.get(key) == Some(txn);
            assert!(
                writes.iter().all(|write| is_noted(&write.target())),
                "prepared writes are found"
            );
            write_count += writes.len();
            let holds = |target, mode| self.table.holds(Owner::Txn(*txn), &target, mode);
            let is_held = |key: &Key| holds(Target::Key(key.clone()), LockMode::Exclusive);
            assert!(
                writes.iter().all(|write| is_held(&write.target())),
                "prepared keys are locked"
            );
            let is_held = |range: &KeyRange| holds(Target::Range(range.clone()), LockMode::Shared);
            assert!(ranges.iter().all(is_held), "prepared ranges are locked");
        }
        assert_eq!(self.prepared_writes.len(), write_count, "what has ended is forgotten");
    }
}

/// Takes the locks of a prepared transaction. They are free, and there is room: a leader prepares
/// only locks that its own table holds, and no table has room for more.
fn lock(table: &mut LockTable<Owner>, txn: TxnId, prepared: &Prepared) {
    planted!(PreparedLocksForgotten, return);
    let Part { reads, writes, ranges } = &prepared.part;
    let point = |key: &Key| Target::Key(key.clone());
    let reads = reads.iter().map(|key| (point(key), LockMode::Shared));
    let writes = writes.iter().map(|write| (point(&write.target()), LockMode::Exclusive));
    let mut ranges = ranges.iter();
    planted!(PreparedRangesForgotten, ranges = [].iter());
    let ranges = ranges.map(|range| (Target::Range(range.clone()), LockMode::Shared));
    for (target, mode) in ranges.chain(writes).chain(reads) {
        let acquired = table.acquire(Owner::Txn(txn), target, mode);
        assert_eq!(acquired, Acquire::Granted, "what is prepared was locked before");
    }
}
