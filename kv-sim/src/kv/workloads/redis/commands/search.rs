//! The search for an order of a round's steps that agrees with real time, and in which the [`Reference`] gives all
//! replies: that of Wing and Gong, with a memory of the positions that were reached.
//!
//! Steps of unknown outcome multiply the positions, so the search prefers those that need few of them.

use std::collections::BTreeMap;

use kv_gate::Reply;

use super::KEY_COUNT;
use super::reference::{Reference, State};
use crate::kv::checks::verdicts::dated;
use crate::kv::workloads::redis::record::Run;

/// The positions after which a round stays without a verdict.
const POSITIONS_MAX: usize = 30_000;
/// The number of steps that the search goes back before it assumes a further one of unknown outcome.
const DOUBT_COST: usize = 8;

/// The demand on a step.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Demand {
    /// It takes effect, with these replies.
    Replies(Vec<Reply>),
    /// It takes effect.
    Effect,
    /// It may take effect.
    Doubt,
    /// The blocking command would find nothing to take.
    Empty,
}

/// Something that happens at one moment from `begin` to `end`.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// The commands. One of these ways must meet the demand.
    pub(super) ways: Vec<Vec<String>>,
    pub(super) demand: Demand,
    pub(super) begin: u64,
    pub(super) end: u64,
    /// The keys that it sees, a bit for each.
    pub(super) keys: u8,
    /// True if it has no bearing on other steps, and so loses nothing by coming early.
    pub(super) is_read: bool,
    /// The step of the same connection that comes before it.
    pub(super) after: Option<usize>,
    /// The steps whose keys do not change from then until this one.
    pub(super) watches: Vec<usize>,
}

/// The result of a search.
#[derive(Debug)]
pub(super) enum Verdict {
    Ordered,
    OutOfBudget,
    /// The step at which the longest order ends, in words.
    Stuck(String),
}

#[derive(Clone, Debug)]
struct Position {
    /// The steps that must still come, by their ends.
    left: Vec<usize>,
    state: State,
    /// The doubtful steps that have taken effect.
    assumed: Vec<usize>,
    /// The latest beginning of a step so far.
    now: u64,
}

struct Search<'a> {
    run: &'a Run<'a>,
    round: u64,
    steps: &'a [Step],
    reference: Reference,
    /// The states in which a step can leave its keys, by the step and their state before it.
    results: BTreeMap<(usize, State), Vec<State>>,
}

pub(super) fn search(run: &Run<'_>, round: u64, steps: &[Step]) -> Verdict {
    let mut search =
        Search { run, round, steps, reference: Reference::new(), results: BTreeMap::new() };
    let (doubtful, mut left): (Vec<usize>, Vec<usize>) =
        (0..steps.len()).partition(|at| steps[*at].demand == Demand::Doubt);
    left.sort_by_key(|at| steps[*at].end);
    let mut best = Position { left, state: State::default(), assumed: Vec::new(), now: 0 };
    let mut open: BTreeMap<(usize, usize), Position> = [((0, 0), best.clone())].into();
    let mut seen: BTreeMap<(State, Vec<usize>), Vec<Vec<usize>>> = BTreeMap::new();
    let mut count: usize = 0;
    while let Some((_, position)) = open.pop_first() {
        if position.left.is_empty() {
            return Verdict::Ordered;
        } else if count > POSITIONS_MAX {
            return Verdict::OutOfBudget;
        }
        for next in search.successors(&position, &doubtful) {
            // A position that was reached with fewer assumptions has all the choices of this one.
            let known = seen.entry((next.state, next.left.clone())).or_default();
            if !known.iter().any(|assumed| assumed.iter().all(|at| next.assumed.contains(at))) {
                known.push(next.assumed.clone());
                count += 1;
                open.insert((next.left.len() + DOUBT_COST * next.assumed.len(), count), next);
            }
        }
        if position.left.len() < best.left.len() {
            best = position;
        }
    }
    let step @ Step { ways, demand, begin, end, .. } = &steps[best.left[0]];
    let (_, replies) = search.reference.run(round, best.state, &ways[0], search.clock_ms(step));
    let mistake: String = format!(
        "no order explains {:?} from {begin} to {end} ns, {demand:?}; \
         apart from watches and expiry, the longest one gives {replies:?}",
        ways[0]
    );
    // A command without a reply has no end.
    Verdict::Stuck(dated(if *end < u64::MAX { *end } else { *begin }, mistake))
}

