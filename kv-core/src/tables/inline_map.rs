//! Maps whose keys rarely change.

use smallvec::SmallVec;

use super::SortedMap;

/// A map in one array, which lies within its owner while it has at most two entries: the followers of a shard
/// with three copies.
///
/// - The keys grow along the array.
#[derive(Debug)]
pub(crate) struct InlineMap<K, V>(SmallVec<(K, V), 2>);

impl<K: Ord, V> InlineMap<K, V> {
    fn position(&self, key: &K) -> Option<usize> {
        self.0.binary_search_by(|(it, _)| it.cmp(key)).ok()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.position(key).map(|at| &self.0[at].1)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.position(key).map(|at| &mut self.0[at].1)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.0.iter_mut().map(|(key, value)| (&*key, value))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

/// Of entries with equal keys the last one stays.
impl<K: Ord, V> FromIterator<(K, V)> for InlineMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self(SortedMap::from_iter(entries).into_iter().collect())
    }
}
