//! The outputs of a node, some of which must wait for the disk.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem;

use kv_types::eventual::Cells;
use kv_types::id::{AppendId, ClusterId, Incarnation, NodeId};
use kv_types::wire::repair::RepairMessage;
use kv_types::wire::{MapMessage, PeerFrame, PeerMessage, RaftMessage, SnapshotMessage};

use crate::gossip::MESSAGE_BYTES_MAX;
use crate::node::Output;

/// Limit on the entries in one frame, unless a single message is larger. It is so small that a
/// heartbeat behind the frame is not late.
const BULK_FRAME_BYTES_MAX: usize = 256 * 1024;

/// Outputs in order, messages by peer, and messages held back until a write is durable.
///
/// - Appends become durable in the order of their ids, so one number says which are.
/// - No message leaves before the append that it depends on is durable.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) outputs: VecDeque<Output>,
    /// The control messages and the bulk messages of this step, by peer and in the order of the peers.
    lanes: Vec<(NodeId, [Vec<PeerMessage>; 2])>,
    held: BTreeMap<AppendId, Vec<(NodeId, PeerMessage)>>,
    durable: AppendId,
}

/// The sender of a frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender {
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
}

impl Outbox {
    pub(crate) fn push(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    pub(crate) fn send(&mut self, to: NodeId, message: PeerMessage) {
        let is_bulk = matches!(
            &message,
            PeerMessage::Raft { message: RaftMessage::Append { .. }, .. }
                | PeerMessage::Snapshot(SnapshotMessage::Chunk { .. })
        ) || matches!(&message, PeerMessage::Eventual(it) if it.cells().is_some())
            || matches!(&message, PeerMessage::Repair(it) if matches!(**it, RepairMessage::Copy(_)));
        let at = self.lanes.binary_search_by_key(&to, |(peer, _)| *peer).unwrap_or_else(|at| {
            self.lanes.insert(at, (to, Default::default()));
            at
        });
        self.lanes[at].1[usize::from(is_bulk)].push(message);
    }

    /// Drops all messages, also those that wait for the disk or for the driver.
    pub(crate) fn drop_messages(&mut self) {
        self.lanes.clear();
        self.held.clear();
        self.outputs.retain(|output| !matches!(output, Output::Send(_)));
    }

    /// Sends a message once `append` is durable.
    pub(crate) fn send_after(&mut self, append: AppendId, to: NodeId, message: PeerMessage) {
        if append <= self.durable {
            self.send(to, message);
        } else {
            self.held.entry(append).or_default().push((to, message));
        }
    }

    /// Returns whether `append` is durable.
    pub(crate) fn is_durable(&self, append: AppendId) -> bool {
        append <= self.durable
    }

    /// All appends up to this one are durable: sends the messages that waited for them.
    pub(crate) fn on_durable(&mut self, append: AppendId) {
        assert!(append > self.durable, "appends are answered once and in order");
        self.durable = append;
        while let Some(held) = self.held.first_entry().filter(|held| *held.key() <= append) {
            held.remove().into_iter().for_each(|(to, message)| self.send(to, message));
        }
    }

    /// Panics if a promise of the type is broken between two steps.
    pub(crate) fn check_invariants(&self) {
        assert!(self.lanes.is_empty(), "a step packs all its messages");
        let first = self.held.keys().next();
        assert!(first.is_none_or(|append| *append > self.durable), "durable promises are sent");
    }

    /// Makes frames of all messages. Each peer gets one frame with the control messages and as many
    /// bulk messages as fit, and then further frames for the other bulk messages.
    pub(crate) fn pack(&mut self, sender: Sender) {
        let mut lanes = mem::take(&mut self.lanes);
        for (to, [mut messages, bulk]) in lanes.drain(..) {
            messages.reserve_exact(bulk.len());
            let mut bytes = 0;
            for message in bulk {
                let size = size(&message);
                if bytes > 0 && bytes + size > BULK_FRAME_BYTES_MAX {
                    self.push_frame(sender, to, mem::take(&mut messages));
                    bytes = 0;
                }
                bytes += size;
                messages.push(message);
            }
            self.push_frame(sender, to, messages);
        }
        self.lanes = lanes;
    }

    fn push_frame(&mut self, sender: Sender, to: NodeId, messages: Vec<PeerMessage>) {
        self.outputs.push_back(Output::Send(PeerFrame {
            cluster: sender.cluster,
            from: sender.node,
            from_incarnation: sender.incarnation,
            to,
            messages,
        }));
    }
}

fn size(message: &PeerMessage) -> usize {
    match message {
        PeerMessage::Raft { message: RaftMessage::Append { entries, .. }, .. } => {
            64 + entries.iter().map(|(_, payload)| payload.len() + 16).sum::<usize>()
        }
        PeerMessage::Snapshot(SnapshotMessage::Chunk { chunk, .. }) => 64 + chunk.bytes.len(),
        PeerMessage::Map(MapMessage::Map(map)) => 64 * (2 + map.members.len() + map.shards.len()),
        PeerMessage::Access(message) => kv_types::codec::encoded_bytes(message),
        PeerMessage::Map(_)
        | PeerMessage::Snapshot(_)
        | PeerMessage::Forward(_)
        | PeerMessage::Raft { .. }
        | PeerMessage::Formation(_)
        | PeerMessage::Confirm { .. }
        | PeerMessage::Confirmed(_)
        | PeerMessage::Oracle(_)
        | PeerMessage::Txn(_)
        | PeerMessage::SafeTime(_)
        | PeerMessage::Level(_)
        | PeerMessage::Keyspace(_)
        | PeerMessage::Schema(_)
        | PeerMessage::Traced { .. }
        | PeerMessage::Clock { .. }
        | PeerMessage::Run(_)
        | PeerMessage::Leaders(_)
        | PeerMessage::ProbeReply(_)
        | PeerMessage::Watchdog(_)
        | PeerMessage::OwnZone(_)
        | PeerMessage::Zones(_)
        | PeerMessage::Diverged { .. } => 64,
        PeerMessage::Eventual(message) => 64 + message.cells().map_or(0, Cells::size),
        PeerMessage::Repair(message) => kv_types::codec::encoded_bytes(message),
        PeerMessage::Probe(probe) => 64 + probe.padding.len(),
        PeerMessage::Gossip(_) => MESSAGE_BYTES_MAX,
    }
}
