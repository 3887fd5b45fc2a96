//! `kv restore` from a continuous backup: to a point in time, or as a standby with `--follow` and `--promote`.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::{Client, ClientError, Timestamp};
use kv_task::catalog;
use kv_transfer::{
    Archive, ChangeFile, Error, Files, Flaw, Header, Replay, Restore, RestorePoint, Selection,
};

use super::follow::follow;
use super::restore::{add_indexes_and_users, plan, report};
use crate::args::RestoreArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, warn};
use crate::session::Session;
use crate::{at, progress};

/// How often the directory is listed for new files.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time without a new file after which the source counts as silent.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(45);
/// The longest wait for the standby's timestamps to pass those of the source.
const CLOCK_WAIT_MS_MAX: u64 = 30_000;

pub(super) fn is_continuous(files: &dyn Files, directory: &Path) -> Result<bool, Flaw> {
    Ok(!ChangeFile::list(files, directory, Timestamp(0))?.is_empty())
}

fn refusal(what: impl Into<String>, next: &str) -> Failure {
    Failure::Mistyped { what: what.into(), next: Some(next.into()) }
}

pub(super) fn run(
    session: &Session,
    args: &RestoreArgs,
    files: &dyn Files,
    mut point: RestorePoint,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (client, cluster, source) = (&session.client, session.cluster(), point.header.cluster);
    // `--into` alone is allowed if the backup has just one keyspace, which is then the default one.
    let only: Option<&str> = args
        .only
        .as_deref()
        .or_else(|| args.into.as_ref().map(|_| kv_types::keyspace::DEFAULT_NAME));
    let selection: Selection<'_> = only.map(|only| (only, args.into.as_deref().unwrap_or(only)));
    let open = || client.wait(Replay::open(&cluster, source, selection)).map_err(Failure::from);
    if args.follow && client.map()?.map.cluster == source {
        return Err(refusal(
            "a cluster cannot follow its own backups",
            "Point --endpoints at the standby.",
        ));
    } else if args.promote && open()?.position().is_none() {
        return Err(not_a_standby());
    } else if let Some(position) = open()?.position().filter(|_| args.at.is_none() && args.path.is_some())
        // A follower may have got further since the directory was listed.
        && position > point.header.at
        && position > RestorePoint::find(files, args.location(), Timestamp::MAX)?.header.at
    {
        return Err(refusal(
            format!(
                "this cluster has the data as of {}, but these backups end at {}",
                at::shown(position),
                point.header.time()
            ),
            "Check the location. To discard the newer data, add --at 0s.",
        ));
    } else if args.promote && !args.source_lost && args.at.is_none() {
        await_last_changes(session, files, args.location(), point.header.at)?;
    }
    let mut replay: Replay<'_, Client> = open()?;
    // The newest point would bring back the mistake that the interrupted restore was to undo.
    if let (Some(goal), None) = (replay.replace_goal(args.at.map(|_| point.header.at)), args.at) {
        let what: String = format!("an interrupted restore was to stop at {}", at::shown(goal));
        return Err(refusal(
            what,
            &format!("Add --resume and --at {}, or --at 0s for the newest point.", goal.0),
        ));
    }
    if args.promote {
        plan(session, args, &point.header)?;
        // Before the follower is stopped, which a refusal would leave stopped.
        client.wait(pass_source_time(session, args, &point.header))?;
        // The follower may record progress between this run's read and its write.
        while let Err(error) = client.wait(replay.take_over()) {
            let Error::Fenced = error else { return Err(error.into()) };
            replay = open()?;
            replay.position().ok_or_else(taken_over)?;
        }
        if args.path.is_none() {
            point = reached_point(session)?;
        } else if args.at.is_none() {
            point = RestorePoint::find(files, args.location(), Timestamp::MAX)?;
            point.source_lag_ms = args.source_lag.unwrap_or(0);
        }
    } else if replay.has_begun() && !args.resume && !args.follow {
        return Err(refusal(
            "the target is a standby, or has an unfinished restore",
            "Add --promote or --resume.",
        ));
    } else if !args.follow {
        replay.start_over();
    }
    let header: &Header = &point.header.clone();
    let (plan, differences) = plan(session, args, header)?;
    let mut restore = client
        .wait(Restore::check_header(&cluster, (header, &plan), replay.has_begun()))
        .map_err(|error| match error {
            Error::Refused(what, _) if what.ends_with("is not empty") => refusal(
                what,
                "Restore into a new cluster, or use --only and --into for a new keyspace.",
            ),
            error => error.into(),
        })?;
    // A standby has read most files already.
    if !(replay.has_begun() && (args.follow || args.promote)) {
        let bar = progress::bar(session.style.format, "records checked", None);
        let mut checked = client.wait(restore.check_files(files, &point, || bar.inc(1)));
        if let Err(Error::Flaw(Flaw(what))) = &checked {
            let intact = Archive::open(files, args.location())
                .and_then(|mut it| it.find_intact(files, header.at));
            let source_lag_ms: u64 = point.source_lag_ms;
            point = intact.map_err(|flaw| unusable(flaw.into()))?;
            point.source_lag_ms = source_lag_ms;
            warn(session, &format!("restoring the same point from other files, because of {what}"));
            checked = client.wait(restore.check_files(files, &point, || bar.inc(1)));
        }
        checked.map_err(unusable)?;
    }
    if !args.promote {
        client.wait(pass_source_time(session, args, header))?;
    }
    let bar = progress::bar(session.style.format, "records", None);
    let result = client.wait(replay.advance(files, args.location(), &point, || bar.inc(1)));
    let record_count: u64 = bar.position();
    let done: String = format!("up to {}", counted(record_count, "record"));
    drop(bar);
    let has_begun: bool = replay.has_begun();
    let unfinished = |error: Error<ClientError>| {
        let cause: Failure = if let Error::Fenced = error { taken_over() } else { error.into() };
        if has_begun {
            cause
                .after(&done, "Keep clients disconnected, and run the command again with --resume.")
        } else {
            cause
        }
    };
    match result {
        // Files are verified before the first record is written.
        Err(Error::Flaw(flaw)) if record_count == 0 => return Err(unusable(flaw.into())),
        result => result.map_err(unfinished)?,
    }
    if args.follow {
        return follow(session, (files, args), (replay, source), out)?.map_err(unfinished);
    } else if args.promote {
        client.wait(pass_source_time(session, args, header)).map_err(unfinished)?;
    }
    // A reload has dropped the indexes that an earlier run had built.
    restore.indexes = client
        .wait(Restore::check_header(&cluster, (header, &plan), true))
        .map_err(unfinished)?
        .indexes;
    client.wait(replay.configure(&restore, header)).map_err(unfinished)?;
    // Counting would lengthen the pause of a cut-over.
    let keys: Option<u64> =
        (!args.promote).then(|| client.wait(replay.key_count()).map_err(unfinished)).transpose()?;
    add_indexes_and_users(session, &restore, &plan, &done)?;
    if let (names, base) = replay.outdated()
        && !names.is_empty()
    {
        let (names, time): (String, String) = (names.join(", "), at::shown(base));
        warn(
            session,
            &format!(
                "eventual keyspaces lack the writes after {time}; restore them from a newer full backup with --only \
 and --into, or export and import them: {names}"
            ),
        );
    }
    client.wait(replay.complete()).map_err(unfinished)?;
    report(session, (&plan, differences), &header.time(), (keys, restore.table_count()), out)
}

