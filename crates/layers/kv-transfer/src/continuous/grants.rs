//! The target's own grants on the keyspaces that a reload replaces.
//!
//! A reload purges a keyspace and creates it again, and a purge deletes its grants. A standby stores them meanwhile,
//! so that they outlast an interrupted run.

use std::collections::{BTreeMap, BTreeSet};

use kv_router::Call;
use kv_task::{Handle, answer};
use kv_types::access::{Access, AccessChange, Grant, UserId};
use kv_types::codec;
use kv_types::id::KeyspaceId;
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, Value, WriteOp};
use serde::{Deserialize, Serialize};

use super::{Progress, standby};

/// It is stored, so a new field needs a new format.
#[derive(Serialize, Deserialize)]
struct Tracked {
    /// The keyspace in the target. As long as that exists, its own grants count, so a revocation is never undone.
    target: KeyspaceId,
    /// Those that it had when it was purged, each with its role and the members of that role.
    grants: Vec<(String, BTreeSet<UserId>, Grant)>,
}

#[derive(Default)]
pub(super) struct Grants {
    /// By the id in the source, so that another keyspace of the same name inherits nothing.
    keyspaces: BTreeMap<KeyspaceId, Tracked>,
    is_stored: bool,
}

impl Grants {
    /// Reads what an interrupted reload of a standby has left, and stores all further changes.
    pub(super) async fn of_standby<S: Handle>(store: &S) -> Result<Self, S::Error> {
        let mut grants = Self { keyspaces: BTreeMap::new(), is_stored: true };
        let Some(key) = stored_key(store).await? else { return Ok(grants) };
        let found = answer::found(store.call(Call::Get { key }).await?);
        let decode = |Value::String(value): Value| codec::decode(&value).ok();
        grants.keyspaces = found.and_then(|found| decode(found.value)).unwrap_or_default();
        Ok(grants)
    }

    /// Notes the keyspaces that are complete when a reload begins.
    pub(super) async fn track<S: Handle>(
        &mut self,
        store: &S,
        progress: &Progress,
    ) -> Result<(), S::Error> {
        for (source, name) in &progress.loaded {
            let Some(&target) = progress.targets.get(name) else { continue };
            self.keyspaces.entry(*source).or_insert_with(|| Tracked { target, grants: Vec::new() });
        }
        self.store(store).await
    }

    /// Saves the grants on a keyspace of the target that is about to be purged, if it is tracked.
    pub(super) async fn save<S: Handle>(
        &mut self,
        store: &S,
        target: KeyspaceId,
    ) -> Result<(), S::Error> {
        let Some(tracked) = self.keyspaces.values_mut().find(|it| it.target == target) else {
            return Ok(());
        };
        let access = answer::access(store.call(Call::Access).await?).access;
        let is_on_target =
            |grant: &&Grant| grant.keyspace.as_ref().is_some_and(|it| it.0 == target);
        tracked.grants.clear();
        for (role, grants) in &access.roles {
            for grant in grants.iter().filter(is_on_target) {
                tracked.grants.push((role.clone(), members(&access, role), grant.clone()));
            }
        }
        self.store(store).await
    }

    /// Restores the grants of a keyspace of the source, if it has been created again as `target`.
    pub(super) async fn restore<S: Handle>(
        &mut self,
        store: &S,
        source: KeyspaceId,
        (target, name): (KeyspaceId, &str),
    ) -> Result<(), S::Error> {
        let Some(tracked) = self.keyspaces.get_mut(&source).filter(|it| it.target != target) else {
            return Ok(());
        };
        let access = answer::access(store.call(Call::Access).await?).access;
        for (role, earlier_members, Grant { right, prefix, .. }) in tracked.grants.clone() {
            // A role has no id, so new members are the only sign that it is another one of the same name.
            if access.roles.contains_key(&role)
                && members(&access, &role).is_subset(&earlier_members)
            {
                let grant = AccessChange::SetRight(role, Some(right), name.into(), prefix);
                let change = KeyspaceChange::Access { change: grant.into(), was_open: false };
                answer::done(store.call(Call::ChangeKeyspace(change)).await?).result?;
            }
        }
        tracked.target = target;
        self.store(store).await
    }

    /// Forgets the keyspaces at the end of a reload.
    pub(super) async fn clear<S: Handle>(&mut self, store: &S) -> Result<(), S::Error> {
        if self.keyspaces.is_empty() {
            return Ok(());
        }
        self.keyspaces.clear();
        self.store(store).await
    }

    async fn store<S: Handle>(&self, store: &S) -> Result<(), S::Error> {
        if self.is_stored
            && let Some(key) = stored_key(store).await?
        {
            let value = Value::string(codec::encode(&self.keyspaces));
            store.call(Call::Write(WriteOp::Put { key, value })).await?;
        }
        Ok(())
    }
}

async fn stored_key<S: Handle>(store: &S) -> Result<Option<Key>, S::Error> {
    Ok(standby::home(store).await?.map(|keyspace| Key { keyspace, bytes: "grants".into() }))
}

fn members(access: &Access, role: &str) -> BTreeSet<UserId> {
    access.users.iter().filter(|(_, user)| user.roles.contains(role)).map(|(id, _)| *id).collect()
}
