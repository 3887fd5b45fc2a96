//! Copies of disks, on which an operator starts servers by mistake.
//!
//! The operator reads the refusal, and puts back what the disk held before. Any other refusal fails the run.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kv_core::tables::SortedMap;
use kv_storage::vfs::{SimDisk, Vfs as _, read_all};

use crate::engine::{Check, ProcessId};

/// The folders and files of a disk, each behind its folder.
#[derive(Debug, Default)]
pub(in crate::kv) struct Image(Vec<(String, Option<Vec<u8>>)>);

impl Image {
    fn of(disk: &SimDisk) -> Self {
        let (mut image, mut paths): (Self, Vec<String>) =
            (Self::default(), disk.list("").expect("a disk has a root"));
        while let Some(path) = paths.pop() {
            let content = disk
                .list(&path)
                .map(|names| paths.extend(names.iter().map(|name| format!("{path}/{name}"))));
            let content = content.err().map(|_| {
                let mut bytes: Vec<u8> = Vec::new();
                disk.open(&path)
                    .and_then(|file| read_all(&*file, &mut bytes))
                    .expect("a file can be read");
                bytes
            });
            image.0.push((path, content));
        }
        image
    }

    /// Replaces all that a disk holds, durably.
    pub(in crate::kv) fn put_on(&self, disk: &SimDisk) {
        disk.wipe();
        for (path, content) in &self.0 {
            let made = match content {
                Some(bytes) => disk
                    .create(path)
                    .and_then(|file| file.write_at(0, bytes).and_then(|()| file.sync_data())),
                None => disk.create_dir(path),
            };
            made.and_then(|()| disk.sync_dir(path.rsplit_once('/').map_or("", |it| it.0)))
                .expect("a copy fits");
        }
    }
}

/// The copies of a run, which the system and its servers share.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Copies(Arc<Mutex<Shelf>>);

#[derive(Debug, Default)]
struct Shelf {
    last: Image,
    /// The contents that copies have replaced.
    replaced: SortedMap<ProcessId, Image>,
    refused_count: u64,
    /// A server that was refused on its own disk.
    wronged: Option<ProcessId>,
}

impl Copies {
    fn shelf(&self) -> MutexGuard<'_, Shelf> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::kv) fn take(&self, disk: &SimDisk) {
        self.shelf().last = Image::of(disk);
    }

    pub(in crate::kv) fn restore(&self, server: ProcessId, disk: &SimDisk) {
        let mut shelf = self.shelf();
        shelf.replaced.insert(server, Image::of(disk));
        shelf.last.put_on(disk);
    }

    /// The contents of a refused server's disk before the copy; none if it got none.
    pub(in crate::kv) fn on_refused(&self, server: ProcessId) -> Option<Image> {
        let mut shelf = self.shelf();
        shelf.refused_count += 1;
        let replaced: Option<Image> = shelf.replaced.remove(&server);
        shelf.wronged = shelf.wronged.or_else(|| replaced.is_none().then_some(server));
        replaced
    }

    /// The failed check if a server was refused on its own disk, which counts with or without the fault.
    pub(in crate::kv) fn wrong_refusal(&self) -> Option<Check> {
        let detail =
            |server: ProcessId| format!("{server} was rejected although its disk is not a copy");
        self.shelf().wronged.map(|server| Check::fail("originals", detail(server)))
    }

    pub(in crate::kv) fn judge(&self) -> Check {
        match self.shelf().refused_count {
            0 => Check::invalid("copies", "no copy was stale: raise `run.safety_seconds`"),
            count => Check::pass("copies", format!("{count} stale copies were rejected")),
        }
    }
}
