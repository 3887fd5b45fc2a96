//! The lock table of one shard, at its leader (strict two-phase locking).
//!
//! A lock is shared or exclusive, on a key or on a range of keys. Its *owner* is a transaction, or
//! a single write that has to wait. Owners take locks one by one and drop them all at once.
//!
//! # One order
//!
//! Each lock that is held or waited for is a *claim*, and each claim has a [`Place`]. There is one
//! rule: **a claim is granted as soon as no claim before it conflicts with it**, and no write in
//! flight touches it. Holders stand before all waiters. The wait-for graph follows from the same rule:
//! an owner waits for the owners of the conflicting claims before its own.
//!
//! Waiters stand in the order in which their owners began, not in that of their requests. An owner
//! that already holds locks would otherwise wait behind newcomers, which then close the next
//! deadlock. Nobody starves, because only a finite number of owners began earlier.
//!
//! But no owner overtakes one to which it could lose a deadlock, that is, one whose [`Age`] is no higher.
//! Otherwise the victims of that waiter could return ahead of it for ever. The two orders differ
//! for a client whose clock is wrong, or that does not tell when its transaction began.
//!
//! A granted claim moves to the holders. This unblocks no other claim, since all claims that
//! conflict with it stand behind it. So when a claim is dropped, one pass over the claims that it
//! held up is enough.
//!
//! # Those who go ahead
//!
//! An owner does not queue behind one that waits for it, because each would wait for the other. So
//! its claim goes ahead of all queued claims, as in PostgreSQL's lock manager. The same holds for
//! an upgrade from shared to exclusive: most queued claims wait for the owner anyway. Two owners
//! that share a lock and both upgrade it still deadlock, and the graph shows it. No claim starves
//! because of this rule: while one is queued for a key, no later owner gets to share the key.
//!
//! # Writes without a lock
//!
//! Most writes concern one key that no transaction touches. They need no lock, because the log
//! orders the writes of one key. Such a write is *in flight* from
//! [`begin_write`](LockTable::begin_write) to [`end_write`](LockTable::end_write), when its effect
//! can be read; until then no lock on the key is granted. While there is a claim on a key, a write
//! must ask for the lock, and queues like any other owner. A write that may touch any key of a range
//! is in flight on all of it.
//!
//! # Cost
//!
//! Claims on keys are looked up; claims on ranges are searched one by one. There are at most
//! [`RANGES_MAX`] claims on ranges, and none unless a transaction scans.
//!
//! **What this leaves out:** intention locks and escalation; several locks that together cover a
//! range, which counts as not held; timeouts, which are up to the caller; deadlocks (see
//! [`deadlock`](crate::deadlock)).

mod line;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt::Debug;

pub use kv_types::locks::{LockMode, Target};
use kv_types::op::{Key, KeyRange};
use kv_types::time::Instant;
use kv_types::txn::Age;
use line::{Claim, Line, Place, Rank};

/// The most claims that may wait for one key. It is generous, because a rejected claim waits at its client, where
/// deadlock detection cannot see it.
pub const WAITERS_PER_KEY_MAX: usize = 1_024;
/// The most waiters of one target that [`LockTable::next_blockers`] returns.
const NEXT_BLOCKERS_MAX: usize = 8;
/// The length of the front of a queue. Behind it, [`LockTable::next_blockers`] returns as few owners as it can.
const FRONT_LENGTH: usize = 32;
/// The most claims on ranges, held or waiting, since every request is compared with all of them.
pub const RANGES_MAX: usize = 1_024;

/// The answer to a request for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acquire {
    /// The owner holds the lock.
    Granted,
    /// The owner waits for the lock; [`LockTable::take_granted`] returns it once it is granted.
    Waiting,
    /// There are too many claims already. Nothing was changed.
    Full,
}

