//! What would go wrong: a store that stops, or calls its data damaged, because it has more tables
//! than the process may have open files.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::lsm::TreeOptions;
use crate::vfs::VfsFile;

/// A disk for a process that may have only so many files open.
#[derive(Clone, Debug)]
struct Limited {
    disk: SimDisk,
    open: Arc<AtomicUsize>,
    /// The most that were open at once.
    most: Arc<AtomicUsize>,
    max: usize,
}

/// Counts as open while it lives.
#[derive(Debug)]
struct Place(Arc<AtomicUsize>);

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct LimitedFile {
    file: Box<dyn VfsFile>,
    _place: Place,
}

impl Limited {
    fn new(max: usize) -> Self {
        let (open, most) = Default::default();
        Self { disk: SimDisk::new(), open, most, max }
    }

    fn place(&self) -> io::Result<Place> {
        let open = self.open.fetch_add(1, Ordering::Relaxed) + 1;
        let place = Place(self.open.clone());
        if open > self.max {
            let too_many = rustix::io::Errno::MFILE;
            return Err(too_many.into());
        }
        self.most.fetch_max(open, Ordering::Relaxed);
        Ok(place)
    }
}

impl Vfs for Limited {
    fn create(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        let place = self.place()?;
        Ok(Box::new(LimitedFile { file: self.disk.create(path)?, _place: place }))
    }
    fn open(&self, path: &str) -> io::Result<Box<dyn VfsFile>> {
        let place = self.place()?;
        Ok(Box::new(LimitedFile { file: self.disk.open(path)?, _place: place }))
    }
    fn exists(&self, path: &str) -> io::Result<bool> {
        self.disk.exists(path)
    }
    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let _place = self.place()?;
        self.disk.list(dir)
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn link(&self, existing: &str, new: &str) -> io::Result<()> {
        self.disk.link(existing, new)
    }
    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path)
    }
    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir(path)
    }
    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let _place = self.place()?;
        self.disk.sync_dir(dir)
    }
    fn free_space(&self) -> io::Result<u64> {
        self.disk.free_space()
    }
    fn lock_dir(&self, dir: &str) -> io::Result<DirLock> {
        let place = self.place()?;
        Ok(DirLock::new((self.disk.lock_dir(dir)?, place)))
    }
}

impl VfsFile for LimitedFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(offset, buffer)
    }
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }
    fn set_len(&self, size: u64) -> io::Result<()> {
        self.file.set_len(size)
    }
    fn preallocate(&self, size: u64) -> io::Result<()> {
        self.file.preallocate(size)
    }
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
}

/// Fills a store with many more tables than files may be open, reads it, and opens it again.
fn check(vfs: &Limited, table_files_max: usize) {
    let tree = TreeOptions {
        memtable_bytes: 4 << 10,
        cache_bytes: 1 << 10,
        table_bytes: 300,
        level0_compact: 2,
        ..TreeOptions::new(0)
    };
    let options = OpenOptions { tree, table_files_max, ..options() };
    let mut opened = open(Arc::new(vfs.clone()), options.clone()).unwrap();
    for index in 1..=300 {
        append(&mut opened.log, index).unwrap();
        let reply = opened.engine.apply(ShardId(1), &[write_entry(index)]);
        assert!(matches!(reply, StorageReply::Applied { .. }), "{reply:?}");
        while opened.engine.is_work_due() {
            opened.engine.work().unwrap();
        }
    }
    opened.engine.flush().unwrap();
    for _ in 0..2 {
        let count: usize = opened.engine.stats().unwrap().level_tables.iter().sum();
        assert!(count > 40, "{count} tables");
        assert_eq!(opened.engine.scan(ShardId(1)).unwrap().len(), 300);
        drop(opened);
        opened = open(Arc::new(vfs.clone()), options.clone()).unwrap();
        assert_eq!(opened.recovered.damage, None);
    }
    drop(opened);
    assert_eq!(vfs.open.load(Ordering::Relaxed), 0, "nothing stays open");
}

#[test]
fn tables_share_few_open_files() {
    let vfs = Limited::new(usize::MAX);
    check(&vfs, 5);
    let most = vfs.most.load(Ordering::Relaxed);
    assert!(most <= 5 + 10, "{most} files were open at once");
}

/// Whoever else has files open, the store makes do with what is left.
#[test]
fn store_closes_tables_when_the_process_has_no_more_files() {
    check(&Limited::new(16), usize::MAX);
}
