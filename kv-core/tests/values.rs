//! Typed values in the machine: deep trees beside simple models, and the rows that they cost and leave.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_types::id::{KeyspaceId, LogId, RequestId, SessionId, Timestamp};
use kv_types::index::{Build, SchemaChange, Shape, Source};
use kv_types::keyspace::{Catalog, HOLD_MS, Hold, KeyspaceChange};
use kv_types::level::FormatLevel;
use kv_types::machine::{
    Command, Machine, ReadView, StoredPage, decode_value, encode_value, unknown_value,
};
use kv_types::op::{Key, KeyRange, PageLimit, Value, WriteOp, WriteResult};
use kv_types::read::Newest;
use kv_types::rng::Rng;
use kv_types::storage::Outcome;
use kv_types::values::{
    End, ErrorKind, Expiry, HashOp, KeyOp, ListOp, Moment, Number, Only, Op, Output, SetOp,
    SortedOp, StringOp, When,
};

/// The newest stored form of each row, and the number of rows that were read.
#[derive(Default)]
struct View(BTreeMap<Key, (Timestamp, Bytes)>, Cell<usize>);

impl ReadView for View {
    type Error = !;

    fn newest(&self, key: &Key, _: Timestamp) -> Result<Option<Newest>, !> {
        self.1.update(|count| count + 1);
        Ok(self.0.get(key).map(|(version, stored)| (*version, decode_value(stored).unwrap())))
    }

    /// One row at a time, which no entry may notice.
    fn page(&self, range: &KeyRange, _: Timestamp, _: PageLimit) -> Result<StoredPage, !> {
        let mut rows =
            self.0.range(range.start.clone()..).take_while(|(key, _)| range.contains(key));
        let row = rows
            .next()
            .map(|(key, (at, it))| (key.clone(), *at, decode_value(it).unwrap().unwrap()));
        Ok(StoredPage {
            rows: row.into_iter().collect(),
            next: rows.next().map(|(key, _)| key.clone()),
        })
    }
}

#[derive(Default)]
struct Shard {
    machine: Machine,
    view: View,
    moment: Moment,
    sequence: u64,
    written: usize,
}

impl Shard {
    fn new() -> Self {
        let mut shard = Self::default();
        shard.apply(Command::Level(FormatLevel::NEWEST));
        shard
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let id = LogId { index: self.machine.applied().index.next(), ..LogId::default() };
        let Ok((batch, outcome)) = self.machine.apply_command(&self.view, id, command);
        self.written += batch.writes.len();
        for write in batch.writes {
            let old = match &write.value {
                Some(value) => {
                    self.view.0.insert(write.key, (write.version, encode_value(Some(value))))
                }
                None => Some(self.view.0.remove(&write.key).expect("only rows are removed")),
            };
            assert!(old.is_none_or(|(old, _)| old < write.version), "versions grow");
        }
        self.machine = Machine::decode(&self.machine.encode()).unwrap();
        self.moment.at = self.moment.at.after(1);
        outcome
    }

    fn next_request(&mut self) -> RequestId {
        self.sequence += 1;
        let (session, sequence) = (SessionId { opened_ts: Timestamp(1), nonce: 0 }, self.sequence);
        RequestId { session, sequence, acked_below: sequence }
    }

    fn request(&mut self, op: Op) -> Outcome {
        let request: RequestId = self.next_request();
        let op = WriteOp::Update { key: Key::new("k"), op: op.into() };
        self.apply(Command::Update { request, op, moment: self.moment })
    }

    fn attempt(&mut self, op: Op) -> Result<Output, ErrorKind> {
        match self.request(op) {
            Outcome::Written(WriteResult::Done(done)) => done.result.map_err(|error| error.kind),
            other => panic!("{other:?}"),
        }
    }

    fn run(&mut self, op: Op) -> Output {
        self.attempt(op).unwrap()
    }

    /// The rows that `work` reads and writes.
    fn cost(&mut self, work: impl FnOnce(&mut Self)) -> usize {
        let before = self.written + self.view.1.get();
        work(self);
        self.written + self.view.1.get() - before
    }

