//! The search for an order.
//!
//! Calls are taken one after the other, each only before everything that it completed before; a call is *enabled* if
//! it was invoked before the first completion among the calls that are not taken. A configuration is the set of taken
//! calls with the state. The search turns back at every configuration that it has already entered (Lowe 2017).
//!
//! - An enabled call that is [free](Object::is_free) is taken at once, without a choice.
//! - Calls that complete early come first, and pending calls last.
//! - Of enabled calls with the same effect only one is tried: the one that completes first, or, if both are pending,
//!   the one that was invoked first. In an order where the other one comes earlier, the two can change places.
//! - A pending call is taken just in time: only if it changes the state, and only before a call that would fare
//!   differently without it. Any other order works without it too.
//! - Pending calls need not happen, so a configuration is skipped if one was entered that differs only in having used
//!   fewer of them.

use std::hash::{Hash, Hasher};

use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use super::{Call, Object, PENDING};
use crate::budget::{Options, Steps};
use crate::decision::Decision;
use crate::linearizability::{Ops, Window};

/// Looks for an order of `calls`, with the steps that `options` allow.
pub(crate) fn search<O: Object>(
    object: &O,
    calls: &[Call<O::Action>],
    options: &Options,
) -> Decision {
    Search::new(object, calls, options.steps(calls.len())).run()
}

/// A call as the search sees it.
struct Entry<'a, A> {
    /// Its place in the caller's list.
    place: usize,
    invoked: u32,
    completed: u32,
    action: &'a A,
    /// A number that all calls with the same effect share; none for an observation.
    kind: Option<u32>,
}

struct Search<'a, O: Object> {
    object: &'a O,
    /// The completed calls, and then the pending ones that may have had an effect; each by invocation.
    entries: Vec<Entry<'a, O::Action>>,
    completed_count: u32,
    /// For each pending entry, the previous one with the same effect.
    twins: Vec<Option<u32>>,
    /// For each completed entry, the earliest completion from there on.
    earliest: Vec<u32>,
    /// The sets of pending calls with which each window and state was entered. A fingerprint of 128 bits stands for
    /// those two, so no state is copied; the chance of a collision is below 2^-60 for any search that fits in memory.
    entered: FxHashMap<u128, SmallVec<Used, 1>>,
    encoding: Encoding,
    /// The places of the calls that are taken.
    order: Vec<usize>,
    /// The untried choices of all frames, the next one last.
    choices: Vec<u32>,
    steps: Steps,
}

/// The pending entries that are taken, in increasing order.
type Used = Box<[u32]>;

struct Configuration<S> {
    window: Window,
    used: Used,
    state: S,
}

/// A configuration that has a choice.
struct Frame<S> {
    configuration: Configuration<S>,
    order_length: usize,
    /// Where its choices begin.
    first_choice: usize,
    /// True if a pending call has led here from the frame before.
    follows_pending: bool,
}

/// The end of the forced moves.
enum Reached {
    Choice,
    DeadEnd,
    Goal,
}

/// Collects the bytes that a value hashes.
#[derive(Default)]
struct Encoding(Vec<u8>);

impl Hasher for Encoding {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        xxh3_128(&self.0) as u64
    }
}

impl<'a, O: Object> Search<'a, O> {
    fn new(object: &'a O, calls: &'a [Call<O::Action>], steps: Steps) -> Self {
        let mut kinds: FxHashMap<&O::Action, u32> = FxHashMap::default();
        let mut entries: Vec<Entry<'a, O::Action>> = Vec::with_capacity(calls.len());
        for (place, Call { invoked, completed, action, .. }) in calls.iter().enumerate() {
            let next = kinds.len() as u32;
            let kind =
                (!object.is_observation(action)).then(|| *kinds.entry(action).or_insert(next));
            if *completed != PENDING || kind.is_some() {
                entries.push(Entry {
                    place,
                    invoked: *invoked,
                    completed: *completed,
                    action,
                    kind,
                });
            }
        }
        entries.sort_by_key(|entry| (entry.completed == PENDING, entry.invoked));
        let completed_count = entries.partition_point(|entry| entry.completed != PENDING);
        let mut last: Vec<Option<u32>> = vec![None; kinds.len()];
        let pending = (completed_count as u32..).zip(&entries[completed_count..]);
        let twins =
            pending.map(|(number, entry)| last[entry.kind? as usize].replace(number)).collect();
        let mut earliest = vec![PENDING; completed_count + 1];
        for (number, entry) in entries[..completed_count].iter().enumerate().rev() {
            earliest[number] = earliest[number + 1].min(entry.completed);
        }
        let (entered, encoding, order, choices) = Default::default();
        let completed_count = completed_count as u32;
        Self {
            object,
            entries,
            completed_count,
            twins,
            earliest,
            entered,
            encoding,
            order,
            choices,
            steps,
        }
    }

    fn run(mut self) -> Decision {
        let mut stack: Vec<Frame<O::State>> = Vec::new();
        let state = self.object.initial();
        let mut next = Configuration { window: Window::default(), used: Used::default(), state };
        let mut is_pending = false;
        loop {
            let (first_choice, length) = (self.choices.len(), self.order.len());
            match self.advance(&mut next) {
                Reached::Goal => return Decision::Holds(Some(self.order)),
                Reached::Choice if self.enter(&next) => {
                    let order_length = self.order.len();
                    let follows_pending = is_pending && order_length == length;
                    stack.push(Frame {
                        configuration: next,
                        order_length,
                        first_choice,
                        follows_pending,
                    });
                }
                Reached::Choice | Reached::DeadEnd => self.choices.truncate(first_choice),
            }
            match self.backtrack(&mut stack) {
                Some(chosen) => (next, is_pending) = chosen,
                None if self.steps.is_spent() => return Decision::Unknown,
                None => return Decision::Violated(()),
            }
        }
    }

