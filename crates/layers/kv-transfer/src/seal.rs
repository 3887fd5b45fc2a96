//! Keyspaces that only a restore may write.
//!
//! A *seal* is a setting of a keyspace that names one client session. The shards reject the writes of all others, so a
//! stray client cannot make a standby differ from its source. A later run of the restore seals again, which also stops
//! the earlier one. Without admin permission, a restore runs without seals.

use kv_router::{Call, CallError};
use kv_task::{Handle, StoreError as _, answer, catalog};
use kv_types::keyspace::{
    Catalog, DEFAULT_NAME, KeyspaceChange, RESTORE_NAME, SYSTEM_NAMES, Setting,
};
use kv_types::values::ErrorKind;

use crate::Error;
use crate::file::Space;

/// The seal of the session that sends it.
pub(crate) const SEAL: Setting = Setting::Sealed(Some(0));

/// Returns whether clients cannot have written to a keyspace. The internal ones have no seal of their own.
pub(crate) fn is_closed(catalog: &Catalog, name: &str) -> bool {
    match catalog.named(holder(name)) {
        Ok(keyspace) => keyspace.is_sealed() || keyspace.is_system(),
        Err(_) => name != DEFAULT_NAME,
    }
}

/// The names of the keyspaces that are being restored, or belong to a standby.
///
/// # Errors
/// Those of the store.
pub async fn sealed_keyspaces<S: Handle>(store: &S) -> Result<Vec<String>, S::Error> {
    let sealed =
        catalog::keyspaces(store).await?.catalog.keyspaces.into_iter().filter(|it| it.is_sealed());
    Ok(sealed
        .map(|it| if it.name == RESTORE_NAME { DEFAULT_NAME.into() } else { it.name })
        .collect())
}

/// Seals those of the keyspaces that exist, and returns when all shards follow.
pub(crate) async fn seal<S: Handle>(store: &S, names: &[&str]) -> Result<(), Error<S::Error>> {
    if names.is_empty() {
        return Ok(());
    }
    let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
    let change = |name: &&str| match (*name, catalog.named(holder(name))) {
        (DEFAULT_NAME, Err(_)) => Some(KeyspaceChange::Create(RESTORE_NAME.into(), vec![SEAL])),
        (_, Ok(keyspace)) if !SYSTEM_NAMES.contains(name) => {
            Some(KeyspaceChange::Alter(keyspace.name.clone(), vec![SEAL]))
        }
        _ => None,
    };
    match change_all(store, names.iter().filter_map(change).collect()).await {
        Err(Error::Store(error)) if is_denial::<S>(&error) => Ok(()),
        result => result,
    }
}

/// Opens keyspaces to all clients again, whoever has sealed them.
pub(crate) async fn unseal<S: Handle>(store: &S, names: &[&str]) -> Result<(), Error<S::Error>> {
    let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
    let sealed =
        names.iter().filter(|name| catalog.named(holder(name)).is_ok_and(|it| it.is_sealed()));
    let change = |name: &&str| match *name {
        DEFAULT_NAME => KeyspaceChange::Purge(RESTORE_NAME.into()),
        name => KeyspaceChange::Alter(name.into(), vec![Setting::Sealed(None)]),
    };
    let mut changes: Vec<KeyspaceChange> = sealed.map(change).collect();
    // Only the owner of its seal can purge it.
    if changes.iter().any(|change| matches!(change, KeyspaceChange::Purge(_))) {
        changes.insert(0, KeyspaceChange::Alter(RESTORE_NAME.into(), vec![SEAL]));
    }
    change_all(store, changes).await
}

fn holder(name: &str) -> &str {
    if name == DEFAULT_NAME { RESTORE_NAME } else { name }
}

pub(crate) fn is_denial<S: Handle>(error: &S::Error) -> bool {
    matches!(error.call_error(), Some(CallError::Refused(refusal)) if refusal.is_denial())
}

/// Waits only for the last change, because shards follow the catalog as a whole.
async fn change_all<S: Handle>(
    store: &S,
    mut changes: Vec<KeyspaceChange>,
) -> Result<(), Error<S::Error>> {
    let Some(last) = changes.pop() else { return Ok(()) };
    for change in changes {
        match answer::done(store.call(Call::ChangeKeyspace(change)).await?).result {
            Err(error) if error.kind != ErrorKind::NoKeyspace => {
                return Err(Error::Store(error.into()));
            }
            _ => {}
        }
    }
    if catalog::change(store, last).await? { Ok(()) } else { Err(Error::NotFollowed) }
}

/// Drops the databases that Redis clients have selected during a restore, if the backup has eventual keyspaces of those
/// names. They were sealed from the start, and so are empty.
pub(crate) async fn drop_placeholders<S: Handle>(
    store: &S,
    spaces: &[&Space],
) -> Result<(), S::Error> {
    let catalog = catalog::keyspaces(store).await?.catalog;
    let Some(holder) = catalog.named(RESTORE_NAME).ok().filter(|holder| holder.is_sealed()) else {
        return Ok(());
    };
    for space in spaces.iter().filter(|space| space.id.is_eventual()) {
        let existing = catalog.named(&space.name).ok().filter(|it| !it.id.is_eventual());
        if existing.is_some_and(|it| it.id > holder.id && !it.is_sealed()) {
            catalog::change(store, KeyspaceChange::Purge(space.name.clone())).await?;
        }
    }
    Ok(())
}