fn unusable(error: Error<ClientError>) -> Failure {
    let Error::Flaw(Flaw(what)) = error else { return error.into() };
    refusal(what, "No other files lead to this restore point; choose an earlier one with --at.")
}

/// Promotes a standby with what it has, without reading any file.
pub(super) fn promote_without_backups(
    session: &Session,
    args: &RestoreArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    if args.at.is_some() {
        return Err(Failure::Usage("--at needs the location of the backups".into()));
    }
    let no_files: BTreeMap<PathBuf, kv_client::Bytes> = BTreeMap::new();
    run(session, args, &no_files, reached_point(session)?, out)
}

fn reached_point(session: &Session) -> Result<RestorePoint, Failure> {
    let store: &Client = session.client.store();
    let Some(position) = session.client.wait(kv_transfer::standby_position(store)) else {
        return Err(not_a_standby());
    };
    let header: Option<Header> =
        session.client.wait(kv_transfer::standby_header(store, position))?;
    header.map(RestorePoint::reached).ok_or_else(|| {
        refusal(
            "this standby has not stored its users, indexes and settings, which needs release 0.5.0",
            "Name the location of the backups, or keep only the keys with 'kv restore --abandon'.",
        )
    })
}

fn not_a_standby() -> Failure {
    refusal(
        "this cluster is not a standby: it was promoted already, or has not loaded a full backup",
        "To make an empty cluster a standby, run 'kv restore --follow'.",
    )
}

fn taken_over() -> Failure {
    Failure::Dropped { what: "another 'kv restore' has taken over".into(), code: ExitCode::No }
}

/// Waits for a restore point that was taken after this call, without trusting any clock: a file that starts at a point
/// which was not listed yet was begun after that point's upload.
fn await_last_changes(
    session: &Session,
    files: &dyn Files,
    directory: &Path,
    known: Timestamp,
) -> Result<(), Failure> {
    session.remark("waiting for the source's last changes");
    let deadline: Instant = Instant::now() + SILENCE_MAX;
    while ChangeFile::list(files, directory, known)?.iter().all(|file| file.from <= known) {
        if Instant::now() > deadline {
            let what: String = format!(
                "the source has not confirmed its last changes; those after {} may be missing",
                at::shown(known)
            );
            return Err(refusal(
                what,
                "Check 'kv doctor' on the source and retry, or accept the loss with --source-lost.",
            ));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Makes new versions and fencing tokens higher than those of the source, if this cluster is to replace it.
pub(super) async fn pass_source_time(
    session: &Session,
    args: &RestoreArgs,
    header: &Header,
) -> Result<(), Error<ClientError>> {
    let store: &Client = session.client.store();
    // One keyspace goes into a cluster that is in use, whose own TTLs a step would shorten.
    let is_whole = args.only.is_none() && args.into.is_none();
    if is_whole && kv_transfer::advance_time(store, header.at, args.force).await? {
        return Ok(());
    }
    // Clients of a standby and of etcd rely on versions that never go backwards, so they are worth a wait.
    let etcd = kv_types::revision::KEYSPACE;
    let has_etcd = match (&args.only, &args.into) {
        (_, Some(name)) | (Some(name), None) => name == etcd,
        (None, None) => header.keyspaces.iter().any(|space| space.name == etcd),
    };
    if args.promote || has_etcd { await_time(store, header.at).await } else { Ok(()) }
}

/// Waits until new versions are above one of the source.
async fn await_time(store: &Client, source: Timestamp) -> Result<(), Error<ClientError>> {
    loop {
        let now: Timestamp = catalog::timestamp(store).await?;
        if now > source {
            return Ok(());
        } else if source.millis() - now.millis() > CLOCK_WAIT_MS_MAX {
            let what: String = format!(
                "this cluster's time is {}, behind the source's {}, so versions and fencing tokens would go \
                 backwards; check the clocks with 'kv cluster time'",
                at::shown(now),
                at::shown(source)
            );
            return Err(Error::Refused(what, None));
        }
        thread::sleep(POLL_INTERVAL);
    }
}
