//! Errors of a log.

use std::io;

use kv_types::id::{LogIndex, ShardId};
use kv_types::storage::StorageDamage;

use super::format::{FORMAT_VERSION, RecordError};
use crate::causes::chain;
use crate::vfs::is_no_space;

/// Reason why the log did not write.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The disk is full, or all that the user may have of it is used. *Nothing was written that
    /// counts, and the log can be used as before.* If the process dies before the same is written
    /// again, it may be found like everything that was under way.
    #[error("not enough disk space for {needed} more bytes of log")]
    NoSpace {
        /// Number of bytes that could not be claimed.
        needed: u64,
    },
    /// The disk failed. A retry is useless: after a failed write or sync the content of the disk is
    /// unknown, and with it the durable part of the batch. *The node must stop.*
    #[error("the log cannot be written")]
    Io(#[from] io::Error),
    /// Bytes that were durable, and are needed, are damaged. *Nothing was given up; the node must
    /// stop.*
    #[error("the log is corrupt")]
    Damaged(#[source] Damage),
    /// An earlier call failed. *Nothing was written; the node must stop.*
    #[error("the log is unusable after an earlier failure")]
    Poisoned,
    /// The log was damaged when it was opened, and can only be read. *Nothing was written.*
    #[error("the log is corrupt and rejects writes")]
    ReadOnly,
    /// A record or the batch is larger than recovery would read. *Nothing was written; the node
    /// must stop.*
    #[error("a batch of {batch_bytes} bytes, its largest record {record_bytes}, is too large")]
    TooLarge {
        /// Size of the batch.
        batch_bytes: usize,
        /// Size of its largest record.
        record_bytes: usize,
    },
}

impl LogError {
    /// Returns true if the same call can succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NoSpace { .. } => true,
            Self::Io(_)
            | Self::Damaged(_)
            | Self::Poisoned
            | Self::ReadOnly
            | Self::TooLarge { .. } => false,
        }
    }

    /// The error of a call that may have found the disk full.
    pub(super) fn of_space(error: io::Error, needed: u64) -> Self {
        match is_no_space(&error) {
            true => Self::NoSpace { needed },
            false => Self::Io(error),
        }
    }
}

/// Reason why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// Durable data are lost. The node must not go on with the rest: it may have promised the lost
    /// part. *Nothing was changed.*
    #[error("the log is corrupt")]
    Damaged(#[from] Damage),
    /// A segment holds batches of another directory: it was brought from elsewhere. *Nothing was
    /// changed.*
    #[error("{file} belongs elsewhere, as its batch at byte {position} says")]
    Foreign {
        /// The segment's name.
        file: String,
        /// Start of the batch.
        position: u64,
    },
    /// A newer or older program wrote the log. *Nothing was changed.*
    #[error(
        "{file} has a batch of format version {version} at byte {position}; this binary supports up to version \
         {FORMAT_VERSION}: start the node with the release that wrote the log"
    )]
    UnknownVersion {
        /// The segment's name.
        file: String,
        /// Start of the batch.
        position: u64,
        /// Its version.
        version: u32,
    },
    /// A whole batch holds a record that this program cannot read. *Nothing was changed.*
    #[error("{file} holds an unreadable record in the batch at byte {position}")]
    Record {
        /// The segment's name.
        file: String,
        /// Start of the batch.
        position: u64,
        /// The mistake in the record.
        #[source]
        source: RecordError,
    },
    /// The disk is full: there is no room for the first segment, or, on a file system that copies
    /// on write, for the end of the log. *Nothing that was durable was changed.*
    #[error("not enough disk space for {needed} bytes of the log")]
    NoSpace {
        /// Number of bytes that could not be claimed.
        needed: u64,
    },
    /// The disk failed. *At most a torn tail was made unreadable.*
    #[error("I/O error while opening the log")]
    Io(#[from] io::Error),
}

/// Loss of durable data. *Nothing was changed.*
#[derive(Debug, thiserror::Error)]
#[error("{file} is corrupt at byte {position}: {kind}")]
pub struct Damage {
    /// The segment's name.
    pub file: String,
    /// Start of the damage.
    pub position: u64,
    /// Kind of the damage.
    #[source]
    pub kind: DamageKind,
}

impl Damage {
    /// The damage in the form that the node reports.
    pub(crate) fn reported(&self) -> StorageDamage {
        StorageDamage { file: self.file.clone(), offset: self.position, what: chain(&self.kind) }
    }
}

/// Kinds of damage to a log.
#[derive(Debug, thiserror::Error)]
pub enum DamageKind {
    /// The bytes are not those that were written. *Nothing was changed.*
    #[error("the bytes there are not those that were written, near offset {durable} of the log")]
    Corrupt {
        /// The highest durable stream offset that the log states, as far as known.
        durable: u64,
    },
    /// The disk does not give the bytes back. *Nothing was changed.*
    #[error("the bytes there cannot be read")]
    Unreadable(#[source] io::Error),
    /// The segment is gone although a later one exists. *Nothing was changed.*
    #[error("the file is missing, but later parts of the log exist")]
    Missing,
    /// The segment has the content of another segment. *Nothing was changed.*
    #[error("the file holds the start of segment {found}")]
    Misplaced {
        /// The number of that segment.
        found: u64,
    },
    /// The log lacks entries that it should hold: the file, or a copy of what was in it, is gone.
    /// *Nothing was changed.*
    #[error("entries of group {shard} from index {index} on were there, or were copied from there")]
    Incomplete {
        /// The group.
        shard: ShardId,
        /// Index of the first entry that is missing.
        index: LogIndex,
    },
}
