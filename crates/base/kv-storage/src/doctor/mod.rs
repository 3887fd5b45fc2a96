//! Examination of a data directory that no node uses.
//!
//! Opening a directory stops at the first damage, repairs a torn tail, and reads only the necessary
//! parts of the tables. [`check`] verifies everything, goes on behind damage, and changes nothing.
//! It reports its findings in words, for the operator who has to decide. [`probe()`] measures the
//! disk.
//!
//! # What is verified
//!
//! - the file `IDENTITY`,
//! - every batch of every segment of the log, and the groups that they come to,
//! - the tree's manifest, and every block of every table that it lists,
//! - that log and applied state fit each other, as the next start of the node will ask.
//!
//! Everything is bound to the incarnation in `IDENTITY`, so without that file nothing else can be
//! verified. Spares of the log and leftovers of the tree have no content to verify.
//!
//! **What this leaves out:** repair. Lost data come back from the other replicas only.

mod findings;
mod probe;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use kv_types::cluster::Identity;
use kv_types::id::{LogId, ShardId};
use kv_types::machine::Machine;
use kv_types::storage::StorageDamage;

pub use findings::Finding;
pub use probe::{PROBE_BYTES, PROBE_FILE, Probe, probe};

use crate::engine::{ClosedEngine, Held, TREE_FOLDER, unknown_entry};
use crate::identity::{self, IDENTITY_FILE, IdentityError};
use crate::log::{self, LogGroup};
use crate::lsm::{self, TreeOptions};
use crate::mutants::Mutants;
use crate::store::TABLE_FILES_MAX;
use crate::store::locks::Locks;
use crate::store::recovered;
use crate::vfs::{PooledVfs, Vfs};

/// Reason why a directory could not be examined.
#[derive(Debug, thiserror::Error)]
pub enum DoctorError {
    /// A process uses the directory: the node must be stopped first. *Nothing was changed.*
    #[error("the data directory is in use")]
    InUse(#[source] io::Error),
    /// Too little room to measure the disk. *Nothing was changed.*
    #[error("measuring the disk needs {needed} bytes of free space")]
    NoSpace {
        /// Number of bytes that must be free.
        needed: u64,
    },
    /// The disk failed. *Nothing was changed.*
    #[error("the data directory cannot be read")]
    Io(#[from] io::Error),
}

/// Verified files of one part of a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// Files that were read: segments, or manifest and tables.
    pub file_count: u64,
    /// Bytes that are intact, or damaged and reported in a finding. In the log: up to the last
    /// whole batch of each segment.
    pub bytes_verified: u64,
}

/// Position of a group's log and applied state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupReport {
    /// The log holds nothing up to here.
    pub floor: LogId,
    /// The last entry of the log, or the floor.
    pub last: LogId,
    /// The last entry that the tables hold; none if they could not be opened.
    pub applied: Option<LogId>,
}

/// Result of [`check`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Identity of the directory's node; none if it is unknown, or the directory is empty.
    pub identity: Option<Identity>,
    /// The file `IDENTITY`.
    pub identity_file: Part,
    /// The log.
    pub log: Part,
    /// The tree of the applied state.
    pub tree: Part,
    /// Every group. If the log is damaged, as far as it could be read.
    pub groups: BTreeMap<ShardId, GroupReport>,
    /// Everything that is wrong; nothing if the node can be started.
    pub findings: Vec<Finding>,
}

/// Verifies the root of `vfs` as a data directory. Changes nothing.
///
/// # Errors
/// [`DoctorError`]. Mere damage is a [`Finding`].
pub fn check(vfs: Arc<dyn Vfs>) -> Result<Report, DoctorError> {
    let vfs: Arc<dyn Vfs> = Arc::new(PooledVfs::new(vfs, TABLE_FILES_MAX));
    let _lock = lock(&*vfs)?;
    let mut report = Report::default();
    match identity::read(&*vfs) {
        Ok(Some(identity)) => report.identity = Some(identity),
        Ok(None) if log::left_anything(&*vfs)? || vfs.exists(TREE_FOLDER)? => {
            report.findings.push(findings::identity_missing());
        }
        Ok(None) => {}
        Err(IdentityError::Io(error)) => return Err(error.into()),
        Err(error) => report.findings.push(findings::identity(&error)),
    }
    let Some(identity) = report.identity.clone() else { return Ok(report) };
    let bytes_verified = vfs.open(IDENTITY_FILE)?.size()?;
    report.identity_file = Part { file_count: 1, bytes_verified };
    if identity.cluster.is_some() && !log::exists(&*vfs)? {
        report.findings.push(findings::log_missing());
    }
    report
        .findings
        .extend(identity.repair.as_ref().map(|repair| findings::rebuilding(&repair.damage)));
    let logs = report.check_log(&*vfs, &identity)?;
    let applied = report.check_tree(&vfs, &identity);
    report.join(logs, applied);
    Ok(report)
}

