//! Calls with their places in real time, and the sequential types on which they are made.

use std::fmt;
use std::hash::Hash;
use std::num::NonZeroU64;

use crate::names::Names;

/// Completion of a call whose completion is unknown.
pub(crate) const PENDING: u32 = u32::MAX;

/// The caller of a call, if known: the number of a process.
///
/// Stored as that number plus one, so that it takes no more room; the largest number counts as
/// unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Caller(Option<NonZeroU64>);

impl Caller {
    /// Its number.
    pub(crate) fn number(self) -> Option<u64> {
        self.0.map(|next| next.get() - 1)
    }
}

impl From<u64> for Caller {
    fn from(number: u64) -> Self {
        Self(NonZeroU64::new(number.wrapping_add(1)))
    }
}

/// Numbers below zero stand for an unknown caller.
impl From<i64> for Caller {
    fn from(number: i64) -> Self {
        u64::try_from(number).map_or_else(|_| Self::default(), Self::from)
    }
}

/// An operation with its place in real time.
///
/// `invoked < completed`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Call<A> {
    /// The caller.
    pub(crate) caller: Caller,
    /// Position of the invocation in the history: the line where a line is an event, else the
    /// number of events before it.
    pub(crate) invoked: u32,
    /// Position of the completion, or [`PENDING`]: such a call took effect at any later time, or
    /// never.
    pub(crate) completed: u32,
    /// The action.
    pub(crate) action: A,
}

impl<A> Call<A> {
    /// A call of an unknown caller.
    pub(crate) fn new(invoked: u32, completed: u32, action: A) -> Self {
        Self { caller: Caller::default(), invoked, completed, action }
    }

    /// The call with a part of its action, and the other part.
    pub(crate) fn split<B, C>(self, split: impl FnOnce(A) -> (B, C)) -> (Call<B>, C) {
        let Self { caller, invoked, completed, action } = self;
        let (action, other) = split(action);
        (Call { caller, invoked, completed, action }, other)
    }
}

/// A sequential type.
pub(crate) trait Object {
    /// State of a copy.
    type State: Clone + Eq + Hash;
    /// An operation with its result.
    type Action: fmt::Debug + Clone + Eq + Hash;

    /// True if a state stands for several, so that a legal observation may narrow it and need not be free.
    const IS_NONDETERMINISTIC: bool = false;

    /// First state.
    fn initial(&self) -> Self::State;

    /// State after `action`, or none if the copy would give another result than `action` has.
    fn step(&self, state: &Self::State, action: &Self::Action) -> Option<Self::State>;

    /// Like [`Object::step`], but changes the state in place. Returns true if the result is that of
    /// `action`; if not, the state may be anything.
    fn apply(&self, state: &mut Self::State, action: &Self::Action) -> bool {
        let next = self.step(state, action);
        next.is_some_and(|next| {
            *state = next;
            true
        })
    }

    /// Approximate size of a state in memory, in bytes.
    fn bytes(&self, _state: &Self::State) -> usize {
        size_of::<Self::State>()
    }

    /// Returns true if `action` changes nothing, wherever it is legal.
    fn is_observation(&self, action: &Self::Action) -> bool;

    /// Returns true if `action` is legal in `state` and keeps it, and if any order that has it later can have it now.
    fn is_free(&self, state: &Self::State, action: &Self::Action) -> bool {
        self.is_observation(action) && self.step(state, action).is_some()
    }

    /// The value that `action` adds or takes away, if all operations on it can be left out of any
    /// legal sequence and the rest is legal still.
    fn value(&self, _action: &Self::Action) -> Option<u32> {
        None
    }

    /// The request and the result for people, with the names of its values; the result is empty if
    /// there is none to speak of.
    fn describe(&self, action: &Self::Action, names: &Names) -> (String, String);
}

/// Returns true if no call was completed before the invocation of one that stands earlier.
pub(super) fn respects_real_time<A>(calls: &[Call<A>], order: &[usize]) -> bool {
    let mut latest = 0;
    order.iter().all(|place| {
        let call = &calls[*place];
        latest = latest.max(call.invoked);
        latest < call.completed
    })
}