/// The state with the values of `chosen` for some keys, and those of `rest` for the others.
fn mixed(keys: u8, chosen: State, rest: State) -> State {
    State(std::array::from_fn(|key| if keys >> key & 1 == 1 { chosen.0[key] } else { rest.0[key] }))
}

impl Search<'_> {
    fn clock_ms(&self, step: &Step) -> [u64; 2] {
        [step.begin, step.end].map(|at| self.run.clock_ms(at))
    }

    fn successors(&mut self, position: &Position, doubtful: &[usize]) -> Vec<Position> {
        let (steps, Position { left, state, assumed, now }) = (self.steps, position);
        let is_ready = |at: &usize| {
            let Step { begin, end, after, .. } = &steps[*at];
            *begin <= steps[left[0]].end
                && end >= now
                && !assumed.contains(at)
                && after.is_none_or(|before| !left.contains(&before))
        };
        let keeps_watched = |new: State, except: Option<usize>| {
            let watches =
                left.iter().filter(|at| Some(**at) != except).flat_map(|at| &steps[*at].watches);
            watches
                .filter(|watch| !left.contains(watch))
                .all(|watch| mixed(steps[*watch].keys, new, *state) == *state)
        };
        let mut ready: Vec<usize> = left.iter().chain(doubtful).copied().filter(is_ready).collect();
        ready.sort_by_key(|at| !steps[*at].is_read);
        let mut all: Vec<Position> = Vec::new();
        for (at, step) in ready.into_iter().map(|at| (at, &steps[at])) {
            for before in
                self.expired(step, *state).into_iter().filter(|new| keeps_watched(*new, None))
            {
                for after in
                    self.results(at, before).into_iter().filter(|new| keeps_watched(*new, Some(at)))
                {
                    let mut next =
                        Position { state: after, now: step.begin.max(*now), ..position.clone() };
                    next.left.retain(|other| *other != at);
                    next.assumed.extend((step.demand == Demand::Doubt).then_some(at));
                    let passes = |other: &usize| (*now..next.now).contains(&steps[*other].end);
                    if step.is_read && after == *state && !doubtful.iter().any(passes) {
                        return vec![next];
                    }
                    all.push(next);
                }
            }
        }
        all
    }

    /// The states that a step can find, if values expire before it.
    fn expired(&self, step: &Step, state: State) -> Vec<State> {
        let mut states: Vec<State> = vec![state];
        for key in (0..KEY_COUNT).filter(|key| step.keys >> key & 1 == 1) {
            let Some([earliest, latest]) = self.reference.end_of(state.0[key]) else { continue };
            let [begin, end] = self.clock_ms(step);
            let gone: Vec<State> =
                states.iter().map(|state| mixed(1 << key, State::default(), *state)).collect();
            states.retain(|_| begin < latest);
            states.extend(gone.into_iter().filter(|_| earliest <= end));
        }
        states
    }

    /// The states that a step can leave while it meets its demand.
    fn results(&mut self, at: usize, state: State) -> Vec<State> {
        let step: &Step = &self.steps[at];
        let (own, clock_ms) = (mixed(step.keys, state, State::default()), self.clock_ms(step));
        let result = |commands: &Vec<String>| {
            let (after, replies) = self.reference.run(self.round, own, commands, clock_ms);
            match &step.demand {
                Demand::Replies(real) => (0..real.len())
                    .all(|at| self.reference.agrees(&commands[at], &replies[at], &real[at]))
                    .then_some(after),
                Demand::Effect | Demand::Doubt => Some(after),
                // A key that has got another type during a wait counts as empty.
                Demand::Empty => {
                    matches!(replies[0], Reply::Null | Reply::NullArray | Reply::Error(_))
                        .then_some(own)
                }
            }
        };
        let results = self
            .results
            .entry((at, own))
            .or_insert_with(|| step.ways.iter().filter_map(result).collect());
        results.iter().map(|after| mixed(step.keys, *after, state)).collect()
    }
}
