//! Terms by shard.

use alloc::vec::Vec;

use kv_types::id::{ShardId, Term};

use super::ShardSet;

/// Terms, each at the place of its shard. An id that no cluster can have is never part of it.
///
/// - `terms` has a place for each of `shards`.
#[derive(Debug, Default)]
pub(crate) struct ShardTerms {
    shards: ShardSet,
    terms: Vec<Term>,
}

impl ShardTerms {
    pub(crate) fn get(&self, shard: ShardId) -> Option<Term> {
        self.shards.contains(&shard).then(|| self.terms[shard.0 as usize])
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.shards.is_empty()
    }

    /// The shards with their terms, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ShardId, Term)> {
        self.shards.iter().map(|shard| (shard, self.terms[shard.0 as usize]))
    }
}

/// Of several terms of one shard the last one stays.
impl FromIterator<(ShardId, Term)> for ShardTerms {
    fn from_iter<I: IntoIterator<Item = (ShardId, Term)>>(leads: I) -> Self {
        let mut table = Self::default();
        for (shard, term) in leads {
            table.shards.insert(shard);
            if table.shards.contains(&shard) {
                let at = shard.0 as usize;
                table.terms.resize(table.terms.len().max(at + 1), term);
                table.terms[at] = term;
            }
        }
        table
    }
}
