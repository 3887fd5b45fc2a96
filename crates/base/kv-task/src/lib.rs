//! Async code over the store that runs in a program and in the simulator alike.
//!
//! A feature is written against the trait [`Store`], which offers calls, transactions and time, and nothing
//! else of the outside world. `kv_client::Client` implements the trait on tokio. [`Shared`] implements it
//! without any runtime: [`Tasks`] polls the futures in the order in which they were woken, so a run is a
//! function of its inputs and its seed.
//!
//! # Running tasks without a runtime
//!
//! The tasks share one state, the [`Host`], which contains a [`Runner`]. A driver sets the time of the
//! runner, passes the replies of nodes to its router, and calls [`Tasks::run`]. The requests for nodes then
//! arrive at [`Host::send`]. kv-gate is such a host.
//!
//! A task waits for a condition on the host ([`Shared::until`]), and the code that changes the host wakes
//! the task by its id. A task that is woken in vain only looks at its condition again.
//!
//! NB: the wakers of Rust's futures do nothing here, so a future of tokio would never be woken. Use
//! [`join_all`] or [`race`] to wait for several things.
//!
//! **What this leaves out:** cancelling a task, and threads. A task ends only by returning.

pub mod answer;
mod attempts;
pub mod budget;
pub mod catalog;
pub mod etcd;
mod runner;
mod shared;
mod store;
mod transaction;

pub use answer::mismatch;
pub use attempts::{Attempts, transact};
pub use runner::{CallResult, Host, Runner, TaskId};
pub use shared::{Shared, Tasks, join_all, race};
pub use store::{Handle, Store, StoreError};
pub use transaction::{MayAbort, Transaction};
