//! The connections of a client to the nodes: they turn a router's requests into frames, and frames into its inputs.

use kv_core::tables::SortedMap;
use kv_router::RouterInput;
use kv_types::codec;
use kv_types::id::Address;
use kv_types::wire::{
    self, ClientRequest, Context, Frame, ReadBatcher, ReplyFrame, RequestFrame, RequestPacker,
};

use crate::engine::{Input, Outbox, ProcessId};
use crate::kv::cluster::relay::Relayed;
use crate::kv::cluster::replica::{address_of, server_at};
use crate::kv::note::Note;

/// The distance between the correlation numbers of two lives of a client.
pub(crate) const CORRELATIONS_PER_LIFE: u64 = 1 << 32;

/// The connections of one process.
#[derive(Debug)]
pub(crate) struct Line {
    packers: SortedMap<ProcessId, (RequestPacker, ReadBatcher)>,
    /// Added to correlation numbers, so that a restarted client ignores the replies to its earlier lives.
    pub(crate) correlation_base: u64,
    /// The last node that replied.
    pub(crate) heard_from: ProcessId,
    /// The number of requests about eventual keyspaces.
    pub(crate) attempt_count: u64,
    /// The requests after which the client crashes; none if it does not.
    pub(crate) sends_left: Option<u64>,
}

impl Line {
    pub(crate) fn new() -> Self {
        Self {
            packers: SortedMap::new(),
            correlation_base: 0,
            heard_from: ProcessId::Server(0),
            attempt_count: 0,
            sends_left: None,
        }
    }

    /// Returns true from a crash until the restart.
    pub(crate) fn is_down(&self) -> bool {
        self.sends_left == Some(0)
    }

    /// Begins the next life of the client.
    pub(crate) fn restart(&mut self) {
        self.correlation_base += CORRELATIONS_PER_LIFE;
        self.sends_left = None;
    }

    /// Translates a reply, a broken connection or a timer for the router.
    pub(crate) fn receive(&mut self, input: &Input) -> Vec<RouterInput> {
        match input {
            Input::Deliver { from, bytes } => {
                let relayed: Option<Relayed> = Relayed::decode(bytes);
                let (from, bytes) =
                    relayed.as_ref().map_or((from, bytes), |inner| (&inner.server, &inner.frame));
                let Ok(Frame::Reply(reply)) = wire::decode(bytes) else { return Vec::new() };
                if reply.correlation < self.correlation_base {
                    return Vec::new();
                }
                self.heard_from = *from;
                let (packer, batcher) = self.packers.entry(*from).or_default();
                let mut replies: Vec<ReplyFrame> = Vec::new();
                batcher.split(reply, &mut replies).into_iter().for_each(|it| pack(packer, it));
                let input = |mut reply: ReplyFrame| {
                    reply.correlation -= self.correlation_base;
                    RouterInput::Receive { from: address_of(*from), reply }
                };
                replies.into_iter().map(input).collect()
            }
            Input::Link { peer, is_up: false } => {
                vec![RouterInput::Unreachable { to: address_of(*peer) }]
            }
            Input::Timer => vec![RouterInput::Timeout],
            Input::Start | Input::Phase(_) | Input::IoDone(_) | Input::Link { .. } => Vec::new(),
        }
    }

    /// Sends a request through a relay, or adds it to the batches that [`Line::flush`] sends, as kv-client does.
    pub(crate) fn send(
        &mut self,
        out: &mut Outbox<Note>,
        (to, relay): (&Address, Option<&Address>),
        mut request: RequestFrame,
        context: Context,
    ) {
        if self.is_down() {
            return;
        }
        self.sends_left = self.sends_left.map(|left| left - 1);
        self.attempt_count += u64::from(matches!(request.body, ClientRequest::Eventual(_)));
        request.correlation += self.correlation_base;
        let server: ProcessId = server_at(to);
        if let Some(relay) = relay {
            let (client, frame) =
                (out.process(), wire::encode(&Frame::RequestWith(request, context)).into());
            return out.send(server_at(relay), Relayed { client, server, frame }.encode());
        }
        let (packer, batcher) = self.packers.entry(server).or_default();
        batcher.push((request, context)).into_iter().for_each(|alone| pack(packer, alone));
    }

    /// Sends the packed requests at the end of a step.
    pub(crate) fn flush(&mut self, out: &mut Outbox<Note>) {
        for (to, (packer, batcher)) in self.packers.iter_mut() {
            std::iter::from_fn(|| batcher.take()).for_each(|it| pack(packer, it));
            packer.frames().for_each(|frame| out.send(*to, wire::encode(&frame).into()));
        }
    }
}

fn pack(packer: &mut RequestPacker, (request, context): (RequestFrame, Context)) {
    let bytes: usize = codec::encoded_bytes(&request);
    packer.push(request, context, bytes);
}
