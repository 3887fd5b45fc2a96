//! The record of an unfinished restore or a standby, in `kv.system`.

use std::collections::{BTreeMap, BTreeSet};

use kv_router::Call;
use kv_task::{Handle, answer, catalog};
use kv_types::id::{ClusterId, KeyspaceId, Timestamp};
use kv_types::keyspace::{Catalog, DEFAULT_NAME, SYSTEM_NAMES};
use kv_types::op::{Key, KeyRange, Value, WriteOp};
use kv_types::values::ErrorKind;
use kv_types::{codec, lease, revision};
use serde::{Deserialize, Serialize};

use super::Selection;
use super::journal::Journal;
use crate::cluster::Cluster;
use crate::load::Fence;
use crate::restore::id_of;
use crate::{Error, seal};

/// The prefix of the progress keys. The name of the target keyspace follows if only one is restored.
pub(crate) const PROGRESS_PREFIX: &str = "restoring/";

pub(super) fn progress_key(keyspace: KeyspaceId, selection: Selection<'_>) -> Key {
    Key { keyspace, bytes: format!("{PROGRESS_PREFIX}{}", selection.unwrap_or_default().1).into() }
}

/// It is stored, so a new field needs a new format.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// Differs between runs.
    pub(crate) run: u64,
    pub(crate) source: ClusterId,
    /// The last snapshot that was complete; none while the base is being loaded.
    pub(crate) at: Option<Timestamp>,
    /// The newest snapshot from which anything may have been written.
    pub(crate) until: Timestamp,
    /// The keyspaces that this restore has found empty, and so may clear or drop.
    pub(crate) owned: BTreeSet<String>,
    /// Those that are complete up to `at`, by their ids in the source.
    pub(crate) loaded: BTreeMap<KeyspaceId, String>,
    /// Their ids in the target, which tell them from keyspaces that an operator has recreated under the same names.
    pub(crate) targets: BTreeMap<String, KeyspaceId>,
    /// The moment of the full backup, beyond which eventual keyspaces never get.
    pub(crate) base: Timestamp,
    /// The point that the operator has asked for; none for the newest.
    pub(crate) goal: Option<Timestamp>,
}

impl Progress {
    /// The stored progress, without the keyspaces that somebody else has dropped, and the fence that it makes.
    pub(crate) async fn read<S: Handle>(
        store: &S,
        selection: Selection<'_>,
    ) -> Result<Option<(Self, Fence)>, S::Error> {
        let catalog = catalog::keyspaces(store).await?.catalog;
        let Ok(system) = catalog.named(lease::KEYSPACE) else { return Ok(None) };
        let key = progress_key(system.id, selection);
        let Some(found) = answer::found(store.call(Call::Get { key: key.clone() }).await?) else {
            return Ok(None);
        };
        let Value::String(value) = found.value;
        let unreadable =
            |_| ErrorKind::Invalid.because("the progress of an earlier restore cannot be read");
        let mut stored: Self = codec::decode(&value).map_err(unreadable)?;
        for name in stored.replaced::<S>(&catalog) {
            stored.owned.remove(&name);
            stored.targets.remove(&name);
            stored.at = None;
        }
        Ok(Some((stored, Fence { key, value })))
    }

    /// The keyspaces that somebody else has dropped since.
    pub(super) fn replaced<S: Handle>(&self, catalog: &Catalog) -> Vec<String> {
        let replaced =
            self.targets.iter().filter(|(name, id)| id_of::<S>(catalog, name).ok() != Some(**id));
        replaced.map(|(name, _)| name.clone()).collect()
    }
}

/// How far the cluster has come if it is a standby, or in the middle of a restore of all keyspaces.
pub async fn standby_position<S: Handle>(store: &S) -> Option<Timestamp> {
    let (progress, _) = Progress::read(store, None).await.ok()??;
    progress.at
}

/// Returns whether a restore of all keyspaces has loaded only a part of its backup. A backup of that would pass for a
/// complete one.
pub(crate) async fn is_loading<S: Handle>(store: &S) -> Result<bool, S::Error> {
    let catalog = catalog::keyspaces(store).await?.catalog;
    if !seal::is_closed(&catalog, DEFAULT_NAME) {
        return Ok(false);
    }
    Ok(Progress::read(store, None).await?.is_none_or(|(progress, _)| progress.at.is_none()))
}

/// Cancels all restores and standbys of a cluster, and returns the keyspaces that they had closed to clients. Their
/// keys stay as they are, which may be incomplete.
///
/// # Errors
/// Those of the store. The call can be repeated.
pub async fn abandon<S: Handle>(cluster: &Cluster<S>) -> Result<Vec<String>, Error<S::Error>> {
    let store: &S = &cluster.store;
    let mut names: BTreeSet<String> = seal::sealed_keyspaces(store).await?.into_iter().collect();
    let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
    let [system, etcd] =
        [lease::KEYSPACE, revision::KEYSPACE].map(|name| catalog.named(name).ok().map(|it| it.id));
    let mut rest: Option<KeyRange> = system.map(|id| KeyRange::prefix(PROGRESS_PREFIX).within(id));
    while let Some(rows) =
        cluster.list(&mut rest, catalog::timestamp(store).await?, cluster.sizes.page_keys).await?
    {
        // The other keys have names that no keyspace can have.
        let is_progress =
            |key: &Key| !key.bytes[PROGRESS_PREFIX.len()..].iter().any(|byte| b" /".contains(byte));
        for key in rows.into_iter().map(|row| row.key).filter(is_progress) {
            let found = answer::found(store.call(Call::Get { key: key.clone() }).await?);
            let decode = |Value::String(value): Value| codec::decode::<Progress>(&value).ok();
            if let Some(progress) = found.and_then(|found| decode(found.value)) {
                // The source's clients may come here, with revisions that this cluster must not use again.
                if let Some(etcd) = etcd.filter(|_| progress.owned.contains(revision::KEYSPACE)) {
                    let at: Timestamp = progress.at.unwrap_or(progress.until);
                    // Only the owner of the seal may write.
                    seal::seal(store, &[revision::KEYSPACE]).await?;
                    crate::etcd::finish(cluster, etcd, (0, at)).await?;
                }
                names.extend(progress.owned);
            }
            store.call(Call::Write(WriteOp::Delete { key: key.clone() })).await?;
            Journal::delete(store, &key).await?;
        }
    }
    seal::unseal(store, &names.iter().map(String::as_str).collect::<Vec<&str>>()).await?;
    Ok(names.into_iter().filter(|name| !SYSTEM_NAMES.contains(&name.as_str())).collect())
}
