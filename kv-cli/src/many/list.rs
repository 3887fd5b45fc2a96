//! `kv keys` and `kv count`, and the walk over a listing.

use std::io::{BufWriter, Write};

use kv_client::blocking::Keys;
use kv_client::{KeyInfo, PageLimit};
use kv_transfer::record::kind_name;
use serde_json::json;

use crate::args::{KeysArgs, ScanArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::session::Session;
use crate::{moment, output, progress};

/// Visits the pages of up to `limit` keys, and returns the number of keys.
pub(crate) fn walk(
    mut keys: Keys,
    limit: Option<u64>,
    mut visit: impl FnMut(&[KeyInfo]) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let mut count: u64 = 0;
    while let left @ 1.. = limit.unwrap_or(u64::MAX) - count {
        let rows = u32::try_from(left).unwrap_or(u32::MAX).min(PageLimit::MAX.rows);
        keys = keys.with_limit(PageLimit { rows, ..PageLimit::MAX });
        let Some(page) = keys.next_page()? else { break };
        visit(&page)?;
        count += page.len() as u64;
    }
    Ok(count)
}

/// Visits the keys of a range while a counter runs, and returns their number.
pub(super) fn survey(
    session: &Session,
    scan: &ScanArgs,
    mut visit: impl FnMut(&KeyInfo),
) -> Result<u64, Failure> {
    let bar = progress::bar(session.style.format, "keys", None);
    let count = walk(scan.keys(&session.snapshot(scan.at)?), scan.limit, move |page| {
        page.iter().for_each(&mut visit);
        bar.inc(page.len() as u64);
        Ok(())
    })?;
    explain_star(session, scan.prefix(), count);
    Ok(count)
}

/// Tells users of Redis why their pattern has found nothing.
pub(super) fn explain_star(session: &Session, prefix: &[u8], count: u64) {
    if count == 0 && prefix.contains(&b'*') {
        session.remark("a prefix is not a pattern: * is matched literally, so leave it out");
    }
}

/// Prints the number of keys in a range.
pub(crate) fn count(
    session: &Session,
    scan: &ScanArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let count = survey(session, scan, |_| {})?;
    session.style.print(&count.to_string(), &json!({ "count": count }), out)
}

/// Prints the keys of a range.
pub(crate) fn keys(
    session: &Session,
    args: KeysArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (scan, mut out) = (ScanArgs::from(args.selection), BufWriter::new(out));
    let count = walk(scan.keys(&session.snapshot(scan.at)?), scan.limit, |page| {
        page.iter().try_for_each(|info| print(session, info, args.long, &mut out))?;
        Ok(out.flush()?)
    })?;
    explain_star(session, scan.prefix(), count);
    Ok(ExitCode::Done)
}

fn print(
    session: &Session,
    info: &KeyInfo,
    is_long: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let (kind, expires) = (kind_name(info.kind), info.expires_at.map(moment::shown));
    if session.style.format == Format::Json {
        let object = json!({
            "key": output::bytes(&info.key),
            "type": kind,
            "bytes": info.bytes,
            "expires": expires,
            "version": output::text_of(info.version),
        });
        return session.style.print("", &object, out).map(drop);
    }
    out.write_all(&session.style.text(&info.key))?;
    if is_long {
        write!(out, "\t{kind}\t{}\t{}", info.bytes, expires.as_deref().unwrap_or("-"))?;
    }
    Ok(writeln!(out)?)
}
