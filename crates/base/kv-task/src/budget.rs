//! A memory budget that tasks share. A budget can be a share of a larger one, which then limits all of its shares
//! together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

#[derive(Debug)]
struct Account {
    used: AtomicUsize,
    bytes_max: usize,
}

/// A limit on bytes. Its clones count together.
#[derive(Clone, Debug)]
pub struct Budget {
    own: Arc<Account>,
    /// The budget of which this one is a share.
    pool: Option<Arc<Account>>,
}

/// Bytes of a budget, which return to it when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    bytes: AtomicUsize,
}

impl Account {
    fn try_take(&self, bytes: usize) -> bool {
        let fitting = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= self.bytes_max);
        self.used.try_update(Relaxed, Relaxed, fitting).is_ok()
    }
}

impl Budget {
    /// A budget of its own.
    pub fn new(bytes_max: usize) -> Self {
        Self { own: Account { used: AtomicUsize::new(0), bytes_max }.into(), pool: None }
    }

    /// A share of this budget. The shares may add up to more than it, but cannot use more.
    ///
    /// # Panics
    /// If this budget is a share itself.
    #[must_use]
    pub fn share(&self, bytes_max: usize) -> Self {
        assert!(self.pool.is_none(), "a share is not divided further");
        Self { pool: Some(Arc::clone(&self.own)), ..Self::new(bytes_max.min(self.bytes_max())) }
    }

    /// The limit.
    pub fn bytes_max(&self) -> usize {
        self.own.bytes_max
    }

    /// A reservation of nothing, which can grow.
    pub fn reserve(&self) -> Reservation {
        Reservation { budget: self.clone(), bytes: AtomicUsize::new(0) }
    }

    /// Returns whether more is in use than the limit allows, which only [`Reservation::set`] can cause.
    pub fn is_exceeded(&self) -> bool {
        self.accounts().any(|account| account.used.load(Relaxed) > account.bytes_max)
    }

    /// Returns whether more than half is in use, so that clients that do not read should be disconnected.
    pub fn is_scarce(&self) -> bool {
        self.accounts().any(|account| account.used.load(Relaxed) > account.bytes_max / 2)
    }

    fn accounts(&self) -> impl Iterator<Item = &Account> {
        [&*self.own].into_iter().chain(self.pool.as_deref())
    }
}

impl Reservation {
    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    /// Adds bytes if they fit, and returns whether they did.
    #[must_use]
    pub fn try_add(&self, bytes: usize) -> bool {
        let Budget { own, pool } = &self.budget;
        if !own.try_take(bytes) {
            return false;
        }
        if pool.as_ref().is_some_and(|pool| !pool.try_take(bytes)) {
            own.used.fetch_sub(bytes, Relaxed);
            return false;
        }
        self.bytes.fetch_add(bytes, Relaxed);
        true
    }

    /// Sets its size whether that fits or not, for memory that is allocated already.
    pub fn set(&self, bytes: usize) {
        // Adding first keeps the sum from wrapping if two threads do this at once.
        self.budget.accounts().for_each(|account| _ = account.used.fetch_add(bytes, Relaxed));
        let before = self.bytes.swap(bytes, Relaxed);
        self.budget.accounts().for_each(|account| _ = account.used.fetch_sub(before, Relaxed));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}
