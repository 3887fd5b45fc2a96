//! Opening a data directory.
//!
//! The log and the applied state are opened separately, and then compared ([`recovered`]): the log
//! must continue the applied state. Corrupt SSTables are left to the engine. If the log or the manifest is damaged,
//! the whole store is set aside
//! ([`aside`]), and the node starts with an empty store, in another life, and is told of the damage
//! ([`Recovered::damage`]). A damaged store that belongs to no cluster is not set aside, because no
//! other node could repair it; the node reports the damage.
//!
//! Everything is read before anything is changed. So an older program that is started on the data
//! of a later version refuses them, and leaves them as they are: they are no damage.

pub(crate) mod aside;
pub(crate) mod locks;
pub(crate) mod recovered;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use kv_types::cluster::Identity;
use kv_types::id::{Incarnation, NodeId};
use kv_types::level::FormatLevel;
use kv_types::storage::{Recovered, Reopen, StorageDamage};

use crate::engine::{ClosedEngine, Engine, TREE_FOLDER, damage_of, unknown_entry};
use crate::identity::{self, IdentityError, IdentityFile};
use crate::log::{self, Log, LogError, LogOptions, OpenedLog, RecoveryError, SEGMENT_BYTES, Scan};
use crate::lsm::{TreeError, TreeOptions, UnknownVersion};
use crate::vfs::{DirLock, PooledVfs, Vfs};
use locks::Locks;

/// Number of table files that are open at once, unless [`OpenOptions`] set another one: a quarter
/// of the usual limit of a process.
pub(crate) const TABLE_FILES_MAX: usize = 256;

/// The expected owner of a directory, and the options for opening it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenOptions {
    /// Name of the cluster.
    pub cluster_name: String,
    /// The node. [`NodeId::UNKNOWN`] accepts any id in the directory, and stands for a node that
    /// joins a cluster and has no id yet.
    pub node: NodeId,
    /// Becomes the incarnation of a directory that is used for the first time. Drawn at random by
    /// the caller, for every call.
    pub fresh_incarnation: Incarnation,
    /// Size of a segment of the log, in bytes. The log claims at least two. A simulator uses small
    /// ones, so that they are recycled often.
    pub log_segment_bytes: u64,
    /// The tree of the applied state. Its owner is set here.
    pub tree: TreeOptions,
    /// Tables of which the files may be open at once. The others are opened when they are read.
    pub table_files_max: usize,
    /// Set if a node on this directory has asked for it to be opened again.
    pub reopen: Option<Reopen>,
}

impl OpenOptions {
    /// The options of a node in production.
    pub fn new(
        cluster_name: impl Into<String>,
        node: NodeId,
        fresh_incarnation: Incarnation,
    ) -> Self {
        Self {
            cluster_name: cluster_name.into(),
            node,
            fresh_incarnation,
            log_segment_bytes: SEGMENT_BYTES,
            tree: TreeOptions::new(0),
            table_files_max: TABLE_FILES_MAX,
            reopen: None,
        }
    }
}

/// An open data directory. It stays locked until both [`Log`] and [`IdentityFile`] are dropped.
#[derive(Debug)]
pub struct Opened {
    /// The recovered state, from which the node starts.
    pub recovered: Recovered,
    /// Carries out appends and releases. Takes none if anything is damaged.
    pub log: Log,
    /// Carries out applies and reads.
    pub engine: Engine,
    /// Carries out changes of the identity.
    pub identity: IdentityFile,
    /// Reason why no lock keeps out other machines, which may share the file system; none if there
    /// is such a lock.
    pub lock_gap: Option<io::Error>,
}

