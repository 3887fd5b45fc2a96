//! The calls of a client on typed values.
//!
//! Where there are several types, each client also makes a keyspace, keeps some keys there for a while,
//! drops it, and begins again.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use kv_core::client::{Answer, Call, CallError, TxnHandle, TxnOp};
use kv_core::codec;
use kv_core::id::{KeyspaceId, Timestamp};
use kv_core::keyspace::{KeyspaceChange, Setting};
use kv_core::op::{Direction, Found, Key, KeyRange, Page, PageLimit, Value, WriteOp, WriteResult};
use kv_core::txn::Age;
use kv_core::values::{Done, Head, KeyOp, Lifetime, Only, Op, Output, StringOp};

use super::history::{Event, Ran};
use super::model::Step;
use super::ops::{Choice, Ops, read_all};
use crate::engine::{Boot, Draw, Kind, Phase, Rng};
use crate::kv::clients::client::{Behaviour, Share, Turn};
use crate::kv::clients::keys::placed_key;
use crate::scenario::Scenario;

/// The time limit of a call: longer than any run.
const PATIENCE: Duration = Duration::from_secs(1_000_000);
/// The most keys that all clients together read and remove at the end.
const LAST_KEYS_MAX: u64 = 1_000;
/// The size of a page, small enough that a listing takes several.
const PAGE_LIMIT: PageLimit = PageLimit { rows: 5, ..PageLimit::MAX };

/// The calls of one client.
#[derive(Debug)]
pub(super) struct Calls {
    ops: Ops,
    key_count: u64,
    shard_count: u32,
    /// The name of the client's keyspace, and its id while it exists.
    keyspace: (String, Option<KeyspaceId>),
    /// The number of drops that are still to be taken back.
    undrop_count: u32,
    last_work: VecDeque<(Key, Op)>,
}

/// The operation that is under way.
#[derive(Debug)]
pub(super) enum Open {
    Keys(Job),
    Create,
    LookUp,
    Drop,
    Undrop,
    /// Waits until all shards follow the catalog.
    Follow,
}

/// Operations on keys that belong together.
#[derive(Debug)]
pub(super) struct Job {
    scope: Scope,
    is_last_work: bool,
    /// The operations that are not answered yet.
    left: VecDeque<(Key, Op)>,
    written: Vec<Key>,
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
    pub(super) fn new(scenario: &Scenario, boot: &Boot, choice: Choice) -> Self {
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
        // Clients of an earlier release cannot.
        let undrop_count: u32 =
            if scenario.mixes_releases() || share.client % 2 == 0 { 0 } else { 2 };
        Self { last_work: last_work.collect(), undrop_count, ops, key_count, shard_count, keyspace }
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

    /// Makes the next call of a job. Half of the gets and sets are those of the first release.
    fn go_on(&mut self, turn: &mut Turn<'_, Open>, job: Job) {
        let is_plain = self.ops.rng.chance(500_000) && !job.is_last_work;
        let step = job.left.front().cloned().map(|(key, op)| match op {
            Op::String(StringOp::Get) if is_plain => TxnOp::Get { key },
            Op::String(StringOp::Set(value, Only::Always, Lifetime::Default)) if is_plain => {
                TxnOp::Put { key, value: Value::String(value) }
            }
            op => TxnOp::Run { key, ops: vec![op] },
        });
        let next = match (job.scope, job.ran.at, step) {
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
            _ => return self.end(turn, job, Ok(())),
        };
        turn.out.record(Kind::Call, &codec::encode(&job.left.front()), || format!("{next:?}"));
        turn.call(next, turn.now + PATIENCE, Open::Keys(job));
    }

    fn on_answer(&mut self, turn: &mut Turn<'_, Open>, mut job: Job, answer: Answer) {
        let done = |at: Option<Timestamp>, output: Output| Done {
            moment: at.map(Into::into),
            result: Ok(output),
        };
        let done = match answer {
            Answer::Timestamp(at) => {
                job.ran.at = Some(at);
                return self.go_on(turn, job);
            }
            Answer::Committed { commit_ts } => {
                job.ran.at = commit_ts;
                return self.end(turn, job, Ok(()));
            }
            Answer::Page(page) => {
                job.take_page(&page);
                return self.go_on(turn, job);
            }
            Answer::Done(done) => *done,
            Answer::Got(found) => {
                done(None, found.map(|Found { value: Value::String(it), .. }| it).into())
            }
            Answer::Written(WriteResult::Put { version }) => done(Some(version), true.into()),
            Answer::Buffered => done(None, true.into()),
            other => unreachable!("nobody has asked for {other:?}"),
        };
        let (key, op) = job.left.pop_front().expect("it was called");
        job.ran.steps.push(Step::new(key, &op, &done));
        if job.scope == Scope::Alone {
            job.ran.at = done.moment.map(|moment| moment.at);
        }
        self.go_on(turn, job);
    }

    fn end(&mut self, turn: &mut Turn<'_, Open>, job: Job, result: Result<(), CallError>) {
        let Job { is_last_work, written, ran, .. } = job;
        match &result {
            Ok(()) if is_last_work => drop(self.last_work.pop_front()),
            Ok(()) => {}
            Err(_) => turn.fail(),
        }
        turn.note(Event { process: turn.process(), written, result: Some(result.map(|()| ran)) });
        turn.pause();
    }

    fn change_keyspace(&mut self, turn: &mut Turn<'_, Open>) {
        let name = self.keyspace.0.clone();
        let retention = Setting::RetentionMs(Some(self.ops.rng.between(1_000, 10_000)));
        let (change, open) = match self.keyspace.1.take() {
            Some(_) => (KeyspaceChange::Drop(name), Open::Drop),
            None => (KeyspaceChange::Create(name, vec![retention]), Open::Create),
        };
        turn.call_as(
            &format!("{change:?}"),
            Call::ChangeKeyspace(change),
            turn.now + PATIENCE,
            open,
        );
    }
}

impl Behaviour for Calls {
    type Open = Open;

