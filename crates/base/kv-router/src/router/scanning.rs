//! Scans in transactions: each is one call, with a step for each shard that is asked for its part.
//!
//! The answers of the shards are merged as in a scan at a timestamp, but each shard also locks its
//! part: up to the start of its own next page, which may lie behind the end of the merged page. The
//! transaction remembers the locked ranges, and every shard that was asked takes part in the
//! commit. Rows beyond the end of the page stay with the transaction, for the next page.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use kv_types::index::{Select, Selection};
use kv_types::op::{Direction, Key, KeyRange, Page, PageLimit};
use kv_types::txn::Grant;
use kv_types::values::ErrorKind;
use kv_types::wire::TxnRequest;

use super::Router;
use crate::scan::{Merge, Turn};
use crate::transaction::TxnScan;
use crate::{Answer, CallId, TxnHandle};

impl Router {
    /// Begins a scan, unless it has begun.
    pub(super) fn scan_locking(&mut self, handle: TxnHandle, range: KeyRange, limit: PageLimit) {
        if self.txns.get(&handle).is_none_or(|txn| txn.scan.is_some())
            || !self.knows_strings(handle, |key| range.contains(key))
        {
            return;
        }
        let Some((_, shard_count)) = self.identify(handle) else {
            return;
        };
        if let Some(txn) = self.txns.get_mut(&handle) {
            let merge = match txn.take_ahead(&range) {
                Some(merge) => merge.next_page(limit),
                None => {
                    Merge::new(range.clone(), limit, shard_count, Direction::Forward).narrowed()
                }
            };
            txn.scan = Some(TxnScan { range, limit, merge, page: None, select: None });
        }
        self.turn_locking(handle);
    }

    /// Begins a read of an index, unless it has begun. Each shard locks all keys that the index covers, because locks
    /// know no values.
    pub(super) fn select_locking(&mut self, handle: TxnHandle, select: Box<Select>) {
        if self.has_main_step(handle) || self.txns.get(&handle).is_none_or(|txn| txn.scan.is_some())
        {
            return;
        }
        let has_index_rows: bool = matches!(select.what, Selection::Rows { .. });
        let may_merge: bool =
            select.program.as_ref().map_or(has_index_rows, |it| it.grouping.is_none());
        let Some((range, limit, direction)) = select.paging().filter(|_| may_merge) else {
            let text = "a select in a transaction must read an index or run a query program";
            return self.fail(handle, ErrorKind::Invalid.because(text).into());
        };
        let range: KeyRange = range.clone();
        let Some((_, shard_count)) = self.identify(handle) else { return };
        let own = match select.program {
            Some(_) => Some(BTreeMap::new()),
            None => self.own_values(handle, &select.shape, shard_count),
        };
        let Some(own) = own else { return };
        let mut merge = Merge::new(range.clone(), limit, shard_count, direction);
        merge.has_index_rows = has_index_rows;
        if let Some(txn) = self.txns.get_mut(&handle) {
            txn.scan =
                Some(TxnScan { range, limit, merge, page: None, select: Some((select, own)) });
        }
        self.turn_locking(handle);
    }

    /// Takes the next step of the scan.
    fn turn_locking(&mut self, handle: TxnHandle) {
        let Some(scan) = self.txns.get_mut(&handle).and_then(|txn| txn.scan.as_mut()) else {
            return;
        };
        let turn = if scan.page.is_some() { Turn::Wait } else { scan.merge.turn() };
        let select: Option<Box<Select>> = scan.select.as_ref().map(|(select, _)| select.clone());
        match turn {
            Turn::Wait => {}
            Turn::Page(page) => scan.page = Some(page),
            Turn::Ask(asked) => {
                let Some(txn) = self.txns.get(&handle) else {
                    return;
                };
                let admitted = asked.iter().try_for_each(|(shard, ..)| txn.admit_range(*shard));
                if let Err(error) = admitted {
                    return self.fail(handle, error);
                }
                for (shard, range, limit) in asked {
                    let request = match &select {
                        Some(select) => TxnRequest::Select(select.within(range, limit).into()),
                        None => TxnRequest::Scan { range, limit },
                    };
                    self.send_step(handle, shard, request);
                }
            }
        }
        self.end_locking(handle);
    }

    /// Answers the call if the page is complete and every shard has answered.
    fn end_locking(&mut self, handle: TxnHandle) {
        let is_out = self.has_main_step(handle);
        let Some(txn) = self.txns.get_mut(&handle) else {
            return;
        };
        if let Some(mut scan) = txn.scan.take_if(|scan| scan.page.is_some() && !is_out)
            && let Some(page) = scan.page.take()
        {
            let page = txn.with_own_writes(scan, page);
            self.end_call(handle, Ok(Answer::Page(page)));
        }
    }

    /// A shard has locked its part. An answer that does not fit the question is ignored.
    pub(super) fn on_scanned(&mut self, id: CallId, range: KeyRange, grant: Grant, page: Page) {
        let Some(step) = self.jobs.get(&id).and_then(|job| job.step()) else {
            return;
        };
        let (handle, shard) = (step.handle, step.shard);
        let Some(scan) = self.txns.get_mut(&handle).and_then(|txn| txn.scan.as_mut()) else {
            return;
        };
        let is_before_end =
            |next: &Key| scan.select.is_none() && range.end.as_ref().is_none_or(|end| next < end);
        let end = page.next.clone().filter(is_before_end).or_else(|| range.end.clone());
        if !scan.merge.take(shard, page) {
            return;
        }
        self.drop_step(id);
        if let Some(txn) = self.take_grant(handle, shard, grant) {
            txn.see_range(shard, KeyRange { start: range.start, end });
            self.turn_locking(handle);
        }
    }
}
