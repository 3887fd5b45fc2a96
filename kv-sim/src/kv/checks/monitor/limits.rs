//! Limits whose breach changes no result in a run, but stops a real cluster or its clients.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_core::tables::SortedMap;
use kv_types::id::{RequestHandle, ShardId, Timestamp};
use kv_types::machine::Summary;
use kv_types::storage::StorageReply;
use kv_types::time::Instant;
use kv_types::wire::{ClientReply, ClientRequest, PeerMessage, RaftMessage, Refusal};

use super::rule::Verdict;
use crate::engine::FaultKind;
use crate::kv::marks::FORMING;
use crate::scenario::Scenario;

/// The bytes of the entries of one append, unless it has only one.
const APPEND_BYTES_MAX: usize = 256 * 1024;
/// The expired keys that one entry removes, and the keys that it indexes. Clients wait meanwhile.
const SWEPT_MAX: u64 = 1_024;
const INDEXED_MAX: u64 = 200;
/// The time for which the same work of a sweep may stay due while nothing goes wrong.
const OVERDUE_MS_MAX: u64 = 1_500;

/// The simulated network carries any frame, and a real connection does not.
pub(super) fn on_sent(message: &PeerMessage) -> Verdict {
    if let PeerMessage::Raft { shard, message: RaftMessage::Append { entries, .. } } = message
        && entries.len() > 1
    {
        let bytes: usize = entries.iter().map(|(_, payload)| payload.len()).sum();
        require!(Limits, bytes <= APPEND_BYTES_MAX, "sends {bytes} bytes of {shard} at once");
    }
    Ok(())
}

/// The work and the answers of one node.
#[derive(Debug)]
pub(super) struct Limits {
    breaks_rules: bool,
    may_fill_disks: bool,
    is_calm: bool,
    /// The value of `run.answer_ms`, and the arrivals of the open requests to which it applies.
    answer_time: Option<Duration>,
    arrivals: BTreeMap<RequestHandle, Instant>,
    /// The keys that each replica had swept, and had indexed for each index, after its last apply.
    done: SortedMap<ShardId, (u64, BTreeMap<u32, u64>)>,
    /// The time at which the work of each replica was due, and that of the first entry that has left it undone.
    overdue: SortedMap<ShardId, (u64, u64)>,
}

impl Limits {
    pub(super) fn new(scenario: &Scenario, breaks_rules: bool) -> Self {
        Self {
            breaks_rules,
            may_fill_disks: scenario.faults.iter().any(|fault| fault.kind() == FaultKind::DiskFull),
            is_calm: scenario.faults.is_empty(),
            answer_time: scenario.answer_time.map(Duration::from_nanos),
            arrivals: BTreeMap::new(),
            done: SortedMap::new(),
            overdue: SortedMap::new(),
        }
    }

    pub(super) fn on_start(&mut self) {
        self.arrivals.clear();
        self.done.clear();
    }

    pub(super) fn on_request(&mut self, now: Instant, handle: RequestHandle, body: &ClientRequest) {
        let waits_for_news: bool =
            matches!(body, ClientRequest::Meeting { .. } | ClientRequest::Changes { .. });
        self.arrivals.extend(self.answer_time.filter(|_| !waits_for_news).map(|_| (handle, now)));
    }

    /// A call that is refused without cause would only count as failed, and a late answer not at all.
    pub(super) fn on_reply(
        &mut self,
        (own, time): (Instant, u64),
        handle: RequestHandle,
        reply: &ClientReply,
    ) -> Verdict {
        let has_cause: bool = match reply {
            ClientReply::Refused(Refusal::InvalidStep { .. }) => self.breaks_rules,
            ClientReply::Refused(Refusal::NoSpace { .. }) => self.may_fill_disks,
            ClientReply::Refused(Refusal::SnapshotTooOld { oldest, .. }) => {
                *oldest < Timestamp::MAX
            }
            _ => true,
        };
        require!(Limits, has_cause, "responds to a valid request with {reply:?}");
        let taken: Option<Duration> =
            self.arrivals.remove(&handle).map(|at| own.saturating_since(at));
        require!(
            Limits,
            time < FORMING || taken <= self.answer_time,
            "takes {taken:?} for {reply:?}"
        );
        Ok(())
    }

    pub(super) fn on_stored(&mut self, reply: &StorageReply) -> Verdict {
        match reply {
            StorageReply::Applied {
                shard,
                outcomes,
                summary: Some(Summary { expired, derived, due_ms, newest, .. }),
                ..
            } => {
                if let Some(due_ms) =
                    due_ms.filter(|due_ms| self.is_calm && *due_ms < newest.millis())
                {
                    let first: &mut (u64, u64) =
                        self.overdue.entry(*shard).or_insert_with(|| (due_ms, newest.millis()));
                    if first.0 != due_ms {
                        *first = (due_ms, newest.millis());
                    }
                    let time: u64 = newest.millis() - first.1;
                    require!(
                        Limits,
                        time <= OVERDUE_MS_MAX,
                        "leaves garbage collection of {shard} overdue for {time} ms"
                    );
                } else {
                    self.overdue.remove(shard);
                }
                let builds = derived.iter().flat_map(|derived| derived.builds());
                let indexed: BTreeMap<u32, u64> =
                    builds.map(|(id, build)| (id, build.keys_done)).collect();
                let Some((swept, before)) = self.done.insert(*shard, (expired.0, indexed)) else {
                    return Ok(());
                };
                let grown = |(id, done): (&u32, &u64)| {
                    done.saturating_sub(before.get(id).copied().unwrap_or(0))
                };
                let (swept, indexed): (u64, u64) =
                    (expired.0.saturating_sub(swept), self.done[shard].1.iter().map(grown).sum());
                let count: u64 = outcomes.len() as u64;
                require!(
                    Limits,
                    swept <= count * SWEPT_MAX && indexed <= count * INDEXED_MAX,
                    "sweeps {swept} and indexes {indexed} keys of {shard} in {count} entries"
                );
            }
            StorageReply::SnapshotInstalled { id, .. } => _ = self.done.remove(&id.shard),
            _ => {}
        }
        Ok(())
    }
}
