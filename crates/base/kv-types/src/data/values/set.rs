//! Sets: one tree, with the members as keys.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use super::op::{End, NAME_BYTES_MAX, OP_BYTES_MAX, SetOp, check_bytes, check_count};
use super::output::{Output, ValueError};
use super::rows::Rows;
use super::tree::Tree;
use crate::id::Timestamp;

/// Random numbers that are a function of a timestamp. They are part of the level, so they come from
/// no library whose way of drawing may change.
#[derive(Clone, Debug)]
pub(super) struct Draws {
    seed: u64,
    count: u64,
}

impl Draws {
    pub(super) fn new(at: Timestamp) -> Self {
        Self { seed: at.0, count: 0 }
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.count += 1;
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.count.to_le_bytes(), self.seed) % bound
    }

    /// A shuffle of the numbers below `len`.
    pub(super) fn distinct(&mut self, len: u64) -> impl Iterator<Item = u64> {
        let mut moved: BTreeMap<u64, u64> = BTreeMap::new();
        let draw = move |at: u64| {
            let (other, own) = (at + self.below(len - at), moved.get(&at).copied().unwrap_or(at));
            moved.insert(other, own).unwrap_or(other)
        };
        (0..len).map(draw)
    }
}

/// A set while an operation runs on it.
pub(super) struct Set<'a, 'r> {
    pub(super) rows: &'a mut Rows<'r>,
    pub(super) members: &'a mut Tree,
    pub(super) draws: &'a mut Draws,
    pub(super) now: Timestamp,
}

impl Set<'_, '_> {
    pub(super) fn run(mut self, op: &SetOp) -> Result<Output, ValueError> {
        let len = self.members.len();
        Ok(match op {
            SetOp::Len => len.into(),
            SetOp::Add(members) => {
                for member in members {
                    check_bytes("a member", member.len(), NAME_BYTES_MAX)?;
                    if !self.contains(member)? {
                        self.members.put(self.rows, member.clone(), Bytes::new())?;
                    }
                }
                (self.members.len() - len).into()
            }
            SetOp::Remove(members) => {
                self.remove(members)?;
                (len - self.members.len()).into()
            }
            SetOp::Contains(members) => {
                let answers = members.iter().map(|member| self.contains(member).map(i64::from));
                Output::Ints(answers.collect::<Result<_, _>>()?)
            }
            SetOp::Members(after, count) => {
                let found = after.as_ref().map(|after| self.members.seek(self.rows, after));
                let start =
                    found.transpose()?.map_or(0, |(rank, it)| rank + u64::from(it.is_some()));
                let ranks = End::Front.outermost(*count, start..len);
                let entries = self.members.entries(self.rows, ranks, End::Front)?;
                Output::Items(entries.into_iter().map(|entry| entry.key).collect())
            }
            SetOp::Random(count) => {
                // A read is no part of a script, so it must leave the draws of later updates as they are.
                let draws = &mut Draws::new(self.now);
                Output::Items(Set { draws, ..self }.draw(count.unsigned_abs(), *count < 0)?)
            }
            SetOp::Pop(count) => {
                let members = self.draw(*count, false)?;
                self.remove(&members)?;
                Output::Items(members)
            }
        })
    }

    fn contains(&mut self, member: &[u8]) -> Result<bool, ValueError> {
        Ok(self.members.seek(self.rows, member)?.1.is_some())
    }

    fn remove(&mut self, members: &[Bytes]) -> Result<(), ValueError> {
        members.iter().try_for_each(|member| self.members.take(self.rows, member).map(drop))
    }

    fn draw(&mut self, count: u64, may_repeat: bool) -> Result<Vec<Bytes>, ValueError> {
        let len = self.members.len();
        let count = if may_repeat && len > 0 { count } else { count.min(len) };
        check_count(count)?;
        let ranks: Vec<u64> = match may_repeat {
            true => (0..count).map(|_| self.draws.below(len)).collect(),
            false => self.draws.distinct(len).take(count as usize).collect(),
        };
        let mut bytes: usize = 0;
        let member = |rank: u64| {
            let member = self.members.at(self.rows, rank)?.key;
            bytes += member.len();
            check_bytes("the result", bytes, OP_BYTES_MAX).map(|()| member)
        };
        ranks.into_iter().map(member).collect()
    }
}
