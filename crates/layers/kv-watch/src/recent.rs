//! The newest changes of a feed, which one reader keeps for many watchers.

use std::collections::VecDeque;

use kv_types::id::Timestamp;

/// A ring buffer with all changes after a floor and up to a mark. A watcher is only a position in it, so one that does
/// not read costs no memory.
#[derive(Debug)]
pub struct Recent<T, V = Timestamp> {
    /// Each item with the version of its last change, and its size.
    items: VecDeque<(V, usize, T)>,
    bytes: usize,
    floor: V,
    /// The version up to which the reader has come. It must never decrease.
    pub mark: V,
}

impl<T, V: Copy + Ord> Recent<T, V> {
    /// An empty buffer for the changes after `start`.
    pub fn new(start: V) -> Self {
        Self { items: VecDeque::new(), bytes: 0, floor: start, mark: start }
    }

    /// Adds the changes up to `mark`, and evicts the oldest ones beyond `bytes_max`.
    pub fn push(&mut self, mark: V, (bytes, item): (usize, T), bytes_max: usize) {
        (self.mark, self.bytes) = (mark, self.bytes + bytes);
        self.items.push_back((mark, bytes, item));
        while self.bytes > bytes_max
            && let Some((version, bytes, _)) = self.items.pop_front()
        {
            (self.floor, self.bytes) = (version, self.bytes - bytes);
        }
    }

    /// The items with changes after a version; none if some were evicted.
    pub fn after(&self, version: V) -> Option<impl Iterator<Item = &T>> {
        let first: usize = self.items.partition_point(|(last, ..)| *last <= version);
        (version >= self.floor).then(|| self.items.range(first..).map(|(.., item)| item))
    }
}
