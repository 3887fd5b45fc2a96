//! Leased keys in dropped keyspaces.
//!
//! A dropped keyspace accepts no deletes, but an undrop can bring it back. A lease that ends meanwhile therefore keeps
//! its rows for that keyspace and leaves a tombstone, `lease/{ID}/dropped/KEYSPACE`. The client that undrops the
//! keyspace deletes the keys before it returns. The reaper does so if that client fails, and discards the tombstone
//! once the keyspace is purged.
//!
//! The prefix gives a tombstone the permissions of its lease and keeps it out of backups. Older releases ignore it.

use bytes::Bytes;
use kv_router::{TxnHandle, TxnOp};
use kv_task::{Store, catalog, join_all};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::{self, LeaseId};
use kv_types::op::{Key, Row};

use crate::lease::{Attachment, Leases};

const INFIX: &str = "/dropped/";
/// The tombstones that are resolved concurrently.
const CONCURRENCY_MAX: usize = 64;

/// Records that a lease has ended while some of its keys were in a dropped keyspace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tombstone {
    pub(crate) lease: LeaseId,
    pub(crate) keyspace: KeyspaceId,
}

impl Tombstone {
    pub(crate) fn key(self) -> Bytes {
        [&self.lease.key()[..], format!("{INFIX}{}", self.keyspace.0).as_bytes()].concat().into()
    }

    pub(crate) fn parse(key: &[u8]) -> Option<Self> {
        let (lease, length) = LeaseId::of(key)?;
        let keyspace: &str = str::from_utf8(&key[length..]).ok()?.strip_prefix(INFIX)?;
        Some(Self { lease, keyspace: KeyspaceId(keyspace.parse().ok()?) })
            .filter(|tombstone| tombstone.key() == key)
    }
}

impl<S: Store + 'static> Leases<S> {
    /// Deletes the keys of an undropped keyspace whose leases ended while it was dropped.
    #[doc(hidden)]
    pub async fn finish_undrop(&self, keyspace: KeyspaceId) -> Result<(), S::Error> {
        let at: Timestamp = catalog::timestamp(&self.store).await?;
        let rows: Vec<Row> = self.scan_all_shards(lease::LEASES, at).await?;
        let mut tombstones: Vec<Tombstone> =
            rows.iter().filter_map(|row| Tombstone::parse(&row.key.bytes)).collect();
        tombstones.retain(|tombstone| tombstone.keyspace == keyspace);
        self.resolve_each(&tombstones, |_| false).await
    }

    /// Resolves the tombstones whose keyspaces have been undropped or purged.
    pub(crate) async fn resolve_tombstones(
        &self,
        mut tombstones: Vec<Tombstone>,
        is_purged: impl Fn(KeyspaceId) -> bool,
    ) -> Result<(), S::Error> {
        if tombstones.is_empty() {
            return Ok(());
        }
        let live = catalog::keyspaces(&self.store).await?.catalog;
        tombstones.retain(|Tombstone { keyspace, .. }| {
            live.get(*keyspace).is_some() || is_purged(*keyspace)
        });
        self.resolve_each(&tombstones, is_purged).await
    }

    async fn resolve_each(
        &self,
        tombstones: &[Tombstone],
        is_purged: impl Fn(KeyspaceId) -> bool,
    ) -> Result<(), S::Error> {
        let mut result: Result<(), S::Error> = Ok(());
        for chunk in tombstones.chunks(CONCURRENCY_MAX) {
            let resolve =
                |tombstone: Tombstone| self.resolve(tombstone, is_purged(tombstone.keyspace));
            let results = join_all(chunk.iter().copied().map(resolve).collect()).await;
            result = results.into_iter().fold(result, Result::and);
        }
        result
    }

    async fn resolve(&self, tombstone: Tombstone, is_purged: bool) -> Result<(), S::Error> {
        let attempt = |txn: TxnHandle| async move {
            let key: Key = self.own(tombstone.key());
            if self.read(txn, TxnOp::GetForUpdate { key: key.clone() }).await?.is_none() {
                return Ok(());
            }
            let prefix: Bytes =
                tombstone.lease.row(&Key { keyspace: tombstone.keyspace, bytes: Bytes::new() });
            for (row, state) in
                self.attached(prefix, catalog::timestamp(&self.store).await?).await?
            {
                // The keyspace was dropped again, or a shard has not applied the undrop yet.
                if matches!(state, Attachment::Dropped(_)) && !is_purged {
                    return Ok(());
                }
                self.delete_attached(txn, row, state).await?;
            }
            self.step(txn, TxnOp::Delete { key }).await.map(drop)
        };
        self.transact(attempt).await.map(drop)
    }
}
