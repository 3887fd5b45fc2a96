//! Finds leased keys. Backups and exports omit them, because nobody would renew or revoke the copies.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_task::{Handle, StoreError as _, answer, join_all};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::{self, LeaseId};
use kv_types::op::{Key, KeyRange, Row};
use kv_types::planted;
use kv_types::values::{ErrorKind, Head, KeyOp, Op};

use crate::cluster::Cluster;
use crate::continuous::PROGRESS_PREFIX;
use crate::etcd::leased_etcd_keys;
use crate::mutants::Mutant;

/// The marked keys that are read at a time.
const READS_MAX: usize = 64;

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
        for part in rows.chunks(READS_MAX) {
            let lookups = part.iter().map(|row| owned_version(cluster, row, at));
            for owned in join_all(lookups.collect()).await {
                let Some((key, version)) = owned? else { continue };
                // Of several leases that have had a key, only the last one can own it.
                let newest = leased.entry(key).or_default();
                *newest = version.max(*newest);
            }
        }
    }
    Ok(leased)
}

/// The key that a row of a lease names, and the version that it has if the lease owns it.
async fn owned_version<S: Handle>(
    cluster: &Cluster<S>,
    row: &Row,
    at: Timestamp,
) -> Result<Option<(Key, Timestamp)>, S::Error> {
    let Some(key) = lease::named_by(&row.key.bytes) else { return Ok(None) };
    // Without a mark the versions must be equal, and the key need not be read.
    let mut is_marked = Head::from_value(&row.found.value)?.bytes > 0;
    planted!(Mutant::BackupKeepsStickyKeys, is_marked = false);
    if !is_marked {
        return Ok(Some((key, row.found.version)));
    }
    let description = match cluster.run(&key, Op::Key(KeyOp::DescribeAttachment), Some(at)).await {
        Ok(facts) => answer::description(&facts),
        Err(error) if error.kind() == Some(ErrorKind::NoKeyspace) => None,
        Err(error) => return Err(error),
    };
    let owned = description.filter(|description| description.is_owned_by(row.found.version));
    Ok(owned.map(|description| (key, description.version)))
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
        [system, etcd]: [Option<KeyspaceId>; 2],
        at: Timestamp,
    ) -> Result<Self, S::Error> {
        let mut leased: BTreeMap<Key, Timestamp> = leased_keys(cluster, system, at).await?;
        leased.extend(leased_etcd_keys(cluster, etcd, at).await?);
        planted!(Mutant::BackupKeepsLeasedKeys, leased.clear());
        Ok(Self { system, leased })
    }

    pub(crate) fn is_local_state(&self, key: &Key) -> bool {
        Some(key.keyspace) == self.system && is_local_state(&key.bytes)
    }

    /// Returns whether a key may have been omitted, whatever its version was.
    pub(crate) fn may_contain(&self, key: &Key) -> bool {
        self.is_local_state(key) || self.leased.contains_key(key)
    }

    pub(crate) fn contains(&self, key: &Key, version: Timestamp) -> bool {
        self.is_local_state(key) || self.leased.get(key) == Some(&version)
    }
}
