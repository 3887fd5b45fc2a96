//! Sets and maps for the way of every request.
//!
//! With a thousand shards, a write finds the state of its shard in no cache of the processor, and each pointer that
//! it follows is a wait for memory. These tables follow fewer than B-trees do, and keep their order.
//! `SortedMap` has another purpose: it replaces small B-trees to save compile time.

mod serial_map;
mod shard_map;
mod sorted_map;

pub use serial_map::{Serial, SerialMap};
pub use shard_map::ShardMap;
#[doc(hidden)]
pub use sorted_map::{SortedEntry, SortedIter, SortedMap};

#[cfg(test)]
mod tests;
