//! Requests that share a frame.

use kv_types::wire::{self, ClientRequest, Context, Frame, RequestFrame, RequestPacker};

fn request(correlation: u64) -> RequestFrame {
    RequestFrame { correlation, body: ClientRequest::Map }
}

/// The number of requests in each frame, after the way over the wire.
fn packed(sizes: &[usize]) -> Vec<usize> {
    let mut packer = RequestPacker::default();
    for (at, bytes) in (0..).zip(sizes) {
        packer.push(request(at), Context::default(), *bytes);
    }
    let arrived = packer.frames().map(|it| wire::decode(&wire::encode(&it)).expect("it is whole"));
    let frames: Vec<_> = arrived.filter_map(Frame::into_requests).collect();
    assert!(frames.iter().flatten().map(|(it, _)| it.correlation).eq(0..sizes.len() as u64));
    frames.iter().map(Vec::len).collect()
}

#[test]
fn small_requests_share_frames_in_their_order() {
    assert_eq!(packed(&[10; 130]), [64, 64, 2]);
    assert_eq!(packed(&[10, 10, 1 << 20, 10]), [2, 1, 1]);
}

#[test]
fn frame_with_too_many_requests_is_refused() {
    let frame = Frame::Requests((0..65).map(|at| (request(at), Context::default())).collect());
    assert!(wire::decode(&wire::encode(&frame)).is_err());
}
