//! The memory that the queries of an engine share.

use kv_task::budget::{Budget, Reservation};
use kv_types::values::{ErrorKind, ValueError};

/// The unit in which a query takes memory, so that it rarely touches the shared counter.
const GRAIN_BYTES: usize = 16 * 1024;

/// The memory that all queries share.
#[derive(Clone, Debug)]
pub(crate) struct Memory(pub(crate) Budget);

/// The part of one query.
#[derive(Debug)]
pub(super) struct Lease {
    reservation: Reservation,
    bytes_max: usize,
}

impl Memory {
    pub(super) fn lease(&self) -> Lease {
        Lease { reservation: self.0.reserve(), bytes_max: self.0.bytes_max() }
    }
}

impl Lease {
    /// Grows to at least so many bytes.
    pub(super) fn cover(&mut self, bytes: usize) -> Result<(), ValueError> {
        let more = bytes.saturating_sub(self.reservation.bytes()).next_multiple_of(GRAIN_BYTES);
        if more == 0 || self.reservation.try_add(more) {
            return Ok(());
        }
        Err(ErrorKind::TooLarge.because(format!(
            "sorts, groups and rows in transactions exceed the {} MiB of memory that all queries share; \
             add WHERE or LIMIT, or sort by an index",
            self.bytes_max >> 20
        )))
    }
}
