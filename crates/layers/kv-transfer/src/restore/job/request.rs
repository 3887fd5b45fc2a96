//! What an operator asks of a restore, and what it reports on the way.

use std::path::{Path, PathBuf};

use kv_types::id::Timestamp;
use kv_types::index::Build;
use kv_types::keyspace::DEFAULT_NAME;

use crate::Error;
use crate::continuous::Selection;
use crate::file::Header;
use crate::gaps::Gap;
use crate::restore::{Plan, refuse};

/// Where the data comes from.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Source {
    /// One backup, with those that it builds on.
    File(PathBuf),
    /// The last restore point of a directory up to a timestamp, or its newest one.
    Directory(PathBuf, Option<Timestamp>),
    /// Nowhere: a standby is promoted with what it has.
    Lost,
}

/// The kind of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// Loads one restore point.
    Restore,
    /// Starts or continues a standby.
    Follow,
    /// Takes over from the follower of a standby.
    Promote {
        /// False accepts the loss of the writes that the source has not backed up.
        waits_for_source: bool,
    },
}

/// What to do if the target has keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Existing {
    /// Change nothing.
    Refuse,
    /// Continue if they are those of an interrupted restore.
    Resume,
    /// Write one backup over them.
    Overwrite,
}

/// The options of a restore.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Request {
    /// Where the data comes from.
    pub source: Source,
    /// The kind of the restore.
    pub mode: Mode,
    /// What to do if the target has keys.
    pub existing: Existing,
    /// The one keyspace to restore.
    pub only: Option<String>,
    /// Its new name.
    pub into: Option<String>,
    /// Accepts permissions in the target that the source did not have.
    pub allows_wider_access: bool,
    /// Promotes a standby that clients may have written to, if it cannot be reloaded.
    pub allows_stray_writes: bool,
    /// The [names](Gap::name) of what the backup may lack.
    pub accepted_gaps: Vec<String>,
    /// Advances cluster time even if the backup is dated far in the future.
    pub forces_time: bool,
    /// The lag of the source's cluster time, for a backup that is too old to record one.
    pub source_lag_ms: u64,
}

impl Request {
    /// A restore of all keyspaces into an empty cluster.
    pub fn new(source: Source, mode: Mode) -> Self {
        Self {
            source,
            mode,
            existing: Existing::Refuse,
            only: None,
            into: None,
            allows_wider_access: false,
            allows_stray_writes: false,
            accepted_gaps: Vec::new(),
            forces_time: false,
            source_lag_ms: 0,
        }
    }

    pub(super) fn plan<E>(&self, header: &Header) -> Result<Plan, Error<E>> {
        let matters = |gap: &&Gap| self.only.as_ref().is_none_or(|only| gap.affects(only));
        if let Some((what, next)) =
            Gap::unaccepted(header.gaps().filter(matters), &self.accepted_gaps)
        {
            return refuse(what, &next);
        }
        Plan::of(header, self.only.as_deref(), self.into.as_deref())
    }

    /// A new name alone is allowed if the backup has just one keyspace, which is then the default one.
    pub(super) fn selection(&self) -> Selection<'_> {
        let into = self.into.as_deref().or(self.only.as_deref())?;
        Some((self.only.as_deref().unwrap_or(DEFAULT_NAME), into))
    }

    /// Returns whether this is a promotion that expects no further files from the source.
    pub(super) fn is_source_lost(&self) -> bool {
        self.mode == Mode::Promote { waits_for_source: false }
    }

    /// The directory with the change files; empty if there is none.
    pub(super) fn directory(&self) -> &Path {
        if let Source::Directory(path, _) = &self.source { path } else { Path::new("") }
    }
}

/// A step that can take long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Waiting for the source's last changes.
    Waiting,
    /// Reading all files.
    Checking,
    /// Comparing the existing keys with the backup.
    Comparing,
    /// Writing the keys.
    Loading,
    /// Counting them.
    Counting,
    /// Building one index.
    Indexing,
    /// Lifting the seals, after everything was restored.
    Opening,
}

/// The progress of a restore.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// A stage begins.
    Begin(Stage),
    /// It has passed one more record.
    Record,
    /// The state of the index that is being built.
    Indexed(&'a Build),
    /// The result will not be quite what the operator expects.
    Warning(&'a str),
}
