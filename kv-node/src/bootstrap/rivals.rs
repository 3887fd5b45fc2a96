//! Detects that `kv-node recover` was run on two nodes of one cluster.
//!
//! Each of them has removed the other, so they never talk, and both would serve clients under the same cluster id. A
//! node of a recovered cluster therefore asks the addresses of the removed members for their map: before it serves, and
//! then periodically, in case the other side starts later or was behind a partition.
//!
//! **What this leaves out:** two sides of which neither can reach the other's recovered node at its old address.

use std::time::Duration;

use kv_client::tls::Tls;
use kv_types::cluster::ClusterMap;
use kv_types::id::{Address, NodeId};
use kv_types::wire::{ClientReply, ReplyFrame};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bootstrap::discovery::ask_for_map;
use crate::error::NodeError;

/// A rival that cannot find this cluster serves for about two of these.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Looks for another recovered cluster with the same id.
#[derive(Debug)]
pub(crate) struct RivalCheck {
    /// The map with which the node has started.
    pub(crate) map: ClusterMap,
    pub(crate) cluster_name: String,
    pub(crate) tls: Option<Tls>,
}

impl RivalCheck {
    /// # Errors
    /// [`NodeError::RecoveredTwice`], if a rival that is at least as large serves already.
    pub(crate) async fn check_before_serving(&self, me: NodeId) -> Result<(), NodeError> {
        // Two nodes that start together time out on each other. The one with the higher id then asks again.
        for below in [NodeId(u64::MAX), me] {
            let mut rivals = self.find_rivals(below).await.into_iter();
            let larger = rivals.find(|(_, map)| map.members.len() >= self.map.members.len());
            if let Some((address, _)) = larger {
                return Err(NodeError::RecoveredTwice { address });
            }
        }
        Ok(())
    }

    /// Hands the maps of rivals to the executor. The core knows the current members, and decides which side stops.
    pub(crate) async fn watch(self, maps: mpsc::Sender<ClusterMap>) {
        while !maps.is_closed() {
            for (_, map) in self.find_rivals(NodeId(u64::MAX)).await {
                _ = maps.send(map).await;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn find_rivals(&self, below: NodeId) -> Vec<(Address, ClusterMap)> {
        let mut answers: JoinSet<Option<(Address, ClusterMap)>> = JoinSet::new();
        for address in addresses_to_ask(&self.map, below) {
            let (cluster_name, tls) = (self.cluster_name.clone(), self.tls.clone());
            answers.spawn(async move {
                match ask_for_map(&address, cluster_name, tls.as_ref()).await {
                    Ok(ReplyFrame { body: ClientReply::Map(view), .. }) => {
                        Some((address, view.map))
                    }
                    Ok(_) | Err(_) => None,
                }
            });
        }
        let maps = answers.join_all().await.into_iter().flatten();
        maps.filter(|(_, map)| self.map.is_rival_of(map)).collect()
    }
}

/// The addresses of the removed members with an id below this one. One that a current member has taken over is left
/// out: that member may be starting too, or be this node, and would only let the question time out.
fn addresses_to_ask(map: &ClusterMap, below: NodeId) -> Vec<Address> {
    let removed = map.removed.iter().filter(|it| it.id < below).map(|it| it.address.clone());
    removed.filter(|address| map.members.iter().all(|it| it.address != *address)).collect()
}

#[cfg(test)]
mod tests {
    use kv_types::cluster::{ClusterRecord, Member, MemberState};
    use kv_types::id::{ClusterId, Incarnation, LogIndex};

    use super::*;

    #[test]
    fn an_address_that_a_member_has_taken_over_is_not_asked() {
        let member = |id: u64, address: &str| Member {
            id: NodeId(id),
            incarnation: Incarnation(id),
            address: Address(address.into()),
            state: MemberState::Active,
        };
        let members = vec![member(1, "a:1"), member(2, "b:1"), member(3, "c:1")];
        let record = ClusterRecord { id: ClusterId(7), members, shard_count: 1, replica_count: 3 };
        let mut map = kv_types::ring::initial_map(&record).with_only(NodeId(3), LogIndex(0));
        map.members.push(member(4, "a:1"));
        assert_eq!(addresses_to_ask(&map, NodeId(u64::MAX)), [Address("b:1".into())]);
    }
}
