//! Leases that own keys, fair locks, elections, and guarded writes. The guide has examples.

pub(crate) mod guard;

use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kv_router::TxnOp;
use kv_task::{Handle as _, Store as _, StoreError as _, race};
use kv_types::id::Timestamp;
use kv_types::op::Key;
use kv_types::time::Instant;
use kv_types::values::ErrorKind;
use tokio::sync::watch;

pub use kv_types::lease::LeaseId;
pub use kv_watch::{LEASE_KEYS_MAX, LeaseInfo, LeaseSummary, LockSummary, Place};

use crate::runtime::{self, Spawner};
use crate::{Client, ClientError, Transaction};

/// The pause after an error that may pass.
const PAUSE: Duration = Duration::from_millis(100);
/// The interval at which the holder of a lock checks that the lock's keyspace still exists.
const DROP_CHECK_PAUSE: Duration = Duration::from_millis(500);

/// The single steps of leases and locks, for a program that renews by itself.
pub type Leases = kv_watch::Leases<Client>;

/// A lease that is renewed in the background, as long as a clone or one of its locks exists. Without renewals it ends
/// after its lifetime.
#[derive(Clone, Debug)]
pub struct Lease {
    leases: Leases,
    id: LeaseId,
    /// The earliest expiry. The task that renews drops its side when the lease is lost, and ends with this side.
    kept: watch::Receiver<std::time::Instant>,
}

/// A lock that is held. If it is dropped, it is released in the background.
#[derive(Debug)]
pub struct Lock {
    lease: Lease,
    place: Place,
    /// None once it is released.
    runtime: Option<Spawner>,
}

impl Client {
    /// The single steps of leases and locks. The first call in a cluster prepares it for them.
    ///
    /// # Errors
    /// [`ClientError`], also below level 2. *No key was changed.*
    pub async fn leases(&self) -> Result<Leases, ClientError> {
        let open =
            || async { Leases::open(self.clone()).await.map(|it| (it.system, it.shard_count)) };
        let (system, shard_count) = *self.shared.leases.get_or_try_init(open).await?;
        Ok(Leases { store: self.clone(), system, shard_count })
    }

    /// Makes a lease, and renews it three times in each lifetime.
    ///
    /// # Errors
    /// [`ClientError`]. A lease that may have been made ends by itself.
    pub async fn lease(&self, lifetime: Duration) -> Result<Lease, ClientError> {
        let leases: Leases = self.leases().await?;
        // In this order, so that the conversion between the two clocks errs on the early side.
        let (origin, since): (std::time::Instant, Instant) =
            (std::time::Instant::now(), self.now());
        let id: LeaseId = leases.grant(self.draw(), lifetime).await?;
        let ((keeper, kept), own) = (watch::channel(origin + lifetime), leases.clone());
        Spawner::current().spawn(async move {
            let extend = |sent_at: Instant| {
                keeper.send_replace(origin + sent_at.saturating_since(since) + lifetime);
            };
            race(keeper.closed(), own.keep_with(id, lifetime, since, extend)).await;
        });
        Ok(Lease { leases, id, kept })
    }

    /// Makes a lease that the caller must [renew](kv_watch::Leases::renew).
    ///
    /// # Errors
    /// As [`Client::lease`].
    pub async fn grant_lease(&self, lifetime: Duration) -> Result<LeaseId, ClientError> {
        self.leases().await?.grant(self.draw(), lifetime).await
    }

    /// The holder of a lock, which is the leader of that election, as soon as its token differs from `known`. So with
    /// none the call waits until there is one.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn next_holder(
        &self,
        name: impl Into<Bytes>,
        known: Option<Timestamp>,
    ) -> Result<Option<Place>, ClientError> {
        self.leases().await?.next_holder(&self.qualified(name), known).await
    }

    /// The holder of a lock and its waiters, in their order.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn line(&self, name: impl Into<Bytes>) -> Result<Vec<Place>, ClientError> {
        self.leases().await?.line(&self.qualified(name), self.timestamp().await?).await
    }

    /// The held locks and elections of this client's keyspace, ordered by name.
    ///
    /// # Errors
    /// [`ClientError`], also without read access to `kv.system`. *Nothing was changed.*
    pub async fn locks(&self) -> Result<Vec<LockSummary>, ClientError> {
        self.leases().await?.locks(self.keyspace).await
    }

    /// Deletes the keys of an undropped keyspace whose leases ended while it was dropped.
    pub(crate) async fn delete_keys_of_ended_leases(
        &self,
        keyspace: &str,
    ) -> Result<(), ClientError> {
        let catalog = self.keyspaces().await?.catalog;
        // A cluster that has never had a lease must not be set up for them here.
        let Ok(system) = catalog.named(kv_types::lease::KEYSPACE) else { return Ok(()) };
        let shard_count: u32 = self.map().await?.map.shard_count();
        let leases = Leases { store: self.clone(), system: system.id, shard_count };
        leases.finish_undrop(catalog.named(keyspace)?.id).await
    }

    /// A key, or the name of a lock, in this client's keyspace.
    pub fn qualified(&self, bytes: impl Into<Bytes>) -> Key {
        Key { keyspace: self.keyspace, bytes: bytes.into() }
    }
}