    fn sweep(&mut self) {
        loop {
            let cost = self.cost(|it| _ = it.apply(Command::Sweep { commit_ts: it.moment.at }));
            assert!(cost < 5_000, "a step of {cost} rows");
            if !self.machine.summary().unwrap().is_behind {
                return;
            }
        }
    }

    #[track_caller]
    fn leaves_nothing(mut self) {
        assert!(self.cost(|it| _ = it.run(Op::Key(KeyOp::Delete))) < 80, "a removal is cheap");
        self.sweep();
        assert_eq!(self.view.0.keys().next(), None);
    }
}

fn element(number: u64) -> Bytes {
    match number % 16 {
        0 => format!("{number:_>3000}"),
        1..8 => format!("{number:_<400}"),
        _ => number.to_string(),
    }
    .into()
}

#[test]
fn a_deep_list_equals_a_vector() {
    let (mut shard, mut rng, mut model) = (Shard::new(), Rng::fork(1, "list"), Vec::<Bytes>::new());
    for round in 0..2_000 {
        let most = if round % 20 < 4 { 2_000 } else { 6 };
        let count = rng.below(most) as usize;
        let (len, new) =
            (model.len(), (0..count).map(|_| element(rng.next_u64())).collect::<Vec<Bytes>>());
        let (few, at) = (count.min(len), rng.below(len as u64) as usize);
        let (op, expected) = match rng.below(if len > 0 { 8 } else { 2 }) {
            0 => {
                model.splice(..0, new.iter().rev().cloned());
                (ListOp::Push(End::Front, new), (model.len() as u64).into())
            }
            1 | 2 => {
                model.extend_from_slice(&new);
                (ListOp::Push(End::Back, new), (model.len() as u64).into())
            }
            3 => {
                (ListOp::Pop(End::Front, count as u64), Output::Items(model.drain(..few).collect()))
            }
            4 => (
                ListOp::Pop(End::Back, count as u64),
                Output::Items(model.drain(len - few..).rev().collect()),
            ),
            5 => {
                model = model[few / 2..len - few / 3].to_vec();
                (ListOp::Trim(few as i64 / 2, -1 - few as i64 / 3), Output::None)
            }
            6 => {
                model[at] = element(round);
                (ListOp::Set(at as i64, element(round)), Output::None)
            }
            _ => (
                ListOp::Range(at as i64, (at + few) as i64),
                Output::Items(model[at..len.min(at + few + 1)].to_vec()),
            ),
        };
        assert!(shard.run(Op::List(op)) == expected, "round {round}");
    }
    shard.leaves_nothing();
}

#[test]
fn a_deep_set_equals_a_set_and_shrinks_to_one_row() {
    let (mut shard, mut rng, mut model) =
        (Shard::new(), Rng::fork(1, "set"), BTreeSet::<Bytes>::new());
    for round in 0..600 {
        let members: Vec<Bytes> = (0..200).map(|_| element(rng.below(8_000))).collect();
        let adds = round % 200 < 50;
        let count = members
            .iter()
            .filter(|it| if adds { model.insert((*it).clone()) } else { model.remove(*it) })
            .count();
        let op = if adds { SetOp::Add(members) } else { SetOp::Remove(members) };
        assert_eq!(shard.run(Op::Set(op)), (count as u64).into(), "round {round}");
    }
    let all: Vec<Bytes> = model.into_iter().collect();
    assert!(shard.run(Op::Set(SetOp::Members(None, u64::MAX))) == Output::Items(all.clone()));
    shard.run(Op::Set(SetOp::Remove(all[1..].to_vec())));
    assert_eq!(shard.view.0.len(), 1);
    shard.leaves_nothing();
}

