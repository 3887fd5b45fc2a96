//! Reads without a quorum: serializable ranges, the status and the member list.
//!
//! A [`Replica`] is a read-only [`Store`] that answers from what one node has applied. Its "current" revision is the
//! newest one up to which that node has all writes to the etcd keys. The usual code thus returns a consistent state,
//! which may be old, with its true revision.

use std::sync::Arc;
use std::time::Duration;

use kv_router::{Answer, Call, TxnHandle};
use kv_task::etcd::Home;
use kv_task::{Store, answer, mismatch};
use kv_types::etcd::{self, Freshness};
use kv_types::id::{Address, KeyspaceId, NodeId, ShardId, Timestamp};
use kv_types::keyspace::{Catalog, Keyspaces};
use kv_types::op::{Found, Key, KeyRange, Page, PageLimit};
use kv_types::read::Inspection;
use kv_types::time::Instant;
use kv_types::txn::Age;
use kv_types::values::{Done, ErrorKind, Output, ValueError};
use kv_types::wire::MapView;
use kv_types::{codec, lease, planted, revision, ring};

use crate::memory::Memory;
use crate::messages::MemberListResponse;
use crate::mutants::Mutant;
use crate::session::Etcd;
use crate::status::{Result, Status};
use crate::validate::Limits;

/// The replicas of one node.
#[derive(Clone)]
pub struct Replica<S> {
    store: S,
    address: Address,
    catalog: Arc<Catalog>,
    view: Arc<MapView>,
    /// Where the shard's history begins; none if this node does not have it.
    history_from: Option<i64>,
}

type StoreResult<S, T> = std::result::Result<T, <S as Store>::Error>;

impl<S: Store + 'static> Replica<S> {
    /// The replicas of the node at `address`. `store` needs all permissions.
    pub async fn open(store: S, address: Address) -> Result<Self> {
        let view: MapView = answer::map(store.call(Call::MapOf(address.clone())).await?);
        let is_held = |shard: &ShardId| is_held_at(&view, *shard, &address);
        // Every shard has a copy of the catalog.
        let shard =
            (1..=view.map.shard_count()).map(ShardId).find(is_held).ok_or(Status::NO_LEADER)?;
        let inspection = Box::new(Inspection::ReplicaCatalog);
        let call = Call::InspectReplica(address.clone(), shard, Timestamp::MAX, inspection);
        let Ok(Output::Bytes(encoded)) = answer::done(store.call(call).await?).result else {
            mismatch()
        };
        let catalog: Catalog = codec::decode(&encoded).or(Err(Status::NO_LEADER))?;
        let mut replica =
            Self { store, address, catalog: catalog.into(), view: view.into(), history_from: None };
        replica.history_from = replica.find_history().await?;
        Ok(replica)
    }

    async fn find_history(&self) -> Result<Option<i64>> {
        let Ok([keyspace, _]) = self.keyspaces() else { return Ok(None) };
        let home = Home { keyspace, shard_count: self.view.map.shard_count() };
        if !is_held_at(&self.view, home.shard(), &self.address) {
            return Ok(None);
        }
        let status = home.status(self).await?;
        Ok(status.filter(|status| status.is_ready).map(|status| status.history_from))
    }

    fn keyspaces(&self) -> Result<[KeyspaceId; 2]> {
        let id = |name: &str| self.catalog.named(name).map(|it| it.id).or(Err(Status::NO_LEADER));
        Ok([id(revision::KEYSPACE)?, id(lease::KEYSPACE)?])
    }

    /// The same replicas, read with the permissions of another store.
    #[must_use]
    pub fn acting_as(&self, store: S) -> Self {
        Self { store, ..self.clone() }
    }

    /// The etcd keyspace. Unlike [`Etcd::open`], this cannot create it.
    pub fn etcd(&self, member_id: u64, memory: Memory, limits: Limits) -> Result<Arc<Etcd<Self>>> {
        let mut etcd =
            Etcd::new(self.clone(), self.keyspaces()?, &self.view.map, member_id, memory, limits);
        etcd.history_from = self.history_from.ok_or(Status::NO_LEADER)?;
        Ok(etcd.into())
    }

    /// `Cluster.MemberList`.
    pub async fn members(&self, member_id: u64) -> Result<MemberListResponse> {
        crate::members::published(self, member_id).await
    }

    /// Returns whether the cluster can serve the etcd keys. The store's deadline limits the wait.
    pub async fn has_quorum(&self) -> bool {
        let Ok(keys) = self.etcd_keys() else { return true };
        // This needs both the oracle and the leader of the key.
        let probe = async {
            let at: Timestamp = kv_task::catalog::timestamp(&self.store).await?;
            self.store.call(Call::GetAt { key: keys.start, at }).await
        };
        !probe.await.is_err_and(|error| Status::from(error).is_temporary())
    }

    fn etcd_keys(&self) -> std::result::Result<KeyRange, ValueError> {
        Ok(etcd::key_range(self.catalog.named(revision::KEYSPACE)?.id, &etcd::ALL))
    }

    async fn inspect(&self, at: Timestamp, inspection: Inspection) -> StoreResult<S, Answer> {
        let shard: ShardId = ring::shard_of(&inspection.keys().start, self.view.map.shard_count());
        self.store
            .call(Call::InspectReplica(self.address.clone(), shard, at, inspection.into()))
            .await
    }

    async fn time(&self, range: KeyRange) -> StoreResult<S, Timestamp> {
        let done: Done =
            answer::done(self.inspect(Timestamp::MAX, Inspection::ReplicaTime(range)).await?);
        done.result?;
        Ok(done.moment.unwrap_or_default().at)
    }

    async fn page(&self, range: KeyRange, at: Timestamp, limit: PageLimit) -> StoreResult<S, Page> {
        let answer: Answer = self.inspect(at, Inspection::ReplicaPage(range, limit)).await?;
        let Answer::Page(page) = answer else {
            answer::done(answer).result?;
            mismatch()
        };
        Ok(page)
    }

    async fn get(&self, key: Key) -> StoreResult<S, Option<Found>> {
        let end = Key { bytes: [&key.bytes[..], &[0]].concat().into(), ..key };
        let range = KeyRange { start: key, end: Some(end) };
        let at: Timestamp = self.time(range.clone()).await?;
        Ok(self.page(range, at, PageLimit::MAX).await?.rows.pop().map(|row| row.found))
    }
}