impl Lease {
    /// The name by which other programs of the same user can use it.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Returns when the lease has ended, or when no renewal was answered within its lifetime. This may come late, as
    /// when the process is paused; only a [guard](Transaction::guard) is safe.
    pub async fn lost(&self) {
        let mut kept = self.kept.clone();
        while kept.changed().await.is_ok() {}
    }

    /// The earliest time at which the lease can expire, which each renewal moves forward. It can be revoked sooner.
    pub fn valid_until(&self) -> std::time::Instant {
        *self.kept.borrow()
    }

    /// Sets a key that ends with the lease, unless it is written again before. Returns its version.
    ///
    /// # Errors
    /// [`ClientError`], with [`ErrorKind::NoLease`] if the lease has ended; see [`ClientError::is_outcome_unknown`].
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Timestamp, ClientError> {
        self.leases.put(self.id, self.leases.store.qualified(key), value.into()).await
    }

    /// Sets a key that ends with the lease and stays attached to it through updates, such as an increment or a new TTL.
    /// Only replacing or deleting the key detaches it. Returns its version.
    ///
    /// # Errors
    /// As [`Lease::put`], and if the cluster is below format version 4.
    pub async fn put_sticky(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Timestamp, ClientError> {
        self.leases.put_sticky(self.id, self.leases.store.qualified(key), value.into()).await
    }

    /// Waits for a lock, however long that takes. Those who came first get it first. A lease has one place at each
    /// lock, so tasks that are to exclude each other need a lease each.
    ///
    /// # Errors
    /// [`ClientError`], with [`ErrorKind::NoLease`] if the lease is lost meanwhile. The lock is not held.
    pub async fn lock(&self, name: impl Into<Bytes>) -> Result<Lock, ClientError> {
        self.campaign(name, Bytes::new()).await
    }

    /// The same with a value, such as an address, that [`Client::next_holder`] shows while this one leads.
    ///
    /// # Errors
    /// As [`Lease::lock`].
    pub async fn campaign(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Lock, ClientError> {
        let lock: Lock = self.enqueue(name.into(), value.into()).await?;
        self.insist(|| self.leases.wait_for_turn(&lock.place)).await.map(|()| lock)
    }

    /// Like [`Lease::campaign`], but returns none if another lease still holds the lock after `wait`. A free lock is
    /// always acquired, however slow the cluster is, so a wait of zero is a try-lock.
    ///
    /// # Errors
    /// As [`Lease::lock`].
    pub async fn try_campaign(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        let timer = runtime::sleep(wait);
        let lock: Lock = self.enqueue(name.into(), value.into()).await?;
        let turn =
            async { self.insist(|| self.leases.wait_for_turn(&lock.place)).await.map(|()| true) };
        let last_check = async {
            timer.await;
            let queue: Vec<Place> =
                self.insist(|| self.leases.store.line(lock.place.name.bytes.clone())).await?;
            Ok(queue.first() == Some(&lock.place))
        };
        match race(turn, last_check).await? {
            true => Ok(Some(lock)),
            // Not in the background, where it could release the place that the caller's next attempt has reused.
            false => lock.release().await.map(|()| None),
        }
    }

    /// Joins the queue of a lock. The result is not held yet, but leaves the queue when it is dropped.
    async fn enqueue(&self, name: Bytes, value: Bytes) -> Result<Lock, ClientError> {
        let (lease, name): (Self, Key) = (self.clone(), self.leases.store.qualified(name));
        // A task of its own, so that a place is given up even if the caller leaves during the commit.
        let entering = runtime::spawn(async move {
            let place: Place =
                lease.insist(|| lease.leases.enter(&name, lease.id, value.clone())).await?;
            Ok::<Lock, ClientError>(Lock { lease, place, runtime: Some(Spawner::current()) })
        });
        entering.await.map_err(|_| ClientError::Closed)?
    }

    /// Ends the lease at once, with its keys and locks.
    ///
    /// # Errors
    /// [`ClientError`]. The lease then ends after its lifetime, once all its clones are dropped.
    pub async fn revoke(self) -> Result<(), ClientError> {
        self.leases.revoke(self.id).await.map(drop)
    }

    /// Repeats a step through outages, until the lease is lost.
    async fn insist<T, F>(&self, step: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let attempts = async {
            loop {
                match step().await {
                    Err(error) if error.may_pass() => runtime::sleep(PAUSE).await,
                    result => return result,
                }
            }
        };
        let lost = async {
            self.lost().await;
            Err(ErrorKind::NoLease
                .because(format!("lease {} was lost; create a new lease", self.id))
                .into())
        };
        race(lost, attempts).await
    }

    async fn leave(&self, Place { name, token, .. }: &Place) -> Result<(), ClientError> {
        self.insist(|| self.leases.leave(name, self.id, *token)).await.map(drop)
    }
}

impl Lock {
    /// The fencing token, which is higher than those of all earlier holders.
    pub fn token(&self) -> Timestamp {
        self.place.token
    }

    /// Returns when the lock is no longer held, its keyspace is dropped, or its lease [is lost](Lease::lost).
    pub async fn lost(&self) {
        let Self { lease, place, .. } = self;
        let taken = async {
            match lease.insist(|| lease.leases.next_holder(&place.name, Some(place.token))).await {
                Ok(_) => {}
                // A user who may no longer read the lock holds it as long as the lease lasts.
                Err(_) => pending().await,
            }
        };
        // A new keyspace of the same name has locks of its own, which others could take at once.
        let dropped = async {
            let keyspace = place.name.keyspace;
            if keyspace == kv_types::id::KeyspaceId::DEFAULT {
                return pending().await;
            }
            loop {
                runtime::sleep(DROP_CHECK_PAUSE).await;
                let view = lease.leases.store.keyspaces().await;
                if view.is_ok_and(|view| view.catalog.get(keyspace).is_none()) {
                    return;
                }
            }
        };
        race(lease.lost(), race(taken, dropped)).await;
    }

    /// Hands the lock to the next one.
    ///
    /// # Errors
    /// [`ClientError`], also if the lease is lost. The lock then ends with the lease.
    pub async fn release(mut self) -> Result<(), ClientError> {
        let result: Result<(), ClientError> = self.lease.leave(&self.place).await;
        self.runtime = None;
        result
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        let (lease, place): (Lease, Place) = (self.lease.clone(), self.place.clone());
        runtime.spawn(async move { _ = lease.leave(&place).await });
    }
}

/// How a transaction attaches a key to a lease.
#[derive(Debug)]
pub(crate) struct Attached {
    lease: LeaseId,
    is_sticky: bool,
    /// True after a plain put, which gives the key a new version and removes any older mark.
    pub(crate) is_replaced: bool,
}

impl Transaction {
    /// Lets the transaction commit only while `token` holds the lock `name`.
    ///
    /// # Errors
    /// [`ClientError`], with [`ErrorKind::NotHolder`] if it does not. The transaction has ended.
    pub async fn guard(
        &mut self,
        name: impl Into<Bytes>,
        token: Timestamp,
    ) -> Result<(), ClientError> {
        let name: Key = self.client.qualified(name);
        let result =
            async { self.client.leases().await?.guard(self.handle, &name, token).await }.await;
        self.end_unless_ok(result).await
    }

    /// Attaches a key of any type to a lease until the key is next written. The transaction must also write the key.
    /// See [`Transaction::attach_sticky`] for a key that you update.
    ///
    /// # Errors
    /// [`ClientError`], with [`ErrorKind::NoLease`] if the lease has ended. The transaction has ended.
    pub async fn attach(
        &mut self,
        lease: LeaseId,
        key: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.attach_as(key.into(), Attached { lease, is_sticky: false, is_replaced: false }).await
    }

    /// Attaches a key of any type to a lease, as the transaction leaves it. The key stays attached through updates and
    /// changes of its TTL, until it is replaced or deleted. A new value gets no default TTL.
    ///
    /// # Errors
    /// As [`Transaction::attach`]. The commit fails unless the cluster has format version 4.
    pub async fn attach_sticky(
        &mut self,
        lease: LeaseId,
        key: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.attach_as(key.into(), Attached { lease, is_sticky: true, is_replaced: false }).await
    }

    async fn attach_as(&mut self, key: Bytes, attached: Attached) -> Result<(), ClientError> {
        let key: Key = self.client.qualified(key);
        let result =
            async { self.client.leases().await?.attach(self.handle, attached.lease, &key).await }
                .await;
        self.attached.insert(key, attached);
        self.end_unless_ok(result).await
    }

    /// Marks the attached keys. This comes last, because a later put would remove the mark.
    pub(crate) async fn mark_attached(&mut self) -> Result<(), ClientError> {
        let attached = std::mem::take(&mut self.attached);
        let marking = async {
            let leases = self.client.leases().await?;
            for (key, Attached { lease, is_sticky, is_replaced }) in &attached {
                if *is_sticky || !is_replaced {
                    leases.mark(self.handle, *lease, key, *is_sticky).await?;
                }
            }
            Ok(())
        };
        let result = marking.await;
        self.end_unless_ok(result).await
    }

    /// A caller who overlooks the error must not be able to commit.
    async fn end_unless_ok(&mut self, result: Result<(), ClientError>) -> Result<(), ClientError> {
        if let Err(error) = &result {
            _ = self.call(TxnOp::Rollback).await;
            self.is_aborted.store(error.is_aborted(), Ordering::Relaxed);
        }
        result
    }
}
