//! Backups in real files.

use std::fs::{self, File};
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use kv_transfer::Files;

/// The file system, where `-` is standard input.
pub(super) struct Disk;

impl Files for Disk {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(if path.as_os_str() == "-" { standard_input() } else { File::open(path) }?))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
    }
}

/// All of standard input from its beginning. A restore reads twice, so this is a copy: a file without a name.
fn standard_input() -> io::Result<File> {
    static COPY: OnceLock<File> = OnceLock::new();
    let mut file: File = match COPY.get() {
        Some(copy) => copy.try_clone()?,
        None => {
            let copy: File = crate::temporary::copy_of(io::stdin())?;
            COPY.get_or_init(|| copy).try_clone()?
        }
    };
    file.rewind()?;
    Ok(file)
}
