//! Sorted sets: one tree from members to scores, and one with score and member as its keys.

use alloc::vec::Vec;
use core::ops::{Bound, Range};

use bytes::{Buf as _, Bytes};

use super::op::{End, NAME_BYTES_MAX, SortedOp, Span, When, check_bytes, ranks};
use super::output::{ErrorKind, Number, Output, ValueError};
use super::rows::Rows;
use super::tree::{Entry, Tree};

/// A score as an integer of the same order. It is stored big endian.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Score(u64);

impl Score {
    const SIGN: u64 = 1 << 63;

    fn new(Number(score): Number) -> Result<Self, ValueError> {
        if score.is_nan() {
            return Err(ErrorKind::NotANumber.because("the score is not a number"));
        }
        // Adding zero turns a negative zero into a positive one.
        let bits = (score + 0.0).to_bits();
        Ok(Self(if bits & Self::SIGN == 0 { bits | Self::SIGN } else { !bits }))
    }

    fn number(self) -> Number {
        Number(f64::from_bits(if self.0 & Self::SIGN == 0 { !self.0 } else { self.0 ^ Self::SIGN }))
    }

    fn take(bytes: &mut Bytes) -> Result<Self, ValueError> {
        bytes.try_get_u64().map(Self).map_err(|_| ValueError::broken())
    }

    fn before(self, member: &[u8]) -> Bytes {
        [&self.0.to_be_bytes(), member].concat().into()
    }
}

/// The score in an entry of the first tree.
pub(super) fn score_in(mut value: Bytes) -> Result<Number, ValueError> {
    Score::take(&mut value).map(Score::number)
}

/// A sorted set while an operation runs on it.
///
/// - Both trees have the same members with the same scores.
pub(super) struct Sorted<'a, 'r> {
    pub(super) rows: &'a mut Rows<'r>,
    pub(super) by_name: &'a mut Tree,
    pub(super) by_score: &'a mut Tree,
}

impl Sorted<'_, '_> {
    pub(super) fn run(mut self, op: &SortedOp) -> Result<Output, ValueError> {
        let len = self.by_name.len();
        Ok(match op {
            SortedOp::Add(members, when) => self.add(members, *when)?,
            SortedOp::Increment(member, step) => {
                let old = self.score(member)?;
                let new = Score::new(Number(old.map_or(0.0, |old| old.number().0) + step.0))?;
                self.set(member, old, new)?;
                Output::Float(new.number())
            }
            SortedOp::Remove(members) => {
                members.iter().try_for_each(|member| self.remove(member))?;
                (len - self.by_name.len()).into()
            }
            SortedOp::Score(member) => {
                self.score(member)?.map_or(Output::None, |score| Output::Float(score.number()))
            }
            SortedOp::Rank(member, from) => {
                let Some(score) = self.score(member)? else { return Ok(Output::None) };
                let (rank, _) = self.by_score.seek(self.rows, &score.before(member))?;
                (if *from == End::Front { rank } else { self.by_score.len() - 1 - rank }).into()
            }
            SortedOp::Count(span) => {
                let ranks = self.ranks(span, End::Front)?;
                (ranks.end - ranks.start).into()
            }
            SortedOp::Range { span, from, skip, limit } => {
                Output::Scored(self.range(span, *from, *skip, *limit)?)
            }
            SortedOp::RemoveRange(span) => {
                if self.ranks(span, End::Front)? == (0..len) {
                    self.by_name.remove(self.rows, 0..len)?;
                    self.by_score.remove(self.rows, 0..len)?;
                } else {
                    self.pop(span, End::Front, u64::MAX)?;
                }
                (len - self.by_name.len()).into()
            }
            SortedOp::Pop(end, count) => Output::Scored(self.pop(&Span::ALL, *end, *count)?),
        })
    }

