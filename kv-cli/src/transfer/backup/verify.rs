//! `kv backup verify`, which needs no cluster.

use std::io::Write;
use std::path::{Path, PathBuf};

use console::style;
use kv_transfer::{Archive, Chain, ChangeFile, Files, Flaw, Header, Shelf};
use kv_types::id::Timestamp;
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
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (mut files, mut flaws): (Vec<PathBuf>, Vec<Flaw>) = (vec![path.to_owned()], Vec::new());
    let source: &dyn Files = &*source(path)?;
    let mut oldest: Option<Header> = None;
    if is_directory(path) {
        let shelf = Shelf::of(source, path)?;
        oldest = shelf.backups.first().map(|(_, header)| header.clone());
        (files, flaws) = (shelf.backups.into_iter().map(|it| it.0).collect(), shelf.flaws);
    }
    if files.is_empty() && flaws.is_empty() {
        flaws.push(Flaw::of(path, "the directory contains no .kvb files"));
    }
    let mut is_whole = true;
    let changes = oldest.iter().filter_map(|oldest| read_changes(source, path, oldest).transpose());
    for result in files
        .iter()
        .map(|file| read(session, source, file))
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

/// The same for the change files after the `oldest` backup; none if there are none.
fn read_changes(
    source: &dyn Files,
    directory: &Path,
    oldest: &Header,
) -> Result<Option<(String, serde_json::Value)>, Flaw> {
    // Continuous backup may have been turned on later.
    let starts = ChangeFile::list(source, directory, oldest.at)?.into_iter().map(|file| file.from);
    let Some(first) = starts.min() else { return Ok(None) };
    let backups = Shelf::of(source, directory)?.backups.into_iter().map(|(_, header)| header.at);
    let start: Timestamp = backups.filter(|at| *at >= first).min().unwrap_or(oldest.at);
    let files: Vec<ChangeFile> = ChangeFile::between(source, directory, start, Timestamp::MAX)?;
    files.iter().try_for_each(|file| file.verify(source, oldest.cluster).map(drop))?;
    // Intact files may still not fit together, so the newest point is planned as a restore would.
    Archive::open(source, directory)?.find_intact(source, Timestamp::MAX)?;
    let [from, to] = [start, files.last().map_or(start, |last| last.to)].map(crate::at::shown);
    let text: String = format!(
        "{}  {} with restore points from {from} to {to}",
        style("ok").green(),
        counted(files.len() as u64, "change file")
    );
    Ok(Some((text, json!({ "ok": true, "change_files": files.len(), "from": from, "time": to }))))
}
