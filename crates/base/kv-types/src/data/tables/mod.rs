//! Sets and maps for the way of every request.
//!
//! With a thousand shards, a write finds the state of its shard in no cache of the processor, and each pointer that
//! it follows is a wait for memory. These tables follow fewer than B-trees do, and keep their order.

mod prefetch;
mod serial_map;
mod shard_map;

pub use prefetch::{Prefetch, prefetch};
pub use serial_map::{Serial, SerialMap};
pub use shard_map::ShardMap;

#[cfg(test)]
mod tests;
