//! Sets of shards.

use core::iter;

use kv_types::cluster::SHARD_COUNT_MAX;
use kv_types::id::ShardId;

/// The meta group has a bit, too.
const WORD_COUNT: usize = (SHARD_COUNT_MAX as usize + 1).div_ceil(64);

/// A set of shards that have replicas, with a bit for each. An id that no cluster can have is never a member.
///
/// - A bit of `used` is set if the word of that number is not zero.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShardSet {
    used: u64,
    words: [u64; WORD_COUNT],
}

/// The number of the word of a shard, and its bit in that word.
fn place(shard: ShardId) -> Option<(usize, u64)> {
    (shard.0 <= SHARD_COUNT_MAX).then_some((shard.0 as usize / 64, 1 << (shard.0 % 64)))
}

/// The numbers of the bits that are set, in order.
fn ones(mut word: u64) -> impl Iterator<Item = u32> {
    iter::from_fn(move || {
        let lowest = (word != 0).then_some(word.trailing_zeros())?;
        word &= word - 1;
        Some(lowest)
    })
}

impl ShardSet {
    pub(crate) fn insert(&mut self, shard: ShardId) {
        if let Some((at, bit)) = place(shard) {
            self.words[at] |= bit;
            self.used |= 1 << at;
        }
    }

    pub(crate) fn remove(&mut self, shard: &ShardId) {
        if let Some((at, bit)) = place(*shard) {
            self.words[at] &= !bit;
            self.used &= !(u64::from(self.words[at] == 0) << at);
        }
    }

    pub(crate) fn set(&mut self, shard: ShardId, is_member: bool) {
        if is_member { self.insert(shard) } else { self.remove(&shard) }
    }

    pub(crate) fn contains(&self, shard: &ShardId) -> bool {
        place(*shard).is_some_and(|(at, bit)| self.words[at] & bit != 0)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.used == 0
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// The members, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = ShardId> {
        let of_word =
            |at: u32| ones(self.words[at as usize]).map(move |bit| ShardId(64 * at + bit));
        ones(self.used).flat_map(of_word)
    }
}

impl Extend<ShardId> for ShardSet {
    fn extend<I: IntoIterator<Item = ShardId>>(&mut self, shards: I) {
        shards.into_iter().for_each(|shard| self.insert(shard));
    }
}

impl FromIterator<ShardId> for ShardSet {
    fn from_iter<I: IntoIterator<Item = ShardId>>(shards: I) -> Self {
        let mut set = Self::default();
        set.extend(shards);
        set
    }
}
