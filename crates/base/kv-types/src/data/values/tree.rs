//! A counted B-tree in rows, of which every collection is made.
//!
//! A branch knows the number of entries below each child. So an entry is found by its rank as fast as
//! by its key, and a range of any length is cut off along two paths. The entries of a list have no
//! keys. Nodes are read when they are needed, changed in memory, and stored at the end.
//!
//! Nodes are small, because a change stores a new version of every node on its path. A stored node is
//! its height, the number of its entries or children, and these: key and value of an entry; least key,
//! number, count and bytes of a child.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::ops::Range;

use bytes::Bytes;

use super::op::{End, OP_BYTES_MAX, check_bytes, check_count};
use super::output::ValueError;
use super::record::{put_bytes, put_number, take_bytes, take_number};
use super::rows::{Rows, Subtree};

/// The size beyond which a leaf is split, or leaves the head if it has only one entry.
pub(super) const LEAF_BYTES_MAX: u64 = 1_024;
/// The most children of a branch.
const CHILDREN_MAX: usize = 24;
/// The size of its keys beyond which a branch is split, if both halves get two children.
const KEYS_BYTES_MAX: usize = 2_048;
/// An allowance for what an entry takes beside its key and value.
pub(super) const ENTRY_BYTES: u64 = 8;
/// The work of a look at an entry.
const STEP_WORK: usize = 16;

type Result<T> = core::result::Result<T, ValueError>;

/// An element of a collection.
#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

/// A node with everything below it.
///
/// - All leaves are equally deep, and only the root may be empty.
#[derive(Clone, Debug)]
pub(super) enum Tree {
    Leaf(Vec<Entry>),
    /// The height, which is 1 above leaves, and the children.
    Branch(u64, Vec<Child>),
}

/// A node as its parent knows it.
#[derive(Clone, Debug)]
pub(super) struct Child {
    /// A key above all of the child before, and at or below all of this one; of no meaning in the
    /// first child.
    least: Bytes,
    /// The number of its row; zero if it has none yet.
    pub(super) number: u64,
    pub(super) count: u64,
    bytes: u64,
    /// The node, once it was read. Copies of a tree share it until one of them opens it.
    node: Option<Arc<Tree>>,
    is_changed: bool,
}

/// The place of a new entry.
#[derive(Clone, Copy)]
enum Place {
    /// That of its key, instead of an entry with the same one.
    Key,
    /// Behind so many entries.
    Rank(u64),
}

impl Entry {
    pub(super) fn size(&self) -> u64 {
        (self.key.len() + self.value.len()) as u64 + ENTRY_BYTES
    }
}

impl Default for Tree {
    fn default() -> Self {
        Self::Leaf(Vec::new())
    }
}

impl Tree {
    pub(super) fn len(&self) -> u64 {
        match self {
            Self::Leaf(entries) => entries.len() as u64,
            Self::Branch(_, children) => children.iter().map(|child| child.count).sum(),
        }
    }