impl Report {
    /// Returns the groups, if the log is whole.
    fn check_log(
        &mut self,
        vfs: &dyn Vfs,
        identity: &Identity,
    ) -> Result<Option<BTreeMap<ShardId, LogGroup>>, DoctorError> {
        let found = log::check(vfs, identity.incarnation)?;
        let (file_count, bytes_verified) = (found.file_count, found.bytes_verified);
        self.log = Part { file_count, bytes_verified };
        self.findings.extend(found.errors.iter().map(findings::log));
        let entries = found.groups.iter().flat_map(|(shard, group)| {
            group.entries.iter().filter_map(|entry| unknown_entry(*shard, entry))
        });
        // One finding is enough to say which program the directory needs.
        self.findings.extend(entries.take(1).map(|version| findings::tree(version.into())));
        for (shard, group) in &found.groups {
            let last = group.entries.last().map_or(group.floor, |entry| entry.id);
            self.groups.insert(*shard, GroupReport { floor: group.floor, last, applied: None });
        }
        Ok(found.errors.is_empty().then_some(found.groups))
    }

    /// Returns the applied entries, if the tree is whole.
    fn check_tree(
        &mut self,
        vfs: &Arc<dyn Vfs>,
        identity: &Identity,
    ) -> Option<BTreeMap<ShardId, Held>> {
        let owner = identity.incarnation.0;
        let before = self.findings.len();
        match lsm::verify(&**vfs, TREE_FOLDER, owner) {
            Ok(found) => {
                let (file_count, bytes_verified) = (found.file_count, found.bytes_read);
                self.tree = Part { file_count, bytes_verified };
                self.findings.extend(found.damage.into_iter().map(|it| findings::tree(it.into())));
            }
            Err(error) => self.findings.push(findings::tree(error)),
        }
        if self.findings.len() > before {
            return None;
        }
        match ClosedEngine::read(vfs.clone(), TreeOptions::new(owner)) {
            Ok(closed) => {
                let machines = closed.machines().filter(|machine| !machine.is_refilling());
                self.findings.extend(machines.flat_map(Machine::lost).map(findings::lost));
                Some(closed.held())
            }
            Err(error) => {
                self.findings.push(findings::tree(error));
                None
            }
        }
    }

    /// Compares each group's log with its applied state, if both are whole.
    fn join(
        &mut self,
        logs: Option<BTreeMap<ShardId, LogGroup>>,
        held: Option<BTreeMap<ShardId, Held>>,
    ) {
        let Some(held) = held else { return };
        for shard in held.iter().filter(|(_, held)| !held.is_removed).map(|(shard, _)| shard) {
            self.groups.entry(*shard).or_default();
        }
        for (shard, group) in &mut self.groups {
            group.applied = Some(held.get(shard).map(|held| held.applied).unwrap_or_default());
        }
        let Some(mut logs) = logs else { return };
        for shard in self.groups.keys() {
            let log = BTreeMap::from([(*shard, logs.remove(shard).unwrap_or_default())]);
            let held = held.get(shard).map(|held| (*shard, *held)).into_iter().collect();
            match recovered::join(log, &held, Mutants::NONE) {
                Ok(joined) if joined.resets.is_empty() => {}
                Ok(joined) => {
                    let is_removed = joined.resets.values().any(|id| *id == LogId::default());
                    self.findings.push(findings::reset(*shard, is_removed));
                }
                Err(StorageDamage { file, offset, what }) => {
                    self.findings.push(findings::join(file, offset, what));
                }
            }
        }
    }
}

/// Keeps out all nodes.
fn lock(vfs: &dyn Vfs) -> Result<Locks, DoctorError> {
    Locks::take(vfs).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => DoctorError::InUse(error),
        _ => DoctorError::Io(error),
    })
}
