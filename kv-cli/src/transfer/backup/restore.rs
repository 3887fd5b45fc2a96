//! `kv restore`.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use kv_client::{Bytes, ClientError, Timestamp};
use kv_transfer::job::{Event, Existing, Job, Mode, Outcome, Request, Source, Stage};
use kv_transfer::{ChangeFile, Error, Files, Flaw, Plan, RestorePoint};
use kv_types::access::Right;
use kv_types::keyspace::{DEFAULT_NAME, SYSTEM_NAMES};
use kv_types::values::ErrorKind;
use kv_types::{lease, revision};
use serde_json::json;

use super::disk::{is_directory, source};
use super::follow::follow;
use super::stages::Stages;
use crate::args::RestoreArgs;
use crate::at::At;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, warn};
use crate::preflight::Permissions;
use crate::session::Session;

/// Restores a backup, or the newest one in a directory.
pub(crate) fn restore(
    session: &Session,
    args: &RestoreArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    if session.keyspace_name() != DEFAULT_NAME {
        let name: &str = session.keyspace_name();
        warn(
            session,
            &format!(
                "a restore ignores the current keyspace '{name}'; choose with --only and --into"
            ),
        );
    }
    let files: Arc<dyn Files> = match &args.path {
        Some(path) => source(path)?,
        None => Arc::new(BTreeMap::<PathBuf, Bytes>::new()),
    };
    let request = request(args, source_of(session, args, &*files)?);
    let client = &session.client;
    let cluster = session.cluster();
    let stages = Stages::default();
    let observer = |event: Event<'_>| stages.show(session, event);
    let mut job = match client.wait(Job::open(&cluster, &*files, &request, &observer)) {
        Err(Error::Flaw(flaw)) if args.source_lost => return Err(backups_lost(flaw)),
        job => job?,
    };
    let permissions = Permissions::fetch(session)?;
    check_permissions(&permissions, job.plan())?;
    job.is_admin = permissions.check_keyspace(Right::Admin, lease::KEYSPACE).is_ok();
    job.may_define_default_tables = permissions.check_keyspace(Right::Admin, DEFAULT_NAME).is_ok();
    client.wait(job.load()).map_err(|error| explain(error, job.has_written(), args, &stages))?;
    let unfinished = |error| explain(error, true, args, &stages);
    if args.follow {
        return follow(session, args, (job, &stages), out)?.map_err(unfinished);
    }
    let outcome = client.wait(job.finish()).map_err(unfinished)?;
    if outcome.expired_count > 0 {
        let mut text =
            format!("skipped {} whose TTL has run out", counted(outcome.expired_count, "key"));
        if job.header().source_time().lag_ms == 0 && args.source_lag.is_none() {
            text += ". If 0.4.0 or earlier took this backup after an outage, restore it again with --resume and \
                     --source-lag";
        }
        warn(session, &text);
    }
    report(session, job.plan(), &job.header().time(), outcome, out)
}

fn source_of(session: &Session, args: &RestoreArgs, files: &dyn Files) -> Result<Source, Failure> {
    let Some(path) = args.path.clone() else {
        if args.at.is_some() {
            return Err(Failure::Usage("--at needs the location of the backups".into()));
        }
        return Ok(Source::Lost);
    };
    if is_directory(&path) {
        let until: Option<Timestamp> = match args.at {
            None => None,
            Some(At::Version(version)) => Some(version),
            Some(time) => {
                let newest = RestorePoint::find(files, &path, Timestamp::MAX).ok();
                let newest = newest.map(|point| point.header.at).unwrap_or_default();
                Some(ChangeFile::cluster_time(files, &path, time.in_backup(session, newest)?)?)
            }
        };
        Ok(Source::Directory(path, until))
    } else if args.source_lost && !path.exists() && !kv_bucket::is_url(&path) {
        Err(backups_lost(Flaw::of(&path, "it does not exist")))
    } else if args.at.is_some() || args.follow || args.promote {
        Err(Failure::Usage(format!(
            "{} is not a backup directory, which --at, --follow and --promote need",
            crate::notation::path(&path)
        )))
    } else {
        Ok(Source::File(path))
    }
}

fn request(args: &RestoreArgs, source: Source) -> Request {
    let mut request = Request::new(source, Mode::Restore);
    if args.follow {
        request.mode = Mode::Follow;
    } else if args.promote {
        request.mode = Mode::Promote { waits_for_source: !args.source_lost };
    }
    if args.overwrite {
        request.existing = Existing::Overwrite;
    } else if args.resume {
        request.existing = Existing::Resume;
    }
    request.only = args.only.clone();
    request.into = args.into.clone();
    request.allows_wider_access = args.allow_wider_access;
    request.allows_stray_writes = args.allow_stray_writes;
    request.accepted_gaps = args.allow_incomplete.clone();
    request.forces_time = args.force;
    request.source_lag_ms = args.source_lag.unwrap_or(0);
    request
}