/// All claims on the keys of a shard.
///
/// - No two claims that conflict are held.
/// - No held claim touches the key of a write in flight.
/// - Each claim that waits conflicts with one before it, or touches the key of a write in flight.
/// - A claim stands in `owners`, and in one line of `keys` or `ranges`. No line is empty.
#[derive(Debug)]
pub struct LockTable<O> {
    /// The claims on single keys.
    keys: BTreeMap<Key, Line<O>>,
    /// The claims on ranges, none of which is empty.
    ranges: BTreeMap<KeyRange, Line<O>>,
    /// The claims of each owner. Owners without claims are removed.
    owners: BTreeMap<O, BTreeMap<Place, Target>>,
    /// The number of writes in flight without a lock, for each key that has any.
    in_flight: BTreeMap<Key, u32>,
    /// The same for ranges, of which there are very few.
    ranges_in_flight: BTreeMap<KeyRange, u32>,
    /// Claims that were granted to waiters and that [`LockTable::take_granted`] has not returned
    /// yet.
    granted: Vec<(O, Target)>,
    /// The number of the next claim.
    next_number: u64,
    /// The latest time at which the owner of a claim began.
    latest: Instant,
}

impl<O> Default for LockTable<O> {
    fn default() -> Self {
        Self {
            keys: BTreeMap::new(),
            ranges: BTreeMap::new(),
            owners: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            ranges_in_flight: BTreeMap::new(),
            granted: Vec::new(),
            next_number: 0,
            latest: Instant::ZERO,
        }
    }
}

impl<O: Copy + Ord + Debug> LockTable<O> {
    /// Asks for a lock, at the end of its queue. Nothing changes if the owner already holds it or waits for it.
    pub fn acquire(&mut self, owner: O, target: Target, mode: LockMode) -> Acquire {
        self.acquire_since(owner, target, mode, (self.latest, Age(u64::MAX)))
    }

    /// The same for an owner that began at `since`, and so goes before the waiters that began later and are younger.
    pub fn acquire_since(
        &mut self,
        owner: O,
        target: Target,
        mode: LockMode,
        (since, age): (Instant, Age),
    ) -> Acquire {
        if self.holds(owner, &target, mode) {
            return Acquire::Granted;
        }
        if self.waits_at(owner, &target, mode) {
            return Acquire::Waiting;
        }
        let number = self.next_number;
        let place = if self.goes_ahead(owner, &target, mode) {
            Place { number, ..Place::FIRST_WAITING }
        } else {
            let waiters = self.lines(&target).flat_map(Line::waiters);
            let older =
                waiters.filter(|other| other.place.age <= age && other.mode.conflicts_with(mode));
            let mut since = older.map(|other| other.place.since).fold(since, Instant::max);
            planted!(YoungestServedFirst, since = Instant::from_nanos(u64::MAX - age.0));
            Place { rank: Rank::Queued, since, age, number }
        };
        let claim = Claim { place, owner, mode };
        let is_blocked = self.is_blocked(&target, &claim);
        if self.is_full(&target, is_blocked) {
            return Acquire::Full;
        }
        self.next_number += 1;
        self.latest = self.latest.max(since);
        if is_blocked {
            self.insert(target, claim);
            return Acquire::Waiting;
        }
        self.insert(target, Claim { place: claim.place.granted(), ..claim });
        Acquire::Granted
    }

    /// Drops everything that the owner holds and waits for.
    pub fn release(&mut self, owner: O) {
        self.granted.retain(|(granted, _)| *granted != owner);
        self.drop_claims(owner, Place::FIRST);
    }

    /// Drops everything that the owner waits for, and nothing that it holds.
    pub fn cancel_waiting(&mut self, owner: O) {
        self.drop_claims(owner, Place::FIRST_WAITING);
    }

    /// Begins a write of one key without a lock. If there is a claim on the key, returns false and
    /// changes nothing: the write must then acquire the lock under an owner of its own.
    pub fn begin_write(&mut self, key: &Key) -> bool {
        let is_free = self.is_free(key);
        if is_free {
            *self.in_flight.entry(key.clone()).or_insert(0) += 1;
        }
        is_free
    }

    /// Ends a write that [`begin_write`](Self::begin_write) began: it was applied, or never will
    /// be.
    pub fn end_write(&mut self, key: &Key) {
        let count = self.in_flight.get_mut(key).expect("only what has begun ends");
        *count -= 1;
        if *count == 0 {
            self.in_flight.remove(key);
            if !self.owners.is_empty() {
                self.grant_freed(&[Target::Key(key.clone())]);
            }
        }
    }

    /// Returns whether there is no claim on any key of the range.
    pub fn is_range_free(&self, range: &KeyRange) -> bool {
        self.owners.is_empty() || self.lines(&Target::Range(range.clone())).next().is_none()
    }

