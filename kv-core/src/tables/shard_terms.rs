//! Terms by shard.

use alloc::vec::Vec;

use crate::cluster::SHARD_COUNT_MAX;
use crate::id::{ShardId, Term};

/// The term that nobody leads in.
const NONE: Term = Term(0);

/// The terms of leaderships, each at the place of its shard. A shard that no cluster can have, or the term zero, is
/// never part of it.
///
/// - The last place is not [`NONE`].
#[derive(Debug, Default)]
pub(crate) struct ShardTerms(Vec<Term>);

impl ShardTerms {
    pub(crate) fn get(&self, shard: ShardId) -> Option<Term> {
        self.0.get(shard.0 as usize).copied().filter(|term| *term != NONE)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The shards with their terms, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ShardId, Term)> {
        (0..).map(ShardId).zip(self.0.iter().copied()).filter(|(_, term)| *term != NONE)
    }
}

/// Of several terms of one shard the last one stays.
impl FromIterator<(ShardId, Term)> for ShardTerms {
    fn from_iter<I: IntoIterator<Item = (ShardId, Term)>>(leads: I) -> Self {
        let mut terms: Vec<Term> = Vec::new();
        for (shard, term) in leads {
            if shard.0 <= SHARD_COUNT_MAX && term != NONE {
                let at = shard.0 as usize;
                terms.resize(terms.len().max(at + 1), NONE);
                terms[at] = term;
            }
        }
        Self(terms)
    }
}
