//! The applied state of all shards.
//!
//! A [`Tree`] holds the keys and values of every shard in their stored form, and each shard has a
//! [`Machine`], which decides the effect of an entry. [`Engine::apply`] and [`Engine::read`] answer
//! at once; they write to memory only, unless one apply would write very much.
//!
//! # Durability
//!
//! The log is durable, so everything in memory here can be applied again. When the memtable is
//! large, or much of the log was applied to it, it is *sealed*, together with the machines in their
//! state at that moment, and written to the disk in steps ([`Engine::work`]). Both become durable
//! in one edit of the tree's manifest, so the tables always match the applied entries that the
//! machines record. After a crash the log is applied from there on. When a flush is complete,
//! [`StorageReply::Flushed`] says how far, and the node may release the log before it.
//!
//! # Retained versions
//!
//! Each shard can be read at any timestamp from the watermark of its machine on. Versions that only
//! an older read could see are dropped on the way to the disk. The memtable is sealed with the
//! current watermarks of the machines, and its flush uses these. A compaction uses the watermarks
//! of the last flush, never those in memory: a crash takes the machines back to the flush, and
//! after that a read between the two watermarks is answered.
//!
//! The staged versions of a snapshot are kept according to its own machine. All keys under the
//! local id of a forgotten shard are deleted anyway.
//!
//! Merges follow writes, so they would leave garbage on an idle disk for ever. [`garbage`] decides when to look for it.
//!
//! # Snapshots
//!
//! A shard can be sent elsewhere while applying goes on ([`Engine::open_snapshot`]), and the state
//! of a shard can come from elsewhere: it is set aside chunk by chunk ([`Engine::stage_chunk`]),
//! and replaces the old state in one edit of the manifest ([`Engine::install_snapshot`]).
//!
//! # Damage and a full disk
//!
//! A corrupt block of a table costs only the requests that need it, and is [repaired](repair) from other replicas.
//! After any other damage, the engine answers every request with the damage. On a full disk the steps wait, and
//! applying goes on in memory: committed entries are always applied.
//!
//! # Data of a later version of the program
//!
//! Data of a later version are no damage. A tree or metadata of a later version are refused before
//! anything is opened ([`ClosedEngine`]). A log entry or a value may show its version only when it
//! is applied or read. From then on the engine answers nothing, changes nothing, and gives the
//! reason ([`Engine::unknown_version`]); its driver must end the process.

mod abandon;
mod applying;
mod backlog;
mod copies;
mod eviction;
mod freezing;
mod garbage;
mod outgoing;
mod reading;
mod recovery;
mod repair;
mod salvage;
mod staging;
mod stored;
#[cfg(test)]
mod tests;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use kv_types::group::Configuration;
use kv_types::id::{LogId, LogIndex, ShardId};
use kv_types::level::FormatLevel;
use kv_types::machine::{
    Command, LocalShardId, Machine, Transactions, UnknownFormat, unknown_value,
};
use kv_types::storage::{Entry, StorageDamage, StorageReply, StorageRequest};

use crate::lsm::{
    AgeGroup, ClosedTree, Collection, Corruption, Threshold, Tree, TreeError, TreeOptions,
    TreeStats, UnknownVersion,
};
use crate::mutants::Mutants;
use crate::vfs::Vfs;
pub(crate) use abandon::Abandon;
use garbage::GarbageWatch;
pub use outgoing::OPEN_MAX;
use outgoing::Outgoing;
use repair::Repairs;
use staging::Staged;
pub(crate) use stored::Held;
use stored::{Flaw, Shard, State};
pub use upkeep::REST_AFTER;

/// The tree's folder in the data directory.
pub const TREE_FOLDER: &str = "tree";

/// A flush is due when so many times the size of a memtable were applied from the log, even if the
/// memtable is small: entries may write nothing, and overwrite one another, and the log would grow.
const LOG_PER_MEMTABLE: u64 = 4;

/// A sealed memtable.
#[derive(Debug)]
struct Sealed {
    /// Applied entries in the memtable.
    applied: BTreeMap<ShardId, LogId>,
    /// Further replies to send when the memtable is durable.
    replies: Vec<StorageReply>,
}

