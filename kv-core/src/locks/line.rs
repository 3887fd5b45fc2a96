//! The line of all claims on one target.

use alloc::vec::Vec;

use kv_types::time::Instant;
use kv_types::txn::Age;

use super::LockMode;

/// Position of a claim among all claims that conflict with it: each waits for those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    /// Compared before the number, so that holders stand before all waiters.
    pub(super) rank: Rank,
    /// For a queued claim, the time from which it counts and the age of its owner; zero for the others.
    pub(super) since: Instant,
    pub(super) age: Age,
    /// Number of the request. No two claims have the same.
    pub(super) number: u64,
}

impl Place {
    /// No claim stands before it.
    pub(super) const FIRST: Self =
        Self { rank: Rank::Held, since: Instant::ZERO, age: Age(0), number: 0 };
    /// No waiting claim stands before it, and all holders do.
    pub(super) const FIRST_WAITING: Self = Self { rank: Rank::Ahead, ..Self::FIRST };

    /// The place of the same claim once it is granted.
    pub(super) fn granted(self) -> Self {
        Self { number: self.number, ..Self::FIRST }
    }
}

/// The part of a claim's place that counts before its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// It is granted.
    Held,
    /// It waits ahead of earlier requests, because one of them waits for its owner.
    Ahead,
    /// It waits behind the owners that began earlier.
    Queued,
}

/// One owner's lock on a target, or its wait for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim<O> {
    /// The place, which also tells if the claim is granted.
    pub(super) place: Place,
    /// The owner.
    pub(super) owner: O,
    /// The mode of the lock.
    pub(super) mode: LockMode,
}

impl<O: Eq> Claim<O> {
    /// Returns whether the two claims cannot be granted at the same time.
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        self.owner != other.owner && self.mode.conflicts_with(other.mode)
    }
}

/// All claims on exactly one target, in the order of their places: first the holders.
#[derive(Debug)]
pub(super) struct Line<O>(Vec<Claim<O>>);

impl<O> Default for Line<O> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<O: Copy> Line<O> {
    /// Adds a claim at its place.
    pub(super) fn insert(&mut self, claim: Claim<O>) {
        self.0.insert(self.count_before(claim.place), claim);
    }

    /// Takes out the claim at `place`.
    pub(super) fn remove(&mut self, place: Place) -> Claim<O> {
        let claim = self.at(place);
        self.0.remove(self.count_before(place));
        claim
    }

    /// The claim at `place`, where there must be one.
    pub(super) fn at(&self, place: Place) -> Claim<O> {
        let claim = self.0[self.count_before(place)];
        assert!(claim.place == place, "a claim that an owner has stands in its line");
        claim
    }

    /// Moves the claim at `place` to the holders.
    pub(super) fn grant(&mut self, place: Place) {
        let claim = self.remove(place);
        self.insert(Claim { place: place.granted(), ..claim });
    }

    /// Returns whether there is no claim on the target.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of claims.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The claims before `place`.
    pub(super) fn before(&self, place: Place) -> &[Claim<O>] {
        &self.0[..self.count_before(place)]
    }

    /// The claims that are granted.
    pub(super) fn holders(&self) -> &[Claim<O>] {
        self.before(Place::FIRST_WAITING)
    }

    /// The claims that wait.
    pub(super) fn waiters(&self) -> &[Claim<O>] {
        &self.0[self.count_before(Place::FIRST_WAITING)..]
    }

    /// All claims.
    pub(super) fn claims(&self) -> &[Claim<O>] {
        &self.0
    }

    /// The waiting claims that can be granted next. All others conflict with the first exclusive one.
    pub(super) fn next_waiters(&self) -> impl Iterator<Item = &Claim<O>>
    where
        O: Eq,
    {
        let waiters = self.waiters();
        let exclusive = waiters.iter().find(|claim| claim.mode == LockMode::Exclusive);
        let is_next = move |claim: &&Claim<O>| {
            exclusive.is_none_or(|first| claim.place < first.place || claim.owner == first.owner)
        };
        waiters.iter().filter(is_next)
    }

    fn count_before(&self, place: Place) -> usize {
        self.0.partition_point(|claim| claim.place < place)
    }
}
