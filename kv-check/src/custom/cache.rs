//! A custom model as an [`Object`] whose states and operations are numbers. The model computes each transition once.

use std::cell::RefCell;

use rustc_hash::FxHashMap;

use super::{Error, Model, Operation};
use crate::budget::Stop;
use crate::names::Names;
use crate::object::{Call, Object, PENDING};
use crate::report::shortened;

/// The most transitions that are computed again, to find a model that keeps state of its own.
const REPEATS_MAX: usize = 2_000;
/// The approximate size of an entry of the tables.
const ENTRY_BYTES: usize = 64;

/// A transition of the model, with the number of its state.
type Known = (u32, String);

pub(super) struct Cache<'a, M: Model> {
    model: &'a M,
    stop: &'a Stop,
    operations: Numbered<&'a Operation>,
    tables: RefCell<Tables<M::State>>,
}

struct Tables<S> {
    states: Numbered<S>,
    /// The state of the object is the set of states that a nondeterministic model may be in.
    sets: Numbered<Vec<u32>>,
    /// The next set, by set and operation.
    steps: FxHashMap<(u32, u32), Option<u32>>,
    /// The answers of the model, by state and operation.
    answers: FxHashMap<(u32, u32), Vec<Known>>,
    /// Their keys in the order in which the model was asked.
    asked: Vec<(u32, u32)>,
    bytes: u64,
    is_full: bool,
    error: Option<Error>,
}

struct Numbered<T> {
    values: Vec<T>,
    numbers: FxHashMap<T, u32>,
}

impl<T: Clone + Eq + std::hash::Hash> Numbered<T> {
    fn of(values: impl IntoIterator<Item = T>) -> Self {
        let mut all = Self { values: Vec::new(), numbers: FxHashMap::default() };
        values.into_iter().for_each(|value| _ = all.number(value));
        all
    }

    fn number(&mut self, value: T) -> u32 {
        *self.numbers.entry(value).or_insert_with_key(|value| {
            self.values.push(value.clone());
            self.values.len() as u32 - 1
        })
    }
}

impl<'a, M: Model> Cache<'a, M> {
    pub(super) fn new(model: &'a M, stop: &'a Stop) -> Result<Self, Error> {
        let (steps, answers, asked, bytes, is_full, error) = Default::default();
        let (states, sets) = (Numbered::of([model.initial()?]), Numbered::of([vec![0]]));
        let tables = Tables { states, sets, steps, answers, asked, bytes, is_full, error };
        Ok(Self { model, stop, operations: Numbered::of([]), tables: tables.into() })
    }