    /// Begins a write of a range without a lock. The range must be free, or be locked by the caller.
    pub fn begin_range_write(&mut self, range: &KeyRange) {
        *self.ranges_in_flight.entry(range.clone()).or_insert(0) += 1;
    }

    /// Ends a write that [`begin_range_write`](Self::begin_range_write) began.
    pub fn end_range_write(&mut self, range: &KeyRange) {
        let count = self.ranges_in_flight.get_mut(range).expect("only what has begun ends");
        *count -= 1;
        if *count == 0 {
            self.ranges_in_flight.remove(range);
            if !self.owners.is_empty() {
                self.grant_freed(&[Target::Range(range.clone())]);
            }
        }
    }

    /// Returns the locks that were granted to waiters since the last call, in that order.
    pub fn take_granted(&mut self) -> Vec<(O, Target)> {
        core::mem::take(&mut self.granted)
    }

    /// Returns whether the owner waits for anything.
    pub fn is_waiting(&self, owner: O) -> bool {
        self.claims_of(owner, Place::FIRST_WAITING).next().is_some()
    }

    /// Returns whether a single lock of the owner, at least that strong, covers all of the target.
    pub fn holds(&self, owner: O, target: &Target, mode: LockMode) -> bool {
        let suffices = |claim: &Claim<O>| claim.owner == owner && claim.mode >= mode;
        let is_held = |line: &Line<O>| line.holders().iter().any(suffices);
        let by_key = match target {
            Target::Key(key) => self.keys.get(key).is_some_and(is_held),
            Target::Range(range) => range.is_empty(),
        };
        by_key || self.ranges.iter().any(|(range, line)| target.is_within(range) && is_held(line))
    }

    /// The ranges on which the owner holds a lock, once for each lock.
    pub fn ranges_of(&self, owner: O) -> impl Iterator<Item = &KeyRange> {
        let held =
            self.owners.get(&owner).into_iter().flat_map(|own| own.range(..Place::FIRST_WAITING));
        held.filter_map(|(_, target)| match target {
            Target::Range(range) => Some(range),
            Target::Key(_) => None,
        })
    }

    /// The owners that hold a lock on the key or on a range that contains it, each with the mode.
    /// An owner with several such locks appears several times.
    pub fn holders(&self, key: &Key) -> impl Iterator<Item = (O, LockMode)> {
        let ranges = self.ranges.iter().filter(|(range, _)| range.contains(key));
        let lines = self.keys.get(key).into_iter().chain(ranges.map(|(_, line)| line));
        lines.flat_map(Line::holders).map(|claim| (claim.owner, claim.mode))
    }

    /// The owners that hold or wait for a lock on the key or on a range that contains it.
    pub fn claimants<'a>(&'a self, target: &'a Target) -> impl Iterator<Item = O> + 'a {
        let claims =
            self.lines(target).flat_map(|line| line.holders().iter().chain(line.waiters()));
        claims.map(|claim| claim.owner)
    }

    /// Returns whether there is no claim on the key or on a range that contains it.
    pub fn is_free(&self, key: &Key) -> bool {
        !self.keys.contains_key(key) && !self.ranges.keys().any(|range| range.contains(key))
    }

    /// Returns whether a write of the key is in flight, or an owner holds an exclusive lock on it.
    pub fn is_being_written(&self, key: &Key) -> bool {
        let is_exclusive = |(_, mode)| mode == LockMode::Exclusive;
        self.in_flight.contains_key(key)
            || self.ranges_in_flight.keys().any(|range| range.contains(key))
            || self.holders(key).any(is_exclusive)
    }

