//! `kv backup`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use bytesize::ByteSize;
use kv_bucket::{is_url, make_directory};
use kv_client::Client;
use kv_transfer::{Attempt, Backup, EXTENSION, Gap, Header, Shelf, Storage, Upload};
use kv_types::id::{ClusterId, KeyspaceId};
use serde_json::json;

use super::disk::{is_directory, storage};
use crate::args::BackupArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, text_of};
use crate::session::Session;
use crate::transfer::whole::write_whole;
use crate::{notation, progress};

/// The place of a new backup.
enum Target<'a> {
    File(&'a Path),
    /// Standard output.
    Pipe,
    /// A directory, the backup in it to build on, and all its backups.
    Directory(&'a Path, Option<PathBuf>, Shelf),
}

impl<'a> Target<'a> {
    fn of(
        storage: &dyn Storage,
        path: &'a Path,
        cluster: ClusterId,
        is_full: bool,
    ) -> Result<Self, Failure> {
        let refuse = |why: &str| Err(Failure::Usage(format!("{} {why}", notation::path(path))));
        if path.as_os_str() == "-" && io::stdout().is_terminal() {
            return refuse("is a terminal; pipe the backup to another command, or specify a file");
        } else if path.as_os_str() == "-" {
            return Ok(Self::Pipe);
        } else if !path.is_dir() && fs::symlink_metadata(path).is_ok() {
            return refuse(
                "exists, and backups never overwrite files; specify another file or a directory",
            );
        } else if !is_directory(path) && path.extension().is_some_and(|it| it == EXTENSION) {
            return Ok(Self::File(path));
        } else if !is_url(path)
            && let Err(error) = make_directory(path)
        {
            return refuse(&format!("cannot be created: {error}"));
        }
        let shelf = Shelf::of(storage, path).map_err(|flaw| Failure::Usage(flaw.0))?;
        if shelf.backups.iter().any(|(_, header)| header.cluster != cluster) {
            return refuse("contains backups of another cluster; specify a different directory");
        }
        let newest = if is_full { None } else { shelf.clone().newest()? };
        Ok(Self::Directory(path, newest, shelf))
    }

    fn newest(&self) -> Option<&Path> {
        if let Self::Directory(_, newest, _) = self { newest.as_deref() } else { None }
    }

    fn path(&self, storage: &dyn Storage, header: &Header) -> Result<PathBuf, Failure> {
        Ok(match self {
            Self::File(path) => path.to_path_buf(),
            Self::Pipe => "-".into(),
            Self::Directory(directory, _, shelf) => {
                directory.join(shelf.name_for(storage, directory, header)?)
            }
        })
    }
}

/// Writes a backup of all keyspaces.
pub(crate) fn take(
    session: &Session,
    args: &BackupArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let path: &Path = &args.path.clone().unwrap_or_default();
    let missing: Vec<&Path> = path.ancestors().take_while(|part| !part.exists()).collect();
    // A failed backup leaves no new directory behind. Only empty ones can be removed this way.
    take_into(session, path, args, out)
        .inspect_err(|_| missing.iter().for_each(|directory| _ = fs::remove_dir(directory)))
}

fn take_into(
    session: &Session,
    path: &Path,
    args: &BackupArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let storage: &dyn Storage = &*storage(path)?;
    let (cluster, id) = (session.cluster(), session.client.map()?.map.cluster);
    let target = Target::of(storage, path, id, args.full || args.at.is_some())?;
    let excluded: Vec<KeyspaceId> = excluded_keyspaces(session, &args.exclude, &target)?;
    if matches!(&target, Target::Directory(_, _, shelf) if !shelf.backups.is_empty())
        && is_salvage(session)?
    {
        return Err(Failure::Mistyped {
            what: format!(
                "salvaged data is no consistent snapshot, and must not mix with the backups in {}",
                notation::path(path)
            ),
            next: Some("Save it to a file of its own, such as salvaged.kvb.".into()),
        });
    }
    if session.keyspace_name() != kv_types::keyspace::DEFAULT_NAME {
        let name: &str = session.keyspace_name();
        let advice: &str = "use 'kv export' for one keyspace";
        crate::output::warn(
            session,
            &format!("the backup has all keyspaces and users, not only '{name}'; {advice}"),
        );
    }
    crate::time::warn_of_saved_expiries(session, &crate::time::fetch(session)?);
    let at = args.at.map(|at| at.in_cluster(session)).transpose()?;
    let earlier_gaps: BTreeSet<Gap> = unfinished_parts(session, args, &target)?;
    let is_saved = |id: KeyspaceId| !excluded.contains(&id);
    for warning in session.client.wait(kv_transfer::await_handoff(&cluster.store, is_saved))? {
        crate::output::warn(session, &warning);
    }
    let (mut backup, unheld) = session.client.wait(Backup::begin_at(&cluster, id, at))?;
    if let Some(error) = unheld {
        session.remark(&format!(
            "cannot pin a snapshot, so the backup must finish within the retention period: \
             {error}"
        ));
    }
    let result = loop {
        let attempt = session.client.wait(backup.attempt(storage, target.newest()));
        let written = attempt.map_err(Failure::from).and_then(|mut attempt| {
            // A restore may have begun or ended around the moment of the backup.
            let gaps: BTreeSet<Gap> = &earlier_gaps | &unfinished_parts(session, args, &target)?;
            gaps.into_iter().for_each(|gap| attempt.add_gap(gap));
            attempt.exclude(&excluded);
            write(session, attempt, (storage, &target), out)
        });
        match written {
            Err(Failure::Client(error))
                if backup.may_begin_again(&error) && !matches!(target, Target::Pipe) =>
            {
                session.remark(&format!("restarting the backup: {error}"));
            }
            result => break result,
        }
    };
    session.client.wait(backup.end());
    result
}

/// What a backup would lack now because of a restore. Fails unless the user has accepted all of it.
fn unfinished_parts(
    session: &Session,
    args: &BackupArgs,
    target: &Target<'_>,
) -> Result<BTreeSet<Gap>, Failure> {
    let sealed: Vec<String> =
        session.client.wait(kv_transfer::sealed_keyspaces(&session.cluster().store))?;
    let gaps: BTreeSet<Gap> = if !sealed.is_empty()
        && crate::status::standby_position(session).is_some()
    {
        [Gap::Standby].into()
    } else {
        sealed.into_iter().filter(|it| !args.exclude.contains(it)).map(Gap::Unfinished).collect()
    };
    // A partial backup must not become the latest one of a directory.
    let accepted: &[String] =
        if matches!(target, Target::Directory(..)) { &[] } else { &args.allow_incomplete };
    let Some((what, _)) = Gap::unaccepted(&gaps, accepted) else { return Ok(gaps) };
    let names: Vec<&str> = gaps.iter().map(Gap::name).collect();
    let next: String = format!(
        "Finish or abandon the restore, or back up its source. To save what is here, specify a file such as \
         partial.kvb, and add --allow-incomplete {}.",
        names.join(",")
    );
    Err(Failure::Mistyped { what, next: Some(next) })
}

/// Indexes, tables and leases refer to strict keyspaces, so only eventual ones can be left out.
fn excluded_keyspaces(
    session: &Session,
    names: &[String],
    target: &Target<'_>,
) -> Result<Vec<KeyspaceId>, Failure> {
    if !names.is_empty() && matches!(target, Target::Directory(..)) {
        return Err(Failure::Usage(
            "a partial backup must not become the latest one of a directory; specify a file such as partial.kvb".into(),
        ));
    }
    let id_of = |name: &String| match session.client.keyspace(name)?.keyspace_id() {
        id if id.is_eventual() => Ok(id),
        _ => Err(Failure::Usage(format!(
            "'{name}' is not an eventual keyspace, so it cannot be excluded"
        ))),
    };
    names.iter().map(id_of).collect()
}

/// `kv-node salvage` knows no leaders, and unlike a node of any release it rejects a request for its status.
fn is_salvage(session: &Session) -> Result<bool, Failure> {
    let view = session.client.map()?;
    let Some(member) = view.map.members.first().filter(|_| view.leaders.is_empty()) else {
        return Ok(false);
    };
    let status =
        session.client.with_deadline(std::time::Duration::from_secs(1)).status(&member.address.0);
    Ok(matches!(
        status,
        Err(kv_client::ClientError::Call {
            call: kv_client::CallError::Refused(kv_client::Refusal::InvalidStep { .. }),
            ..
        })
    ))
}

fn write(
    session: &Session,
    attempt: Attempt<'_, Client>,
    (storage, target): (&dyn Storage, &Target<'_>),
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let header: Header = attempt.header.clone();
    let (path, at) = (target.path(storage, &header)?, header.at);
    let save = |file: &mut dyn Write| -> Result<[u64; 3], Failure> {
        let bar = progress::bar(session.style.format, "keys", None);
        Ok(session.client.wait(attempt.save(file, |count| bar.inc(count)))?)
    };
    if matches!(target, Target::Pipe) {
        // A reader who closes the pipe has no backup.
        let [keys, ..] =
            save(out).and_then(|counts| Ok(out.flush().map(|()| counts)?)).map_err(|failure| {
                match failure {
                    Failure::Output(error) => {
                        Failure::Usage(format!("the backup is not complete: {error}"))
                    }
                    other => other,
                }
            })?;
        session.remark(&format!("{} as of {}", counted(keys, "key"), header.time()));
        return Ok(ExitCode::Done);
    }
    let ([keys, saved, deleted], bytes) = if is_url(&path) {
        upload(storage, &path, save)?
    } else {
        write_whole(&path, false, |file| Ok((save(file)?, file.metadata()?.len())))?
    };
    let changes = header.base.map(|_| format!(" ({saved} changed, {deleted} deleted)"));
    let (file, time, size) = (path.display().to_string(), header.time(), ByteSize(bytes));
    let text = format!(
        "{}: {}{} as of {time}, {size}",
        notation::path(&path),
        counted(keys, "key"),
        changes.unwrap_or_default()
    );
    let answer = json!({
        "file": file, "time": time, "version": text_of(at), "incremental": header.base.is_some(),
        "keys": keys, "saved": saved, "deleted": deleted, "bytes": bytes,
    });
    session.style.print(&text, &answer, out)
}

/// Writes an object, and also returns its size.
fn upload<T>(
    storage: &dyn Storage,
    url: &Path,
    save: impl FnOnce(&mut dyn Write) -> Result<T, Failure>,
) -> Result<(T, u64), Failure> {
    let attempt = || {
        let mut upload: Box<dyn Upload> = storage.create(url)?;
        Ok((save(&mut upload)?, upload.finish()?))
    };
    attempt().map_err(|failure| match failure {
        Failure::Output(error) => {
            Failure::Usage(format!("{} cannot be written: {error}", notation::path(url)))
        }
        other => other,
    })
}
