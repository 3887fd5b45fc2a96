//! Keeps a client's requests within one cluster.
//!
//! Addresses get reused, so the node at a member's address may belong to another cluster. Requests carry no cluster
//! id, and that node would serve them. But nodes of every release state their cluster id in the handshake, so a driver
//! asks [`ClusterPin::check`] before it sends a request on a connection.

use kv_types::id::ClusterId;
use kv_types::wire::{AdminRequest, ClientRequest};

/// The cluster that a client talks to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterPin {
    /// The first cluster that gets a request becomes the client's cluster.
    #[default]
    FirstSeen,
    /// The client is part of a node that has no cluster yet, and must not choose one by itself.
    Pending,
    /// Only this cluster.
    Pinned(ClusterId),
}

/// The reason why a request must not be sent on a connection. *Nothing was changed.*
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterMismatch {
    /// The node belongs to another cluster.
    #[error(
        "the node at this address belongs to another cluster ({found}, expected {expected}) and was skipped; if the \
         cluster was replaced on purpose, restart the client"
    )]
    Foreign {
        /// The client's cluster.
        expected: ClusterId,
        /// The node's cluster.
        found: ClusterId,
    },
    /// One side has no cluster yet. It may join any cluster while the connection is open, so the driver must
    /// reconnect to find out which.
    #[error("the node has not joined a cluster yet")]
    Unformed,
}

impl ClusterPin {
    /// Decides whether `request` may be sent to a node that stated `cluster` in its handshake.
    ///
    /// # Errors
    /// [`ClusterMismatch`] if it may not.
    pub fn check(
        &mut self,
        cluster: Option<ClusterId>,
        request: &ClientRequest,
    ) -> Result<(), ClusterMismatch> {
        planted!(ClusterIdUnchecked, return Ok(()));
        // Operators send these to nodes outside the cluster on purpose, and the responses name the node's cluster.
        let is_about_node: bool = matches!(
            request,
            ClientRequest::Status | ClientRequest::Admin(AdminRequest::Join { .. })
        ) || (cluster.is_none()
            && matches!(request, ClientRequest::Report));
        match (*self, cluster) {
            _ if is_about_node => Ok(()),
            (Self::Pending, _) | (_, None) => Err(ClusterMismatch::Unformed),
            (Self::FirstSeen, Some(found)) => {
                *self = Self::Pinned(found);
                Ok(())
            }
            (Self::Pinned(expected), Some(found)) if expected == found => Ok(()),
            (Self::Pinned(expected), Some(found)) => {
                Err(ClusterMismatch::Foreign { expected, found })
            }
        }
    }

    /// Returns whether a node that stated `cluster` is known to belong to another one. It must not get credentials.
    pub fn is_foreign(self, cluster: Option<ClusterId>) -> bool {
        matches!((self, cluster), (Self::Pinned(expected), Some(found)) if expected != found)
    }
}