    /// Returns whether there is no claim and no write in flight.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
            && self.ranges.is_empty()
            && self.owners.is_empty()
            && self.in_flight.is_empty()
            && self.ranges_in_flight.is_empty()
    }

    /// All owners that hold or wait for a lock.
    pub fn owners(&self) -> impl Iterator<Item = O> {
        self.owners.keys().copied()
    }

    /// The edges of the wait-for graph, each from a waiter to an owner for which it waits. Each
    /// edge appears once, in order.
    ///
    /// A waiter has edges to the holders and the earlier waiters that it conflicts with. Writes in
    /// flight wait for no lock, so a wait for one is no edge.
    pub fn edges(&self) -> impl Iterator<Item = (O, O)> {
        self.owners().flat_map(|waiter| {
            self.waits_of(waiter).into_iter().map(move |holder| (waiter, holder))
        })
    }

    /// The first target for which an owner waits, with the owners that are in its way there.
    pub fn first_wait(&self, owner: O) -> Option<(&Target, impl Iterator<Item = O>)> {
        let (target, claim) = self.claims_of(owner, Place::FIRST_WAITING).next()?;
        Some((target, self.blockers(target, claim)))
    }

    /// The owners for which this one waits.
    pub fn waits_of(&self, owner: O) -> BTreeSet<O> {
        self.claims_of(owner, Place::FIRST_WAITING)
            .flat_map(|(target, claim)| self.blockers(target, claim))
            .collect()
    }

    /// Like [`LockTable::waits_of`], but only the holders and the first few waiters, because a queue of n waiters has
    /// n²/2 edges. Every deadlock still shows as a cycle: blockers that can go on make room for the next ones, so an
    /// owner that is stuck ends up with an edge to another one that is stuck.
    pub fn next_blockers(&self, owner: O) -> BTreeSet<O> {
        let mut blockers = BTreeSet::new();
        for (target, claim) in self.claims_of(owner, Place::FIRST_WAITING) {
            for line in self.lines(target) {
                let (holders, waiters) = line.before(claim.place).split_at(line.holders().len());
                let conflicts = |other: &&Claim<O>| other.conflicts_with(&claim);
                let count = match waiters.len() <= FRONT_LENGTH {
                    true => NEXT_BLOCKERS_MAX,
                    false => usize::from(!holders.iter().any(|holder| conflicts(&holder))),
                };
                let waiters = waiters.iter().filter(conflicts).take(count);
                let all = holders.iter().filter(conflicts).chain(waiters);
                blockers.extend(all.map(|other| other.owner));
            }
        }
        blockers
    }

    /// Returns false if certainly no claim waits for one of this owner. It is a quick test, so an owner with many
    /// claims counts as waited for.
    pub fn may_block_others(&self, owner: O) -> bool {
        const CHECKED_MAX: usize = 16;
        let Some(claims) = self.owners.get(&owner) else { return false };
        let has_follower = |(place, target): (&Place, &Target)| {
            let mut last_waiters = self.lines(target).filter_map(|line| line.waiters().last());
            last_waiters.any(|waiter| waiter.place > *place)
        };
        claims.len() > CHECKED_MAX || claims.iter().any(has_follower)
    }
}

/// The order of claims.
impl<O: Copy + Ord + Debug> LockTable<O> {
    /// The lines of all targets that have a key in common with this one.
    fn lines<'a>(&'a self, target: &'a Target) -> impl Iterator<Item = &'a Line<O>> {
        let keys = self.keys.range::<Key, _>(target.bounds()).map(|(_, line)| line);
        let ranges = self.ranges.iter().filter(|(range, _)| target.overlaps(range));
        keys.chain(ranges.map(|(_, line)| line))
    }

    /// The owners for which a claim on the target waits, or would wait.
    fn blockers<'a>(&'a self, target: &'a Target, claim: Claim<O>) -> impl Iterator<Item = O> + 'a {
        self.lines(target)
            .flat_map(move |line| line.before(claim.place))
            .filter(move |other| other.conflicts_with(&claim))
            .map(|other| other.owner)
    }

    fn is_blocked(&self, target: &Target, claim: &Claim<O>) -> bool {
        self.in_flight.range::<Key, _>(target.bounds()).next().is_some()
            || self.ranges_in_flight.keys().any(|range| target.overlaps(range))
            || self.blockers(target, *claim).next().is_some()
    }

    /// Returns whether the owner's claim goes ahead of the queue: it upgrades a lock of its own, or
    /// would wait behind an owner that waits for it.
    fn goes_ahead(&self, owner: O, target: &Target, mode: LockMode) -> bool {
        planted!(
            ReaderOvertakes,
            if mode == LockMode::Shared {
                return true;
            }
        );
        // No claim waits for an owner without claims. Most requests end here.
        if !self.owners.contains_key(&owner) {
            return false;
        }
        if self.holds(owner, target, LockMode::Shared) {
            return true;
        }
        self.lines(target).any(|line| {
            let Some(first) = line.waiters().first() else { return false };
            // The waiters of a line share their target, so the owner's claims in their way are looked up once.
            let claims =
                self.lines(&self.owners[&first.owner][&first.place]).flat_map(Line::claims);
            let own: Vec<&Claim<O>> = claims.filter(|claim| claim.owner == owner).collect();
            let waits_for_owner = |waiter: &Claim<O>| {
                own.iter().any(|claim| claim.place < waiter.place && claim.conflicts_with(waiter))
            };
            line.waiters()
                .iter()
                .filter(|waiter| waiter.mode.conflicts_with(mode))
                .any(waits_for_owner)
        })
    }