    fn add(&mut self, members: &[(Bytes, Number)], when: When) -> Result<Output, ValueError> {
        let (mut added, mut changed): (i64, i64) = (0, 0);
        for (member, score) in members {
            let (old, new) = (self.score(member)?, Score::new(*score)?);
            match old {
                None if when != When::Present => added += 1,
                Some(old) if old != new && when.replaces(new.cmp(&old)) => changed += 1,
                None | Some(_) => continue,
            }
            self.set(member, old, new)?;
        }
        Ok(Output::Ints(alloc::vec![added, changed]))
    }

    fn score(&mut self, member: &[u8]) -> Result<Option<Score>, ValueError> {
        self.by_name.seek(self.rows, member)?.1.as_mut().map(Score::take).transpose()
    }

    fn set(&mut self, member: &Bytes, old: Option<Score>, new: Score) -> Result<(), ValueError> {
        check_bytes("a member", member.len(), NAME_BYTES_MAX)?;
        if let Some(old) = old.filter(|_| !planted!(OldScoreStays)) {
            self.by_score.take(self.rows, &old.before(member))?;
        }
        let key = new.before(member);
        self.by_name.put(self.rows, member.clone(), key.slice(..size_of::<Score>()))?;
        self.by_score.put(self.rows, key, Bytes::new())
    }

    fn remove(&mut self, member: &[u8]) -> Result<(), ValueError> {
        if let Some(mut score) = self.by_name.take(self.rows, member)? {
            self.by_score.take(self.rows, &Score::take(&mut score)?.before(member))?;
        }
        Ok(())
    }

    fn pop(
        &mut self,
        span: &Span,
        from: End,
        count: u64,
    ) -> Result<Vec<(Bytes, Number)>, ValueError> {
        let members = self.range(span, from, 0, count)?;
        members.iter().try_for_each(|(member, _)| self.remove(member))?;
        Ok(members)
    }

    /// The ranks of a span: by name if it is one of names, else by score.
    fn ranks(&mut self, span: &Span, from: End) -> Result<Range<u64>, ValueError> {
        let len = self.by_name.len();
        match span {
            Span::Ranks(first, last) => {
                let Range { start, end } = ranks(*first, *last, len);
                Ok(if from == End::Front { start..end } else { len - end..len - start })
            }
            Span::Scores(low, high) => between((low, high), len, |score, is_passed| {
                let key = Score::new(*score)?.0 + u64::from(is_passed);
                Ok(self.by_score.seek(self.rows, &key.to_be_bytes())?.0)
            }),
            Span::Names(low, high) => between((low, high), len, |name, is_passed| {
                let (rank, found) = self.by_name.seek(self.rows, name)?;
                Ok(rank + u64::from(is_passed && found.is_some()))
            }),
        }
    }

    fn range(
        &mut self,
        span: &Span,
        from: End,
        skip: u64,
        limit: u64,
    ) -> Result<Vec<(Bytes, Number)>, ValueError> {
        let all = self.ranks(span, from)?;
        let skipped = from.outermost(skip, all.clone());
        let rest = if from == End::Front { skipped.end..all.end } else { all.start..skipped.start };
        let is_by_name = matches!(span, Span::Names(..));
        let tree = if is_by_name { &mut *self.by_name } else { &mut *self.by_score };
        let scored = |Entry { mut key, mut value }: Entry| {
            let score = Score::take(if is_by_name { &mut value } else { &mut key })?;
            Ok((key, score.number()))
        };
        tree.entries(self.rows, from.outermost(limit, rest), from)?
            .into_iter()
            .map(scored)
            .collect()
    }
}

/// The ranks between two bounds. `rank` counts the members below a bound, and if asked those at it.
fn between<T>(
    (low, high): (&Bound<T>, &Bound<T>),
    len: u64,
    mut rank: impl FnMut(&T, bool) -> Result<u64, ValueError>,
) -> Result<Range<u64>, ValueError> {
    let start = match low {
        Bound::Unbounded => 0,
        Bound::Included(low) => rank(low, false)?,
        Bound::Excluded(low) => rank(low, true)?,
    };
    let end = match high {
        Bound::Unbounded => len,
        Bound::Included(high) => rank(high, true)?,
        Bound::Excluded(high) => rank(high, false)?,
    };
    Ok(start..end.max(start))
}
