//! Files that are complete or absent.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::failure::Failure;

/// Makes a file that has its name only once it is complete and durable.
pub(super) fn write_whole<T>(
    path: &Path,
    write: impl FnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    write_beside(path, write).map_err(|failure| match failure {
        Failure::Output(error) => {
            Failure::Usage(format!("{} cannot be written: {error}", path.display()))
        }
        other => other,
    })
}

fn write_beside<T>(
    path: &Path,
    write: impl FnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().ok_or_else(|| io::Error::from(io::ErrorKind::IsADirectory))?;
    let handle = File::open(directory)?;
    let mut file =
        tempfile::Builder::new().prefix("kv-").suffix(".partial").tempfile_in(directory)?;
    let result = write(file.as_file_mut())?;
    file.as_file().sync_all()?;
    file.persist(&path).map_err(io::Error::from)?;
    handle.sync_all()?;
    Ok(result)
}
