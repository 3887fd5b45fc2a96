//! The bytes of every message of protocol 8, as the first release sent them. Its clients and nodes
//! still do, so these bytes are read and written for ever. Nobody changes them: what is new gets
//! variants of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use kv_core::codec;
use kv_core::op::WriteOp;
use kv_core::wire::{
    self, AdminRequest, ClientReply, ClientRequest, ForwardMessage, Frame, HelloReply, PeerMessage,
    Refusal, TxnReply, TxnRequest,
};
use serde::Serialize;

use super::frames::frames;

/// How many variants the first release had of what clients and nodes say.
const VARIANTS: [(&str, usize); 28] = [
    ("AbortReason", 6),
    ("AdminReply", 4),
    ("AdminRequest", 6),
    ("Change", 3),
    ("ClientReply", 11),
    ("ClientRequest", 12),
    ("Expect", 3),
    ("FormationMessage", 2),
    ("ForwardMessage", 2),
    ("GossipMessage", 3),
    ("HelloRefusal", 6),
    ("HelloReply", 2),
    ("LockMode", 2),
    ("MapMessage", 4),
    ("MetaError", 8),
    ("NodeRequest", 2),
    ("OracleMessage", 2),
    ("PeerMessage", 12),
    ("RaftMessage", 7),
    ("ReadLevel", 2),
    ("Refusal", 21),
    ("SafeTimeMessage", 2),
    ("SnapshotMessage", 3),
    ("TxnMessage", 6),
    ("TxnReply", 8),
    ("TxnRequest", 6),
    ("WriteOp", 3),
    ("WriteResult", 3),
];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/fixtures/r0/frames")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn bytes(hex: &str) -> Vec<u8> {
    let digits = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
    (0..hex.len()).step_by(2).map(digits).collect()
}

#[test]
fn messages_of_the_first_release_are_read_and_written_as_ever() {
    let mut files: BTreeSet<_> = fs::read_dir(folder())
        .expect("the frames are there")
        .map(|entry| entry.expect("a readable folder").path())
        .collect();
    for (name, frame) in frames() {
        let path = folder().join(format!("{}.hex", name.replace([' ', ','], "-")));
        assert!(files.remove(&path), "{} is missing", path.display());
        let kept = fs::read_to_string(&path).expect("a readable file");
        assert_eq!(wire::decode(&bytes(kept.trim_end())).as_ref(), Ok(&frame), "{name}");
        assert_eq!(hex(&wire::encode(&frame)), kept.trim_end(), "{name}");
    }
    assert!(files.is_empty(), "nobody expects {files:?}");
}

/// The variants that occur, by the name of their enum.
#[derive(Default)]
struct Seen(BTreeMap<&'static str, BTreeSet<u8>>);

impl Seen {
    fn add(&mut self, name: &'static str, value: &impl Serialize) {
        // An enum of fewer than 251 variants is encoded with the number of its variant first.
        self.0.entry(name).or_default().insert(codec::encode(value)[0]);
    }

    fn add_request(&mut self, request: &ClientRequest) {
        self.add("ClientRequest", request);
        match request {
            ClientRequest::Admin(request) => self.add_admin(request),
            ClientRequest::Txn { step, .. } => self.add_step(step),
            ClientRequest::ReadReplica { level, .. } => self.add("ReadLevel", level),
            ClientRequest::Write { op, .. } => {
                self.add("WriteOp", op);
                if let WriteOp::Cas { expect, .. } = op {
                    self.add("Expect", expect);
                }
            }
            _ => {}
        }
    }

    fn add_admin(&mut self, request: &AdminRequest) {
        self.add("AdminRequest", request);
        if let AdminRequest::Plan { change } = request {
            self.add("Change", change);
        }
    }

    fn add_step(&mut self, step: &TxnRequest) {
        self.add("TxnRequest", step);
        if let TxnRequest::Lock { mode, .. } = step {
            self.add("LockMode", mode);
        }
    }

    fn add_reply(&mut self, reply: &ClientReply) {
        self.add("ClientReply", reply);
        match reply {
            ClientReply::Written(result) => self.add("WriteResult", result),
            ClientReply::Admin(reply) => self.add("AdminReply", reply),
            ClientReply::Txn(reply) => {
                self.add("TxnReply", reply);
                if let TxnReply::Aborted(reason) = reply {
                    self.add("AbortReason", reason);
                }
            }
            ClientReply::Refused(refusal) => {
                self.add("Refusal", refusal);
                if let Refusal::Meta(error) = refusal {
                    self.add("MetaError", error);
                }
            }
            _ => {}
        }
    }

    fn add_message(&mut self, message: &PeerMessage) {
        self.add("PeerMessage", message);
        match message {
            PeerMessage::Formation(message) => self.add("FormationMessage", message),
            PeerMessage::Raft { message, .. } => self.add("RaftMessage", message),
            PeerMessage::Map(message) => self.add("MapMessage", message),
            PeerMessage::Snapshot(message) => self.add("SnapshotMessage", message),
            PeerMessage::Gossip(message) => self.add("GossipMessage", message),
            PeerMessage::Txn(message) => self.add("TxnMessage", message),
            PeerMessage::Oracle(message) => self.add("OracleMessage", message),
            PeerMessage::SafeTime(message) => self.add("SafeTimeMessage", message),
            PeerMessage::Forward(message) => {
                self.add("ForwardMessage", message);
                if let ForwardMessage::Request { request, .. } = message {
                    self.add("NodeRequest", request);
                }
            }
            _ => {}
        }
    }
}

/// What would go wrong: a message that nobody thought of when the bytes were kept changes unnoticed.
#[test]
fn no_message_is_missing() {
    let mut seen = Seen::default();
    for (_, frame) in frames() {
        match frame {
            Frame::Hello(_) | Frame::LogIn(_) => {}
            Frame::HelloReply(reply) => {
                seen.add("HelloReply", &reply);
                if let HelloReply::Refused(refusal) = reply {
                    seen.add("HelloRefusal", &refusal);
                }
            }
            Frame::Request(frame) | Frame::RequestWith(frame, _) => seen.add_request(&frame.body),
            Frame::Requests(all) => all.iter().for_each(|(it, _)| seen.add_request(&it.body)),
            Frame::Reply(frame) => seen.add_reply(&frame.body),
            Frame::Peer(frame) => frame.messages.iter().for_each(|it| seen.add_message(it)),
        }
    }
    for (name, count) in VARIANTS {
        let missing: Vec<_> =
            (0..count).filter(|at| !seen.0[name].contains(&(*at as u8))).collect();
        assert!(missing.is_empty(), "no frame has variants {missing:?} of {name}");
    }
    assert_eq!(seen.0.len(), VARIANTS.len(), "every enum has a count");
}
