//! `kv scan`: the keys of a range, page by page, all as they were at one moment.

use std::io::{BufWriter, Write};

use kv_client::{Found, Key, KeyInfo, PageLimit, Row, Value};
use kv_router::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};

use crate::args::ScanArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, warn};
use crate::session::Session;

/// Prints the rows of the range.
pub(crate) fn print(
    session: &Session,
    args: &ScanArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (snapshot, mut out) = (session.snapshot(args.at)?, BufWriter::new(out));
    let mut left = args.limit.unwrap_or(u64::MAX);
    // Only a listing goes backwards.
    let (mut scan, mut keys) =
        (snapshot.scan(args.range()), args.keys(&snapshot).with_strings(u32::MAX));
    // Only a listing shows that a key has siblings.
    let lists = args.reverse || session.client.is_eventual();
    let mut omitted_count = 0;
    while left > 0 {
        let rows = u32::try_from(left).unwrap_or(u32::MAX).min(PAGE_ROWS_MAX);
        let limit = PageLimit { rows, bytes: PAGE_BYTES_MAX };
        (scan, keys) = (scan.with_limit(limit), keys.with_limit(limit));
        let page: Option<Vec<Row>> = if lists {
            keys.next_page()?.map(|page| {
                omitted_count += page.iter().filter(|info| info.string.is_none()).count() as u64;
                page.into_iter().filter_map(row).collect()
            })
        } else {
            scan.next_page()?
        };
        let Some(rows) = page else { break };
        rows.iter().try_for_each(|row| session.style.print_row(row, &mut out))?;
        // A reader sees each page at once, and a reader who has left is noticed.
        out.flush()?;
        left -= rows.len() as u64;
    }
    warn_of_omitted(session, omitted_count);
    Ok(ExitCode::Done)
}

pub(crate) fn warn_of_omitted(session: &Session, count: u64) {
    if count > 0 {
        let why = if session.client.is_eventual() {
            "of another type, or with siblings"
        } else {
            "of another type"
        };
        let keys = counted(count, "key");
        warn(
            session,
            &format!("scan shows only strings, and has omitted {keys} {why}; 'keys' lists all"),
        );
    }
}

fn row(KeyInfo { key, version, string, .. }: KeyInfo) -> Option<Row> {
    Some(Row { key: Key::new(key), found: Found { version, value: Value::String(string?) } })
}
