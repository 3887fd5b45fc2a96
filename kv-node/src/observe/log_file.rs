//! A log file that makes way for a new one when it is large or old.
//!
//! `FILE` becomes `FILE.1`, that one `FILE.2`, and so on; the oldest is replaced.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// The limits of a log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rotation {
    pub(crate) bytes_max: u64,
    pub(crate) age_max: Duration,
    /// The number of earlier files that stay, at least one.
    pub(crate) kept_count: u32,
}

/// The present file of a log. Each write is one message, which is never split over two files.
#[derive(Debug)]
pub(crate) struct LogFile {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    bytes: u64,
    begun_at: SystemTime,
}

impl LogFile {
    /// Opens a log to add to it.
    pub(crate) fn open(path: PathBuf, rotation: Rotation) -> io::Result<Self> {
        // A device, or a link to one, must not be renamed.
        if fs::symlink_metadata(&path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("not a regular file"));
        }
        let file = File::options().create(true).append(true).open(&path)?;
        let found = file.metadata()?;
        let begun_at = found.created().or_else(|_| found.modified())?;
        Ok(Self { path, rotation, file, bytes: found.len(), begun_at })
    }

    /// Goes on in the file that has the name now. Without one, the present file stays.
    pub(crate) fn reopen(&mut self) -> io::Result<()> {
        *self = Self::open(self.path.clone(), self.rotation)?;
        Ok(())
    }

    fn add(&mut self, now: SystemTime, message: &[u8]) -> io::Result<()> {
        let is_large = self.bytes + message.len() as u64 > self.rotation.bytes_max;
        let is_old =
            now.duration_since(self.begun_at).is_ok_and(|age| age >= self.rotation.age_max);
        if self.bytes > 0 && (is_large || is_old) {
            // After a failure the present file goes on, until the limits are reached once more.
            let _ = self.rotate();
            (self.bytes, self.begun_at) = (0, now);
        }
        self.file.write_all(message)?;
        self.bytes += message.len() as u64;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let numbered = |number: u32| {
            let mut name = self.path.clone().into_os_string();
            if number > 0 {
                name.push(format!(".{number}"));
            }
            name
        };
        for number in (0..self.rotation.kept_count).rev() {
            match fs::rename(numbered(number), numbered(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        self.reopen()
    }
}

impl Write for LogFile {
    /// Writes a message; to standard error if the file does not take it, as on a full disk.
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        self.add(SystemTime::now(), message).or_else(|_| io::stderr().write_all(message))?;
        Ok(message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_and_age_begin_new_files_and_the_oldest_goes() {
        let dir = tempfile::tempdir().unwrap();
        let (hour, now) = (Duration::from_secs(3_600), SystemTime::now());
        let rotation = Rotation { bytes_max: 4, age_max: hour, kept_count: 2 };
        let open = || LogFile::open(dir.path().join("log"), rotation).unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).unwrap_or_default();
        let files = || ["log", "log.1", "log.2", "log.3"].map(read);
        // Each message comes from another start of the node.
        for message in ["aa", "bb", "longer", "c"] {
            open().add(now, message.as_bytes()).unwrap();
        }
        assert_eq!(files(), ["c", "longer", "aabb", ""]);
        let mut log = open();
        log.add(now + 2 * hour, b"d").unwrap();
        log.add(now + 2 * hour, b"e").unwrap();
        assert_eq!(files(), ["de", "c", "longer", ""]);
    }
}