/// The state machines of a node, with their keys and values.
///
/// - `sealed` has an element for each sealed memtable, with the state that becomes durable with it.
/// - After damage nothing is changed.
#[derive(Debug)]
pub struct Engine {
    /// None if the tree could not be opened.
    tree: Option<Tree>,
    /// Damage that made the engine give up.
    damage: Option<StorageDamage>,
    /// Set with `damage` if the cause is no damage but data of a later version of the program.
    unknown: Option<UnknownVersion>,
    state: State,
    repairs: Repairs,
    /// The last entry of each shard that is [applied tentatively](applying) in any case.
    tentative_until: BTreeMap<ShardId, LogIndex>,
    /// The shards whose entries were left out, until the node sends them again.
    interrupted: BTreeSet<ShardId>,
    /// The number of memtables that were sealed.
    seal_count: u64,
    /// Snapshots that are sent elsewhere, the one that was idle the longest first.
    outgoing: VecDeque<Outgoing>,
    /// Snapshots that are coming.
    staged: BTreeMap<ShardId, Staged>,
    sealed: VecDeque<Sealed>,
    /// Replies to send when the active memtable is durable. If there are any, the memtable is to be
    /// sealed soon.
    unsealed_replies: Vec<StorageReply>,
    /// True if keys were deleted at the opening or by an eviction, so that a seal is due.
    has_leftovers: bool,
    /// Bytes applied since the last [`Engine::work`].
    unpaid_bytes: u64,
    garbage: GarbageWatch,
    /// The result of steps within an apply, for the next [`Engine::work`].
    untold: Option<Result<Vec<StorageReply>, TreeError>>,
    /// Bytes of log that were applied since the memtable was begun.
    unsealed_log_bytes: u64,
    /// Number of applied log bytes that are enough for a flush.
    seal_log_bytes: u64,
    /// True if the last step found no room.
    is_full: bool,
    mutants: Mutants,
}

/// The applied state of a directory, read and not changed yet.
#[derive(Debug)]
pub(crate) struct ClosedEngine {
    tree: ClosedTree,
    state: State,
    /// Local ids that were staged when the state was written. Their keys are of no use.
    leftovers: Vec<LocalShardId>,
    ages: Vec<AgeGroup>,
    options: TreeOptions,
}

impl ClosedEngine {
    /// Reads the applied state below the root of `vfs`. Changes nothing.
    pub(crate) fn read(vfs: Arc<dyn Vfs>, options: TreeOptions) -> Result<Self, TreeError> {
        let tree = ClosedTree::read(vfs, TREE_FOLDER, options)?;
        let (state, leftovers, ages) =
            stored::decode(tree.metadata()).map_err(|flaw| match flaw {
                Flaw::Malformed => malformed("metadata that are none"),
                Flaw::Unknown(format) => {
                    let file = format!("{TREE_FOLDER}/MANIFEST");
                    UnknownVersion { file, offset: 0, format }.into()
                }
            })?;
        Ok(Self { tree, state, leftovers, ages, options })
    }

    /// State of each shard that is or was here.
    pub(crate) fn held(&self) -> BTreeMap<ShardId, Held> {
        self.state.held()
    }

    /// The state machine of each shard.
    pub(crate) fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.state.shards.values().map(|shard| &shard.machine)
    }
}

impl Engine {
    /// Opens the applied state below the root of `vfs`, or begins an empty one.
    ///
    /// # Errors
    /// [`TreeError`]. *Nothing was changed.* A damaged tree can be opened with [`Engine::damaged`].
    #[cfg(test)]
    pub(crate) fn open(vfs: Arc<dyn Vfs>, options: TreeOptions) -> Result<Self, TreeError> {
        Self::open_closed(ClosedEngine::read(vfs, options)?)
    }

    /// Opens the applied state that was read, or begins an empty one.
    ///
    /// # Errors
    /// [`TreeError`]. *Nothing that was durable was changed.*
    pub(crate) fn open_closed(closed: ClosedEngine) -> Result<Self, TreeError> {
        let ClosedEngine { tree, state, leftovers, ages, options } = closed;
        let (mut tree, _) = Tree::open_closed(tree)?;
        leftovers.iter().for_each(|staged| tree.range_delete(staged.0));
        tree.set_ages(ages);
        tree.set_watermarks(state.watermarks([], options.mutants));
        // An earlier process may have ended before it had collected its garbage.
        tree.collect_garbage(Collection::of(Threshold::Third));
        let mut engine = Self {
            tree: Some(tree),
            state,
            seal_log_bytes: LOG_PER_MEMTABLE * options.memtable_bytes,
            has_leftovers: !leftovers.is_empty(),
            mutants: options.mutants,
            ..Self::empty()
        };
        engine.repairs.bytes_max = 2 * options.memtable_bytes;
        engine.find_corruption();
        engine.stall_waiting_shards();
        Ok(engine)
    }

