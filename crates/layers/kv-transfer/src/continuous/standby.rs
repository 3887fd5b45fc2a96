//! What a standby needs for its promotion beside its keys, stored in the standby, because the backups may be lost
//! together with the source.
//!
//! The header has the hashes of passwords. So it is kept in the keyspace that holds the seal, which is purged with all
//! its old versions before the restored users can write, and not in `kv.system`.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::PathBuf;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Handle, answer, catalog};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::{Catalog, RESTORE_NAME};
use kv_types::op::{Key, Value, WriteOp};
use kv_types::{codec, lease};

use super::{ChangeFile, Progress};
use crate::file::{Files, Header, SchemaItem};

/// The largest change file that is kept in memory and in the standby, and the part of it that one key holds.
const FILE_BYTES_MAX: u64 = 64 << 20;
const PART_BYTES: usize = 1 << 20;

/// One change file in memory.
pub(crate) type Buffer = BTreeMap<PathBuf, Bytes>;

/// Headers that differ in more than their moments, the oldest first. A header does not encode its schema.
type Stored = Vec<(Header, Vec<SchemaItem>)>;

async fn home<S: Handle>(store: &S) -> Result<Option<KeyspaceId>, S::Error> {
    Ok(catalog::keyspaces(store).await?.catalog.named(RESTORE_NAME).ok().map(|home| home.id))
}

fn sealed_key(keyspace: KeyspaceId) -> Key {
    Key { keyspace, bytes: "loaded-sealed".into() }
}

/// Returns whether the standby has been sealed since it began to load its backup. Release 0.4.0 had no seals, and 0.5.0
/// sealed such a standby as it was, with any writes of clients.
pub(super) async fn was_loaded_sealed<S: Handle>(
    store: &S,
    progress: &Progress,
) -> Result<bool, S::Error> {
    let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
    let Ok(home) = catalog.named(RESTORE_NAME) else { return Ok(false) };
    // Two signs spare most standbys of 0.5.0 a reload. First, ids rise, so this seal is older than the progress.
    if catalog.named(lease::KEYSPACE).is_ok_and(|system| home.id < system.id) {
        return Ok(true);
    }
    // Second, the header of the base was stored under the seal. With eventual keyspaces, the base moves on.
    let stored: Stored = read(store).await?.map(|(_, stored)| stored).unwrap_or_default();
    let has_eventual: bool = progress.loaded.keys().any(|id| id.is_eventual());
    if !has_eventual && stored.iter().any(|(header, _)| header.at == progress.base) {
        return Ok(true);
    }
    Ok(answer::found(store.call(Call::Get { key: sealed_key(home.id) }).await?).is_some())
}

/// Records that the standby has no stray writes.
pub(crate) async fn set_loaded_sealed<S: Handle>(store: &S) -> Result<(), S::Error> {
    let Some(keyspace) = home(store).await? else { return Ok(()) };
    let put = WriteOp::Put { key: sealed_key(keyspace), value: Value::string("") };
    store.call(Call::Write(put)).await.map(drop)
}

async fn read<S: Handle>(store: &S) -> Result<Option<(Key, Stored)>, S::Error> {
    let Some(keyspace) = home(store).await? else { return Ok(None) };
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
pub(crate) async fn header<S: Handle>(
    store: &S,
    position: Timestamp,
) -> Result<Option<Header>, S::Error> {
    let stored: Stored = read(store).await?.map(|(_, stored)| stored).unwrap_or_default();
    let found = stored.into_iter().rfind(|(header, _)| header.at <= position);
    Ok(found.map(|(header, schema)| Header { at: position, schema, ..header }))
}

/// Reads a file into memory, unless it is too large or cannot be read.
pub(crate) fn buffered(files: &dyn Files, file: &ChangeFile) -> Option<Buffer> {
    let mut content: Vec<u8> = Vec::new();
    let size = files.open(&file.path).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut content).ok()?;
    ((size as u64) < FILE_BYTES_MAX).then(|| [(file.path.clone(), content.into())].into())
}

fn part_key(keyspace: KeyspaceId, number: usize) -> Key {
    Key { keyspace, bytes: format!("file/{number}").into() }
}

/// Stores the file that is about to be applied. The follower may be lost together with the backups, and half of a file
/// leaves no snapshot to promote.
pub(super) async fn stage<S: Handle>(store: &S, copy: &Buffer) -> Result<(), S::Error> {
    let (Some(keyspace), Some((path, content))) = (home(store).await?, copy.first_key_value())
    else {
        return Ok(());
    };
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    for (number, part) in content.chunks(PART_BYTES).enumerate() {
        let value = Value::string(codec::encode(&(&name, content.slice_ref(part))));
        store.call(Call::Write(WriteOp::Put { key: part_key(keyspace, number), value })).await?;
    }
    Ok(())
}

/// The last file that was staged, which may be incomplete.
pub(crate) async fn staged<S: Handle>(store: &S) -> Result<Option<(ChangeFile, Buffer)>, S::Error> {
    let Some(keyspace) = home(store).await? else { return Ok(None) };
    let mut name: Option<String> = None;
    let mut content: Vec<u8> = Vec::new();
    for number in 0.. {
        let found = answer::found(store.call(Call::Get { key: part_key(keyspace, number) }).await?);
        let decode = |Value::String(value)| codec::decode::<(String, Bytes)>(&value).ok();
        let Some((of, part)) = found.and_then(|found| decode(found.value)) else { break };
        // The rest belongs to an earlier, longer file.
        if *name.get_or_insert_with(|| of.clone()) != of {
            break;
        }
        content.extend_from_slice(&part);
    }
    let Some(file) = name.and_then(|name| ChangeFile::parse(name.into())) else { return Ok(None) };
    let copy = Buffer::from([(file.path.clone(), content.into())]);
    Ok(Some((file, copy)))
}
