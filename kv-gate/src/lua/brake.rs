//! The signal that ends a slice of a script.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use crate::api::Stopwatch;

/// The most looks, and microseconds, of a slice on the gate's thread.
const BRIEF_LOOKS_MAX: u32 = 1_000;
const BRIEF_MICROS_MAX: u64 = 20_000;

/// The brake of one interpreter. Once it has failed a look, it fails all of that slice.
pub(super) struct Brake {
    stopwatch: Stopwatch,
    is_stopped: AtomicBool,
    is_brief: AtomicBool,
    looks: AtomicU32,
    until_micros: AtomicU64,
}

impl Brake {
    pub(super) fn new(stopwatch: Stopwatch) -> Self {
        let (is_stopped, is_brief, looks, until_micros) = Default::default();
        Self { stopwatch, is_stopped, is_brief, looks, until_micros }
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    /// Begins a slice.
    pub(super) fn set_brief(&self, is_brief: bool) {
        self.is_brief.store(is_brief, Relaxed);
        self.looks.store(0, Relaxed);
        self.until_micros.store(self.micros() + BRIEF_MICROS_MAX, Relaxed);
    }

    fn micros(&self) -> u64 {
        (self.stopwatch)().as_micros() as u64
    }

    pub(super) fn check(&self) -> mlua::Result<()> {
        let is_long = || {
            self.looks.fetch_add(1, Relaxed) >= BRIEF_LOOKS_MAX
                || self.micros() > self.until_micros.load(Relaxed)
        };
        match self.is_stopped.load(Relaxed) || self.is_brief.load(Relaxed) && is_long() {
            true => Err(mlua::Error::runtime("stopped")),
            false => Ok(()),
        }
    }
}
