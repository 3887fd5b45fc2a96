//! `kv export`: the records of a range, all from one snapshot.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_client::blocking::Snapshot;
use kv_client::values::{End, ErrorKind, Kind, Span, Ttl};
use kv_client::{Bytes, ClientError, KeyInfo};
use serde_json::json;

use super::record::{Item, Record, quoted};
use super::{csv, jsonl};
use crate::args::{ExportArgs, FileFormat};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, text_of};
use crate::session::Session;
use crate::{many, progress};

/// The largest string that comes with the listing. The client holds one of them for each shard, so
/// larger ones are read one by one.
const STRING_BYTES_MAX: u32 = 16 * 1024;
/// The most elements that are read at a time.
const PAGE_ELEMENTS: u64 = 1_024;

/// Writes the records of a range.
pub(crate) fn export(
    session: &Session,
    args: &ExportArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (path, snapshot) = (args.file.display(), session.snapshot(args.scan.at)?);
    if args.file.as_os_str() == "-" {
        return write_all(&snapshot, args, out, || {}).map(|_| ExitCode::Done);
    }
    match fs::symlink_metadata(&args.file) {
        Ok(found) if !found.is_file() => {
            return Err(Failure::Usage(format!("{path} is no plain file; - is standard output")));
        }
        Ok(_) if !args.force => {
            return Err(Failure::Usage(format!("{path} exists; --force replaces it")));
        }
        _ => {}
    }
    let bar = progress::bar(session.style.format, "records written", None);
    let written = write_whole(&args.file, |file| write_all(&snapshot, args, file, || bar.inc(1)));
    let keys = written.map_err(|failure| match failure {
        Failure::Output(error) => Failure::Usage(format!("{path} cannot be written: {error}")),
        other => other,
    })?;
    let (records, version) = (bar.position(), text_of(snapshot.timestamp()));
    drop(bar);
    let text = format!("exported {} in {}", counted(keys, "key"), counted(records, "record"));
    session.style.print(
        &text,
        &json!({ "keys": keys, "records": records, "version": version }),
        out,
    )
}

/// Makes a file that has its name only once it is complete and durable.
fn write_whole<T>(
    path: &Path,
    write: impl FnOnce(&mut File) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().ok_or_else(|| io::Error::from(io::ErrorKind::IsADirectory))?;
    let handle = File::open(directory)?;
    let mut file =
        tempfile::Builder::new().prefix("kv-export-").suffix(".partial").tempfile_in(directory)?;
    let result = write(file.as_file_mut())?;
    file.as_file().sync_all()?;
    file.persist(&path).map_err(io::Error::from)?;
    handle.sync_all()?;
    Ok(result)
}

/// Returns the number of keys, and calls `on_record` for each record.
fn write_all(
    snapshot: &Snapshot,
    args: &ExportArgs,
    out: &mut dyn Write,
    on_record: impl Fn(),
) -> Result<u64, Failure> {
    let mut out = BufWriter::new(out);
    let is_csv = args.format.or_else(|| FileFormat::of(&args.file)) == Some(FileFormat::Csv);
    if is_csv {
        csv::write_header(&mut out)?;
    }
    let write = if is_csv { csv::write } else { jsonl::write };
    let keys = snapshot.keys(args.scan.range()).with_strings(STRING_BYTES_MAX);
    many::walk(keys, args.scan.limit, |page| {
        for info in page {
            Value { snapshot, info }.visit(|item| {
                on_record();
                write(
                    &Record { key: info.key.clone(), item, expires: info.expires_at }.cells(),
                    &mut out,
                )
            })?;
        }
        Ok(out.flush()?)
    })
}

/// A key at the moment of the export.
struct Value<'a> {
    snapshot: &'a Snapshot,
    info: &'a KeyInfo,
}

impl Value<'_> {
    fn visit(&self, mut visit: impl FnMut(Item) -> io::Result<()>) -> Result<(), Failure> {
        let (mut done, mut last, mut count): (u64, Option<Bytes>, u64) = (0, None, PAGE_ELEMENTS);
        loop {
            let items = match self.page(done, last.clone(), count) {
                Err(Failure::Client(error))
                    if count > 1 && error.kind() == Some(ErrorKind::TooLarge) =>
                {
                    count = count.div_ceil(8);
                    continue;
                }
                result => result?,
            };
            let is_last = (items.len() as u64) < count;
            if let Some(Item::Member(name) | Item::Field { name, .. }) = items.last() {
                last = Some(name.clone());
            }
            items.into_iter().try_for_each(&mut visit)?;
            if is_last {
                return Ok(());
            }
            (done, count) = (done + count, PAGE_ELEMENTS.min(2 * count));
        }
    }

    /// Up to `count` items behind the first `done` ones, of which the `last` one had this name.
    fn page(&self, done: u64, last: Option<Bytes>, count: u64) -> Result<Vec<Item>, Failure> {
        let (snapshot, key) = (self.snapshot, self.info.key.clone());
        let (first, end) = (done.cast_signed(), (done + count - 1).cast_signed());
        Ok(match (self.info.kind, &self.info.string) {
            (_, Some(string)) => vec![Item::String(string.clone())],
            (Kind::String, _) => {
                snapshot.string(key).get()?.into_iter().map(Item::String).collect()
            }
            (Kind::List, _) => {
                let elements = (first..).zip(snapshot.list(key).range(first, end)?);
                elements.map(|(index, value)| Item::Element { index, value }).collect()
            }
            (Kind::Set, _) => {
                snapshot.set(key).page(last, count)?.into_iter().map(Item::Member).collect()
            }
            (Kind::SortedSet, _) => {
                let members =
                    snapshot.sorted_set(key).range(Span::Ranks(first, end), End::Front)?;
                members.into_iter().map(|(member, score)| Item::Scored { member, score }).collect()
            }
            (Kind::Hash, _) => {
                let from: Vec<u8> = last.map(|name| [&name[..], &[0]].concat()).unwrap_or_default();
                let field = |(name, value)| {
                    Ok(Item::Field { expires: self.expiry_of(&name)?, name, value })
                };
                let fields = snapshot.hash(key).page(from, count)?.fields;
                fields.into_iter().map(field).collect::<Result<Vec<Item>, ClientError>>()?
            }
            (kind, _) => {
                return Err(Failure::Usage(format!(
                    "key {}: a {kind} cannot be exported",
                    quoted(&key)
                )));
            }
        })
    }

    fn expiry_of(&self, field: &Bytes) -> Result<Option<SystemTime>, ClientError> {
        if self.info.has_expiring_fields
            && let Ttl::Left(left) = self.snapshot.hash(self.info.key.clone()).ttl(field.clone())?
        {
            let now = Duration::from_millis(self.snapshot.timestamp().millis());
            return Ok(Some(UNIX_EPOCH + now + left));
        }
        Ok(None)
    }
}
