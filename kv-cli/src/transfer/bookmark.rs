//! The file that says how far an import has come.
//!
//! It is not synced: after a crash of the machine, the import begins earlier than it had to.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The bookmark of one import.
pub(super) struct Bookmark {
    path: PathBuf,
    /// A hash of the records, the cluster and the keyspace.
    fingerprint: u64,
}

impl Bookmark {
    pub(super) fn beside(file: &Path, fingerprint: u64) -> Self {
        let mut path = file.as_os_str().to_owned();
        path.push(".kv-import");
        Self { path: path.into(), fingerprint }
    }

    /// The number of records that are stored; zero if there is no bookmark.
    pub(super) fn read(&self) -> Result<u64, String> {
        let path = crate::notation::path(&self.path);
        let text = match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            result => result.map_err(|error| format!("{path} cannot be read: {error}"))?,
        };
        let count = text.strip_prefix(&format!("{:016x} ", self.fingerprint));
        count.and_then(|count| count.trim().parse().ok()).ok_or_else(|| {
            format!(
                "{path} belongs to an import with different records, another cluster or another \
                 keyspace; omit --resume"
            )
        })
    }

    pub(super) fn write(&self, count: u64) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(self.path.parent().unwrap_or(&self.path))?;
        writeln!(file, "{:016x} {count}", self.fingerprint)?;
        Ok(file.persist(&self.path).map(drop)?)
    }

    pub(super) fn remove(self) {
        // A bookmark that stays behind says that all records are stored, which is true.
        let _ = fs::remove_file(self.path);
    }
}
