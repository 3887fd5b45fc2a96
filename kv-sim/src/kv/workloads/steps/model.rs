//! Locks as one list, by the rules of `kv_core::locks`. No code of the store takes part.

use std::collections::BTreeSet;
use std::ops::Range;

use kv_types::id::ShardId;
use kv_types::time::Instant;
use kv_types::txn::Age;

/// A waiter, and a party that is in its way.
pub(super) type Edges = BTreeSet<(usize, usize)>;

/// A lock that a party holds or waits for.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) party: usize,
    pub(super) shard: ShardId,
    /// The number of a key, or a range of them. A range also has the places between its keys.
    pub(super) keys: Range<u8>,
    pub(super) is_range: bool,
    pub(super) is_exclusive: bool,
    /// The time from which it counts in a queue.
    pub(super) since: Instant,
    pub(super) age: Age,
}

impl Claim {
    fn conflicts_with(&self, other: &Self) -> bool {
        let overlaps: bool = self.keys.start < other.keys.end && other.keys.start < self.keys.end;
        let is_rival: bool = self.party != other.party && (self.is_exclusive || other.is_exclusive);
        self.shard == other.shard && overlaps && is_rival
    }

    /// Returns whether both are of one party, and this one has all keys of the other.
    fn covers(&self, other: &Self) -> bool {
        let has_keys: bool = self.keys.start <= other.keys.start && other.keys.end <= self.keys.end;
        (self.party, self.shard) == (other.party, other.shard)
            && has_keys
            && self.is_range >= other.is_range
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Held,
    Ahead,
    Queued(Instant, Age),
}

/// All claims, by their ranks and then in the order of their requests.
#[derive(Debug, Default)]
pub(super) struct Locks(Vec<(Rank, Claim)>);

impl Locks {
    pub(super) fn acquire(&mut self, claim: Claim) {
        let own =
            || self.0.iter().filter(|(rank, held)| *rank == Rank::Held && held.covers(&claim));
        if own().any(|(_, held)| held.is_exclusive >= claim.is_exclusive) {
            return;
        }
        let waits_for_it = |at: usize| {
            self.0[at].1.conflicts_with(&claim)
                && self.blockers(at).any(|party| party == claim.party)
        };
        let goes_ahead: bool = own().next().is_some() || (0..self.0.len()).any(waits_for_it);
        let older = self.0.iter().filter_map(|(rank, other)| match rank {
            Rank::Queued(since, age) if *age <= claim.age && other.conflicts_with(&claim) => {
                Some(*since)
            }
            _ => None,
        });
        let since: Instant = older.fold(claim.since, Instant::max);
        self.0.push((if goes_ahead { Rank::Ahead } else { Rank::Queued(since, claim.age) }, claim));
        self.grant();
    }

    /// Drops the claims of a party on a shard: all, or only those that wait.
    pub(super) fn release(&mut self, party: usize, shard: ShardId, is_all: bool) {
        self.0.retain(|(rank, it)| {
            (it.party, it.shard) != (party, shard) || (*rank == Rank::Held && !is_all)
        });
        self.grant();
    }

    fn grant(&mut self) {
        self.0.sort_by_key(|(rank, _)| *rank);
        for at in 0..self.0.len() {
            if self.blockers(at).next().is_none() {
                self.0[at].0 = Rank::Held;
            }
        }
        self.0.sort_by_key(|(rank, _)| *rank);
    }

    fn blockers(&self, at: usize) -> impl Iterator<Item = usize> {
        let before =
            self.0[..at].iter().filter(move |(_, other)| other.conflicts_with(&self.0[at].1));
        before.map(|(_, other)| other.party)
    }

    pub(super) fn edges(&self) -> Edges {
        let of = |at: usize| self.blockers(at).map(move |holder| (self.0[at].1.party, holder));
        (0..self.0.len()).flat_map(of).collect()
    }
}

/// The edges without a party: whoever has waited for it waits for those that it has waited for.
pub(super) fn bridged(edges: Edges, party: usize) -> Edges {
    let into = edges.iter().filter(|(_, to)| *to == party);
    let across = into
        .flat_map(|(from, _)| edges.range((party, 0)..(party + 1, 0)).map(|(_, to)| (*from, *to)));
    let others = edges.iter().copied().filter(|(from, to)| *from != party && *to != party);
    others.chain(across).collect()
}

/// The length of the shortest cycle.
pub(super) fn girth(edges: &Edges) -> Option<usize> {
    let mut paths: Edges = edges.clone();
    (1..=edges.len()).find(|_| {
        let is_closed: bool = paths.iter().any(|(from, to)| from == to);
        let longer = paths.iter().flat_map(|(from, via)| {
            edges.range((*via, 0)..(via + 1, 0)).map(|(_, to)| (*from, *to))
        });
        paths = longer.collect();
        is_closed
    })
}