fn backups_lost(Flaw(what): Flaw) -> Failure {
    let next =
        "If the backups are lost too, leave out their location to promote the standby as it is.";
    Failure::Mistyped { what, next: Some(next.into()) }
}

/// Adds to an error what was changed, and how to go on.
fn explain(
    error: Error<ClientError>,
    has_written: bool,
    args: &RestoreArgs,
    stages: &Stages,
) -> Failure {
    let is_duplicate: bool =
        matches!(&error, Error::Store(error) if error.kind() == Some(ErrorKind::Duplicate));
    let cause: Failure = match error {
        Error::Fenced => Failure::Dropped {
            what: "another 'kv restore' has taken over".into(),
            code: ExitCode::No,
        },
        error => error.into(),
    };
    let state = stages.state();
    let records = counted(state.loaded_count, "record");
    match state.stage {
        _ if !has_written => cause,
        Some(Stage::Opening) => cause.after("the whole restore", "To let clients write, run 'kv restore --abandon'."),
        // Another attempt would stop at the same key, and only the operator may give the constraint up.
        _ if is_duplicate => cause.after(
            format!("up to {records}"),
            "Drop that index with 'kv index drop' and its --keyspace, then resume; or cancel with --abandon.",
        ),
        _ if args.follow || args.promote => cause.after(
            format!("up to {records}"),
            "Keep clients disconnected, and run the same command again, or cancel with --abandon.",
        ),
        Some(Stage::Indexing) => cause.after(
            records,
            "All keys were restored. To finish the indexes and users, run the command again with --resume.",
        ),
        _ => cause.after(
            format!("up to {records}"),
            "Keep clients disconnected, and run the command again with --resume, or cancel with --abandon.",
        ),
    }
}

/// `kv restore --abandon`.
pub(crate) fn abandon(session: &Session, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    let names: Vec<String> = session.client.wait(kv_transfer::abandon(&session.cluster()))?;
    let text: String = if names.is_empty() {
        "no restore is in progress".into()
    } else {
        format!(
            "abandoned the restore; these keyspaces accept writes, and may be incomplete: {}",
            names.join(", ")
        )
    };
    session.style.print(&text, &json!({ "abandoned": names }), out)
}

fn report(
    session: &Session,
    plan: &Plan,
    time: &str,
    outcome: Outcome,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let Outcome { key_count: keys, table_count, permission_changes: differences, .. } = outcome;
    // The restore has succeeded, even if the time cannot be read.
    _ = crate::time::warn_of_lag(session);
    for difference in &differences {
        session.remark(&format!("kv: {}", crate::notation::escaped(difference)));
    }
    let names: Vec<&str> = plan.spaces.values().map(|space| space.name.as_str()).collect();
    // An internal keyspace is named only if it is all that was restored.
    let is_shown = |name: &&str| names.len() == 1 || !SYSTEM_NAMES.contains(name);
    let shown: Vec<&str> = names.iter().copied().filter(is_shown).collect();
    let mut text = format!(
        "restored {} as of {time} into {}",
        keys.map_or_else(|| "all keys".into(), |keys| counted(keys, "key")),
        shown.join(", ")
    );
    let mut answer = json!({ "keys": keys, "time": time, "keyspaces": names });
    if table_count > 0 {
        text += &format!(", with {}", counted(table_count, "SQL table"));
        answer["tables"] = table_count.into();
    }
    if !differences.is_empty() {
        answer["permission_changes"] = differences.into();
    }
    session.style.print(&text, &answer, out)
}

/// Checks that the user may write each keyspace, and create it or change its settings.
fn check_permissions(permissions: &Permissions, plan: &Plan) -> Result<(), Failure> {
    // A grant cannot name a keyspace that does not exist, so only an administrator passes for a new one.
    plan.spaces.values().try_for_each(|space| {
        let right: Right = if space.name == DEFAULT_NAME { Right::Write } else { Right::Admin };
        permissions.check_keyspace(right, &space.name)?;
        if space.name == revision::KEYSPACE {
            // The restore records a compaction.
            permissions.check_keyspace(Right::Admin, lease::KEYSPACE)?;
        }
        Ok(())
    })
}
