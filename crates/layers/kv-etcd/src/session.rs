//! The state that all requests of a port share, and that of one request.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Store, answer, catalog};
use kv_types::access::{Right, UserId};
use kv_types::cluster::ClusterMap;
use kv_types::feed::Feed;
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::keyspace::{Keyspace, KeyspaceChange, Setting};
use kv_types::level::FormatLevel;
use kv_types::op::{Key, KeyRange, PageLimit};
use kv_types::revision::{self, KEYSPACE};
use kv_types::ring;
use kv_watch::Leases;

use crate::memory::{Memory, Reservation};
use crate::messages::ResponseHeader;
use crate::range::Counts;
use crate::span::{self, Span};
use crate::status::{Code, Result, Status};
use crate::validate::Limits;

/// The Raft term that we report. It is constant because Patroni avoids a node whose term is lower than another's.
pub(crate) const TERM: u64 = 1;

/// Checks a user's current permissions on stored keys.
///
/// The shards check each call too. That is not enough: a transaction reads its results after it has committed, and
/// watches get their events from a shared reader.
pub type Permissions = Arc<dyn Fn(Right, &KeyRange) -> Result + Send + Sync>;

/// The etcd keyspace of a cluster. It must be opened again after [`Status::RESET`].
pub struct Etcd<S> {
    /// A store with all permissions.
    pub(crate) store: S,
    pub(crate) keyspace: KeyspaceId,
    pub(crate) system: KeyspaceId,
    pub(crate) shard: ShardId,
    pub(crate) shard_count: u32,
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
    /// Finds the keyspace and its change feed, and creates them if necessary. `store` needs all permissions.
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
        check_level(&store).await?;
        let system: KeyspaceId = Leases::open(store.clone()).await?.system;
        let keyspace: KeyspaceId = open_keyspace(&store, system).await?;
        let feed: Option<Feed> = catalog::schema(&store).await?.schema.feed(keyspace);
        // Continuous backup may have been first with a feed that has only keys.
        if !feed.is_some_and(|feed| feed.has_values) {
            kv_watch::set_feed(&store, keyspace, Some(Feed::default())).await?;
        }
        let map: ClusterMap = answer::map(store.call(Call::Map).await?).map;
        let started: i64 = revision::of(catalog::timestamp(&store).await?);
        let mut etcd = Self::new(store, [keyspace, system], &map, member_id, memory, limits);
        // Like etcd's, lease ids consist of the member, the time at which it has started, and a counter.
        etcd.last_lease_id = AtomicU64::new(member_id << 53 | started.cast_unsigned());
        // A write that reached the shard before the feed would be missing from watches.
        etcd.await_feed().await?;
        etcd.compacted().await?;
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
            keyspace,
            system,
            shard: ring::shard_of(&span::stored(keyspace, b""), shard_count),
            shard_count,
            memory,
            limits,
            counts: Mutex::default(),
            header: ResponseHeader { cluster_id, member_id, revision: 0, raft_term: TERM },
            last_lease_id: AtomicU64::default(),
        }
    }

    /// Begins a request. `store` acts as `user`, who owns the leases that it names.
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

    pub(crate) fn key(&self, key: &[u8]) -> Key {
        span::stored(self.keyspace, key)
    }

    pub(crate) fn system_key(&self, bytes: Bytes) -> Key {
        Key { keyspace: self.system, bytes }
    }

    pub(crate) fn header(&self, at: Timestamp) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: revision::of(at), ..self.header })
    }

    /// A response header with the current revision.
    pub async fn current_header(&self) -> Result<Option<ResponseHeader>> {
        Ok(self.header(catalog::timestamp(&self.store).await?))
    }
}

pub(crate) async fn check_level<S: Store>(store: &S) -> Result {
    if answer::levels(store.call(Call::Levels).await?).level < FormatLevel::ETCD {
        let text: &str =
            "the etcd API needs format version 3; upgrade all nodes, then run 'kv cluster upgrade'";
        return Err(Status::new(Code::UNAVAILABLE, text));
    }
    Ok(())
}

async fn open_keyspace<S: Store>(store: &S, system: KeyspaceId) -> Result<KeyspaceId> {
    let range: KeyRange =
        KeyRange::prefix(format!("{}compacted/", revision::STATE_PREFIX)).within(system);
    let scan = Call::ScanAt { range, at: catalog::timestamp(store).await?, limit: PageLimit::MAX };
    let was_used: bool = !answer::page(store.call(scan).await?).rows.is_empty();
    let mut failure: Option<Status> = None;
    loop {
        let found: Option<Keyspace> =
            catalog::keyspaces(store).await?.catalog.named(KEYSPACE).ok().cloned();
        // Events need previous values, so old versions stay as long as the feed.
        let settings: Vec<Setting> = vec![Setting::RetentionMs(Some(Feed::default().retention_ms))];
        let change: KeyspaceChange = match found {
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
        (self.permissions)(right, &span.stored(self.etcd.keyspace))
    }
}
