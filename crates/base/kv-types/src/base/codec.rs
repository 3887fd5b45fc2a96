//! The codec, which alone turns values into bytes and back.
//!
//! The format is bincode 2 (variable-length integers, little endian) over serde. The rest of the
//! project relies on three properties:
//!
//! - **Bounded.** No value may claim more than [`DECODED_BYTES_MAX`] bytes, which is checked before
//!   memory is allocated.
//! - **Exact.** Bytes left over after a value are an error, so a frame or record holds one value
//!   and nothing else.
//! - **Total.** Any bytes decode to a value or an error; decoding never panics and never recurses
//!   (no type that is decoded contains itself, and no container holds zero-sized elements).
//!
//! bincode is not self-describing and tolerates no added field, so every stored or sent type is an
//! enum of versions or stands under a version byte. Byte strings are [`bytes::Bytes`]: a plain
//! `Vec<u8>` is encoded one element at a time.
//!
//! Types grow by variants at the end of their enums. So if bytes with a right checksum have an
//! unknown variant, they are not damaged: a newer program wrote them
//! ([`CodecError::is_unknown_variant`]).

use alloc::vec::Vec;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The most that one decoded value may claim: 64 MiB, above the largest frame.
pub const DECODED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes that are not an encoding of the expected type. *Nothing was changed.*
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The bytes end early, claim too much, or hold a value that the type does not have.
    #[error("not a valid encoding: {0}")]
    Malformed(alloc::string::String),
    /// The value was complete, but bytes follow it.
    #[error("{extra} bytes follow the value")]
    TrailingBytes {
        /// The number of bytes that follow.
        extra: usize,
    },
}

impl CodecError {
    /// Returns whether the bytes are valid up to a variant that the type does not have. A newer
    /// program wrote them.
    pub fn is_unknown_variant(&self) -> bool {
        #[derive(serde::Deserialize)]
        enum Probe {
            Only,
        }
        // serde has no type for this error. Comparing with an error
        // provoked here works with whichever version of serde an application has locked.
        let (Self::Malformed(reason), Err(Self::Malformed(provoked))) =
            (self, decode::<Probe>(&[1]))
        else {
            return false;
        };
        let is_not_digit = |byte: &u8| !byte.is_ascii_digit();
        reason.bytes().filter(is_not_digit).eq(provoked.bytes().filter(is_not_digit))
    }
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<DECODED_BYTES_MAX>()
}

/// Encodes `value`.
///
/// # Panics
/// Never for the types of this crate: writing to memory cannot fail, and no type has a sequence of
/// unknown length.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    bincode::serde::encode_to_vec(value, config()).expect("encoding into memory cannot fail")
}

/// Appends the encoding of `value` to `out`.
///
/// # Panics
/// Never for the types of this crate, as [`encode`].
pub fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    struct Sink<'a>(&'a mut Vec<u8>);
    impl bincode::enc::write::Writer for Sink<'_> {
        #[inline]
        fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
            self.0.extend_from_slice(bytes);
            Ok(())
        }
    }
    bincode::serde::encode_into_writer(value, Sink(out), config())
        .expect("encoding into memory cannot fail");
}

/// The number of bytes in the encoding of `value`.
///
/// # Panics
/// Never for the types of this crate, as [`encode`].
pub fn encoded_bytes<T: Serialize>(value: &T) -> usize {
    struct Count<'a>(&'a mut usize);
    impl bincode::enc::write::Writer for Count<'_> {
        #[inline]
        fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
            *self.0 += bytes.len();
            Ok(())
        }
    }
    let mut count = 0;
    bincode::serde::encode_into_writer(value, Count(&mut count), config())
        .expect("counting cannot fail");
    count
}

/// Decodes exactly one value.
///
/// # Errors
/// [`CodecError`] if the bytes are anything else.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, rest) = decode_first(bytes)?;
    match rest.len() {
        0 => Ok(value),
        extra => Err(CodecError::TrailingBytes { extra }),
    }
}

/// Decodes the value at the beginning of `bytes`. Also returns the bytes that follow it.
///
/// # Errors
/// [`CodecError::Malformed`] if they begin with anything else.
pub(crate) fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), CodecError> {
    use alloc::string::ToString as _;
    let (value, used) = bincode::serde::decode_from_slice(bytes, config())
        .map_err(|error| CodecError::Malformed(error.to_string()))?;
    Ok((value, &bytes[used..]))
}
