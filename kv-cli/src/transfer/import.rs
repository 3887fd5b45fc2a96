//! `kv import`: the passes over a file.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, BufWriter, Read, Seek as _, Write};
use std::iter;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::time::SystemTime;

use kv_client::indexes::{Definition, Source as IndexSource};
use kv_client::{Key, Setting};
use kv_transfer::record::{Item, Record};
use kv_transfer::{Existing, ImportOptions, Kinds, moment, rdb};
use kv_types::revision;
use kv_types::values::Kind;
use serde_json::json;

use super::bookmark::Bookmark;
use super::duplicates::UniqueValues;
use super::jsonl;
use super::reader::Records;
use super::table::{Row, RowKeys, TableImport};
use crate::args::{FileFormat, ImportArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::counted;
use crate::preflight::Permissions;
use crate::session::Session;
use crate::{input, probe, progress, temporary};

/// The most expired records that are remembered, in about 64 MiB.
const EXPIRED_RECORDS_MAX: usize = 2_000_000;

/// A file that can be read several times.
struct Source<'a> {
    file: File,
    /// True for the copy of a pipe.
    is_copy: bool,
    args: &'a ImportArgs,
    table: Option<TableImport>,
    is_under_unique_index: bool,
    /// True for a keyspace of the etcd API that may count its writes. The revisions of another cluster would make its
    /// own jump.
    renews_etcd_keys: bool,
    options: ImportOptions,
}

/// The findings of the first pass.
#[derive(Default)]
struct Survey {
    count: u64,
    /// Those of them that have expired, and are skipped.
    expired_count: u64,
    is_typed: bool,
    kinds: Kinds,
    hasher: DefaultHasher,
}

pub(super) fn mistake(args: &ImportArgs, what: impl Display) -> Failure {
    let what = format!("{}: {what}", input::name(&args.file));
    Failure::Mistyped { what, next: Some("See 'kv help import'.".into()) }
}

impl<'a> Source<'a> {
    fn open(args: &'a ImportArgs) -> io::Result<Self> {
        let new = |file, is_copy| Self {
            file,
            is_copy,
            args,
            table: None,
            is_under_unique_index: false,
            renews_etcd_keys: false,
            options: ImportOptions::default(),
        };
        let pipe: Box<dyn Read> = match args.file.as_os_str() == "-" {
            true => Box::new(io::stdin()),
            false => match File::open(&args.file)? {
                file if file.metadata()?.is_file() => {
                    return Ok(new(file, false));
                }
                file => Box::new(file),
            },
        };
        Ok(new(temporary::copy_of(pipe)?, true))
    }

    fn rewound(&self) -> Result<&File, Failure> {
        (&self.file).rewind().map(|()| &self.file).map_err(|error| mistake(self.args, error))
    }

