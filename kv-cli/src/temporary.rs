//! Unnamed temporary files, for input that has to be read more than once.

use std::fs::File;
use std::io::{self, Read};

use crate::failure::Failure;

/// Falls back to the working directory, because container images often have no writable `/tmp`.
pub(crate) fn file() -> io::Result<File> {
    tempfile::tempfile().or_else(|error| tempfile::tempfile_in(".").map_err(|_| error))
}

/// Copies a pipe into a temporary file.
pub(crate) fn copy_of(mut pipe: impl Read) -> io::Result<File> {
    let mut copy: File = file().map_err(|error| io::Error::other(describe(&error)))?;
    io::copy(&mut pipe, &mut copy)?;
    Ok(copy)
}

pub(crate) fn failure(error: io::Error) -> Failure {
    Failure::Usage(describe(&error))
}

fn describe(error: &io::Error) -> String {
    format!("cannot use a temporary file: {error}; set TMPDIR to a directory with enough space")
}
