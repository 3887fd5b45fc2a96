//! The order in which a driver carries out storage requests.
//!
//! `kv-node` drives these queues with threads, and the simulator with events, so seeds test the same decisions:
//!
//! - [`LogQueue`] groups appends into writes that share a sync, and decides what may overtake a write that has found no
//!   room.
//! - [`ReadQueue`] puts off the reads of clients that would have to wait for memory or for the disk, so that other
//!   reads and applies go on.
//!
//! **What this leaves out:** the pauses between the steps of background work, which each driver times itself.

mod log_queue;
mod read_queue;
#[cfg(test)]
mod tests;

pub use log_queue::{LogQueue, LogWrite};
pub use read_queue::{Client, ReadId, ReadQueue, Results};
