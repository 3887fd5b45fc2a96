//! The port for Redis' clients, on real nodes.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bad_input;
mod blocking;
mod differential;
mod features;
mod grammar;