    /// Bytes of all entries.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Leaf(entries) => entries.iter().map(Entry::size).sum(),
            Self::Branch(_, children) => children.iter().map(|child| child.bytes).sum(),
        }
    }

    pub(super) fn height(&self) -> u64 {
        let Self::Branch(height, _) = self else { return 0 };
        *height
    }

    /// The number of entries below `key`, and the value under it.
    pub(super) fn seek(&mut self, rows: &mut Rows<'_>, key: &[u8]) -> Result<(u64, Option<Bytes>)> {
        match self {
            Self::Leaf(entries) => {
                rows.spend(STEP_WORK)?;
                Ok(match entries.binary_search_by(|entry| entry.key[..].cmp(key)) {
                    Ok(at) => (at as u64, Some(entries[at].value.clone())),
                    Err(at) => (at as u64, None),
                })
            }
            Self::Branch(height, children) => {
                let at = child_of(children, key);
                let before: u64 = children[..at].iter().map(|child| child.count).sum();
                let (rank, value) = children[at].open(rows, *height)?.seek(rows, key)?;
                Ok((before + rank, value))
            }
        }
    }

    /// Shows entries to `visit`, from one end on, until it returns false. Returns false if it has.
    pub(super) fn walk(
        &mut self,
        rows: &mut Rows<'_>,
        ranks: Range<u64>,
        from: End,
        visit: &mut dyn FnMut(&Entry) -> bool,
    ) -> Result<bool> {
        match self {
            Self::Leaf(entries) => {
                let entries = &entries[ranks.start as usize..ranks.end as usize];
                rows.spend(entries.len() * STEP_WORK)?;
                Ok(match from {
                    End::Front => entries.iter().all(visit),
                    End::Back => entries.iter().rev().all(visit),
                })
            }
            Self::Branch(height, children) => {
                for (at, part) in parts(children.iter().map(|child| child.count), &ranks, from) {
                    if !children[at].open(rows, *height)?.walk(rows, part, from, visit)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }

    /// Entries, from one end on, if a result can hold them.
    pub(super) fn entries(
        &mut self,
        rows: &mut Rows<'_>,
        ranks: Range<u64>,
        from: End,
    ) -> Result<Vec<Entry>> {
        check_count(ranks.end - ranks.start)?;
        let (mut entries, mut bytes): (Vec<Entry>, usize) = Default::default();
        self.walk(rows, ranks, from, &mut |entry| {
            bytes += entry.key.len() + entry.value.len();
            entries.push(entry.clone());
            bytes <= OP_BYTES_MAX
        })?;
        check_bytes("the result", bytes, OP_BYTES_MAX).map(|()| entries)
    }

    /// The entry at a rank that exists.
    pub(super) fn at(&mut self, rows: &mut Rows<'_>, rank: u64) -> Result<Entry> {
        self.entries(rows, rank..rank + 1, End::Front)?.pop().ok_or_else(ValueError::broken)
    }

    /// Sets the value under a key.
    pub(super) fn put(&mut self, rows: &mut Rows<'_>, key: Bytes, value: Bytes) -> Result<()> {
        self.add(rows, Place::Key, Entry { key, value })
    }

    /// Inserts a value without a key behind so many entries.
    pub(super) fn insert(&mut self, rows: &mut Rows<'_>, rank: u64, value: Bytes) -> Result<()> {
        self.add(rows, Place::Rank(rank), Entry { key: Bytes::new(), value })
    }

    fn add(&mut self, rows: &mut Rows<'_>, place: Place, entry: Entry) -> Result<()> {
        rows.spend(STEP_WORK + entry.size() as usize)?;
        rows.is_changed = true;
        let behind = self.add_below(rows, place, entry)?;
        if !behind.is_empty() || (self.height() == 0 && self.bytes() > LEAF_BYTES_MAX) {
            let height = self.height() + 1;
            let first = Child::new(Bytes::new(), mem::take(self));
            *self = Self::Branch(height, [first].into_iter().chain(behind).collect());
        }
        Ok(())
    }

    /// Adds an entry, and returns the nodes that were split off behind this one.
    fn add_below(&mut self, rows: &mut Rows<'_>, place: Place, entry: Entry) -> Result<Vec<Child>> {
        let mut cut: Option<usize> = None;
        match (&mut *self, place) {
            (Self::Leaf(entries), Place::Key) => {
                match entries.binary_search_by(|other| other.key.cmp(&entry.key)) {
                    Ok(at) => entries[at] = entry,
                    Err(at) => entries.insert(at, entry),
                }
            }
            (Self::Leaf(entries), Place::Rank(rank)) => {
                // Lists grow at their ends, where a cut in the middle would leave all leaves half empty.
                let at = rank as usize;
                cut = (at == 0 || at == entries.len()).then_some(at.max(1));
                entries.insert(at, entry);
            }
            (Self::Branch(height, children), _) => {
                let (at, place) = match place {
                    Place::Key => (child_of(children, &entry.key), place),
                    Place::Rank(rank) => {
                        let (at, rank) = gap(children.iter().map(|child| child.count), rank);
                        (at, Place::Rank(rank))
                    }
                };
                let behind = children[at].open(rows, *height)?.add_below(rows, place, entry)?;
                children[at].recount();
                children.splice(at + 1..at + 1, behind);
            }
        }
        Ok(self.split(cut))
    }

    /// Splits a node that is too large, and returns the parts behind the first one.
    fn split(&mut self, cut: Option<usize>) -> Vec<Child> {
        let bytes = self.bytes();
        let (least, mut second) = match self {
            Self::Leaf(entries) if entries.len() > 1 && bytes > LEAF_BYTES_MAX => {
                let at = cut.unwrap_or(entries.len() / 2);
                (between(&entries[at - 1].key, &entries[at].key), Self::Leaf(entries.split_off(at)))
            }
            Self::Branch(height, children) if is_crowded(children) => {
                let mut second = children.split_off(children.len() / 2);
                (mem::take(&mut second[0].least), Self::Branch(*height, second))
            }
            Self::Leaf(_) | Self::Branch(..) => return Vec::new(),
        };
        let (mut parts, last) = (self.split(None), second.split(None));
        parts.push(Child::new(least, second));
        parts.extend(last);
        parts
    }

    /// Removes the entry under a key, and returns its value.
    pub(super) fn take(&mut self, rows: &mut Rows<'_>, key: &[u8]) -> Result<Option<Bytes>> {
        let (rank, value) = self.seek(rows, key)?;
        self.remove(rows, rank..rank + u64::from(value.is_some()))?;
        Ok(value)
    }

    /// Removes entries. Only the nodes at the two ends of the range are read.
    pub(super) fn remove(&mut self, rows: &mut Rows<'_>, ranks: Range<u64>) -> Result<()> {
        if ranks.is_empty() {
            return Ok(());
        }
        rows.is_changed = true;
        self.remove_below(rows, ranks)?;
        while let Self::Branch(height, children) = self {
            *self = match &mut children[..] {
                [] => Self::default(),
                [only] if *height > 1 || only.bytes <= LEAF_BYTES_MAX => {
                    only.dissolve(rows, *height)?
                }
                _ => break,
            };
        }
        Ok(())
    }

    fn remove_below(&mut self, rows: &mut Rows<'_>, ranks: Range<u64>) -> Result<()> {
        let (height, children) = match self {
            Self::Leaf(entries) => {
                entries.drain(ranks.start as usize..ranks.end as usize);
                return rows.spend(STEP_WORK);
            }
            Self::Branch(height, children) => (*height, children),
        };
        let mut first: usize = 0;
        for (at, part) in parts(children.iter().map(|child| child.count), &ranks, End::Back) {
            if part.end - part.start == children[at].count {
                children.remove(at).discard(rows, height);
            } else {
                children[at].open(rows, height)?.remove_below(rows, part)?;
                children[at].recount();
            }
            first = at;
        }
        [first + 1, first].into_iter().try_for_each(|at| join_if_small(rows, height, children, at))
    }

    /// Gives up all rows of the tree.
    pub(super) fn discard(self, rows: &mut Rows<'_>) {
        if let Self::Branch(height, children) = self {
            children.into_iter().for_each(|child| child.discard(rows, height));
        }
    }

    /// Encodes the node, and stores the changed ones below it.
    pub(super) fn save(self, rows: &mut Rows<'_>, out: &mut Vec<u8>) {
        put_number(out, self.height());
        match self {
            Self::Leaf(entries) => {
                put_number(out, entries.len() as u64);
                for Entry { key, value } in &entries {
                    put_bytes(out, key);
                    put_bytes(out, value);
                }
            }
            Self::Branch(_, children) => {
                put_number(out, children.len() as u64);
                children.into_iter().for_each(|child| child.save(rows, out));
            }
        }
    }

    /// Takes a node from the beginning of `rest`.
    pub(super) fn decode(rest: &mut Bytes) -> Option<Self> {
        let (height, count) = (take_number(rest)?, take_number(rest)?);
        let room = count.min(LEAF_BYTES_MAX) as usize + 1;
        if height == 0 {
            let mut entries: Vec<Entry> = Vec::with_capacity(room);
            for _ in 0..count {
                entries.push(Entry { key: take_bytes(rest)?, value: take_bytes(rest)? });
            }
            return Some(Self::Leaf(entries));
        }
        let mut children: Vec<Child> = Vec::with_capacity(room);
        for _ in 0..count {
            let (least, number) = (take_bytes(rest)?, take_number(rest)?);
            let (count, bytes) = (take_number(rest)?, take_number(rest)?);
            children.push(Child { least, number, count, bytes, node: None, is_changed: false });
        }
        (count > 0).then_some(Self::Branch(height, children))
    }
}

impl Child {
    fn new(least: Bytes, node: Tree) -> Self {
        let (count, bytes) = (node.len(), node.bytes());
        Self { least, number: 0, count, bytes, node: Some(Arc::new(node)), is_changed: true }
    }

    /// The node, below a parent of this height.
    fn open(&mut self, rows: &mut Rows<'_>, height: u64) -> Result<&mut Tree> {
        if self.node.is_none() {
            let fits = |node: &Tree| node.height() == height - 1 && node.len() == self.count;
            self.node = Tree::decode(&mut rows.load(self.number)?).filter(fits).map(Arc::new);
        }
        self.node.as_mut().map(Arc::make_mut).ok_or_else(ValueError::broken)
    }

    /// Follows a change of the node.
    fn recount(&mut self) {
        let node = self.node.as_ref().expect("a node is read before it is changed");
        (self.count, self.bytes, self.is_changed) = (node.len(), node.bytes(), true);
    }

    /// Takes the node out of its row.
    fn dissolve(&mut self, rows: &mut Rows<'_>, height: u64) -> Result<Tree> {
        let node = mem::take(self.open(rows, height)?);
        self.remove_row(rows, height);
        Ok(node)
    }

    fn discard(self, rows: &mut Rows<'_>, height: u64) {
        if self.node.is_none() && height > 1 {
            return rows.garbage.push(self.subtree(height));
        }
        self.remove_row(rows, height);
        self.node.into_iter().for_each(|node| Arc::unwrap_or_clone(node).discard(rows));
    }

    fn remove_row(&self, rows: &mut Rows<'_>, height: u64) {
        if self.number > 0 {
            rows.written.push((self.number, None));
            rows.freed += if height == 1 { self.bytes } else { 0 };
        }
    }

    fn subtree(&self, height: u64) -> Subtree {
        Subtree { node: self.number, is_leaf: height == 1, bytes: self.bytes }
    }

    fn save(mut self, rows: &mut Rows<'_>, out: &mut Vec<u8>) {
        if let Some(node) = self.node.filter(|_| self.is_changed) {
            let mut row: Vec<u8> = Vec::with_capacity(LEAF_BYTES_MAX as usize);
            Arc::unwrap_or_clone(node).save(rows, &mut row);
            if self.number == 0 {
                rows.last_node += 1;
                self.number = rows.last_node;
            } else {
                rows.freed += row.len() as u64;
            }
            rows.written.push((self.number, Some(row.into())));
        }
        put_bytes(out, &self.least);
        [self.number, self.count, self.bytes]
            .into_iter()
            .for_each(|number| put_number(out, number));
    }
}

/// Joins the child at `at` with the one before it, if they have become small.
fn join_if_small(
    rows: &mut Rows<'_>,
    height: u64,
    children: &mut Vec<Child>,
    at: usize,
) -> Result<()> {
    let Some([left, right]) = children.get_mut(at.saturating_sub(1)..=at) else { return Ok(()) };
    let is_thin = |child: &Child| {
        let Some(Tree::Branch(_, below)) = child.node.as_deref() else { return false };
        below.len() < CHILDREN_MAX / 4 && key_bytes(below) < KEYS_BYTES_MAX / 4
    };
    if left.bytes + right.bytes > LEAF_BYTES_MAX * 3 / 4 && !is_thin(left) && !is_thin(right) {
        return Ok(());
    }
    let joined = left.open(rows, height)?;
    match (&mut *joined, right.dissolve(rows, height)?) {
        (Tree::Leaf(entries), Tree::Leaf(more)) => entries.extend(more),
        (Tree::Branch(_, below), Tree::Branch(_, mut more)) => {
            more[0].least = right.least.clone();
            below.extend(more);
        }
        (Tree::Leaf(_) | Tree::Branch(..), _) => unreachable!("neighbours are equally high"),
    }
    let behind = joined.split(None);
    left.recount();
    children.splice(at..=at, behind);
    Ok(())
}

fn key_bytes(children: &[Child]) -> usize {
    children.iter().map(|child| child.least.len()).sum()
}

fn is_crowded(children: &[Child]) -> bool {
    children.len() > CHILDREN_MAX || (children.len() >= 4 && key_bytes(children) > KEYS_BYTES_MAX)
}

/// The child to which a key belongs.
fn child_of(children: &[Child], key: &[u8]) -> usize {
    children[1..].partition_point(|child| child.least[..] <= *key)
}

/// The shortest key above `lower` that is not above `upper`.
fn between(lower: &[u8], upper: &Bytes) -> Bytes {
    let common = lower.iter().zip(upper).take_while(|(one, other)| one == other).count();
    upper.slice(..upper.len().min(common + 1))
}

/// The piece, of several with these counts, that has the gap behind `rank` entries; and the rank there.
pub(super) fn gap(counts: impl IntoIterator<Item = u64>, mut rank: u64) -> (usize, u64) {
    for (at, count) in counts.into_iter().enumerate() {
        if rank <= count {
            return (at, rank);
        }
        rank -= count;
    }
    unreachable!("a rank is within the length")
}

/// The pieces, of several with these counts, that hold some of `ranks`; each with its own ranks.
pub(super) fn parts(
    counts: impl IntoIterator<Item = u64>,
    ranks: &Range<u64>,
    from: End,
) -> Vec<(usize, Range<u64>)> {
    let (mut parts, mut before): (Vec<(usize, Range<u64>)>, u64) = Default::default();
    for (at, count) in counts.into_iter().enumerate() {
        let part = ranks.start.saturating_sub(before)..ranks.end.saturating_sub(before).min(count);
        if !part.is_empty() {
            parts.push((at, part));
        }
        before += count;
    }
    if from == End::Back {
        parts.reverse();
    }
    parts
}

/// The children of a stored node.
pub(crate) fn subtrees_of(mut row: Bytes) -> Vec<Subtree> {
    let Some(Tree::Branch(height, children)) = Tree::decode(&mut row) else { return Vec::new() };
    children.iter().map(|child| child.subtree(height)).collect()
}
