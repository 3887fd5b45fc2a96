//! Detects that `kv-node recover` was run on two nodes of one cluster.
//!
//! Each of them has removed the other, so they never talk, and both would serve clients under the same cluster id. A
//! node of a recovered cluster therefore asks the addresses of the removed members for their map: before it serves, and
//! then periodically, in case a partition has hidden them. The smaller cluster stops, and keeps its data.

use std::future::pending;
use std::time::Duration;

use kv_client::tls::Tls;
use kv_types::cluster::ClusterMap;
use kv_types::id::Address;
use kv_types::wire::{ClientReply, ReplyFrame};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bootstrap::discovery::ask_for_map;
use crate::error::NodeError;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Looks for another recovered cluster with the same id.
#[derive(Clone, Debug)]
pub(crate) struct RivalCheck {
    pub(crate) cluster_name: String,
    pub(crate) tls: Option<Tls>,
}

impl RivalCheck {
    /// # Errors
    /// [`NodeError::RecoveredTwice`], if the node with this map must not serve.
    pub(crate) async fn check(&self, own: &ClusterMap) -> Result<(), NodeError> {
        if !own.is_recovered() {
            return Ok(());
        }
        let mut answers: JoinSet<Option<(Address, ClusterMap)>> = JoinSet::new();
        for removed in &own.removed {
            let (this, address) = (self.clone(), removed.address.clone());
            answers.spawn(async move { this.map_at(&address).await.map(|map| (address, map)) });
        }
        let mut maps = answers.join_all().await.into_iter().flatten();
        let rival =
            maps.find(|(_, map)| own.is_rival_of(map) && map.members.len() >= own.members.len());
        rival.map_or(Ok(()), |(address, _)| Err(NodeError::RecoveredTwice { address }))
    }

    /// Repeats the check for the node at `own_address`, which has started with `first`, until it fails.
    pub(crate) async fn watch(self, own_address: Address, first: Option<ClusterMap>) -> NodeError {
        if !first.is_some_and(|map| map.is_recovered()) {
            return pending().await;
        }
        loop {
            sleep(CHECK_INTERVAL).await;
            // The cluster may have grown since the start.
            if let Some(own) = self.map_at(&own_address).await
                && let Err(error) = self.check(&own).await
            {
                return error;
            }
        }
    }

    async fn map_at(&self, address: &Address) -> Option<ClusterMap> {
        match ask_for_map(address, self.cluster_name.clone(), self.tls.as_ref()).await {
            Ok(ReplyFrame { body: ClientReply::Map(view), .. }) => Some(view.map),
            Ok(_) | Err(_) => None,
        }
    }
}
