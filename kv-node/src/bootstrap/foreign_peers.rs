//! Members of other clusters with the same name that connect to this node.
//!
//! Such a member expects one of its peers at this address. Either this node was that peer and has lost its data
//! directory, or the address was reused. The node cannot tell which, so it never joins the caller's cluster by itself,
//! and never stops serving because of a call. Calls only keep it from
//! [forming](crate::bootstrap::founders) a new cluster, and
//! show up in the log, in reports and in metrics.

use std::net::IpAddr;
use std::time::Duration;

use kv_core::observe::ForeignPeer;
use kv_types::id::ClusterId;
use kv_types::wire::PeerHello;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a call is reported. A member retries at least twice a second.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// Without TLS anybody can claim any id, so this bounds the memory and the rate of log messages.
const PEERS_MAX: usize = 16;

/// The calls that a node has received. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ForeignPeers(watch::Sender<Calls>);

#[derive(Debug, Default)]
struct Calls {
    /// The last caller from any cluster while this node had none.
    before_forming: Option<ForeignPeer>,
    /// Callers from other clusters since then, each with the time of its last call.
    rejected: Vec<(ForeignPeer, Instant)>,
}

impl ForeignPeers {
    /// Records the handshake of a peer with the same cluster name, unless it is in this node's cluster, `own`.
    pub(crate) fn note(&self, own: Option<ClusterId>, hello: &PeerHello, host: IpAddr) {
        let Some(cluster) = hello.cluster.filter(|cluster| Some(*cluster) != own) else { return };
        let mut peer = ForeignPeer::default();
        peer.cluster = cluster.to_string();
        peer.node = hello.node.to_string();
        peer.host = host.to_canonical().to_string();
        self.0.send_modify(|calls| match own {
            None => calls.before_forming = Some(peer),
            Some(_) => calls.reject(peer, Instant::now()),
        });
    }

    /// Waits until a member of any cluster has called while this node had no cluster.
    pub(crate) async fn caller_before_forming(&self) -> Option<ForeignPeer> {
        let mut calls: watch::Receiver<Calls> = self.0.subscribe();
        calls.wait_for(|calls| calls.before_forming.is_some()).await.ok()?.before_forming.clone()
    }

    /// The members of other clusters that were rejected recently.
    pub(crate) fn recent(&self) -> Vec<ForeignPeer> {
        self.0.borrow().recent(Instant::now())
    }
}

impl Calls {
    fn reject(&mut self, peer: ForeignPeer, now: Instant) {
        self.rejected.retain(|(_, at)| now < *at + REPORTED_FOR);
        if let Some((_, at)) = self.rejected.iter_mut().find(|(known, _)| *known == peer) {
            *at = now;
        } else if self.rejected.len() < PEERS_MAX {
            tracing::warn!(
                "another cluster with the same name expects a member at this address: rejected {peer}. This node keeps \
                 serving its own cluster. {}",
                ForeignPeer::ADVICE
            );
            self.rejected.push((peer, now));
        }
    }

    fn recent(&self, now: Instant) -> Vec<ForeignPeer> {
        let recent = self.rejected.iter().filter(|(_, at)| now < *at + REPORTED_FOR);
        recent.map(|(peer, _)| peer.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_are_bounded_and_reported_only_while_they_keep_calling() {
        let peer = |number: usize| {
            let mut peer = ForeignPeer::default();
            peer.node = format!("n{number}");
            peer
        };
        let (mut calls, start) = (Calls::default(), Instant::now());
        (0..100).for_each(|number| calls.reject(peer(number), start));
        assert_eq!(calls.recent(start).len(), PEERS_MAX);
        calls.reject(peer(1), start + REPORTED_FOR / 2);
        calls.reject(peer(99), start + REPORTED_FOR);
        assert_eq!(calls.recent(start + REPORTED_FOR), [peer(1), peer(99)]);
        assert_eq!(calls.recent(start + 2 * REPORTED_FOR), []);
    }
}
