//! The state that all requests of a port share, and that of one request.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_router::Call;
use kv_task::etcd::{self, Home};
use kv_task::{Store, answer, catalog};
use kv_types::access::{Right, UserId};
use kv_types::cluster::ClusterMap;
use kv_types::etcd::{Applied, Failure, Op, key_range};
use kv_types::feed::Feed;
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{Catalog, Keyspace, KeyspaceChange, Setting};
use kv_types::op::KeyRange;
use kv_types::revision::{self, KEYSPACE};
use kv_watch::Leases;

use crate::conversion::convert_leases;
use crate::events::PAUSE;
use crate::memory::{Memory, Reservation};
use crate::messages::ResponseHeader;
use crate::range::Counts;
use crate::span::Span;
use crate::status::{Code, Result, Status};
use crate::validate::Limits;

/// The Raft term that we report. It is constant because Patroni avoids a node whose term is lower than another's.
pub(crate) const TERM: u64 = 1;

/// For how long opening waits for the shard to index the keys that are older than its history.
const INDEXING_WAIT: Duration = Duration::from_secs(3);

/// Checks a user's current permissions on stored keys.
///
/// The shards check each call too. That is not enough: a transaction reads its results after it has committed, and
/// watches get their events from a shared reader.
pub type Permissions = Arc<dyn Fn(Right, &KeyRange) -> Result + Send + Sync>;

/// The etcd keyspace of a cluster. It must be opened again after [`Status::RESET`].
pub struct Etcd<S> {
    /// A store with all permissions.
    pub(crate) store: S,
    pub(crate) home: Home,
    pub(crate) system: KeyspaceId,
    /// The revision from which on the shard has the history.
    pub(crate) history_from: i64,
    /// The leases that were still [linked](Op::Link) when it was opened.
    pub(crate) linked: BTreeSet<i64>,
    pub(crate) memory: Memory,
    pub(crate) limits: Limits,
    pub(crate) counts: Mutex<Counts>,
    header: ResponseHeader,
    last_lease_id: AtomicU64,
}

/// One request or stream of a user.
pub struct Session<S> {
    pub(crate) etcd: Arc<Etcd<S>>,
    /// A store that acts as the user.
    pub(crate) store: S,
    pub(crate) user: UserId,
    permissions: Permissions,
    /// The memory of the responses so far.
    pub(crate) reserved: Reservation,
}

impl<S: Store + 'static> Etcd<S> {
    /// Finds the keyspace, and creates it if necessary. `store` needs all permissions.
    pub async fn open(store: S, member_id: u64, memory: Memory) -> Result<Arc<Self>> {
        Self::open_with(store, member_id, memory, Limits::default()).await
    }

    /// The same with other limits than etcd's defaults.
    pub async fn open_with(
        store: S,
        member_id: u64,
        memory: Memory,
        limits: Limits,
    ) -> Result<Arc<Self>> {
        let leases: Leases<S> = Leases::open(store.clone()).await?;
        let system: KeyspaceId = leases.system;
        let keyspace: KeyspaceId = open_keyspace(&store, system).await?;
        let map: ClusterMap = answer::map(store.call(Call::Map).await?).map;
        let started: i64 = revision::of(catalog::timestamp(&store).await?);
        let mut etcd = Self::new(store, [keyspace, system], &map, member_id, memory, limits);
        // Like etcd's, lease ids consist of the member, the time at which it has started, and a counter.
        etcd.last_lease_id = AtomicU64::new(member_id << 53 | started.cast_unsigned());
        etcd.history_from = activate(&etcd.store, etcd.home, system).await?;
        etcd.linked = convert_leases(&leases, etcd.home).await?;
        Ok(Arc::new(etcd))
    }

    pub(crate) fn new(
        store: S,
        [keyspace, system]: [KeyspaceId; 2],
        map: &ClusterMap,
        member_id: u64,
        memory: Memory,
        limits: Limits,
    ) -> Self {
        let (cluster_id, shard_count): (u64, u32) = (map.cluster.0 as u64, map.shard_count());
        Self {
            store,
            home: Home { keyspace, shard_count },
            system,
            history_from: 0,
            linked: BTreeSet::new(),
            memory,
            limits,
            counts: Mutex::default(),
            header: ResponseHeader { cluster_id, member_id, revision: 0, raft_term: TERM },
            last_lease_id: AtomicU64::default(),
        }
    }

    /// Begins a request. `store` acts as `user`, who owns the leases that it grants.
    pub fn session(
        self: &Arc<Self>,
        store: S,
        user: UserId,
        permissions: Permissions,
    ) -> Session<S> {
        Session {
            etcd: Arc::clone(self),
            store,
            user,
            permissions,
            reserved: self.memory.reserve(),
        }
    }

    pub(crate) fn new_lease_id(&self) -> i64 {
        self.last_lease_id.fetch_add(1, Ordering::Relaxed).cast_signed() & i64::MAX
    }

    pub(crate) fn header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, ..self.header })
    }

    /// The current revision, and the oldest one that may be read.
    pub(crate) async fn revisions(&self) -> Result<(i64, i64)> {
        let status =
            self.home.status(&self.store).await?.filter(|it| it.is_ready).ok_or(Status::RESET)?;
        Ok((status.revision, status.compacted))
    }

    pub(crate) async fn current(&self) -> Result<i64> {
        Ok(self.revisions().await?.0)
    }

    /// A response header with the current revision.
    pub async fn current_header(&self) -> Result<Option<ResponseHeader>> {
        Ok(self.header(self.current().await?))
    }

    /// Returns whether revisions count writes. Otherwise they follow the clock.
    pub fn counts_writes(&self) -> bool {
        self.history_from == 0
    }

    /// Makes revisions continue from at least this one, unless they follow the clock. Earlier ones count as compacted.
    pub async fn raise_revision(&self, revision: i64) -> Result {
        let current: i64 = self.current().await?;
        if current < revision {
            // All mod revisions change, so even a watch that waits for the next revision must be cancelled.
            self.home.activate(&self.store, self.system, revision.max(current + 2)).await?;
        }
        Ok(())
    }
}

