//! A B+ tree of places in an arena.
//!
//! All nodes have the same form. Entry `i` of an inner node stands for its child `i` and holds a
//! key that is not above any in it, and above all of the child before it. That of child 0 is never
//! looked at: smaller keys may have come since.
//!
//! Each look into the arena misses the processor's cache. So a node keeps some bytes of each key, and since real keys
//! have long prefixes, it keeps those behind the prefix that its bounds share.

use std::sync::Arc;

use super::arena::{Arena, EntryAt};
use super::nodes::{FANOUT, NONE, Node, Nodes};
use super::pool::Pool;

/// Depth that 2^32 entries cannot exceed, as nodes are at least half full but for the last ones.
const DEPTH_MAX: usize = 16;

/// A place in a memtable: an entry, or the end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    leaf: u32,
    index: u32,
}

/// - `nodes[0]` is the first leaf.
/// - All leaves are `depth` levels below the root.
#[derive(Debug)]
pub(super) struct Tree {
    arena: Arena,
    nodes: Nodes,
    /// Source of new chunks, and destination of old ones.
    pool: Arc<Pool>,
    root: u32,
    depth: usize,
}

impl Drop for Tree {
    fn drop(&mut self) {
        self.pool.give_back(self.arena.take(), self.nodes.take());
    }
}

impl Tree {
    pub(super) fn new(pool: Arc<Pool>) -> Self {
        let mut nodes = Nodes::default();
        nodes.push(Node::new(), &pool);
        Self { arena: Arena::default(), nodes, root: 0, depth: 0, pool }
    }

    pub(super) fn memory(&self) -> u64 {
        self.arena.memory() + (self.nodes.len() * size_of::<Node>()) as u64
    }

    pub(super) fn content_bytes(&self) -> u64 {
        self.arena.content_bytes()
    }

    /// Adds an entry, or replaces the one with the same key.
    pub(super) fn insert(&mut self, key: &[u8], value: &[u8]) {
        let mut path = [(0, 0); DEPTH_MAX];
        let mut number = self.root;
        for step in &mut path[..self.depth] {
            let node = &self.nodes[number];
            let child = self.child_for(node, key);
            *step = (number, child);
            number = node.children[child];
        }
        let node = &self.nodes[number];
        let at = self.lower_bound(node, key);
        let is_there = at < node.len
            && node.heads[at] == node.head(key)
            && self.arena.key(node.keys[at]) == key;
        let entry: EntryAt = self.arena.push(key, value, &self.pool);
        if is_there {
            self.nodes[number].keys[at] = entry;
            return;
        }
        self.insert_at(&path[..self.depth], number, at, entry);
    }

    /// Adds an entry to a leaf, splitting full nodes on the way up.
    fn insert_at(&mut self, path: &[(u32, usize)], leaf: u32, at: usize, key: EntryAt) {
        let Some(mut right) = self.insert_into(path, leaf, at, (key, NONE)) else { return };
        for (depth, (number, child)) in path.iter().enumerate().rev() {
            match self.insert_into(&path[..depth], *number, child + 1, right) {
                Some(split) => right = split,
                None => return,
            }
        }
        let mut root = Node::new();
        root.insert(0, self.nodes[self.root].keys[0], self.root, &self.arena);
        root.insert(1, right.0, right.1, &self.arena);
        self.root = self.push(root);
        self.depth += 1;
    }

    /// Adds a key with its child to the node at the end of a path. If that was full, returns the first key and the
    /// number of the new node to its right.
    fn insert_into(
        &mut self,
        path: &[(u32, usize)],
        number: u32,
        at: usize,
        (key, child): (EntryAt, u32),
    ) -> Option<(EntryAt, u32)> {
        let node = &mut self.nodes[number];
        if node.len < FANOUT {
            node.insert(at, key, child, &self.arena);
            return None;
        }
        let (low, high) = self.bounds(path);
        let node = &mut self.nodes[number];
        // Ascending keys leave full nodes behind.
        let is_last = at == FANOUT && node.next == NONE;
        let middle = if is_last { FANOUT } else { FANOUT / 2 };
        let mut right = node.split_off(middle);
        right.next = node.next;
        match at < middle {
            true => node.insert(at, key, child, &self.arena),
            false => right.insert(at - middle, key, child, &self.arena),
        }
        let first: EntryAt = right.keys[0];
        node.narrow(low, Some(first), &self.arena);
        right.narrow(Some(first), high, &self.arena);
        let right = self.push(right);
        self.nodes[number].next = right;
        Some((first, right))
    }

    /// The least key that takes a path, and the least one above those that do; none at the ends of the tree.
    fn bounds(&self, path: &[(u32, usize)]) -> (Option<EntryAt>, Option<EntryAt>) {
        path.iter().fold((None, None), |(low, high), (number, child)| {
            let node: &Node = &self.nodes[*number];
            let key = |at: usize| (1..node.len).contains(&at).then(|| node.keys[at]);
            (key(*child).or(low), key(child + 1).or(high))
        })
    }

    fn push(&mut self, node: Node) -> u32 {
        self.nodes.push(node, &self.pool)
    }

    pub(super) fn first(&self) -> Place {
        Place { leaf: 0, index: 0 }
    }

    /// The first entry that is not below `target`.
    pub(super) fn seek(&self, target: &[u8]) -> Place {
        let (leaf, index) = self.descend(target);
        let node = &self.nodes[leaf];
        match index == node.len {
            true => Place { leaf: node.next, index: 0 },
            false => Place { leaf, index: index as u32 },
        }
    }

    /// The last key below `target`, which must be no key itself. No entry is ever removed, so each leaf
    /// but the first begins with the key that leads to it.
    pub(super) fn key_below(&self, target: &[u8]) -> Option<&[u8]> {
        let (leaf, index) = self.descend(target);
        Some(self.arena.key(self.nodes[leaf].keys[index.checked_sub(1)?]))
    }

    /// The leaf in which `target` is or would be, and the number of its entries below that.
    fn descend(&self, target: &[u8]) -> (u32, usize) {
        let mut leaf = self.root;
        for _ in 0..self.depth {
            let node = &self.nodes[leaf];
            leaf = node.children[self.child_for(node, target)];
        }
        (leaf, self.lower_bound(&self.nodes[leaf], target))
    }

    pub(super) fn entry(&self, place: Place) -> Option<(&[u8], &[u8])> {
        let node = self.nodes.get(place.leaf)?;
        let index = place.index as usize;
        (index < node.len).then(|| self.arena.entry(node.keys[index]))
    }

    pub(super) fn next(&self, place: Place) -> Place {
        let Place { leaf, index } = place;
        match self.nodes.get(leaf) {
            Some(node) if index as usize + 1 >= node.len => Place { leaf: node.next, index: 0 },
            _ => Place { leaf, index: index + 1 },
        }
    }

    /// Number of entries of a node that are below a key.
    fn lower_bound(&self, node: &Node, key: &[u8]) -> usize {
        node.search(0, key, |have| self.arena.key(have) < key)
    }

    /// The child of an inner node in which a key is, or would be.
    fn child_for(&self, node: &Node, key: &[u8]) -> usize {
        node.search(1, key, |have| self.arena.key(have) <= key) - 1
    }
}
