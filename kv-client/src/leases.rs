//! Leases, distributed locks and leader election.
//!
//! A [`Lease`] has a TTL, and the client renews it in the background. If your process dies, the lease expires, and the
//! cluster releases its locks and deletes its keys.
//!
//! # Take a lock
//!
//! A paused process can lose its lock without noticing, and then overwrite the work of the next holder. To prevent
//! that, write through [`Client::with_guard`], or call [`Transaction::guard`], with the lock's fencing token:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! let lease = client.lease(Duration::from_secs(10)).await?;
//! let lock = lease.lock("billing").await?;
//! let fenced = client.with_guard(client.qualified("billing"), lock.token());
//! fenced.put("bill/7", "sent").await?;
//! lock.release().await?;
//! # Ok(())
//! # }
//! ```
//!
//! **Locks belong to leases, not to tasks.** Give each task that competes for a lock its own lease.
//!
//! # Elect a leader
//!
//! An election is a lock whose holder publishes a value. Others read it with [`Client::next_holder`].
//!
//! ```no_run
//! # use std::time::Duration;
//! # async fn serve() {}
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! let lease = client.lease(Duration::from_secs(10)).await?;
//! let leadership = lease.campaign("primary", "10.0.0.1:80").await?;
//! tokio::select! {
//!     () = leadership.lost() => println!("no longer the leader"),
//!     () = serve() => leadership.release().await?,
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Register a service
//!
//! ```no_run
//! # use std::time::Duration;
//! # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
//! let lease = client.lease(Duration::from_secs(10)).await?;
//! lease.put("worker/1", "10.0.0.1:80").await?;
//! lease.lost().await; // The key exists for as long as you keep the lease.
//! # Ok(())
//! # }
//! ```

mod claim;
pub(crate) mod guard;

use std::future::pending;
use std::sync::Arc;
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
use claim::{Claims, Share};

/// The pause after an error that may pass.
const PAUSE: Duration = Duration::from_millis(100);
/// The interval at which the holder of a lock checks that the lock's keyspace still exists.
const DROP_CHECK_PAUSE: Duration = Duration::from_millis(500);

/// The low-level operations on leases and locks, for applications that renew leases themselves.
pub type Leases = kv_watch::Leases<Client>;

/// A lease that is renewed in the background for as long as a clone of it, or one of its locks, exists.
///
/// After you drop them all, it expires within its TTL. [`Lease::revoke`] ends it at once.
#[derive(Clone, Debug)]
pub struct Lease {
    leases: Leases,
    id: LeaseId,
    /// The earliest expiry. The task that renews drops its side when the lease is lost, and ends with this side.
    kept: watch::Receiver<std::time::Instant>,
    claims: Arc<Claims>,
}

/// A distributed lock that you hold.
///
/// Dropping it releases the lock in the background. Call [`Lock::release`] before your process exits, or others have to
/// wait for the lease to expire.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    share: Share,
    place: Place,
}

/// # Leases and locks
impl Client {
    /// Returns the low-level operations on leases and locks. The first call in a cluster creates the `kv.system`
    /// keyspace.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable.
    pub async fn leases(&self) -> Result<Leases, ClientError> {
        let open =
            || async { Leases::open(self.clone()).await.map(|it| (it.system, it.shard_count)) };
        let (system, shard_count) = *self.shared.leases.get_or_try_init(open).await?;
        Ok(Leases { store: self.clone(), system, shard_count })
    }

    /// Creates a lease, and renews it in the background three times per TTL; see [`leases`](crate::leases) for
    /// examples.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or the TTL is out of range. A lease that may have been created expires by
    /// itself.
    #[doc(alias = "lock", alias = "mutex")]
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, ClientError> {
        let leases: Leases = self.leases().await?;
        // In this order, so that the conversion between the two clocks errs on the early side.
        let (origin, since): (std::time::Instant, Instant) =
            (std::time::Instant::now(), self.now());
        let id: LeaseId = leases.grant(self.draw(), ttl).await?;
        let ((keeper, kept), own) = (watch::channel(origin + ttl), leases.clone());
        Spawner::current().spawn(async move {
            let extend = |sent_at: Instant| {
                keeper.send_replace(origin + sent_at.saturating_since(since) + ttl);
            };
            race(keeper.closed(), own.keep_with(id, ttl, since, extend)).await;
        });
        Ok(Lease { leases, id, kept, claims: Arc::default() })
    }

