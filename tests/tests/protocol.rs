//! One real node against everything that is not its protocol.
//!
//! What would go wrong: one bad frame stops a node (it panics, it waits for ever for the rest, it
//! makes room for what a header announces). After every case the node must still serve, and the
//! case must have been counted. The tests of the listener itself have more cases.

use kv_tests::cluster::Cluster;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::wait;
use kv_types::id::{ClusterId, Incarnation, NodeId};
use kv_types::op::Value;
use kv_types::wire::{
    self, ClientRequest, FRAME_BODY_BYTES_MAX, Frame, Hello, HelloRefusal, HelloReply, PeerFrame,
    PeerHello, RequestFrame,
};

use crate::admin::Admin as _;

/// What the node answers to the first bytes of a connection, which may be the last ones, before it
/// closes. The case is counted, and the node serves on: a client that was connected all the time,
/// and a new one.
#[track_caller]
fn answers(cluster: &Cluster, case: &str, bytes: &[u8], is_end: bool) -> Vec<Frame> {
    let before = cluster.connection_count("malformed_count");
    let mut raw = Raw::connect(&cluster.address(0));
    raw.send(bytes);
    if is_end {
        raw.finish();
    }
    let answers = raw.hear();
    wait::until(case, || (cluster.connection_count("malformed_count") == before + 1).then_some(()));
    assert!(cluster.client().put("k", case.to_owned()).is_ok(), "{case}");
    cluster.welcomed(0, client_hello()).status();
    answers
}

fn request() -> Vec<u8> {
    wire::encode(&Frame::Request(RequestFrame { correlation: 1, body: ClientRequest::Map }))
}

fn hello() -> Vec<u8> {
    wire::encode(&Frame::Hello(client_hello()))
}

/// A header that announces a body of `length` bytes, and nothing after it.
fn announcing(length: u32) -> Vec<u8> {
    let mut header = request()[..16].to_vec();
    header[8..12].copy_from_slice(&length.to_le_bytes());
    header
}

fn changed(mut bytes: Vec<u8>, at: usize, to: u8) -> Vec<u8> {
    assert_ne!(bytes[at], to, "the change is one");
    bytes[at] = to;
    bytes
}

#[test]
fn what_is_no_handshake_is_told_so_closed_and_counted() {
    let cluster = Cluster::builder(1).frontends().start();
    let too_long = u32::try_from(FRAME_BODY_BYTES_MAX).unwrap() + 1;
    let last = hello().len() - 1;
    let flipped = hello()[last] ^ 1;
    let closed =
        |case, bytes: &[u8]| assert_eq!(answers(&cluster, case, bytes, false), [], "{case}");
    closed("another protocol", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    closed("zeros", &[0; 4096]);
    closed("wrong magic", &changed(hello(), 0, b'X'));
    let told = |case, bytes: &[u8]| match &answers(&cluster, case, bytes, false)[..] {
        [Frame::HelloReply(HelloReply::Refused(HelloRefusal::Malformed { .. }))] => {}
        other => panic!("{case}: {other:?}"),
    };
    told("unknown kind", &changed(hello(), 5, 77));
    told("unknown flags", &changed(hello(), 6, 1));
    told("damaged", &changed(hello(), last, flipped));
    told("a body beyond the limit", &announcing(too_long));
    told("the longest length", &announcing(u32::MAX));
    told("a long first frame", &announcing(1_000_000));
    told("a request without handshake", &request());
    let cut_off =
        |case, bytes: &[u8]| assert_eq!(answers(&cluster, case, bytes, true), [], "{case}");
    cut_off("half a header", &hello()[..7]);
    cut_off("half a body", &hello()[..last]);
}

#[test]
fn frames_of_strangers_are_ignored_and_counted() {
    let cluster = Cluster::start(1);
    let before = cluster.welcomed(0, client_hello()).status().ignored_frame_count;
    let peer = PeerHello { node: NodeId(9), incarnation: Incarnation(9), cluster: None };
    let mut stranger = cluster.welcomed(0, Hello { peer: Some(peer), ..client_hello() });
    let frame = PeerFrame {
        cluster: Some(ClusterId(1)),
        from: NodeId(9),
        from_incarnation: Incarnation(9),
        to: NodeId(1),
        messages: vec![],
    };
    stranger.send(&wire::encode(&Frame::Peer(frame)));
    let mut client = cluster.welcomed(0, client_hello());
    wait::until("the frame to be counted", || {
        (client.status().ignored_frame_count == before + 1).then_some(())
    });
}

#[test]
fn mutated_bytes_never_stop_a_node() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    client.put("before", "value").unwrap();
    let valid = [hello(), request(), request()].concat();
    let mut state = 0x2545_f491_4f6c_dd1d_u64;
    let mut draw = |bound: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        usize::try_from(state % bound as u64).unwrap()
    };
    for _ in 0..300 {
        let mut bytes = valid.clone();
        for _ in 0..=draw(3) {
            let at = draw(bytes.len());
            bytes[at] ^= 1 << draw(8);
        }
        bytes.truncate(bytes.len() - draw(8));
        let mut raw = Raw::connect(&cluster.address(0));
        raw.send(&bytes);
        raw.finish();
        raw.hear();
    }
    let found = client.get("before").unwrap().unwrap();
    assert_eq!(found.value, Value::string("value"));
}

#[test]
fn the_context_of_a_call_reaches_the_node() {
    let mut cluster = Cluster::builder(1).prepare();
    let mut command = cluster.command(0);
    command.env("RUST_LOG", "debug");
    cluster.start_with(0, command);
    cluster.wait_until_ready();
    let client = cluster.client().with_trace_id(0xfeed).on_behalf_of("ann\nERROR");
    client.put("k", "v").unwrap();
    let line = r#"trace_id="0000000000000000000000000000feed" user="ann\nERROR""#;
    wait::until("the request is logged", || cluster.node(0).log().contains(line).then_some(()));

    let mut context = wire::Context::default();
    context.time_left = Some(std::time::Duration::ZERO);
    let request = RequestFrame { correlation: 1, body: ClientRequest::Map };
    let mut raw = cluster.welcomed(0, Hello::new(None, None));
    raw.send(&wire::encode(&Frame::RequestWith(request, context)));
    let reply = format!("{:?}", raw.next());
    assert!(reply.contains("the deadline of the request has passed"), "{reply}");
}
