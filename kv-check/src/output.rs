//! Output of the findings.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kv_check::report::printable;
use kv_check::{Finding, Recording};
use serde::Serialize;

use crate::args::Arguments;
use crate::input::Merged;

/// Prints a line on standard error. If that is closed, there is no way to report anything.
pub(crate) fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "kv-check: {}", printable(text));
}

/// Writes the files that were asked for.
pub(crate) fn files(arguments: &Arguments, recording: &Recording, finding: &Finding) -> Result<()> {
    if let Some(path) = &arguments.report {
        write(path, |out| recording.write_page(finding, out))?;
    }
    if let Some(path) = &arguments.witness {
        write(path, |out| recording.write_witness(finding, out))?;
        if let Some(why) = finding.without_witness() {
            warn(&format!("{}: {why}", path.display()));
        }
    }
    Ok(())
}

/// The reason why files cannot be written to the requested places: other data would be lost.
pub(crate) fn clash(arguments: &Arguments, merged: Option<&Merged>) -> Option<String> {
    let (page, witness) = (arguments.report.as_deref(), arguments.witness.as_deref());
    if merged.is_none() && arguments.histories.len() > 1 {
        let text = "--report and --witness describe one history; check each file with a command of its own";
        return page.or(witness).map(|_| text.to_owned());
    }
    let histories: &[PathBuf] = merged.map_or(&arguments.histories, |merged| &merged.paths);
    let mut pairs = vec![("order", witness, "page", page)];
    for history in histories {
        pairs.push(("page", page, "history", Some(history)));
        pairs.push(("order", witness, "history", Some(history)));
    }
    let clash = pairs.into_iter().find_map(|(one, path, other, other_path)| {
        let path = path.filter(|path| other_path.is_some_and(|other| is_same_file(path, other)))?;
        Some(format!("{}: the {one} would overwrite the {other}", path.display()))
    });
    clash.or_else(|| {
        let path = page.into_iter().chain(witness).find(|path| seems_to_be_an_input(path, histories))?;
        Some(format!(
            "{}: the output would overwrite what seems to be another history, or a model; name another \
             file, or delete this one",
            path.display()
        ))
    })
}

/// In `--report *.jsonl`, the shell makes the first history the name of the output. A pipe or a model command can also
/// read a file that the arguments do not name.
fn seems_to_be_an_input(path: &Path, histories: &[PathBuf]) -> bool {
    const HEAD_BYTES_MAX: u64 = 64 * 1024;
    const EXTENSIONS: [&str; 10] =
        ["jsonl", "json", "csv", "tsv", "edn", "py", "js", "mjs", "rb", "sh"];
    let has_input_extension = histories.iter().any(|it| it.extension() == path.extension())
        || EXTENSIONS.iter().any(|known| path.extension().is_some_and(|own| own == *known));
    // As in `- --report h < h`.
    let is_standard_input = histories.iter().any(|history| history.as_os_str() == "-")
        && is_same_file(path, Path::new("/dev/stdin"));
    if is_standard_input {
        return true;
    }
    if !has_input_extension || !path.is_file() {
        return false;
    }
    let mut head: Vec<u8> = Vec::new();
    // Writing reports the error of a file that is not accessible.
    _ = File::open(path).and_then(|file| file.take(HEAD_BYTES_MAX).read_to_end(&mut head));
    let head = String::from_utf8_lossy(&head);
    let is_earlier_output = head.starts_with("<!") || head.contains(r#","position":0,"#);
    !head.is_empty() && !is_earlier_output
}

/// Returns true if two paths are the same, if it is not that of a device.
fn is_same_file(one: &Path, other: &Path) -> bool {
    match (fs::canonicalize(one), fs::canonicalize(other)) {
        (Ok(one), Ok(other)) => one == other && one.is_file(),
        _ => one == other,
    }
}

fn write(path: &Path, write: impl FnOnce(BufWriter<File>) -> io::Result<()>) -> Result<()> {
    let written = File::create(path).and_then(|file| write(BufWriter::new(file)));
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// A finding with its remarks.
#[derive(Serialize)]
struct Told<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<&'a str>,
    #[serde(flatten)]
    finding: &'a Finding,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    not_checked: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    remarks: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    explanation: Option<String>,
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    clients: &'a [String],
}

/// Prints the finding; a reader that closes the pipe early has seen enough. `file` tells several histories apart.
pub(crate) fn print(
    file: Option<&Path>,
    recording: &Recording,
    finding: &Finding,
    is_json: bool,
) -> io::Result<()> {
    let (not_checked, remarks) = (recording.doubts(), recording.notes());
    let name: Option<String> = file.map(|path| path.display().to_string());
    let file: Option<&str> = name.as_deref();
    let mut text = match (is_json, file) {
        (true, _) => {
            let (explanation, clients) = (recording.explain(finding), recording.clients());
            serde_json::to_string(&Told {
                file,
                finding,
                not_checked,
                remarks,
                explanation,
                clients,
            })? + "\n"
        }
        (false, Some(file)) => {
            format!("==> {} <==\n{}", printable(file), recording.report(finding))
        }
        (false, None) => recording.report(finding),
    };
    if !is_json {
        for (what, sentences) in [("not checked", not_checked), ("note", remarks)] {
            for sentence in sentences {
                text += &format!("{what:11} {}\n", printable(sentence));
            }
        }
    }
    match io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}
