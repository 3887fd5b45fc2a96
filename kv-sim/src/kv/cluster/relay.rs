//! The relay of `kv-node`: a server passes a client's bytes on to another server, and the responses back.
//!
//! Simulated messages have no connection that could remember its route, so each relayed one carries both ends. Both
//! hops cross the simulated network, with its faults.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_types::wire::{self, Frame};

use crate::engine::{Input, Outbox, ProcessId};
use crate::kv::note::Note;

/// No frame begins in this way.
const PREFIX: &[u8] = b"relay";

/// A message on its way through a relay, in either direction.
#[derive(Debug)]
pub(in crate::kv) struct Relayed {
    pub(in crate::kv) client: ProcessId,
    pub(in crate::kv) server: ProcessId,
    pub(in crate::kv) frame: Bytes,
}

impl Relayed {
    pub(in crate::kv) fn encode(&self) -> Bytes {
        let (ProcessId::Client(client), ProcessId::Server(server)) = (self.client, self.server)
        else {
            unreachable!("only clients use relays");
        };
        [PREFIX, &client.to_le_bytes(), &server.to_le_bytes(), &self.frame].concat().into()
    }

    pub(in crate::kv) fn decode(bytes: &Bytes) -> Option<Self> {
        let (client, rest) = bytes.strip_prefix(PREFIX)?.split_first_chunk::<2>()?;
        let (server, frame) = rest.split_first_chunk::<2>()?;
        Some(Self {
            client: ProcessId::Client(u16::from_le_bytes(*client)),
            server: ProcessId::Server(u16::from_le_bytes(*server)),
            frame: bytes.slice_ref(frame),
        })
    }
}

/// The frame in a message that may be relayed, for traces and pictures.
pub(in crate::kv) fn frame_of(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(PREFIX).and_then(|rest| rest.get(2 * size_of::<u16>()..)).unwrap_or(bytes)
}

/// One server's part in relayed connections.
#[derive(Debug, Default)]
pub(in crate::kv) struct Relay {
    /// The relay of each unanswered request that came through one, by client and correlation.
    return_routes: BTreeMap<(ProcessId, u64), ProcessId>,
}

impl Relay {
    /// Passes on a message for another process. Returns the input for this server's node, if there is one.
    pub(in crate::kv) fn receive(&mut self, input: Input, out: &mut Outbox<Note>) -> Option<Input> {
        let Input::Deliver { from, bytes } = &input else { return Some(input) };
        let Some(Relayed { client, server, frame }) = Relayed::decode(bytes) else {
            return Some(input);
        };
        if server != out.process() {
            out.send(if *from == client { server } else { client }, bytes.clone());
            return None;
        }
        for (request, _) in wire::decode(&frame).ok().and_then(Frame::into_requests)? {
            self.return_routes.insert((client, request.correlation), *from);
        }
        Some(Input::Deliver { from: client, bytes: frame })
    }

    /// Sends the responses of this step back along the routes of their requests.
    pub(in crate::kv) fn route_responses(&mut self, out: &mut Outbox<Note>) {
        if self.return_routes.is_empty() {
            return;
        }
        let server: ProcessId = out.process();
        for (to, bytes) in
            out.requests().sends.iter_mut().filter(|(to, _)| matches!(to, ProcessId::Client(_)))
        {
            if let Ok(Frame::Reply(reply)) = wire::decode(bytes)
                && let Some(via) = self.return_routes.remove(&(*to, reply.correlation))
            {
                (*to, *bytes) =
                    (via, Relayed { client: *to, server, frame: bytes.clone() }.encode());
            }
        }
    }
}
