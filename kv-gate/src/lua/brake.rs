//! The signal that ends a slice of a script.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use crate::api::Stopwatch;

/// The brake of one interpreter. Once it has failed a look, it fails all of that slice.
pub(super) struct Brake {
    stopwatch: Stopwatch,
    is_stopped: AtomicBool,
    looks_left: AtomicU64,
    until_micros: AtomicU64,
}

impl Brake {
    pub(super) fn new(stopwatch: Stopwatch) -> Self {
        let (is_stopped, looks_left, until_micros) = Default::default();
        Self { stopwatch, is_stopped, looks_left, until_micros }
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    /// Begins a slice.
    pub(super) fn limit(&self, looks: u64, time: Duration) {
        self.looks_left.store(looks, Relaxed);
        self.until_micros.store(((self.stopwatch)() + time).as_micros() as u64, Relaxed);
    }

    pub(super) fn check(&self) -> mlua::Result<()> {
        let goes_on: bool = !self.is_stopped.load(Relaxed)
            && self.looks_left.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
            && (self.stopwatch)().as_micros() as u64 <= self.until_micros.load(Relaxed);
        goes_on
            .then_some(())
            .ok_or_else(|| mlua::Error::runtime("the script was stopped after its time limit"))
    }
}
