//! The framing of gRPC: each message follows a compression flag and its length in four bytes.
//! See <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
pub use prost::Message;

use crate::status::{Code, Result, Status};

/// The content type of requests and responses.
pub const CONTENT_TYPE: &str = "application/grpc";
const PREFIX_BYTES: usize = 5;

/// A message with its prefix.
pub fn frame(message: &impl Message) -> Vec<u8> {
    let length: usize = message.encoded_len();
    let mut bytes: Vec<u8> = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode(&mut bytes).expect("a vector has room");
    bytes
}

/// Takes the first message out of the received bytes, if it is complete.
pub fn unframe(received: &mut BytesMut, bytes_max: usize) -> Result<Option<Bytes>> {
    let Some(mut prefix) = received.get(..PREFIX_BYTES) else { return Ok(None) };
    let (flag, length): (u8, usize) = (prefix.get_u8(), prefix.get_u32() as usize);
    if flag != 0 {
        return Err(Status::new(
            Code::UNIMPLEMENTED,
            "this compression is not supported; use gzip or none",
        ));
    } else if length > bytes_max {
        let text: String =
            format!("grpc: received message larger than max ({length} vs. {bytes_max})");
        return Err(Status::new(Code::EXHAUSTED, text));
    }
    let end: usize = PREFIX_BYTES + length;
    Ok((received.len() >= end).then(|| received.split_to(end).freeze().slice(PREFIX_BYTES..)))
}

/// Decodes a message without its prefix.
pub fn decode<T: Message + Default>(bytes: Bytes) -> Result<T> {
    T::decode(bytes).map_err(|error| Status::new(Code::INVALID, error.to_string()))
}