/// Reason why a data directory cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process uses the directory. *Nothing was changed.*
    #[error("the data directory is in use")]
    InUse(#[source] io::Error),
    /// The directory belongs to another cluster. *Nothing was changed.*
    #[error("the data directory belongs to cluster {found:?}, not {expected:?}")]
    WrongCluster {
        /// The name that the caller expects.
        expected: String,
        /// The name in the directory.
        found: String,
    },
    /// The directory belongs to another node. *Nothing was changed.*
    #[error("the data directory belongs to node {found}, not {expected}")]
    WrongNode {
        /// The id that the caller expects.
        expected: NodeId,
        /// The id in the directory.
        found: NodeId,
    },
    /// There is a log or a tree but no identity: the file IDENTITY was removed. *Nothing was
    /// changed.*
    #[error("the data directory has a log or an LSM tree but no file IDENTITY")]
    IdentityMissing,
    /// The directory belongs to a formed cluster but has no log: the log was removed, and with it
    /// the promises of the node. *Nothing was changed.*
    #[error("the data directory has a file IDENTITY of a formed cluster but no log")]
    LogMissing,
    /// The identity cannot be read or stored. *An empty directory may have been begun.*
    #[error("the identity cannot be opened")]
    Identity(#[from] IdentityError),
    /// A later version of the program wrote the data, or some of them. *Nothing was changed.*
    #[error(
        "a later version of kv-node wrote the data, and nothing was changed: start the node with that version"
    )]
    UnknownVersion(#[source] UnknownVersion),
    /// The log cannot be opened. *At most a torn tail was made unreadable.*
    #[error("the log cannot be opened")]
    Log(#[from] RecoveryError),
    /// The applied state cannot be opened, for another reason than damage. *Nothing that was
    /// durable was changed.*
    #[error("the applied state cannot be opened")]
    Tree(#[source] TreeError),
    /// The log cannot be made to agree with the applied state. *Nothing that was durable and is
    /// needed was changed.*
    #[error("the log cannot be trimmed")]
    Trim(#[from] LogError),
    /// The disk failed. *Nothing was changed.*
    #[error("the data directory cannot be read")]
    Io(#[from] io::Error),
}

impl OpenError {
    /// Returns true if a later version of the program wrote the data.
    pub fn is_of_later_version(&self) -> bool {
        matches!(
            self,
            Self::UnknownVersion(_)
                | Self::Identity(
                    IdentityError::UnknownVersion(_) | IdentityError::UnknownLevel { .. }
                )
                | Self::Log(RecoveryError::UnknownVersion { .. })
        )
    }
}

/// Locks and opens the root of `vfs` as the data directory of a node. An empty directory becomes
/// one. A damaged one is set aside and begun anew, if the node is a member of a cluster.
///
/// # Errors
/// [`OpenError`]. Whatever is refused is left as it was.
pub fn open(vfs: Arc<dyn Vfs>, options: OpenOptions) -> Result<Opened, OpenError> {
    let vfs: Arc<dyn Vfs> = Arc::new(PooledVfs::new(vfs, options.table_files_max));
    let locks = Locks::take(&*vfs).map_err(lock_error)?;
    let parts = Parts { vfs: &vfs, segment_bytes: options.log_segment_bytes, tree: options.tree };
    let told: Option<StorageDamage> = match &options.reopen {
        Some(Reopen::Rebuild(damage)) => Some(damage.clone()),
        Some(Reopen::Replay(_)) | None => None,
    };
    // A node that reports damage had the store open, and so knew every version in it.
    let read = |identity: &Identity| match told.is_some() && identity.cluster.is_some() {
        true => Ok(None),
        false => parts.read(identity),
    };
    let (identity, closed, (lock, lock_gap)) = match find(&*vfs, &options)? {
        Some(identity) => {
            let closed = read(&identity)?;
            (identity, closed, locks.complete(&*vfs).map_err(lock_error)?)
        }
        None => {
            let lock = locks.complete(&*vfs).map_err(lock_error)?;
            let identity = begin(&*vfs, &options)?;
            let closed = read(&identity)?;
            (identity, closed, lock)
        }
    };
    let mut opened = parts.open_or_set_aside(&Arc::new(lock), identity, closed, told)?;
    if let Some(Reopen::Replay(_)) = options.reopen {
        let groups = opened.recovered.groups.iter();
        let last = groups.filter_map(|(shard, it)| Some((*shard, it.entries.last()?.id.index)));
        opened.engine.expect_corruption_until(last.collect());
    }
    Ok(Opened { lock_gap, ..opened })
}

/// Locks and opens a data directory whoever it belongs to, and leaves it where it is if it is damaged. None if the
/// directory is empty.
///
/// # Errors
/// [`OpenError`].
pub(crate) fn open_as_is(vfs: &Arc<dyn Vfs>) -> Result<Option<Opened>, OpenError> {
    let vfs: Arc<dyn Vfs> = Arc::new(PooledVfs::new(Arc::clone(vfs), TABLE_FILES_MAX));
    let locks = Locks::take(&*vfs).map_err(lock_error)?;
    let Some(identity) = identity::read(&*vfs)? else { return Ok(None) };
    if !log::exists(&*vfs)? {
        return Err(OpenError::LogMissing);
    }
    let parts = Parts { vfs: &vfs, segment_bytes: SEGMENT_BYTES, tree: TreeOptions::new(0) };
    let closed: Closed = parts.read_all(&identity)?;
    let (lock, _) = locks.complete(&*vfs).map_err(lock_error)?;
    parts.open(&Arc::new(lock), &identity, closed).map(Some)
}

/// Options for opening the parts of a directory.
struct Parts<'a> {
    vfs: &'a Arc<dyn Vfs>,
    segment_bytes: u64,
    tree: TreeOptions,
}

/// Log and applied state, read and not changed yet.
struct Closed {
    log: Scan,
    engine: Result<ClosedEngine, StorageDamage>,
}

impl Parts<'_> {
    /// Opens the parts that were read. If they are damaged, or `told` to be, they are set aside and
    /// begun anew, provided that the node is a member of a cluster.
    fn open_or_set_aside(
        &self,
        lock: &Arc<DirLock>,
        mut identity: Identity,
        closed: Option<Closed>,
        told: Option<StorageDamage>,
    ) -> Result<Opened, OpenError> {
        let vfs = &**self.vfs;
        let mut found = None;
        if identity.repair.is_none() {
            aside::remove(vfs)?;
        }
        if let Some(damage) = told.filter(|_| identity.cluster.is_some()) {
            identity = aside::mark(vfs, &identity, damage)?;
        }
        if let Some(closed) = closed {
            let opened = self.open(lock, &identity, closed)?;
            let Some(damage) = opened.recovered.damage.clone() else { return Ok(opened) };
            if identity.cluster.is_none() {
                return Ok(opened);
            }
            drop(opened);
            identity = aside::mark(vfs, &identity, damage.clone())?;
            found = Some(damage);
        }
        aside::set_aside(vfs, &identity)?;
        let mut opened = self.open(lock, &identity, self.read_all(&identity)?)?;
        // Damage to a store that was just begun is no news, and the node stays suspect.
        if opened.recovered.damage.is_none() {
            let identity = aside::finish(vfs, &identity)?;
            opened.recovered.identity = identity.clone();
            opened.recovered.damage = found;
            opened.identity =
                IdentityFile::new(self.vfs.clone(), lock.clone(), identity, &opened.log);
        }
        Ok(opened)
    }

    /// Reads the log and the applied state, unless they are to be set aside. Refuses data of a
    /// later version of the program in any case.
    fn read(&self, identity: &Identity) -> Result<Option<Closed>, OpenError> {
        match (self.read_all(identity), aside::is_due(identity)) {
            (result, false) => result.map(Some),
            (Err(error), true) if error.is_of_later_version() => Err(error),
            // It is known to be damaged.
            (_, true) => Ok(None),
        }
    }

    fn read_all(&self, identity: &Identity) -> Result<Closed, OpenError> {
        let log = Log::scan(&**self.vfs, self.log_options(identity));
        let engine = match ClosedEngine::read(self.vfs.clone(), self.tree_options(identity)) {
            Ok(engine) => Ok(engine),
            Err(TreeError::Corruption(error)) => Err(damage_of(error.into())),
            // Whatever is wrong with the log: this program cannot judge it.
            Err(TreeError::UnknownVersion(version)) => {
                return Err(OpenError::UnknownVersion(version));
            }
            Err(error) => return Err(OpenError::Tree(error)),
        };
        let log = log?;
        let unknown = log.entries().find_map(|(shard, entry)| unknown_entry(shard, entry));
        match unknown {
            Some(version) => Err(OpenError::UnknownVersion(version)),
            None => Ok(Closed { log, engine }),
        }
    }

    fn tree_options(&self, identity: &Identity) -> TreeOptions {
        TreeOptions { owner: identity.incarnation.0, ..self.tree }
    }

    fn log_options(&self, identity: &Identity) -> LogOptions {
        let (segment_bytes, mutants) = (self.segment_bytes, self.tree.mutants);
        let incarnation = identity.incarnation;
        LogOptions { incarnation, segment_bytes, accept_damage: true, mutants }
    }

    fn open(
        &self,
        lock: &Arc<DirLock>,
        identity: &Identity,
        closed: Closed,
    ) -> Result<Opened, OpenError> {
        let (vfs, lock) = (self.vfs.clone(), lock.clone());
        let mutants = self.tree.mutants;
        // The log's opening also syncs the directory, and with it an identity that a process left
        // renamed but unsynced when it died.
        let options = self.log_options(identity);
        let OpenedLog { mut log, groups, damage } =
            Log::open_scanned(vfs.clone(), lock.clone(), options, closed.log)?;
        let damage = damage.map(|damage| damage.reported());
        let engine = match closed.engine {
            Ok(closed) => self.open_engine(identity, closed, &mut log)?,
            Err(damage) => Engine::damaged(damage),
        };
        let recovered = match damage.or_else(|| engine.damage().cloned()) {
            Some(damage) => damaged(identity.clone(), damage),
            None => match recovered::join(groups, &engine.held(), mutants) {
                Ok(recovered::Joined { mut groups, resets }) => {
                    log.release(&resets)?;
                    for (shard, group) in &mut groups {
                        group.configuration = engine.configuration(*shard).cloned();
                        group.transactions = engine.transactions(*shard);
                        group.level = engine.level(*shard);
                    }
                    Recovered { identity: identity.clone(), groups, damage: None }
                }
                Err(damage) => damaged(identity.clone(), damage),
            },
        };
        let identity = IdentityFile::new(vfs, lock, identity.clone(), &log);
        Ok(Opened { recovered, log, engine, identity, lock_gap: None })
    }

    fn open_engine(
        &self,
        identity: &Identity,
        mut closed: ClosedEngine,
        log: &mut Log,
    ) -> Result<Engine, OpenError> {
        loop {
            match Engine::open_closed(closed) {
                // Where claimed space is not kept, the spares of the log are the last room there is.
                Err(TreeError::NoSpace(_)) if log.make_room()? => {
                    let read = ClosedEngine::read(self.vfs.clone(), self.tree_options(identity));
                    closed = read.map_err(OpenError::Tree)?;
                }
                result => return result.map_err(OpenError::Tree),
            }
        }
    }
}

fn damaged(identity: Identity, damage: StorageDamage) -> Recovered {
    Recovered { identity, groups: BTreeMap::new(), damage: Some(damage) }
}

fn lock_error(error: io::Error) -> OpenError {
    match error.kind() {
        io::ErrorKind::ResourceBusy => OpenError::InUse(error),
        _ => OpenError::Io(error),
    }
}

/// The identity of a directory that the caller may use; none if the directory is empty.
fn find(vfs: &dyn Vfs, options: &OpenOptions) -> Result<Option<Identity>, OpenError> {
    match identity::read(vfs)? {
        Some(identity) => check(vfs, options, identity).map(Some),
        None if log::left_anything(vfs)? || vfs.exists(TREE_FOLDER)? => {
            Err(OpenError::IdentityMissing)
        }
        None => Ok(None),
    }
}

fn check(vfs: &dyn Vfs, options: &OpenOptions, identity: Identity) -> Result<Identity, OpenError> {
    if identity.cluster_name != options.cluster_name {
        let (expected, found) = (options.cluster_name.clone(), identity.cluster_name);
        return Err(OpenError::WrongCluster { expected, found });
    }
    if options.node != NodeId::UNKNOWN && identity.node != options.node {
        return Err(OpenError::WrongNode { expected: options.node, found: identity.node });
    }
    // The first opening made a log durable before the node could join a cluster.
    if identity.cluster.is_some() && !aside::is_due(&identity) && !log::exists(vfs)? {
        return Err(OpenError::LogMissing);
    }
    Ok(identity)
}

/// Makes an empty directory the node's.
fn begin(vfs: &dyn Vfs, options: &OpenOptions) -> Result<Identity, OpenError> {
    let identity = Identity {
        cluster_name: options.cluster_name.clone(),
        node: options.node,
        incarnation: options.fresh_incarnation,
        cluster: None,
        map: None,
        life: 0,
        repair: None,
        lock: FormatLevel::default(),
    };
    identity::write(vfs, &identity).map_err(IdentityError::from)?;
    Ok(identity)
}
