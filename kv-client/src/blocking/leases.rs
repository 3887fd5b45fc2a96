//! Leases, locks and fenced writes for the blocking client.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_task::race;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::{Client, Transaction, within};
use crate::leases::{self, LeaseId, LockSummary, Place};
use crate::{ClientError, Key, Timestamp};

/// Blocking version of [`leases::Lease`]. The client's thread renews it while your code is busy.
#[derive(Clone, Debug)]
pub struct Lease {
    lease: leases::Lease,
    runtime: Handle,
}

/// Blocking version of [`leases::Lock`].
///
/// Dropping it releases the lock in the background. Call [`Lock::release`] before your process exits, or others have to
/// wait for the lease to expire.
///
/// ```no_run
/// use std::time::Duration;
///
/// # fn example(client: kv_client::blocking::Client) -> Result<(), kv_client::ClientError> {
/// let lease = client.lease(Duration::from_secs(10))?;
/// let lock = lease.lock("billing")?;
/// let fenced = client.with_guard(client.qualified("billing"), lock.token());
/// fenced.put("bill/7", "sent")?;
/// lock.release()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    lock: leases::Lock,
    lease: leases::Lease,
    /// A task drops the sender when the lock is lost, and ends when this is dropped. Noticing a loss takes round
    /// trips, so it could not be left to a caller who only checks now and then.
    held: watch::Receiver<()>,
    runtime: Handle,
}

/// # Leases and locks
impl Client {
    /// Blocking version of [`crate::Client::lease`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn lease(&self, ttl: Duration) -> Result<Lease, ClientError> {
        let lease = self.runtime.block_on(self.client.lease(ttl))?;
        Ok(Lease { lease, runtime: self.runtime.clone() })
    }

    forward! {
        to client: "crate::Client";
        fn next_holder(self: &Self, name: impl Into<Bytes>, known: Option<Timestamp>)
            -> Result<Option<Place>, ClientError>;
        fn line(self: &Self, name: impl Into<Bytes>) -> Result<Vec<Place>, ClientError>;
        fn locks(self: &Self) -> Result<Vec<LockSummary>, ClientError>;
    }

    /// See [`crate::Client::with_guard`].
    #[must_use]
    pub fn with_guard(&self, lock: Key, token: Timestamp) -> Self {
        Self { client: self.client.with_guard(lock, token), runtime: self.runtime.clone() }
    }

    /// See [`crate::Client::qualified`].
    pub fn qualified(&self, bytes: impl Into<Bytes>) -> Key {
        self.client.qualified(bytes)
    }
}

impl Lease {
    /// Blocking version of [`leases::Lease::lock`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn lock(&self, name: impl Into<Bytes>) -> Result<Lock, ClientError> {
        self.campaign(name, Bytes::new())
    }

    /// Blocking version of [`leases::Lease::try_lock`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn try_lock(
        &self,
        name: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        self.try_campaign(name, Bytes::new(), wait)
    }

    /// Blocking version of [`leases::Lease::campaign`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn campaign(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Lock, ClientError> {
        let lock = self.runtime.block_on(self.lease.campaign(name, value))?;
        Ok(self.monitor(lock))
    }

    /// Blocking version of [`leases::Lease::try_campaign`].
    ///
    /// # Errors
    /// The same as for the async method.
    pub fn try_campaign(
        &self,
        name: impl Into<Bytes>,
        value: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        let lock = self.runtime.block_on(self.lease.try_campaign(name, value, wait))?;
        Ok(lock.map(|lock| self.monitor(lock)))
    }

    forward! {
        to lease: "leases::Lease";
        fn put(self: &Self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Timestamp, ClientError>;
        fn put_sticky(self: &Self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<Timestamp, ClientError>;
        fn revoke(self: Self) -> Result<(), ClientError>;
    }

    /// See [`leases::Lease::id`].
    pub fn id(&self) -> LeaseId {
        self.lease.id()
    }

    /// See [`leases::Lease::valid_until`].
    pub fn valid_until(&self) -> Instant {
        self.lease.valid_until()
    }

    /// See [`leases::Lease::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.lease.is_lost()
    }

    /// Waits up to `timeout` for the lease to be [lost](leases::Lease::lost), and returns whether it is.
    pub fn wait_until_lost(&self, timeout: Duration) -> bool {
        self.is_lost() || within(&self.runtime, timeout, self.lease.lost()).is_some()
    }

    fn monitor(&self, lock: leases::Lock) -> Lock {
        let (sender, held) = watch::channel(());
        let loss = lock.loss();
        self.runtime.spawn(async move { race(sender.closed(), loss).await });
        Lock { lock, lease: self.lease.clone(), held, runtime: self.runtime.clone() }
    }
}

impl Lock {
    /// See [`leases::Lock::token`].
    pub fn token(&self) -> Timestamp {
        self.lock.token()
    }

    /// Returns whether the lock is known to be [lost](leases::Lock::lost). That can be noticed late, so fence your
    /// writes with the [token](Lock::token).
    pub fn is_lost(&self) -> bool {
        self.held.has_changed().is_err() || self.lease.is_lost()
    }

    /// Waits up to `timeout` for the lock to be [lost](leases::Lock::lost), and returns whether it is.
    pub fn wait_until_lost(&self, timeout: Duration) -> bool {
        self.is_lost() || within(&self.runtime, timeout, self.held.clone().changed()).is_some()
    }

    forward! {
        to lock: "leases::Lock";
        fn release(self: Self) -> Result<(), ClientError>;
    }
}

/// # Leases and locks
impl Transaction {
    forward! {
        to txn: "crate::Transaction";
        fn guard(self: &mut Self, name: impl Into<Bytes>, token: Timestamp) -> Result<(), ClientError>;
        fn attach(self: &mut Self, lease: LeaseId, key: impl Into<Bytes>) -> Result<(), ClientError>;
        fn attach_until_written(self: &mut Self, lease: LeaseId, key: impl Into<Bytes>) -> Result<(), ClientError>;
    }
}
