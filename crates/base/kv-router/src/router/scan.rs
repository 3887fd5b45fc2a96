//! Calls over a range: each is one call, with a job for each shard that is asked for its part.
//!
//! The call stays parked until its parts are answered. It ends when its answer is complete, with
//! the first refusal that no retry can mend, or at its deadline; its parts end with it. A part
//! follows redirects and is repeated like any job. This is safe, because it reads at a fixed
//! timestamp.

use core::mem;
use core::ops::ControlFlow;

use kv_types::id::ShardId;
use kv_types::wire::Refusal;

use super::{NEVER, Router};
use crate::job::{Goal, Part};
use crate::range::Scan;
use crate::{Answer, CallError, CallId};

impl Router {
    /// Begins a call over a range, unless it has begun. Without a map it waits for one.
    pub(super) fn advance_scan(&mut self, call: CallId) {
        if self.scans.contains_key(&call) {
            return;
        }
        let Some(shard_count) = self.map.as_ref().map(|map| map.shard_count()) else {
            return self.fetch_map();
        };
        let job = self.jobs.get(&call);
        let begun =
            job.and_then(|job| Scan::new((job.call()?, job.caller), shard_count, &mut self.ahead));
        if let Some(scan) = begun {
            self.scans.insert(call, scan);
            self.turn_scan(call);
        }
    }

    /// Takes the next step of the call.
    fn turn_scan(&mut self, call: CallId) {
        let asked = match self.scans.get_mut(&call).map(Scan::turn) {
            Some(ControlFlow::Continue(asked)) => asked,
            Some(ControlFlow::Break(answer)) => return self.end_scan(call, Ok(answer)),
            None => return,
        };
        for (shard, question) in asked {
            let id = self.add_job(Goal::Part(Part { call, shard, question }), NEVER);
            if let Some(scan) = self.scans.get_mut(&call) {
                scan.parts.insert(shard, id);
            }
            self.advance(id);
        }
    }

    /// Handles the answer of a shard. One that does not fit its part is ignored.
    pub(super) fn on_part(&mut self, call: CallId, shard: ShardId, answer: Answer) {
        let Some(scan) = self.scans.get_mut(&call) else {
            return;
        };
        if scan.take(shard, answer)
            && let Some(id) = scan.parts.remove(&shard)
        {
            self.remove_job(id);
            self.turn_scan(call);
        }
    }

    /// The deadline of the call has passed. The error names the last refusal of a part, if there
    /// was one.
    pub(super) fn on_scan_deadline(&mut self, call: CallId, last: Option<Refusal>) {
        let parts = self.scans.get(&call).into_iter().flat_map(|scan| scan.parts.values());
        let refusal = parts.filter_map(|id| self.jobs.get(id)?.last_refusal.clone()).next();
        let last = refusal.or(last);
        self.end_scan(call, Err(CallError::Unavailable { last }));
    }

    pub(super) fn end_scan(&mut self, call: CallId, result: Result<Answer, CallError>) {
        if let Some(mut scan) = self.scans.remove(&call) {
            for id in mem::take(&mut scan.parts).into_values() {
                self.remove_job(id);
            }
            scan.end(self.now, &result, &mut self.ahead);
        }
        self.finish(call, result);
    }
}