    /// Creates a lease that you must [renew](kv_watch::Leases::renew) yourself.
    ///
    /// # Errors
    /// Those of [`Client::lease`].
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, ClientError> {
        self.leases().await?.grant(self.draw(), ttl).await
    }

    /// Waits until the holder of a lock, or leader of an election, has a token other than `known`, and returns it.
    ///
    /// Pass `None` to wait for any holder, and then that holder's token to wait for a change. Returns `None` if the
    /// lock has become free.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or the read is not permitted.
    #[doc(alias = "leader", alias = "observe")]
    pub async fn next_holder(
        &self,
        name: impl Into<Bytes>,
        known: Option<Timestamp>,
    ) -> Result<Option<Place>, ClientError> {
        self.leases().await?.next_holder(&self.qualified(name), known).await
    }

    /// Returns the wait queue of a lock: its holder, followed by the waiters in arrival order.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or the read is not permitted.
    #[doc(alias = "queue", alias = "waiters")]
    pub async fn line(&self, name: impl Into<Bytes>) -> Result<Vec<Place>, ClientError> {
        self.leases().await?.line(&self.qualified(name), self.timestamp().await?).await
    }

    /// Lists the held locks and elections of this client's keyspace, ordered by name.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable, or without read permission on the `kv.system` keyspace.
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

    /// Combines a key or lock name with this client's keyspace.
    pub fn qualified(&self, bytes: impl Into<Bytes>) -> Key {
        Key { keyspace: self.keyspace, bytes: bytes.into() }
    }
}

impl Lease {
    /// Returns the lease's ID, with which other processes of the same user can use it.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Waits until the lease has ended, or no renewal was confirmed within its TTL.
    ///
    /// That can be noticed late, as when the process is paused, so [fence](Client::with_guard) your writes.
    pub async fn lost(&self) {
        let mut kept = self.kept.clone();
        while kept.changed().await.is_ok() {}
    }

    /// Returns whether the lease is known to have ended, or [may have expired](Lease::valid_until).
    pub fn is_lost(&self) -> bool {
        // After a pause of the process, the task that renews may not have run yet.
        self.kept.has_changed().is_err() || self.valid_until() <= std::time::Instant::now()
    }

    /// Returns the earliest time at which the lease can expire, which each renewal extends. It can be revoked sooner.
    pub fn valid_until(&self) -> std::time::Instant {
        *self.kept.borrow()
    }

    /// Writes a key that is deleted when the lease ends. Returns its version.
    ///
    /// The key is *sticky*: it stays attached through updates, such as an increment or a new TTL, and gets no default
    /// TTL. Only replacing or deleting the key detaches it.
    ///
    /// # Errors
    /// [`ErrorKind::NoLease`] if the lease has ended. Nothing was changed unless [`ClientError::is_outcome_unknown`].
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Timestamp, ClientError> {
        self.leases.put(self.id, self.leases.store.qualified(key), value.into(), true).await
    }

    /// The same as [`Lease::put`].
    ///
    /// # Errors
    /// Those of [`Lease::put`].
    pub async fn put_sticky(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Timestamp, ClientError> {
        self.put(key, value).await
    }

    /// Acquires a lock, waiting for as long as it takes. Waiters get it in arrival order.
    ///
    /// Tasks that must exclude each other need a lease each. Locks are reentrant for a lease: locking again returns
    /// another handle with the same token and value, and the lock is released with the last handle.
    ///
    /// # Errors
    /// [`ErrorKind::NoLease`] if the lease is lost while waiting.
    pub async fn lock(&self, name: impl Into<Bytes>) -> Result<Lock, ClientError> {
        self.campaign(name, Bytes::new()).await
    }

    /// Acquires a lock, or returns `None` if another lease still holds it after `wait`. A free lock is always acquired,
    /// however slow the cluster is, so you can pass [`Duration::ZERO`]. During an outage, this therefore waits longer.
    ///
    /// # Errors
    /// Those of [`Lease::lock`].
    pub async fn try_lock(
        &self,
        name: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        self.try_campaign(name, Bytes::new(), wait).await
    }

    /// Like [`Lease::lock`], and publishes a value, such as an address, that [`Client::next_holder`] returns to others.
    ///
    /// # Errors
    /// Those of [`Lease::lock`].
    #[doc(alias = "elect")]
    pub async fn campaign(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Lock, ClientError> {
        let lock: Lock = self.enqueue(name.into(), value.into()).await?;
        self.insist(|| self.leases.wait_for_turn(&lock.place)).await.map(|()| lock)
    }

    /// Like [`Lease::try_lock`], and publishes a value like [`Lease::campaign`].
    ///
    /// # Errors
    /// Those of [`Lease::lock`].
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
            false => lock.release().await.map(|()| None),
        }
    }

