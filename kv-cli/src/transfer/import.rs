//! `kv import`: the two passes over a file.

use std::fmt::Display;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, BufWriter, Read, Seek as _, Write};
use std::iter;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use kv_client::indexes::{Definition, Source as IndexSource};
use kv_client::{Key, Setting};
use kv_transfer::record::Record;
use kv_transfer::{Kinds, rdb};
use kv_types::values::Kind;
use serde_json::json;

use super::bookmark::Bookmark;
use super::jsonl;
use super::reader::Records;
use crate::args::{FileFormat, ImportArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::counted;
use crate::preflight::{Permissions, supports_data_types};
use crate::session::Session;
use crate::{input, probe, progress, temporary};

/// A file that can be read several times.
struct Source<'a> {
    file: File,
    /// True for the copy of a pipe.
    is_copy: bool,
    args: &'a ImportArgs,
}

/// The findings of the first pass.
#[derive(Default)]
struct Survey {
    count: u64,
    is_typed: bool,
    kinds: Kinds,
    hasher: DefaultHasher,
}

fn mistake(args: &ImportArgs, what: impl Display) -> Failure {
    let what = format!("{}: {what}", input::name(&args.file));
    Failure::Mistyped { what, next: Some("See 'kv help import'.".into()) }
}

impl<'a> Source<'a> {
    fn open(args: &'a ImportArgs) -> io::Result<Self> {
        let pipe: Box<dyn Read> = match args.file.as_os_str() == "-" {
            true => Box::new(io::stdin()),
            false => match File::open(&args.file)? {
                file if file.metadata()?.is_file() => {
                    return Ok(Self { file, is_copy: false, args });
                }
                file => Box::new(file),
            },
        };
        Ok(Self { file: temporary::copy_of(pipe)?, is_copy: true, args })
    }

    fn records(&self) -> Result<Records<'a, &File>, Failure> {
        (&self.file).rewind().map_err(|it| mistake(self.args, it))?;
        Records::new(&self.file, self.args).map_err(|it| mistake(self.args, it))
    }

    /// Visits all records, and returns the number of lines above the header.
    fn pass(&self, mut visit: impl FnMut(Record) -> Result<(), Failure>) -> Result<usize, Failure> {
        let mut records = self.records()?;
        while let Some(record) = records.next().map_err(|it| mistake(self.args, it))? {
            visit(record)?;
        }
        Ok(records.title_count())
    }

    fn survey(&self, session: &Session) -> Result<Survey, Failure> {
        let (mut survey, bar) =
            (Survey::default(), progress::bar(session.style.format, "records checked", None));
        let title_count = self.pass(|record| {
            survey.count += 1;
            survey.is_typed |= !record.is_plain();
            survey.kinds.note(&record);
            record.cells().hash(&mut survey.hasher);
            bar.inc(1);
            Ok(())
        })?;
        drop(bar);
        if title_count > 0 {
            session.remark(&format!(
                "skipped {} above the header",
                counted(title_count as u64, "line")
            ));
        }
        Ok(survey)
    }

    fn check_permissions(&self, session: &Session) -> Result<(), Failure> {
        let (permissions, keyspace) = (Permissions::fetch(session)?, session.client.keyspace_id());
        let check = |bytes| permissions.check_write(&Key { keyspace, bytes });
        // Permission for the empty prefix covers every key, and saves a pass over the file.
        if check(Default::default()).is_ok() {
            return Ok(());
        }
        let mut unique = session.client.indexes().unwrap_or_default();
        unique.retain(|index| index.definition.is_unique);
        let checked = self.pass(|record| {
            // An index over hashes ignores strings, and one over JSON strings ignores all else.
            let applies = |index: &Definition| {
                let kind: Kind =
                    if index.source == IndexSource::Fields { Kind::Hash } else { Kind::String };
                record.key.starts_with(&index.prefix) && record.item.kind() == kind
            };
            for index in unique.iter().filter(|index| applies(&index.definition)) {
                permissions
                    .check_unique(&Key { keyspace, bytes: index.definition.prefix.clone() })?;
            }
            check(record.key)
        });
        checked.map(drop)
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
        let check = |record: Record| {
            number += 1;
            kinds
                .follow(&record, is_eventual)
                .map_err(|what| mistake(self.args, format!("record {number}: {what}")))
        };
        self.pass(check).map(drop)
    }

    /// Stores the records with these numbers, which must be the last ones.
    fn store(
        &self,
        session: &Session,
        numbers: Range<u64>,
        note: impl FnMut(u64),
    ) -> Result<(), Failure> {
        let (mut records, total) = (self.records()?, numbers.end);
        let records =
            iter::from_fn(|| records.next().map_err(|it| mistake(self.args, it)).transpose());
        let target = (&session.cluster(), session.client.keyspace_id());
        let count: u64 =
            session.client.wait(kv_transfer::import(target, records, numbers, note))?;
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
    let source = Source::open(args).map_err(|error| mistake(args, error))?;
    let mut beginning = [0_u8; 9];
    let count: usize =
        source.file.read_at(&mut beginning, 0).map_err(|error| mistake(args, error))?;
    crate::redis::reject_aof(&args.file, &beginning[..count])?;
    let is_online: bool = !args.dry_run || begin_dry_run(session)?;
    if rdb::is_rdb(&beginning[..count]) && args.format.is_none()
        || args.format.or_else(|| FileFormat::of(&args.file)) == Some(FileFormat::Rdb)
    {
        return crate::redis::import(session, args, &source.file, is_online, out);
    }
    let Survey { count, is_typed, kinds, mut hasher } = source.survey(session)?;
    if count == 0 {
        session.remark(&format!("warning: {} has no records", input::name(&args.file)));
    }
    if is_online && is_typed && !supports_data_types(session)? {
        return Err(mistake(
            args,
            "data types and TTLs require format version 1 (level 1); run 'kv cluster upgrade'",
        ));
    }
    if is_online {
        source.check_permissions(session)?;
    }
    source.check_kinds(session, kinds, is_online)?;
    if args.dry_run {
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
    store_all(session, &source, earlier..count, bookmark)?;
    let text = match counted(count - earlier, "record") {
        records if earlier == 0 => format!("imported {records}"),
        records => format!("imported {records}, after {earlier} of an earlier run"),
    };
    session.style.print(&text, &json!({ "imported": count - earlier, "earlier": earlier }), out)
}

/// Says what a dry run cannot check, and returns whether there is a cluster to check against.
fn begin_dry_run(session: &Session) -> Result<bool, Failure> {
    if !probe::is_listening(&session.endpoints) {
        session.remark("warning: the cluster is unreachable, so only the file itself is checked");
        return Ok(false);
    }
    // This reports a rejected login. The other two requests may fail just because a release is too old for them.
    session.client.map()?;
    let has_unique: bool = session
        .client
        .indexes()
        .is_ok_and(|all| all.iter().any(|index| index.definition.is_unique));
    let limit: Option<u64> = session.client.keyspaces().ok().and_then(|view| {
        view.catalog.get(session.client.keyspace_id())?.setting(Setting::BytesMax)
    });
    if has_unique || limit.is_some() {
        session.remark("warning: a dry run does not check unique indexes or size limits");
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
        Some(_) => "Fix the cause, then run the command again with --resume.",
        None => "Fix the cause, then run the command again.",
    };
    let done = format!("{done} of {}", counted(total, "record"));
    result.map_err(|cause| Failure::Partly { cause: cause.into(), done, next })?;
    if let Some(bookmark) = bookmark {
        bookmark.remove();
    }
    Ok(())
}
