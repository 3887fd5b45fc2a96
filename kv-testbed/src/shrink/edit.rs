//! The ways in which a scripted run gets smaller.
//!
//! Every second candidate is the next of a fixed list, large steps first, which ends with each single line. The others
//! are drawn, and also move times and change the seed: a removal that misses the bug by luck gets many more chances.

use std::ops::Range;

use super::{Candidate, Failure, SEED_LIMIT, Setup};
use crate::rng::{Draw as _, Rng};
use crate::script::{Script, ScriptedOperation};

/// Lines up to which each is removed alone, and else the number of pieces.
const SINGLES_MAX: usize = 32;
const PIECES_MAX: usize = 8;
/// Idle time that is not worth a try, in nanoseconds.
const GAP_MIN: u64 = 200_000_000;

#[derive(Clone, Debug)]
enum Edit {
    /// Takes the smaller setup with this number.
    Setup(usize),
    Faults(Range<usize>),
    Operations(Range<usize>),
    /// Removes all operations of a client.
    Client(u16),
    /// Removes each operation with this chance in a million.
    Thin(u32),
    /// Moves all from a time on earlier by so much.
    Gap(u64, u64),
}

/// The candidates that follow from one failure.
pub(super) struct Edits<T> {
    base: Candidate<T>,
    setups: Vec<T>,
    listed: Vec<Edit>,
    salt: u64,
}

/// All of a list, its halves, and so on.
fn pieces(count: usize) -> Vec<Range<usize>> {
    let least: usize = if count <= SINGLES_MAX { 1 } else { count.div_ceil(PIECES_MAX) };
    let sizes =
        std::iter::successors(Some(count), |size| (*size > least).then(|| size.div_ceil(2)));
    let of_size =
        |size: usize| (0..count).step_by(size.max(1)).map(move |at| at..count.min(at + size));
    sizes.flat_map(of_size).collect()
}

/// A piece of a list that is not empty; each order of magnitude is equally likely.
fn any_piece(count: usize, rng: &mut Rng) -> Range<usize> {
    let most: usize = count >> rng.below(u64::from(count.ilog2()) + 1);
    let size: usize = 1 + rng.index(most);
    let start: usize = rng.index(count - size + 1);
    start..start + size
}

fn operations(script: &Script) -> &[ScriptedOperation] {
    script.operations.as_deref().unwrap_or_default()
}

fn times(script: &mut Script) -> impl Iterator<Item = &mut u64> {
    let operations = script.operations.iter_mut().flatten().map(|operation| &mut operation.at);
    script.faults.iter_mut().map(|fault| &mut fault.at).chain(operations)
}

impl<T: Setup> Edits<T> {
    /// None if there is no script, or nothing left to remove.
    pub(super) fn of(failure: &Failure<T>, rng: &mut Rng) -> Option<Self> {
        let mut script: Script = failure.script.clone()?;
        let setups: Vec<T> = [failure.shorter(), failure.setup.smaller()].concat();
        let mut starts: Vec<u64> = times(&mut script).map(|at| *at).chain([0]).collect();
        starts.sort_unstable();
        let gaps = starts.windows(2).filter(|pair| pair[1] - pair[0] >= 2 * GAP_MIN);
        let gaps = gaps.map(|pair| Edit::Gap(pair[1], (pair[1] - pair[0]) / 2));
        let listed: Vec<Edit> = (pieces(script.faults.len()).into_iter().map(Edit::Faults))
            .chain(pieces(operations(&script).len()).into_iter().map(Edit::Operations))
            .chain((0..setups.len()).map(Edit::Setup))
            .chain(gaps)
            .collect();
        let base =
            Candidate { setup: failure.setup.clone(), seed: failure.seed, script: Some(script) };
        (!listed.is_empty()).then(|| Self { base, setups, listed, salt: rng.next_u64() })
    }

    /// The candidate with this number; none if its edit has changed nothing.
    pub(super) fn candidate(&self, number: u64) -> Option<Candidate<T>> {
        let mut rng = Rng::fork(self.salt, "edit", number);
        let Candidate { mut setup, mut seed, script } = self.base.clone();
        let mut script: Script = script?;
        let listed: Option<&Edit> =
            self.listed.get(number as usize / 2).filter(|_| number.is_multiple_of(2));
        let edit: Edit = listed.cloned().unwrap_or_else(|| self.any(&script, &mut rng));
        let count: usize = operations(&script).len();
        match edit {
            Edit::Setup(index) => setup = self.setups[index].clone(),
            Edit::Faults(range) => drop(script.faults.drain(range)),
            Edit::Operations(range) => drop(script.operations.as_mut()?.drain(range)),
            Edit::Client(client) => script.operations.as_mut()?.retain(|it| it.client != client),
            Edit::Thin(rate) => {
                script.operations.as_mut()?.retain(|_| !rng.chance(rate));
                (operations(&script).len() < count).then_some(())?;
            }
            Edit::Gap(from, length) => {
                times(&mut script).filter(|at| **at >= from).for_each(|at| *at -= length);
                let safety: u64 =
                    setup.config(seed).safety.saturating_sub(length - length % (GAP_MIN / 2));
                setup = setup.shortened(safety)?;
            }
        }
        if listed.is_none() {
            match rng.below(6) {
                0 => seed = rng.below(SEED_LIMIT),
                1 | 2 => jiggle(&mut script, &mut rng),
                _ => {}
            }
        }
        let script: Script = script.fitted(&setup.config(seed), u64::MAX);
        Some(Candidate { setup, seed, script: Some(script) })
    }

    fn any(&self, script: &Script, rng: &mut Rng) -> Edit {
        let (faults, operations) = (script.faults.len(), operations(script));
        match rng.below(10) {
            0..3 if faults > 0 => Edit::Faults(any_piece(faults, rng)),
            3..6 if !operations.is_empty() => Edit::Operations(any_piece(operations.len(), rng)),
            6 if !operations.is_empty() => {
                Edit::Client(operations[rng.index(operations.len())].client)
            }
            7 if !operations.is_empty() => Edit::Thin(rng.between(50_000, 700_000) as u32),
            8 if !self.setups.is_empty() => Edit::Setup(rng.index(self.setups.len())),
            _ => self.listed[rng.index(self.listed.len())].clone(),
        }
    }
}

/// Moves one line by up to an eighth of a second; mostly by much less.
fn jiggle(script: &mut Script, rng: &mut Rng) {
    let mut all: Vec<&mut u64> = times(script).collect();
    if !all.is_empty() {
        let (index, most): (usize, u64) = (rng.index(all.len()), 1 << rng.between(20, 27));
        *all[index] = (*all[index] + rng.below(2 * most)).saturating_sub(most);
    }
    script.faults.sort_by_key(|fault| fault.at);
    script.operations.iter_mut().for_each(|all| all.sort());
}
