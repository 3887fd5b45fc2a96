//! Backups in real files, in a bucket, or on standard input.

use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use kv_transfer::{EXTENSION, Files, Storage};

use crate::failure::Failure;

/// The storage that holds a path.
pub(super) fn storage(path: &Path) -> Result<Arc<dyn Storage>, Failure> {
    kv_bucket::open(path).map_err(|error| Failure::Usage(error.to_string()))
}

/// The same for reading, where `-` is standard input.
pub(super) fn source(path: &Path) -> Result<Arc<dyn Files>, Failure> {
    Ok(if path.as_os_str() == "-" { Arc::new(StandardInput) } else { storage(path)? })
}

/// A bucket has no directories, so there only the name can tell.
pub(super) fn is_directory(path: &Path) -> bool {
    if kv_bucket::is_url(path) {
        path.extension().is_none_or(|it| it != EXTENSION)
    } else {
        path.is_dir()
    }
}

/// The bases of an incremental backup on standard input are in the working directory.
struct StandardInput;

impl Files for StandardInput {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(if path.as_os_str() == "-" { standard_input() } else { File::open(path) }?))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        kv_bucket::Directory.list(directory)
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