#[test]
fn the_ends_of_a_long_list_cost_about_one_row() {
    let mut shard = Shard::new();
    let push =
        |count: usize| Op::List(ListOp::Push(End::Back, vec!["sixteen bytes ..".into(); count]));
    (0..15).for_each(|_| _ = shard.run(push(100_000)));
    for op in [push(1), Op::List(ListOp::Pop(End::Front, 1))] {
        let cost = shard.cost(|shard| (0..1_000).for_each(|_| _ = shard.run(op.clone())));
        assert!(cost < 2_600, "{cost} rows for 1,000 times {op:?}");
    }
    assert_eq!(shard.attempt(Op::List(ListOp::Find("none".into()))), Err(ErrorKind::TooMuchWork));
    shard.leaves_nothing();
}

#[test]
fn a_large_result_is_repeated_from_a_row_that_goes_with_its_acknowledgement() {
    let mut shard = Shard::new();
    let large = Bytes::from(vec![7; 1 << 20]);
    shard.run(Op::List(ListOp::Push(End::Back, vec![large.clone(), "next".into()])));
    let pop = Op::List(ListOp::Pop(End::Front, 1));
    shard.run(pop.clone());
    assert!(shard.machine.encode().len() < 200);
    shard.sequence -= 1;
    assert!(shard.run(pop.clone()) == Output::Items(vec![large]));
    assert_eq!(shard.run(pop), Output::Items(vec!["next".into()]));
    assert_eq!(shard.view.0.len(), 0);
}

#[test]
fn fields_go_at_their_millisecond_and_the_hash_with_the_last_one() {
    let mut shard = Shard::new();
    for number in 0..3_000 {
        shard.run(Op::Hash(HashOp::Set(vec![(element(number), "v".into())], Only::Always)));
        let end = Expiry::At(if number == 8 { 60_000 } else { 1_000 });
        shard.run(Op::Hash(HashOp::Expire(element(number), end, When::Always)));
    }
    for (ms, len) in [(999, 3_000), (1_000, 1), (59_999, 1), (60_000, 0)] {
        shard.moment.at = Timestamp::at_millis(ms);
        assert_eq!(shard.run(Op::Hash(HashOp::Len)), Output::Int(len), "at {ms}");
        shard.sweep();
        let has_nodes =
            shard.view.0.keys().any(|key| key.keyspace == KeyspaceId::DEFAULT.of_nodes());
        assert_eq!((has_nodes, shard.view.0.is_empty()), (len > 1, len == 0), "at {ms}");
    }
}

#[test]
fn a_lifetime_keeps_its_length_while_the_clock_part_catches_up() {
    let mut shard = Shard::new();
    shard.run(Op::String(StringOp::Add(1)));
    for (lag_ms, end) in [(0, 10_000), (2_000, 12_000), (86_400_000, 15_000)] {
        shard.moment.lag_ms = lag_ms;
        shard.run(Op::Key(KeyOp::Expire(Expiry::After(10_000), When::Always)));
        assert_eq!(
            [KeyOp::ExpiresAt, KeyOp::Ttl].map(|op| shard.run(Op::Key(op))),
            [end, 10_000].map(Output::Int)
        );
    }
}

/// Replicas of all releases of a level must make the same bytes.
#[test]
fn the_stored_forms_stay() {
    let stored = |ops: &[Op]| {
        let mut shard = Shard::new();
        ops.iter().for_each(|op| _ = shard.run(op.clone()));
        shard.view.0[&Key::new("k")].1.to_vec()
    };
    let add = |step: f64| Op::String(StringOp::AddFloat(Number(step)));
    assert_eq!(stored(&[add(0.1), add(0.2)]), b"\x010.30000000000000004");
    let expire = Op::Key(KeyOp::Expire(Expiry::At(300), When::Always));
    assert_eq!(stored(&[add(1e21), expire]), b"\x02\x02\xac\x02\x001000000000000000000000");
    let score: &[u8] = &[0xbf, 0xf0, 0, 0, 0, 0, 0, 0];
    let sorted =
        [b"\x02\x01\x03\0\0\x01\x01m\x08", score, b"\0\x01\x09", score, b"m\0\0\0"].concat();
    assert_eq!(stored(&[Op::Sorted(SortedOp::Increment("m".into(), Number(1.0)))]), sorted);
    assert_eq!(unknown_value(&sorted), None);
    for later in [&[2, 9, 1, 0][..], &[2, 1, 6, 0], &[3]] {
        assert!(unknown_value(later).is_some(), "{later:?} is of a later release, and no damage");
    }
}