    /// An engine that holds nothing and answers everything with the damage.
    pub(crate) fn damaged(damage: StorageDamage) -> Self {
        Self { damage: Some(damage), ..Self::empty() }
    }

    fn empty() -> Self {
        Self {
            tree: None,
            damage: None,
            unknown: None,
            state: State::default(),
            repairs: Repairs::default(),
            tentative_until: BTreeMap::new(),
            interrupted: BTreeSet::new(),
            seal_count: 0,
            outgoing: VecDeque::new(),
            staged: BTreeMap::new(),
            sealed: VecDeque::new(),
            unsealed_replies: Vec::new(),
            has_leftovers: false,
            unpaid_bytes: 0,
            garbage: GarbageWatch::default(),
            untold: None,
            unsealed_log_bytes: 0,
            seal_log_bytes: u64::MAX,
            is_full: false,
            mutants: Mutants::NONE,
        }
    }

    /// Carries out one of the requests that are the engine's: all but appends, releases, and
    /// changes of the identity. Has no answer either if [`Engine::unknown_version`] has one.
    ///
    /// # Panics
    /// If it is one of the others, or as the function for it does: the node must stop.
    pub fn execute(&mut self, request: &StorageRequest) -> Option<StorageReply> {
        let reply = self.carry_out(request);
        // The answer speaks of damage, and there is none.
        reply.filter(|_| self.unknown.is_none())
    }

    fn carry_out(&mut self, request: &StorageRequest) -> Option<StorageReply> {
        match request {
            StorageRequest::Apply { shard, entries } => Some(self.apply(*shard, entries)),
            StorageRequest::Read(read) => Some(self.read(read)),
            StorageRequest::OpenSnapshot { shard, nonce } => {
                Some(self.open_snapshot(*shard, *nonce))
            }
            StorageRequest::ReadSnapshot { id, sequence } => {
                Some(self.read_snapshot(*id, *sequence))
            }
            StorageRequest::CloseSnapshot { id } => {
                self.close_snapshot(*id);
                None
            }
            StorageRequest::StageChunk { id, sequence, chunk } => {
                Some(self.stage_chunk(*id, *sequence, chunk))
            }
            StorageRequest::InstallSnapshot { id } => self.install_snapshot(*id),
            StorageRequest::DropStaged { shard } => {
                self.drop_staged(*shard);
                None
            }
            StorageRequest::RemoveShard { shard } => self.remove_shard(*shard),
            StorageRequest::CopyRange { to, range, unapplied } => {
                let copy = self.copy_range(range, unapplied)?;
                Some(StorageReply::RangeCopied { to: *to, copy: copy.into() })
            }
            StorageRequest::RepairRange { copies, is_from_all } => {
                self.take_copies(copies, *is_from_all);
                None
            }
            StorageRequest::Yield { candidacy, own_id } => {
                self.yield_to(candidacy, *own_id).then_some(StorageReply::Yielded(*candidacy))
            }
            StorageRequest::Thaw { shard, applied } => {
                self.thaw(*shard, *applied);
                None
            }
            StorageRequest::AbandonRange { range, blocks_write } => {
                self.abandon_if_due(range, *blocks_write);
                None
            }
            StorageRequest::Measure { to, shard } => {
                Some(StorageReply::Measured { to: *to, size: self.measure(*shard)? })
            }
            StorageRequest::EvictIfLarger(size) => {
                self.evict_if_larger(*size);
                None
            }
            StorageRequest::Compact => {
                self.compact();
                None
            }
            StorageRequest::Append(_)
            | StorageRequest::Release { .. }
            | StorageRequest::StoreIdentity(_) => panic!("not for the engine: {request:?}"),
        }
    }

    /// Ends all work because of an error, and returns the damage to report.
    fn give_up(&mut self, error: TreeError) -> StorageDamage {
        if let TreeError::UnknownVersion(version) = &error {
            self.unknown = Some(version.clone());
        }
        let damage = damage_of(error);
        self.damage = Some(damage.clone());
        damage
    }

