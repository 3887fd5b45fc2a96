//! The target's own grants on the keyspaces that a reload replaces.
//!
//! A purge deletes the grants on a keyspace, so a reload keeps one that has any for as long as it can. Grants are never
//! stored to be given back later: meanwhile, nobody could see or revoke them.

use std::collections::BTreeMap;

use kv_router::Call;
use kv_task::{Handle, answer};
use kv_types::access::{AccessChange, Grant};
use kv_types::codec;
use kv_types::id::KeyspaceId;
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, Value, WriteOp};

use super::{Progress, standby};

/// Which keyspace of the source each one of the target is, so that another of the same name inherits no grants. The
/// [`Progress`] forgets that when a reload begins.
#[derive(Default)]
pub(super) struct Origins {
    /// The ids in the target and in the source, by name.
    ids: BTreeMap<String, (KeyspaceId, KeyspaceId)>,
    is_stored: bool,
}

impl Origins {
    /// Reads what an earlier run of a standby has stored, and stores all further changes.
    pub(super) async fn of_standby<S: Handle>(store: &S) -> Result<Self, S::Error> {
        let mut origins = Self { ids: BTreeMap::new(), is_stored: true };
        let Some(key) = stored_key(store).await? else { return Ok(origins) };
        let found = answer::found(store.call(Call::Get { key }).await?);
        let decode = |Value::String(value): Value| codec::decode(&value).ok();
        origins.ids = found.and_then(|found| decode(found.value)).unwrap_or_default();
        Ok(origins)
    }

    /// The id in the source of a keyspace of the target.
    pub(super) fn get(&self, name: &str, target: KeyspaceId) -> Option<KeyspaceId> {
        self.ids.get(name).filter(|(known, _)| *known == target).map(|(_, source)| *source)
    }

    /// Notes the keyspaces that are complete.
    pub(super) async fn track<S: Handle>(
        &mut self,
        store: &S,
        progress: &Progress,
    ) -> Result<(), S::Error> {
        self.ids.retain(|name, _| progress.owned.contains(name));
        for (source, name) in &progress.loaded {
            self.ids.extend(progress.targets.get(name).map(|id| (name.clone(), (*id, *source))));
        }
        self.store(store).await
    }

    /// Notes the new id of a keyspace that was created again.
    pub(super) async fn set<S: Handle>(
        &mut self,
        store: &S,
        name: &str,
        [target, source]: [KeyspaceId; 2],
    ) -> Result<(), S::Error> {
        self.ids.insert(name.into(), (target, source));
        self.store(store).await
    }

    async fn store<S: Handle>(&self, store: &S) -> Result<(), S::Error> {
        if self.is_stored
            && let Some(key) = stored_key(store).await?
        {
            let value = Value::string(codec::encode(&self.ids));
            store.call(Call::Write(WriteOp::Put { key, value })).await?;
        }
        Ok(())
    }
}

async fn stored_key<S: Handle>(store: &S) -> Result<Option<Key>, S::Error> {
    Ok(standby::home(store).await?.map(|keyspace| Key { keyspace, bytes: "origins".into() }))
}

/// The changes that give a keyspace of this name the grants that it has now.
pub(super) async fn on_keyspace<S: Handle>(
    store: &S,
    name: &str,
) -> Result<Vec<KeyspaceChange>, S::Error> {
    let access = answer::access(store.call(Call::Access).await?).access;
    let mut changes: Vec<KeyspaceChange> = Vec::new();
    for (role, grants) in &access.roles {
        for Grant { right, prefix, .. } in grants.iter().filter(|it| it.keyspace_name() == name) {
            let grant =
                AccessChange::SetRight(role.clone(), Some(*right), name.into(), prefix.clone());
            changes.push(KeyspaceChange::Access { change: grant.into(), was_open: false });
        }
    }
    Ok(changes)
}
