//! The frame, which splits a byte stream into messages.
//!
//! ```text
//! offset  size  field
//!      0     4  magic "KVDB"
//!      4     1  version of this layout, 8
//!      5     1  kind; docs/internals/formats.md lists them
//!      6     2  flags, zero
//!      8     4  length of the body in bytes, little endian
//!     12     4  crc32c of bytes 0..12 and the body, little endian
//!     16        body
//! ```
//!
//! The length is checked before anything is allocated for the body, and the checksum before the
//! body is decoded.
//!
//! The layout of the header never changes, whatever kinds and flags are added. So a frame with
//! unknown content can be skipped, and the next one begins right behind it
//! ([`FrameError::is_unknown`]).

use alloc::vec::Vec;

use super::{Context, Hello, HelloReply, PeerFrame, ReplyFrame, RequestFrame};
use crate::access::Credentials;
use crate::codec::{self, CodecError};
use crate::op::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// Version of the layout of frames. It equals the first version of the protocol, and stays when that
/// grows ([`VERSION_NEWEST`](super::VERSION_NEWEST)).
pub const FRAME_VERSION: u8 = 8;
/// Size of the header.
pub const FRAME_HEADER_BYTES: usize = 16;
/// The largest body. A request with the largest key and value fits with room to spare.
pub const FRAME_BODY_BYTES_MAX: usize = 32 * 1024 * 1024;

// The largest entry, a compare-and-set from one value of the largest size to another, fits into a
// frame between nodes.
const _: () = assert!(2 * VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * 1024 < FRAME_BODY_BYTES_MAX);

const MAGIC: [u8; 4] = *b"KVDB";

const KIND_HELLO: u8 = 1;
const KIND_HELLO_REPLY: u8 = 2;
/// The kind of frames between nodes.
pub(super) const KIND_PEER: u8 = 3;
/// The kind of requests from clients.
pub(super) const KIND_REQUEST: u8 = 4;
const KIND_REPLY: u8 = 5;
/// The kind of requests that are followed by their context.
pub(super) const KIND_REQUEST_WITH: u8 = 6;
const KIND_REQUESTS: u8 = 7;
const KIND_LOG_IN: u8 = 8;

/// The most requests that share a frame.
pub(super) const SHARING_MAX: usize = 64;

/// Any frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// First frame on a connection.
    Hello(Hello),
    /// Answer to the hello.
    HelloReply(HelloReply),
    /// Messages between nodes.
    Peer(PeerFrame),
    /// Request from a client.
    Request(RequestFrame),
    /// Reply to a client.
    Reply(ReplyFrame),
    /// Request from a client, with its context.
    RequestWith(RequestFrame, Context),
    /// Small requests that leave together, each answered by itself; since version 9.
    Requests(Vec<(RequestFrame, Context)>),
    /// The login of a client, before its first request; since version 10. If it fails, the requests are refused.
    LogIn(Credentials),
}

/// Bytes that are not a known frame. The connection cannot be used any further, because the start
/// of the next frame is unknown. The only exception is an undamaged frame with unknown content
/// ([`FrameError::is_unknown`]).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The first bytes are not those of this protocol.
    #[error("not a frame of this protocol (magic {0:02x?})")]
    Magic([u8; 4]),
    /// Another layout.
    #[error("frame version {0}, this side speaks {FRAME_VERSION}; upgrade the older side")]
    Version(u8),
    /// A kind or flag that this version does not know.
    #[error("unknown frame kind {kind} with flags {flags:#06x}")]
    Kind {
        /// The kind byte.
        kind: u8,
        /// The flags.
        flags: u16,
    },
    /// The body is longer than allowed. Nothing was allocated for it.
    #[error("frame body of {0} bytes exceeds the limit of {FRAME_BODY_BYTES_MAX}")]
    TooLong(u32),
    /// The frame was damaged on the way.
    #[error("frame checksum does not match")]
    Checksum,
    /// The body does not decode.
    #[error("frame body: {0}")]
    Body(#[from] CodecError),
    /// The bytes end within the frame, or go on after it.
    #[error("expected exactly one frame of {expected} bytes, got {actual}")]
    Length {
        /// Bytes of the frame, or of a header if that is incomplete.
        expected: usize,
        /// Bytes given.
        actual: usize,
    },
}

impl FrameError {
    /// Returns whether the frame is undamaged and has unknown content, from a newer program. The
    /// next frame then begins right behind it.
    pub fn is_unknown(&self) -> bool {
        match self {
            Self::Kind { .. } => true,
            Self::Body(error) => error.is_unknown_variant(),
            Self::Magic(_)
            | Self::Version(_)
            | Self::TooLong(_)
            | Self::Checksum
            | Self::Length { .. } => false,
        }
    }
}

struct Header {
    kind: u8,
    flags: u16,
    length: usize,
    checksum: u32,
}

impl Header {
    fn parse(bytes: &[u8; FRAME_HEADER_BYTES]) -> Result<Self, FrameError> {
        let [m0, m1, m2, m3, version, kind, f0, f1, l0, l1, l2, l3, c0, c1, c2, c3] = *bytes;
        let magic = [m0, m1, m2, m3];
        if magic != MAGIC {
            return Err(FrameError::Magic(magic));
        }
        if version != FRAME_VERSION {
            return Err(FrameError::Version(version));
        }
        let flags = u16::from_le_bytes([f0, f1]);
        let length = u32::from_le_bytes([l0, l1, l2, l3]);
        if length as usize > FRAME_BODY_BYTES_MAX {
            return Err(FrameError::TooLong(length));
        }
        let checksum = u32::from_le_bytes([c0, c1, c2, c3]);
        Ok(Self { kind, flags, length: length as usize, checksum })
    }
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    // Most frames are so short that a second call costs more than a copy.
    let mut room: [u8; 160] = [0; 160];
    let Some(joined) = room.get_mut(..header.len() + body.len()) else {
        return crc32c::crc32c_append(crc32c::crc32c(header), body);
    };
    joined[..header.len()].copy_from_slice(header);
    joined[header.len()..].copy_from_slice(body);
    crc32c::crc32c(joined)
}

