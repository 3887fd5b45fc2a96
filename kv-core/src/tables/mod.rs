//! Sets and maps for the way of every request: those of [`kv_types::tables`], and those that only a node needs.

mod inline_map;
mod shard_set;
mod shard_terms;

pub(crate) use inline_map::InlineMap;
pub use kv_types::tables::*;
pub(crate) use shard_set::ShardSet;
pub(crate) use shard_terms::ShardTerms;

#[cfg(test)]
mod tests;
