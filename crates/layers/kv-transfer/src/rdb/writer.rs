//! Files and payloads, in the plain forms that every later release of Redis reads.

use std::collections::BTreeMap;
use std::io::{self, Write};

use bytes::Bytes;
use crc::{Digest, Table};
use kv_types::values::Kind;

use super::{CHECKSUM, streams};
use crate::moment;
use crate::record::Item;

/// A version of the format, by the first release that reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// Streams have no counters, and there are no functions.
    Redis5 = 9,
    /// Fields have no expiries. Valkey reads it too.
    Redis7 = 10,
    /// Valkey does not read it.
    Redis74 = 12,
    /// Redis does not read it.
    Valkey9 = 80,
}

/// Bytes in the making.
#[derive(Default)]
pub(super) struct Out(pub(super) Vec<u8>);

impl Out {
    pub(super) fn length(&mut self, length: u64) {
        match length {
            ..0x40 => self.0.push(length as u8),
            0x40..0x4000 => self.0.extend((0x4000 | length as u16).to_be_bytes()),
            0x4000..=0xffff_ffff => {
                self.0.extend([0x80].into_iter().chain((length as u32).to_be_bytes()))
            }
            _ => self.0.extend([0x81].into_iter().chain(length.to_be_bytes())),
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        self.length(string.len() as u64);
        self.0.extend_from_slice(string);
    }
}

/// A value in the form of RDB.
pub struct Dump {
    kind: u8,
    body: Out,
    version: Version,
}

impl Dump {
    /// The value with these items; none if there is none, or the version has no expiries for its fields.
    pub fn of(items: &[Item], version: Version) -> Option<Self> {
        let end_of = |item: &Item| {
            if let Item::Field { expires, .. } = item { expires.map(moment::millis) } else { None }
        };
        let (mut body, earliest) = (Out::default(), items.iter().filter_map(end_of).min());
        let kind: u8 = match (items.first()?.kind(), earliest, version) {
            (Kind::String, ..) => 0,
            (Kind::List, ..) => 1,
            (Kind::Set, ..) => 2,
            (Kind::SortedSet, ..) => 5,
            (Kind::Hash, None, _) => 4,
            (Kind::Hash, _, Version::Redis74) => 24,
            (Kind::Hash, _, Version::Valkey9) => 22,
            (Kind::Stream, _, Version::Redis5) => 15,
            (Kind::Stream, ..) => 19,
            _ => return None,
        };
        body.0.extend(earliest.filter(|_| kind == 24).into_iter().flat_map(u64::to_le_bytes));
        if !matches!(kind, 0 | 15 | 19) {
            body.length(items.len() as u64);
        }
        let mut cells: BTreeMap<Bytes, Bytes> = BTreeMap::new();
        // Of the siblings of a string only one can be written.
        for item in &items[..if kind == 0 { 1 } else { items.len() }] {
            match item {
                Item::String(value) | Item::Element { value, .. } | Item::Member(value) => {
                    body.string(value)
                }
                Item::Scored { member, score } => {
                    (body.string(member), body.0.extend(score.to_le_bytes())).1
                }
                Item::Field { name, value, .. } => {
                    if kind == 24 {
                        body.length(
                            end_of(item)
                                .zip(earliest)
                                .map_or(0, |(end, earliest)| end - earliest + 1),
                        );
                    }
                    [name, value].into_iter().for_each(|string| body.string(string));
                    if kind == 22 {
                        body.0.extend(end_of(item).unwrap_or(u64::MAX).to_le_bytes());
                    }
                }
                Item::Cell { name, value } => _ = cells.insert(name.clone(), value.clone()),
            }
        }
        if !cells.is_empty() {
            streams::write(&cells, version > Version::Redis5, &mut body);
        }
        Some(Self { kind, body, version })
    }

    /// The value as `RESTORE` takes it.
    pub fn into_payload(self) -> Bytes {
        let mut payload: Vec<u8> =
            [&[self.kind][..], &self.body.0, &(self.version as u16).to_le_bytes()].concat();
        payload.extend(CHECKSUM.checksum(&payload).to_le_bytes());
        payload.into()
    }
}

/// A file in the making.
pub struct Writer<W> {
    file: W,
    digest: Digest<'static, u64, Table<16>>,
}

impl<W: Write> Writer<W> {
    /// Begins a file with the sources of its libraries.
    pub fn begin(file: W, version: Version, libraries: &[Bytes]) -> io::Result<Self> {
        let header: String = match version {
            Version::Valkey9 => format!("VALKEY{:03}", version as u8),
            _ => format!("REDIS{:04}", version as u8),
        };
        let (mut writer, mut out) = (Self { file, digest: CHECKSUM.digest() }, Out(header.into()));
        for source in libraries {
            out.0.push(0xf5);
            out.string(source);
        }
        writer.write(&out).map(|()| writer)
    }

    fn write(&mut self, Out(bytes): &Out) -> io::Result<()> {
        self.digest.update(bytes);
        self.file.write_all(bytes)
    }

    /// Begins the keys of a database.
    pub fn select(&mut self, database: u8) -> io::Result<()> {
        self.write(&Out(vec![0xfe, database]))
    }

    /// Adds a key.
    pub fn key(&mut self, name: &[u8], expires: Option<u64>, value: &Dump) -> io::Result<()> {
        let mut head = Out(expires
            .into_iter()
            .flat_map(|end| [0xfc].into_iter().chain(end.to_le_bytes()))
            .collect());
        head.0.push(value.kind);
        head.string(name);
        self.write(&head).and_then(|()| self.write(&value.body))
    }

    /// Ends the file.
    pub fn finish(mut self) -> io::Result<()> {
        self.write(&Out(vec![0xff]))?;
        self.file.write_all(&self.digest.finalize().to_le_bytes()).and_then(|()| self.file.flush())
    }
}
