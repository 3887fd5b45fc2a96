//! The traffic of a node about eventual keyspaces, as its driver sees it.

use std::mem;

use kv_core::node::{Arrival, Event, IgnoreReason, Node, Output};
use kv_types::eventual::{Message, Request, Subject};
use kv_types::id::{LogIndex, NodeId, RequestHandle, ShardId};
use kv_types::machine::{LocalQuery, Query};
use kv_types::read::{Answer, LocalAnswer};
use kv_types::storage::{Entry, Read, StorageReply, StorageRequest};
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ClientRequest, PeerFrame, PeerMessage};

use crate::engine::Outbox;
use crate::kv::note::Note;

/// Something that has entered or left a node. Entries and reads are those of its own log.
#[derive(Debug)]
pub(super) enum Seen {
    Request(RequestHandle, Box<Request>),
    Reply(RequestHandle, Box<ClientReply>),
    Received(NodeId, Box<Message>),
    /// A node that the map does not have: it was removed, or a frame from it was dropped.
    Stranger(NodeId),
    Sent(NodeId, Box<Message>),
    Append(Vec<Entry>),
    Durable(LogIndex),
    Apply(Vec<Entry>),
    Applied(LogIndex),
    /// The millisecond as of which a page is read.
    PageTime(RequestHandle, u64),
    Read(Box<LocalAnswer>),
    Damaged,
    /// Some of its rows are corrupt.
    Corrupt,
}

/// The traffic of a node about eventual keyspaces in one step.
#[derive(Debug)]
pub(crate) struct Traffic {
    pub(super) node: NodeId,
    /// In the first step of a process: the life of its store.
    pub(super) start: Option<u64>,
    /// The node's own clock.
    pub(super) clock: Instant,
    pub(super) seen: Vec<Seen>,
}

/// The collector of one process.
#[derive(Debug, Default)]
pub(crate) struct Tap {
    seen: Vec<Seen>,
    open: Vec<RequestHandle>,
    /// The node's id, once it has started.
    me: Option<NodeId>,
    has_new_map: bool,
}

fn messages(frame: &PeerFrame) -> impl Iterator<Item = Box<Message>> {
    frame.messages.iter().filter_map(|message| match message {
        PeerMessage::Eventual(message) => Some(message.clone()),
        _ => None,
    })
}

impl Tap {
    pub(crate) fn on_arrival(&mut self, arrival: &Arrival) {
        match arrival {
            Arrival::Request { handle, body: ClientRequest::Eventual(request), .. } => {
                self.open.push(*handle);
                self.seen.push(Seen::Request(*handle, request.clone()));
            }
            // A node ignores the frames for the one that had its address before.
            Arrival::Receive(frame) if self.me.is_none_or(|me| me == frame.to) => {
                self.seen
                    .extend(messages(frame).map(|message| Seen::Received(frame.from, message)));
            }
            Arrival::Stored(StorageReply::Appended { written, .. }) => {
                let own = written.iter().filter(|(shard, _)| *shard == ShardId::LOCAL);
                self.seen.extend(own.map(|(_, last)| Seen::Durable(last.index)));
            }
            Arrival::Stored(StorageReply::Read { result: Ok(Answer::Local(answer)), .. }) => {
                self.seen.push(Seen::Read(answer.clone()));
            }
            Arrival::Stored(StorageReply::Applied { shard: ShardId::LOCAL, applied, .. }) => {
                self.seen.push(Seen::Applied(applied.index))
            }
            Arrival::Stored(StorageReply::Corruption(report))
                if report.ranges.iter().any(|range| range.rows.shard == ShardId::LOCAL) =>
            {
                self.seen.push(Seen::Corrupt)
            }
            _ => {}
        }
    }

    pub(crate) fn on_output(&mut self, output: &Output) {
        match output {
            Output::Reply { handle, body } if self.open.contains(handle) => {
                self.open.retain(|other| other != handle);
                self.seen.push(Seen::Reply(*handle, body.clone().into()));
            }
            Output::Send(frame) => {
                self.seen.extend(messages(frame).map(|message| Seen::Sent(frame.to, message)))
            }
            Output::Event(Event::FrameIgnored { from, reason: IgnoreReason::UnknownSender }) => {
                self.seen.push(Seen::Stranger(*from))
            }
            Output::Event(Event::MapChanged { .. }) => self.has_new_map = true,
            Output::Event(Event::Damaged(_) | Event::Interrupted(_)) => {
                self.seen.push(Seen::Damaged)
            }
            Output::Store(StorageRequest::Append(append)) => {
                let own = append.writes.iter().filter(|write| write.shard == ShardId::LOCAL);
                self.seen.extend(own.map(|write| Seen::Append(write.entries.clone())));
            }
            Output::Store(StorageRequest::Apply { shard: ShardId::LOCAL, entries }) => {
                self.seen.push(Seen::Apply(entries.clone()))
            }
            Output::Store(StorageRequest::Read(Read {
                handle,
                query: Query::Local(query),
                ..
            })) => {
                if let LocalQuery::Page(Subject::Page { .. }, now_ms) = **query {
                    self.seen.push(Seen::PageTime(*handle, now_ms));
                }
            }
            _ => {}
        }
    }

    /// Ends a step.
    pub(crate) fn flush(&mut self, node: &Node, clock: Instant, out: &mut Outbox<Note>) {
        let start: Option<u64> =
            self.me.replace(node.identity().node).is_none().then(|| node.identity().life);
        if mem::take(&mut self.has_new_map) {
            let removed = node.map().into_iter().flat_map(|map| &map.removed);
            self.seen.extend(removed.map(|member| Seen::Stranger(member.id)));
        }
        if start.is_some() || !self.seen.is_empty() {
            let seen: Vec<Seen> = mem::take(&mut self.seen);
            out.note(Note::Client(Box::new(Traffic {
                node: node.identity().node,
                start,
                clock,
                seen,
            })));
        }
    }
}
