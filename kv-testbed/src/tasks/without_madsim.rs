//! The same interface in a build without madsim, so that programs compile and can explain what is missing.

use std::pin::Pin;
use std::time::Instant;

use super::{MISSING_FLAG, Timer};

#[derive(Debug)]
pub(super) enum Node {}

impl Node {
    pub(super) fn new(_name: String) -> Self {
        panic!("{MISSING_FLAG}")
    }

    pub(super) fn spawn<F>(&self, _make: impl FnOnce() -> F) {
        match *self {}
    }

    pub(super) fn kill(&self) {
        match *self {}
    }

    pub(super) fn set_paused(&self, _is_paused: bool) {
        match *self {}
    }
}

pub(super) fn spawn(_task: Pin<Box<dyn Future<Output = ()> + Send>>) {
    panic!("{MISSING_FLAG}")
}

pub(super) fn sleep_until(_deadline: Instant) -> Timer {
    panic!("{MISSING_FLAG}")
}

pub(super) fn random() -> u64 {
    panic!("{MISSING_FLAG}")
}
