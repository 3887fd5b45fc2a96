//! The way in which release 0.4.0 serves the API. It is needed until an upgrade is finalized, and a little beyond.
//!
//! Revisions are timestamps. [`reads`] come from MVCC and the change feed, [`writes`] are transactions with locks, and
//! [`leases`] are those of the store.
//!
//! At format version 4, the first port that notices activates the keyspace, and sweeps add its keys to the shard's
//! history. Each port switches when that is done. Both ways give the same revisions, so ports need not switch together
//! and watches keep their positions. Afterwards this module serves only revisions from before the activation, until
//! they expire, and the leases from before it, until they end.

mod leases;
mod reads;
mod writes;

use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_router::{Answer, Call};
use kv_task::{Store, answer, catalog, etcd};
use kv_types::feed::Feed;
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Key, Value, WriteOp, WriteResult};
use kv_types::revision;

pub use leases::reap_linked_leases;

use crate::locked;
use crate::session::Etcd;
use crate::status::{Result, Status};

/// How often a port in use asks whether it can switch.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl<S: Store + 'static> Etcd<S> {
    /// Activates the keyspace if the format version allows it, and switches to the shard's history if that is ready.
    pub(crate) async fn follow_upgrade(&self) -> Result {
        {
            let status = self.home.activate(&self.store, self.system, 0).await?;
            if status.is_ready {
                self.history_from.store(status.history_from, Ordering::Relaxed);
            } else if status.is_counted {
                return Err(Status::RESTORING);
            }
        }
        Ok(())
    }

    /// Switches if possible. A request that names a lease must do this first, because a port that has switched may have
    /// granted it.
    pub(crate) async fn await_upgrade_check(&self) -> Result {
        if self.is_legacy() { Box::pin(self.follow_upgrade()).await } else { Ok(()) }
    }

    /// The same if `is_required`, and otherwise now and then.
    pub(crate) async fn check_upgrade(&self, is_required: bool) -> Result {
        if is_required {
            return self.await_upgrade_check().await;
        }
        let now = self.store.now();
        if now >= *locked(&self.upgrade_checked_at) + CHECK_INTERVAL {
            *locked(&self.upgrade_checked_at) = now;
            // The request itself works either way.
            _ = self.await_upgrade_check().await;
        }
        Ok(())
    }

    /// Sets up the feed and the compaction record.
    pub(crate) async fn open_legacy(&self) -> Result {
        let feed: Option<Feed> =
            catalog::schema(&self.store).await?.schema.feed(self.home.keyspace);
        // Continuous backup may have been first with a feed that has only keys.
        if !feed.is_some_and(|feed| feed.has_values) {
            kv_watch::set_feed(&self.store, self.home.keyspace, Some(Feed::default())).await?;
        }
        // A write that reached the shard before the feed would be missing from watches.
        self.await_feed().await?;
        self.legacy_compacted().await?;
        // Another port may have created that record first, for counted revisions.
        self.follow_upgrade().await
    }

    pub(crate) async fn clock_revision(&self) -> Result<i64> {
        Ok(revision::of(catalog::timestamp(&self.store).await?))
    }

    fn compaction_key(&self) -> Key {
        self.system_key(revision::compaction_key(self.home.keyspace))
    }

    /// The oldest revision that may be read, and the version of its record.
    ///
    /// It starts at the first use of the keyspace. A client with a revision from before a migration or a restore must
    /// list the keys again, rather than see an empty past.
    pub(crate) async fn legacy_compacted(&self) -> Result<(i64, Timestamp)> {
        loop {
            let get = Call::Get { key: self.compaction_key() };
            if let Some(found) = answer::found(self.store.call(get).await?) {
                return Ok((etcd::compacted_in(&found), found.version));
            }
            self.set_compacted(Expect::Absent, self.clock_revision().await?).await?;
        }
    }

    /// Records a revision below which reads fail, and returns the current one. Disk space follows the retention.
    pub(crate) async fn legacy_compact(&self, revision: i64) -> Result<i64> {
        let current: i64 = self.clock_revision().await?;
        if revision > current {
            return Err(Status::FUTURE);
        }
        loop {
            let (compacted, version) = self.legacy_compacted().await?;
            if revision <= compacted {
                return Err(Status::COMPACTED);
            } else if self.set_compacted(Expect::Version(version), revision).await? {
                break;
            }
        }
        // The activation may have read the record already. Ports that switch must not see the compaction undone.
        {
            let retention = kv_types::etcd::Retention::default();
            let op = kv_types::etcd::Op::Activate { is_counted: false, first: revision, retention };
            self.home
                .write(&self.store, Default::default(), op)
                .await?
                .map_err(Status::of_failure)?;
        }
        Ok(current)
    }

    async fn set_compacted(&self, expect: Expect, revision: i64) -> Result<bool> {
        let write = WriteOp::Cas {
            key: self.compaction_key(),
            expect,
            value: Value::string(revision.to_string()),
        };
        let answer: Answer = self.store.call(Call::Write(write)).await?;
        Ok(matches!(answer, Answer::Written(WriteResult::Cas { applied: true, .. })))
    }
}
