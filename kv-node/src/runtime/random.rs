//! Randomness from the operating system.

use crate::error::NodeError;

/// A number that no other node has drawn, and this node in no earlier life: the seed of the core's
/// generators, and the incarnation of a new data directory.
pub(crate) fn number() -> Result<u64, NodeError> {
    getrandom::u64()
        .map_err(|error| NodeError::System { what: "get random bytes", source: error.into() })
}
