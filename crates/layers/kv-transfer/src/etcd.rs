//! What backups and restores know of the etcd API. A backup has its keys and its revision, but no history or leases.

use std::collections::BTreeMap;

use kv_task::etcd::Home;
use kv_task::{Handle, catalog};
use kv_types::access::UserId;
use kv_types::etcd::{Attached, Op, Query, Status};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::Key;
use kv_types::values::ErrorKind;
use kv_types::{planted, revision};

use crate::cluster::Cluster;
use crate::file::Header;
use crate::mutants::Mutant;

async fn home<S: Handle>(
    store: &S,
    keyspace: Option<KeyspaceId>,
) -> Result<Option<Home>, S::Error> {
    match keyspace.filter(|id| !id.is_eventual()) {
        Some(id) => Home::find(store, id).await.map(Some),
        None => Ok(None),
    }
}

/// The current revision of the etcd keyspace if it counts writes, 0 if it follows the clock, and none if it is
/// inactive.
pub(crate) async fn counted_revision<S: Handle>(
    store: &S,
    keyspace: Option<KeyspaceId>,
) -> Result<Option<i64>, S::Error> {
    let Some(home) = home(store, keyspace).await? else { return Ok(None) };
    Ok(home.status(store).await?.map(|status| if status.is_counted { status.revision } else { 0 }))
}

/// The keys of the etcd keyspace that have a lease at a timestamp, with their versions.
pub async fn leased_etcd_keys<S: Handle>(
    cluster: &Cluster<S>,
    keyspace: Option<KeyspaceId>,
    at: Timestamp,
) -> Result<BTreeMap<Key, Timestamp>, S::Error> {
    let Some(home) = home(&cluster.store, keyspace).await? else { return Ok(BTreeMap::new()) };
    let attached: Vec<Attached> =
        home.list(&cluster.store, at, |from| Query::Attached(None, from)).await?;
    Ok(attached
        .into_iter()
        .map(|(bytes, version)| (Key { keyspace: home.keyspace, bytes }, version))
        .collect())
}

/// Lets revisions continue from those of a file that is about to be loaded, whose create revisions are kept.
pub(crate) async fn prepare<S: Handle>(
    cluster: &Cluster<S>,
    keyspace: Option<KeyspaceId>,
    header: &Header,
) -> Result<(), S::Error> {
    let Some(home) = home(&cluster.store, keyspace).await? else { return Ok(()) };
    home.activate(&cluster.store, cluster.system_keyspace().await?, header.etcd_revision())
        .await
        .map(drop)
}

/// Ends a restore: all keys have new revisions, so clients must list them again rather than resume their watches.
/// The source had `known` at `at`, or no more than this cluster has now.
pub(crate) async fn finish<S: Handle>(
    cluster: &Cluster<S>,
    keyspace: KeyspaceId,
    (known, at): (i64, Timestamp),
) -> Result<(), S::Error> {
    let store: &S = &cluster.store;
    let Some(home) = home(store, Some(keyspace)).await? else { return Ok(()) };
    // Clients may have seen revisions of the source that no backup has. Each took a timestamp, which bounds them.
    let mut margin: i64 =
        (revision::of(catalog::timestamp(store).await?) - revision::of(at)).max(0);
    planted!(Mutant::EtcdMarginMissing, margin = 0);
    let Status { is_counted, revision, .. } =
        home.activate(store, cluster.system_keyspace().await?, 0).await?;
    // A watch that has seen everything resumes at the next revision, which must be compacted too.
    let first: i64 = revision.max(known) + margin + 2;
    let op = Op::Activate { is_counted, first, retention: Default::default() };
    let failed =
        |_| ErrorKind::Invalid.because(format!("cannot continue etcd revisions at {first}"));
    home.write(store, UserId::ANONYMOUS, op).await?.map_err(failed)?;
    Ok(())
}
