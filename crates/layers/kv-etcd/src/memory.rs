//! The memory budget for the requests, responses and watches of a port.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use kv_task::budget::{self, Budget};

use crate::status::{Result, Status};

/// The bytes that a reservation gets outside the budget, so that large requests cannot block small ones.
const FREE_BYTES: usize = 16 * 1024;

/// A budget. Clones share it.
#[derive(Clone, Debug)]
pub struct Memory {
    budget: Budget,
    pub(crate) total: usize,
}

/// A part of the budget, which is returned when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    /// The bytes beyond the free ones.
    charged: budget::Reservation,
    bytes: AtomicUsize,
    total: usize,
}

impl Memory {
    /// A budget of so many bytes.
    pub fn new(total: usize) -> Self {
        Self::of(Budget::new(total))
    }

    /// The same with memory that may be a share of a larger budget.
    pub fn of(budget: Budget) -> Self {
        Self { total: budget.bytes_max(), budget }
    }

    /// An empty reservation.
    pub fn reserve(&self) -> Reservation {
        Reservation {
            charged: self.budget.reserve(),
            bytes: AtomicUsize::new(0),
            total: self.total,
        }
    }

    /// Returns true if nothing is left.
    pub fn is_exhausted(&self) -> bool {
        self.budget.is_exceeded()
    }

    /// Returns true if more than half of the budget is in use.
    pub fn is_scarce(&self) -> bool {
        self.budget.is_scarce()
    }
}

impl Reservation {
    /// Accounts for bytes that exist, even beyond the budget.
    pub fn set(&self, bytes: usize) {
        self.bytes.store(bytes, Relaxed);
        self.charged.set(bytes.saturating_sub(FREE_BYTES));
    }

    /// The reserved bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Reserves more bytes. One reservation may take half of the budget, because encoding a response copies it.
    pub fn add(&self, bytes: usize) -> Result {
        let wanted = self.bytes() + bytes;
        let more = wanted.saturating_sub(FREE_BYTES).saturating_sub(self.charged.bytes());
        if wanted > self.total / 2 {
            return Err(Status::OVER_BUDGET);
        } else if more > 0 && !self.charged.try_add(more) {
            return Err(Status::TOO_MANY_REQUESTS);
        }
        self.bytes.store(wanted, Relaxed);
        Ok(())
    }
}