    pub(super) fn number(&mut self, calls: &'a [Call<Operation>]) -> Vec<Call<u32>> {
        let number = |Call { caller, invoked, completed, action }: &'a Call<Operation>| Call {
            caller: *caller,
            invoked: *invoked,
            completed: *completed,
            action: self.operations.number(action),
        };
        calls.iter().map(number).collect()
    }

    /// Returns true if some transition was not computed, so that a failed search proves nothing.
    pub(super) fn is_broken(&self) -> bool {
        let tables = self.tables.borrow();
        tables.is_full || tables.error.is_some()
    }

    /// The completed calls of an order that lack an output, although the model has one.
    pub(super) fn unchecked_count(&self, calls: &[Call<u32>], order: &[usize]) -> usize {
        let (mut set, mut count) = (0, 0);
        for Call { completed, action, .. } in order.iter().map(|place| &calls[*place]) {
            if *completed != PENDING && self.operation(*action).output.is_none() {
                let tables = self.tables.borrow();
                let states = tables.sets.values[set as usize].iter();
                let mut answers =
                    states.filter_map(|state| tables.answers.get(&(*state, *action))).flatten();
                count += usize::from(answers.any(|(_, output)| output != "null"));
            }
            set = self.step(&set, action).unwrap_or(set);
        }
        count
    }

    /// Fails if the model has failed, or gives other answers when it is asked again in another order.
    pub(super) fn finish(self) -> Result<(), Error> {
        let tables = &mut *self.tables.borrow_mut();
        tables.error.take().map_or(Ok(()), Err)?;
        if self.model.initial()? != tables.states.values[0] {
            return Err("the model is inconsistent: its initial state has changed".into());
        }
        // No search runs a read-only operation with an unknown outcome, so only this can show that it writes.
        let unknown = (0..self.operations.values.len() as u32).filter(|action| {
            self.is_observation(action) && self.operation(*action).output.is_none()
        });
        let state_count = tables.states.values.len() as u32;
        for question in unknown
            .flat_map(|action| (0..state_count).map(move |state| (state, action)))
            .take(REPEATS_MAX)
        {
            self.ask(tables, question)?;
        }
        let asked = std::mem::take(&mut tables.asked);
        let sample = asked.iter().rev().step_by(asked.len().div_ceil(REPEATS_MAX / 2).max(1));
        // Twice, so that the last question also gets to follow the first one.
        for question in sample.clone().chain(sample) {
            if self.ask(tables, *question)? != tables.answers[question] {
                return Err(
                    self.blame(question.1, "has given two different answers in the same state")
                );
            }
        }
        Ok(())
    }

    fn operation(&self, number: u32) -> &Operation {
        self.operations.values[number as usize]
    }

    fn blame(&self, action: u32, what: &str) -> Error {
        format!(
            "for the operation '{}', the model {what}",
            shortened(&self.operation(action).describe().0)
        )
        .into()
    }

    fn ask(
        &self,
        tables: &mut Tables<M::State>,
        (state, action): (u32, u32),
    ) -> Result<Vec<Known>, Error> {
        let operation = self.operation(action);
        let transitions = self.model.step(&tables.states.values[state as usize], operation);
        let mut answer: Vec<Known> = Vec::new();
        for transition in
            transitions.map_err(|error| self.blame(action, &format!("has failed: {error}")))?
        {
            let (known_count, bytes) =
                (tables.states.values.len(), self.model.state_bytes(&transition.state));
            let next = tables.states.number(transition.state);
            if next != state && self.model.is_read_only(operation) {
                return Err(
                    self.blame(action, "has changed the state, although it calls it read-only")
                );
            }
            let new_bytes = (tables.states.values.len() - known_count) * 2 * (bytes + ENTRY_BYTES);
            tables.bytes += (new_bytes + transition.output.len() + 2 * ENTRY_BYTES) as u64;
            answer.push((next, transition.output));
        }
        answer.sort_unstable();
        Ok(answer)
    }

    fn compute(
        &self,
        tables: &mut Tables<M::State>,
        set: u32,
        action: u32,
    ) -> Result<Option<u32>, Error> {
        let recorded = self.operation(action).output.as_ref();
        let mut next: Vec<u32> = Vec::new();
        for state in tables.sets.values[set as usize].clone() {
            if !tables.answers.contains_key(&(state, action)) {
                let answer = self.ask(tables, (state, action))?;
                tables.answers.insert((state, action), answer);
                tables.asked.push((state, action));
            }
            let answer = tables.answers[&(state, action)].iter();
            next.extend(
                answer
                    .filter(|(_, output)| recorded.is_none_or(|it| it == output))
                    .map(|(state, _)| state),
            );
        }
        next.sort_unstable();
        next.dedup();
        tables.bytes += (2 * ENTRY_BYTES + 2 * size_of_val(&next[..])) as u64;
        Ok((!next.is_empty()).then(|| tables.sets.number(next)))
    }
}

impl<M: Model> Object for Cache<'_, M> {
    type State = u32;
    type Action = u32;
    const IS_NONDETERMINISTIC: bool = true;

    fn initial(&self) -> u32 {
        0
    }

    /// Once the cache is broken, nothing new is legal, which ends all searches soon.
    fn step(&self, set: &u32, action: &u32) -> Option<u32> {
        let tables = &mut *self.tables.borrow_mut();
        if let Some(next) = tables.steps.get(&(*set, *action)) {
            return *next;
        }
        tables.is_full =
            tables.is_full || self.stop.is_too_much(tables.bytes) || self.stop.is_stopped();
        if tables.is_full || tables.error.is_some() {
            return None;
        }
        let next =
            self.compute(tables, *set, *action).map_err(|error| tables.error = Some(error)).ok()?;
        tables.steps.insert((*set, *action), next);
        next
    }

    fn is_observation(&self, action: &u32) -> bool {
        self.model.is_read_only(self.operation(*action))
    }

    /// A read that rules out some states of a set is a choice like any other call.
    fn is_free(&self, set: &u32, action: &u32) -> bool {
        self.model.is_read_only(self.operation(*action)) && self.step(set, action) == Some(*set)
    }

    fn describe(&self, action: &u32, _: &Names) -> (String, String) {
        self.operation(*action).describe()
    }
}
