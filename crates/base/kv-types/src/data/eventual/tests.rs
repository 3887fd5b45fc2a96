use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;

use super::{Action, Author, Cell, Origin, RETRY_ROUNDS};
use crate::id::{NodeId, Timestamp};
use crate::op::Key;
use crate::rng::Rng;
use crate::values::{
    ErrorKind, Expiry, HashOp, KeyOp, Lifetime, Only, Op, Output, SetOp, StringOp, When,
};

fn author(node: u64, now_ms: u64) -> Author {
    Author {
        node: NodeId(node),
        actor: node,
        number: now_ms,
        round: now_ms / 10,
        now_ms,
        ..Author::default()
    }
}

fn run(
    cell: &mut Cell,
    author: &Author,
    sequence: u64,
    action: impl Into<Action>,
) -> Result<Output, ErrorKind> {
    let (mut changed, origin) =
        (cell.clone(), Origin { sequence, single: 10..sequence, ..Origin::default() });
    let effect =
        changed.update(&Key::new("k"), &action.into(), (author, &origin)).map_err(|it| it.kind)?;
    *cell = changed;
    Ok(effect.output)
}

impl From<StringOp> for Action {
    fn from(op: StringOp) -> Self {
        Self::Run(Op::String(op))
    }
}

fn get(cell: &Cell, now_ms: u64) -> Output {
    cell.clone()
        .read(&Key::new("k"), &StringOp::Get.into(), Timestamp::at_millis(now_ms))
        .unwrap()
        .output
}

fn merged(one: &Cell, other: &Cell) -> Cell {
    let mut all = one.clone();
    all.merge(other.clone());
    all
}

fn put(value: &'static str, lifetime: Lifetime) -> StringOp {
    StringOp::Set(value.into(), Only::Always, lifetime)
}

#[test]
fn merges_are_commutative_associative_and_idempotent() {
    for seed in 0..300 {
        let (mut rng, mut cells): (Rng, [Cell; 3]) = (Rng::fork(seed, "cells"), Default::default());
        let mut states: Vec<Cell> = Vec::new();
        for step in 0..60 {
            let (at, name): (u64, Bytes) = (rng.below(3), format!("{}", rng.below(3)).into());
            let op = match rng.below(9) {
                0 => Op::String(put("1", Lifetime::Until(Expiry::After(rng.below(30))))),
                1 => Op::Key(KeyOp::Delete),
                2 => Op::Key(KeyOp::Expire(Expiry::After(5), When::Always)),
                3 => Op::Set(SetOp::Add(vec![name])),
                4 => Op::Set(SetOp::Remove(vec![name])),
                5 => Op::Hash(HashOp::Set(vec![(name.clone(), name)], Only::Always)),
                _ => Op::String(StringOp::Add(1)),
            };
            let (cell, author) = (
                &mut cells[at as usize],
                Author { has_siblings: seed % 4 == 0, ..author(at, step + 7 * at) },
            );
            let _ = run(cell, &author, step, Action::Run(op));
            states.push(cell.clone());
            let [a, b, c] = [(); 3].map(|()| &states[rng.below(states.len() as u64) as usize]);
            assert_eq!((merged(a, b), &merged(a, a)), (merged(b, a), a), "seed {seed}");
            assert_eq!(merged(&merged(a, b), c), merged(a, &merged(b, c)), "seed {seed}");
            cell.merge(a.clone());
        }
    }
}

#[test]
fn a_repeated_increment_counts_once_at_every_horizon_and_a_busy_counter_stays_small() {
    let (mut one, mut other) = (Cell::default(), Cell::default());
    run(&mut one, &author(1, 10), 1, StringOp::Add(5)).unwrap();
    run(&mut other, &author(2, 90), 1, StringOp::Add(5)).unwrap();
    (10..1_010)
        .for_each(|sequence| _ = run(&mut other, &author(2, 95), sequence, StringOp::Add(1)));
    one.merge(other);
    assert!(one.encode().len() < 100);
    for horizon in 0..RETRY_ROUNDS + 11 {
        one.forget(horizon);
        assert_eq!(get(&one, 0), Output::Bytes("1005".into()), "horizon {horizon}");
    }
    assert_eq!(one.due_round(), None);
}

#[test]
fn an_expired_value_beats_an_older_write_and_loses_to_a_later_one() {
    let [older, mut expiring, later] =
        [(1, Lifetime::Default), (2, Lifetime::Until(Expiry::After(8))), (3, Lifetime::Default)]
            .map(|(at, lifetime)| {
                let mut cell = Cell::default();
                run(&mut cell, &author(at, at), 0, put("v", lifetime)).unwrap();
                cell
            });
    assert_eq!([get(&expiring, 9), get(&expiring, 10)], [Output::Bytes("v".into()), Output::None]);
    expiring.expire(500, 1);
    assert_eq!(
        (get(&merged(&older, &expiring), 0), merged(&later, &expiring)),
        (Output::None, later)
    );
}
