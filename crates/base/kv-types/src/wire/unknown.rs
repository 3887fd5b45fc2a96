//! Frames with unknown content, from a newer program.
//!
//! New releases add variants of messages and kinds of frames, and should send them only to programs
//! that know them. If one arrives all the same, it must do no further harm: the frames around it
//! count, and the connection stays open.
//!
//! - An unknown request of a client is refused. The refusal names the correlation, with which every
//!   request begins.
//! - An unknown message between nodes counts as lost, which any message may be. The start of the
//!   message behind it is unknown, so the rest of the frame is lost as well, and is sent again. A
//!   newer node therefore leaves out what the other side does not know (`versions`).
//!
//! Bytes that end early, or go on behind the last value, are not a newer message but a fault of the
//! sender.

use alloc::vec::Vec;

use super::frame::{self, FRAME_HEADER_BYTES, Frame, FrameError};
use super::{PeerFrame, PeerMessage};
use crate::codec;
use crate::id::{ClusterId, Incarnation, NodeId};

/// An undamaged frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "nearly all frames are known, and none is kept")]
pub enum Received {
    /// The whole frame is known.
    Known(Frame),
    /// The frame has unknown content.
    Unknown(Unknown),
}

/// The known part of a frame with unknown content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unknown {
    /// A request of a client, which waits for an answer.
    Request {
        /// To be echoed in the refusal.
        correlation: u64,
    },
    /// A frame of another node.
    Peer {
        /// The frame up to the unknown message. The rest counts as lost on the way.
        known: PeerFrame,
    },
    /// Any other frame. It needs no answer.
    Other,
}

/// Decodes the bytes of exactly one frame, which may come from a newer release.
///
/// # Errors
/// [`FrameError`] if they are anything else. *Nothing was changed.*
pub fn receive(bytes: &[u8]) -> Result<Received, FrameError> {
    match frame::decode(bytes) {
        Ok(frame) => Ok(Received::Known(frame)),
        Err(error) if error.is_unknown() => Ok(Received::Unknown(look_at(bytes))),
        Err(error) => Err(error),
    }
}

fn look_at(bytes: &[u8]) -> Unknown {
    let body = bytes.get(FRAME_HEADER_BYTES..).unwrap_or_default();
    let found = match frame::kind_of(bytes) {
        Some(frame::KIND_REQUEST | frame::KIND_REQUEST_WITH) => {
            let correlation = codec::decode_first(body).ok();
            correlation.map(|(correlation, _)| Unknown::Request { correlation })
        }
        Some(frame::KIND_PEER) => known_part(body).map(|known| Unknown::Peer { known }),
        _ => None,
    };
    found.unwrap_or(Unknown::Other)
}

/// The frame of another node up to the first message that is unknown.
fn known_part(body: &[u8]) -> Option<PeerFrame> {
    type Head = (Option<ClusterId>, NodeId, Incarnation, NodeId, u64);
    let (head, mut rest) = codec::decode_first::<Head>(body).ok()?;
    let (cluster, from, from_incarnation, to, count) = head;
    let mut messages = Vec::new();
    for _ in 0..count {
        let Ok((message, behind)) = codec::decode_first::<PeerMessage>(rest) else { break };
        messages.push(message);
        rest = behind;
    }
    Some(PeerFrame { cluster, from, from_incarnation, to, messages })
}
