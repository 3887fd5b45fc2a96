//! Cluster administration.

use kv_router::Call;
use kv_task::answer;

use crate::{
    Address, AdminReply, AdminRequest, Client, ClientError, Levels, MapView, NodeId, Status,
};

/// # Cluster administration
impl Client {
    /// Returns the status of the node at `address`, as that node sees it.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or the read is not permitted.
    pub async fn status(&self, address: &str) -> Result<Status, ClientError> {
        let address = Address(address.to_owned());
        self.call(Call::Status { address }).await.map(answer::status)
    }

    /// Returns the cluster's members and shard placement, and the leaders that the responding node knows.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or the read is not permitted.
    pub async fn map(&self) -> Result<MapView, ClientError> {
        self.call(Call::Map).await.map(answer::map)
    }

    /// Sends an administrative request, such as a leadership transfer, to the node that is responsible for it.
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`]. It is always safe to retry.
    pub async fn admin(&self, request: AdminRequest) -> Result<AdminReply, ClientError> {
        self.call(Call::Admin(request)).await.map(answer::admin)
    }

    /// Returns the cluster's format version, and the versions that its members support.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable.
    pub async fn levels(&self) -> Result<Levels, ClientError> {
        self.call(Call::Levels).await.map(answer::levels)
    }

    /// Makes the node at `address` reclaim the space of its garbage. Returns at once; the node's [report](Self::report)
    /// says whether it is still compacting.
    ///
    /// # Errors
    /// Fails if the node is unreachable. It is always safe to retry.
    pub async fn compact(&self, address: &str) -> Result<(), ClientError> {
        self.call(Call::Compact { address: Address(address.to_owned()) }).await.map(drop)
    }

    /// Adds the waiting node at `address` to the cluster at `seeds`. Returns its ID once it is durably a member.
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`]. It is always safe to retry.
    pub async fn join(&self, address: &str, seeds: Vec<String>) -> Result<NodeId, ClientError> {
        let seeds = seeds.into_iter().map(Address).collect();
        let call = Call::Join { address: Address(address.to_owned()), seeds };
        self.call(call).await.map(answer::joined)
    }
}
