//! The rows of a shard, as apply and reads see them.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::id::Timestamp;
use crate::op::{Direction, Key, KeyRange, PageLimit};
use crate::read::Newest;
use crate::values::Datum;

/// The applied state, as seen by apply and by reads.
pub trait ReadView {
    /// The error if the stored state cannot be read.
    type Error;

    /// The newest version of `key` at or below `at`. A deleted key has a version and no value.
    ///
    /// # Errors
    /// If the stored state cannot be read. *Nothing was changed.*
    fn newest(&self, key: &Key, at: Timestamp) -> Result<Option<Newest>, Self::Error>;

    /// The rows of a range at `at`, up to the limit. Over deleted rows the page may end early, even
    /// without a row, and at another place on each replica.
    ///
    /// # Errors
    /// If the stored state cannot be read. *Nothing was changed.*
    fn page(
        &self,
        range: &KeyRange,
        at: Timestamp,
        limit: PageLimit,
    ) -> Result<StoredPage, Self::Error>;

    /// The same, but over deleted rows the page ends after work in proportion to its limit.
    ///
    /// # Errors
    /// If the stored state cannot be read. *Nothing was changed.*
    fn short_page(
        &self,
        range: &KeyRange,
        at: Timestamp,
        limit: PageLimit,
    ) -> Result<StoredPage, Self::Error> {
        self.page(range, at, limit)
    }

    /// [`ReadView::page`] for [`Direction::Backward`]. Unless a view knows better, it reads
    /// the whole range and gives the last row.
    ///
    /// # Errors
    /// If the stored state cannot be read. *Nothing was changed.*
    fn last_page(
        &self,
        range: &KeyRange,
        at: Timestamp,
        limit: PageLimit,
    ) -> Result<StoredPage, Self::Error> {
        let (mut last, mut next) = (None, Some(range.start.clone()));
        while let Some(start) = next {
            let mut page = self.page(&KeyRange { start, end: range.end.clone() }, at, limit)?;
            (last, next) = (page.rows.pop().or(last), page.next);
        }
        Ok(StoredPage {
            next: last.as_ref().map(|row| row.0.clone()),
            rows: last.into_iter().collect(),
        })
    }
}

/// A part of a range, as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredPage {
    /// The rows with their versions, in order.
    pub rows: Vec<(Key, Timestamp, Datum)>,
    /// The key at which the next page begins; none at the end of the range.
    pub next: Option<Key>,
}

impl StoredPage {
    /// [Joins](joined) the strings of at most `string_bytes_max` bytes, and ends the page where they exceed its limit.
    pub(super) fn joined<V: ReadView>(
        self,
        view: &V,
        (at, limit, direction): (Timestamp, PageLimit, Direction),
        string_bytes_max: u32,
    ) -> Result<Self, V::Error> {
        if !self.rows.iter().any(|(.., datum)| datum.is_chunked()) {
            return Ok(self);
        }
        let (mut rows, mut bytes): (Vec<(Key, Timestamp, Datum)>, usize) = Default::default();
        for (key, version, datum) in self.rows {
            let is_wanted: bool = datum.joined_size() <= string_bytes_max as usize;
            bytes += key.bytes.len() + if is_wanted { datum.joined_size() } else { datum.size() };
            if bytes > limit.bytes as usize && !rows.is_empty() {
                return Ok(Self { rows, next: Some(direction.cut_before(key)) });
            }
            let datum: Datum = if is_wanted { joined(view, &key, datum, at)? } else { datum };
            rows.push((key, version, datum));
        }
        Ok(Self { rows, next: self.next })
    }
}

/// The row that a key would have at `at` if strings were never [chunked](Datum::is_chunked).
///
/// # Errors
/// Those of the view.
pub fn joined<V: ReadView>(
    view: &V,
    key: &Key,
    datum: Datum,
    at: Timestamp,
) -> Result<Datum, V::Error> {
    let at: Timestamp = if planted!(ChunksReadAtNewest) { Timestamp::MAX } else { at };
    with_rows(view, at, |fetch| datum.joined(key.keyspace, fetch))
}

/// One version of one key, to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionedWrite {
    /// The key.
    pub key: Key,
    /// Commit timestamp of the write.
    pub version: Timestamp,
    /// The value; none is a tombstone.
    pub value: Option<Datum>,
}

/// The changes of one entry, stored all or none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    /// The writes, at most one per key.
    pub writes: Vec<VersionedWrite>,
}

/// The content of a row that the machine keeps for itself or for a collection.
pub(super) fn own_row<V: ReadView>(
    view: &V,
    key: &Key,
    at: Timestamp,
) -> Result<Option<Bytes>, V::Error> {
    Ok(view.newest(key, at)?.and_then(|(_, datum)| datum?.into_string().ok()))
}

/// Runs `work` with a source of such rows. If the view fails, a row is missing for `work`, whose
/// result is dropped; so the code of values need not know the view's errors.
pub(super) fn with_rows<V: ReadView, T>(
    view: &V,
    at: Timestamp,
    work: impl FnOnce(&mut dyn FnMut(&Key) -> Option<Bytes>) -> T,
) -> Result<T, V::Error> {
    let mut failure: Option<V::Error> = None;
    let result =
        work(&mut |key| own_row(view, key, at).map_err(|error| failure = Some(error)).ok()?);
    failure.map_or(Ok(result), Err)
}