    fn records(&self) -> Result<Records<'a, &File>, Failure> {
        Records::new(self.rewound()?, self.args).map_err(|it| mistake(self.args, it))
    }

    /// The records of each row, with its line number. Only a row of a table over hashes has more than one.
    fn rows(&self) -> Result<impl Iterator<Item = Result<Row, Failure>>, Failure> {
        let mut next: Box<dyn FnMut() -> Result<Option<Row>, String> + '_> = match &self.table {
            Some(table) => Box::new(table.reader(self.rewound()?)),
            None => {
                let mut records = self.records()?;
                Box::new(move || {
                    let Some(mut record) = records.next()? else { return Ok(None) };
                    if let Item::String(stored) = &mut record.item
                        && self.renews_etcd_keys
                    {
                        *stored = revision::as_new_key(std::mem::take(stored));
                    }
                    Ok(Some((records.line(), vec![record])))
                })
            }
        };
        Ok(iter::from_fn(move || next().map_err(|error| mistake(self.args, error)).transpose()))
    }

    /// What the import counts.
    fn unit(&self) -> &'static str {
        if self.table.is_some() { "row" } else { "record" }
    }

    /// Visits all records that have not expired.
    fn pass(&self, mut visit: impl FnMut(Record) -> Result<(), Failure>) -> Result<(), Failure> {
        self.rows()?.try_for_each(|row| {
            row?.1.into_iter().filter(|it| self.is_live(it)).try_for_each(&mut visit)
        })
    }

    fn is_live(&self, record: &Record) -> bool {
        !record.has_expired(self.options.now_ms)
    }

    fn survey(&self, session: &Session, is_online: bool) -> Result<Survey, Failure> {
        let title_count: usize = match &self.table {
            Some(table) => table.title_count(),
            None => self.records()?.title_count(),
        };
        if title_count > 0 {
            let text = format!("skipped {} above the header", counted(title_count as u64, "line"));
            match session.style.format {
                crate::format::Format::Text => session.remark(&text),
                crate::format::Format::Json => crate::output::warn(session, &text),
            }
        }
        let (mut survey, mut keys) = (Survey::default(), RowKeys::default());
        let bar = progress::bar(session.style.format, "records checked", None);
        for row in self.rows()? {
            let (line, records) = row?;
            let Some(first) = records.first() else { continue };
            if self.table.is_some() {
                keys.add(first, line)?;
            } else if !self.is_live(first) {
                survey.expired_count += 1;
            } else {
                survey.is_typed |= !first.is_plain();
                survey.kinds.note(first);
            }
            records.iter().for_each(|record| record.cells().hash(&mut survey.hasher));
            survey.count += 1;
            bar.inc(1);
        }
        drop(bar);
        let Some(table) = &self.table else {
            if survey.expired_count > 0 {
                self.check_not_superseded()?;
            }
            return Ok(survey);
        };
        match keys.conflict(table, is_online.then_some(session))? {
            Some(what) => Err(mistake(self.args, what)),
            None => Ok(survey),
        }
    }

    /// Rejects a file in which an expired record replaces a live record. Skipping it would bring the old value back,
    /// and writing it would delete a key that the cluster may have had before.
    fn check_not_superseded(&self) -> Result<(), Failure> {
        // A record replaces another one with the same key and element. Other cells do not matter.
        let identities = |record: &Record| {
            let [key, value, _, field, ..] = record.cells();
            let element = if record.item.kind() == Kind::Set { value } else { field };
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            // A string has no element, and replaces the whole key.
            [element, None].map(|element| hasher.hash_one((&key, element)))
        };
        let identity = |record: &Record| identities(record)[0];
        // The line of each last record that has expired.
        let mut expired: BTreeMap<u64, u64> = BTreeMap::new();
        for row in self.rows()? {
            let (line, records) = row?;
            for record in &records {
                if self.is_live(record) {
                    expired.remove(&identity(record));
                } else if expired.len() < EXPIRED_RECORDS_MAX {
                    expired.insert(identity(record), line);
                }
            }
        }
        for row in self.rows()? {
            let (line, records) = row?;
            let live = records.iter().filter(|record| self.is_live(record));
            let mut replacements = live.flat_map(identities).filter_map(|it| expired.get(&it));
            if let Some(later) = replacements.find(|later| line < **later) {
                let what = format!(
                    "line {later} replaces line {line}, but has expired; remove one of them"
                );
                return Err(mistake(self.args, what));
            }
        }
        Ok(())
    }

    /// Rejects a file whose own lines violate a unique index, and returns whether one covers any of its keys.
    fn check_unique(&self, unique: &[Definition]) -> Result<bool, Failure> {
        if unique.is_empty() {
            return Ok(false);
        }
        let mut checks: Vec<UniqueValues> = unique.iter().map(UniqueValues::new).collect();
        let mut is_covered = false;
        for row in self.rows()? {
            let (line, mut records) = row?;
            records.retain(|record| self.is_live(record));
            for (index, check) in unique.iter().zip(&mut checks) {
                for record in records.iter().filter(|record| record.key.starts_with(&index.prefix))
                {
                    is_covered = true;
                    check.add(record.clone(), line).map_err(temporary::failure)?;
                }
            }
        }
        for (Definition { name, .. }, check) in unique.iter().zip(checks) {
            if let Some([first, second]) = check.finish().map_err(temporary::failure)? {
                let what = format!(
                    "lines {first} and {second} have the same value in the unique index '{name}'"
                );
                return Err(mistake(self.args, what));
            }
        }
        Ok(is_covered)
    }

    fn check_permissions(&self, session: &Session, unique: &[Definition]) -> Result<(), Failure> {
        let (permissions, keyspace) = (Permissions::fetch(session)?, session.client.keyspace_id());
        let check = |bytes| permissions.check_write(&Key { keyspace, bytes });
        // Permission for the empty prefix covers every key, and saves a pass over the file.
        if check(Default::default()).is_ok() {
            return Ok(());
        }
        self.pass(|record| {
            // An index over hashes ignores strings, and one over JSON strings ignores all else.
            let applies = |index: &Definition| {
                let kind: Kind =
                    if index.source == IndexSource::Fields { Kind::Hash } else { Kind::String };
                record.key.starts_with(&index.prefix) && record.item.kind() == kind
            };
            for index in unique.iter().filter(|index| applies(index)) {
                permissions.check_unique(&Key { keyspace, bytes: index.prefix.clone() })?;
            }
            check(record.key)
        })
    }

    /// Finds the records that the store would refuse for their types.
    fn check_kinds(
        &self,
        session: &Session,
        mut kinds: Kinds,
        is_online: bool,
    ) -> Result<(), Failure> {
        let is_eventual: bool = session.client.is_eventual();
        if kinds.is_empty() && !is_eventual {
            return Ok(());
        }
        if is_online && !self.args.resume {
            // After an interruption the store has what later records have made of a key.
            session.client.wait(kinds.fetch(&session.cluster(), session.client.keyspace_id()))?;
        }
        let mut number: u64 = 0;
        for row in self.rows()? {
            for record in row?.1 {
                number += 1;
                if self.is_live(&record) {
                    kinds
                        .follow(&record, is_eventual)
                        .map_err(|what| mistake(self.args, format!("record {number}: {what}")))?;
                }
            }
        }
        Ok(())
    }

    /// Stores the records with these numbers, which must be the last ones.
    fn store(
        &self,
        session: &Session,
        numbers: Range<u64>,
        note: impl FnMut(u64),
    ) -> Result<(), Failure> {
        let (rows, total) = (self.rows()?.map(|row| row.map(|(_, records)| records)), numbers.end);
        let target = (&session.cluster(), session.client.keyspace_id());
        let count: u64 = if self.table.is_some() || self.is_under_unique_index {
            let existing = if self.table.is_some() { Existing::Replace } else { Existing::Merge };
            session.client.wait(kv_transfer::import_atomically_with(
                target,
                rows,
                (numbers, existing, self.options),
                note,
            ))?
        } else {
            let records = rows.filter_map(|row| row.map(|mut records| records.pop()).transpose());
            session.client.wait(kv_transfer::import_with(
                target,
                records,
                (numbers, self.options),
                note,
            ))?
        };
        if count == total {
            Ok(())
        } else {
            Err(mistake(self.args, "the file changed during the import"))
        }
    }
}

