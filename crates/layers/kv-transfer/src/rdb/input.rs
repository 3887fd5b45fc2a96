//! Numbers and strings of RDB. Memory grows only with the bytes that are there, never with a length that is claimed.

use std::io::{self, Read};

use bytes::Bytes;
use crc::{Digest, Table};

use super::{CHECKSUM, Flaw};

/// The longest string that is kept: a small collection, or a node of a large one. Longer ones are passed over.
pub(super) const STRING_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// A source of bytes, with their number and checksum so far.
pub(super) struct Input<R> {
    source: R,
    offset: u64,
    digest: Digest<'static, u64, Table<16>>,
}

/// A string, or else the length of one that was too long to keep.
pub(super) type Kept = Result<Bytes, u64>;

impl<R: Read> Read for Input<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count: usize = self.source.read(buffer)?;
        self.digest.update(&buffer[..count]);
        self.offset += count as u64;
        Ok(count)
    }
}

impl<R: Read> Input<R> {
    pub(super) fn new(source: R) -> Self {
        Self { source, offset: 0, digest: CHECKSUM.digest() }
    }

    pub(super) fn flaw(&self, what: impl Into<String>) -> Flaw {
        Flaw { offset: self.offset, what: what.into(), is_of_source: false }
    }

    fn failure(&self, error: &io::Error) -> Flaw {
        let what: String = match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                "unexpected end of data; the input is truncated or corrupt".into()
            }
            _ => error.to_string(),
        };
        Flaw { is_of_source: true, ..self.flaw(what) }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Flaw> {
        let mut bytes = [0_u8; N];
        self.read_exact(&mut bytes).map(|()| bytes).map_err(|error| self.failure(&error))
    }

    pub(super) fn byte(&mut self) -> Result<u8, Flaw> {
        self.array().map(u8::from_le_bytes)
    }

    /// Milliseconds since 1970.
    pub(super) fn time(&mut self) -> Result<i64, Flaw> {
        self.array().map(i64::from_le_bytes)
    }

    /// So many bytes, if they are not too many.
    pub(super) fn next_bytes(&mut self, count: u64) -> Result<Kept, Flaw> {
        let (mut bytes, mut part) =
            (Vec::with_capacity(count.min(4_096) as usize), self.by_ref().take(count));
        let read: io::Result<u64> = match count <= STRING_BYTES_MAX {
            true => part.read_to_end(&mut bytes).map(|read| read as u64),
            false => io::copy(&mut part, &mut io::sink()),
        };
        match read.map_err(|error| self.failure(&error))? {
            read if read < count => Err(self.failure(&io::ErrorKind::UnexpectedEof.into())),
            ..=STRING_BYTES_MAX => Ok(Ok(bytes.into())),
            _ => Ok(Err(count)),
        }
    }

    /// A length, or else the number of a special form of strings.
    fn length_or_form(&mut self) -> Result<Result<u64, u8>, Flaw> {
        Ok(Ok(match self.byte()? {
            first @ ..0x40 => first.into(),
            first @ ..0x80 => u64::from(first & 0x3f) << 8 | u64::from(self.byte()?),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            first => return Ok(Err(first)),
        }))
    }

    pub(super) fn length(&mut self) -> Result<u64, Flaw> {
        self.length_or_form()?
            .map_err(|first| self.flaw(format!("invalid length encoding {first:#x}")))
    }

    pub(super) fn string(&mut self) -> Result<Kept, Flaw> {
        let number: i32 = match self.length_or_form()? {
            Ok(count) => return self.next_bytes(count),
            Err(0xc0) => i8::from_le_bytes(self.array()?).into(),
            Err(0xc1) => i16::from_le_bytes(self.array()?).into(),
            Err(0xc2) => i32::from_le_bytes(self.array()?),
            Err(0xc3) => {
                let (packed, count) = (self.length()?, self.length()?);
                let Some(packed) =
                    self.next_bytes(packed)?.ok().filter(|_| count <= STRING_BYTES_MAX)
                else {
                    return Ok(Err(count.max(packed)));
                };
                let bytes = expand(&packed, count as usize)
                    .ok_or_else(|| self.flaw("a compressed string is corrupt"))?;
                return Ok(Ok(bytes.into()));
            }
            Err(first) => return Err(self.flaw(format!("invalid string encoding {first:#x}"))),
        };
        Ok(Ok(number.to_string().into()))
    }

    /// Reads the checksum of all bytes so far. Redis writes zero if it is told to compute none.
    pub(super) fn check_sum(&mut self, may_be_zero: bool) -> Result<(), Flaw> {
        let (own, stored) = (self.digest.clone().finalize(), u64::from_le_bytes(self.array()?));
        let is_right: bool = stored == own || (stored == 0 && may_be_zero);
        is_right.then_some(()).ok_or_else(|| self.flaw("checksum mismatch; the data is corrupt"))
    }
}

/// The `count` bytes that LZF has compressed: runs of plain bytes, and copies of earlier ones.
fn expand(mut packed: &[u8], count: usize) -> Option<Vec<u8>> {
    let mut out: Vec<u8> = Vec::with_capacity(count.min(8 * packed.len()));
    while let Some(control) = packed.split_off_first().map(|it| usize::from(*it)) {
        if control < 32 {
            out.extend_from_slice(packed.split_off(..=control)?);
        } else {
            let more: u8 = if control >> 5 == 7 { *packed.split_off_first()? } else { 0 };
            let distance: usize =
                ((control & 0x1f) << 8 | usize::from(*packed.split_off_first()?)) + 1;
            let start: usize = out.len().checked_sub(distance)?;
            // A copy may overlap its own result.
            (start..start + (control >> 5) + usize::from(more) + 2)
                .for_each(|at| out.push(out[at]));
        }
        if out.len() > count {
            return None;
        }
    }
    (out.len() == count).then_some(out)
}
