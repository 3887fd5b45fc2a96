//! Making the last node of a cluster its only member, in place.
//!
//! The cluster keeps its id, so applications go on with it. Every entry of the node's logs counts as committed, and
//! whatever only the lost nodes had is gone. Each shard then looks as if it had installed a snapshot of a group with
//! one voter ([`Machine::continue_alone`](kv_types::machine::Machine::continue_alone)).
//!
//! The identity changes first. It removes the other members, so a node that is started after a crash in between cannot
//! rejoin them with entries that they never committed. It has no quorum until the recovery is repeated.

use std::sync::Arc;

use kv_types::cluster::{ClusterMap, Identity, Member};
use kv_types::id::{AppendId, LogIndex, ShardId, Term, Timestamp};
use kv_types::machine::{Machine, ReadView, StoredPage};
use kv_types::op::{Key, KeyRange, PageLimit};
use kv_types::read::Newest;
use kv_types::ring;
use kv_types::storage::{Append, GroupWrite, HardState, RecoveredGroup, StorageDamage};

use crate::engine::Abandon;
use crate::identity::IdentityError;
use crate::log::LogError;
use crate::lsm::TreeError;
use crate::vfs::Vfs;
use crate::{OpenError, Opened, access, store};

/// More elections than the lost nodes have held without this one. Clients know locks and leaders by their terms.
const TERM_LEAP: u64 = 1 << 20;