    const SETTLES: bool = false;

    fn begin(&mut self, turn: &mut Turn<'_, Open>) {
        let is_last_work = turn.pace.phase == Phase::Liveness;
        let count = self.ops.rng.between(2, 4);
        let (scope, left) = match self.ops.rng.below(100) {
            _ if is_last_work && self.keyspace.1.is_some() => {
                self.undrop_count = 0;
                return self.change_keyspace(turn);
            }
            _ if is_last_work => (Scope::Alone, self.last_work.iter().take(1).cloned().collect()),
            0 if self.ops.choice.kinds.len() > 1 => return self.change_keyspace(turn),
            ..15 => (Scope::Txn(turn.begin(Age(turn.now.as_nanos()))), self.draw(count, false)),
            15..22 => (Scope::Snapshot, self.draw(count, true)),
            22 if self.ops.choice.expires => (Scope::Listing, self.all_expiries()),
            _ => (Scope::Alone, self.draw(1, false)),
        };
        let written: Vec<Key> =
            left.iter().filter(|(_, op)| op.is_update()).map(|(key, _)| key.clone()).collect();
        turn.note(Event { process: turn.process(), written: written.clone(), result: None });
        self.go_on(
            turn,
            Job { scope, is_last_work, left, written, ran: Ran { at: None, steps: Vec::new() } },
        );
    }

    fn stream(&mut self) -> Option<&mut Rng> {
        Some(&mut self.ops.rng)
    }

    fn on_done(
        &mut self,
        turn: &mut Turn<'_, Open>,
        open: Open,
        result: Result<Answer, CallError>,
    ) {
        match (open, result) {
            (Open::Keys(job), Ok(answer)) => self.on_answer(turn, job, answer),
            (Open::Keys(job), Err(error)) => self.end(turn, job, Err(error)),
            (Open::Create, Ok(Answer::Done(done))) if done.result.is_ok() => {
                turn.call_as("keyspaces", Call::Keyspaces, turn.now + PATIENCE, Open::LookUp);
            }
            (Open::LookUp, Ok(Answer::Keyspaces(view))) => {
                let keyspace = view.catalog.named(&self.keyspace.0);
                self.keyspace.1 = Some(keyspace.expect("a keyspace that was made is listed").id);
                turn.pause();
            }
            (Open::Drop, Ok(Answer::Done(done)))
                if done.result.is_ok() && self.undrop_count > 0 =>
            {
                self.undrop_count -= 1;
                let change = KeyspaceChange::Undrop {
                    name: self.keyspace.0.clone(),
                    new_name: self.keyspace.0.clone(),
                };
                turn.call_as(
                    "undrop",
                    Call::ChangeKeyspace(change),
                    turn.now + PATIENCE,
                    Open::Undrop,
                );
            }
            (Open::Follow, Ok(Answer::Keyspaces(view)))
                if view.followed >= view.catalog.version =>
            {
                self.on_done(turn, Open::LookUp, Ok(Answer::Keyspaces(view)));
            }
            (Open::Undrop, Ok(Answer::Done(done))) if done.result.is_err() => turn.pause(),
            (Open::Undrop | Open::Follow, Ok(_)) => {
                turn.call_as("keyspaces", Call::Keyspaces, turn.now + PATIENCE, Open::Follow);
            }
            (Open::Drop, Ok(Answer::Done(done))) if done.result.is_ok() => turn.pause(),
            (open, result) => panic!("a change of a keyspace runs once: {open:?} gave {result:?}"),
        }
    }

    fn is_over(&self) -> bool {
        self.last_work.is_empty() && self.keyspace.1.is_none()
    }

    fn encode(result: &Result<Answer, CallError>) -> Vec<u8> {
        match result {
            Ok(Answer::Done(done)) => codec::encode(done),
            other => format!("{other:?}").into_bytes(),
        }
    }
}
