//! The interface between storage and a disk.
//!
//! Everything that this crate stores goes through [`Vfs`] and [`VfsFile`], so that the simulator
//! can put a disk underneath that forgets unsynced data. The contract is the weakest one of real
//! file systems:
//!
//! - Written bytes and a changed size are durable after [`VfsFile::sync_data`] and not before.
//!   Until then a crash may keep, drop, tear or reorder them.
//! - A created, renamed, linked or removed *name* is durable after [`Vfs::sync_dir`] of its
//!   directory. Syncing the file does not make its name durable, and the reverse.
//! - A rename within a directory is atomic: a crash leaves the old or the new name, never neither.
//! - Closing a file makes nothing durable.
//! - After a failed sync the durable state is unknown, and another sync does not help. The kernel
//!   may have dropped the dirty pages, or may keep them and take them for written, so that they can
//!   be read until a loss of power, even by later processes. Only bytes that are written and *then*
//!   synced without an error count. The caller must stop, unless the disk was full and the caller
//!   writes everything again.
//! - Most file systems keep space that was claimed ([`VfsFile::preallocate`]) or written before.
//!   Some do not: they copy on write, or check only when they sync. So any change may find the disk
//!   full, and any sync.
//! - Durable bytes may be damaged, and a read or write may go to the wrong place. Therefore all
//!   stored bytes need a checksum over their content and their place.
//!
//! Paths are relative to a root and separated by `/`; the empty path is the root itself.
//!
//! There is no append call: every writer here knows its position, and names it.
//!
//! **What this leaves out:** asynchronous and direct I/O.

mod os;
mod pooled;
mod sim;
mod system;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::fmt;
use std::io;

pub use os::{OsVfs, ReadObserver};
pub(crate) use pooled::PooledVfs;
pub use sim::{
    Delay, DiskFaults, Rot, SECTOR_BYTES, SimDisk, SimDiskCounters, SimError, SpaceRule,
};

/// A file system below one root directory.
pub trait Vfs: fmt::Debug + Send + Sync {
    /// Creates an empty file and opens it. Fails if the name is taken.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`], or the disk's.
    fn create(&self, path: &str) -> io::Result<Box<dyn VfsFile>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`], or the disk's.
    fn open(&self, path: &str) -> io::Result<Box<dyn VfsFile>>;

    /// Opens a file whose content and name never change again. Where the number of open files is
    /// limited, the file may be closed between two reads, and opened again for the next one.
    ///
    /// # Errors
    /// Those of [`Vfs::open`].
    fn open_shared(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        self.open(path)
    }

    /// Waits a moment, because the process or the machine has reached its limit of open files.
    /// Returns true if other files may have been closed meanwhile.
    fn wait_for_files(&self) -> bool {
        false
    }

    /// Returns true if the path names a file or directory.
    ///
    /// # Errors
    /// The disk's.
    fn exists(&self, path: &str) -> io::Result<bool>;

    /// The names in a directory, sorted.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`], or the disk's.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;

    /// Gives a file another name in the same directory, replacing any file with that name.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`], [`io::ErrorKind::InvalidInput`] for another directory, or the
    /// disk's.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Gives a file a second name. Fails if the name is taken.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`], [`io::ErrorKind::AlreadyExists`], or the disk's.
    fn link(&self, existing: &str, new: &str) -> io::Result<()>;

    /// Removes a file's name. Its content goes with the last name and the last open handle.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`], or the disk's.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Creates a directory. Its parent must exist.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`], [`io::ErrorKind::NotFound`], or the disk's.
    fn create_dir(&self, path: &str) -> io::Result<()>;

    /// Makes the names in a directory durable.
    ///
    /// # Errors
    /// The disk's; the durable state is unknown then.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;

    /// Number of bytes that can still be claimed. An estimate: other programs may use the disk,
    /// too.
    ///
    /// # Errors
    /// The disk's.
    fn free_space(&self) -> io::Result<u64>;

    /// Takes a directory for exclusive use, until the lock is dropped or the process ends. Never
    /// waits, and writes nothing. On a shared file system only processes of this machine are kept
    /// out.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if the lock is taken, or the disk's.
    fn lock_dir(&self, dir: &str) -> io::Result<DirLock>;

    /// Takes a file for exclusive use on all machines that share the file system, until the lock is
    /// dropped or the process ends. Creates it if `is_new`, and never waits.
    ///
    /// The lock belongs to the process: if the process opens the same file a second time, by any
    /// means, it loses the lock as soon as either of the two is closed. So no other code may open
    /// the file, and the caller must hold the lock of its directory.
    ///
    /// # Errors
    /// [`io::ErrorKind::ResourceBusy`] if the lock is taken or another process has created the
    /// file, [`io::ErrorKind::NotFound`], [`io::ErrorKind::Unsupported`] if the file system has no
    /// such locks, or the disk's.
    fn lock_file(&self, _path: &str, _is_new: bool) -> io::Result<DirLock> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// An open file.
