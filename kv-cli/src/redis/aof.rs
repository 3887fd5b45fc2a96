//! Recognizes append-only files. Importing only their RDB part would silently drop the later writes.

use std::fs::{self, DirEntry, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::failure::Failure;
use crate::input;

/// The length of the hexadecimal delimiter that ends a diskless transfer.
const DELIMITER_BYTES: usize = 40;

pub(super) const ADVICE: &str = "To get an RDB file, start redis-server with --appendonly yes on a copy of the \
                                 data directory, run 'redis-cli SAVE', and import dump.rdb.";

pub(super) fn rejection(what: String) -> Failure {
    Failure::Mistyped { what, next: Some(ADVICE.into()) }
}

/// Recognizes a base file that was piped or moved, by the field `aof-base = 1` in its header.
pub(super) fn is_base(file: &File) -> bool {
    const FIELD: &[u8] = b"\xfa\x08aof-base\xc0\x01";
    let mut header = [0_u8; 256];
    file.read_at(&mut header, 0).is_ok() && header.windows(FIELD.len()).any(|bytes| bytes == FIELD)
}

/// Returns whether the bytes after the end of an RDB file contain data.
pub(super) fn has_data(rest: impl Read) -> io::Result<bool> {
    let mut bytes: Vec<u8> = Vec::new();
    rest.take(DELIMITER_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    // `redis-cli --rdb -` cannot truncate a pipe, so its output ends with the delimiter.
    let is_delimiter = bytes.len() == DELIMITER_BYTES && bytes.iter().all(u8::is_ascii_hexdigit);
    Ok(!bytes.is_empty() && !is_delimiter)
}

/// Rejects a command log, and the base file of a multi-part AOF that has later commands next to it.
pub(crate) fn reject_aof(path: &Path, beginning: &[u8]) -> Result<(), Failure> {
    let name: String = input::name(path);
    if beginning.starts_with(b"*2\r\n$6\r\nS") || name.ends_with(".aof.manifest") {
        return Err(rejection(format!("{name} is part of an append-only file (AOF)")));
    }
    match increment_of(path) {
        Some(increment) => Err(rejection(format!(
            "{name} is only the base of an append-only file (AOF); later writes are in {}",
            input::name(&increment.path())
        ))),
        None => Ok(()),
    }
}

/// Redis names the parts `STEM.N.base.rdb` and `STEM.N.incr.aof`.
fn increment_of(base: &Path) -> Option<DirEntry> {
    let (stem, _) = base.file_name()?.to_str()?.strip_suffix(".base.rdb")?.rsplit_once('.')?;
    fs::read_dir(base.with_file_name(".")).ok()?.flatten().find(|entry| {
        let name: String = entry.file_name().to_string_lossy().into();
        name.starts_with(stem)
            && name.ends_with(".incr.aof")
            && entry.metadata().is_ok_and(|metadata| metadata.len() > 0)
    })
}
