//! Files that are complete or absent.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use crate::failure::Failure;
use crate::notation;

/// Makes a file that has its name only once it is complete and durable. Another file that has the name by then stays,
/// unless `replaces`.
pub(super) fn write_whole<T>(
    path: &Path,
    replaces: bool,
    write: impl FnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let name: String = notation::path(path);
    write_beside(path, replaces, write).map_err(|failure| match failure {
        Failure::Output(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Failure::Usage(format!(
                "{name} was created by another process in the meantime and was not overwritten; \
                 specify another file"
            ))
        }
        Failure::Output(error) => Failure::Usage(format!("{name} cannot be written: {error}")),
        other => other,
    })
}

fn write_beside<T>(
    path: &Path,
    replaces: bool,
    write: impl FnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().ok_or_else(|| io::Error::from(io::ErrorKind::IsADirectory))?;
    let handle = File::open(directory)?;
    let mut file =
        tempfile::Builder::new().prefix("kv-").suffix(".partial").tempfile_in(directory)?;
    let result = write(file.as_file_mut())?;
    file.as_file().sync_all()?;
    let has_replaced: bool = replaces && path.exists();
    if replaces { file.persist(&path) } else { file.persist_noclobber(&path) }
        .map_err(io::Error::from)?;
    match handle.sync_all() {
        Ok(()) => Ok(result),
        // The earlier file is gone, so the new one is all that is left.
        Err(error) if has_replaced || fs::remove_file(&path).is_err() => {
            let what = format!(
                "{} was written, but may not survive a crash: {error}",
                notation::path(&path)
            );
            Err(Failure::Partly {
                cause: Failure::Usage(what).into(),
                done: "writing the file".into(),
                next: "Fix the disk problem, then write the file again.",
            })
        }
        Err(error) => Err(error.into()),
    }
}