#[test]
fn a_large_result_does_not_wait_for_ever_and_its_request_never_runs_again() {
    let mut shard = Shard::new();
    shard.run(Op::String(StringOp::SetBit(9_999, true)));
    shard.run(Op::String(StringOp::Take));
    shard.moment.at = Timestamp::at_millis(shard.machine.summary().unwrap().due_ms.unwrap());
    shard.sweep();
    assert_eq!(shard.view.0.len(), 0);
    shard.sequence -= 1;
    assert_eq!(shard.request(Op::String(StringOp::Take)), Outcome::Superseded);
}

#[test]
fn expired_fields_take_no_room_in_a_page() {
    let mut shard = Shard::new();
    for (name, size, end) in [("a", 7 << 20, 5), ("b", 7 << 20, 5), ("c", 0, 9)] {
        shard.run(Op::Hash(HashOp::Set(vec![(name.into(), vec![0; size].into())], Only::Always)));
        shard.run(Op::Hash(HashOp::Expire(name.into(), Expiry::At(end), When::Always)));
    }
    shard.moment.at = Timestamp::at_millis(5);
    assert_eq!(
        shard.run(Op::Hash(HashOp::Fields("".into(), 2))),
        Output::Fields(vec![("c".into(), "".into())], None)
    );
}

#[test]
fn a_hold_brings_nothing_back_and_ends_without_its_reader() {
    let (mut shard, at) = (Shard::new(), Timestamp::at_millis);
    let mut catalog = Catalog::default();
    (catalog.version, catalog.holds) = (1, vec![Hold { id: 1, from: at(10), renewed: at(50) }]);
    let oldest = [
        Command::RaiseWatermark { watermark: at(20) },
        Command::Catalog(catalog.into()),
        Command::RaiseWatermark { watermark: at(90) },
        Command::Sweep { commit_ts: at(49 + HOLD_MS) },
        Command::Sweep { commit_ts: at(50 + HOLD_MS) },
    ]
    .map(|command| {
        shard.apply(command);
        shard.machine.watermark().millis()
    });
    assert_eq!(oldest, [20, 20, 20, 20, 90]);
}

#[test]
fn a_build_at_an_even_pace_tells_the_time_that_it_then_takes() {
    let (mut meta, mut shard) = (Shard::new(), Shard::new());
    for number in 0..600 {
        let (request, key) = (shard.next_request(), Key::new(format!("p/{number}")));
        let op = WriteOp::Put { key, value: Value::string("{}") };
        shard.apply(Command::Write { request, op, commit_ts: shard.moment.at });
    }
    let columns = vec!["$.a:text".parse().unwrap()];
    let shape = Shape { prefix: Key::new("p/"), source: Source::Paths, columns }.into();
    let create = SchemaChange::Create { name: "by-a".into(), shape, is_unique: false };
    let request: RequestId = meta.next_request();
    meta.apply(Command::ChangeKeyspace { request, change: KeyspaceChange::Schema(create) });
    let derived = |shard: &Shard| shard.machine.summary().unwrap().derived.unwrap();
    shard.apply(Command::Schema(derived(&meta).schema.clone()));

    // The first sweep counts the keys, and the fourth is the turn of other work.
    let steps = [10, 20, 30, 35, 40].map(|millis: u64| {
        shard.apply(Command::Sweep { commit_ts: Timestamp::at_millis(millis) });
        let Build { keys_done, left_ms, built_count, .. } = derived(&shard).builds()[0].1;
        (keys_done, left_ms, built_count)
    });
    let [third, two_thirds] = [(200, Some(20), 0), (400, Some(10), 0)];
    assert_eq!(steps, [(0, None, 0), third, two_thirds, two_thirds, (600, None, 1)]);
}