    /// Returns whether the owner already waits for a lock on exactly this target that is at least
    /// that strong.
    fn waits_at(&self, owner: O, target: &Target, mode: LockMode) -> bool {
        self.line(target).is_some_and(|line| {
            line.waiters().iter().any(|claim| claim.owner == owner && claim.mode >= mode)
        })
    }

    fn is_full(&self, target: &Target, is_blocked: bool) -> bool {
        match target {
            Target::Key(_) => {
                let waiters_count = self.line(target).map_or(0, |line| line.waiters().len());
                is_blocked && waiters_count >= WAITERS_PER_KEY_MAX
            }
            Target::Range(_) => self.ranges.values().map(Line::len).sum::<usize>() >= RANGES_MAX,
        }
    }

    fn line(&self, target: &Target) -> Option<&Line<O>> {
        match target {
            Target::Key(key) => self.keys.get(key),
            Target::Range(range) => self.ranges.get(range),
        }
    }

    /// The owner's claims from a place on.
    fn claims_of(&self, owner: O, from: Place) -> impl Iterator<Item = (&Target, Claim<O>)> {
        let claims = self.owners.get(&owner).into_iter().flat_map(move |own| own.range(from..));
        claims.map(|(place, target)| {
            let line = self.line(target).expect("the target of a claim has a line");
            (target, line.at(*place))
        })
    }
}

/// Changes of claims.
impl<O: Copy + Ord + Debug> LockTable<O> {
    fn insert(&mut self, target: Target, claim: Claim<O>) {
        match &target {
            Target::Key(key) => self.keys.entry(key.clone()).or_default().insert(claim),
            Target::Range(range) => self.ranges.entry(range.clone()).or_default().insert(claim),
        }
        self.owners.entry(claim.owner).or_default().insert(claim.place, target);
    }

    /// Drops the owner's claims from a place on, and grants the claims that they held up.
    fn drop_claims(&mut self, owner: O, from: Place) {
        let Some(claims) = self.owners.get_mut(&owner) else { return };
        let dropped = claims.split_off(&from);
        if claims.is_empty() {
            self.owners.remove(&owner);
        }
        for (place, target) in &dropped {
            match target {
                Target::Key(key) => remove(&mut self.keys, key, *place),
                Target::Range(range) => remove(&mut self.ranges, range, *place),
            }
        }
        let freed: Vec<Target> = dropped.into_values().collect();
        self.grant_freed(&freed);
    }

    /// Grants the claims that can be granted after a claim or write on these targets has ended.
    fn grant_freed(&mut self, freed: &[Target]) {
        let waiters: BTreeMap<Place, O> = freed
            .iter()
            .flat_map(|target| self.lines(target))
            .flat_map(Line::next_waiters)
            .map(|claim| (claim.place, claim.owner))
            .collect();
        for (place, owner) in waiters {
            let target = &self.owners[&owner][&place];
            let line = self.line(target).expect("the target of a claim has a line");
            if !self.is_blocked(target, &line.at(place)) {
                self.grant(owner, place);
            }
        }
    }

    /// Moves a waiting claim to the holders.
    fn grant(&mut self, owner: O, place: Place) {
        let claims = self.owners.get_mut(&owner).expect("who waits is an owner");
        let target = claims.remove(&place).expect("a claim that waits is its owner's");
        claims.insert(place.granted(), target.clone());
        let line = match &target {
            Target::Key(key) => self.keys.get_mut(key),
            Target::Range(range) => self.ranges.get_mut(range),
        };
        line.expect("the target of a claim has a line").grant(place);
        self.granted.push((owner, target));
    }
}

/// Removes a claim from the line of `target`, and the line if it is then empty.
fn remove<T: Ord, O: Copy>(lines: &mut BTreeMap<T, Line<O>>, target: &T, place: Place) {
    let line = lines.get_mut(target).expect("the target of a claim has a line");
    line.remove(place);
    if line.is_empty() {
        lines.remove(target);
    }
}
