//! Scenario files.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use kv_text::TextError;

use super::include::Files;
use super::nearest::nearest;
use super::{Problem, Scenario, WorkloadKind};

/// Reason why a scenario could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// There is no such file.
    #[error("{}: no such scenario{}", path.display(), suggestion(near))]
    Missing {
        /// The file asked for.
        path: PathBuf,
        /// Files with similar names.
        near: Vec<PathBuf>,
    },
    /// The file does not hold a scenario.
    #[error("{}", list(path, problems))]
    Wrong {
        /// The file.
        path: PathBuf,
        /// Everything that is wrong with it.
        problems: Vec<Problem>,
    },
    /// The file cannot be read.
    #[error("{}: cannot read the scenario: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// Reason from the operating system.
        #[source]
        source: io::Error,
    },
}

fn suggestion(near: &[PathBuf]) -> String {
    let names: Vec<String> = near.iter().map(|path| path.display().to_string()).collect();
    if names.is_empty() { String::new() } else { format!("; did you mean {}?", names.join(" or ")) }
}

fn list(path: &Path, problems: &[Problem]) -> String {
    let mut text = String::new();
    for problem in problems {
        let _ = writeln!(text, "{}:{problem}", path.display());
    }
    text.truncate(text.trim_end().len());
    text
}

/// The place of bytes that are not text, and the remedy.
fn unreadable(error: &TextError) -> Problem {
    let message = error.to_string();
    match error {
        TextError::NotUtf8 { line, column, .. } => {
            let place = format!("line {line}, column {column}: ");
            let message = message.strip_prefix(&place).unwrap_or(&message).into();
            Problem { line: *line, column: *column, message }
        }
        TextError::Broken { line, .. } => Problem { line: *line, column: 1, message },
        TextError::Packed { .. } => Problem { line: 1, column: 1, message },
    }
}

/// The scenarios of the repository, by names such as `smoke/happy`.
pub(crate) const BUILT_IN: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/scenarios.rs"));

/// The text of the scenario with a name.
pub(crate) fn built_in(name: &Path) -> Option<&'static str> {
    BUILT_IN.iter().find(|it| Path::new(it.0) == name).map(|it| it.1)
}

/// Loads a scenario with a workload of these kinds, in whatever way its text was saved; without such a file, the one
/// that is built in under that name.
pub fn load(path: &Path, kinds: &[WorkloadKind]) -> Result<Scenario, LoadError> {
    load_with_text(path, kinds).map(|(scenario, _)| scenario)
}

/// Also returns the text of the scenario, with all that it includes.
pub(crate) fn load_with_text(
    path: &Path,
    kinds: &[WorkloadKind],
) -> Result<(Scenario, String), LoadError> {
    let files = Files::read(path)?;
    let name: &str = path.file_stem().and_then(OsStr::to_str).unwrap_or("scenario");
    Ok((files.parse(name, kinds)?, files.joined()))
}

/// The likely mistakes in how a valid scenario combines its files.
pub(crate) fn include_warnings(path: &Path) -> Vec<String> {
    Files::read(path).map(|files| files.warnings()).unwrap_or_default()
}

pub(super) fn read_text(path: &Path) -> Result<String, LoadError> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let missing = || LoadError::Missing { path: path.into(), near: similar(path) };
            built_in(path).ok_or_else(missing)?.into()
        }
        Err(source) => return Err(LoadError::Unreadable { path: path.into(), source }),
    };
    kv_text::decode(bytes)
        .map_err(|error| LoadError::Wrong { path: path.into(), problems: vec![unreadable(&error)] })
}

/// Scenarios with similar names, in the same directory and in those below the nearest directory
/// that exists.
fn similar(path: &Path) -> Vec<PathBuf> {
    let Some(wanted) = path.file_name().and_then(OsStr::to_str) else { return Vec::new() };
    let parents = path
        .ancestors()
        .skip(1)
        .map(|parent| if parent == Path::new("") { Path::new(".") } else { parent });
    let Some(directory) = parents.into_iter().find(|parent| parent.is_dir()) else {
        return Vec::new();
    };
    let mut files = Vec::new();
    collect(directory, 2, &mut files);
    files.sort();
    let names: Vec<&str> = files.iter().filter_map(|file| file.file_name()?.to_str()).collect();
    let near = nearest(wanted, names.into_iter());
    let is_near = |file: &&PathBuf| {
        file.file_name().and_then(OsStr::to_str).is_some_and(|name| near.contains(&name))
    };
    files
        .iter()
        .filter(is_near)
        .take(3)
        .map(|file| file.strip_prefix(".").unwrap_or(file).into())
        .collect()
}

fn collect(directory: &Path, depth: u32, files: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        if path.extension() == Some(OsStr::new("toml")) {
            files.push(path);
        } else if depth > 0 && path.is_dir() {
            collect(&path, depth - 1, files);
        }
    }
}
