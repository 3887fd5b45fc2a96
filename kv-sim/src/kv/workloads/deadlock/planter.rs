//! A client that plants deadlocks.
//!
//! The client begins some transactions at a time, each of which locks a key of its own, on a shard
//! of its own. When all have their keys, each asks for the key of the next one, the last for that
//! of the first: now they form a *ring* of waits, which stands until one of them gives way. A
//! transaction that gets both keys writes both and commits.
//!
//! No other client wants these keys, so the right result is known: one transaction gives way and
//! breaks the ring, and the others commit.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_router::{Call, CallError, TxnHandle, TxnOp};
use kv_task::{CallResult, Store as _, join_all};
use kv_types::id::ShardId;
use kv_types::op::Key;
use kv_types::ring;
use kv_types::txn::{AbortReason, Age};

use super::rings::RingEvent;
use crate::engine::{Boot, Completion, Draw};
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::tasks::{self, Store};
use crate::kv::clients::txn::{Attempt, Next, Op, Transaction, TxnEnd, TxnEvent, next};
use crate::scenario::Scenario;

/// Transactions of the largest ring.
const MEMBERS_MAX: usize = 6;
/// Pause before the last ring is planted once more, if something came in between.
const BACKOFF: Duration = Duration::from_millis(100);

/// The rings of a client.
pub(super) struct Planter {
    store: Store,
    pace: Pace,
    share: Share,
    /// A key for each shard that only this client uses.
    keys: Vec<Key>,
    shard_count: u32,
    /// Numbers of its transactions in the history, by their place in the ring.
    processes: [u64; MEMBERS_MAX],
    /// True if nothing ever breaks.
    is_calm: bool,
}

struct Member {
    store: Store,
    process: u64,
    attempt: Attempt,
    txn: TxnHandle,
    end: Option<TxnEnd>,
    /// Number of transactions in the deadlock, as reported to the one that gave way.
    cycle: Option<usize>,
}

impl Member {
    fn tell(&self) {
        let (transaction, end) = (self.attempt.transaction.clone(), self.end.clone());
        tasks::tell(&self.store, TxnEvent { process: self.process, transaction, end });
    }

    /// Makes the next request, or else rolls back. `on_response` is called before anything is recorded.
    async fn step(&mut self, rolls_back: bool, on_response: &(impl Fn() + Sync)) {
        let mut op: TxnOp = if rolls_back { TxnOp::Rollback } else { self.attempt.next_op() };
        loop {
            let result: CallResult =
                self.store.call(Call::Txn { txn: self.txn, op: op.clone() }).await;
            on_response();
            if let Err(CallError::Aborted(AbortReason::Deadlock { cycle })) = &result {
                self.cycle = Some(cycle.len());
            }
            match next(&op, result, &mut self.attempt.found) {
                Next::Continue => return,
                Next::Rollback => op = TxnOp::Rollback,
                Next::End(end) | Next::Retry(end) => {
                    self.end = Some(end);
                    return self.tell();
                }
            }
        }
    }

    async fn finish(&mut self, rolls_back: bool, on_response: &(impl Fn() + Sync)) {
        while self.end.is_none() {
            self.step(rolls_back, on_response).await;
        }
    }
}

impl Planter {
    pub(super) fn new(store: Store, scenario: &Scenario, boot: &Boot) -> Self {
        let (share, shard_count) = (Share::new(scenario, boot), scenario.cluster.shards);
        let client = share.client;
        let key_count = u64::from(shard_count).max(MEMBERS_MAX as u64);
        let keys = (0..key_count).map(|at| placed_key(&format!("d{client}-"), at, shard_count));
        let first_process = client * MEMBERS_MAX as u64;
        Self {
            store,
            pace: Pace::new(scenario, boot, "pace"),
            share,
            keys: keys.collect(),
            shard_count,
            processes: std::array::from_fn(|at| first_process + at as u64),
            is_calm: scenario.faults.is_empty(),
        }
    }

    pub(super) async fn run(mut self) {
        while self.store.next_operation(self.pace.pause(), &mut self.pace.rng).await {
            let (mut keys, rng) = (self.keys.clone(), &mut self.pace.rng);
            let size: u64 = rng.between(2, MEMBERS_MAX as u64);
            let keys: Vec<Key> = (0..size).map(|_| keys.remove(rng.index(keys.len()))).collect();
            self.plant(&keys).await;
        }
        self.store.until_last_work().await;
        self.is_calm = true;
        // The last ring has the keys of the client's shard and the next ones.
        let mut keys: Vec<Key> = self.keys.clone();
        keys.rotate_left(self.share.client as usize % self.keys.len());
        while !self.plant(&keys[..MEMBERS_MAX]).await {
            let pause = Duration::from_nanos(self.pace.rng.around(BACKOFF.as_nanos() as u64));
            self.store.sleep(pause).await;
        }
    }

    /// Runs one ring. Returns true if each of its members has either committed or given way.
    async fn plant(&mut self, keys: &[Key]) -> bool {
        let (start, mut members): (Duration, Vec<Member>) =
            (tasks::true_time(&self.store), Vec::new());
        for at in 0..keys.len() {
            members.push(self.begin(keys, at).await);
        }
        join_all(members.iter_mut().map(|member| member.step(false, &|| {})).collect()).await;
        // The ring is given up if a transaction did not get its own key.
        let is_closed: bool = members.iter().all(|member| member.end.is_none());
        let (store, client): (&Store, u64) = (&self.store, self.share.client);
        if is_closed {
            let shard_of = |key: &Key| ring::shard_of(key, self.shard_count);
            let shards: Vec<ShardId> = keys.iter().map(shard_of).collect();
            tasks::tell(store, (client, RingEvent::Closed { shards, is_calm: self.is_calm }));
        }
        let stands = AtomicBool::new(is_closed);
        let on_response = || {
            if stands.swap(false, Ordering::Relaxed) {
                tasks::tell(store, (client, RingEvent::Broken));
            }
        };
        join_all(members.iter_mut().map(|it| it.finish(!is_closed, &on_response)).collect()).await;

        let (mut committed_count, mut victim_count): (usize, usize) = (0, 0);
        for (member, process) in members.iter().zip(&mut self.processes) {
            committed_count += usize::from(matches!(member.end, Some(TxnEnd::Committed { .. })));
            victim_count += usize::from(member.cycle == Some(keys.len()));
            if member.end == Some(TxnEnd::Unknown) {
                *process += self.share.client_count * MEMBERS_MAX as u64;
            }
        }
        if is_closed {
            tasks::tell(store, (client, RingEvent::Ended { committed_count, victim_count }));
        }
        let completion = if committed_count > 0 { Completion::Ok } else { Completion::Failed };
        store.measure(start, completion, true);
        committed_count > 0 && committed_count + victim_count == keys.len()
    }

    async fn begin(&mut self, keys: &[Key], at: usize) -> Member {
        let (own, next) = (keys[at].clone(), keys[(at + 1) % keys.len()].clone());
        let attempt = Attempt::new(Transaction::new(vec![
            Op::Lock { key: own.clone() },
            Op::Lock { key: next.clone() },
            Op::Write { key: own, value: self.share.value() },
            Op::Write { key: next, value: self.share.value() },
        ]));
        // The one that is begun first is the oldest.
        let age = Age(self.store.now().as_nanos() + at as u64);
        let txn: TxnHandle = self.store.begin(age).await.expect("no node is asked");
        let (store, process) = (self.store.clone(), self.processes[at]);
        let member = Member { store, process, attempt, txn, end: None, cycle: None };
        member.tell();
        member
    }
}
