//! Frames and encodings: what is sent comes back, and what was never sent does no harm.

mod batching;
mod frames;
mod releases;
mod sharing;
mod unknown;

use kv_core::oracle::Raise;
use kv_types::cluster::{Identity, Repair};
use kv_types::codec;
use kv_types::id::{Address, ClusterId, Incarnation, NodeId, ShardId, Timestamp};
use kv_types::level::FormatLevel;
use kv_types::machine::{Command, MetaCommand};
use kv_types::op::{Value, WriteOp};
use kv_types::storage::StorageDamage;
use kv_types::wire::{
    self, ClientRequest, FrameError, FrameReader, Hello, HelloReply, PeerFrame, PeerHello,
    ReplyFrame, RequestFrame,
};
use proptest::prelude::*;

use frames::{ask, configuration, frames, hello, key, local, record, request};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whoever changes these changes the format, and must raise its version.
#[test]
fn golden_bytes_of_stored_values() {
    let identity = Identity {
        cluster_name: "dev".into(),
        node: NodeId(2),
        incarnation: Incarnation(22),
        cluster: Some(record()),
        map: None,
        life: 1,
        repair: Some(Repair {
            damage: StorageDamage { file: "wal".into(), offset: 7, what: "a checksum".into() },
            is_set_aside: true,
        }),
        lock: FormatLevel::default(),
    };
    let put = WriteOp::Put { key: key(), value: Value::string("value") };
    let incarnation = Incarnation(44);
    let address = Address("127.0.0.1:7104".into());
    let meta = |command| hex(&Command::Meta(command).encode());
    let commit_ts = Timestamp::at_millis(1_767_225_600_000).after(5);
    let raise = Raise { unix_ms: 1_767_225_600_000, advance_max_ms: 4_000 };
    let placed = MetaCommand::Placed { shard: ShardId(3), configuration: configuration() };
    let addresses = vec![(NodeId(2), Address("127.0.0.1:7105".into()))];
    let lines = [
        format!("add member: {}", meta(MetaCommand::AddMember { incarnation, address })),
        format!("remove member: {}", meta(MetaCommand::RemoveMember { id: NodeId(2) })),
        format!(
            "replace member: {}",
            meta(MetaCommand::ReplaceMember { old: NodeId(2), new: NodeId(4) })
        ),
        format!("placed: {}", meta(placed)),
        format!("noop: {}", hex(&Command::Noop.encode())),
        format!(
            "write: {}",
            hex(&Command::Write { request: request(), op: put, commit_ts }.encode())
        ),
        format!("raise bound: {}", hex(&Command::RaiseBound(raise).encode())),
        format!(
            "bootstrap: {}",
            hex(&Command::Meta(MetaCommand::Bootstrap { record: record() }).encode())
        ),
        format!(
            "open session: {}",
            hex(&Command::Meta(MetaCommand::OpenSession { nonce: 77 }).encode())
        ),
        format!("configuration: {}", hex(&Command::Configuration(configuration()).encode())),
        format!("identity: {}", hex(&codec::encode(&identity))),
        format!("level: {}", hex(&Command::Level(FormatLevel(1)).encode())),
        format!("set replicas: {}", meta(MetaCommand::SetReplicas { count: 3 })),
        format!("locate: {}", meta(MetaCommand::Locate { addresses })),
    ];
    insta::assert_snapshot!(lines.join("\n"));
}

#[test]
fn reader_cuts_a_stream_anywhere() {
    let stream: Vec<u8> = frames().iter().flat_map(|(_, frame)| wire::encode(frame)).collect();
    for size in [1, 7, 64, stream.len()] {
        let mut reader = FrameReader::new();
        let mut read = Vec::new();
        for chunk in stream.chunks(size) {
            reader.push(chunk);
            while let Some(frame) = reader.next_frame().expect("the stream is whole") {
                read.push(frame);
            }
        }
        let sent: Vec<_> = frames().into_iter().map(|(_, frame)| frame).collect();
        assert_eq!(read, sent, "in chunks of {size}");
    }
}

#[test]
fn any_changed_bit_is_noticed() {
    for (name, frame) in frames() {
        let bytes = wire::encode(&frame);
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(wire::decode(&damaged).is_err(), "{name}, bit {bit}");
        }
    }
}

#[test]
fn length_is_refused_before_the_body_is_awaited() {
    let mut bytes = wire::encode(&ask(ClientRequest::Map));
    bytes[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
    let mut reader = FrameReader::new();
    reader.push(&bytes[..wire::FRAME_HEADER_BYTES]);
    assert_eq!(reader.next_frame(), Err(FrameError::TooLong(u32::MAX)));
}

#[test]
fn trailing_bytes_are_refused() {
    let mut command = Command::Noop.encode();
    command.push(0);
    assert!(Command::decode(&command).is_err());
}

#[test]
fn handshake_refuses_what_does_not_fit() {
    let refuses = |hello: &Hello| matches!(local().accept(hello), HelloReply::Refused(_));
    assert!(!refuses(&hello(None)));
    assert!(refuses(&Hello { version_min: 8, version_max: 11, ..hello(None) }));
    assert!(refuses(&Hello { version_min: 200, version_max: 200, ..hello(None) }));
    assert!(refuses(&Hello { cluster_name: Some("other".into()), ..hello(None) }));
    let foreign =
        PeerHello { node: NodeId(1), incarnation: Incarnation(1), cluster: Some(ClusterId(6)) };
    assert!(refuses(&hello(Some(foreign.clone()))));
    assert!(
        !refuses(&hello(Some(PeerHello { cluster: None, ..foreign }))),
        "it may be about to join"
    );
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = wire::decode(&bytes);
        let _ = Command::decode(&bytes);
        let mut reader = FrameReader::new();
        reader.push(&bytes);
        while let Ok(Some(_)) = reader.next_frame() {}
    }

    /// Bodies that are damaged behind a right checksum: the decoder itself must hold.
    #[test]
    fn damaged_bodies_never_panic(
        at in any::<prop::sample::Index>(),
        cut in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let frames = frames();
        let (_, frame) = &frames[at.index(frames.len())];
        let body = wire::encode(frame)[wire::FRAME_HEADER_BYTES..].to_vec();
        let mut damaged = body.clone();
        if let Some(slot) = damaged.get_mut(cut.index(body.len())) {
            *slot = byte;
        }
        let _ = codec::decode::<PeerFrame>(&damaged);
        let _ = codec::decode::<RequestFrame>(&damaged);
        let _ = codec::decode::<ReplyFrame>(&damaged);
        let _ = codec::decode::<Hello>(&damaged);
        let _ = codec::decode::<PeerFrame>(&body[..cut.index(body.len())]);
    }
}
