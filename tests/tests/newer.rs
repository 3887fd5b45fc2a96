//! A real node, and a client, against programs of a later release, which say what they do not know.
//!
//! What would go wrong: the node takes it for damage and closes the connection. A client then
//! repeats until its deadline and hears that the outcome is unknown; a peer takes the node for
//! dead.

use std::assert_matches;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::thread;

use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::raw::client_hello;
use kv_tests::wait;
use kv_types::cluster::{ClusterRecord, Member, MemberState};
use kv_types::codec;
use kv_types::id::{Address, ClusterId, Incarnation, NodeId};
use kv_types::ring::initial_map;
use kv_types::wire::{
    self, ClientReply, ClientRequest, Frame, FrameReader, Hello, LocalIdentity, MapView, PeerFrame,
    PeerHello, PeerMessage, Refusal, ReplyFrame, RequestFrame, TxnMessage,
};

/// A number that no variant has.
const NEW: u8 = 200;
const KIND_PEER: u8 = 3;
const KIND_REQUEST: u8 = 4;
const KIND_REPLY: u8 = 5;

/// The checksum of frames, bit by bit.
fn crc32c(bytes: impl Iterator<Item = u8>) -> u32 {
    !bytes.fold(!0, |crc, byte| {
        let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
        (0..8).fold(crc ^ u32::from(byte), shift)
    })
}

/// A frame of a kind with a right checksum.
fn seal(kind: u8, body: &[u8]) -> Vec<u8> {
    let request = RequestFrame { correlation: 1, body: ClientRequest::Map };
    let mut bytes = wire::encode(&Frame::Request(request))[..12].to_vec();
    bytes[5] = kind;
    bytes[8..12].copy_from_slice(&u32::try_from(body.len()).unwrap().to_le_bytes());
    let checksum = crc32c(bytes.iter().chain(body).copied());
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

/// A node of a later release, as far as one client notices: it first answers what nobody knows.
fn serve_one(listener: &TcpListener) {
    let (mut stream, _) = listener.accept().unwrap();
    let (mut frames, mut chunk) = (FrameReader::new(), [0; 4096]);
    let mut is_first = true;
    loop {
        let Some(frame) = frames.next_frame().unwrap() else {
            match stream.read(&mut chunk) {
                Ok(count) if count > 0 => frames.push(&chunk[..count]),
                _ => return,
            }
            continue;
        };
        let answer = match frame {
            Frame::Hello(hello) => wire::encode(&Frame::HelloReply(identity().accept(&hello))),
            Frame::RequestWith(RequestFrame { correlation, .. }, _)
                if std::mem::take(&mut is_first) =>
            {
                seal(KIND_REPLY, &[codec::encode(&correlation), vec![NEW, 1]].concat())
            }
            Frame::RequestWith(RequestFrame { correlation, .. }, _) => {
                let view = MapView { map: initial_map(&record()), leaders: vec![] };
                wire::encode(&Frame::Reply(ReplyFrame {
                    correlation,
                    body: ClientReply::Map(view),
                }))
            }
            other => panic!("a client does not say {other:?}"),
        };
        stream.write_all(&answer).unwrap();
    }
}

fn record() -> ClusterRecord {
    let (id, address) = (NodeId(1), Address("127.0.0.1:0".into()));
    let member = Member { id, incarnation: Incarnation(1), address, state: MemberState::Active };
    ClusterRecord { id: ClusterId(5), members: vec![member], shard_count: 1, replica_count: 1 }
}

fn identity() -> LocalIdentity {
    let (node, incarnation, cluster) = (NodeId(1), Incarnation(1), Some(ClusterId(5)));
    LocalIdentity { cluster_name: "kv".into(), node, incarnation, cluster }
}

#[test]
fn client_goes_on_with_a_node_of_a_later_release() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = Client::connect(vec![listener.local_addr().unwrap().to_string()]).unwrap();
    // It accepts one connection only.
    thread::spawn(move || serve_one(&listener));
    assert_eq!(client.map().unwrap().map.cluster, ClusterId(5));
}

#[test]
fn client_of_a_later_release_is_refused_at_once_and_stays_connected() {
    let cluster = Cluster::start(1);
    let mut client = cluster.welcomed(0, client_hello());
    let body = [codec::encode(&1_000_u64), vec![NEW, 1, 2, 3]].concat();
    client.send(&seal(KIND_REQUEST, &body));
    let Some(Frame::Reply(ReplyFrame { correlation, body })) = client.next() else {
        panic!("no answer")
    };
    let ClientReply::Refused(refusal @ Refusal::InvalidStep { .. }) = body else {
        panic!("{body:?}")
    };
    assert_eq!(correlation, 1_000);
    let told = refusal.to_string();
    assert!(
        told.contains("older than the client") && told.contains("nothing was changed"),
        "{told}"
    );
    client.send(&seal(77, b"another kind of frame"));
    assert_matches!(client.next(), Some(Frame::Reply(ReplyFrame { correlation: 0, .. })));
    assert_eq!(client.status().node, NodeId(1), "the connection goes on");
}

#[test]
fn messages_of_a_later_release_cost_a_peer_neither_the_others_nor_its_connection() {
    let mut cluster = Cluster::start(1);
    let mut client = cluster.welcomed(0, client_hello());
    let cluster_id = client.status().cluster;
    // What the node hears of a stranger shows in its count of ignored frames.
    let (node, from_incarnation) = (NodeId(9), Incarnation(9));
    let peer = PeerHello { node, incarnation: from_incarnation, cluster: cluster_id };
    let hello = Hello { peer: Some(peer), cluster_name: Some("kv".into()), ..client_hello() };
    let mut peer = cluster.welcomed(0, hello);
    let poll = PeerMessage::Txn(TxnMessage::Poll { poll: 1 });
    let (to, messages) = (NodeId(1), vec![poll]);
    let frame = PeerFrame { cluster: cluster_id, from: node, from_incarnation, to, messages };
    let known = codec::encode(&frame);
    let mut newer = codec::encode(&PeerFrame { messages: vec![], ..frame.clone() });
    *newer.last_mut().unwrap() = 1;
    newer.extend_from_slice(&[NEW, 1, 2, 3]);
    let before = client.status().ignored_frame_count;
    for body in [&newer, &known, &newer, &known] {
        peer.send(&seal(KIND_PEER, body));
    }
    wait::until("all four frames to be heard", || {
        (client.status().ignored_frame_count == before + 4).then_some(())
    });
    let log = wait::until("the warning", || {
        Some(cluster.node(0).log()).filter(|log| log.contains("runs a newer release"))
    });
    assert_eq!(log.matches("runs a newer release").count(), 1, "it is told once: {log}");
}
