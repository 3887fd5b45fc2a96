//! Each shortcut against all orders. `KV_CHECK_ROUNDS` sets the number of histories.

use super::{Draw, brute_force, intervals, replay};
use crate::budget::Options;
use crate::decision::Decision;
use crate::object::{
    Access, Call, NIL, Object, PENDING, Registers, StringAction, Text, prefixes, search,
    stale_read, with_rest,
};

/// Calls `check` with random histories and their verdicts. Half of the results are those of a single copy that runs
/// each call when it is invoked, so that many histories come close to holding.
fn for_histories<O: Object>(
    object: &O,
    action: impl Fn(&mut Draw, &O::State) -> O::Action,
    mut check: impl FnMut(&[Call<O::Action>], bool),
) {
    let rounds: u32 =
        std::env::var("KV_CHECK_ROUNDS").map_or(20_000, |rounds| rounds.parse().unwrap());
    let (mut draw, mut valid_count) = (Draw(11), 0);
    for _ in 0..rounds {
        let count = 3 + draw.below(7);
        let mut states = vec![object.initial()];
        let mut calls: Vec<Call<O::Action>> = Vec::new();
        for (invoked, completed) in intervals(&mut draw, count) {
            let age = draw.below(2) as usize * draw.below(states.len() as u32) as usize;
            let state = &states[states.len() - 1 - age];
            let action = action(&mut draw, state);
            states.extend(object.step(state, &action));
            calls.push(Call::new(
                invoked,
                if draw.below(6) == 0 { PENDING } else { completed },
                action,
            ));
        }
        let holds = brute_force(object, &calls);
        valid_count += u32::from(holds);
        check(&calls, holds);
    }
    assert!(
        (rounds / 20..rounds - rounds / 20).contains(&valid_count),
        "{valid_count} of {rounds} hold"
    );
}

fn agree<O: Object>(object: &O, calls: &[Call<O::Action>], decision: Decision, holds: bool) {
    match decision {
        Decision::Holds(Some(order)) if holds => replay(object, calls, &order),
        decision => {
            assert!(!holds && decision == Decision::Violated(()), "{decision:?} for {calls:?}")
        }
    }
}

#[test]
fn strings_with_ambiguous_pieces_are_decided_as_by_all_orders() {
    let action = |draw: &mut Draw, state: &<Text as Object>::State| {
        let piece = ["", "a", "a", "b", "ab", "ba", "c", "aa"][draw.below(8) as usize].to_owned();
        match draw.below(5) {
            0 => StringAction::Put(piece),
            1 | 2 => StringAction::Append(piece),
            _ => StringAction::Get(Some(state.to_string())),
        }
    };
    for_histories(&Text, action, |calls, holds| {
        agree(&Text, calls, prefixes::decide(calls, &Options::default()), holds);
    });
}

#[test]
fn registers_are_searched_and_refuted_as_by_all_orders() {
    let access = |draw: &mut Draw, state: &[i64], writes: bool| {
        let register = draw.below(2);
        match writes && draw.below(4) > 0 {
            true => Access::Write(register, [NIL, 0, 1, 2][draw.below(4) as usize]),
            false => Access::Read(register, Some(state[register as usize])),
        }
    };
    let action = |draw: &mut Draw, state: &<Registers as Object>::State| {
        let writes = draw.below(2) == 0;
        (0..=draw.below(2)).map(|_| access(draw, state, writes)).collect()
    };
    let (object, mut stale_count) = (Registers(2), 0);
    for_histories(&object, action, |calls, holds| {
        agree(&object, calls, search(&object, calls, &Options::default()), holds);
        if let Some(places) = stale_read(2, calls) {
            stale_count += 1;
            assert!(
                !holds && !brute_force(&object, &with_rest(&object, calls, &places)),
                "{calls:?}"
            );
        }
    });
    assert!(stale_count > 1_000, "{stale_count}");
}
