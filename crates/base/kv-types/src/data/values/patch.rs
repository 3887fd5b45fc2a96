//! The difference between two versions of a large value, as updates that turn the first into the second.
//!
//! A change rewrites every node on its path, and no node number is used twice in a generation. So a node whose row is
//! no newer than the first version is the same in both, with everything below it. Only the other nodes are opened: the
//! work depends on the change rather than on the value, and writes pay nothing for it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::hash::Field;
use super::op::{End, HashOp, ListOp, Only, Op, SetOp, SortedOp, Span, StringOp, When};
use super::output::{ErrorKind, Kind, Output, ValueError};
use super::record::{Datum, Record};
use super::rows::{ROW_WORK, WORK_MAX, node_key};
use super::slot::Slot;
use super::stream_op::StreamOp;
use super::time::Expiry;
use super::tree::{Entry, Tree};
use super::{sorted, text};
use crate::codec;
use crate::id::{KeyspaceId, Timestamp};
use crate::op::Key;

/// The largest patch. It must fit into one response, and into one block of a change file.
const BYTES_MAX: usize = 4 * 1024 * 1024;
/// The most entries that a comparison holds, which bounds its memory.
const ENTRIES_MAX: usize = 100_000;

type Result<T> = core::result::Result<T, ValueError>;
/// The version and content of a row at a timestamp.
type FetchAt<'a> = &'a mut dyn FnMut(&Key, Timestamp) -> Option<(Timestamp, Bytes)>;

/// Updates of one key, which are right only for the version that they were made for.
///
/// - The value is never empty between two updates, so it keeps its TTL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Patch {
    /// The type of the value.
    pub kind: Kind,
    /// True if the key has a TTL, so that a copy of it may be gone. The updates must not bring a part of it back.
    pub may_expire: bool,
    /// The result of [`Patch::length_op`] before the updates, if that is known. Fields with a TTL make it uncertain.
    pub old_length: Option<i64>,
    /// The updates, each of which writes at most one element.
    pub updates: Vec<Op>,
}

impl Patch {
    /// The read that returns the length of the value, or zero without one.
    pub fn length_op(&self) -> Op {
        match self.kind {
            Kind::String => Op::String(StringOp::Len),
            Kind::List => Op::List(ListOp::Len),
            Kind::Set => Op::Set(SetOp::Len),
            Kind::SortedSet => Op::Sorted(SortedOp::Count(Span::ALL)),
            Kind::Hash => Op::Hash(HashOp::Len),
            Kind::Stream => Op::Stream(StreamOp::Count(Bytes::new()..StreamOp::END)),
        }
    }

    /// Compares the rows of a key at two timestamps. Returns none if no patch can lead from one to the other, and
    /// [`ErrorKind::TooMuchWork`] if they differ too much.
    pub(crate) fn between(
        keyspace: KeyspaceId,
        [(since, old), (at, new)]: [(Timestamp, Datum); 2],
        fetch: FetchAt<'_>,
    ) -> Result<Option<Self>> {
        // No update shortens a string.
        let is_supported = new.kind() != Kind::String
            || (new.is_chunked() && old.joined_size() <= new.joined_size());
        let (Datum::Record(old), Datum::Record(new)) = (old, new) else { return Ok(None) };
        if !is_supported || !can_patch(&old, &new) {
            return Ok(None);
        }
        let mut patch = Self {
            kind: new.kind,
            may_expire: new.expires.is_some(),
            old_length: None,
            updates: Vec::new(),
        };
        if old.first_field.is_none() {
            let rows = &mut |row: &Key| fetch(row, since).map(|(_, content)| content);
            let head = (keyspace, Some(Datum::Record(old.clone())));
            let mut slot = Slot::open(head, rows, since.into(), WORK_MAX)?;
            if let Output::Int(length) = slot.run(&patch.length_op())? {
                patch.old_length = Some(length);
            }
        }
        let mut comparison = Comparison {
            fetch,
            keyspace,
            generation: new.generation,
            since,
            at,
            shared: BTreeSet::new(),
            work: 0,
            entry_count: 0,
        };
        // The new version comes first, because its rows tell which nodes are shared.
        let new = comparison.pieces(&new, Side::New)?;
        let old = comparison.pieces(&old, Side::Old)?;
        patch.updates = if patch.kind == Kind::List {
            let Some(updates) = comparison.list_updates(&old, &new)? else { return Ok(None) };
            updates
        } else {
            keyed_updates(patch.kind, old, new)?
        };
        if codec::encoded_bytes(&patch) > BYTES_MAX {
            return Err(too_different());
        }
        Ok(Some(patch))
    }
}