/// Checks a file, and stores its records.
pub(crate) fn import(
    session: &Session,
    args: &ImportArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    if session.is_prompt && args.file.as_os_str() == "-" {
        return Err(Failure::Usage(
            "standard input is already used for commands; specify a file".to_owned(),
        ));
    }
    let mut source = Source::open(args).map_err(|error| mistake(args, error))?;
    let mut beginning = [0_u8; 9];
    let count: usize =
        source.file.read_at(&mut beginning, 0).map_err(|error| mistake(args, error))?;
    crate::redis::reject_aof(&args.file, &beginning[..count])?;
    let is_online: bool = !args.dry_run || begin_dry_run(session)?;
    if rdb::is_rdb(&beginning[..count]) && args.format.is_none()
        || args.format.or_else(|| FileFormat::of(&args.file)) == Some(FileFormat::Rdb)
    {
        if args.table.is_some() {
            return Err(mistake(args, "--table reads CSV or JSON Lines, not RDB files"));
        }
        return crate::redis::import(session, args, &source.file, is_online, out);
    }
    if let Some(name) = &args.table {
        source.table = Some(TableImport::plan(session, args, name, &source.file, is_online)?);
    }
    source.options = options(session, args, is_online)?;
    source.renews_etcd_keys = is_online && session.keyspace_name() == revision::KEYSPACE;
    let Survey { count, expired_count, is_typed, kinds, mut hasher } =
        source.survey(session, is_online)?;
    if count == 0 {
        session.remark(&format!("warning: {} has no records", input::name(&args.file)));
    }
    if is_online && is_typed {
        crate::time::warn_of_lag(session)?;
    }
    if is_online {
        let unique: Vec<Definition> = unique_indexes(session)?;
        source.check_permissions(session, &unique)?;
        source.is_under_unique_index = source.check_unique(&unique)?;
    }
    source.check_kinds(session, kinds, is_online)?;
    if args.dry_run {
        source.table.iter().for_each(|table| session.remark(&table.describe("would create")));
        let mut out = BufWriter::new(out);
        source.pass(|record| Ok(jsonl::write(&record.cells(), &mut out)?))?;
        return Ok(out.flush().map(|()| ExitCode::Done)?);
    }
    (session.client.map()?.map.cluster, &session.name).hash(&mut hasher);
    let bookmark = (!source.is_copy).then(|| Bookmark::beside(&args.file, hasher.finish()));
    let earlier: u64 = match &bookmark {
        _ if !args.resume => 0,
        Some(bookmark) => bookmark.read().map_err(Failure::Usage)?.min(count),
        None => return Err(mistake(args, "--resume needs a file, not a pipe")),
    };
    if let Some(table) = &source.table {
        table.prepare(session, out)?;
    }
    store_all(session, &source, earlier..count, bookmark)?;
    // A resumed run cannot tell which of the expired records the earlier one has stored.
    let skipped = if earlier == 0 { expired_count } else { 0 };
    let imported = count - earlier - skipped;
    let mut text = match counted(imported, source.unit()) {
        records if earlier == 0 => format!("imported {records}"),
        records => format!("imported {records}, after {earlier} of an earlier run"),
    };
    let mut answer = json!({ "imported": imported, "earlier": earlier });
    if expired_count > 0 {
        text += &format!("; skipped {}", counted(expired_count, "expired record"));
        answer["expired"] = expired_count.into();
    }
    if let Some(table) = &source.table {
        answer["table"] = table.json();
    }
    session.style.print(&text, &answer, out)
}

