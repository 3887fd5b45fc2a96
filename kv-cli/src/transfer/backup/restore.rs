//! `kv restore`: checks the backup and the cluster, and only then writes.
//!
//! Keyspaces get their settings last. Earlier, a default TTL would end keys that have no expiry, and a
//! size limit would refuse keys that were there before it. Indexes are built last, too, which is quicker than
//! keeping them in step.

use std::collections::BTreeMap;
use std::io::Write;
use std::mem;
use std::path::Path;

use kv_client::access::AccessChange;
use kv_client::blocking::Client;
use kv_client::indexes::{Build, Definition, State};
use kv_client::{CallError, ClientError, Setting};
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{Catalog, DEFAULT_NAME, KeyspaceChange};
use kv_types::level::Level;
use serde_json::json;

use super::chain::{Chain, Shelf};
use super::file::{Flaw, Header, SchemaItem, Space};
use crate::args::RestoreArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::counted;
use crate::session::Session;
use crate::transfer::record::{Item, Record};
use crate::transfer::store::{ROUND_BYTES, ROUND_RECORDS, store};
use crate::{many, progress};

/// The keyspaces to restore, by their ids in the backup and with their new names.
type Plan = BTreeMap<KeyspaceId, Space>;

fn refuse<T>(what: String, next: &str) -> Result<T, Failure> {
    Err(Failure::Mistyped { what, next: Some(next.into()) })
}

/// Restores a backup, or the newest one in a directory.
pub(crate) fn restore(
    session: &Session,
    args: &RestoreArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let newest =
        || Shelf::of(&args.path)?.newest()?.ok_or_else(|| Flaw::of(&args.path, "it has no backup"));
    let path = if args.path.is_dir() { newest()? } else { args.path.clone() };
    let chain = Chain::open(&path)?;
    let (plan, time) = (plan(&chain.header, args)?, chain.header.time());
    let catalog = session.client.keyspaces()?.catalog;
    plan.values()
        .try_for_each(|space| check_target(&session.client, &catalog, space, args.resume))?;
    let indexes: Vec<(&str, Definition)> = missing_indexes(&session.client, &chain.header, &plan)?;
    let users = chain.header.schema.iter().find_map(|item| match item {
        SchemaItem::Access(access) if args.only.is_none() => {
            Some(AccessChange::Adopt(access.clone()))
        }
        SchemaItem::Access(_) | SchemaItem::Index { .. } => None,
    });
    if users.is_some() && session.client.levels()?.level < Level::ACCESS {
        return refuse(
            "the users of this backup need a cluster of level 2".into(),
            "Run 'kv cluster upgrade' first.",
        );
    }
    let (keys, records) = survey(session, chain, &plan)?;
    let bar = progress::bar(session.style.format, "records", Some(records));
    write(&session.client, &catalog, (&path, &plan), |count| bar.inc(count)).map_err(|cause| {
        Failure::Partly {
            cause: Box::new(cause),
            done: counted(bar.position(), "record"),
            next: "Keep clients away, and restore the same backup with --resume.",
        }
    })?;
    drop(bar);
    for (keyspace, definition) in &indexes {
        let create = |on_progress: &mut dyn FnMut(&Build)| {
            session.client.keyspace(keyspace)?.create_index(definition, on_progress)
        };
        crate::indexes::build(session, create).map_err(|cause| Failure::Partly {
            cause: Box::new(cause),
            done: counted(records, "record"),
            next: "All keys are there; restore the same backup with --resume for its indexes.",
        })?;
    }
    // Users come last, so that no program logs in to half of its data.
    users.map(|users| session.client.change_access(users)).transpose().map_err(|cause| {
        Failure::Partly {
            cause: Box::new(cause.into()),
            done: counted(records, "record"),
            next: "All keys are there; restore the same backup with --resume for its users.",
        }
    })?;
    let names: Vec<&str> = plan.values().map(|space| space.name.as_str()).collect();
    let text = format!("restored {} as of {time} into {}", counted(keys, "key"), names.join(", "));
    session.style.print(&text, &json!({ "keys": keys, "time": time, "keyspaces": names }), out)
}

fn plan(header: &Header, RestoreArgs { only, into, .. }: &RestoreArgs) -> Result<Plan, Failure> {
    let chosen =
        header.keyspaces.iter().filter(|it| only.as_ref().is_none_or(|name| it.name == *name));
    let renamed =
        |it: &Space| Space { name: into.as_ref().unwrap_or(&it.name).clone(), ..it.clone() };
    let plan: Plan = chosen.map(|space| (space.id, renamed(space))).collect();
    if plan.is_empty() || (plan.len() > 1 && into.is_some()) {
        let names: Vec<&str> = header.keyspaces.iter().map(|space| space.name.as_str()).collect();
        let what = format!("the backup has the keyspaces {}", names.join(", ").escape_debug());
        return refuse(what, "Name one of them with --only.");
    }
    Ok(plan)
}

