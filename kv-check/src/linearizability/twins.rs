//! Operations that do the same.
//!
//! Of two operations that may both come next and do the same, only the one that completes first
//! need be tried. Proof: take an order in which the other one comes first, and let the two change
//! places. Both were invoked before everything that is left completed, and whatever may stand
//! before the one that completes first may stand before the other one as well. The states stay the
//! same.
//!
//! Where many clients write few values, that leaves one move for each value instead of one for each
//! client.

use rustc_hash::FxHashMap;

use super::problem::Problem;
use super::window::Ops;

/// Number of operations without a twin.
const ALONE: u32 = 0;

/// For each answered operation that may change the key, a number that it shares with operations of
/// the same effect.
#[derive(Debug)]
pub(super) struct Twins(Vec<u32>);

impl Twins {
    /// Finds all that do the same.
    pub(super) fn new(problem: &Problem) -> Self {
        let answered = &problem.ops[..problem.answered as usize];
        let mut first = FxHashMap::default();
        let mut numbers = vec![ALONE; answered.len()];
        for (place, op) in answered.iter().enumerate() {
            if op.action.is_observation() {
                continue;
            }
            let next = u32::try_from(first.len() + 1).expect("fewer kinds than operations");
            let (at, number) = *first.entry((op.action, op.alternative)).or_insert((place, next));
            if at != place {
                (numbers[at], numbers[place]) = (number, number);
            }
        }
        Self(numbers)
    }

    /// Leaves out all operations of which a twin completes earlier.
    pub(super) fn leave_out(&self, problem: &Problem, ops: &mut Ops) {
        let number = |op: &u32| self.0[*op as usize];
        if ops.iter().filter(|op| number(op) != ALONE).count() < 2 {
            return;
        }
        let all = Ops::from(ops.as_slice());
        let is_earlier = |one: &u32, other: &u32| {
            number(one) == number(other)
                && problem.op(*one).completed < problem.op(*other).completed
        };
        ops.retain(|op| number(op) == ALONE || !all.iter().any(|other| is_earlier(other, op)));
    }
}
