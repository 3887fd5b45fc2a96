//! Read-only transactions: reads at one timestamp, without locks.
//!
//! A client first takes a timestamp, then reads its keys one by one, or scans their range. There is
//! nothing to commit; a read that came too late is repeated at a newer timestamp.

use kv_router::{Call, CallError};
use kv_task::answer;
use kv_types::id::Timestamp;
use kv_types::op::{Found, KeyRange, Page, PageLimit, Row};
use kv_types::time::Instant;

use super::plan::Planned;
use super::scan::{found_in, range_of};
use super::transaction::{Style, Transaction, TxnEnd};
use crate::kv::clients::tasks::{self, Store};

/// Rows of a page: few, so that a scan takes some pages.
const PAGE_LIMIT: PageLimit = PageLimit { rows: 7, bytes: 4_096 };

/// Does all reads of a transaction.
pub(super) async fn read(
    store: &Store,
    Transaction { ops, style, .. }: &Transaction,
    planned: &mut Planned,
) -> Result<TxnEnd, CallError> {
    let deadline: Instant = store.deadline();
    let at: Timestamp = answer::timestamp(store.call_until(Call::Timestamp, deadline).await?);
    tasks::tell(store, at);
    let mut found: Vec<Option<Found>> = Vec::new();
    if *style == Style::Scan {
        let (mut rows, mut rest): (Vec<Row>, Option<KeyRange>) = (Vec::new(), range_of(ops));
        while let Some(range) = rest {
            let scan = Call::ScanAt { range: range.clone(), at, limit: PAGE_LIMIT };
            let page: Page = answer::page(store.call_until(scan, deadline).await?);
            rows.extend(page.rows);
            rest = page.next.map(|start| KeyRange { start, ..range });
        }
        found = found_in(&rows, ops);
    } else {
        for op in ops {
            let get = Call::GetAt { key: op.key().clone(), at };
            let value: Option<Found> = answer::found(store.call_until(get, deadline).await?);
            planned.see(op.key(), value.as_ref());
            found.push(value);
        }
    }
    Ok(TxnEnd::Committed { found, commit_ts: None, at: Some(at) })
}