pub(super) fn encode_into(frame: &Frame, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&[FRAME_VERSION, kind(frame), 0, 0]);
    out.extend_from_slice(&[0; 8]);
    match frame {
        Frame::Hello(body) => codec::encode_into(body, out),
        Frame::HelloReply(body) => codec::encode_into(body, out),
        Frame::Peer(body) => codec::encode_into(body, out),
        Frame::Request(body) => codec::encode_into(body, out),
        Frame::Reply(body) => codec::encode_into(body, out),
        Frame::Requests(body) => codec::encode_into(body, out),
        Frame::LogIn(body) => codec::encode_into(body, out),
        Frame::RequestWith(body, context) => codec::encode_into(&(body, context), out),
    }
    let (head, body) = out[start..].split_at_mut(FRAME_HEADER_BYTES);
    let length = u32::try_from(body.len()).expect("a body is bounded by the limits");
    head[8..12].copy_from_slice(&length.to_le_bytes());
    let crc = checksum(&head[..12], body);
    head[12..16].copy_from_slice(&crc.to_le_bytes());
}

fn kind(frame: &Frame) -> u8 {
    match frame {
        Frame::Hello(_) => KIND_HELLO,
        Frame::HelloReply(_) => KIND_HELLO_REPLY,
        Frame::Peer(_) => KIND_PEER,
        Frame::Request(_) => KIND_REQUEST,
        Frame::Reply(_) => KIND_REPLY,
        Frame::Requests(_) => KIND_REQUESTS,
        Frame::LogIn(_) => KIND_LOG_IN,
        Frame::RequestWith(..) => KIND_REQUEST_WITH,
    }
}

/// The kind of an undamaged frame; none if it has flags, which may change the meaning of its body.
pub(super) fn kind_of(bytes: &[u8]) -> Option<u8> {
    let header = Header::parse(bytes.first_chunk()?).ok()?;
    (header.flags == 0).then_some(header.kind)
}

pub(super) fn decode(bytes: &[u8]) -> Result<Frame, FrameError> {
    let actual = bytes.len();
    let Some((head, body)) = bytes.split_first_chunk::<FRAME_HEADER_BYTES>() else {
        return Err(FrameError::Length { expected: FRAME_HEADER_BYTES, actual });
    };
    let header = Header::parse(head)?;
    if body.len() != header.length {
        let expected = FRAME_HEADER_BYTES + header.length;
        return Err(FrameError::Length { expected, actual });
    }
    if checksum(&head[..12], body) != header.checksum {
        return Err(FrameError::Checksum);
    }
    Ok(match (header.kind, header.flags) {
        (KIND_HELLO, 0) => Frame::Hello(codec::decode(body)?),
        (KIND_HELLO_REPLY, 0) => Frame::HelloReply(codec::decode(body)?),
        (KIND_PEER, 0) => Frame::Peer(codec::decode(body)?),
        (KIND_REQUEST, 0) => Frame::Request(codec::decode(body)?),
        (KIND_REPLY, 0) => Frame::Reply(codec::decode(body)?),
        (KIND_REQUEST_WITH, 0) => {
            let (request, context) = codec::decode(body)?;
            Frame::RequestWith(request, context)
        }
        (KIND_REQUESTS, 0) if codec::decode_first::<usize>(body)?.0 > SHARING_MAX => {
            return Err(CodecError::Malformed("too many requests share a frame".into()).into());
        }
        (KIND_REQUESTS, 0) => Frame::Requests(codec::decode(body)?),
        (KIND_LOG_IN, 0) => Frame::LogIn(codec::decode(body)?),
        (kind, flags) => return Err(FrameError::Kind { kind, flags }),
    })
}

/// Cuts a byte stream into frames.
#[derive(Debug, Default)]
pub struct FrameReader {
    buffer: Vec<u8>,
    start: usize,
}

impl FrameReader {
    /// An empty reader.
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes bytes as they come from the stream. The caller limits the bytes that it pushes before
    /// it drains [`FrameReader::next_frame`]; a frame that is too long is refused from its header
    /// alone.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.start > 0 {
            self.buffer.drain(..self.start);
            self.start = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// The next complete frame; none if more bytes are needed.
    ///
    /// # Errors
    /// [`FrameError`]: the stream is unusable from here on, unless the error
    /// [`is_unknown`](FrameError::is_unknown). Then the frame is skipped.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let pending = &self.buffer[self.start..];
        let Some(head) = pending.first_chunk::<FRAME_HEADER_BYTES>() else {
            return Ok(None);
        };
        let end = FRAME_HEADER_BYTES + Header::parse(head)?.length;
        let Some(bytes) = pending.get(..end) else {
            return Ok(None);
        };
        let frame = decode(bytes);
        if frame.as_ref().err().is_none_or(FrameError::is_unknown) {
            self.start += end;
        }
        frame.map(Some)
    }
}