    fn entry(&self, number: u32) -> &Entry<'a, O::Action> {
        &self.entries[number as usize]
    }

    /// Takes calls while there is no choice, in place, and then pushes the choices.
    fn advance(&mut self, configuration: &mut Configuration<O::State>) -> Reached {
        let Configuration { window, used, state } = configuration;
        let first_choice = self.choices.len();
        while !window.is_full(self.completed_count) {
            let behind = window.behind().iter().map(|number| self.entry(*number).completed);
            let horizon = behind.fold(self.earliest[window.frontier() as usize], u32::min);
            let beyond = window.frontier()..self.completed_count;
            let mut enabled = Ops::from(window.behind());
            enabled.extend(beyond.take_while(|number| self.entry(*number).invoked < horizon));
            let free = enabled
                .iter()
                .find(|number| self.object.is_free(state, self.entry(**number).action));
            let number = match free {
                Some(number) => *number,
                None => {
                    self.push_choices(enabled, used, state, horizon);
                    let only = match self.choices[first_choice..] {
                        [] => return Reached::DeadEnd,
                        [only] if only < self.completed_count => only,
                        _ => return Reached::Choice,
                    };
                    self.choices.pop();
                    if !self.steps.take() || !self.object.apply(state, self.entry(only).action) {
                        return Reached::DeadEnd;
                    }
                    only
                }
            };
            *window = window.with(number);
            self.order.push(self.entry(number).place);
        }
        Reached::Goal
    }

    fn push_choices(&mut self, mut enabled: Ops, used: &[u32], state: &O::State, horizon: u32) {
        enabled.sort_unstable_by_key(|number| self.entry(*number).completed);
        let mut kinds = Ops::new();
        enabled.retain(|number| match self.entry(*number).kind {
            None => {
                O::IS_NONDETERMINISTIC
                    && self.object.step(state, self.entry(*number).action).is_some()
            }
            Some(kind) if kinds.contains(&kind) => false,
            Some(kind) => {
                kinds.push(kind);
                true
            }
        });
        let is_used = |number: &u32| used.binary_search(number).is_ok();
        let pending = (self.completed_count..).zip(&self.entries[self.completed_count as usize..]);
        for ((number, entry), twin) in
            pending.zip(&self.twins).take_while(|((_, entry), _)| entry.invoked < horizon)
        {
            let has_twin = twin.is_some_and(|twin| !is_used(&twin))
                || entry.kind.is_some_and(|it| kinds.contains(&it));
            if !has_twin && !is_used(&number) {
                self.choices.push(number);
            }
        }
        self.choices.extend(enabled.into_iter().rev());
    }

    /// Returns false if the configuration, or a better one, was entered before.
    fn enter(&mut self, Configuration { window, used, state }: &Configuration<O::State>) -> bool {
        self.encoding.0.clear();
        (window, state).hash(&mut self.encoding);
        let sets = self.entered.entry(xxh3_128(&self.encoding.0)).or_default();
        let is_subset = |few: &Used, many: &Used| {
            let mut rest = many.iter();
            few.len() <= many.len() && few.iter().all(|number| rest.any(|other| other == number))
        };
        // Long lists take time, which the budget must see.
        self.steps.pay(sets.len() as u64 / 16);
        if sets.iter().any(|known| is_subset(known, used)) {
            return false;
        }
        sets.retain(|known| !is_subset(used, known));
        sets.push(used.clone());
        let bytes = 2 * size_of::<(u128, SmallVec<Used, 1>)>() + size_of_val(&**used);
        self.steps.keep(bytes + self.frame_bytes(state));
        true
    }

    fn frame_bytes(&self, state: &O::State) -> usize {
        size_of::<Frame<O::State>>() + self.object.bytes(state)
    }

    /// Takes the next untried choice. Returns its configuration, and true if it was a pending call.
    fn backtrack(
        &mut self,
        stack: &mut Vec<Frame<O::State>>,
    ) -> Option<(Configuration<O::State>, bool)> {
        loop {
            let (frame, earlier) = stack.split_last()?;
            let Configuration { window, used, state } = &frame.configuration;
            if self.choices.len() == frame.first_choice {
                self.steps.release(self.frame_bytes(state));
                stack.pop();
                continue;
            }
            let number = self.choices.pop()?;
            let Entry { place, action, .. } = *self.entry(number);
            let is_pending = number >= self.completed_count;
            let Some(next) = self.object.step(state, action) else { continue };
            if !self.steps.take() {
                return None;
            }
            let before_pending = earlier.last().filter(|_| frame.follows_pending);
            let is_needless = |before: &Frame<O::State>| {
                self.object.step(&before.configuration.state, action).as_ref() == Some(&next)
            };
            if (is_pending && next == *state) || before_pending.is_some_and(is_needless) {
                continue;
            }
            self.order.truncate(frame.order_length);
            self.order.push(place);
            if !is_pending {
                return Some((
                    Configuration { window: window.with(number), used: used.clone(), state: next },
                    false,
                ));
            }
            let (lower, higher) = used.split_at(used.partition_point(|other| *other < number));
            let used = [lower, &[number], higher].concat().into();
            return Some((Configuration { window: window.clone(), used, state: next }, true));
        }
    }
}
