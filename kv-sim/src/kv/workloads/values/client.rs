//! The calls of a client on typed values.
//!
//! Where there are several types, each client also makes a keyspace, keeps some keys there for a while,
//! drops it, and begins again.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use kv_router::{Answer, Call, CallError, TxnHandle, TxnOp};
use kv_task::{Store as _, answer};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::op::{Direction, Found, Key, KeyRange, Page, PageLimit, Value, WriteOp, WriteResult};
use kv_types::txn::Age;
use kv_types::values::{Done, Head, KeyOp, Lifetime, Only, Op, Output, StringOp};

use super::history::{Event, Ran};
use super::model::Step;
use super::ops::{Choice, Ops, read_all};
use crate::engine::{Boot, Completion, Draw, Rng};
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::completion;
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::tasks::{self, Store};
use crate::scenario::Scenario;

/// The time limit of a call: longer than any run.
pub(super) const PATIENCE: Duration = Duration::from_secs(1_000_000);
/// The most keys that all clients together read and remove at the end.
const LAST_KEYS_MAX: u64 = 1_000;
/// The size of a page, small enough that a listing takes several.
const PAGE_LIMIT: PageLimit = PageLimit { rows: 5, ..PageLimit::MAX };

/// The calls of one client.
pub(super) struct Calls {
    store: Store,
    pace: Pace,
    process: u64,
    ops: Ops,
    key_count: u64,
    shard_count: u32,
    /// The name of the client's keyspace, and its id while it exists.
    keyspace: (String, Option<KeyspaceId>),
    /// The number of drops that are still to be taken back.
    undrop_count: u32,
    last_work: Vec<(Key, Op)>,
}

/// Operations on keys that belong together.
#[derive(Debug)]
struct Job {
    scope: Scope,
    is_last_work: bool,
    /// The operations that are not answered yet.
    left: VecDeque<(Key, Op)>,
    ran: Ran,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Alone,
    Snapshot,
    /// A snapshot whose listing answers the questions for expiries.
    Listing,
    Txn(TxnHandle),
}

impl Job {
    /// Records the result of the first operation that is left.
    fn take_step(&mut self, answer: Answer) {
        let done = |at: Option<Timestamp>, output: Output| Done {
            moment: at.map(Into::into),
            result: Ok(output),
        };
        let done: Done = match answer {
            Answer::Done(done) => *done,
            Answer::Got(found) => {
                done(None, found.map(|Found { value: Value::String(it), .. }| it).into())
            }
            Answer::Written(WriteResult::Put { version }) => done(Some(version), true.into()),
            Answer::Buffered => done(None, true.into()),
            other => unreachable!("nobody has asked for {other:?}"),
        };
        let (key, op) = self.left.pop_front().expect("it was called");
        self.ran.steps.push(Step::new(key, &op, &done));
        if self.scope == Scope::Alone {
            self.ran.at = done.moment.map(|moment| moment.at);
        }
    }

    /// Records the statement of a page about each key up to its end, listed or not.
    fn take_page(&mut self, page: &Page) {
        let count =
            self.left.partition_point(|(key, _)| page.next.as_ref().is_none_or(|next| key < next));
        for (key, op) in self.left.drain(..count) {
            let row = page.rows.iter().find(|row| row.key == key);
            let head =
                row.map(|row| Head::from_value(&row.found.value).expect("a listing has heads"));
            let mut note = |op: &Op, output: Output| {
                let done = Done { moment: None, result: Ok(output) };
                self.ran.steps.push(Step::new(key.clone(), op, &done));
            };
            let end = head.as_ref().map_or(-2, |head| head.expires.map_or(-1, u64::cast_signed));
            note(&op, Output::Int(end));
            if let Some(string) = head.and_then(|head| head.string) {
                note(&Op::String(StringOp::Get), Output::Bytes(string));
            }
        }
    }
}

impl Calls {
    pub(super) fn new(store: Store, scenario: &Scenario, boot: &Boot, choice: Choice) -> Self {
        let (share, ops) = (
            Share::new(scenario, boot),
            Ops { rng: Rng::fork(boot.seed, "operations", 0), choice },
        );
        let (key_count, shard_count) = (scenario.workload.keys, scenario.cluster.shards);
        let own = (0..key_count.min(LAST_KEYS_MAX)).filter(|number| share.has(*number));
        let last_work = own.flat_map(|number| {
            let key = placed_key("v", number, shard_count);
            [(key.clone(), read_all(ops.kind_of(number))), (key, Op::Key(KeyOp::Delete))]
        });
        let keyspace = (format!("c{}", share.client), None);
        let undrop_count: u32 = if share.client % 2 == 0 { 0 } else { 2 };
        let (last_work, pace) = (last_work.collect(), Pace::new(scenario, boot, "pace"));
        let process: u64 = share.client;
        Self {
            store,
            pace,
            process,
            last_work,
            undrop_count,
            ops,
            key_count,
            shard_count,
            keyspace,
        }
    }

