//! RDB, the format of the files of Redis and Valkey, and of their command `DUMP`.
//!
//! A file is its version, keys between notes, and a checksum. A *payload* is one value, its version and a checksum.
//! Values are read as a stream of [`Event`]s, so none has to fit into memory. The layouts are those of `rdb.h` of Redis
//! 8.8 and Valkey 9.1; no library reads both.
//!
//! [`input`] has lengths and strings, [`packed`] the small collections that are one string, [`reader`] files and
//! values, [`streams`] the streams among them, and [`writer`] the other direction.
//!
//! **What this leaves out:** the values of modules, the arrays of Redis 8.8, idle times, and the memory of producers
//! by which Redis 8.6 recognises a repeated `XADD`.

mod input;
mod packed;
mod reader;
mod streams;
#[cfg(test)]
mod tests;
mod writer;

use std::fmt;

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};

use crate::record::Item;
pub use reader::{read_file, read_payload};
pub use writer::{Dump, Version, Writer};

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// A part of a file.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A key, to which the following items belong.
    Key {
        /// The number of its database.
        database: u64,
        /// Its name, or the beginning of one that is too long.
        name: Bytes,
        /// Its expiry, in milliseconds since 1970.
        expires: Option<u64>,
    },
    /// The string or an element of the value.
    Item(Item),
    /// The reason for which the store cannot hold the value. No further item of it follows.
    Unfit(String),
    /// The source of a library of functions.
    Library(Bytes),
    /// The database that is selected where the commands behind the file begin.
    Selected(u64),
}

/// The reason for which reading has ended early.
#[derive(Debug, PartialEq, Eq)]
pub enum Stop<E> {
    /// The bytes are cut, damaged or of a later release.
    Flaw(Flaw),
    /// The receiver of the events has failed.
    Visitor(E),
}

/// A fault of the bytes.
#[derive(Debug, PartialEq, Eq)]
pub struct Flaw {
    /// The number of bytes that were read when it showed.
    pub offset: u64,
    /// The fault.
    pub what: String,
    /// True if the source has failed or ended, so that the bytes before may be right.
    pub is_of_source: bool,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "byte {}: {}", self.offset, self.what)
    }
}

impl<E> From<Flaw> for Stop<E> {
    fn from(flaw: Flaw) -> Self {
        Self::Flaw(flaw)
    }
}

/// Returns whether a file with these first bytes is meant to be RDB.
pub fn is_rdb(beginning: &[u8]) -> bool {
    [&b"REDIS0"[..], b"VALKEY0"].iter().any(|magic| beginning.starts_with(magic))
}