fn options(
    session: &Session,
    args: &ImportArgs,
    is_online: bool,
) -> Result<ImportOptions, Failure> {
    let mut options = ImportOptions::default();
    if is_online {
        let client = &session.client;
        options = client.wait(ImportOptions::now(client.store(), client.keyspace_id()))?;
    } else {
        options.now_ms = moment::millis(SystemTime::now());
    }
    // The default keyspace has no settings, and its strings can take the fast path.
    options.skips_default_ttl =
        args.no_default_ttl && session.keyspace_name() != kv_types::keyspace::DEFAULT_NAME;
    Ok(options)
}

/// The unique indexes of the keyspace. An eventual one has none, and must stay writable without the meta group.
fn unique_indexes(session: &Session) -> Result<Vec<Definition>, Failure> {
    let all = if session.client.is_eventual() { Vec::new() } else { session.client.indexes()? };
    Ok(all.into_iter().map(|index| index.definition).filter(|index| index.is_unique).collect())
}

/// Says what a dry run cannot check, and returns whether there is a cluster to check against.
fn begin_dry_run(session: &Session) -> Result<bool, Failure> {
    if !probe::is_listening(&session.endpoints) {
        session.remark("warning: the cluster is unreachable, so only the file itself is checked");
        return Ok(false);
    }
    // This reports a rejected login. The request for keyspaces may fail just because a release is too old.
    session.client.map()?;
    let has_unique: bool = !unique_indexes(session)?.is_empty();
    let limit: Option<u64> = session.client.keyspaces().ok().and_then(|view| {
        view.catalog.get(session.client.keyspace_id())?.setting(Setting::BytesMax)
    });
    if has_unique || limit.is_some() {
        session.remark("warning: a dry run does not check unique indexes or size limits against the stored data");
    }
    Ok(true)
}

fn store_all(
    session: &Session,
    source: &Source<'_>,
    numbers: Range<u64>,
    mut bookmark: Option<Bookmark>,
) -> Result<(), Failure> {
    let Range { start: mut done, end: total } = numbers;
    let bar =
        progress::bar(session.style.format, "records stored", Some(total)).with_position(done);
    bar.reset_eta();
    let note = |stored: u64| {
        done = stored;
        if let Some(Err(error)) = bookmark.as_ref().map(|bookmark| bookmark.write(done)) {
            let remark = format!(
                "--resume will not work: cannot write a checkpoint next to the file: {error}"
            );
            bar.suspend(|| session.remark(&remark));
            bookmark = None;
        }
        bar.set_position(done);
    };
    let result = source.store(session, numbers, note);
    let next = match bookmark {
        Some(_) => {
            "Fix the cause, then run the command again: with --resume, unless you change the file."
        }
        None => "Fix the cause, then run the command again.",
    };
    let done = format!("{done} of {}", counted(total, source.unit()));
    result.map_err(|cause| Failure::Partly { cause: cause.into(), done, next })?;
    if let Some(bookmark) = bookmark {
        bookmark.remove();
    }
    Ok(())
}
