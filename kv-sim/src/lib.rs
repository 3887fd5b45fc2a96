//! The simulator: runs distributed systems in simulated time, with faults, and checks their
//! behaviour.
//!
//! [`engine`] is generic: it steps any [`engine::Machine`] and knows nothing of keys and values.
//! [`scenario`] reads scenario files. [`cli`] runs them, for one seed or for many, and reports.
//! [`Sim`] runs your own application against the store, inside `cargo test`.
//!
//! A run is the same in every build, also in those without the switch `--cfg madsim`: see
//! [`engine::Host`]. Only applications need that switch.

mod app;
pub mod cli;
mod diff;
mod exit;
pub mod kv;
mod measured;
pub mod protocol;
pub mod report;
mod runner;
pub mod scenario;
mod seed_table;
mod shrink;
mod sweep;
mod zoo;

pub use app::{AppResult, Sim, SimFailure};
pub use exit::Exit;
#[doc(no_inline)]
pub use kv_client::Client;
pub use kv_testbed as engine;
