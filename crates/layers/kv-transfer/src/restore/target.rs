//! The keyspaces that a restore writes to: whether they can take a backup, and how they are prepared.

use kv_sql::keyspaces;
use kv_task::{Handle, catalog};
use kv_types::id::Timestamp;
use kv_types::keyspace::{Catalog, DEFAULT_NAME, KeyspaceChange, SYSTEM_NAMES, Setting};
use kv_types::op::{Key, KeyRange, Row};
use kv_types::planted;
use kv_types::values::Head;

use super::{id_of, refuse};
use crate::cluster::Cluster;
use crate::file::Space;
use crate::leased::is_local_state;
use crate::mutants::Mutant;
use crate::{Error, seal};

pub(super) async fn check_target<S: Handle>(
    cluster: &Cluster<S>,
    catalog: &Catalog,
    space: &Space,
    resumes: bool,
) -> Result<(), Error<S::Error>> {
    let Space { name, settings, .. } = space;
    let other = "Restore into a new cluster, or use --into to restore into a new keyspace.";
    if name == DEFAULT_NAME && settings.contains(&Setting::Siblings) {
        return refuse("the default keyspace does not support siblings".into(), other);
    } else if name != DEFAULT_NAME {
        let Ok(found) = catalog.named(name) else {
            let made = KeyspaceChange::Create(name.clone(), settings.clone()).check();
            return made.map_err(|error| Error::Refused(error.to_string(), None));
        };
        if found.id.is_eventual() == kind(settings).is_empty()
            || found.has_siblings() != settings.contains(&Setting::Siblings)
        {
            return refuse(
                format!(
                    "keyspace '{name}' is not the same kind of keyspace as the one in the backup"
                ),
                other,
            );
        }
        let ttl = found.setting(Setting::DefaultTtlMs);
        if ttl.is_some() && !settings.contains(&Setting::DefaultTtlMs(ttl)) {
            return refuse(
                format!("keyspace '{name}' has a default TTL that differs from the backup"),
                other,
            );
        }
    }
    let mut rest: Option<KeyRange> = Some(KeyRange::from(..).within(id_of::<S>(catalog, name)?));
    let at: Timestamp = catalog::timestamp(&cluster.store).await?;
    let page_keys: u32 =
        if SYSTEM_NAMES.contains(&name.as_str()) { cluster.sizes.page_keys } else { 1 };
    while !resumes && let Some(rows) = cluster.list(&mut rest, at, page_keys).await? {
        if rows.iter().any(|row| !can_stay(name, row)) && !planted!(Mutant::RestoreOverKeys) {
            let next = format!("{other} After an interrupted restore, add --resume.");
            return refuse(format!("keyspace '{name}' is not empty"), &next);
        }
    }
    Ok(())
}

/// Returns whether a key is only bookkeeping of clients, which can be merged with that of a backup.
pub(super) fn can_stay(keyspace: &str, Row { key: Key { bytes: key, .. }, found }: &Row) -> bool {
    match keyspace {
        // Tables are compared one by one.
        "kv.system" => is_local_state(key) || keyspaces::defined_by(key).is_some(),
        // Scripts are stored under their digests, and the frontends give their notes a TTL.
        "redis.system" => {
            key == "scripts"
                || Head::from_value(&found.value).is_ok_and(|head| head.expires.is_some())
        }
        "http.system" => true,
        _ => false,
    }
}

/// The absence of those settings that would be in the way.
pub(crate) fn lifted(settings: &[Setting]) -> Vec<Setting> {
    let lift = |setting: &Setting| match setting {
        Setting::DefaultTtlMs(_) => Some(Setting::DefaultTtlMs(None)),
        Setting::BytesMax(_) => Some(Setting::BytesMax(None)),
        _ => None,
    };
    settings.iter().filter_map(lift).collect()
}

/// The settings that only a new keyspace can get.
fn kind(settings: &[Setting]) -> Vec<Setting> {
    settings
        .iter()
        .copied()
        .filter(|it| matches!(it, Setting::Replicas(_) | Setting::Siblings))
        .collect()
}

/// The change after which a keyspace exists, without the settings that would be in the way of its keys.
pub(crate) fn preparation(
    catalog: &Catalog,
    Space { name, settings, .. }: &Space,
    is_sealed: bool,
) -> KeyspaceChange {
    let can_be_sealed: bool = !SYSTEM_NAMES.contains(&name.as_str());
    let seal: Vec<Setting> = Vec::from_iter((is_sealed && can_be_sealed).then_some(seal::SEAL));
    match catalog.named(name) {
        Ok(_) => KeyspaceChange::Alter(name.clone(), [lifted(settings), seal].concat()),
        Err(_) if planted!(Mutant::SettingsBeforeKeys) => {
            KeyspaceChange::Create(name.clone(), settings.clone())
        }
        Err(_) => KeyspaceChange::Create(name.clone(), [kind(settings), seal].concat()),
    }
}

/// The change that empties a keyspace and keeps its grants, after which it is as [`preparation`] would create it.
pub(crate) fn replacement(Space { name, settings, .. }: &Space) -> KeyspaceChange {
    KeyspaceChange::Replace(name.clone(), [kind(settings), vec![seal::SEAL]].concat())
}

/// Seals keyspaces that must be empty, and changes nothing if one is not.
pub(crate) async fn seal_empty<S: Handle>(
    cluster: &Cluster<S>,
    spaces: &[&Space],
) -> Result<(), Error<S::Error>> {
    let store: &S = &cluster.store;
    let check = || async {
        let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
        for space in spaces {
            check_target(cluster, &catalog, space, false).await?;
        }
        Ok::<(), Error<S::Error>>(())
    };
    seal_if(cluster, spaces, check).await
}

/// Seals keyspaces whose keys pass a check, and changes nothing if they do not.
pub(super) async fn seal_if<S: Handle, F: Future<Output = Result<(), Error<S::Error>>>>(
    cluster: &Cluster<S>,
    spaces: &[&Space],
    check: impl Fn() -> F,
) -> Result<(), Error<S::Error>> {
    let store = &cluster.store;
    let mut names: Vec<&str> = spaces.iter().map(|space| space.name.as_str()).collect();
    let sealed_before = seal::sealed_keyspaces(store).await?;
    let catalog = catalog::keyspaces(store).await?.catalog;
    // A restore that is aimed at a cluster in use must not stop its writers even for a moment.
    if names.iter().any(|name| !seal::is_closed(&catalog, name)) {
        check().await?;
    }
    seal::seal(store, &names).await?;
    planted!(Mutant::EmptyBeforeSeal, return Ok(()));
    let recheck = async {
        // A read waits for the transactions that were admitted before the seal, so the check sees their keys.
        let at = catalog::timestamp(store).await?;
        for name in &names {
            if let Ok(id) = id_of::<S>(&catalog, name) {
                cluster.list(&mut Some(KeyRange::from(..).within(id)), at, 1).await?;
            }
        }
        check().await
    };
    let checked = recheck.await;
    if checked.is_err() {
        names.retain(|name| sealed_before.iter().all(|sealed| sealed != name));
        seal::unseal(store, &names).await?;
    }
    checked
}
