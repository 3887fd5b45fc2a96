//! Errors of a tree.

use std::io;

use kv_types::machine::UnknownFormat;
use kv_types::storage::StorageDamage;
use kv_types::wire::repair::CorruptRange;

use super::prefetch::Prefetch;

/// Stored bytes that have changed since they were written. The replica cannot be trusted until it
/// is repaired from others.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} is corrupt at offset {offset}: {what}")]
pub struct Corruption {
    /// Path of the file below the root of its [`Vfs`](crate::vfs::Vfs).
    pub file: String,
    /// Offset in the file.
    pub offset: u64,
    /// Description of the bytes found there.
    pub what: &'static str,
}

/// Stored bytes that are intact, but written by a later version of the program; only a right
/// checksum proves that. They are no damage, and must stay as they are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} holds {format}")]
pub struct UnknownVersion {
    /// Path of the file, or of the folder if the file is not known, below the root of its
    /// [`Vfs`](crate::vfs::Vfs).
    pub file: String,
    /// Offset in the file, if known; else 0.
    pub offset: u64,
    /// The format found, and the latest known one.
    pub format: UnknownFormat,
}

/// Reason why a tree cannot carry out a request.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    /// Stored bytes are damaged, or a file is missing or cut. *Nothing was changed.*
    #[error("the LSM tree is corrupt")]
    Corruption(#[from] Corruption),
    /// A read needs rows that corruption has destroyed earlier. *Nothing was changed.*
    #[error(transparent)]
    Lost(Box<CorruptRange>),
    /// A later version of the program wrote the tree, or a part of it. *Nothing was changed; the
    /// node must stop.*
    #[error("the LSM tree was written by a later version")]
    UnknownVersion(#[from] UnknownVersion),
    /// The disk could not read. *Nothing was changed.*
    #[error("{file} cannot be read")]
    Read {
        /// Path of the file or folder.
        file: String,
        /// Reason from the disk.
        #[source]
        source: io::Error,
    },
    /// A read that must not wait for the disk needs blocks from there. *Nothing was changed; repeat it after the
    /// prefetches.*
    #[error("a block is not in the cache")]
    NotCached(Vec<Prefetch>),
    /// The disk is full. *Nothing was changed; the step may be repeated when there is room.*
    #[error("not enough disk space to write to the LSM tree")]
    NoSpace(#[source] io::Error),
    /// The disk failed to write or to sync. What is durable is unknown. *The node must stop.*
    #[error("the LSM tree cannot be written")]
    Write(#[source] io::Error),
    /// An earlier write failed. *Nothing was written; the node must stop.*
    #[error("the LSM tree is unusable after an earlier failure")]
    Poisoned,
}

impl TreeError {
    /// Returns true if the same call can succeed later, on the same open tree.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Read { .. } | Self::NotCached(_) | Self::NoSpace(_) => true,
            Self::Corruption(_)
            | Self::Lost(_)
            | Self::UnknownVersion(_)
            | Self::Write(_)
            | Self::Poisoned => false,
        }
    }

    /// Returns true if the error concerns only the rows that were read.
    pub(crate) fn is_of_rows(&self) -> bool {
        matches!(self, Self::Corruption(_) | Self::Read { .. } | Self::Lost(_))
    }

    /// What is damaged, if stored bytes are wrong or cannot be read.
    pub(crate) fn damage(&self) -> Option<StorageDamage> {
        match self {
            Self::Corruption(Corruption { file, offset, what }) => {
                Some(StorageDamage { file: file.clone(), offset: *offset, what: (*what).into() })
            }
            Self::Read { file, source } => {
                let what: String = format!("cannot be read: {source}");
                Some(StorageDamage { file: file.clone(), offset: 0, what })
            }
            _ => None,
        }
    }

    /// The error of a failed write of data that nothing refers to yet, so that a full disk is
    /// harmless.
    pub(super) fn from_write(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace(error),
            _ => Self::Write(error),
        }
    }
}

/// A piece of stored bytes whose checksum is right but whose content makes no sense. The caller
/// knows the place and makes a [`Corruption`] of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Malformed;
