//! `kv export`: the records of a range, all from one snapshot.

use std::fs;
use std::io::{BufWriter, Write};

use kv_client::Timestamp;
use kv_client::blocking::Snapshot;
use kv_client::{Key, KeyInfo};
use kv_transfer::SourceTime;
use kv_transfer::Value;
use kv_types::values::Head;
use serde_json::json;

use super::whole::write_whole;
use super::{LeasedKeys, csv, jsonl};
use crate::args::{ExportArgs, FileFormat};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, text_of};
use crate::session::Session;
use crate::{many, moment, notation, progress};

/// Writes the records of a range.
pub(crate) fn export(
    session: &Session,
    args: &ExportArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (path, snapshot) = (notation::path(&args.file), session.snapshot(args.scan.at)?);
    if session.client.is_eventual() {
        // The check needs a majority, which the export must not wait for.
        let client = session.client.with_deadline(std::time::Duration::from_secs(1));
        let check = kv_transfer::await_handoff(client.store(), |id| id == client.keyspace_id());
        let warnings = client.wait(check).unwrap_or_else(|error| {
            vec![format!("the file may lack recent writes, because the replicas could not be compared: {error}")]
        });
        warnings.iter().for_each(|warning| crate::output::warn(session, warning));
    }
    if args.file.as_os_str() == "-" {
        return write_all((session, &snapshot), args, out, || {}).map(|_| ExitCode::Done);
    }
    match fs::symlink_metadata(&args.file) {
        Ok(found) if !found.is_file() => {
            return Err(Failure::Usage(format!(
                "{path} is not a regular file; use - for standard output"
            )));
        }
        Ok(_) if !args.force => {
            return Err(Failure::Usage(format!("{path} exists; use --force to overwrite it")));
        }
        _ => {}
    }
    let is_unknown = |it: &std::ffi::OsStr| {
        !it.eq_ignore_ascii_case("ndjson") && FileFormat::of(&args.file).is_none()
    };
    if args.format.is_none() && args.file.extension().is_some_and(is_unknown) {
        session.remark(&format!(
            "warning: writing JSON lines to {path} despite its extension; use --format csv for a \
             table"
        ));
    }
    let bar = progress::bar(session.style.format, "records written", None);
    let keys = write_whole(&args.file, args.force, |file| {
        write_all((session, &snapshot), args, file, || bar.inc(1))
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

/// Returns the number of keys, and calls `on_record` for each record.
fn write_all(
    (session, snapshot): (&Session, &Snapshot),
    args: &ExportArgs,
    out: &mut dyn Write,
    on_record: impl Fn(),
) -> Result<u64, Failure> {
    let mut out = BufWriter::new(out);
    let format: Option<FileFormat> = args.format.or_else(|| FileFormat::of(&args.file));
    if format == Some(FileFormat::Rdb) {
        return crate::redis::export(session, args, snapshot.timestamp(), out, on_record);
    }
    let is_csv: bool = format == Some(FileFormat::Csv);
    if is_csv {
        csv::write_header(&mut out)?;
    }
    let write = if is_csv { csv::write } else { jsonl::write };
    let (cluster, at) = (&session.cluster(), snapshot.timestamp());
    let keys = args.scan.keys(snapshot).with_strings(cluster.sizes.string_bytes);
    let mut leased = LeasedKeys::fetch(session, at)?;
    let time = source_time(session, at)?;
    let count: u64 = many::walk(keys, args.scan.limit, |page| {
        session.client.wait(async {
            let mut values: Vec<Value<'_, _>> = Vec::new();
            for info in page {
                let key = Key { keyspace: session.client.keyspace_id(), bytes: info.key.clone() };
                if !leased.skip(&key, info.version) {
                    values.push(Value { cluster, at, key, head: head(info) });
                }
            }
            for values in values.chunks(kv_transfer::AHEAD_KEYS) {
                for (value, ahead) in values.iter().zip(Value::read_ahead(values).await?) {
                    let visit = value.visit_with(ahead, |record| {
                        on_record();
                        write(&time.convert(record).cells(), &mut out)
                    });
                    visit.await?;
                }
            }
            Ok(out.flush()?)
        })
    })?;
    Ok(count - leased.report(session))
}

/// The moment of an export, by which its expiry times are converted to wall time. An eventual keyspace has no other.
pub(crate) fn source_time(session: &Session, at: Timestamp) -> Result<SourceTime, Failure> {
    if session.client.is_eventual() {
        return Ok(SourceTime::default());
    }
    let time = crate::time::fetch(session)?;
    crate::time::warn_of_saved_expiries(session, &time);
    Ok(SourceTime { at, lag_ms: time.known_lag_ms() })
}

fn head(info: &KeyInfo) -> Head {
    Head {
        kind: info.kind,
        expires: info.expires_at.map(moment::millis),
        has_expiring_fields: info.has_expiring_fields,
        bytes: info.bytes - info.key.len() as u64,
        string: info.string.clone(),
    }
}
