//! A disk with a limit on open files.
//!
//! A process may have only a limited number of files open, and a tree has any number of tables. So
//! files from [`Vfs::open_shared`] are closed when others are needed, and opened again at their
//! next read. A hand goes round the open files in the order in which they were opened: it spares
//! each file that was read since the hand's last visit, once, and closes the first that was not.
//! This depends on nothing but the order of calls, as a simulation requires.
//!
//! A read holds its file, so the file is not closed under the read.
//!
//! # At the limit of open files
//!
//! The process shares its limit with its connections, and the machine's limit with all other
//! processes. A call that finds no file left is repeated: first after some of the files here were
//! closed, then after a pause ([`Vfs::wait_for_files`]). So the store above never sees this error,
//! and never takes it for a failing disk.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rustix::io::Errno;

use super::{DirLock, Vfs, VfsFile};

/// The part of the open files that is closed at once at the limit: one in so many.
const CLOSED_PART: usize = 4;

/// Returns true if a call failed because of the limit of open files, of the process or the machine.
fn is_shortage(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// A disk of which at most so many shared files are open.
#[derive(Clone, Debug)]
pub(crate) struct PooledVfs {
    vfs: Arc<dyn Vfs>,
    pool: Arc<Pool>,
}

/// The shared files that are open.
#[derive(Debug)]
struct Pool {
    open_max: usize,
    /// The files in the order in which the hand passes them. A dropped file may still be listed.
    open: Mutex<VecDeque<Weak<Slot>>>,
}

/// A shared file, open or not.
#[derive(Debug)]
struct Slot {
    path: String,
    file: Mutex<Option<Arc<dyn VfsFile>>>,
    /// True if the file was read since the hand's last visit.
    was_read: AtomicBool,
}

/// The handle of a shared file.
#[derive(Debug)]
struct SharedFile {
    vfs: PooledVfs,
    slot: Arc<Slot>,
}

impl PooledVfs {
    /// The disk `vfs` with at most `open_max` shared files open, but at least one.
    pub(crate) fn new(vfs: Arc<dyn Vfs>, open_max: usize) -> Self {
        let pool = Pool { open_max: open_max.max(1), open: Mutex::default() };
        Self { vfs, pool: Arc::new(pool) }
    }

    /// Repeats a call as long as it finds no file left and there is hope.
    fn patiently<T>(&self, call: impl Fn(&dyn Vfs) -> io::Result<T>) -> io::Result<T> {
        loop {
            match call(&*self.vfs) {
                Err(error) if is_shortage(&error) => {
                    if !self.pool.close_some() && !self.vfs.wait_for_files() {
                        return Err(error);
                    }
                }
                result => return result,
            }
        }
    }

    /// The open file of a slot, which is opened if need be.
    fn file_of(&self, slot: &Arc<Slot>) -> io::Result<Arc<dyn VfsFile>> {
        slot.was_read.store(true, Ordering::Relaxed);
        if let Some(file) = &*slot.file() {
            return Ok(file.clone());
        }
        self.pool.make_room();
        let file: Arc<dyn VfsFile> = self.patiently(|vfs| vfs.open(&slot.path))?.into();
        let mut open = self.pool.open();
        let mut place = slot.file();
        // Another thread may have been faster.
        if place.is_none() {
            open.push_back(Arc::downgrade(slot));
        }
        Ok(place.get_or_insert(file).clone())
    }
}

impl Pool {
    fn open(&self) -> MutexGuard<'_, VecDeque<Weak<Slot>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes files until one more may be open.
    fn make_room(&self) {
        let mut open = self.open();
        while open.len() >= self.open_max {
            close_one(&mut open);
        }
    }

    /// Closes a part of the files. Returns true if there were any.
    fn close_some(&self) -> bool {
        let mut open = self.open();
        let count = open.len().div_ceil(CLOSED_PART);
        (0..count).for_each(|_| close_one(&mut open));
        count > 0
    }
}

/// Closes the file that the hand finds.
fn close_one(open: &mut VecDeque<Weak<Slot>>) {
    while let Some(slot) = open.pop_front() {
        // A dropped file is closed already.
        let Some(found) = slot.upgrade() else { return };
        if !found.was_read.swap(false, Ordering::Relaxed) {
            found.file().take();
            return;
        }
        open.push_back(slot);
    }
}

impl Slot {
    fn file(&self) -> MutexGuard<'_, Option<Arc<dyn VfsFile>>> {
        self.file.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Vfs for PooledVfs {
    fn create(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        self.patiently(|vfs| vfs.create(path))
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        self.patiently(|vfs| vfs.open(path))
    }

    fn open_shared(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        let (path, file, was_read) = (path.to_owned(), Mutex::default(), AtomicBool::new(false));
        let slot = Arc::new(Slot { path, file, was_read });
        // An error in opening the file must show at once, not at the first read.
        self.file_of(&slot)?;
        Ok(Box::new(SharedFile { vfs: self.clone(), slot }))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        self.vfs.exists(path)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        self.patiently(|vfs| vfs.list(dir))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.vfs.rename(from, to)
    }

    fn link(&self, existing: &str, new: &str) -> io::Result<()> {
        self.vfs.link(existing, new)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.vfs.remove(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.vfs.create_dir(path)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.patiently(|vfs| vfs.sync_dir(dir))
    }

    fn free_space(&self) -> io::Result<u64> {
        self.vfs.free_space()
    }

    fn lock_dir(&self, dir: &str) -> io::Result<DirLock> {
        self.patiently(|vfs| vfs.lock_dir(dir))
    }

    fn lock_file(&self, path: &str, is_new: bool) -> io::Result<DirLock> {
        self.patiently(|vfs| vfs.lock_file(path, is_new))
    }

    fn wait_for_files(&self) -> bool {
        self.vfs.wait_for_files()
    }
}

impl VfsFile for SharedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.vfs.file_of(&self.slot)?.read_at(offset, buffer)
    }

    fn read_stored(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.vfs.file_of(&self.slot)?.read_stored(offset, buffer)
    }

    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(read_only())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(read_only())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(read_only())
    }

    fn preallocate(&self, _: u64) -> io::Result<()> {
        Err(read_only())
    }

    fn size(&self) -> io::Result<u64> {
        self.vfs.file_of(&self.slot)?.size()
    }
}

/// The error for a change to a file that may be closed and opened again: its durability would be
/// unknown.
fn read_only() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "a shared file is only read")
}