pub trait VfsFile: fmt::Debug + Send + Sync {
    /// Reads into `buffer` from `offset` on. Returns the number of bytes read, which is smaller
    /// than requested only at the end of the file.
    ///
    /// # Errors
    /// The disk's.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// [`VfsFile::read_at`] that asks the disk itself, and not a copy that the system keeps in
    /// memory: for finding damage.
    ///
    /// # Errors
    /// The disk's.
    fn read_stored(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_at(offset, buffer)
    }

    /// Writes all of `bytes` at `offset`, growing the file as needed. A hole reads as zeros.
    ///
    /// # Errors
    /// The disk's; some of the bytes may have been written.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes everything written so far durable, and the size with it.
    ///
    /// # Errors
    /// The disk's; the durable state is unknown then.
    fn sync_data(&self) -> io::Result<()>;

    /// Cuts the file, or grows it with zeros.
    ///
    /// # Errors
    /// The disk's.
    fn set_len(&self, size: u64) -> io::Result<()>;

    /// Claims space so that the file has at least `size` bytes, the new ones zero. Writes within
    /// that size find room from then on.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`], and then nothing was claimed, or the disk's.
    fn preallocate(&self, size: u64) -> io::Result<()>;

    /// The file's size in bytes.
    ///
    /// # Errors
    /// The disk's.
    fn size(&self) -> io::Result<u64>;
}

/// A held directory or file. Dropping it lets it go.
pub struct DirLock {
    /// Whatever releases the lock when dropped.
    _guard: Box<dyn Any + Send + Sync>,
}

impl DirLock {
    /// A lock that is held as long as `guard` lives.
    pub fn new(guard: impl Any + Send + Sync) -> Self {
        Self { _guard: Box::new(guard) }
    }
}

impl fmt::Debug for DirLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirLock")
    }
}

/// Reads a whole file into `out`, whose content is replaced.
///
/// # Errors
/// The disk's.
pub fn read_all(file: &dyn VfsFile, out: &mut Vec<u8>) -> io::Result<()> {
    let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
    out.clear();
    out.resize(size, 0);
    let read = file.read_at(0, out)?;
    out.truncate(read);
    Ok(())
}

/// The parts of a path, refusing whatever could lead out of the root.
fn parts(path: &str) -> io::Result<Vec<&str>> {
    if path.is_empty() {
        return Ok(Vec::new());
    }
    let parts: Vec<_> = path.split('/').collect();
    match parts.iter().any(|part| matches!(*part, "" | "." | "..")) {
        true => Err(io::Error::new(io::ErrorKind::InvalidInput, "not a plain relative path")),
        false => Ok(parts),
    }
}

/// The directory and the name that a path consists of.
fn split(path: &str) -> io::Result<(&str, &str)> {
    parts(path)?;
    match path.rsplit_once('/') {
        Some(split) => Ok(split),
        None if path.is_empty() => {
            Err(io::Error::new(io::ErrorKind::InvalidInput, "the root has no name"))
        }
        None => Ok(("", path)),
    }
}

/// The directory and both names of a rename.
fn split_rename<'a>(from: &'a str, to: &'a str) -> io::Result<(&'a str, &'a str, &'a str)> {
    let (from_dir, from) = split(from)?;
    let (to_dir, to) = split(to)?;
    match from_dir == to_dir {
        true => Ok((from_dir, from, to)),
        false => Err(io::Error::new(io::ErrorKind::InvalidInput, "rename stays in a directory")),
    }
}

/// Returns true if a call failed for lack of room: the disk is full, or a quota is used up.
pub(crate) fn is_no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The error for a directory that another process holds.
fn busy() -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, "the directory is locked by another process")
}

/// The error for a file that another process holds.
fn busy_elsewhere() -> io::Error {
    let what = "the directory is locked by another process, maybe on another machine";
    io::Error::new(io::ErrorKind::ResourceBusy, what)
}

/// The path of `name` in `folder`, which may be the root.
pub(crate) fn join(folder: &str, name: &str) -> String {
    match folder {
        "" => name.to_owned(),
        folder => format!("{folder}/{name}"),
    }
}