/// Has the shard keep the history of the keyspace. Returns the revision at which that begins.
async fn activate<S: Store>(store: &S, home: Home, system: KeyspaceId) -> Result<i64> {
    let deadline = store.now() + INDEXING_WAIT;
    loop {
        let status = home.activate(store, system, 0).await?;
        if status.is_ready {
            return Ok(status.history_from);
        } else if store.now() >= deadline {
            return Err(Status::INDEXING);
        }
        store.sleep(PAUSE).await;
    }
}

async fn open_keyspace<S: Store>(store: &S, system: KeyspaceId) -> Result<KeyspaceId> {
    let was_used: bool = !etcd::markers(store, system).await?.is_empty();
    let mut failure: Option<Status> = None;
    loop {
        let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
        let found: Option<&Keyspace> = catalog.named(KEYSPACE).ok();
        // This is the least age of history that is compacted automatically, and the time for an undrop.
        let settings: Vec<Setting> = vec![Setting::RetentionMs(Some(Feed::default().retention_ms))];
        let change: KeyspaceChange = match found {
            Some(keyspace) if catalog.is_restoring(keyspace.id) => return Err(Status::RESTORING),
            Some(keyspace) if keyspace.setting(Setting::RetentionMs).is_some() => {
                return Ok(keyspace.id);
            }
            Some(_) => KeyspaceChange::Alter(KEYSPACE.into(), settings),
            // Kubernetes would take a new, empty one to mean that all its objects are gone.
            None if was_used => return Err(Status::DROPPED),
            None => KeyspaceChange::Create(KEYSPACE.into(), settings),
        };
        // One failure is expected if another node is doing the same.
        if let Err(error) = answer::done(store.call(Call::ChangeKeyspace(change)).await?).result {
            let status = Status::new(
                Code::PRECONDITION,
                format!("cannot set up the keyspace '{KEYSPACE}': {error}"),
            );
            failure.replace(status).map_or(Ok(()), Err)?;
        }
    }
}

impl<S: Store + 'static> Session<S> {
    /// Another request of the same user, with its own memory reservation.
    #[must_use]
    pub fn fork(&self) -> Self {
        self.etcd.session(self.store.clone(), self.user, Arc::clone(&self.permissions))
    }

    pub(crate) fn authorize(&self, right: Right, span: &Span) -> Result {
        (self.permissions)(right, &key_range(self.etcd.home.keyspace, &span.stored()))
    }

    /// Has the shard run an operation.
    pub(crate) async fn submit(&self, op: Op) -> Result<std::result::Result<Applied, Failure>> {
        Ok(self.etcd.home.write(&self.store, self.user, op).await?)
    }
}