    fn damage_reply(&self) -> StorageReply {
        StorageReply::Damaged(self.damage.clone().expect("an engine gives up for a reason"))
    }

    /// Data of a later version of the program that the engine has met, if any. *Nothing was changed
    /// since; the node must stop*, because the damage that the engine reports then is not real.
    pub fn unknown_version(&self) -> Option<&UnknownVersion> {
        self.unknown.as_ref()
    }

    /// Damage that made the engine give up, if any.
    pub fn damage(&self) -> Option<&StorageDamage> {
        self.damage.as_ref()
    }

    /// The state machine of a shard as of its last applied entry.
    pub fn machine(&self, shard: ShardId) -> Option<&Machine> {
        self.state.shards.get(&shard).map(|shard| &shard.machine)
    }

    /// The last entry applied to a shard.
    pub fn applied(&self, shard: ShardId) -> LogId {
        self.state.shards.get(&shard).map(|shard| shard.machine.applied()).unwrap_or_default()
    }

    /// The accounts of a shard as of its last applied entry.
    pub fn summary(&self, shard: ShardId) -> Option<kv_types::machine::Summary> {
        self.state.shards.get(&shard)?.machine.summary()
    }

    /// The last entry applied to each shard.
    pub fn all_applied(&self) -> BTreeMap<ShardId, LogId> {
        self.state.shards.iter().map(|(shard, state)| (*shard, state.machine.applied())).collect()
    }

    /// State of each shard that is or was here.
    pub(crate) fn held(&self) -> BTreeMap<ShardId, Held> {
        self.state.held()
    }

    /// Members of a shard's group as of its last applied entry; none if they have never changed.
    pub fn configuration(&self, shard: ShardId) -> Option<&Configuration> {
        self.state.shards.get(&shard)?.machine.configuration()
    }

    /// The transactions of a shard that are between two steps as of its last applied entry.
    pub fn transactions(&self, shard: ShardId) -> Transactions {
        let shard = self.state.shards.get(&shard);
        shard.map(|shard| shard.machine.transactions().clone()).unwrap_or_default()
    }

    /// The level of a shard as of its last applied entry.
    pub fn level(&self, shard: ShardId) -> FormatLevel {
        self.state.shards.get(&shard).map(|shard| shard.machine.level()).unwrap_or_default()
    }

    /// The rolling hash over everything applied to a shard. Replicas that applied the same entries
    /// agree on it.
    pub fn state_hash(&self, shard: ShardId) -> u64 {
        let hash = |shard: &Shard| shard.machine.state_hash();
        self.state.shards.get(&shard).map_or_else(|| Machine::new().state_hash(), hash)
    }

    /// Contents of the tree; none if it could not be opened.
    pub fn stats(&self) -> Option<TreeStats> {
        self.tree.as_ref().map(Tree::stats)
    }
}

/// The format of a later version of the program in a log entry, if the entry has one.
pub(crate) fn unknown_entry(shard: ShardId, entry: &Entry) -> Option<UnknownVersion> {
    let UnknownFormat { found, known } = Command::unknown_format(&entry.payload)?;
    let found = format!("{found} in entry {} of {shard}", entry.id);
    let format = UnknownFormat { found, known };
    Some(UnknownVersion { file: "wal-*.log".into(), offset: 0, format })
}

/// The error for a stored value that this program cannot read.
fn no_value(stored: &[u8]) -> TreeError {
    match unknown_value(stored) {
        Some(format) => UnknownVersion { file: TREE_FOLDER.into(), offset: 0, format }.into(),
        None => malformed("a value that is none"),
    }
}

/// Bytes with a right checksum that this program cannot have written.
fn malformed(what: &'static str) -> TreeError {
    Corruption { file: TREE_FOLDER.into(), offset: 0, what }.into()
}

/// The damage that stands for an unreadable tree: the node cannot know its promises any more.
pub(crate) fn damage_of(error: TreeError) -> StorageDamage {
    error.damage().unwrap_or_else(|| match error {
        TreeError::UnknownVersion(UnknownVersion { file, offset, format }) => {
            StorageDamage { file, offset, what: format.to_string() }
        }
        error => StorageDamage { file: TREE_FOLDER.into(), offset: 0, what: error.to_string() },
    })
}
