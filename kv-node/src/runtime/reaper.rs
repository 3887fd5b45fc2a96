//! Runs the reaper of leases on the leader of the meta group. A cluster that never had a lease runs nothing here.

use std::collections::BTreeSet;
use std::sync::Arc;

use kv_client::Client;
use kv_types::access::{Caller, UserId};
use kv_types::id::{Address, KeyspaceId};
use kv_types::keyspace::{Catalog, Keyspace};
use kv_types::lease::LeaseId;
use kv_types::revision;
use tokio::sync::watch;

use crate::security::Security;

/// The node's catalog while it has to run the reaper. Unlike a client's, it tells dropped keyspaces from purged ones.
pub(crate) type Duty = Option<Arc<Catalog>>;

/// Reaps while on duty, as a client of the node at `own`.
pub(crate) async fn run(duty: watch::Receiver<Duty>, own: Address, security: Arc<Security>) {
    let mut changes: watch::Receiver<Duty> = duty.clone();
    while changes.wait_for(Option::is_some).await.is_ok() {
        tokio::select! {
            is_closed = async { changes.wait_for(Option::is_none).await.is_err() } => if is_closed { return },
            () = reap(&own, &security, &duty) => {}
        }
    }
}

/// Returns only if it cannot begin.
async fn reap(own: &Address, security: &Security, duty: &watch::Receiver<Duty>) {
    let client = Client::connect_with(vec![own.0.clone()], security.client_options());
    if let Ok(client) = client
        && let Ok(leases) = client.calling_as(Caller::Upkeep).leases().await
    {
        let is_removed = |user: UserId| {
            security.access.borrow().as_ref().is_some_and(|access| access.is_removed(user))
        };
        let is_purged = |id: KeyspaceId| {
            duty.borrow()
                .as_ref()
                .is_some_and(|catalog| catalog.knows(id) && catalog.get(id).is_none())
        };
        let etcd_keyspaces = || duty.borrow().as_deref().map(etcd_keyspaces).unwrap_or_default();
        // Until the first round has ended, any lease may be an etcd lease of 0.4.0.
        let linked: watch::Sender<Option<BTreeSet<i64>>> = watch::Sender::new(None);
        let on_linked = |ids: BTreeSet<i64>| _ = linked.send_replace(Some(ids));
        let is_shared = |id: LeaseId| {
            linked.borrow().as_ref().is_none_or(|ids| ids.contains(&id.number.cast_signed()))
        };
        tokio::select! {
            never = leases.reap_with(is_removed, is_shared, is_purged) => never,
            never = kv_etcd::keep_converting_leases(&leases, etcd_keyspaces, on_linked) => never,
        }
    }
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
}

/// The keyspaces that have the etcd API's name, or had it when they were dropped.
fn etcd_keyspaces(catalog: &Catalog) -> Vec<KeyspaceId> {
    let is_etcd = |it: &&Keyspace| {
        it.retired().map_or(it.name.as_str(), |(name, _)| name) == revision::KEYSPACE
    };
    catalog.keyspaces.iter().filter(is_etcd).map(|it| it.id).collect()
}
