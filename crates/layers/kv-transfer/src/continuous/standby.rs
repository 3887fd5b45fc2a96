//! What a standby needs for its promotion beside its keys, stored in the standby, because the backups may be lost
//! together with the source.
//!
//! The header has the hashes of passwords. So it is kept in the keyspace that holds the seal, which is purged with all
//! its old versions before the restored users can write, and not in `kv.system`.

use kv_router::Call;
use kv_task::{Handle, answer, catalog};
use kv_types::codec;
use kv_types::id::Timestamp;
use kv_types::keyspace::RESTORE_NAME;
use kv_types::op::{Key, Value, WriteOp};

use crate::file::{Header, SchemaItem};

/// Headers that differ in more than their moments, the oldest first. A header does not encode its schema.
type Stored = Vec<(Header, Vec<SchemaItem>)>;

async fn read<S: Handle>(store: &S) -> Result<Option<(Key, Stored)>, S::Error> {
    let Ok(keyspace) = catalog::keyspaces(store).await?.catalog.named(RESTORE_NAME).map(|it| it.id)
    else {
        return Ok(None);
    };
    let key = Key { keyspace, bytes: "headers".into() };
    let found = answer::found(store.call(Call::Get { key: key.clone() }).await?);
    let decode = |Value::String(value): Value| codec::decode(&value).ok();
    Ok(Some((key, found.and_then(|found| decode(found.value)).unwrap_or_default())))
}

/// Stores the header of the point that is about to be reached. That of the point before stays, in case it is not.
pub(super) async fn remember<S: Handle>(store: &S, header: &Header) -> Result<(), S::Error> {
    let Some((key, mut stored)) = read(store).await? else { return Ok(()) };
    let schema: Vec<SchemaItem> =
        header.schema.iter().filter(|it| !matches!(it, SchemaItem::Lag(_))).cloned().collect();
    let count: usize = stored.len();
    stored.retain(|(old, _)| old.at <= header.at);
    let is_same = |(old, old_schema): &(Header, Vec<SchemaItem>)| {
        (old.cluster, &old.keyspaces, old_schema) == (header.cluster, &header.keyspaces, &schema)
    };
    if stored.len() == count && stored.last().is_some_and(is_same) {
        return Ok(());
    }
    let kept: Stored = stored.pop().into_iter().chain([(header.clone(), schema)]).collect();
    store
        .call(Call::Write(WriteOp::Put { key, value: Value::string(codec::encode(&kept)) }))
        .await
        .map(drop)
}

/// The description of the restore point that a standby has reached; none if it has not stored one.
///
/// # Errors
/// Those of the store.
pub async fn standby_header<S: Handle>(
    store: &S,
    position: Timestamp,
) -> Result<Option<Header>, S::Error> {
    let stored: Stored = read(store).await?.map(|(_, stored)| stored).unwrap_or_default();
    let found = stored.into_iter().rfind(|(header, _)| header.at <= position);
    Ok(found.map(|(header, schema)| Header { at: position, schema, ..header }))
}
