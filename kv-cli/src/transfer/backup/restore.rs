//! `kv restore`.

use std::io::Write;
use std::path::PathBuf;

use kv_client::indexes::Build;
use kv_client::{ClientError, Timestamp};
use kv_transfer::{
    Chain, ChangeFile, Error, Files, Flaw, Header, PermissionChanges, Plan, Restore, RestorePoint,
};
use kv_types::access::Right;
use kv_types::keyspace::{DEFAULT_NAME, SYSTEM_NAMES};
use serde_json::json;

use super::disk::{is_directory, source};
use super::replay;
use crate::args::RestoreArgs;
use crate::at::At;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, warn};
use crate::preflight::Permissions;
use crate::progress;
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
    let Some(mut path): Option<PathBuf> = args.path.clone() else {
        return replay::promote_without_backups(session, args, out);
    };
    let files: &dyn Files = &*source(&path)?;
    let alone = |Flaw(what): Flaw| {
        let next: &str = "If the backups are lost too, leave out their location to promote the standby as it is.";
        Failure::Mistyped { what, next: Some(next.into()) }
    };
    if is_directory(&path) {
        let until: Timestamp = match args.at {
            None => Timestamp::MAX,
            Some(At::Version(version)) => version,
            Some(time) => {
                let newest = RestorePoint::find(files, &path, Timestamp::MAX).ok();
                let newest: Timestamp = newest.map(|it| it.header.at).unwrap_or_default();
                ChangeFile::cluster_time(files, &path, time.in_backup(session, newest)?)?
            }
        };
        let found = RestorePoint::find(files, &path, until);
        let mut point = if args.source_lost { found.map_err(alone)? } else { found? };
        point.source_lag_ms = args.source_lag.unwrap_or(0);
        // An interrupted restore must be resumed in the same way, even if its latest point is now a full backup.
        if args.follow
            || args.promote
            || !point.changes.is_empty()
            || replay::is_continuous(files, &path)?
        {
            return replay::run(session, args, files, point, out);
        }
        path = point.base;
    } else if args.source_lost && !path.exists() && !kv_bucket::is_url(&path) {
        return Err(alone(Flaw::of(&path, "it does not exist")));
    } else if args.at.is_some() || args.follow || args.promote {
        return Err(Failure::Usage(format!(
            "{} is not a backup directory, which --at, --follow and --promote need",
            crate::notation::path(&path)
        )));
    }
    let (client, cluster) = (&session.client, session.cluster());
    let chain = Chain::open(files, &path)?;
    let ((plan, differences), time) = (plan(session, args, &chain.header)?, chain.header.time());
    let header: Header = chain.header.clone();
    let bar = progress::bar(session.style.format, "records checked", None);
    let mut restore =
        client.wait(Restore::check(&cluster, (chain, &plan), args.resume, || bar.inc(1)))?;
    let (keys, records) = (restore.key_count - restore.expired_count, bar.position());
    drop(bar);
    // Write access is enough to restore the keys of the default keyspace, but not to define its tables.
    if plan.spaces.values().all(|space| space.name == DEFAULT_NAME)
        && restore.table_count() > 0
        && Permissions::fetch(session)?.check_keyspace(Right::Admin, DEFAULT_NAME).is_err()
    {
        warn(
            session,
            "SQL tables are not restored, because that needs admin access to the keyspace",
        );
        restore.skip_tables();
    }
    if args.resume && !args.overwrite {
        session.remark("comparing the existing keys with the backup");
        client.wait(kv_transfer::check_resumable(&cluster, Chain::open(files, &path)?, &plan))?;
    }
    client.wait(replay::pass_source_time(session, args, &header))?;
    client.wait(restore.seal(args.resume))?;
    let bar = progress::bar(session.style.format, "records", Some(records));
    client.wait(restore.write(files, &path, |count| bar.inc(count))).map_err(|cause| {
        Failure::Partly {
            cause: Box::new(cause.into()),
            done: counted(bar.position(), "record"),
            next: "Keep clients disconnected, and restore the same backup with --resume, or cancel with --abandon.",
        }
    })?;
    drop(bar);
    add_indexes_and_users(session, &restore, &plan, &counted(records, "record"))?;
    client.wait(restore.finish()).map_err(|cause| {
        Failure::from(cause)
            .after("the whole restore", "To let clients write, run 'kv restore --abandon'.")
    })?;
    if restore.expired_count > 0 {
        let may_have_lagged = header.source_time().lag_ms == 0 && args.source_lag.is_none();
        let hint = ". If 0.4.0 or earlier took this backup after an outage, restore it again with --resume and \
                    --source-lag";
        let keys = counted(restore.expired_count, "key");
        warn(
            session,
            &format!(
                "skipped {keys} whose TTL has run out{}",
                if may_have_lagged { hint } else { "" }
            ),
        );
    }
    report(session, (&plan, differences), &time, (Some(keys), restore.table_count()), out)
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

