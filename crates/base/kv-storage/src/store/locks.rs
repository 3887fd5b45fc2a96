//! Locks that keep a data directory to one process.
//!
//! The lock of the directory keeps out processes of this machine, and leaves no trace in a
//! directory that turns out to belong to another node. On a shared file system, such as NFS, other
//! machines do not see this lock. They see a lock on the file `LOCK`, so a node takes both, the
//! directory first. Programs that know only the lock of the directory are kept out by that one.
//!
//! Some file systems have no lock that other machines see. A node that was refused there could not
//! start at all, so the gap is only reported.

use std::io;

use crate::vfs::{DirLock, Vfs};

/// The file whose lock other machines see. Empty, and never removed: after a removal, a process
/// that still has the old file open would hold a lock that others do not see.
pub(crate) const LOCK_FILE: &str = "LOCK";

/// The locks of a data directory.
#[derive(Debug)]
pub(crate) struct Locks {
    // The file is let go first: a process that gets the directory may open it at once.
    file: File,
    dir: DirLock,
}

/// The lock of the file.
#[derive(Debug)]
enum File {
    Held {
        _lock: DirLock,
    },
    /// There is no such file yet, so no node has it locked.
    Missing,
    /// There is no such lock here, for this reason.
    Unknown(io::Error),
}

impl Locks {
    /// Takes a directory, and its file if there is one. Changes nothing.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if a process holds one of them, or the disk's.
    pub(crate) fn take(vfs: &dyn Vfs) -> io::Result<Self> {
        let dir = vfs.lock_dir("")?;
        let file = match vfs.lock_file(LOCK_FILE, false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => File::Missing,
            result => File::from_result(result)?,
        };
        Ok(Self { file, dir })
    }

    /// Makes the file if it is missing. Beside one lock for both returns why other machines are
    /// *not* kept out, if they are not.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if a process has made the file meanwhile.
    pub(crate) fn complete(self, vfs: &dyn Vfs) -> io::Result<(DirLock, Option<io::Error>)> {
        let Self { file, dir } = self;
        let file = match file {
            File::Missing => File::from_result(vfs.lock_file(LOCK_FILE, true))?,
            known => known,
        };
        Ok(match file {
            File::Unknown(error) => (dir, Some(error)),
            file => (DirLock::new(Self { file, dir }), None),
        })
    }
}

impl File {
    fn from_result(result: io::Result<DirLock>) -> io::Result<Self> {
        match result {
            Ok(lock) => Ok(Self::Held { _lock: lock }),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Err(error),
            Err(error) => Ok(Self::Unknown(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _};
    use std::path::Path;
    use std::process::{Child, ChildStdout, Command, Stdio};
    use std::sync::Arc;

    use kv_types::id::{Incarnation, NodeId};

    use super::*;
    use crate::store::{OpenError, OpenOptions, Opened, open};
    use crate::vfs::OsVfs;

    /// Names the directory to the process that plays another machine.
    const OTHER_MACHINE: &str = "KV_TEST_OTHER_MACHINE";

    fn open_at(dir: &Path, cluster_name: &str) -> Result<Opened, OpenError> {
        let options = OpenOptions::new(cluster_name, NodeId(1), Incarnation(7));
        let options = OpenOptions { log_segment_bytes: 64 * 1024, ..options };
        open(Arc::new(OsVfs::new(dir).unwrap()), options)
    }

    /// Not a test of its own, but the role of another machine in the other tests: it locks the
    /// file, and not the directory, whose lock the other machine would not see.
    #[test]
    fn other_machine() {
        let Some(dir) = std::env::var_os(OTHER_MACHINE) else { return };
        let lock = OsVfs::new(dir).unwrap().lock_file(LOCK_FILE, false);
        println!("{}", if lock.is_ok() { "=held=" } else { "=refused=" });
        io::stdin().read_to_end(&mut Vec::new()).unwrap();
    }

    struct OtherMachine {
        process: Child,
        output: BufReader<ChildStdout>,
        /// True if the file is locked.
        is_held: bool,
    }

    impl OtherMachine {
        fn start(dir: &Path) -> Self {
            let mut process = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "store::locks::tests::other_machine", "--nocapture"])
                .env(OTHER_MACHINE, dir)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let mut output = BufReader::new(process.stdout.take().unwrap());
            let mut line = String::new();
            while !line.contains('=') {
                line.clear();
                assert!(output.read_line(&mut line).unwrap() > 0, "the process ended early");
            }
            Self { process, output, is_held: line.contains("=held=") }
        }

        fn stop(mut self) {
            drop(self.process.stdin.take());
            self.output.read_to_end(&mut Vec::new()).unwrap();
            assert!(self.process.wait().unwrap().success());
        }
    }

    #[test]
    fn directory_that_another_machine_uses_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let opened = open_at(dir.path(), "test").unwrap();
        assert!(opened.lock_gap.is_none(), "{:?}", opened.lock_gap);
        drop(opened);
        let other = OtherMachine::start(dir.path());
        assert!(other.is_held);
        let error = open_at(dir.path(), "test").unwrap_err();
        assert!(matches!(error, OpenError::InUse(_)), "{error:?}");
        let error = crate::doctor::check(Arc::new(OsVfs::new(dir.path()).unwrap())).unwrap_err();
        assert!(matches!(error, crate::doctor::DoctorError::InUse(_)), "{error:?}");
        other.stop();
        open_at(dir.path(), "test").unwrap();
    }

    /// A process loses its lock when it closes the file, however often it has it open.
    #[test]
    fn lock_outlives_a_second_attempt_of_the_same_process() {
        let dir = tempfile::tempdir().unwrap();
        let opened = open_at(dir.path(), "test").unwrap();
        assert!(matches!(open_at(dir.path(), "test"), Err(OpenError::InUse(_))));
        let other = OtherMachine::start(dir.path());
        assert!(!other.is_held, "the lock was lost");
        other.stop();
        drop(opened);
    }

    #[test]
    fn refused_directory_gets_no_lock_file() {
        let dir = tempfile::tempdir().unwrap();
        drop(open_at(dir.path(), "test").unwrap());
        let file = dir.path().join(LOCK_FILE);
        std::fs::remove_file(&file).unwrap();
        let error = open_at(dir.path(), "other").unwrap_err();
        assert!(matches!(error, OpenError::WrongCluster { .. }), "{error:?}");
        assert!(!file.exists());
    }

    /// A simulated disk has no such locks, and neither have some file systems.
    #[test]
    fn directory_without_such_locks_is_opened_all_the_same() {
        let disk = Arc::new(crate::vfs::SimDisk::new());
        let options = || OpenOptions::new("test", NodeId(1), Incarnation(7));
        let opened = open(disk.clone(), options()).unwrap();
        assert!(opened.lock_gap.is_some());
        assert!(matches!(open(disk, options()), Err(OpenError::InUse(_))));
    }
}
