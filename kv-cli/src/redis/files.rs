//! `kv import` and `kv export` of RDB files.

use std::fs::File;
use std::io::{BufReader, BufWriter, Seek as _, Write};
use std::time::SystemTime;

use kv_client::access::Right;
use kv_client::{Bytes, Key};
use kv_gate::{DATABASE_COUNT, Library, SYSTEM};
use kv_transfer::rdb::{self, Dump, Event, Stop, Version, Writer};
use kv_transfer::record::{Item, Record};
use kv_types::id::{KeyspaceId, Timestamp};
use serde_json::json;

use super::aof;
use super::survey::{Status, Survey, clause};
use super::target::{self, Read, Target, shown};
use crate::args::{ExportArgs, ImportArgs, RdbVersion};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, warn};
use crate::preflight::Permissions;
use crate::session::Session;
use crate::transfer::{LeasedKeys, write_record};
use crate::{input, moment, progress};

/// Visits the events of a file from its beginning. `name` is for the message about a flaw.
pub(super) fn pass(
    mut file: &File,
    name: &str,
    visit: impl FnMut(Event) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let unreadable = |error| Failure::Usage(format!("{name}: {error}"));
    file.rewind().map_err(unreadable)?;
    let mut reader = BufReader::new(file);
    rdb::read_file(&mut reader, visit).map_err(|stop| match stop {
        Stop::Visitor(failure) => failure,
        Stop::Flaw(flaw) => {
            let next = "Save the file from Redis again, or use 'kv migrate'.";
            Failure::Mistyped { what: format!("{name}: {flaw}"), next: Some(next.into()) }
        }
    })?;
    let end: u64 = reader.stream_position().map_err(unreadable)?;
    if aof::has_data(reader).map_err(unreadable)? {
        return Err(aof::rejection(format!(
            "{name} continues after the RDB data ends at byte {end}, as an append-only file (AOF) does"
        )));
    }
    Ok(())
}

/// Checks that each key has a strict keyspace in which the user may write it.
fn check_target(
    file: &File,
    name: &str,
    target: &Target<'_>,
    permissions: &Permissions,
) -> Result<(), Failure> {
    let databases = target.databases();
    let check = |database: u64, bytes: Bytes| match databases.get(&database) {
        None => permissions.check_new_keyspace(),
        Some(keyspace) if keyspace.is_eventual() => Err(Failure::Usage(format!(
            "keyspace 'db{database}' is eventual, and Redis values need a strict one"
        ))),
        Some(&keyspace) => permissions.check_write(&Key { keyspace, bytes }),
    };
    // Usually every key is allowed, which saves a pass over the file.
    if (0..DATABASE_COUNT.cast_unsigned()).all(|database| check(database, Bytes::new()).is_ok()) {
        return Ok(());
    }
    pass(file, name, |event| match event {
        Event::Key { database, name, .. } if target::unfit_name(database, &name).is_none() => {
            check(database, name)
        }
        _ => Ok(()),
    })
}

