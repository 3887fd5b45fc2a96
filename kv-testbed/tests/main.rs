//! The tests of shrinking and pictures, with a protocol of their own. Those of the faults are in `kv-sim`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod counter;
mod experiments;
mod page;
mod shrinking;
mod timeline;