/// A copy is patched later than the original has changed. If it has expired meanwhile, the original must have too.
fn can_patch(old: &Record, new: &Record) -> bool {
    let mut has_same_ttl = old.expires == new.expires;
    planted!(PatchIgnoresTtl, has_same_ttl = true);
    // Such a hash can also end with its last field, and would come back without its own TTL.
    let may_end_early = new.expires.is_some() && old.first_field.or(new.first_field).is_some();
    old.kind == new.kind && old.generation == new.generation && has_same_ttl && !may_end_early
}

fn too_different() -> ValueError {
    ErrorKind::TooMuchWork.because("the two versions differ too much for one patch")
}

/// A part of one version.
enum Piece {
    /// A subtree that both versions have: the number of its node, and that of its entries.
    Shared {
        node: u64,
        count: u64,
    },
    Entry(Entry),
}

impl Piece {
    fn len(&self) -> u64 {
        if let Self::Shared { count, .. } = self { *count } else { 1 }
    }

    fn node(&self) -> Option<u64> {
        if let Self::Shared { node, .. } = self { Some(*node) } else { None }
    }
}

fn len(pieces: &[Piece]) -> i64 {
    pieces.iter().map(Piece::len).sum::<u64>().cast_signed()
}

/// The tree that is being read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Old,
    New,
    /// A shared subtree whose entries are needed all the same.
    Shared,
}

struct Comparison<'a> {
    fetch: FetchAt<'a>,
    keyspace: KeyspaceId,
    generation: u64,
    since: Timestamp,
    at: Timestamp,
    /// The topmost nodes that have not changed.
    shared: BTreeSet<u64>,
    work: usize,
    entry_count: usize,
}

