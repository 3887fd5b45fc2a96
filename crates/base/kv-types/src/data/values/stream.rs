//! Streams: one tree of *cells*, each a name with bytes, in the order of the names.
//!
//! | name | content |
//! |---|---|
//! | `e`, then an [`EntryId`] | an entry |
//! | `m` | the [`Facts`]; they keep a stream without entries in being |
//! | any other | notes of readers, such as groups and their pending entries |
//!
//! Adding and trimming are operations of their own, so that they take one entry of the log. Readers
//! make all else from cells, in transactions.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::{Buf as _, Bytes};

use super::op::{End, NAME_BYTES_MAX, OP_BYTES_MAX, check_bytes};
use super::output::{ErrorKind, Output, ValueError};
use super::rows::Rows;
use super::stream_op::{EntryId, Keep, NewId, StreamOp};
use super::string::check_size;
use super::tree::Tree;

/// The history of a stream, as far as its entries do not show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The highest id so far.
    pub last: EntryId,
    /// The highest id that was deleted by itself.
    pub deleted: EntryId,
    /// The number of entries so far.
    pub added: u64,
}

impl Facts {
    /// The name of the cell.
    pub const CELL: Bytes = Bytes::from_static(b"m");

    /// The facts in a cell; those of a new stream if it holds none.
    pub fn decode(mut cell: &[u8]) -> Self {
        let mut id = || EntryId(cell.try_get_u128().unwrap_or(0));
        Self { last: id(), deleted: id(), added: cell.try_get_u64().unwrap_or(0) }
    }

    /// The content of the cell.
    pub fn encode(self) -> Bytes {
        let ids = [self.last, self.deleted].map(|id| id.0.to_be_bytes());
        [ids.as_flattened(), &self.added.to_be_bytes()].concat().into()
    }
}

/// A stream while an operation runs on it.
pub(super) struct Stream<'a, 'r> {
    pub(super) rows: &'a mut Rows<'r>,
    pub(super) cells: &'a mut Tree,
    pub(super) now_ms: u64,
}

impl Stream<'_, '_> {
    pub(super) fn run(mut self, op: &StreamOp) -> Result<Output, ValueError> {
        Ok(match op {
            StreamOp::Add(id, content, trim) => {
                let name = self.add(*id, content)?;
                trim.map(|(keep, count)| self.trim(keep, count)).transpose()?;
                Output::Bytes(name)
            }
            StreamOp::Trim(keep, count) => self.trim(*keep, *count)?.into(),
            StreamOp::Get(names) => {
                let cells = names.iter().map(|name| Ok(self.cells.seek(self.rows, name)?.1));
                let cells: Vec<Option<Bytes>> = cells.collect::<Result<_, ValueError>>()?;
                check_bytes(
                    "the result",
                    cells.iter().flatten().map(Bytes::len).sum(),
                    OP_BYTES_MAX,
                )?;
                Output::Values(cells)
            }
            StreamOp::Cells(range, from, count) => {
                let ranks = from.outermost(*count, self.ranks(range)?);
                let cells = self.cells.entries(self.rows, ranks, *from)?;
                Output::Fields(cells.into_iter().map(|it| (it.key, it.value)).collect(), None)
            }
            StreamOp::Count(range) => self.ranks(range).map(|it| it.end - it.start)?.into(),
            StreamOp::Edit(cells) => {
                let mut existed: u64 = 0;
                for (name, content) in cells {
                    existed += u64::from(self.edit(name, content.as_ref())?);
                }
                existed.into()
            }
            StreamOp::Clear(range) => {
                let ranks = self.ranks(range)?;
                self.cells.remove(self.rows, ranks.clone())?;
                (ranks.end - ranks.start).into()
            }
        })
    }

    fn ranks(&mut self, names: &Range<Bytes>) -> Result<Range<u64>, ValueError> {
        let start = self.cells.seek(self.rows, &names.start)?.0;
        Ok(start..self.cells.seek(self.rows, &names.end)?.0.max(start))
    }

    /// Returns whether the cell existed.
    fn edit(&mut self, name: &Bytes, content: Option<&Bytes>) -> Result<bool, ValueError> {
        let Some(content) = content else { return Ok(self.cells.take(self.rows, name)?.is_some()) };
        check_bytes("the name of a cell", name.len(), NAME_BYTES_MAX)?;
        check_size(content.len())?;
        let len = self.cells.len();
        self.cells.put(self.rows, name.clone(), content.clone())?;
        Ok(self.cells.len() == len)
    }

    fn add(&mut self, id: NewId, content: &Bytes) -> Result<Bytes, ValueError> {
        let facts = Facts::decode(&self.cells.seek(self.rows, &Facts::CELL)?.1.unwrap_or_default());
        let Some(next) = facts.last.0.checked_add(1).map(EntryId) else {
            return Err(ErrorKind::Overflow.because("the stream has used its last id"));
        };
        let id = match id {
            NewId::Any => EntryId::new(self.now_ms, 0).max(next),
            NewId::Within(millis) if millis == next.millis() => next,
            NewId::Within(millis) => EntryId::new(millis, 0),
            NewId::Exact(id) => id,
        };
        if id < next {
            return Err(
                ErrorKind::Invalid.because("the id is not above the last one of the stream")
            );
        }
        let (name, added) = (id.behind(StreamOp::ENTRY), facts.added.saturating_add(1));
        self.edit(&name, Some(content))?;
        self.edit(&Facts::CELL, Some(&Facts { last: id, added, ..facts }.encode()))?;
        Ok(name)
    }

    fn trim(&mut self, keep: Keep, count_max: u64) -> Result<u64, ValueError> {
        let all = self.ranks(&StreamOp::ENTRIES)?;
        let end = match keep {
            Keep::Newest(count) => End::Back.outermost(count, all.clone()).start,
            Keep::From(id) => self.cells.seek(self.rows, &id.behind(StreamOp::ENTRY))?.0,
        };
        let old = End::Front.outermost(count_max, all.start..end);
        self.cells.remove(self.rows, old.clone())?;
        Ok(old.end - old.start)
    }
}
