//! `kv scan`: the keys of a range, page by page, all as they were at one moment.

use std::io::{BufWriter, Write};

use kv_core::client::{PAGE_BYTES_MAX, PAGE_ROWS_MAX};
use kv_core::op::PageLimit;

use crate::args::ScanArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;

/// Prints the rows of the range.
pub(crate) fn print(
    session: &Session,
    args: &ScanArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (mut range, mut left) = (args.range(), args.limit.unwrap_or(u64::MAX));
    let snapshot = session.snapshot(args.at)?;
    let mut out = BufWriter::new(out);
    while left > 0 {
        let rows = u32::try_from(left).unwrap_or(u32::MAX).min(PAGE_ROWS_MAX);
        let page = snapshot.page(range.clone(), PageLimit { rows, bytes: PAGE_BYTES_MAX })?;
        page.rows.iter().try_for_each(|row| session.style.print_row(row, &mut out))?;
        // A reader sees each page at once, and a reader who has left is noticed.
        out.flush()?;
        left -= page.rows.len() as u64;
        match page.next {
            Some(next) => range.start = next,
            None => break,
        }
    }
    Ok(ExitCode::Done)
}
