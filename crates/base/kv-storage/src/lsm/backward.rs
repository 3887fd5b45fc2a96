//! Scans from the end of a range.
//!
//! Blocks and memtables are made to be read forwards. So each step searches for the key before the last
//! one, and then reads it like a get. That costs a search per key, however many versions the key has.

use kv_types::id::Timestamp;

use super::error::TreeError;
use super::key::{is_tombstone, prefix_of};
use super::prefetch::Access;
use super::tombstones::Skipped;
use super::view::{Page, ReadView, Row};

/// The most keys that one page looks at, existing or not.
const PAGE_KEYS_MAX: usize = 10_000;

impl ReadView {
    /// Like [`ReadView::scan`], from the last key below `to` down to `from`, both without a version.
    /// [`Page::next`] is the `to` of the next page.
    ///
    /// # Errors
    /// [`TreeError::Corruption`] or [`TreeError::Read`]. *Nothing was changed.*
    pub fn scan_backward(
        &self,
        (from, to): (&[u8], &[u8]),
        at: Timestamp,
        (rows_max, bytes_max): (usize, usize),
    ) -> Result<Page, TreeError> {
        let access =
            || Access::ScanBackward { from: from.into(), to: to.into(), rows_max, bytes_max };
        let page = self.walk_backward((from, to), at, (rows_max, bytes_max));
        page.map_err(|error| self.with_prefetch(error, at, access))
    }

    fn walk_backward(
        &self,
        (from, to): (&[u8], &[u8]),
        at: Timestamp,
        (rows_max, bytes_max): (usize, usize),
    ) -> Result<Page, TreeError> {
        let (mut rows, mut bytes, mut end): (Vec<Row>, usize, Vec<u8>) = (Vec::new(), 0, to.into());
        // The last key below `end` in each memtable and run; `end` itself while it is not known.
        let mut lasts = vec![Some(end.clone()); self.memtables.len() + self.version.runs().count()];
        let mut skipped = Skipped::default();
        for _ in 0..PAGE_KEYS_MAX {
            for (source, last) in lasts.iter_mut().enumerate() {
                if last.as_ref() == Some(&end) {
                    *last = self.prefix_below(source, &end)?;
                }
            }
            let Some(prefix) = lasts.iter().flatten().max().filter(|it| it.as_slice() >= from)
            else {
                self.tombstones.record(skipped);
                return Ok(Page { rows, next: None });
            };
            match self.get(prefix, at)? {
                Some((version, value)) if is_tombstone(&value) => {
                    skipped.add_version(prefix, version)
                }
                Some((version, value)) => {
                    bytes += prefix.len() + value.len();
                    if !rows.is_empty() && (rows.len() >= rows_max || bytes > bytes_max) {
                        break;
                    }
                    rows.push(Row { prefix: prefix.clone().into(), version, value });
                }
                None => {}
            }
            end.clone_from(prefix);
        }
        self.tombstones.record(skipped);
        Ok(Page { rows, next: Some(end) })
    }

    fn prefix_below(&self, source: usize, end: &[u8]) -> Result<Option<Vec<u8>>, TreeError> {
        if let Some(memtable) = self.memtables.get(source) {
            return Ok(memtable.read().key_below(end).map(|key| prefix_of(key).into()));
        }
        let run =
            self.version.runs().nth(source - self.memtables.len()).expect("they were counted");
        let Some(table) = run[..run.partition_point(|table| *table.meta.smallest < *end)].last()
        else {
            return Ok(None);
        };
        Ok(table.key_below(end, &self.cache)?.map(|key| prefix_of(&key).into()))
    }
}
