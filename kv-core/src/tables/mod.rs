//! Sets and maps for the way of every request: those of [`kv_types::tables`], and those that only a node needs.

mod shard_set;
mod shard_terms;
mod sorted_map;

pub use kv_types::tables::*;
pub(crate) use shard_set::ShardSet;
pub(crate) use shard_terms::ShardTerms;
pub(crate) use sorted_map::SortedMap;

#[cfg(test)]
mod tests;
