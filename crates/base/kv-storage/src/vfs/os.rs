//! The operating system's file system.
//!
//! `sync_data` is `fdatasync`, which also makes a changed size durable (it skips only metadata that
//! are not needed to read the data back, such as times). `sync_dir` is `fsync` of the directory.
//!
//! The lock of a directory is `flock` of the directory itself. It needs no file of its own, so it
//! leaves no trace in a directory that turns out to belong to another node. NFS, SMB and FUSE keep
//! such locks on the machine. They do tell their server of a lock on the bytes of a file that is
//! open for writing; hence the lock of a file, by `fcntl`.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::FlockOperation;
use rustix::io::{Errno, retry_on_intr};

use super::{DirLock, Vfs, VfsFile, busy_elsewhere, parts, split, split_rename, system};

/// Pause for files to be closed elsewhere, when the limit of open files is reached.
const FILES_PAUSE: Duration = Duration::from_millis(10);

/// The rights of new files and directories. They hold all values, so only their owner has any.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// No system has larger pages in use.
const PAGE_BYTES_MAX: u64 = 64 * 1024;

/// A directory of the operating system's file system.
#[derive(Clone, Debug)]
pub struct OsVfs {
    root: PathBuf,
    is_read_only: bool,
    observer: Option<Arc<dyn ReadObserver>>,
}

/// Learns how long the reads of files take.
pub trait ReadObserver: Debug + Send + Sync {
    /// A read of so many bytes has taken this time.
    fn on_read(&self, bytes: usize, time: Duration);
}

impl OsVfs {
    /// The directory `root`, which is created, durably, if it is missing.
    ///
    /// # Errors
    /// The operating system's.
    pub fn new(root: impl Into<PathBuf>) -> io::Result<Self> {
        let root = root.into();
        create_dir_durably(&root, DIR_MODE)?;
        Ok(Self { root, is_read_only: false, observer: None })
    }

    /// The existing directory `root`, in which nothing can be changed. It may be on a read-only file system.
    pub fn read_only(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), is_read_only: true, observer: None }
    }

    /// The same directory, whose files report their reads.
    #[must_use]
    pub fn observed_by(self, observer: Arc<dyn ReadObserver>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// The path of a file that is about to be changed.
    fn writable(&self, path: &str) -> io::Result<PathBuf> {
        if self.is_read_only {
            Err(io::ErrorKind::ReadOnlyFilesystem.into())
        } else {
            self.named(path)
        }
    }

    /// Takes all rights to the directory from others than its owner, if all users have some. A group that alone has
    /// rights was given them on purpose.
    ///
    /// # Errors
    /// The operating system's.
    pub fn make_private(&self) -> io::Result<()> {
        match fs::metadata(&self.root)?.permissions().mode() {
            mode if mode & 0o007 == 0 => Ok(()),
            mode => fs::set_permissions(&self.root, fs::Permissions::from_mode(mode & !0o077)),
        }
    }

    fn path(&self, path: &str) -> io::Result<PathBuf> {
        Ok(self.root.join(parts(path)?.iter().collect::<PathBuf>()))
    }

    /// The path of something that has a name, which the root has not.
    fn named(&self, path: &str) -> io::Result<PathBuf> {
        split(path)?;
        self.path(path)
    }
}

fn create_dir_durably(dir: &Path, mode: u32) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let parent = match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    create_dir_durably(parent, 0o777)?;
    match fs::DirBuilder::new().mode(mode).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => {}
    }
    File::open(parent)?.sync_all()
}

/// Takes the bytes of a file.
fn take_bytes(file: File, operation: FlockOperation) -> io::Result<DirLock> {
    let lock = || rustix::fs::fcntl_lock(&file, operation);
    match retry_on_intr(lock) {
        Ok(()) => Ok(DirLock::new(file)),
        Err(Errno::ACCESS | Errno::AGAIN) => Err(busy_elsewhere()),
        Err(error @ (Errno::NOLCK | Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL)) => {
            Err(io::Error::new(io::ErrorKind::Unsupported, io::Error::from(error)))
        }
        Err(error) => Err(error.into()),
    }
}

impl Vfs for OsVfs {
    fn create(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(FILE_MODE);
        Ok(Box::new(OsFile(options.open(self.writable(path)?)?, self.observer.clone())))
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        let file =
            OpenOptions::new().read(true).write(!self.is_read_only).open(self.named(path)?)?;
        Ok(Box::new(OsFile(file, self.observer.clone())))
    }

