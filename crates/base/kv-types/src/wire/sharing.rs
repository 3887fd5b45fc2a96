//! Requests that share a frame: one header, one checksum and one turn of the node's reader for all.

use alloc::vec::Vec;
use core::mem;

use super::frame::SHARING_MAX;
use super::{Context, Frame, RequestFrame};

/// The most bytes of requests that share a frame, which so stays one that a node reads without waiting.
const SHARED_BYTES_MAX: usize = 32 * 1024;

/// Makes frames of the requests for one node, in their order.
#[derive(Debug, Default)]
pub struct RequestPacker {
    frames: Vec<Frame>,
    sharing: Vec<(RequestFrame, Context)>,
    bytes: usize,
}

impl RequestPacker {
    /// Adds a request of about `bytes`.
    pub fn push(&mut self, request: RequestFrame, context: Context, bytes: usize) {
        if self.sharing.len() == SHARING_MAX || self.bytes + bytes > SHARED_BYTES_MAX {
            self.end_frame();
        }
        self.sharing.push((request, context));
        self.bytes += bytes;
    }

    /// Takes the frames of all requests so far.
    pub fn frames(&mut self) -> impl Iterator<Item = Frame> {
        self.end_frame();
        self.frames.drain(..)
    }

    fn end_frame(&mut self) {
        self.bytes = 0;
        self.frames.extend(match self.sharing.len() {
            0 | 1 => {
                self.sharing.pop().map(|(request, context)| Frame::RequestWith(request, context))
            }
            _ => Some(Frame::Requests(mem::take(&mut self.sharing))),
        });
    }
}

impl Frame {
    /// The requests of a client in this frame; none if it is of another kind.
    pub fn into_requests(self) -> Option<Vec<(RequestFrame, Context)>> {
        match self {
            Self::Request(request) => Some(alloc::vec![(request, Context::default())]),
            Self::RequestWith(request, context) => Some(alloc::vec![(request, context)]),
            Self::Requests(requests) => Some(requests),
            Self::Hello(_)
            | Self::HelloReply(_)
            | Self::Peer(_)
            | Self::Reply(_)
            | Self::LogIn(_) => None,
        }
    }
}
