//! Finding the keys that have changed, and their types and TTLs.
//!
//! Both take one request for many keys. The slower ways serve while a node of 0.4.0 still leads a shard.

use bytes::Bytes;
use kv_router::Call;
use kv_task::answer::Description;
use kv_task::{Handle, answer, catalog, join_all, mismatch};
use kv_types::feed::{Feed, Position, Question};
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::index::SchemaChange;
use kv_types::keyspace::RESTORE_NAME;
use kv_types::level::FormatLevel;
use kv_types::op::{Key, KeyRange};
use kv_types::read::Inspection;
use kv_types::values::{Head, KeyOp, Kind, Op, Output, StringOp};

use crate::cluster::{Cluster, has_level};

/// The most keys of one request, and the most that are read at a time with several requests each.
const BULK_KEYS_MAX: usize = 1_024;
const SINGLE_KEYS_MAX: usize = 64;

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
        } else if has_level(store, FormatLevel::BACKUP_FEEDS).await? {
            SchemaChange::BackupFeed(id)
        } else {
            SchemaChange::Feed(id, Some(Feed::OF_BACKUPS))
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
        if let Some(page) = cluster.inspect_as(shard, at, inspection).await? {
            return Ok(page);
        }
        let range = KeyRange::from(..).within(keyspace);
        let question = Question { range, from, until: Some(at), wants_values: false };
        let page =
            answer::changes(cluster.store.call(Call::Changes(shard, question.into())).await?);
        let changes = page.changes.into_iter().filter(|(version, _)| *version <= at);
        Ok((changes.map(|(_, change)| change.key).collect(), page.next))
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
        if let Some(states) = cluster.inspect_as(shard, at, inspection).await? {
            return Ok(states);
        }
        let reads = keys.iter().take(SINGLE_KEYS_MAX).map(|key| self.state(key.clone()));
        join_all(reads.collect()).await.into_iter().collect()
    }

    async fn state(&self, bytes: Bytes) -> Result<State, S::Error> {
        let key = Key { keyspace: self.keyspace, bytes };
        let read = |op: Op| self.cluster.run(&key, op, Some(self.at));
        let Some(Description { version, bytes, has_expiring_fields, .. }) =
            answer::description(&read(Op::Key(KeyOp::Describe)).await?)
        else {
            return Ok(None);
        };
        let Output::Kind(kind) = read(Op::Key(KeyOp::Kind)).await? else { mismatch() };
        let Output::Int(end) = read(Op::Key(KeyOp::ExpiresAt)).await? else { mismatch() };
        let mut head =
            Head { kind, expires: end.try_into().ok(), has_expiring_fields, bytes, string: None };
        if kind == Kind::String
            && bytes <= self.cluster.sizes.string_bytes.into()
            && let Output::Bytes(string) = read(Op::String(StringOp::Get)).await?
        {
            head.string = Some(string);
        }
        Ok(Some((version, head)))
    }
}
