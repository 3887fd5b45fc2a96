//! Messages between processes.
//!
//! Everything is sent in *frames*: a fixed header, then one encoded body ([`frame`]). A connection
//! starts with a handshake ([`handshake`]), which tells peers from clients. After that peers
//! exchange [`PeerFrame`]s, and clients [`RequestFrame`]s and [`ReplyFrame`]s. The simulator sends
//! the same bytes.
//!
//! All bytes are decoded by [`decode`], which checks length and checksum before it allocates, and
//! refuses trailing bytes.
//!
//! A frame of a newer program may have content that this one does not know. Such a frame differs
//! from a damaged one, and [`receive`] extracts its useful parts: the request that must be refused,
//! and the messages before the unknown one.
//!
//! **What this leaves out:** compression, and splitting one value over several frames.

mod batching;
mod client;
pub mod connection;
mod context;
mod frame;
mod handshake;
pub mod meeting;
mod peer;
mod refusal;
pub mod repair;
mod sharing;
pub mod snapshot;
mod txn_step;
mod unknown;

use alloc::vec::Vec;

pub use batching::ReadBatcher;
pub use client::{
    Added, AdminReply, AdminRequest, ClientReply, ClientRequest, Levels, MapView, MemberLevel,
    ReadLevel, ReplyFrame, RequestFrame, TxnReply, TxnRequest,
};
pub use context::{Context, Priority};
pub use frame::{
    FRAME_BODY_BYTES_MAX, FRAME_HEADER_BYTES, FRAME_VERSION, Frame, FrameError, FrameReader,
};
pub use handshake::{
    Hello, HelloRefusal, HelloReply, LocalIdentity, PeerHello, VERSION_NEWEST, VERSION_OLDEST,
    Welcome,
};
pub use peer::{
    AccessMessage, Confirmation, Elsewhere, FormationMessage, ForwardMessage, Issued,
    KeyspaceMessage, Lead, LeadersMessage, LevelMessage, Load, MapMessage, NodeRequest,
    OracleMessage, PeerFrame, PeerMessage, Probe, ProbeReply, RaftMessage, Receipt, SafeTime,
    SafeTimeMessage, SchemaMessage, ShardSchema, SnapshotMessage, Standing, TxnMessage, VoteKind,
    Wait, WatchdogMessage,
};
pub use refusal::{Refusal, RefusalClass};
pub use sharing::RequestPacker;
pub use txn_step::TxnStep;
pub use unknown::{Received, Unknown, receive};

/// Encodes a frame: header, checksum and body.
pub fn encode(frame: &Frame) -> Vec<u8> {
    let mut out = Vec::with_capacity(256);
    frame::encode_into(frame, &mut out);
    out
}

/// Appends an encoded frame to `out`, so that frames that leave together share a buffer.
pub fn encode_into(frame: &Frame, out: &mut Vec<u8>) {
    frame::encode_into(frame, out);
}

/// Decodes the bytes of exactly one frame.
///
/// # Errors
/// [`FrameError`] if they are anything else. *Nothing was changed.*
pub fn decode(bytes: &[u8]) -> Result<Frame, FrameError> {
    frame::decode(bytes)
}
