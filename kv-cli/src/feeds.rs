//! The commands `feed` and `watch`.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;

use kv_client::Bytes;
use kv_client::feeds::{Change, Cursor, Event, Feed, Start, Subject, Watch};
use kv_client::{ClientError, Timestamp};
use kv_types::values::Kind;
use serde_json::{Value as Json, json};

use crate::args::{FeedCommand, WatchArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::job::{self, Job, Watchdog};
use crate::session::Session;
use crate::values::shown_ms;
use crate::{notation, output};

/// The pause after an error that may pass.
const PAUSE: Duration = Duration::from_millis(200);

/// Carries out a command about the feed.
pub(crate) fn feed(
    session: &Session,
    command: FeedCommand,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (client, is_change) = (session.client.store(), !matches!(command, FeedCommand::Status));
    let feed: Option<Feed> = match command {
        FeedCommand::Status => session.client.wait(client.feed())?,
        FeedCommand::Off => None,
        FeedCommand::On { retention, keys_only, values } => {
            let mut feed: Feed = session.client.wait(client.feed())?.unwrap_or_default();
            feed.retention_ms = retention.unwrap_or(feed.retention_ms);
            feed.has_values = values || (feed.has_values && !keys_only);
            Some(feed)
        }
    };
    if is_change && !session.client.wait(client.set_feed(feed))? {
        session.remark(
            "kv: some shards have no leader; they will apply the change once they elect one",
        );
    }
    if is_change && feed.is_none() && has_continuous_backup(session) {
        output::warn(
            session,
            "continuous backup needs a feed, so it will keep recording the names of changed keys",
        );
    }
    let text: String = feed.map_or_else(
        || "off".into(),
        |it| {
            format!(
                "on, {}, for {}",
                if it.has_values { "with values" } else { "keys only" },
                shown_ms(it.retention_ms)
            )
        },
    );
    let (retention_ms, values) = (feed.map(|it| it.retention_ms), feed.map(|it| it.has_values));
    session.style.print(
        &text,
        &json!({ "on": feed.is_some(), "retention_ms": retention_ms, "values": values }),
        out,
    )?;
    Ok(ExitCode::of(is_change || feed.is_some()))
}

/// Follows keys until the count is reached, or for ever.
pub(crate) fn watch(
    session: &Session,
    args: &WatchArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let mut has_run: bool = false;
    follow(session, args, &mut has_run, out).map_err(|cause| match has_run {
        true => cause.after(
            "running the command for some changes",
            "Fix the cause, then resume with --cursor-file or --after.",
        ),
        false => cause,
    })
}

/// Sets `has_run` once the user's command has run, which may have changed anything.
fn follow(
    session: &Session,
    args: &WatchArgs,
    has_run: &mut bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let bytes = |word: &Option<OsString>| word.clone().unwrap_or_default().into_vec();
    let subject = if args.key.is_some() {
        Subject::key(bytes(&args.key))
    } else {
        Subject::prefix(bytes(&args.prefix))
    };
    let stored: Option<Cursor> = args.cursor_file.as_deref().map_or(Ok(None), read_cursor)?;
    let usual: Start =
        if args.snapshot { Start::Snapshot } else { args.after.map_or(Start::Now, Start::After) };
    let start: Start = stored.or(args.cursor).map_or(usual, Start::Resume);
    let mut watch: Watch = session.client.wait(session.client.store().watch(subject, start))?;
    let (mut out, mut left) = (BufWriter::new(out), args.count.unwrap_or(u64::MAX));
    let mut watchdog: Option<Watchdog> = (!args.command.is_empty())
        .then(Watchdog::start)
        .transpose()
        .map_err(|error| Failure::Usage(format!("cannot supervise the command: {error}")))?;
    // Only the end of the snapshot has a cursor.
    let mut has_cursor: bool = start != Start::Snapshot;
    while left > 0 || !has_cursor {
        let (changes, cursor): (Vec<(Timestamp, Change)>, Option<Cursor>) =
            match next(session, &mut watch)? {
                Event::Snapshot(keys) => (keys, None),
                Event::Progress(cursor) => (Vec::new(), Some(watch.scoped(cursor))),
                Event::Commit(commit, cursor) => {
                    left -= 1;
                    (
                        commit.changes.into_iter().map(|change| (commit.version, change)).collect(),
                        Some(watch.scoped(cursor)),
                    )
                }
            };
        has_cursor = cursor.is_some();
        if let Some(watchdog) = &mut watchdog {
            *has_run |= !changes.is_empty();
            changes.iter().try_for_each(|(version, change)| {
                run(session, &args.command, watchdog, *version, change)
            })?;
        } else if !changes.is_empty() || (args.progress && cursor.is_some()) {
            print(session, &changes, cursor, &mut out)?;
        }
        // The cursor follows the output, so a kill between the two repeats changes, and loses none.
        if !watch.has_ready() || left == 0 || !args.command.is_empty() {
            out.flush()?;
            args.cursor_file
                .iter()
                .zip(cursor)
                .try_for_each(|(path, cursor)| write_cursor(path, cursor))?;
        }
    }
    Ok(ExitCode::Done)
}

/// The next event, behind any outage.
fn next(session: &Session, watch: &mut Watch) -> Result<Event, ClientError> {
    let mut has_told: bool = false;
    loop {
        match session.client.wait(watch.next()) {
            Err(error) if error.is_retryable() => {
                if !std::mem::replace(&mut has_told, true) {
                    session.remark(&format!(
                        "kv: {error}; the watch will keep retrying and will not miss any changes"
                    ));
                }
                thread::sleep(PAUSE);
            }
            event => return event,
        }
    }
}

fn print(
    session: &Session,
    changes: &[(Timestamp, Change)],
    cursor: Option<Cursor>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    if session.style.format == Format::Json {
        let shown: Vec<_> =
            changes.iter().map(|(version, change)| change.shown(*version, output::bytes)).collect();
        let line: Json = match cursor {
            Some(cursor) => {
                let version: String = cursor.version.to_string();
                json!({ "version": version, "cursor": cursor.to_string(), "changes": shown })
            }
            None => json!({ "snapshot": true, "changes": shown }),
        };
        return session.style.print("", &line, out).map(drop);
    }
    // A key or value with a line break must not look like a further change.
    for (version, change) in changes {
        write!(out, "{version}\t{}\t{}", change.effect(), notation::shown(&change.key))?;
        let names: Vec<&str> = change.operations.iter().map(|operation| operation.name()).collect();
        match (&change.value, change.kind) {
            (Some(value), _) => writeln!(out, "\t{}", notation::shown(value))?,
            (None, Some(kind)) if names.is_empty() => writeln!(out, "\t({kind})")?,
            (None, Some(kind)) => writeln!(out, "\t({kind}: {})", names.join(" "))?,
            (None, None) => writeln!(out)?,
        }
    }
    cursor
        .iter()
        .filter(|_| changes.is_empty())
        .try_for_each(|cursor| writeln!(out, "{}\tprogress", cursor.version))?;
    Ok(())
}

/// The string that a change has left, for a feed without values. If that version is too old, it is the present one.
fn fetch_value(
    session: &Session,
    key: &Bytes,
    version: Timestamp,
) -> Result<Option<Bytes>, Failure> {
    let then = session.client.begin_read_only_at(version).get(key.clone());
    let found = match then.or_else(|_| session.client.get(key.clone())) {
        Err(error) if error.kind() == Some(kv_types::values::ErrorKind::WrongType) => None,
        found => found?,
    };
    Ok(found.map(|kv_client::Found { value: kv_client::Value::String(value), .. }| value))
}

/// Runs the user's command for a change. Key and value never pass through a shell.
fn run(
    session: &Session,
    command: &[OsString],
    watchdog: &mut Watchdog,
    version: Timestamp,
    change: &Change,
) -> Result<(), Failure> {
    let stop = |why: String| Failure::Partly {
        cause: Failure::Usage(format!("the command for {} {why}", notation::shown(&change.key)))
            .into(),
        done: format!("the commits before version {version}"),
        next: "Fix the command, then resume with --cursor-file or --after.",
    };
    let mut value: Option<Bytes> = change.value.clone();
    if value.is_none() && change.kind == Some(Kind::String) {
        value = fetch_value(session, &change.key, version)?;
        // Empty input would look like an empty value, and the deletion is still to come.
        if value.is_none() {
            return Ok(());
        }
    }
    let mut execute = || -> io::Result<ExitStatus> {
        let mut launcher: Command = job::launcher(session, command)?;
        launcher
            .stdin(Stdio::piped())
            .env("KV_CHANGE", change.effect())
            .env("KV_TYPE", change.kind.map(|kind| kind.to_string()).unwrap_or_default())
            .env("KV_VERSION", version.to_string());
        // An environment variable cannot contain a zero byte.
        match change.key.contains(&0) {
            true => launcher.env("KV_KEY", &*notation::shown(&change.key)),
            false => launcher.env("KV_KEY", OsStr::from_bytes(&change.key)),
        };
        let mut job = Job::start(&mut launcher, watchdog, None)?;
        if let (Some(mut input), Some(value)) = (job.stdin.take(), value.clone()) {
            // The command need not read its input, and may first wait for the terminal.
            thread::Builder::new().spawn(move || input.write_all(&value))?;
        }
        job.wait().inspect(|_| watchdog.disarm())
    };
    match execute().map_err(|error| stop(format!("cannot be started: {error}")))? {
        status if status.success() => Ok(()),
        status => Err(stop(format!("failed with {status}"))),
    }
}

fn read_cursor(path: &Path) -> Result<Option<Cursor>, Failure> {
    let wrong = |why: String| Failure::Usage(format!("{}: {why}", path.display()));
    match fs::read_to_string(path) {
        Ok(text) => text.parse().map(Some).map_err(|error| wrong(format!("{error}"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(wrong(error.to_string())),
    }
}

/// Replaces the file atomically and durably, so that a crash or power loss leaves the old cursor or the new one.
fn write_cursor(path: &Path, cursor: Cursor) -> Result<(), Failure> {
    let write = || -> io::Result<()> {
        // A durable cursor must not be ahead of output that was redirected to a file.
        let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        if output.metadata()?.is_file() {
            output.sync_data()?;
        }
        // A symbolic link may lead to a persistent volume, so replace its target.
        let path: &Path = &fs::canonicalize(path).unwrap_or_else(|_| path.into());
        let mut next: OsString = path.into();
        next.push(".next");
        let mut file = File::create(&next)?;
        file.write_all(format!("{cursor}\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(&next, path)?;
        File::open(path.with_file_name("."))?.sync_all()
    };
    write().map_err(|error| {
        Failure::Usage(format!("cannot save the cursor to {}: {error}", path.display()))
    })
}

/// Nodes report only the time between restore points, which continuous backup keeps below ten seconds.
fn has_continuous_backup(session: &Session) -> bool {
    let client = session.client.with_deadline(crate::nodes::NODE_DEADLINE);
    let nodes = crate::status::is_admin(&client)
        .then(|| client.overview().ok())
        .flatten()
        .into_iter()
        .flat_map(|it| it.nodes);
    nodes.filter_map(|node| node.host?.backups).any(|backups| backups.interval_ms < 10_000)
}