    /// Joins the queue of a lock. The result is not held yet, but leaves the queue when it is dropped.
    async fn enqueue(&self, name: Bytes, value: Bytes) -> Result<Lock, ClientError> {
        let (lease, name): (Self, Key) = (self.clone(), self.leases.store.qualified(name));
        // A task of its own, so that a place is given up even if the caller leaves during the commit.
        let entering = runtime::spawn(async move {
            let (share, place) = Share::enter(lease, name, value).await?;
            Ok::<Lock, ClientError>(Lock { share, place })
        });
        entering.await.map_err(|_| ClientError::Closed)?
    }

    /// Ends the lease at once, which releases its locks and deletes its keys.
    ///
    /// # Errors
    /// If this fails, the lease expires within its TTL once you have dropped all its clones and locks.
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

    /// Returns when this lease no longer holds the lock.
    async fn lose(&self, place: &Place) {
        let taken = async {
            match self.insist(|| self.leases.next_holder(&place.name, Some(place.token))).await {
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
                let view = self.leases.store.keyspaces().await;
                if view.is_ok_and(|view| view.catalog.get(keyspace).is_none()) {
                    return;
                }
            }
        };
        race(self.lost(), race(taken, dropped)).await;
    }

    async fn leave(&self, Place { name, token, .. }: &Place) -> Result<(), ClientError> {
        self.insist(|| self.leases.leave(name, self.id, *token)).await.map(drop)
    }
}

impl Lock {
    /// Returns the fencing token, which is higher than those of all earlier holders.
    pub fn token(&self) -> Timestamp {
        self.place.token
    }

    /// Waits until the lock is no longer held, its keyspace is dropped, or its lease [is lost](Lease::lost).
    pub async fn lost(&self) {
        self.loss().await;
    }

    /// [`Lock::lost`] without borrowing the lock. The future keeps the lease alive.
    pub(crate) fn loss(&self) -> impl Future<Output = ()> + Send + 'static {
        let (lease, place) = (self.share.lease.clone(), self.place.clone());
        async move { lease.lose(&place).await }
    }

    /// Releases the lock, so that the next waiter gets it.
    ///
    /// # Errors
    /// During an outage this keeps trying, and fails once the lease is lost. The lock then ends with the lease.
    #[doc(alias = "unlock")]
    pub async fn release(self) -> Result<(), ClientError> {
        self.share.release().await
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

/// # Leases and locks
impl Transaction {
    /// Fences the transaction: it commits only if `token` still holds the lock `name`.
    ///
    /// # Errors
    /// [`ErrorKind::NotHolder`] if the token does not hold the lock. Any error ends the transaction.
    pub async fn guard(
        &mut self,
        name: impl Into<Bytes>,
        token: Timestamp,
    ) -> Result<(), ClientError> {
        let name: Key = self.client.qualified(name);
        let rollback = self.client.roll_back_if_cancelled(self.handle);
        let result =
            async { self.client.leases().await?.guard(self.handle, &name, token).await }.await;
        rollback.disarm();
        self.end_unless_ok(result).await
    }

    /// Attaches a key of any type to a lease, as the transaction leaves it. The key is *sticky*: it stays attached
    /// through updates and changes of its TTL, until it is replaced or deleted. A new value gets no default TTL.
    ///
    /// # Errors
    /// [`ErrorKind::NoLease`] if the lease has ended. Any error ends the transaction.
    pub async fn attach(
        &mut self,
        lease: LeaseId,
        key: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.attach_as(key.into(), Attached { lease, is_sticky: true, is_replaced: false }).await
    }

    /// Like [`Transaction::attach`], but any later write detaches the key, and the keyspace's default TTL applies.
    ///
    /// # Errors
    /// Those of [`Transaction::attach`].
    pub async fn attach_until_written(
        &mut self,
        lease: LeaseId,
        key: impl Into<Bytes>,
    ) -> Result<(), ClientError> {
        self.attach_as(key.into(), Attached { lease, is_sticky: false, is_replaced: false }).await
    }

    async fn attach_as(&mut self, key: Bytes, attached: Attached) -> Result<(), ClientError> {
        let key: Key = self.client.qualified(key);
        let rollback = self.client.roll_back_if_cancelled(self.handle);
        let result =
            async { self.client.leases().await?.attach(self.handle, attached.lease, &key).await }
                .await;
        rollback.disarm();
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
