//! A lease of release 0.4.0 is a [native lease](kv_watch::Leases) whose number is etcd's id.
//!
//! It stays one after the upgrade, because it may also own native keys, and native clients may renew it. The shard
//! [links](Op::Link) to it and tracks its etcd keys, so that writers need not lock it. [`reap_linked_leases`] deletes
//! those keys once it has ended.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::etcd::Home;
use kv_task::{Store, answer, catalog};
use kv_types::access::UserId;
use kv_types::etcd::{self, Op, Query};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::{self, LEASED, LEASES, LeaseId};
use kv_types::op::{Expect, Found, Key, KeyRange, PageLimit, Value, WriteOp, WriteResult};
use kv_types::{planted, revision};
use kv_watch::Leases;

use crate::mutants::Mutant;
use crate::session::{Etcd, Session};
use crate::status::{Result, Status};

/// The longest TTL of a native lease.
const TTL_MS_MAX: u64 = 365 * 86_400_000;
/// The time between two searches for links whose leases have ended.
const REAP_INTERVAL: Duration = Duration::from_secs(1);

/// Deletes the etcd keys whose native lease has ended or never existed, as after a restore by release 0.4.0.
/// It also completes the restores and migrations of that release.
/// `keyspace` tells the id of the etcd keyspace, if there is one. The store needs all permissions.
pub async fn reap_linked_leases<S: Store + 'static>(
    leases: &Leases<S>,
    keyspace: impl Fn() -> Option<KeyspaceId>,
) -> Infallible {
    loop {
        leases.store.sleep(REAP_INTERVAL).await;
        if let Some(keyspace) = keyspace().filter(|_| !planted!(Mutant::EtcdLinkOutlivesLease)) {
            // The next round retries.
            _ = reap(leases, Home { keyspace, shard_count: leases.shard_count }).await;
        }
    }
}

async fn reap<S: Store>(Leases { store, system, .. }: &Leases<S>, home: Home) -> Result {
    let Some(status) = home.status(store).await?.filter(|status| status.is_ready) else {
        return Ok(());
    };
    if status.is_counted {
        // `kv restore` and `kv migrate` of 0.4.0 end with a compaction at the clock's revision, which they record here.
        let key = Key { keyspace: *system, bytes: revision::compaction_key(home.keyspace) };
        let marker: Option<Found> = answer::found(store.call(Call::Get { key }).await?);
        let compacted = marker
            .filter(|it| !kv_task::etcd::is_counted(it))
            .as_ref()
            .map(kv_task::etcd::compacted_in);
        if let Some(first) = compacted.filter(|compacted| *compacted > status.revision) {
            home.activate(store, *system, first).await?;
        }
    }
    if status.linked_count == 0 {
        return Ok(());
    }
    // In this order, because a native lease exists before anything links to it.
    let all: Vec<(i64, bool)> = home.list(store, Timestamp::MAX, Query::Leases).await?;
    let living: BTreeSet<i64> =
        native_ids(store, KeyRange::prefix(LEASES).within(*system), |_| true).await?;
    for (id, _) in all.into_iter().filter(|(id, is_linked)| *is_linked && !living.contains(id)) {
        home.write(store, UserId::ANONYMOUS, Op::Unlink(id)).await?.map_err(Status::of_failure)?;
    }
    Ok(())
}

/// The ids of the leases that have a row in a range which passes the filter.
async fn native_ids<S: Store>(
    store: &S,
    range: KeyRange,
    filter: impl Fn(&Bytes) -> bool,
) -> Result<BTreeSet<i64>> {
    let at: Timestamp = catalog::timestamp(store).await?;
    let (mut ids, mut rest): (BTreeSet<i64>, Option<KeyRange>) = (BTreeSet::new(), Some(range));
    while let Some(range) = rest {
        let page = answer::page(
            store.call(Call::ScanAt { range: range.clone(), at, limit: PageLimit::MAX }).await?,
        );
        let found = page
            .rows
            .iter()
            .map(|row| &row.key.bytes)
            .filter(|row| filter(row))
            .filter_map(|row| LeaseId::of(row));
        ids.extend(found.map(|(id, _)| id.number.cast_signed()));
        rest = page.next.map(|start| KeyRange { start, ..range });
    }
    Ok(ids)
}

