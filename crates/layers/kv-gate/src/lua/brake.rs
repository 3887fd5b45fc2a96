//! The limits of one slice of a script.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::Duration;

use mlua::{Lua, Value};

use super::{Abort, BRIEF_BYTES_MAX};
use crate::api::Stopwatch;

/// The time that a slice still gets after it is first seen past its deadline. If the operating system only paused the
/// thread, a fast script finishes within it and is not mistaken for a slow one.
const GRACE_MICROS: u64 = 10_000;
/// The ends of the messages with which Lua reports a stack that cannot grow.
const STACK_ERRORS: [&str; 4] = [
    "too many arguments to resume",
    "too many results to resume",
    "too many results to unpack",
    "stack overflow (string slice too long)",
];

/// The brake of one interpreter. Once a check has failed, all later checks of that slice fail.
pub(super) struct Brake {
    stopwatch: Stopwatch,
    is_stopped: AtomicBool,
    looks_left: AtomicU64,
    until_micros: AtomicU64,
    has_grace: AtomicBool,
    bytes_max: AtomicUsize,
}

impl Brake {
    pub(super) fn new(stopwatch: Stopwatch) -> Self {
        let (is_stopped, looks_left, until_micros, has_grace, bytes_max) = Default::default();
        Self { stopwatch, is_stopped, looks_left, until_micros, has_grace, bytes_max }
    }

    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
    }

    /// Begins a slice.
    pub(super) fn limit(
        &self,
        lua: &Lua,
        looks: u64,
        time: Duration,
        bytes: usize,
    ) -> mlua::Result<()> {
        self.looks_left.store(looks, Relaxed);
        self.until_micros.store(((self.stopwatch)() + time).as_micros() as u64, Relaxed);
        self.has_grace.store(true, Relaxed);
        self.bytes_max.store(bytes, Relaxed);
        lua.set_memory_limit(bytes).map(drop)
    }

    pub(super) fn check(&self) -> mlua::Result<()> {
        let now: u64 = (self.stopwatch)().as_micros() as u64;
        if now > self.until_micros.load(Relaxed) && self.has_grace.swap(false, Relaxed) {
            self.until_micros.store(now + GRACE_MICROS, Relaxed);
        }
        let goes_on: bool = !self.is_stopped.load(Relaxed)
            && self.looks_left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
            && now <= self.until_micros.load(Relaxed);
        if goes_on { Ok(()) } else { Err(Abort::Time.into()) }
    }

    /// Fails unless the script may catch this error.
    pub(super) fn check_caught(&self, lua: &Lua, error: &Value) -> mlua::Result<()> {
        self.check()?;
        let abort: Option<Abort> = match error {
            Value::Error(error) => Abort::cause_of(error),
            Value::String(text) => {
                self.is_out_of_memory(lua, &text.as_bytes()).then_some(Abort::Memory)
            }
            _ => None,
        };
        abort.map_or(Ok(()), |abort| Err(abort.into()))
    }

    fn is_out_of_memory(&self, lua: &Lua, message: &[u8]) -> bool {
        // Lua uses the same words for its own stack limit, which Redis has too, and for a failed allocation.
        let is_near_limit: bool =
            lua.used_memory() + 2 * BRIEF_BYTES_MAX >= self.bytes_max.load(Relaxed);
        message == b"not enough memory"
            || is_near_limit && STACK_ERRORS.iter().any(|end| message.ends_with(end.as_bytes()))
    }
}
