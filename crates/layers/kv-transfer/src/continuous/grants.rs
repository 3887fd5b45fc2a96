//! The target's own grants on the keyspaces that a reload replaces.
//!
//! A reload purges a keyspace and creates it again, and a purge deletes its grants. They are kept only in memory: if
//! they outlived an interrupted run, they could later undo a revocation.

use std::collections::BTreeMap;

use kv_router::Call;
use kv_task::{Handle, answer};
use kv_types::access::{AccessChange, Grant};
use kv_types::id::KeyspaceId;
use kv_types::keyspace::KeyspaceChange;

use crate::file::Space;

/// Grants go by the keyspace's id in the source, so that another keyspace of the same name does not inherit them.
#[derive(Default)]
pub(super) struct Grants {
    /// The keyspaces that the reload has found, and not purged yet.
    source_ids: BTreeMap<String, KeyspaceId>,
    /// The roles and grants of those that it has purged.
    saved: BTreeMap<KeyspaceId, Vec<(String, Grant)>>,
}

impl Grants {
    /// Notes the keyspaces that exist when a reload begins.
    pub(super) fn track(&mut self, loaded: &BTreeMap<KeyspaceId, String>) {
        self.source_ids.extend(loaded.iter().map(|(id, name)| (name.clone(), *id)));
    }

    /// Saves the grants on a tracked keyspace that is about to be purged.
    pub(super) async fn save<S: Handle>(&mut self, store: &S, name: &str) -> Result<(), S::Error> {
        let Some(&source_id) = self.source_ids.get(name) else { return Ok(()) };
        let access = answer::access(store.call(Call::Access).await?).access;
        let mut found: Vec<(String, Grant)> = Vec::new();
        for (role, grants) in &access.roles {
            let on_keyspace = grants.iter().filter(|grant| grant.keyspace_name() == name);
            found.extend(on_keyspace.map(|grant| (role.clone(), grant.clone())));
        }
        self.saved.insert(source_id, found);
        self.source_ids.remove(name);
        Ok(())
    }

    /// Grants again what was saved for a keyspace that exists again.
    pub(super) async fn restore<S: Handle>(
        &mut self,
        store: &S,
        space: &Space,
    ) -> Result<(), S::Error> {
        let Some(saved) = self.saved.get_mut(&space.id) else { return Ok(()) };
        while let Some((role, Grant { right, prefix, .. })) = saved.first().cloned() {
            let access = answer::access(store.call(Call::Access).await?).access;
            // The role may have been removed meanwhile.
            if access.roles.contains_key(&role) {
                let grant = AccessChange::SetRight(role, Some(right), space.name.clone(), prefix);
                let change = KeyspaceChange::Access { change: grant.into(), was_open: false };
                answer::done(store.call(Call::ChangeKeyspace(change)).await?).result?;
            }
            saved.remove(0);
        }
        Ok(())
    }
}
