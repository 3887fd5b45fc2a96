//! The bytes of a manifest.
//!
//! All numbers are little endian, and every record starts at a multiple of 8.
//!
//! ```text
//! header                                       record
//! size  field                                  size  field
//!    4  magic "KVTM"                              4  magic "KVTE"
//!    4  format version, 1                         4  size of the content
//!    8  owner                                     8  known durable up to here when written
//!    8  number of the manifest                    4  1 edit, 2 only says what is durable
//!    8  size of the file                          4  crc32c of the 20 bytes before it, the
//!    4  zero                                         owner, the number, its offset, the content
//!    4  crc32c of the 36 bytes before it          *  content
//!                                               0-7  zeros
//! ```

pub(super) const HEADER_BYTES: usize = 40;
const RECORD_HEADER_BYTES: usize = 24;
const ALIGNMENT: usize = 8;
const MAGIC: [u8; 4] = *b"KVTM";
const RECORD_MAGIC: [u8; 4] = *b"KVTE";
pub(super) const FORMAT_VERSION: u32 = 1;

/// Identity of the manifest that a record belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// Owner of the tree.
    pub(crate) owner: u64,
    /// Number of the manifest.
    pub(crate) number: u64,
}

/// Purpose of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    Edit = 1,
    /// The last one.
    Durable = 2,
}

/// The start of a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) number: u64,
    pub(super) size: u64,
}

impl Header {
    pub(super) fn encode(self, owner: u64) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[..4].copy_from_slice(&MAGIC);
        out[4..8].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        out[8..16].copy_from_slice(&owner.to_le_bytes());
        out[16..24].copy_from_slice(&self.number.to_le_bytes());
        out[24..32].copy_from_slice(&self.size.to_le_bytes());
        let crc = crc32c::crc32c(&out[..HEADER_BYTES - 4]);
        out[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// The format version that a manifest begins with, if its header is whole. The header keeps its
    /// layout in every version.
    pub(super) fn version(bytes: &[u8]) -> Option<u32> {
        let header: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
        let crc = crc32c::crc32c(&header[..HEADER_BYTES - 4]);
        let is_whole = header[..4] == MAGIC && header[HEADER_BYTES - 4..] == crc.to_le_bytes();
        is_whole.then(|| u32_at(header, 4))
    }

    pub(super) fn parse(bytes: &[u8], owner: u64) -> Result<Self, &'static str> {
        let header: &[u8; HEADER_BYTES] =
            bytes.first_chunk().ok_or("the manifest is shorter than its header")?;
        if Self::version(header) != Some(FORMAT_VERSION) {
            return Err("the header's checksum is wrong");
        }
        if u64_at(header, 8) != owner {
            return Err("the manifest is of another data directory");
        }
        Ok(Self { number: u64_at(header, 16), size: u64_at(header, 24) })
    }
}

/// Size of a record with a content of `content_bytes`.
pub(super) fn record_bytes(content_bytes: usize) -> u64 {
    (RECORD_HEADER_BYTES + content_bytes).next_multiple_of(ALIGNMENT) as u64
}

/// A record at `offset`, written when everything before `durable` is durable.
pub(super) fn record(
    place: Place,
    offset: u64,
    durable: u64,
    kind: RecordKind,
    content: &[u8],
) -> Vec<u8> {
    let mut out = vec![0; record_bytes(content.len()) as usize];
    out[..4].copy_from_slice(&RECORD_MAGIC);
    out[4..8].copy_from_slice(&(content.len() as u32).to_le_bytes());
    out[8..16].copy_from_slice(&durable.to_le_bytes());
    out[16..20].copy_from_slice(&(kind as u32).to_le_bytes());
    out[RECORD_HEADER_BYTES..][..content.len()].copy_from_slice(content);
    let crc = record_crc(place, offset, &out[..20], content);
    out[20..24].copy_from_slice(&crc.to_le_bytes());
    out
}

fn record_crc(place: Place, offset: u64, header: &[u8], content: &[u8]) -> u32 {
    let crc = crc32c::crc32c(header);
    let crc = crc32c::crc32c_append(crc, &place.owner.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &place.number.to_le_bytes());
    let crc = crc32c::crc32c_append(crc, &offset.to_le_bytes());
    crc32c::crc32c_append(crc, content)
}

/// A record whose checksum and place are right.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record<'a> {
    /// Start of the record.
    pub(super) at: u64,
    /// Everything before it was durable when it was written.
    durable: u64,
    /// Purpose: a [`RecordKind`], or a kind of a later version.
    pub(super) kind: u32,
    pub(super) content: &'a [u8],
    size: usize,
}

fn parse(bytes: &[u8], at: usize, place: Place) -> Option<Record<'_>> {
    let rest = bytes.get(at..)?;
    let header: &[u8; RECORD_HEADER_BYTES] = rest.first_chunk()?;
    if header[..4] != RECORD_MAGIC {
        return None;
    }
    let content_bytes = u32_at(header, 4) as usize;
    let content = rest.get(RECORD_HEADER_BYTES..)?.get(..content_bytes)?;
    let size = record_bytes(content_bytes) as usize;
    let padding = rest.get(RECORD_HEADER_BYTES + content_bytes..size)?;
    let crc = record_crc(place, at as u64, &header[..20], content);
    let is_whole = crc == u32_at(header, 20) && padding.iter().all(|byte| *byte == 0);
    let (durable, kind) = (u64_at(header, 8), u32_at(header, 16));
    is_whole.then_some(Record { at: at as u64, durable, kind, content, size })
}

/// The records of a manifest.
#[derive(Debug, Default)]
pub(super) struct Records<'a> {
    /// Records that follow each other from the header on.
    pub(super) chain: Vec<Record<'a>>,
    /// End of the chain.
    pub(super) end: u64,
    /// Whole records behind its end: remains of others after a crash, or records behind damage.
    pub(super) behind: Vec<Record<'a>>,
}

impl<'a> Records<'a> {
    pub(super) fn find(bytes: &'a [u8], place: Place) -> Self {
        let mut records = Self::default();
        let mut at = HEADER_BYTES;
        while let Some(record) = parse(bytes, at, place) {
            records.chain.push(record);
            at += record.size;
        }
        records.end = at as u64;
        let behind = (at + ALIGNMENT..bytes.len()).step_by(ALIGNMENT);
        records.behind = behind.filter_map(|behind| parse(bytes, behind, place)).collect();
        records
    }

    /// The edits of the chain.
    pub(super) fn edits(&self) -> impl Iterator<Item = &Record<'a>> {
        self.chain.iter().filter(|record| record.kind == RecordKind::Edit as u32)
    }

    /// Returns true if a durable record is damaged at the end of the chain. The first edit was
    /// durable before the manifest got its name.
    pub(super) fn is_damaged(&self) -> bool {
        self.edits().next().is_none() || self.behind.iter().any(|record| record.durable > self.end)
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes[at..].first_chunk().map_or(0, |chunk| u32::from_le_bytes(*chunk))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes[at..].first_chunk().map_or(0, |chunk| u64::from_le_bytes(*chunk))
}
