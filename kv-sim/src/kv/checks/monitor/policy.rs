//! Finds the decisions that a node has made in a step, and has each judged by what the node knew.

use std::time::Duration;

use kv_core::node::{Arrival, LinkState, Node};
use kv_types::id::NodeId;
use kv_types::marks::Mark;
use kv_types::plan::Change;
use kv_types::time::Instant;
use kv_types::wire::{ClientRequest, ForwardMessage, NodeRequest, PeerMessage};

use super::logs::Logs;
use super::peers::Peers;
use super::placement::Placement;
use super::removals;
use super::rule::Verdict;
use crate::kv::marks;

#[derive(Debug, Default)]
pub(super) struct Policy {
    peers: Peers,
    pub(super) placement: Placement,
    /// The requests of this step that may change the members, each with its change if that must be safe.
    changes: Vec<Option<Change>>,
}

impl Policy {
    pub(super) fn new(leader_pause: Duration) -> Self {
        Self { placement: Placement::new(leader_pause), ..Self::default() }
    }

    pub(super) fn on_arrival(&mut self, (now, node): (Instant, NodeId), arrival: &Arrival) {
        self.placement.on_arrival(now, arrival);
        match arrival {
            Arrival::Request { body: ClientRequest::Admin(request), .. } => {
                self.changes.push(removals::unforced_change(request));
            }
            Arrival::Request { body: ClientRequest::AddMember { .. }, .. } => {
                self.changes.push(None)
            }
            Arrival::Link { peer, state: LinkState::Down } => self.peers.on_link_down(now, *peer),
            // An earlier node of this server may still get frames.
            Arrival::Receive(frame) if frame.to == node => {
                self.peers.on_frame(now, frame);
                for message in &frame.messages {
                    self.placement.on_received(now, frame.from, message);
                    if let PeerMessage::Forward(ForwardMessage::Request { request, .. }) = message {
                        self.changes.push(match request {
                            NodeRequest::Admin(request) => removals::unforced_change(request),
                            _ => None,
                        });
                    }
                }
            }
            _ => {}
        }
    }

    /// Failpoints tell which steps have made a decision, so that all others cost nothing.
    pub(super) fn after_step(&mut self, (now, node): (Instant, &Node), logs: &mut Logs) -> Verdict {
        let reached: Vec<usize> = marks::take_since_last_step();
        let has_reached = |mark: Mark| reached.contains(&(mark as usize));
        // Among several requests it is unknown which one was accepted.
        if let [Some(change)] = std::mem::take(&mut self.changes)[..]
            && has_reached(Mark::MembersProposed)
        {
            removals::on_proposed((now, node), change, &self.peers)?;
        }
        if has_reached(Mark::HandoverBegun) {
            for (shard, to, _) in node.transfers().filter(|(.., begun_at)| *begun_at == now) {
                self.placement.on_transfer((now, node), (shard, to), &self.peers, logs)?;
            }
        }
        Ok(())
    }
}
