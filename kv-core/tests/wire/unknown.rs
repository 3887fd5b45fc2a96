//! What a newer program says and this one does not know is told from damage, and costs nothing that
//! stands beside it.

use kv_types::codec;
use kv_types::wire::{
    self, ClientRequest, FRAME_HEADER_BYTES, Frame, FrameError, FrameReader, PeerFrame,
    PeerMessage, Received, TxnMessage, Unknown,
};

use super::frames::{ask, frames, peer};

/// A number that no variant has.
const NEW: u8 = 200;

/// A frame of a kind with a right checksum.
fn seal(kind: u8, flags: u16, body: &[u8]) -> Vec<u8> {
    let mut bytes = wire::encode(&ask(ClientRequest::Map))[..12].to_vec();
    bytes[5] = kind;
    bytes[6..8].copy_from_slice(&flags.to_le_bytes());
    bytes[8..12].copy_from_slice(&u32::try_from(body.len()).expect("it is short").to_le_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes), body);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

fn poll(poll: u64) -> PeerMessage {
    PeerMessage::Txn(TxnMessage::Poll { poll })
}

/// A frame of a peer whose second message of three is of a newer release.
fn frame_of_newer_peer() -> Vec<u8> {
    let Frame::Peer(frame) = peer(vec![poll(1)]) else { panic!("a frame of a peer") };
    let mut body = codec::encode(&frame);
    let count = body.len() - codec::encode(&poll(1)).len() - 1;
    assert_eq!(body[count], 1, "the count of messages");
    body[count] = 3;
    body.extend_from_slice(&[NEW, 1, 2, 3]);
    body.extend_from_slice(&codec::encode(&poll(3)));
    seal(3, 0, &body)
}

#[test]
fn unknown_requests_can_be_answered() {
    for correlation in [8_u64, 1_000_000] {
        let body = [codec::encode(&correlation), vec![NEW, 5]].concat();
        let unknown = Unknown::Request { correlation };
        assert_eq!(wire::receive(&seal(4, 0, &body)), Ok(Received::Unknown(unknown)));
    }
}

#[test]
fn known_messages_of_a_peer_count_up_to_the_first_unknown_one() {
    let Frame::Peer(known) = peer(vec![poll(1)]) else { panic!("a frame of a peer") };
    let unknown = Unknown::Peer { known };
    assert_eq!(wire::receive(&frame_of_newer_peer()), Ok(Received::Unknown(unknown)));
}

#[test]
fn new_kinds_and_flags_are_no_damage() {
    let map = codec::encode(&(8_u64, ClientRequest::Map));
    for bytes in [seal(77, 0, b"whatever"), seal(9, 0, b""), seal(4, 1, &map)] {
        assert_eq!(wire::receive(&bytes), Ok(Received::Unknown(Unknown::Other)));
        let last = bytes.len() - 1;
        let mut damaged = bytes;
        damaged[last] ^= 1;
        assert_eq!(wire::receive(&damaged), Err(FrameError::Checksum));
    }
}

#[test]
fn stream_goes_on_behind_what_is_unknown() {
    let known = ask(ClientRequest::Map);
    let mut reader = FrameReader::new();
    reader.push(&[frame_of_newer_peer(), wire::encode(&known)].concat());
    assert!(reader.next_frame().is_err_and(|error| error.is_unknown()));
    assert_eq!(reader.next_frame(), Ok(Some(known)));
}

/// A right checksum does not make everything a newer message.
#[test]
fn what_breaks_off_or_goes_on_is_malformed() {
    for (name, frame) in frames() {
        let bytes = wire::encode(&frame);
        let body = &bytes[FRAME_HEADER_BYTES..];
        assert_eq!(wire::receive(&bytes), Ok(Received::Known(frame)), "{name}");
        for body in [&body[..body.len() - 1], &[body, &[0]].concat()] {
            let error = wire::receive(&seal(bytes[5], 0, body)).err();
            assert!(error.is_some_and(|error| !error.is_unknown()), "{name}: {body:02x?}");
        }
    }
}

#[test]
fn unknown_variants_are_told_from_other_mistakes() {
    let is_unknown = |bytes: &[u8]| {
        let error = codec::decode::<ClientRequest>(bytes).expect_err("no request");
        error.is_unknown_variant()
    };
    assert!(is_unknown(&[NEW]) && is_unknown(&[32]));
    assert!(!is_unknown(&[]) && !is_unknown(&[1]) && !is_unknown(&[0, 0]));
    assert!(codec::decode::<PeerFrame>(&[7]).is_err_and(|error| !error.is_unknown_variant()));
}
