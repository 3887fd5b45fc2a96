//! Bringing the blocks of a read into the cache, on any thread.

use kv_types::id::Timestamp;

use super::cache::OnMiss;
use super::error::TreeError;
use super::view::{PAGE_ENTRIES_MAX, ReadView, Scan};

/// The most bytes of rows that a prefetch reads. Each thread holds that much, and more would not stay in the cache.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A read of the tree that has missed the cache.
#[derive(Debug)]
pub(super) enum Access {
    Get {
        prefix: Vec<u8>,
    },
    Scan {
        from: Vec<u8>,
        to: Option<Vec<u8>>,
        rows_max: usize,
        bytes_max: usize,
        entries_max: usize,
    },
    ScanBackward {
        from: Vec<u8>,
        to: Vec<u8>,
        rows_max: usize,
        bytes_max: usize,
    },
}

/// The same read of the tables alone, which takes no lock that a write needs. Its result is of no use.
#[derive(Debug)]
pub struct Prefetch {
    view: ReadView,
    access: Access,
    at: Timestamp,
}

impl Prefetch {
    /// Reads from the disk. An error is left for the read itself to find.
    pub fn run(self) {
        let Self { view, access, at } = self;
        match access {
            Access::Get { prefix } => drop(view.get(&prefix, at)),
            Access::Scan { from, to, rows_max, bytes_max, entries_max } => {
                let scan = Scan { from: &from, to: to.as_deref(), at };
                // A memtable may hide some of these rows, so that the read goes further.
                let (rows_max, entries_max) =
                    (rows_max.saturating_add(1), entries_max.min(PAGE_ENTRIES_MAX));
                drop(view.scan_bounded(scan, rows_max, bytes_max.min(PAGE_BYTES_MAX), entries_max));
            }
            Access::ScanBackward { from, to, rows_max, bytes_max } => {
                drop(view.scan_backward(
                    (&from, &to),
                    at,
                    (rows_max, bytes_max.min(PAGE_BYTES_MAX)),
                ));
            }
        }
    }
}

impl ReadView {
    /// Adds to a cache miss the prefetch that avoids it.
    pub(super) fn with_prefetch(
        &self,
        error: TreeError,
        at: Timestamp,
        access: impl FnOnce() -> Access,
    ) -> TreeError {
        let TreeError::NotCached(_) = error else { return error };
        let mut view: Self = self.tables();
        view.cache.on_miss = OnMiss::Prefetch;
        // The read will record its tombstones itself.
        view.tombstones = Default::default();
        TreeError::NotCached(vec![Prefetch { view, access: access(), at }])
    }
}