/// The indexes that the restore must make, each with the name of its keyspace.
fn missing_indexes<'a>(
    client: &Client,
    header: &Header,
    plan: &'a Plan,
) -> Result<Vec<(&'a str, Definition)>, Failure> {
    let mut missing: Vec<(&str, Definition)> = Vec::new();
    for item in &header.schema {
        let SchemaItem::Index { name, shape, is_unique } = item else { continue };
        let Some(space) = plan.get(&shape.prefix.keyspace) else { continue };
        let mut definition = Definition::hashes(name, shape.prefix.bytes.clone());
        (definition.source, definition.columns, definition.is_unique) =
            (shape.source, shape.columns.clone(), *is_unique);
        match client.keyspace(&space.name).and_then(|client| client.index(name)) {
            Ok(index) if index.definition != definition => {
                return refuse(
                    format!("keyspace '{}' has another index '{name}' than the backup", space.name),
                    "Drop it first.",
                );
            }
            Ok(index) if matches!(index.state, State::Ready | State::Rebuilding) => {}
            Err(error) if error.kind().is_none() => return Err(error.into()),
            Ok(_) | Err(_) => missing.push((&space.name, definition)),
        }
    }
    if !missing.is_empty() && client.levels()?.level < Level::INDEXES {
        return refuse(
            "the indexes of this backup need a cluster of level 2".into(),
            "Run 'kv cluster upgrade' first.",
        );
    }
    Ok(missing)
}

fn check_target(
    client: &Client,
    catalog: &Catalog,
    space: &Space,
    resumes: bool,
) -> Result<(), Failure> {
    let Space { name, settings, .. } = space;
    let other = "Restore into a new cluster, or with --into into a new keyspace.";
    if name == DEFAULT_NAME && settings.contains(&Setting::Siblings) {
        return refuse("the default keyspace keeps no siblings".into(), other);
    } else if name != DEFAULT_NAME {
        let Ok(found) = catalog.named(name) else {
            let made = KeyspaceChange::Create(name.clone(), settings.clone()).check();
            return made.map_err(|error| Failure::Usage(error.to_string()));
        };
        if found.id.is_eventual() == kind(settings).is_empty()
            || found.has_siblings() != settings.contains(&Setting::Siblings)
        {
            return refuse(
                format!("keyspace '{name}' is of another kind than that of the backup"),
                other,
            );
        }
        let ttl = found.setting(Setting::DefaultTtlMs);
        if ttl.is_some() && !settings.contains(&Setting::DefaultTtlMs(ttl)) {
            return refuse(
                format!("keyspace '{name}' has a default TTL that the backup has not"),
                other,
            );
        }
    }
    let keys = client.keyspace(name)?.begin_read_only()?.keys(..);
    if !resumes && many::walk(keys, Some(1), |_| Ok(()))? > 0 {
        let next = format!("{other} After an interrupted restore, add --resume.");
        return refuse(format!("keyspace '{name}' is not empty"), &next);
    }
    Ok(())
}

/// Reads the whole backup, and checks that the cluster can hold it. Returns the keys and the records.
fn survey(session: &Session, mut chain: Chain, plan: &Plan) -> Result<(u64, u64), Failure> {
    let bar = progress::bar(session.style.format, "records checked", None);
    let mut needs_level = plan.values().any(|space| space.name != DEFAULT_NAME);
    let (mut keys, mut last) = (0_u64, None);
    chain.visit(|key, record| {
        if plan.contains_key(&key.keyspace) {
            needs_level |= !matches!(record, Record { item: Item::String(_), expires: None, .. });
            keys += u64::from(last.replace(key.clone()).as_ref() != Some(key));
            bar.inc(1);
        }
        Ok::<(), Flaw>(())
    })?;
    if needs_level && session.client.levels()?.level < Level::VALUES {
        let what = "the keyspaces, types or expiries of this restore need a cluster of level 1";
        return refuse(what.into(), "Run 'kv cluster upgrade' first.");
    }
    Ok((keys, bar.position()))
}

fn write(
    client: &Client,
    catalog: &Catalog,
    (path, plan): (&Path, &Plan),
    on_stored: impl Fn(u64),
) -> Result<(), Failure> {
    let named = || plan.values().filter(|space| space.name != DEFAULT_NAME);
    for Space { name, settings, .. } in named() {
        let is_followed = match catalog.named(name) {
            Ok(_) => client.alter_keyspace(name, &lifted(settings))?,
            Err(_) => client.create_keyspace(name, &kind(settings))?,
        };
        if !is_followed {
            let call = CallError::Unavailable { last: None };
            return Err(ClientError::Call { call, connections: Vec::new() }.into());
        }
    }
    let (mut round, mut bytes, mut keyspace): (Vec<Record>, usize, KeyspaceId) = Default::default();
    let flush = |keyspace: KeyspaceId, round: Vec<Record>| -> Result<(), Failure> {
        if let (Some(space), count @ 1..) = (plan.get(&keyspace), round.len() as u64) {
            store(&client.keyspace(&space.name)?, round)?;
            on_stored(count);
        }
        Ok(())
    };
    Chain::open(path)?.visit(|key, record| {
        if key.keyspace != keyspace || round.len() >= ROUND_RECORDS || bytes >= ROUND_BYTES {
            flush(keyspace, mem::take(&mut round))?;
            (bytes, keyspace) = (0, key.keyspace);
        }
        bytes += record.size();
        round.push(record);
        Ok::<(), Failure>(())
    })?;
    flush(keyspace, round)?;
    for space in named().filter(|space| !space.settings.is_empty()) {
        client.alter_keyspace(&space.name, &space.settings)?;
    }
    Ok(())
}

/// The absence of those settings that would be in the way.
fn lifted(settings: &[Setting]) -> Vec<Setting> {
    let lift = |setting: &Setting| match setting {
        Setting::DefaultTtlMs(_) => Some(Setting::DefaultTtlMs(None)),
        Setting::BytesMax(_) => Some(Setting::BytesMax(None)),
        _ => None,
    };
    settings.iter().filter_map(lift).collect()
}

/// The settings that only a new keyspace can get.
fn kind(settings: &[Setting]) -> Vec<Setting> {
    settings
        .iter()
        .copied()
        .filter(|it| matches!(it, Setting::Replicas(_) | Setting::Siblings))
        .collect()
}
