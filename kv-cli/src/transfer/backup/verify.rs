//! `kv backup verify`, which needs no cluster.

use std::io::Write;
use std::path::{Path, PathBuf};

use console::style;
use kv_transfer::{Archive, Chain, Files, Flaw, Gap, Shelf};
use kv_types::keyspace::SYSTEM_NAMES;
use serde_json::json;

use super::disk::{is_directory, source};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::counted;
use crate::session::Session;
use crate::{notation, progress};

/// Reads a backup as a restore would, or each one in a directory. The answer is no if any has a flaw.
pub(crate) fn verify(
    session: &Session,
    path: &Path,
    accepted_gaps: &[String],
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (mut files, mut flaws): (Vec<PathBuf>, Vec<Flaw>) = (vec![path.to_owned()], Vec::new());
    let source: &dyn Files = &*source(path)?;
    if is_directory(path) {
        let shelf = Shelf::of(source, path)?;
        (files, flaws) = (shelf.backups.into_iter().map(|it| it.0).collect(), shelf.flaws);
    }
    if files.is_empty() && flaws.is_empty() {
        flaws.push(Flaw::of(path, "the directory contains no .kvb files"));
    }
    let mut is_whole = true;
    let changes = is_directory(path).then_some(path).into_iter();
    let changes = changes.filter_map(|path| read_changes(session, source, path).transpose());
    for result in files
        .iter()
        .map(|file| read(session, source, file, accepted_gaps))
        .chain(changes)
        .chain(flaws.into_iter().map(Err))
    {
        is_whole &= result.is_ok();
        let (text, answer) = result.unwrap_or_else(|Flaw(flaw)| {
            (format!("{} {flaw}", style("BAD").red().bold()), json!({ "ok": false, "flaw": flaw }))
        });
        session.style.print(&text, &answer, out)?;
    }
    Ok(ExitCode::of(is_whole))
}

/// The description of a whole backup, for people and as JSON.
fn read(
    session: &Session,
    source: &dyn Files,
    path: &Path,
    accepted_gaps: &[String],
) -> Result<(String, serde_json::Value), Flaw> {
    let (file, bar) =
        (path.display().to_string(), progress::bar(session.style.format, "records checked", None));
    let explain = |flaw: Flaw| match flaw.0.starts_with(&notation::path(path)) {
        true => flaw,
        false => Flaw::of(path, format!("it needs {}", flaw.0)),
    };
    let mut chain = Chain::open(source, path).map_err(explain)?;
    while chain.next_record().map_err(explain)?.is_some() {
        bar.inc(1);
    }
    if let Some((what, next)) = Gap::unaccepted(chain.header.gaps(), accepted_gaps) {
        return Err(Flaw::of(path, format!("{what}. {next}")));
    }
    let (keys, time) = (chain.key_count(), chain.header.time());
    let names: Vec<&str> = chain.header.keyspaces.iter().map(|space| space.name.as_str()).collect();
    let user_count: usize = names.iter().filter(|name| !SYSTEM_NAMES.contains(name)).count();
    let spaces = counted(user_count as u64, "keyspace");
    Ok((
        format!(
            "{}  {}: {} in {spaces} as of {time}",
            style("ok").green(),
            notation::path(path),
            counted(keys, "key")
        ),
        json!({ "ok": true, "file": file, "time": time, "keys": keys, "keyspaces": names }),
    ))
}

/// The same for the change files of a directory; none if there are none.
fn read_changes(
    session: &Session,
    source: &dyn Files,
    directory: &Path,
) -> Result<Option<(String, serde_json::Value)>, Flaw> {
    let bar = progress::bar(session.style.format, "change files checked", None);
    let verified = Archive::open(source, directory)?.verify_changes(source, || bar.inc(1))?;
    let Some((count, points)) = verified else { return Ok(None) };
    let [from, to] = points.map(crate::at::shown);
    let text: String = format!(
        "{}  {} with restore points from {from} to {to}",
        style("ok").green(),
        counted(count as u64, "change file")
    );
    Ok(Some((text, json!({ "ok": true, "change_files": count, "from": from, "time": to }))))
}