impl Comparison<'_> {
    /// The elements of a version in their order. Except in a list, the first tree has all of them.
    fn pieces(&mut self, record: &Record, side: Side) -> Result<Vec<Piece>> {
        let tree_count = if record.kind == Kind::List { 3 } else { 1 };
        let mut body = record.body.clone();
        let mut pieces: Vec<Piece> = Vec::new();
        for _ in 0..tree_count {
            self.flatten(&mut body, side, &mut pieces)?;
        }
        Ok(pieces)
    }

    fn flatten(&mut self, encoded: &mut Bytes, side: Side, out: &mut Vec<Piece>) -> Result<()> {
        match Tree::decode(encoded).ok_or_else(ValueError::broken)? {
            Tree::Leaf(entries) => {
                self.entry_count += entries.len();
                out.extend(entries.into_iter().map(Piece::Entry));
            }
            Tree::Branch(_, children) => {
                for child in children {
                    if !self.open(child.number, side, out)? {
                        out.push(Piece::Shared { node: child.number, count: child.count });
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds the pieces of a node. Returns false instead if it is shared.
    fn open(&mut self, node: u64, side: Side, out: &mut Vec<Piece>) -> Result<bool> {
        if side == Side::Old && self.shared.contains(&node) {
            return Ok(false);
        }
        let at = if side == Side::Old { self.since } else { self.at };
        let key = node_key(self.keyspace, self.generation, node);
        let (version, mut row) = (self.fetch)(&key, at).ok_or_else(ValueError::broken)?;
        self.work += ROW_WORK + row.len();
        if self.work as u64 > WORK_MAX || self.entry_count > ENTRIES_MAX {
            return Err(too_different());
        }
        let mut is_unchanged = version <= self.since;
        planted!(NodesComparedByNumber, is_unchanged = (self.fetch)(&key, self.since).is_some());
        if side == Side::New && is_unchanged {
            self.shared.insert(node);
            return Ok(false);
        }
        self.flatten(&mut row, side, out).map(|()| true)
    }

    /// Lines the versions of a list up at their largest shared subtree, and keeps what fits on both sides of it. The
    /// rest is trimmed and pushed, so an insertion in the middle costs the elements up to one end.
    fn list_updates(&mut self, old: &[Piece], new: &[Piece]) -> Result<Option<Vec<Op>>> {
        let shared = new.iter().enumerate().filter(|(_, piece)| piece.node().is_some());
        let Some((in_new, anchor)) = shared.max_by_key(|(_, piece)| piece.len()) else {
            return Ok(None);
        };
        let Some(in_old) = old.iter().position(|piece| piece.node() == anchor.node()) else {
            return Ok(None);
        };
        let fits = |(old, new): &(&Piece, &Piece)| old.node() == new.node();
        let before =
            old[..in_old].iter().rev().zip(new[..in_new].iter().rev()).take_while(fits).count();
        let after = old[in_old..].iter().zip(&new[in_new..]).take_while(fits).count();
        let kept = &old[in_old - before..in_old + after];
        let first = len(&old[..in_old - before]);

        let mut updates: Vec<ListOp> = Vec::new();
        if kept.len() < old.len() {
            updates.push(ListOp::Trim(first, first + len(kept) - 1));
        }
        let mut index: i64 = 0;
        for pair in kept.iter().zip(&new[in_new - before..]) {
            if let (Piece::Entry(old), Piece::Entry(new)) = pair
                && old.value != new.value
            {
                updates.push(ListOp::Set(index, new.value.clone()));
            }
            index += pair.0.len().cast_signed();
        }
        let front = self.values(&new[..in_new - before])?.into_iter().rev();
        updates.extend(front.map(|value| ListOp::Push(End::Front, vec![value])));
        let back = self.values(&new[in_new + after..])?.into_iter();
        updates.extend(back.map(|value| ListOp::Push(End::Back, vec![value])));
        Ok(Some(updates.into_iter().map(Op::List).collect()))
    }

    fn values(&mut self, pieces: &[Piece]) -> Result<Vec<Bytes>> {
        let mut opened: Vec<Piece> = Vec::new();
        for piece in pieces {
            match piece {
                Piece::Shared { node, .. } => _ = self.open(*node, Side::Shared, &mut opened)?,
                Piece::Entry(entry) => opened.push(Piece::Entry(entry.clone())),
            }
        }
        Ok(entries(opened).map(|entry| entry.value).collect())
    }
}

fn entries(pieces: Vec<Piece>) -> impl Iterator<Item = Entry> {
    pieces.into_iter().filter_map(|piece| match piece {
        Piece::Entry(entry) => Some(entry),
        Piece::Shared { .. } => None,
    })
}

/// The updates of a value whose entries have keys. Removals come last, so that it never becomes empty.
fn keyed_updates(kind: Kind, old: Vec<Piece>, new: Vec<Piece>) -> Result<Vec<Op>> {
    let mut removed: BTreeMap<Bytes, Bytes> = BTreeMap::new();
    removed.extend(entries(old).map(|entry| (entry.key, entry.value)));
    let mut updates: Vec<Op> = Vec::new();
    for Entry { key, value } in entries(new) {
        if removed.remove(&key).as_ref() == Some(&value) {
            continue;
        }
        match kind {
            Kind::String => {
                updates.push(Op::String(StringOp::SetRange(text::offset_of(&key)?, value)))
            }
            Kind::Set => updates.push(Op::Set(SetOp::Add(vec![key]))),
            Kind::SortedSet => {
                let member = (key, sorted::score_in(value)?);
                updates.push(Op::Sorted(SortedOp::Add(vec![member], When::Always)));
            }
            Kind::Hash => {
                let Field { expires, value } = Field::decode(value);
                updates.push(Op::Hash(HashOp::Set(vec![(key.clone(), value)], Only::Always)));
                let expire = |end| Op::Hash(HashOp::Expire(key, Expiry::At(end), When::Always));
                updates.extend(expires.map(expire));
            }
            Kind::Stream => updates.push(Op::Stream(StreamOp::Edit(vec![(key, Some(value))]))),
            Kind::List => return Err(ValueError::broken()),
        }
    }
    for key in removed.into_keys() {
        updates.push(match kind {
            Kind::Set => Op::Set(SetOp::Remove(vec![key])),
            Kind::SortedSet => Op::Sorted(SortedOp::Remove(vec![key])),
            Kind::Hash => Op::Hash(HashOp::Remove(vec![key])),
            Kind::Stream => Op::Stream(StreamOp::Edit(vec![(key, None)])),
            Kind::String | Kind::List => return Err(ValueError::broken()),
        });
    }
    Ok(updates)
}

#[cfg(test)]
mod tests;
