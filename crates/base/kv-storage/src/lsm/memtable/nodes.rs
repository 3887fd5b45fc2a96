//! The nodes of a memtable's B+ tree, by number, in chunks that never move.

use std::ops::{Index, IndexMut};

use super::arena::{Arena, EntryAt};
use super::pool::Pool;

/// Entries of a node. Nodes are split when they are full.
pub(super) const FANOUT: usize = 32;
pub(super) const NONE: u32 = u32::MAX;

/// - The first `len` entries are in use and in ascending order of their keys.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) len: usize,
    /// The number of bytes with which all keys begin that can ever lead to this node.
    pub(super) shared: u32,
    /// The next sixteen bytes of each key, as a number that sorts like them.
    pub(super) heads: [u128; FANOUT],
    pub(super) keys: [EntryAt; FANOUT],
    /// Of an inner node: numbers of the nodes below.
    pub(super) children: [u32; FANOUT],
    /// The number of the next node of the same level.
    pub(super) next: u32,
}

impl Node {
    pub(super) fn new() -> Self {
        Self {
            len: 0,
            shared: 0,
            heads: [0; FANOUT],
            keys: [EntryAt::default(); FANOUT],
            children: [NONE; FANOUT],
            next: NONE,
        }
    }

    /// The head of a key that leads to this node.
    pub(super) fn head(&self, key: &[u8]) -> u128 {
        let rest: &[u8] = &key[self.shared as usize..];
        u128::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(|| {
            let mut bytes = [0; 16];
            bytes[..rest.len()].copy_from_slice(rest);
            bytes
        }))
    }

    pub(super) fn insert(&mut self, at: usize, key: EntryAt, child: u32, arena: &Arena) {
        self.heads.copy_within(at..self.len, at + 1);
        self.keys.copy_within(at..self.len, at + 1);
        self.children.copy_within(at..self.len, at + 1);
        self.heads[at] = self.head(arena.key(key));
        self.keys[at] = key;
        self.children[at] = child;
        self.len += 1;
    }

    /// Moves the entries from `at` on to a new node.
    pub(super) fn split_off(&mut self, at: usize) -> Self {
        let mut right = Self::new();
        (right.len, right.shared) = (self.len - at, self.shared);
        right.heads[..right.len].copy_from_slice(&self.heads[at..self.len]);
        right.keys[..right.len].copy_from_slice(&self.keys[at..self.len]);
        right.children[..right.len].copy_from_slice(&self.children[at..self.len]);
        self.len = at;
        right
    }

    /// Notes that only keys from `low` on and below `high` lead to this node from now on.
    pub(super) fn narrow(&mut self, low: Option<EntryAt>, high: Option<EntryAt>, arena: &Arena) {
        let Some((low, high)) = low.zip(high) else { return };
        let pairs = arena.key(low).iter().zip(arena.key(high));
        let shared = pairs.take_while(|(low, high)| low == high).count() as u32;
        if shared > self.shared {
            self.shared = shared;
            for at in 0..self.len {
                self.heads[at] = self.head(arena.key(self.keys[at]));
            }
        }
    }

    /// The first entry from `from` on that is not before `key`. `is_before` is asked only where the heads are equal.
    pub(super) fn search(
        &self,
        from: usize,
        key: &[u8],
        is_before: impl Fn(EntryAt) -> bool,
    ) -> usize {
        let head: u128 = self.head(key);
        let first: usize = from + self.heads[from..self.len].partition_point(|have| *have < head);
        let equal: usize =
            self.heads[first..self.len].iter().take_while(|have| **have == head).count();
        first + self.keys[first..first + equal].partition_point(|have| is_before(*have))
    }
}

/// Nodes of a chunk. The first one grows to that size, so that a small memtable takes little.
pub(super) const CHUNK_NODES: usize = 1 << CHUNK_BITS;
const CHUNK_BITS: u32 = 8;

/// Nodes, numbered from 0 on. Every chunk but the last is full.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    chunks: Vec<Vec<Node>>,
}

impl Nodes {
    /// Adds a node and returns its number.
    pub(super) fn push(&mut self, node: Node, pool: &Pool) -> u32 {
        let number = self.len() as u32;
        match self.chunks.last_mut() {
            Some(chunk) if chunk.len() < CHUNK_NODES => chunk.push(node),
            last => {
                let mut chunk = if last.is_some() { pool.nodes() } else { Vec::new() };
                chunk.push(node);
                self.chunks.push(chunk);
            }
        }
        number
    }

    pub(super) fn get(&self, number: u32) -> Option<&Node> {
        self.chunks.get((number >> CHUNK_BITS) as usize)?.get(number as usize % CHUNK_NODES)
    }

    pub(super) fn len(&self) -> usize {
        let full = self.chunks.len().saturating_sub(1) * CHUNK_NODES;
        full + self.chunks.last().map_or(0, Vec::len)
    }

    /// The chunks, for reuse.
    pub(super) fn take(&mut self) -> Vec<Vec<Node>> {
        std::mem::take(&mut self.chunks)
    }
}

impl Index<u32> for Nodes {
    type Output = Node;

    fn index(&self, number: u32) -> &Node {
        &self.chunks[(number >> CHUNK_BITS) as usize][number as usize % CHUNK_NODES]
    }
}

impl IndexMut<u32> for Nodes {
    fn index_mut(&mut self, number: u32) -> &mut Node {
        &mut self.chunks[(number >> CHUNK_BITS) as usize][number as usize % CHUNK_NODES]
    }
}
