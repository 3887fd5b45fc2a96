//! Finding a history and reading its bytes.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kv_check::format::{is_cobra, is_dbcop, read_cobra, read_dbcop};
use kv_check::{ParseError, Reading, Recording};

/// The files that hold the history in a folder of a test, the one to prefer first.
const NAMES: [&str; 5] =
    ["history.edn", "history.json", "history.bincode", "history.txt", "jepsen.log"];

/// A history as it was saved.
#[derive(Debug)]
pub(crate) enum Input {
    Text(String),
    Dbcop(Vec<u8>),
    /// A log for each session.
    Cobra(Vec<Vec<u8>>),
}

/// The history in a file, in the folder of a test, or in standard input if the path is `-`.
pub(crate) fn open(path: &Path) -> Result<Input> {
    if path == Path::new("-") {
        let mut bytes = Vec::new();
        io::stdin().lock().read_to_end(&mut bytes).context("cannot read the history")?;
        return input(bytes).context("-");
    }
    if path.is_dir() {
        return folder(path).with_context(|| path.display().to_string());
    }
    input(bytes(path)?).with_context(|| path.display().to_string())
}

fn bytes(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut file = File::open(path).with_context(|| format!("cannot open {}", path.display()))?;
    let read = file.read_to_end(&mut bytes).context("cannot read the history");
    read.with_context(|| path.display().to_string())?;
    Ok(bytes)
}

fn input(bytes: Vec<u8>) -> Result<Input> {
    if is_dbcop(&bytes) {
        return Ok(Input::Dbcop(bytes));
    }
    if is_cobra(&bytes) {
        return Ok(Input::Cobra(vec![bytes]));
    }
    Ok(Input::Text(kv_text::decode(bytes)?))
}

/// The files of Jepsen, dbcop or Cobra in a folder.
fn folder(path: &Path) -> Result<Input> {
    if let Some(file) = NAMES.iter().map(|name| path.join(name)).find(|file| file.is_file()) {
        return input(bytes(&file)?);
    }
    let entries = fs::read_dir(path).context("cannot read the history")?;
    let mut files: Vec<PathBuf> =
        entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "log"));
    files.sort_unstable();
    let logs = files.iter().map(|file| bytes(file)).collect::<Result<Vec<_>>>()?;
    if logs.is_empty() || !logs.iter().all(|log| log.is_empty() || is_cobra(log)) {
        bail!(
            "cannot read the history: this directory has no {}, and no Cobra logs",
            NAMES.join(", ")
        );
    }
    Ok(Input::Cobra(logs))
}

impl Input {
    /// The recorded history.
    pub(crate) fn read(&self, reading: &Reading) -> Result<Recording, ParseError> {
        match self {
            Self::Text(text) => reading.text(text),
            Self::Dbcop(bytes) => read_dbcop(bytes),
            Self::Cobra(logs) => read_cobra(logs),
        }
    }
}
