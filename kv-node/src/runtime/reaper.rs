//! The end of leases, which the leader of the meta group looks after. A cluster that never had one runs nothing here.

use std::future::pending;
use std::sync::Arc;

use kv_client::Client;
use kv_core::access::{Caller, UserId};
use kv_core::id::Address;
use tokio::sync::watch;

use crate::security::Security;

/// Reaps while `reaps` is true, as a client of the node at `own`.
pub(crate) async fn run(mut reaps: watch::Receiver<bool>, own: Address, security: Arc<Security>) {
    loop {
        let is_due: bool = *reaps.borrow_and_update();
        tokio::select! {
            changed = reaps.changed() => if changed.is_err() { return },
            () = async { if is_due { reap(&own, &security).await } else { pending().await } } => {}
        }
    }
}

/// Returns only if it cannot begin.
async fn reap(own: &Address, security: &Security) {
    let client = Client::connect_with(vec![own.0.clone()], security.client_options());
    if let Ok(client) = client
        && let Ok(leases) = client.calling_as(Caller::Upkeep).leases().await
    {
        let is_removed = |user: UserId| {
            security.access.borrow().as_ref().is_some_and(|access| access.is_removed(user))
        };
        match leases.reap_with(is_removed).await {}
    }
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
}
