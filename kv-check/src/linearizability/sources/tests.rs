//! The solver against the search, on random histories whose values come back.
//!
//! Would go wrong without it: the solver forbids a choice that is possible, or allows one that is
//! not.

use super::super::breadth::BreadthFirst;
use super::super::moves::Walk;
use super::super::problem::Problem;
use super::super::search::Answer;
use super::super::tests::verify_order;
use super::decide;
use crate::budget::Options;
use crate::support::{Rng, Workload, mutate, record};
use crate::{History, MicroOp, operation};

/// Number of histories with an order, without one, and of those that the solver does not cover.
#[derive(Debug, Default)]
struct Counts {
    holds: u32,
    violated: u32,
    left_out: u32,
}

fn workload(rng: &mut Rng) -> Workload {
    Workload {
        clients: 2 + rng.below(7),
        operations: 2 + rng.below(24),
        keys: 1,
        values: 1 + rng.below(6),
        unknown: [0, 20, 60][rng.below(3)],
        unknown_max: 5,
        failed: [0, 15][rng.below(2)],
        reported: [100, 95][rng.below(2)],
        versions: 0,
        slow: [0, 60, 90][rng.below(3)],
    }
}

/// Compares both on the history as far as it happened before `cut`.
fn compare(history: &History, cut: usize, seed: u64, counts: &mut Counts) {
    let operations = operation::pair_one(history).unwrap();
    let problem = Problem::new(&operations, cut);
    let unlimited = Options { budget_steps: None, ..Options::default() };
    let Some(answer) = decide(&problem, unlimited.steps(0)) else {
        counts.left_out += 1;
        return;
    };
    let search = BreadthFirst::new(Walk::new(&problem, unlimited.steps(0))).run();
    match (answer, search) {
        (Answer::Order(order), Answer::Order(_)) => {
            verify_order(&problem, &order, seed);
            counts.holds += 1;
        }
        (Answer::Impossible { .. }, Answer::Impossible { .. }) => counts.violated += 1,
        (answer, search) => panic!("seed {seed}, cut {cut}: {answer:?}, but {search:?}"),
    }
}

#[test]
fn the_solver_agrees_with_the_search() {
    let mut counts = Counts::default();
    for seed in 0..kv_features::scaled(4_000, 40_000) {
        let mut rng = Rng(seed);
        let mut history = record(&mut rng, &workload(&mut Rng(seed)));
        let cut = rng.below(history.events.len() + 1);
        compare(&history, usize::MAX, seed, &mut counts);
        for _ in 0..2 {
            mutate(&mut rng, &mut history);
            compare(&history, usize::MAX, seed, &mut counts);
            compare(&history, cut, seed, &mut counts);
        }
    }
    let Counts { holds, violated, left_out } = counts;
    assert!(violated > 1_000 && holds > violated / 2 && left_out < holds, "{counts:?}");
}

/// Many clients at once write and read values that come back; a read sees what was there long ago.
#[test]
fn many_clients_cost_few_steps() {
    let mut violated = 0;
    for seed in 0..20 {
        let mut rng = Rng(seed);
        let values = 10 + 5 * rng.below(7);
        let workload = Workload {
            clients: 50,
            operations: 160,
            values,
            unknown: 0,
            failed: 0,
            reported: 100,
            slow: 90,
            ..workload(&mut rng)
        };
        let mut history = record(&mut rng, &workload);
        for _ in 0..5 {
            mutate(&mut rng, &mut history);
        }
        let is_read = |event: &crate::Event| matches!(event.ops[..], [MicroOp::Get { .. }]);
        assert!(history.events.iter().any(is_read));
        let operations = operation::pair_one(&history).unwrap();
        let problem = Problem::new(&operations, usize::MAX);
        let options = Options { budget_steps: Some(200_000), ..Options::default() };
        match decide(&problem, options.steps(0)) {
            Some(Answer::Impossible { .. }) => violated += 1,
            Some(Answer::Order(order)) => verify_order(&problem, &order, seed),
            other => panic!("seed {seed}, {values} values: {other:?}"),
        }
    }
    assert!(violated > 5, "{violated}");
}