fn is_held_at(MapView { map, .. }: &MapView, shard: ShardId, address: &Address) -> bool {
    let is_there = |id: &NodeId| map.member(*id).is_some_and(|it| it.address == *address);
    map.entry(shard).is_some_and(|it| it.voters.iter().any(is_there))
}

fn needs_quorum() -> ValueError {
    ErrorKind::Invalid.because("this request needs a quorum")
}

impl<S: Store + 'static> Store for Replica<S> {
    type Error = S::Error;

    #[expect(clippy::wildcard_enum_match_arm, reason = "any other call needs a quorum")]
    async fn call(&self, call: Call) -> StoreResult<S, Answer> {
        Ok(match call {
            Call::Get { key } => Answer::Got(self.get(key).await?),
            Call::Inspect(_, at, inspection) => match *inspection {
                Inspection::Etcd(mut read) => {
                    read.freshness = Freshness::Local;
                    if let etcd::Query::Range { revision, .. } = &mut read.query {
                        planted!(Mutant::ReplicaPagesDiffer, *revision = 0);
                    }
                    self.inspect(at, Inspection::Etcd(read)).await?
                }
                _ => return Err(needs_quorum().into()),
            },
            Call::Keyspaces => Answer::Keyspaces(Keyspaces {
                catalog: Catalog::clone(&self.catalog),
                followed: self.catalog.version,
                usage: Default::default(),
            }),
            Call::Map => Answer::Map(MapView { map: self.view.map.clone(), leaders: Vec::new() }),
            _ => return Err(needs_quorum().into()),
        })
    }

    async fn begin(&self, _age: Age) -> StoreResult<S, TxnHandle> {
        Err(needs_quorum().into())
    }

    fn abandon(&self, _txn: TxnHandle) {}

    fn now(&self) -> Instant {
        self.store.now()
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send {
        self.store.sleep(time)
    }
}