    #[expect(clippy::disallowed_methods, reason = "the simulator never runs on the system's files")]
    fn wait_for_files(&self) -> bool {
        std::thread::sleep(FILES_PAUSE);
        true
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.path(path)?.try_exists()
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.path(dir)?)? {
            // A name that is not UTF-8 is not one of ours.
            names.extend(entry?.file_name().into_string());
        }
        names.sort();
        Ok(names)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        split_rename(from, to)?;
        fs::rename(self.writable(from)?, self.path(to)?)
    }

    fn link(&self, existing: &str, new: &str) -> io::Result<()> {
        fs::hard_link(self.named(existing)?, self.writable(new)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        fs::remove_file(self.writable(path)?)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        fs::DirBuilder::new().mode(DIR_MODE).create(self.writable(path)?)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        File::open(self.path(dir)?)?.sync_all()
    }

    fn free_space(&self) -> io::Result<u64> {
        let found = retry_on_intr(|| rustix::fs::statvfs(&self.root))?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn lock_dir(&self, dir: &str) -> io::Result<DirLock> {
        let handle = File::open(self.path(dir)?)?;
        match rustix::fs::flock(&handle, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(DirLock::new(handle)),
            Err(Errno::WOULDBLOCK) => Err(super::busy()),
            Err(error) => Err(error.into()),
        }
    }

    fn lock_file(&self, path: &str, is_new: bool) -> io::Result<DirLock> {
        let mut options = OpenOptions::new();
        options.read(true).write(!self.is_read_only).create_new(is_new).mode(FILE_MODE);
        match options.open(self.named(path)?) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(busy_elsewhere()),
            // An exclusive lock needs a file that is open for writing. A shared one keeps out a node just as well.
            result if self.is_read_only => {
                take_bytes(result?, FlockOperation::NonBlockingLockShared)
            }
            result => take_bytes(result?, FlockOperation::NonBlockingLockExclusive),
        }
    }
}

#[derive(Debug)]
struct OsFile(File, Option<Arc<dyn ReadObserver>>);

impl OsFile {
    /// Claims space by `fallocate`, which a signal may interrupt and a file system may not know.
    fn claim(
        &self,
        size: u64,
        fallocate: impl FnMut() -> rustix::io::Result<()>,
    ) -> io::Result<()> {
        match retry_on_intr(fallocate) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => self.fill_with_zeros(size),
            result => Ok(result?),
        }
    }

    /// Claims space on a file system that knows no other way. It may notice only at a sync that
    /// there is none.
    fn fill_with_zeros(&self, size: u64) -> io::Result<()> {
        static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];
        let mut at = self.0.metadata()?.len();
        while at < size {
            let len = (size - at).min(ZEROS.len() as u64);
            self.0.write_all_at(&ZEROS[..len as usize], at)?;
            at += len;
        }
        self.0.sync_data()
    }
}

impl VfsFile for OsFile {
    #[expect(clippy::disallowed_methods, reason = "the simulator never runs on the system's files")]
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let began = Instant::now();
        let mut done = 0;
        while done < buffer.len() {
            match self.0.read_at(&mut buffer[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if let Some(observer) = &self.1 {
            observer.on_read(done, began.elapsed());
        }
        Ok(done)
    }

    fn read_stored(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        // Only whole pages can be dropped from the cache. The rest is read from memory, which is no
        // error.
        let start = offset - offset % PAGE_BYTES_MAX;
        let end = (offset + buffer.len() as u64).next_multiple_of(PAGE_BYTES_MAX);
        system::forget(&self.0, start..end);
        self.read_at(offset, buffer)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.0.set_len(size)
    }

    fn preallocate(&self, size: u64) -> io::Result<()> {
        if size == 0 {
            return Ok(());
        }
        self.claim(size, || system::allocate(&self.0, size))
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Claims space, with these answers of `fallocate` in turn.
    fn claim(answers: &[Errno]) -> (io::Result<()>, u64) {
        let file = OsFile(tempfile::tempfile().unwrap(), None);
        let mut answers = answers.iter();
        let claimed = file.claim(100_000, || answers.next().map_or(Ok(()), |errno| Err(*errno)));
        assert_eq!(answers.next(), None);
        (claimed, file.size().unwrap())
    }

    #[test]
    fn interrupted_claim_is_repeated() {
        let (claimed, size) = claim(&[Errno::INTR, Errno::INTR]);
        assert!(claimed.is_ok() && size == 0, "{claimed:?}");
    }

    #[test]
    fn claim_without_fallocate_writes_zeros() {
        for errno in [Errno::OPNOTSUPP, Errno::NOSYS] {
            let (claimed, size) = claim(&[Errno::INTR, errno]);
            assert!(claimed.is_ok() && size == 100_000, "{claimed:?}");
        }
        assert!(claim(&[Errno::DQUOT]).0.is_err());
    }
}