/// The parts to restore, and how the permissions will differ from those in the backup. *Nothing is changed.*
pub(super) fn plan(
    session: &Session,
    args: &RestoreArgs,
    header: &Header,
) -> Result<(Plan, Vec<String>), Failure> {
    let mut plan = Plan::of::<ClientError>(header, args.only.as_deref(), args.into.as_deref())?;
    plan.source_lag_ms = args.source_lag.unwrap_or(0);
    check_permissions(session, &plan)?;
    await_first_upgrade(session);
    if plan.spaces.values().any(|space| space.name == kv_types::revision::KEYSPACE) {
        // The restore records a compaction.
        Permissions::fetch(session)?.check_keyspace(Right::Admin, kv_types::lease::KEYSPACE)?;
    }
    let differences: Vec<String> =
        session.client.wait(compare_permissions(session, args, header, &plan))?;
    Ok((plan, differences))
}

/// How the permissions here differ from those in the backup. Wider ones are an error unless the user accepts them.
pub(super) async fn compare_permissions(
    session: &Session,
    args: &RestoreArgs,
    header: &Header,
    plan: &Plan,
) -> Result<Vec<String>, Error<ClientError>> {
    let PermissionChanges { wider, other, .. } =
        PermissionChanges::of(&session.cluster().store, header, plan).await?;
    if !wider.is_empty() && !args.allow_wider_access {
        let what: String = format!("the restore would widen access: {}", wider.join("; "));
        let next: &str =
            "Revoke these permissions first, or accept them with --allow-wider-access.";
        return Err(Error::Refused(crate::notation::escaped(&what).to_string(), Some(next.into())));
    }
    Ok([wider, other].concat())
}

pub(super) fn add_indexes_and_users(
    session: &Session,
    restore: &Restore<'_, kv_client::Client>,
    plan: &Plan,
    done: &str,
) -> Result<(), Failure> {
    let (client, cluster) = (&session.client, session.cluster());
    for index in &restore.indexes {
        let create = |on_progress: &mut dyn FnMut(&Build)| {
            client.wait(index.create(&cluster.store, on_progress))
        };
        let warning: Option<String> =
            crate::indexes::build(session, create).map_err(|cause| Failure::Partly {
                cause: Box::new(cause),
                done: done.into(),
                next: "All keys were restored. To finish the indexes, restore the same backup with \
                   --resume.",
            })?;
        warning.inspect(|warning| warn(session, warning));
    }
    // Users come last, so that no program logs in to half of its data.
    plan.users.clone().map(|users| client.change_access(users)).transpose().map_err(|cause| {
        Failure::Partly {
            cause: Box::new(cause.into()),
            done: done.into(),
            next: "All keys were restored. To finish the users, restore the same backup with --resume.",
        }
    })?;
    Ok(())
}

pub(super) fn report(
    session: &Session,
    (plan, differences): (&Plan, Vec<String>),
    time: &str,
    (keys, table_count): (Option<u64>, u64),
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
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

/// A cluster reaches its format version a moment after it has formed, and a restore often starts just then.
fn await_first_upgrade(session: &Session) {
    for attempt in 0..100 {
        match session.client.levels() {
            Ok(levels) if levels.is_rising || (levels.level.0 == 0 && attempt < 30) => {
                std::thread::sleep(std::time::Duration::from_millis(100))
            }
            _ => return,
        }
    }
}

/// Checks that the user may write each keyspace, and create it or change its settings.
fn check_permissions(session: &Session, plan: &Plan) -> Result<(), Failure> {
    let permissions = Permissions::fetch(session)?;
    // A grant cannot name a keyspace that does not exist, so only an administrator passes for a new one.
    plan.spaces.values().try_for_each(|space| {
        let right: Right = if space.name == DEFAULT_NAME { Right::Write } else { Right::Admin };
        permissions.check_keyspace(right, &space.name)
    })
}