    /// So many operations, often several in a row on one key.
    fn draw(&mut self, count: u64, only_reads: bool) -> VecDeque<(Key, Op)> {
        let (mut steps, mut number): (VecDeque<(Key, Op)>, u64) = Default::default();
        while (steps.len() as u64) < count {
            if steps.is_empty() || self.ops.rng.chance(600_000) {
                number = self.ops.rng.below(self.key_count);
            }
            let (mut key, op) = (placed_key("v", number, self.shard_count), self.ops.next(number));
            key.keyspace = self.keyspace.1.filter(|_| number < 3).unwrap_or(key.keyspace);
            steps.extend((!only_reads || !op.is_update()).then_some((key, op)));
        }
        steps
    }

    /// A question for the expiry of each key, in the order of the keys.
    fn all_expiries(&self) -> VecDeque<(Key, Op)> {
        let numbers = 0..self.key_count.min(LAST_KEYS_MAX);
        let keys: BTreeSet<Key> = numbers.map(|it| placed_key("v", it, self.shard_count)).collect();
        keys.into_iter().map(|key| (key, Op::Key(KeyOp::ExpiresAt))).collect()
    }

    pub(super) async fn run(mut self) {
        while self.store.next_operation(self.pace.pause(), &mut self.ops.rng).await {
            let count: u64 = self.ops.rng.between(2, 4);
            let (scope, left) = match self.ops.rng.below(100) {
                0 if self.ops.choice.kinds.len() > 1 => {
                    self.change_keyspace().await;
                    continue;
                }
                ..15 => {
                    let txn = self.store.begin(Age(self.store.now().as_nanos())).await;
                    (Scope::Txn(txn.expect("no node is asked")), self.draw(count, false))
                }
                15..22 => (Scope::Snapshot, self.draw(count, true)),
                22 if self.ops.choice.expires => (Scope::Listing, self.all_expiries()),
                23..26 if self.ops.choice.expires => {
                    self.store.clone().until_crash(self.read_twice()).await;
                    continue;
                }
                _ => (Scope::Alone, self.draw(1, false)),
            };
            self.run_job(scope, left).await;
        }
        self.store.until_last_work().await;
        self.undrop_count = 0;
        if self.keyspace.1.is_some() {
            self.change_keyspace().await;
        }
        for step in std::mem::take(&mut self.last_work) {
            while !self.run_job(Scope::Alone, [step.clone()].into()).await {}
        }
    }

    /// Makes and records the calls of a job. Returns true if they have succeeded.
    async fn run_job(&mut self, scope: Scope, left: VecDeque<(Key, Op)>) -> bool {
        let (store, process): (Store, u64) = (self.store.clone(), self.process);
        let written: Vec<Key> =
            left.iter().filter(|(_, op)| op.is_update()).map(|(key, _)| key.clone()).collect();
        tasks::tell(&store, Event { process, written: written.clone(), result: None });
        let (start, is_last_work): (Duration, bool) = (tasks::true_time(&store), store.is_final());
        let job = Job { scope, is_last_work, left, ran: Ran { at: None, steps: Vec::new() } };
        let result: Result<Ran, CallError> = (store.until_crash(self.execute(job)).await)
            .unwrap_or(Err(CallError::Unavailable { last: None }));
        let completion: Completion = completion::of(&result);
        store.measure(start, completion, !written.is_empty());
        tasks::tell(&store, Event { process, written, result: Some(result) });
        completion == Completion::Ok
    }

    async fn execute(&mut self, mut job: Job) -> Result<Ran, CallError> {
        while let Some(call) = self.next_call(&job) {
            // The model needs the timestamp of every update, so a client crashes only before it commits.
            if let Call::Txn { op: TxnOp::Commit, .. }
            | Call::Write(_)
            | Call::Run { at: None, .. } = call
            {
                self.store.cancel_crash();
            }
            match self.store.call(call).await? {
                Answer::Timestamp(at) => job.ran.at = Some(at),
                Answer::Committed { commit_ts } => return Ok(Ran { at: commit_ts, ..job.ran }),
                Answer::Page(page) => job.take_page(&page),
                answer => job.take_step(answer),
            }
        }
        Ok(job.ran)
    }