impl<S: Store + 'static> Etcd<S> {
    pub(crate) fn native_leases(&self, store: &S) -> Leases<S> {
        Leases { store: store.clone(), system: self.system, shard_count: self.home.shard_count }
    }

    async fn read_native(&self, store: &S, lease: LeaseId) -> Result<Option<Found>> {
        Ok(answer::found(store.call(Call::Get { key: self.system_key(lease.key()) }).await?))
    }

    /// The native leases of all users that have this id.
    pub(crate) async fn namesakes(&self, id: i64) -> Result<Vec<LeaseId>> {
        let mut found: Vec<LeaseId> = Vec::new();
        for &user in answer::access(self.store.call(Call::Access).await?).access.users.keys() {
            let lease = LeaseId { user, number: id.cast_unsigned() };
            found.extend(self.read_native(&self.store, lease).await?.map(|_| lease));
        }
        Ok(found)
    }
}

impl<S: Store + 'static> Session<S> {
    pub(super) fn own_lease(&self, id: i64) -> LeaseId {
        LeaseId { user: self.user, number: id.cast_unsigned() }
    }

    /// The native lease with an id, which is usually the user's own, and its value.
    async fn find_native(&self, id: i64) -> Result<Option<(LeaseId, Found)>> {
        let mut lease: LeaseId = self.own_lease(id);
        let mut found: Option<Found> = self.etcd.read_native(&self.etcd.store, lease).await?;
        if found.is_none()
            && let Some(other) = self.etcd.namesakes(id).await?.pop()
        {
            lease = other;
            found = self.etcd.read_native(&self.etcd.store, lease).await?;
        }
        Ok(found.map(|found| (lease, found)))
    }

    /// The same if the user may use it, which only its owner and administrators may.
    async fn usable_native(&self, id: i64) -> Result<Option<LeaseId>> {
        let Some((lease, _)) = self.find_native(id).await? else { return Ok(None) };
        if lease.user != self.user {
            self.etcd.read_native(&self.store, lease).await?;
        }
        Ok(Some(lease))
    }

    /// Lets the shard attach keys to the native lease with this id. Returns false if there is none.
    pub(crate) async fn link_native_lease(&self, id: i64) -> Result<bool> {
        let Some(lease) = self.usable_native(id).await? else { return Ok(false) };
        Ok(self.etcd.home.write(&self.etcd.store, lease.user, Op::Link(id)).await?.is_ok())
    }

    /// Returns the revision, or none if the id is taken.
    pub(crate) async fn grant_native(
        &self,
        id: i64,
        ttl_ms: u64,
        is_chosen: bool,
    ) -> Result<Option<i64>> {
        if ttl_ms > TTL_MS_MAX {
            return Err(Status::TTL_TOO_LARGE);
        }
        let (key, value) =
            (self.etcd.system_key(self.own_lease(id).key()), Value::string(ttl_ms.to_string()));
        let create = Call::Write(WriteOp::Cas { key, expect: Expect::Absent, value });
        let Answer::Written(WriteResult::Cas { applied: true, version: Some(at) }) =
            self.store.call(create).await?
        else {
            return Ok(None);
        };
        // Lock keys are named after the id alone. Checking after the write lets no two users both succeed.
        if is_chosen && self.etcd.namesakes(id).await.or(Err(Status::TIMED_OUT))?.len() > 1 {
            self.etcd
                .native_leases(&self.store)
                .revoke(self.own_lease(id))
                .await
                .or(Err(Status::TIMED_OUT))?;
            return Ok(None);
        }
        Ok(Some(revision::of(at)))
    }

    /// Creates or replaces a native lease.
    pub(crate) async fn import_native(&self, id: i64, ttl_ms: u64) -> Result {
        let key: Key = self.etcd.system_key(self.own_lease(id).key());
        let value = Value::string(ttl_ms.min(TTL_MS_MAX).to_string());
        self.store.call(Call::Write(WriteOp::Put { key, value })).await?;
        Ok(())
    }

    /// Returns the revision by which its keys are gone.
    pub(crate) async fn revoke_native(&self, id: i64) -> Result<i64> {
        let lease: LeaseId = self.usable_native(id).await?.ok_or(Status::LEASE_NOT_FOUND)?;
        let is_linked: bool = !self.etcd.is_legacy();
        if is_linked {
            // The shard knows all its etcd keys, and deletes them in one revision.
            self.etcd
                .home
                .write(&self.etcd.store, self.user, Op::Unlink(id))
                .await?
                .map_err(Status::of_failure)?;
        }
        let revoked = self
            .etcd
            .native_leases(&self.store)
            .revoke_with_version(lease)
            .await
            .map_err(Status::from);
        match is_linked {
            true => revoked.and(self.etcd.current().await).or(Err(Status::TIMED_OUT)),
            false => revoked?.map(revision::of).ok_or(Status::LEASE_NOT_FOUND),
        }
    }

    /// Returns the TTL, which is zero if there is no such lease.
    pub(crate) async fn renew_native(&self, id: i64) -> Result<Duration> {
        let Some(lease) = self.usable_native(id).await? else { return Ok(Duration::ZERO) };
        match self.etcd.native_leases(&self.store).renew(lease).await.map_err(Status::from) {
            Err(status) if status == Status::LEASE_NOT_FOUND => Ok(Duration::ZERO),
            result => result,
        }
    }

    /// The remaining and the granted TTL.
    pub(crate) async fn native_ttl(&self, id: i64) -> Result<Option<[Duration; 2]>> {
        let Some((_, Found { version, value: Value::String(value) })) =
            self.find_native(id).await?
        else {
            return Ok(None);
        };
        let (store, granted): (&S, Duration) = (&self.etcd.store, kv_watch::ttl_of(&value));
        let (now, time) = (catalog::timestamp(store).await?, catalog::time(store).await?);
        Ok(Some([kv_watch::running_time_left(version, granted, now, &time), granted]))
    }

    /// The stored etcd keys of a native lease.
    pub(crate) async fn native_keys(&self, id: i64) -> Result<Vec<Bytes>> {
        let Some((lease, _)) = self.find_native(id).await? else { return Ok(Vec::new()) };
        let keys: Vec<Key> = match self
            .etcd
            .native_leases(&self.etcd.store)
            .inspect(lease)
            .await
            .map_err(Status::from)
        {
            Err(status) if status == Status::LEASE_NOT_FOUND => Vec::new(),
            result => result?.keys,
        };
        let own = keys
            .into_iter()
            .filter(|key| key.keyspace == self.etcd.home.keyspace && etcd::is_key(&key.bytes));
        Ok(own.map(|key| key.bytes).collect())
    }

    /// The ids of the user's native leases that release 0.4.0 may have granted. A cleanup that revokes all listed
    /// leases must not end native locks.
    pub(crate) async fn own_native_ids(&self) -> Result<BTreeSet<i64>> {
        if self.etcd.counts_writes() {
            return Ok(BTreeSet::new());
        }
        let own = |prefix: &str| {
            KeyRange::prefix(format!("{prefix}{{{}-", self.user.0)).within(self.etcd.system)
        };
        let is_native = |row: &Bytes| {
            lease::named_by(row).is_some_and(|key| key.keyspace != self.etcd.home.keyspace)
        };
        let all: BTreeSet<i64> = native_ids(&self.etcd.store, own(LEASES), |_| true).await?;
        Ok(&all - &native_ids(&self.etcd.store, own(LEASED), is_native).await?)
    }
}
