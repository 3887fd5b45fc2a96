//! Backups in the local file system.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_transfer::{Files, Storage, Upload};
use tempfile::NamedTempFile;

/// The time without a write after which a temporary file must belong to a process that has died.
const ABANDONED_AFTER: Duration = Duration::from_secs(86_400);

/// The local file system.
#[derive(Debug)]
pub struct Directory;

/// Makes a directory whose name survives a crash.
pub fn make_directory(path: &Path) -> io::Result<()> {
    let path: PathBuf = std::path::absolute(path)?;
    let count: usize = path.ancestors().take_while(|it| !it.exists()).count();
    fs::create_dir_all(&path)?;
    path.ancestors().skip(1).take(count).try_for_each(|parent| File::open(parent)?.sync_all())
}

impl Files for Directory {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(File::open(path)?))
    }

    /// As in a bucket, a directory that does not exist is empty.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        match fs::read_dir(directory) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
                ) =>
            {
                Ok(Vec::new())
            }
            entries => entries?.map(|entry| Ok(entry?.path())).collect(),
        }
    }
}

impl Storage for Directory {
    fn create(&self, path: &Path) -> io::Result<Box<dyn Upload>> {
        let path: PathBuf = std::path::absolute(path)?;
        let directory: &Path = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
        make_directory(directory)?;
        // Each crash during a full backup would otherwise leave most of one behind.
        if path.extension().is_some_and(|it| it == kv_transfer::EXTENSION) {
            self.list(directory)?
                .into_iter()
                .filter(|it| is_abandoned(it))
                .for_each(|it| _ = fs::remove_file(it));
        }
        let file =
            tempfile::Builder::new().prefix("kv-").suffix(".partial").tempfile_in(directory)?;
        Ok(Box::new(Partial { file, directory: File::open(directory)?, path }))
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

fn is_abandoned(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let age = || fs::metadata(path).ok()?.modified().ok()?.elapsed().ok();
    name.starts_with("kv-") && name.ends_with(".partial") && age() > Some(ABANDONED_AFTER)
}

struct Partial {
    file: NamedTempFile,
    directory: File,
    path: PathBuf,
}

impl Write for Partial {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Upload for Partial {
    fn finish(self: Box<Self>) -> io::Result<u64> {
        self.file.as_file().sync_all()?;
        let file: File = self.file.persist_noclobber(&self.path)?;
        self.directory.sync_all()?;
        Ok(file.metadata()?.len())
    }
}
