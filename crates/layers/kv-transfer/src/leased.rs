//! Finds leased keys. Backups and exports omit them, because nobody would renew or revoke the copies.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_task::Handle;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::{self, LeaseId};
use kv_types::op::{Key, KeyRange, Row};
use kv_types::planted;

use crate::cluster::Cluster;
use crate::continuous::PROGRESS_PREFIX;

/// The keys that leases list in the `system` keyspace. A lease owns a key while the key has the returned version.
pub async fn leased_keys<S: Handle>(
    cluster: &Cluster<S>,
    system: Option<KeyspaceId>,
    at: Timestamp,
) -> Result<BTreeMap<Key, Timestamp>, S::Error> {
    let mut rest: Option<KeyRange> =
        system.map(|system| KeyRange::prefix(lease::LEASED).within(system));
    let mut leased: BTreeMap<Key, Timestamp> = BTreeMap::new();
    while let Some(rows) = cluster.list(&mut rest, at, cluster.sizes.page_keys).await? {
        for Row { key, found } in rows {
            // Of several leases that have had a key, only the last one can own it.
            let newest = lease::named_by(&key.bytes).map(|key| leased.entry(key).or_default());
            newest.into_iter().for_each(|newest| *newest = found.version.max(*newest));
        }
    }
    Ok(leased)
}

/// Returns whether a key of `kv.system` belongs to a lease, a lock, a running restore or the etcd ports. No backup
/// contains those.
pub(crate) fn is_local_state(key: &Bytes) -> bool {
    LeaseId::of(key).is_some()
        || lease::lock_of(key).is_some()
        || [PROGRESS_PREFIX, kv_types::revision::STATE_PREFIX]
            .iter()
            .any(|it| key.starts_with(it.as_bytes()))
}

/// The keys of a snapshot that must not be copied.
pub(crate) struct Omitted {
    system: Option<KeyspaceId>,
    leased: BTreeMap<Key, Timestamp>,
}

impl Omitted {
    pub(crate) async fn at<S: Handle>(
        cluster: &Cluster<S>,
        system: Option<KeyspaceId>,
        at: Timestamp,
    ) -> Result<Self, S::Error> {
        let mut leased: BTreeMap<Key, Timestamp> = leased_keys(cluster, system, at).await?;
        planted!(BackupKeepsLeasedKeys, leased.clear());
        Ok(Self { system, leased })
    }

    pub(crate) fn is_local_state(&self, key: &Key) -> bool {
        Some(key.keyspace) == self.system && is_local_state(&key.bytes)
    }

    pub(crate) fn contains(&self, key: &Key, version: Timestamp) -> bool {
        self.is_local_state(key) || self.leased.get(key) == Some(&version)
    }
}