/// Reason why a node cannot go on alone.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// *Nothing was changed.*
    #[error(transparent)]
    Open(#[from] OpenError),
    /// *Nothing was changed.*
    #[error("it does not belong to a member of a cluster; nothing was changed")]
    NoMember,
    /// *Nothing was changed.*
    #[error("{0}; nothing was changed. Recover another node, or use 'kv-node salvage'")]
    Damaged(StorageDamage),
    /// *Nothing was changed.*
    #[error(
        "it has no complete replica of {}; nothing was changed. Recover another node, or use 'kv-node salvage' on \
         several",
        .0.iter().map(ToString::to_string).collect::<Vec<String>>().join(", ")
    )]
    MissingShards(Vec<ShardId>),
    /// Later changes would have old versions, and be ignored. *Nothing was changed.*
    #[error(
        "its log lacks the last change of users or roles; nothing was changed. Recover another node, or use \
         'kv-node salvage'"
    )]
    StaleAccess,
    /// *The node has left the old members, and has no quorum.*
    #[error(
        "its last writes cannot be applied, because {0}. Do not start it; use 'kv-node salvage'"
    )]
    Stalled(StorageDamage),
    /// *The node may have left the old members.*
    #[error("it cannot be written. Fix the disk, and run this command again")]
    Write(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// A data directory that can go on alone, and is not changed yet.
#[derive(Debug)]
pub struct Recovery {
    opened: Opened,
    /// The newest map that the node knows.
    map: ClusterMap,
    meta_index: LogIndex,
}

impl Recovery {
    /// Locks and examines a data directory.
    ///
    /// # Errors
    /// [`RecoverError`]. *Nothing was changed.*
    pub fn plan(vfs: Arc<dyn Vfs>) -> Result<Self, RecoverError> {
        let opened: Opened = store::open_as_is(&vfs)?.ok_or(RecoverError::NoMember)?;
        let identity: &Identity = &opened.recovered.identity;
        let record = identity.cluster.as_ref().ok_or(RecoverError::NoMember)?;
        let repair: Option<&StorageDamage> = identity.repair.as_ref().map(|it| &it.damage);
        if let Some(damage) = repair.or(opened.recovered.damage.as_ref()) {
            return Err(RecoverError::Damaged(damage.clone()));
        }
        let meta: Machine = final_meta_state(&opened);
        let stored: ClusterMap = identity.map.clone().unwrap_or_else(|| ring::initial_map(record));
        let mut map: ClusterMap =
            meta.map().filter(|map| map.version > stored.version).unwrap_or(&stored).clone();
        map.keep_addresses(&stored);
        if map.member(identity.node).is_none() {
            return Err(RecoverError::NoMember);
        }
        // A learner may be waiting for its first snapshot.
        let is_complete = |shard: &ShardId| {
            opened.recovered.groups.get(shard).is_some_and(|group| {
                let is_voter: bool = map.shards[shard.0 as usize].voters.contains(&identity.node);
                is_voter && last_index(group) > LogIndex(0) && is_trusted(identity, group)
            })
        };
        let shards = map.shards.iter().map(|entry| entry.shard);
        let is_missing = |shard: &ShardId| !is_complete(shard) || opened.engine.is_evicted(*shard);
        let missing: Vec<ShardId> = shards.filter(is_missing).collect();
        if !missing.is_empty() {
            return Err(RecoverError::MissingShards(missing));
        }
        let access = access::begin(&*vfs, identity, false).map_err(OpenError::from)?;
        if access.is_some_and(|access| access.version > meta.access_version()) {
            return Err(RecoverError::StaleAccess);
        }
        Ok(Self { opened, map, meta_index: meta.applied().index })
    }

    /// The identity of the node.
    pub fn identity(&self) -> &Identity {
        &self.opened.recovered.identity
    }

    /// The members that the recovery removes.
    pub fn lost_members(&self) -> impl Iterator<Item = &Member> {
        self.map.members.iter().filter(|member| member.id != self.identity().node)
    }

    /// Makes the node the only member. Returns the timestamp of its last write.
    ///
    /// # Errors
    /// [`RecoverError::Stalled`] or [`RecoverError::Write`].
    pub fn carry_out(self) -> Result<Timestamp, RecoverError> {
        let Self { opened: Opened { recovered, mut log, mut engine, mut identity, .. }, .. } = self;
        let map: ClusterMap = self.map.with_only(recovered.identity.node, self.meta_index);
        identity.store(&Identity { map: Some(map.clone()), ..recovered.identity })?;
        let mut writes: Vec<GroupWrite> = Vec::new();
        for entry in &map.shards {
            let (shard, group) = (entry.shard, &recovered.groups[&entry.shard]);
            engine
                .replay((shard, &group.entries), Abandon::Safely, &mut Vec::new())
                .map_err(RecoverError::Stalled)?;
            let term = Term(group.hard_state.term.0 + TERM_LEAP);
            let hard_state = Some(HardState { term, vote: None, ..group.hard_state });
            writes.push(GroupWrite { shard, hard_state, entries: Vec::new() });
        }
        log.append_from_reserve(&[Append { id: AppendId(0), writes }])?;
        log.write_idle_batch()?;
        engine.continue_alone(&map)?;
        let machines = map.shards.iter().filter_map(|entry| engine.machine(entry.shard));
        Ok(machines.map(Machine::newest).max().unwrap_or_default())
    }
}

fn last_index(group: &RecoveredGroup) -> LogIndex {
    group.entries.last().map_or(group.applied, |entry| entry.id).index
}

/// Returns false for a replica that was given up or removed, and has not been filled again.
fn is_trusted(identity: &Identity, group: &RecoveredGroup) -> bool {
    !group.is_removed && !group.hard_state.is_suspect(identity.replica_life())
}

/// The machine of the meta group at the end of its log.
fn final_meta_state(opened: &Opened) -> Machine {
    let mut machine: Machine = opened.engine.machine(ShardId::META).cloned().unwrap_or_default();
    let applied: LogIndex = machine.applied().index;
    let entries =
        opened.recovered.groups.get(&ShardId::META).into_iter().flat_map(|it| &it.entries);
    for entry in entries.filter(|entry| entry.id.index > applied) {
        let Ok(_) = machine.apply(&NoRows, entry);
    }
    machine
}

/// The rows of the meta group.
struct NoRows;

impl ReadView for NoRows {
    type Error = std::convert::Infallible;

    fn newest(&self, _: &Key, _: Timestamp) -> Result<Option<Newest>, Self::Error> {
        Ok(None)
    }

    fn page(&self, _: &KeyRange, _: Timestamp, _: PageLimit) -> Result<StoredPage, Self::Error> {
        Ok(StoredPage::default())
    }
}

impl From<IdentityError> for RecoverError {
    fn from(error: IdentityError) -> Self {
        Self::Write(error.into())
    }
}

impl From<LogError> for RecoverError {
    fn from(error: LogError) -> Self {
        Self::Write(error.into())
    }
}

impl From<TreeError> for RecoverError {
    fn from(error: TreeError) -> Self {
        Self::Write(error.into())
    }
}
