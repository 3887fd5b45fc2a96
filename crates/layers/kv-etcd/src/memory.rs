//! The memory budget for the requests, responses and watches of a port.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::status::{Result, Status};

/// The bytes that a reservation gets outside the budget, so that large requests cannot block small ones.
const FREE_BYTES: usize = 16 * 1024;

/// A budget. Clones share it.
#[derive(Clone, Debug)]
pub struct Memory {
    used: Arc<AtomicUsize>,
    pub(crate) total: usize,
}

/// A part of the budget, which is returned when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    memory: Memory,
    bytes: AtomicUsize,
}

impl Memory {
    /// A budget of so many bytes.
    pub fn new(total: usize) -> Self {
        Self { used: Arc::default(), total }
    }

    /// An empty reservation.
    pub fn reserve(&self) -> Reservation {
        Reservation { memory: self.clone(), bytes: AtomicUsize::new(0) }
    }

    /// Returns true if nothing is left.
    pub fn is_exhausted(&self) -> bool {
        self.used.load(Relaxed) > self.total
    }

    /// Returns true if more than half of the budget is in use.
    pub fn is_scarce(&self) -> bool {
        self.used.load(Relaxed) > self.total / 2
    }
}

impl Reservation {
    /// Accounts for bytes that exist, even beyond the budget.
    pub fn set(&self, bytes: usize) {
        self.memory.used.fetch_add(bytes.saturating_sub(FREE_BYTES), Relaxed);
        self.memory
            .used
            .fetch_sub(self.bytes.swap(bytes, Relaxed).saturating_sub(FREE_BYTES), Relaxed);
    }

    /// The reserved bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Reserves more bytes. One reservation may take half of the budget, because encoding a response copies it.
    pub fn add(&self, bytes: usize) -> Result {
        let (wanted, Memory { used, total }) = (self.bytes() + bytes, &self.memory);
        if wanted > total / 2 {
            return Err(Status::OVER_BUDGET);
        } else if wanted > FREE_BYTES && used.load(Relaxed) + bytes > *total {
            return Err(Status::TOO_MANY_REQUESTS);
        }
        self.set(wanted);
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}