/// Checks a file, and stores its keys and functions.
pub(crate) fn import(
    session: &Session,
    args: &ImportArgs,
    file: &File,
    is_online: bool,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    // The cluster's clock decides, so that a fast clock on this machine cannot drop live keys.
    let now: u64 = if is_online {
        let client = &session.client;
        crate::time::warn_of_lag(session)?;
        client.wait(kv_transfer::ImportOptions::now(client.store(), client.keyspace_id()))?.now_ms
    } else {
        moment::millis(SystemTime::now())
    };
    let (name, mut survey) = (input::name(&args.file), Survey::new(session, now));
    let is_named: bool = session.client.keyspace_id() != KeyspaceId::DEFAULT;
    pass(file, &name, |event| match event {
        Event::Key { database: 1.., .. } if is_named => Err(Failure::Usage(format!(
            "{name} contains several databases, which cannot be imported into a single --keyspace"
        ))),
        event => (survey.note(&event), Ok(())).1,
    })?;
    survey.check(args.skip_unfit)?;
    if aof::is_base(file) {
        let what =
            "is the base of an append-only file (AOF), and lacks any writes since the last rewrite";
        warn(session, &format!("{name} {what}. {}", aof::ADVICE));
    }
    if is_online {
        let (target, permissions) = (Target::open(session)?, Permissions::fetch(session)?);
        check_target(file, &name, &target, &permissions)?;
        if !survey.libraries.is_empty() {
            permissions.check_keyspace(Right::Write, SYSTEM)?;
        }
    }
    let (keys, mut status_of) = (survey.count(Status::Live), survey.replay());
    if args.dry_run {
        let (mut out, mut last) = (BufWriter::new(out), (Bytes::new(), None));
        pass(file, &name, |event| {
            match event {
                _ if status_of(&event) != Status::Live => {}
                Event::Key { name, expires, .. } => last = (name, expires.map(moment::of_millis)),
                Event::Item(item) => write_record(
                    &Record { key: last.0.clone(), item, expires: last.1 }.cells(),
                    &mut out,
                )?,
                Event::Unfit(_) | Event::Library(_) | Event::Selected(_) => {}
            }
            Ok(())
        })?;
        return Ok(out.flush().map(|()| ExitCode::Done)?);
    }
    let mut target: Target<'_> = Target::open(session)?;
    target.applies_default_ttl = !args.no_default_ttl;
    let bar = progress::bar(session.style.format, "keys read", Some(keys));
    let stored = pass(file, &name, |event| {
        if status_of(&event) != Status::Live {
            return Ok(());
        }
        bar.inc(matches!(event, Event::Key { .. }).into());
        target.take(event)
    });
    stored
        .and_then(|()| target.store())
        .and_then(|()| target.set_libraries(&survey.libraries, &[]))
        .map_err(|cause| {
            let done = format!("up to {} of {}", bar.position(), counted(keys, "key"));
            Failure::Partly {
                cause: cause.into(),
                done,
                next: "Fix the cause, then run the command again.",
            }
        })?;
    drop(bar);
    let functions: u64 =
        survey.libraries.iter().map(|library| library.functions.len() as u64).sum();
    let (expired, skipped) = (survey.count(Status::Expired), survey.unfit_count);
    let text = format!(
        "imported {} and {}{}{}",
        counted(keys, "key"),
        counted(functions, "function"),
        clause("skipped", expired, "expired key"),
        clause("skipped", skipped, "unfit value")
    );
    let json =
        json!({ "imported": keys, "functions": functions, "expired": expired, "skipped": skipped });
    session.style.print(&text, &json, out)
}

/// Writes all databases and functions as they were at a timestamp, and returns the number of keys.
pub(crate) fn export(
    session: &Session,
    args: &ExportArgs,
    at: Timestamp,
    out: impl Write,
    on_record: impl Fn(),
) -> Result<u64, Failure> {
    let version: Version = match args.server {
        RdbVersion::Redis5 => Version::Redis5,
        RdbVersion::Redis7 => Version::Redis7,
        RdbVersion::Redis74 => Version::Redis74,
        RdbVersion::Valkey9 => Version::Valkey9,
    };
    let too_old = |what: String, next: &str| Failure::Mistyped {
        what,
        next: Some(format!("Add --for {next}.")),
    };
    if args.scan.limit.is_some() {
        return Err(Failure::Usage("--limit is not supported for RDB files".into()));
    }
    let target: Target<'_> = Target::open(session)?;
    let (mut databases, mut libraries) = (target.databases(), Vec::<Bytes>::new());
    match session.client.keyspace_id() == KeyspaceId::DEFAULT {
        true => libraries.extend(target.system_hash(Library::SOURCES)?.into_values()),
        false => databases.retain(|number, _| *number == 0),
    }
    if version == Version::Redis5 && !libraries.is_empty() {
        return Err(too_old(
            "the cluster has functions, which the target server version does not support".into(),
            "redis-7",
        ));
    }
    let mut leased = LeasedKeys::fetch(session, at)?;
    let time = crate::transfer::source_time(session, at)?;
    let (mut writer, mut count) = (Writer::begin(out, version, &libraries)?, 0_u64);
    for (number, keyspace) in databases {
        writer.select(number as u8)?;
        let mut rest = Some(args.scan.range().within(keyspace));
        while let Some((_, mut rows)) = target::list(session, &mut rest, Some(at))? {
            rows.retain(|row| !leased.skip(&row.key, row.found.version));
            target::read_all(session, (at, rows), Vec::<Item>::push, |reads| {
                for Read { key, expires, mut value } in
                    reads.into_iter().filter(|read| !read.value.is_empty())
                {
                    let expires = expires.map(|end| time.wall_ms(end));
                    value.iter_mut().for_each(|item| time.convert_item(item));
                    let what = || {
                        format!(
                            "{} has fields with a TTL, which the target server version does not \
                             support",
                            shown(&(number, key.clone()))
                        )
                    };
                    let dump = Dump::of(&value, version)
                        .ok_or_else(|| too_old(what(), "redis-7.4 or --for valkey-9"))?;
                    writer.key(&key, expires, &dump)?;
                    value.iter().for_each(|_| on_record());
                    count += 1;
                }
                Ok(())
            })?;
        }
    }
    leased.report(session);
    Ok(writer.finish().map(|()| count)?)
}
