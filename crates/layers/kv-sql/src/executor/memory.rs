//! The memory that the queries of an engine share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use kv_types::values::{ErrorKind, ValueError};

/// Leases grow by so much at a time, so that few rows touch the shared count.
const GRAIN_BYTES: usize = 16 * 1024;

#[derive(Clone, Debug)]
pub(crate) struct Memory {
    used: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// The share of one query. It only grows, and is given back when it is dropped.
#[derive(Debug)]
pub(super) struct Lease {
    memory: Memory,
    bytes: usize,
}

impl Memory {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { used: Arc::default(), bytes_max }
    }

    pub(super) fn lease(&self) -> Lease {
        Lease { memory: self.clone(), bytes: 0 }
    }
}

impl Lease {
    /// Makes it at least so large.
    pub(super) fn cover(&mut self, bytes: usize) -> Result<(), ValueError> {
        let (more, max): (usize, usize) =
            (bytes.saturating_sub(self.bytes).next_multiple_of(GRAIN_BYTES), self.memory.bytes_max);
        if more == 0
            || self
                .memory
                .used
                .fetch_update(Relaxed, Relaxed, |used| (used + more <= max).then_some(used + more))
                .is_ok()
        {
            self.bytes += more;
            return Ok(());
        }
        Err(ErrorKind::TooLarge.because(format!(
            "sorts, groups and rows in transactions exceed the {} MiB of memory that all queries share; \
             add WHERE or LIMIT, or sort by an index",
            max >> 20
        )))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(self.bytes, Relaxed);
    }
}
