//! What one node has learned about its peers, against which its decisions are judged.

use std::time::Duration;

use kv_core::tables::SortedMap;
use kv_types::id::NodeId;
use kv_types::runs::{Run, RunMessage};
use kv_types::time::Instant;
use kv_types::wire::{PeerFrame, PeerMessage};

/// Failures are forgotten after this time, and double the backoff at most so often.
const FAILURE_MEMORY: Duration = Duration::from_secs(900);
const DOUBLINGS_MAX: u32 = 5;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peer {
    pub(super) heard_at: Option<Instant>,
    /// From its last confirmation: whether it wants no leadership, and since when its disk is full.
    pub(super) is_unfit: bool,
    pub(super) full_since: Option<Instant>,
    /// How often its connection has broken after a confirmation, and the last time. The node may count more failures.
    pub(super) failures: Option<(u32, Instant)>,
    has_confirmed: bool,
    /// The last run that it has introduced. The node may drop its frames until it has accepted that run, after which
    /// the introductions end.
    run: Option<Run>,
}

#[derive(Debug, Default)]
pub(super) struct Peers(SortedMap<NodeId, Peer>);

impl Peers {
    pub(super) fn get(&self, node: NodeId) -> Peer {
        self.0.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn on_frame(&mut self, now: Instant, frame: &PeerFrame) {
        let peer: &mut Peer = self.0.entry(frame.from).or_default();
        peer.heard_at = Some(now);
        let mut is_taken: bool = true;
        if let Some(PeerMessage::Run(RunMessage::Stamp { mark, introduction, is_asking, .. })) =
            frame.messages.last()
        {
            if introduction.is_some() && !is_asking {
                peer.run = Some(mark.run);
            }
            is_taken = introduction.is_none() && peer.run == Some(mark.run);
        }
        for message in &frame.messages {
            if let PeerMessage::Confirmed(confirmation) = message {
                peer.is_unfit = confirmation.is_unfit;
                peer.has_confirmed |= is_taken;
                peer.full_since = peer.full_since.or(Some(now)).filter(|_| confirmation.is_full);
            }
        }
    }

    pub(super) fn on_link_down(&mut self, now: Instant, node: NodeId) {
        if let Some(peer) = self.0.get_mut(&node).filter(|peer| peer.has_confirmed) {
            let recent = peer.failures.filter(|(_, at)| now < *at + FAILURE_MEMORY);
            let count: u32 = recent.map_or(1, |(count, _)| DOUBLINGS_MAX.min(count + 1));
            (peer.failures, peer.has_confirmed) = (Some((count, now)), false);
        }
    }
}
