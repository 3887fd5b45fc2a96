//! Random updates of large values of each type, whose patches must turn a copy into the original.

use alloc::format;

use super::super::set::Draws;
use super::super::{Keep, NewId, Number};
use super::*;

/// One key with all versions of its rows.
#[derive(Clone, Default)]
struct Stored {
    head: Option<Datum>,
    rows: BTreeMap<(Key, Timestamp), Option<Bytes>>,
    now: Timestamp,
    last_generation: u64,
}

impl Stored {
    fn row(&self, key: &Key, at: Timestamp) -> Option<(Timestamp, Bytes)> {
        let mut versions = self.rows.range((key.clone(), Timestamp(0))..=(key.clone(), at));
        let ((_, version), content) = versions.next_back()?;
        Some((*version, content.clone()?))
    }

    fn run(&mut self, ops: &[Op]) -> Output {
        self.now = self.now.after(1);
        let mut generation = self.last_generation;
        let fetch = &mut |key: &Key| self.row(key, self.now).map(|(_, content)| content);
        let head = (KeyspaceId::DEFAULT, self.head.clone());
        let mut slot = Slot::open(head, fetch, self.now.into(), u64::MAX).unwrap();
        let output = ops.iter().fold(Output::None, |_, op| slot.run(op).unwrap());
        let saved = slot.save(&mut generation).unwrap();
        (self.head, self.last_generation) = (saved.head, generation);
        for (node, content) in saved.nodes {
            self.rows
                .insert((node_key(KeyspaceId::DEFAULT, saved.generation, node), self.now), content);
        }
        output
    }

    fn patch_since(&self, old: (Timestamp, Datum)) -> Option<Patch> {
        let versions = [old, (self.now, self.head.clone().unwrap())];
        Patch::between(KeyspaceId::DEFAULT, versions, &mut |key, at| self.row(key, at)).unwrap()
    }
}

fn update(kind: Kind, draws: &mut Draws, only_adds: bool) -> Op {
    let name = Bytes::from(format!("{:040}", draws.below(4_000)));
    let number = draws.below(1_000);
    let end = if draws.below(2) == 0 { End::Front } else { End::Back };
    match (kind, if only_adds { 0 } else { draws.below(8) }) {
        (Kind::String, 0..4) => Op::String(StringOp::Append(name)),
        (Kind::String, _) => Op::String(StringOp::SetRange(number * 130, name)),
        (Kind::List, 0..4) => Op::List(ListOp::Push(end, vec![name])),
        (Kind::List, 4) => Op::List(ListOp::Pop(end, number % 30)),
        (Kind::List, 5) => Op::List(ListOp::Set(number.cast_signed(), name)),
        (Kind::List, 6) => Op::List(ListOp::Remove(1, name)),
        (Kind::List, _) => Op::List(ListOp::Insert { side: end, pivot: name, value: "new".into() }),
        (Kind::Set, 0..5) => Op::Set(SetOp::Add(vec![name])),
        (Kind::Set, _) => Op::Set(SetOp::Pop(number % 5)),
        (Kind::SortedSet, 0..5) => {
            Op::Sorted(SortedOp::Add(vec![(name, Number(number as f64 - 500.5))], When::Always))
        }
        (Kind::SortedSet, _) => Op::Sorted(SortedOp::Pop(end, number % 5)),
        (Kind::Hash, 0..5) => Op::Hash(HashOp::Add(name, 1)),
        (Kind::Hash, _) => Op::Hash(HashOp::Remove(vec![name])),
        (Kind::Stream, 0..7) => Op::Stream(StreamOp::Add(NewId::Any, name, None)),
        (Kind::Stream, _) => Op::Stream(StreamOp::Trim(Keep::Newest(0), number % 30)),
    }
}

#[test]
fn a_patch_turns_a_copy_into_the_original_and_is_as_small_as_the_change() {
    let (from, limit) = (End::Front, u64::MAX);
    let reads = [
        (Kind::String, Op::String(StringOp::Get)),
        (Kind::List, Op::List(ListOp::Range(0, -1))),
        (Kind::Set, Op::Set(SetOp::Members(None, limit))),
        (Kind::SortedSet, Op::Sorted(SortedOp::Range { span: Span::ALL, from, skip: 0, limit })),
        (Kind::Hash, Op::Hash(HashOp::Fields(Bytes::new(), limit))),
        (Kind::Stream, Op::Stream(StreamOp::Cells(Bytes::new()..StreamOp::END, from, limit))),
    ];
    let draws = &mut Draws::new(Timestamp(1));
    for (kind, read) in reads {
        let read = [read];
        let mut original = Stored::default();
        original.run(&(0..3_000).map(|_| update(kind, draws, true)).collect::<Vec<Op>>());
        let mut copy = original.clone();
        for round in 0..150 {
            let old = (original.now, original.head.clone().unwrap());
            let only_adds = round % 3 == 0;
            let count = 1 + draws.below(8) as usize;
            for _ in 0..count {
                original.run(&[update(kind, draws, only_adds)]);
            }
            let patch = original.patch_since(old).unwrap();
            assert!(!only_adds || patch.updates.len() <= count + 1, "{kind}: {patch:?}");
            assert_eq!(copy.run(&[patch.length_op()]), Output::Int(patch.old_length.unwrap()));
            copy.run(&patch.updates);
            assert!(copy.run(&read) == original.run(&read), "{kind}, round {round}");
        }
    }
}
