//! Finding the keys that have changed, and their types and TTLs.
//!
//! Both take one request for many keys.

use bytes::Bytes;
use kv_task::{Handle, catalog, mismatch};
use kv_types::feed::{Feed, Position};
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::index::SchemaChange;
use kv_types::keyspace::RESTORE_NAME;
use kv_types::read::Inspection;
use kv_types::values::Head;

use crate::cluster::Cluster;

/// The most keys of one request.
const BULK_KEYS_MAX: usize = 1_024;

/// The version and description of a key; none if it is gone.
type State = Option<(Timestamp, Head)>;

/// Makes each strict keyspace record its changes.
pub(crate) async fn enable_feeds<S: Handle>(store: &S) -> Result<(), S::Error> {
    let schema = catalog::schema(store).await?.schema;
    let catalog = catalog::keyspaces(store).await?.catalog;
    let named = catalog.keyspaces.iter().filter(|keyspace| keyspace.name != RESTORE_NAME);
    let mut missing: Vec<KeyspaceId> = named.map(|keyspace| keyspace.id).collect();
    missing.push(KeyspaceId::DEFAULT);
    missing.retain(|id| !id.is_eventual() && !schema.records_changes(*id));
    for id in missing {
        let change = if catalog.get(id).is_some_and(|keyspace| keyspace.is_system()) {
            // The internal keyspaces accept only this feed.
            SchemaChange::Feed(id, Some(Feed::OF_LEASES))
        } else {
            SchemaChange::BackupFeed(id)
        };
        kv_watch::change_feed(store, change).await?;
    }
    Ok(())
}

/// The part of a keyspace that one shard has at a timestamp.
pub(super) struct Partition<'a, S> {
    pub(super) cluster: &'a Cluster<S>,
    pub(super) keyspace: KeyspaceId,
    pub(super) shard: ShardId,
    pub(super) at: Timestamp,
}

impl<S: Handle> Partition<'_, S> {
    /// A page of the keys that have changed from a position on, and the position of the next page.
    pub(super) async fn changed_keys(
        &self,
        from: Position,
    ) -> Result<(Vec<Bytes>, Position), S::Error> {
        let Self { cluster, keyspace, shard, at } = *self;
        let inspection = Inspection::ChangedKeys(keyspace, from.clone());
        Ok(cluster.inspect_as(shard, at, inspection).await?.unwrap_or_else(|| mismatch()))
    }

    /// The states of the first of these keys, and of at least one.
    pub(super) async fn states(&self, keys: &[Bytes]) -> Result<Vec<State>, S::Error> {
        let Self { cluster, keyspace, shard, at } = *self;
        let mut first: Vec<Bytes> = Vec::new();
        let mut bytes = 0;
        for key in keys.iter().take(BULK_KEYS_MAX) {
            first.push(key.clone());
            bytes += key.len();
            if bytes >= cluster.sizes.round_bytes {
                break;
            }
        }
        let string_bytes_max = cluster.sizes.string_bytes;
        let inspection = Inspection::Heads { keyspace, keys: first, string_bytes_max };
        Ok(cluster.inspect_as(shard, at, inspection).await?.unwrap_or_else(|| mismatch()))
    }
}