    /// The next call of a job. Half of the gets and sets are untyped.
    fn next_call(&mut self, job: &Job) -> Option<Call> {
        let is_plain = self.ops.rng.chance(500_000) && !job.is_last_work;
        let step = job.left.front().cloned().map(|(key, op)| match op {
            Op::String(StringOp::Get) if is_plain => TxnOp::Get { key },
            Op::String(StringOp::Set(value, Only::Always, Lifetime::Default)) if is_plain => {
                TxnOp::Put { key, value: Value::String(value) }
            }
            op => TxnOp::Run { key, ops: vec![op] },
        });
        Some(match (job.scope, job.ran.at, step) {
            (Scope::Txn(txn), _, op) => Call::Txn { txn, op: op.unwrap_or(TxnOp::Commit) },
            (Scope::Snapshot | Scope::Listing, None, _) => Call::Timestamp,
            (Scope::Listing, Some(at), Some(TxnOp::Run { key, .. })) => {
                let range = KeyRange { start: key, end: None };
                Call::ListAt {
                    range,
                    at,
                    limit: PAGE_LIMIT,
                    string_bytes_max: u32::MAX,
                    direction: Direction::Forward,
                }
            }
            (_, Some(at), Some(TxnOp::Get { key })) => Call::GetAt { key, at },
            (_, None, Some(TxnOp::Get { key })) => Call::Get { key },
            (_, _, Some(TxnOp::Put { key, value })) => Call::Write(WriteOp::Put { key, value }),
            (_, at, Some(TxnOp::Run { key, mut ops })) => {
                Call::Run { key, op: ops.remove(0).into(), at }
            }
            _ => return None,
        })
    }

    /// A transaction must be aborted before it sees that a value has expired, since it might act on the contradiction.
    async fn read_twice(&mut self) -> Result<(), CallError> {
        let (store, number): (&Store, u64) = (&self.store, self.ops.rng.below(self.key_count));
        let key: Key = placed_key("v", number, self.shard_count);
        let run = TxnOp::Run { key: key.clone(), ops: vec![read_all(self.ops.kind_of(number))] };
        // The coordinator answers a repeated get itself, but a stronger lock needs the leader.
        let reads: [TxnOp; 2] = match self.ops.rng.chance(300_000) {
            true => [TxnOp::Get { key: key.clone() }, TxnOp::GetForUpdate { key }],
            false => [run.clone(), run],
        };
        let pause = Duration::from_millis(self.ops.rng.below(200));
        let txn: TxnHandle = store.begin(Age(store.now().as_nanos())).await?;
        let read = async |op: &TxnOp| {
            store.call(Call::Txn { txn, op: op.clone() }).await.map(|answer| match answer {
                Answer::Done(done) => Answer::Done(Done { moment: None, ..*done }.into()),
                other => other,
            })
        };
        let first: Result<Answer, CallError> = read(&reads[0]).await;
        let first: Answer = first.inspect_err(|_| store.abandon(txn))?;
        store.sleep(pause).await;
        let second: Result<Answer, CallError> = read(&reads[1]).await;
        store.abandon(txn);
        let second: Answer = second?;
        let mistake = (first != second)
            .then(|| format!("in one transaction, {reads:?} give {first:?} and then {second:?}"));
        tasks::judge(store, "typed-values", None, mistake);
        Ok(())
    }

    /// Creates the client's keyspace, or drops it and perhaps brings it back.
    async fn change_keyspace(&mut self) {
        self.store.cancel_crash();
        let (name, start): (String, Duration) =
            (self.keyspace.0.clone(), tasks::true_time(&self.store));
        let retention = Setting::RetentionMs(Some(self.ops.rng.between(1_000, 10_000)));
        if self.keyspace.1.take().is_none() {
            let is_done: bool = self.change(KeyspaceChange::Create(name, vec![retention])).await;
            assert!(is_done, "a keyspace is created once");
            self.look_up(false).await;
        } else {
            assert!(self.change(KeyspaceChange::Drop(name.clone())).await, "it is dropped once");
            if self.undrop_count > 0 {
                self.undrop_count -= 1;
                if self.change(KeyspaceChange::Undrop { name: name.clone(), new_name: name }).await
                {
                    self.look_up(true).await;
                }
            }
        }
        self.store.measure(start, Completion::Ok, false);
    }

    async fn change(&self, change: KeyspaceChange) -> bool {
        let answer = self.store.call(Call::ChangeKeyspace(change)).await;
        answer::done(answer.expect("no call times out")).result.is_ok()
    }

    /// Learns the id of the keyspace. After an undrop, its keys are back only once all shards follow the catalog.
    async fn look_up(&mut self, waits_for_shards: bool) {
        while self.keyspace.1.is_none() {
            let view = self.store.call(Call::Keyspaces).await.map(answer::keyspaces);
            let view = view.expect("no call times out");
            if !waits_for_shards || view.followed >= view.catalog.version {
                let keyspace = view.catalog.named(&self.keyspace.0);
                self.keyspace.1 = Some(keyspace.expect("a keyspace that was made is listed").id);
            }
        }
    }
}
