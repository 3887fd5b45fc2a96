//! Finds leased keys. Backups and exports omit them, because nobody would renew or revoke the copies.

use std::collections::BTreeMap;

use kv_task::Handle;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease;
use kv_types::op::{Key, KeyRange, Row};

use crate::cluster::Cluster;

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
