//! Tests of the router against scripted replies, in one binary to save link time.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod coordinator;
mod endpoints;
mod harness;
mod pin;
mod reads;
mod router;
