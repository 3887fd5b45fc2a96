//! Finding a history and reading its bytes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kv_check::format::{is_cobra, is_dbcop, read_cobra, read_dbcop};
use kv_check::{ParseError, Reading, Recording};

/// The files that hold the history in a folder of a test, the one to prefer first.
const NAMES: [&str; 5] =
    ["history.edn", "history.json", "history.bincode", "history.txt", "jepsen.log"];

const EXTENSIONS: [&str; 5] = ["jsonl", "ndjson", "json", "csv", "tsv"];
const START_BYTES: u64 = 16 * 1024;

/// A history as it was saved.
#[derive(Debug)]
pub(crate) enum Input {
    Text(String),
    Dbcop(Vec<u8>),
    /// A log for each session.
    Cobra(Vec<Vec<u8>>),
}

/// Files in the `operations` format, which form one history.
pub(crate) struct Merged {
    pub(crate) paths: Vec<PathBuf>,
    texts: Vec<String>,
}

impl Merged {
    /// Returns none unless the arguments name several files or a directory, and a file has that format.
    pub(crate) fn open(arguments: &[PathBuf], reading: &Reading) -> Result<Option<Self>> {
        let (mut paths, mut skipped): (Vec<PathBuf>, Vec<PathBuf>) = Default::default();
        for path in arguments {
            let Some(history) = NAMES.iter().map(|name| path.join(name)).find(|it| it.is_file())
            else {
                match path.is_dir() {
                    true => collect(path, &mut paths, &mut skipped),
                    false => paths.push(path.clone()),
                }
                continue;
            };
            let (mut found, mut others): (Vec<PathBuf>, Vec<PathBuf>) = Default::default();
            collect(path, &mut found, &mut others);
            // Merging fails if the formats differ, which is better than a verdict on a part.
            if found
                .iter()
                .any(|file| *file != history && has_operations(file, &Reading::default()))
            {
                paths.push(history);
                paths.append(&mut found);
                skipped.append(&mut others);
                continue;
            }
            // Jepsen keeps the history of each key there.
            let is_nested = |file: &&PathBuf| {
                file.parent() != Some(path)
                    && !file.starts_with(path.join("independent"))
                    && NAMES.iter().any(|name| file.ends_with(name))
            };
            if let Some(nested) = found.iter().chain(&others).find(is_nested) {
                bail!(
                    "{} holds several histories, such as {}; name their files",
                    path.display(),
                    nested.display()
                );
            }
            paths.push(path.clone());
        }

        // A pipe cannot be read twice, so only --format can tell what it has.
        let is_told = reading.has_custom_model || reading.is_operations("");
        if paths == arguments[..1]
            || !(is_told || paths.iter().any(|path| has_operations(path, reading)))
        {
            return Ok(None);
        }
        for path in skipped {
            crate::output::warn(&format!(
                "warning: {} is not in the operations format, and was skipped",
                path.display()
            ));
        }
        let mut known: BTreeSet<PathBuf> = BTreeSet::new();
        paths.retain(|path| known.insert(fs::canonicalize(path).unwrap_or_else(|_| path.clone())));
        let text = |path: &PathBuf| match open(path)? {
            Input::Text(text) => Ok(text),
            _ => bail!("{} is a binary history; check it separately", path.display()),
        };
        let texts = paths.iter().map(text).collect::<Result<_>>()?;
        Ok(Some(Self { paths, texts }))
    }

    pub(crate) fn read(&self, reading: &Reading) -> Result<Recording, ParseError> {
        let names: Vec<String> = self.paths.iter().map(|path| path.display().to_string()).collect();
        let files =
            names.iter().zip(&self.texts).map(|(name, text)| (name.as_str(), text.as_str()));
        reading.operations(&files.collect::<Vec<_>>())
    }
}

/// Finds the files of a history in a directory and below it. One with a name like `a.jsonl.gz` counts even if it cannot
/// be read, so that it gives an error instead of a verdict on the rest.
fn collect(directory: &Path, paths: &mut Vec<PathBuf>, skipped: &mut Vec<PathBuf>) {
    let Ok(entries) = entries_of(directory) else { return paths.push(directory.to_owned()) };
    for path in entries {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let has_extension = name.split('.').skip(1).any(|part| EXTENSIONS.contains(&part));
        let is_hidden = name.starts_with('.');
        if name == ".git" || name.ends_with(".html") {
            continue;
        } else if path.is_dir() && !path.is_symlink() {
            collect(&path, paths, skipped);
        } else if has_operations(&path, &Reading::default()) {
            paths.push(path);
        } else if is_hidden {
            continue;
        } else if has_extension || path.is_dir() || name.ends_with(".gz") || has_later_rows(&path) {
            paths.push(path);
        } else {
            skipped.push(path);
        }
    }
}

/// A log may have a banner above its rows.
fn has_later_rows(path: &Path) -> bool {
    let is_row = |line: &str| line.starts_with('{') && Reading::default().is_operations(line);
    start_of(path).is_some_and(|text| text.lines().any(is_row))
}

fn has_operations(path: &Path, reading: &Reading) -> bool {
    start_of(path).is_some_and(|text| reading.is_operations(&text))
}

/// The text of a regular file, or of as much of it as shows its format.
fn start_of(path: &Path) -> Option<String> {
    let file = File::open(Some(path).filter(|path| path.is_file())?).ok()?;
    let mut bytes = Vec::new();
    file.take(START_BYTES).read_to_end(&mut bytes).ok()?;
    // The cut may be inside a character, or the first record may be even longer.
    let text = kv_text::decode(bytes).ok().filter(|text| text.trim().contains('\n'));
    text.or_else(|| kv_text::decode(fs::read(path).ok()?).ok())
}

fn entries_of(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).context("cannot read the history")?;
    let mut files: Vec<PathBuf> =
        entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<_>>()?;
    files.sort_unstable();
    Ok(files)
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
    let mut files = entries_of(path)?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "log"));
    let logs = files.iter().map(|file| bytes(file)).collect::<Result<Vec<_>>>()?;
    if logs.is_empty() || !logs.iter().all(|log| log.is_empty() || is_cobra(log)) {
        bail!(
            "cannot read the history: this directory has no {}, no JSON or CSV files of operations, and no Cobra logs",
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
