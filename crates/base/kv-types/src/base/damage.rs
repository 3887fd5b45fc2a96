//! Damage that a store has found in its files.

use alloc::string::String;

use serde::{Deserialize, Serialize};

/// Stored bytes that differ from those that were written, or that the disk cannot read. The node
/// may have made promises that depend on them, so it must not go on as if they had never existed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{file} is corrupt at byte {offset}: {what}")]
pub struct StorageDamage {
    /// The file, below the data directory.
    pub file: String,
    /// The position in the file.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
}
