//! The cluster id check of the handshake, in scenarios where another cluster can answer at a member's address.
//!
//! Simulated messages have an address but no connection, so one may reach a later process than the one it was sent to.
//! The check therefore runs when a message arrives, and takes no time. A caller's first message to a process opens a
//! connection, which keeps the cluster id of that moment, as a real one does.

use std::sync::{Arc, OnceLock};

use kv_core::tables::SortedMap;
use kv_router::ClusterPin;
use kv_types::id::ClusterId;
use kv_types::wire::{self, Frame};

use crate::engine::ProcessId;

/// The id of the cluster under test, once it is formed. All callers are pinned to it, like the frontends of a node: one
/// that happened to reach the other cluster first would rightly stay there, and fail the checks.
pub(in crate::kv) type HomeCluster = Arc<OnceLock<ClusterId>>;

/// The connections to one server process.
#[derive(Debug)]
pub(in crate::kv) struct Handshakes {
    home: HomeCluster,
    /// The cluster id that each caller was told.
    stated: SortedMap<ProcessId, Option<ClusterId>>,
}

impl Handshakes {
    pub(in crate::kv) fn new(home: HomeCluster) -> Self {
        Self { home, stated: SortedMap::new() }
    }

    /// Returns whether the sender would have sent this message to a process that is now in `cluster`.
    pub(in crate::kv) fn admits(
        &mut self,
        from: ProcessId,
        bytes: &[u8],
        cluster: Option<ClusterId>,
    ) -> bool {
        let mut pin: ClusterPin =
            self.home.get().copied().map_or(ClusterPin::Pending, ClusterPin::Pinned);
        let Some(requests) = wire::decode(bytes).ok().and_then(Frame::into_requests) else {
            // Nodes reject the handshake of a peer from another cluster.
            return !pin.is_foreign(cluster);
        };
        let stated: Option<ClusterId> = *self.stated.entry(from).or_insert(cluster);
        let is_admitted: bool =
            requests.iter().all(|(request, _)| pin.check(stated, &request.body).is_ok());
        if !is_admitted {
            // The caller closes the connection.
            self.stated.remove(&from);
        }
        is_admitted
    }
}
