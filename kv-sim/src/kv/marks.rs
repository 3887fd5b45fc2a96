//! The [marks] that the store has reached in the run of this thread.

use std::cell::Cell;

use kv_core::marks::{self, Mark, NAMES};

use crate::engine::{Check, Step, Violation};

const _: () = assert!(NAMES.len() <= u64::BITS as usize, "each mark has a bit");

/// Nanoseconds in which a new cluster elects its leaders, and raises itself.
pub(super) const FORMING: u64 = 10_000_000_000;

thread_local! {
    static REACHED: Cell<u64> = const { Cell::new(0) };
    /// The same for the monitor: one step of a server can contain several steps of its node.
    static SINCE_LAST_STEP: Cell<u64> = const { Cell::new(0) };
}

/// Begins to note marks.
pub(super) fn listen() {
    const NOTE: fn(Mark) = |mark| {
        REACHED.set(REACHED.get() | 1 << mark as u8);
        SINCE_LAST_STEP.set(SINCE_LAST_STEP.get() | 1 << mark as u8);
    };
    marks::listen(&NOTE);
    take();
}

/// The marks since the last call, a bit for each.
pub(super) fn take() -> u64 {
    REACHED.take()
}

/// The marks since the last step of any node that has a monitor.
pub(super) fn take_since_last_step() -> u64 {
    SINCE_LAST_STEP.take()
}

/// The marks of `run.never`.
///
/// Time limits and repetitions make up for a first attempt that is broken, and all results are
/// right. So a run without faults names the marks of these safety nets, and must not need them.
#[derive(Debug)]
pub(super) struct SafetyNets {
    /// A bit for each.
    marks: u64,
}

impl SafetyNets {
    const CHECK: &str = "safety-nets";

    pub(super) fn new(never: &[String]) -> Result<Self, String> {
        let add = |marks: u64, name: &String| match NAMES.iter().position(|known| known == name) {
            Some(number) => Ok(marks | 1 << number),
            None => {
                Err(format!("`run.never` has \"{name}\", which is not one of {}", NAMES.join(", ")))
            }
        };
        Ok(Self { marks: never.iter().try_fold(0, add)? })
    }

    /// Checks the marks of a step, before they are taken.
    pub(super) fn on_step(&self, Step { process, now }: Step) -> Result<(), Violation> {
        let reached: u64 = REACHED.get() & self.marks;
        if reached == 0 || now < FORMING {
            return Ok(());
        }
        let name: &str = NAMES[reached.trailing_zeros() as usize];
        Err(Violation { check: Self::CHECK, detail: format!("{process} has reached {name}") })
    }

    pub(super) fn judge(&self) -> Option<Check> {
        let count: u32 = self.marks.count_ones();
        (count > 0).then(|| {
            Check::pass(Self::CHECK, format!("none of {count} forbidden failpoints was reached"))
        })
    }
}
