//! Lists: three trees in a row.
//!
//! The first and the last tree are small enough to lie in the head. Pushes and pops work on these,
//! and move about a leaf at a time to and from the tree in the middle. So most of them write one row,
//! however long the list is.

use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use super::op::{End, ListOp, check_count, ranks};
use super::output::{ErrorKind, Output, ValueError};
use super::rows::Rows;
use super::string::check_size;
use super::tree::{LEAF_BYTES_MAX, Tree, gap, parts};

const MIDDLE: usize = 1;

/// A list while an operation runs on it.
pub(super) struct List<'a, 'r> {
    pub(super) rows: &'a mut Rows<'r>,
    pub(super) pieces: &'a mut [Tree; 3],
}

impl List<'_, '_> {
    pub(super) fn run(mut self, op: &ListOp) -> Result<Output, ValueError> {
        let len = self.len();
        Ok(match op {
            ListOp::Len => len.into(),
            ListOp::Push(end, values) => {
                values.iter().try_for_each(|value| self.push(*end, value))?;
                self.len().into()
            }
            ListOp::Pop(end, count) => {
                let ranks = end.outermost(*count, 0..len);
                let values = self.values(&ranks, *end)?;
                self.remove(&ranks)?;
                if !values.is_empty() {
                    self.refill(*end)?;
                }
                Output::Items(values)
            }
            ListOp::Range(first, last) => {
                Output::Items(self.values(&ranks(*first, *last, len), End::Front)?)
            }
            ListOp::Get(index) => {
                self.values(&ranks(*index, *index, len), End::Front)?.pop().into()
            }
            ListOp::Set(index, value) => {
                let place = ranks(*index, *index, len);
                if place.is_empty() {
                    let text =
                        format!("index {index} is out of range: the list has {len} elements");
                    return Err(ErrorKind::OutOfRange.because(text));
                }
                self.remove(&place)?;
                self.insert(place.start, value)?;
                Output::None
            }
            ListOp::Trim(first, last) => {
                let kept = ranks(*first, *last, len);
                self.remove(&(kept.end..len))?;
                self.remove(&(0..kept.start))?;
                Output::None
            }
            ListOp::Insert { side, pivot, value } => {
                let Some(rank) = self.find(pivot, End::Front, 1)?.pop() else {
                    return Ok(Output::None);
                };
                self.insert(rank + u64::from(*side == End::Back), value)?;
                (len + 1).into()
            }
            ListOp::Remove(count, value) => {
                let from = if *count < 0 { End::Back } else { End::Front };
                let mut found = self.find(value, from, count.unsigned_abs())?;
                check_count(found.len() as u64)?;
                found.sort_unstable();
                found.iter().rev().try_for_each(|rank| self.remove(&(*rank..rank + 1)))?;
                (found.len() as u64).into()
            }
            ListOp::Find(value) => {
                self.find(value, End::Front, 1)?.pop().map_or(Output::None, Output::from)
            }
        })
    }

    fn counts(&self) -> [u64; 3] {
        self.pieces.each_ref().map(Tree::len)
    }

    fn len(&self) -> u64 {
        self.counts().iter().sum()
    }

    fn values(&mut self, ranks: &Range<u64>, from: End) -> Result<Vec<Bytes>, ValueError> {
        check_count(ranks.end - ranks.start)?;
        let mut values: Vec<Bytes> = Vec::new();
        for (at, part) in parts(self.counts(), ranks, from) {
            let entries = self.pieces[at].entries(self.rows, part, from)?;
            values.extend(entries.into_iter().map(|entry| entry.value));
        }
        Ok(values)
    }

    /// The ranks of the first `count` occurrences from an end; of all if that is zero.
    fn find(&mut self, value: &Bytes, from: End, count: u64) -> Result<Vec<u64>, ValueError> {
        let len = self.len();
        let (mut found, mut passed): (Vec<u64>, u64) = Default::default();
        for (at, part) in parts(self.counts(), &(0..len), from) {
            let goes_on = self.pieces[at].walk(self.rows, part, from, &mut |entry| {
                if entry.value == value {
                    found.push(if from == End::Front { passed } else { len - 1 - passed });
                }
                passed += 1;
                count == 0 || (found.len() as u64) < count
            })?;
            if !goes_on {
                break;
            }
        }
        Ok(found)
    }

    fn remove(&mut self, ranks: &Range<u64>) -> Result<(), ValueError> {
        let mut parts = parts(self.counts(), ranks, End::Front).into_iter();
        parts.try_for_each(|(at, part)| self.pieces[at].remove(self.rows, part))
    }

    fn push(&mut self, end: End, value: &Bytes) -> Result<(), ValueError> {
        check_size(value.len())?;
        let at = if self.pieces[MIDDLE].height() == 0 && self.pieces[outer(end)].len() == 0 {
            MIDDLE
        } else {
            outer(end)
        };
        self.add_to(at, end, value.clone())?;
        self.spill(end)
    }

    fn insert(&mut self, rank: u64, value: &Bytes) -> Result<(), ValueError> {
        check_size(value.len())?;
        let (at, rank) = gap(self.counts(), rank);
        self.pieces[at].insert(self.rows, rank, value.clone())?;
        self.spill(End::Front)?;
        self.spill(End::Back)
    }

    fn add_to(&mut self, at: usize, end: End, value: Bytes) -> Result<(), ValueError> {
        let piece = &mut self.pieces[at];
        piece.insert(self.rows, if end == End::Front { 0 } else { piece.len() }, value)
    }

    /// Moves the elements at an end to the middle if they have outgrown the head.
    fn spill(&mut self, end: End) -> Result<(), ValueError> {
        let piece = &self.pieces[outer(end)];
        if piece.height() == 0 {
            return Ok(());
        }
        self.shift(piece.len(), end, (outer(end), MIDDLE))
    }

    /// Moves about half a leaf from the middle to an end that is empty.
    fn refill(&mut self, end: End) -> Result<(), ValueError> {
        if self.pieces[outer(end)].len() > 0 || self.pieces[MIDDLE].height() == 0 {
            return Ok(());
        }
        let middle = &mut self.pieces[MIDDLE];
        let (mut count, mut bytes): (u64, u64) = (0, 0);
        middle.walk(self.rows, 0..middle.len(), end, &mut |entry| {
            bytes += entry.size();
            count += u64::from(bytes <= LEAF_BYTES_MAX / 2);
            bytes <= LEAF_BYTES_MAX / 2
        })?;
        self.shift(count, end, (MIDDLE, outer(end)))
    }

    /// Moves the outermost elements at an end from one piece to that end of another one.
    fn shift(
        &mut self,
        count: u64,
        end: End,
        (from, to): (usize, usize),
    ) -> Result<(), ValueError> {
        let ranks = end.outermost(count, 0..self.pieces[from].len());
        let mut entries = self.pieces[from].entries(self.rows, ranks.clone(), end)?;
        self.pieces[from].remove(self.rows, ranks)?;
        planted!(ListEndsTurned, entries.reverse());
        entries.into_iter().rev().try_for_each(|entry| self.add_to(to, end, entry.value))
    }
}

/// The piece at an end.
fn outer(end: End) -> usize {
    if end == End::Front { 0 } else { 2 }
}
