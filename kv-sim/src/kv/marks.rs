//! The [marks] that the store has reached in the run of this thread.

use std::cell::Cell;

use kv_core::marks::{self, Mark, NAMES};

const _: () = assert!(NAMES.len() <= u64::BITS as usize, "each mark has a bit");

thread_local! {
    static REACHED: Cell<u64> = const { Cell::new(0) };
}

/// Begins to note marks.
pub(super) fn listen() {
    const NOTE: fn(Mark) = |mark| REACHED.set(REACHED.get() | 1 << mark as u8);
    marks::listen(&NOTE);
    take();
}

/// The marks since the last call, a bit for each.
pub(super) fn take() -> u64 {
    REACHED.take()
}
