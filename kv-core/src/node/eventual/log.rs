//! The node's own log and its reads, and the way from their results to whatever waits for them.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use kv_types::eventual::{Body, Refused};
use kv_types::id::{LogId, LogIndex, NodeId, RequestHandle, ShardId, Term, Timestamp};
use kv_types::machine::{Command, LocalCommand, LocalOutcome, LocalQuery, Query, Summary};
use kv_types::read::{Answer, LocalAnswer};
use kv_types::storage::{
    Entry, GroupWrite, HardState, Outcome, Read, ReadError, RecoveredGroup, StorageRequest,
};
use kv_types::wire::{ClientReply, Refusal};

use super::Eventual;
use crate::node::Output;
use crate::node::shared::Core;
use crate::node::shared::phase::Phase;
use crate::observe::Stage;

/// The term of all entries.
const TERM: Term = Term(1);
/// The size of the unapplied entries from which writes and pushes are refused.
const PENDING_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The number of open reads from which questions of peers are left to their repetition.
const READS_MAX: usize = 1_024;

/// The receiver of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Nothing,
    /// A client's action on a key.
    Work(RequestHandle),
    /// A client that gets the result as it is.
    Client(RequestHandle),
    /// The question of a peer.
    Answer(NodeId, u64),
    /// The hints for a peer.
    Hints(NodeId),
    /// The pass with this number.
    Pass(NodeId, u64),
    Upkeep,
}

/// The end of the log, and the open reads.
#[derive(Debug, Default)]
pub(super) struct Log {
    last: LogIndex,
    floor: LogIndex,
    pub(super) applied: LogIndex,
    /// The entries that are not durable.
    entries: VecDeque<Entry>,
    /// The number of them that the store has not got.
    fresh_count: usize,
    /// The entries that are durable and not applied. A store that has stalled needs them again.
    unapplied: VecDeque<Entry>,
    pub(super) is_stalled: bool,
    pub(super) is_corrupt: bool,
    /// The entries that are not applied, with their sizes.
    pending: BTreeMap<LogIndex, (Purpose, usize)>,
    pending_bytes: usize,
    pub(super) reads: BTreeMap<RequestHandle, Purpose>,
    read_count: u64,
}

impl Log {
    pub(super) fn has_room(&self) -> bool {
        self.pending_bytes < PENDING_BYTES_MAX && !self.is_stalled
    }

    pub(super) fn takes_reads(&self) -> bool {
        self.reads.len() < READS_MAX
    }

    fn apply(&mut self, core: &mut Core, entries: Vec<Entry>) {
        self.unapplied.extend(entries.iter().cloned());
        if !self.is_stalled {
            let request = StorageRequest::Apply { shard: ShardId::LOCAL, entries };
            core.outbox.push(Output::Store(request));
        }
    }

    pub(super) fn check_invariants(&self) {
        let bytes: usize = self.pending.values().map(|(_, bytes)| bytes).sum();
        assert_eq!(self.pending_bytes, bytes, "unapplied entries are counted");
    }
}

impl Eventual {
    pub(super) fn propose(&mut self, command: LocalCommand, purpose: Purpose) {
        let (log, payload) = (&mut self.log, Command::Local(command.into()).encode());
        log.last = log.last.next();
        log.pending.insert(log.last, (purpose, payload.len()));
        log.pending_bytes += payload.len();
        log.entries.push_back(Entry {
            id: LogId { term: TERM, index: log.last },
            payload: payload.into(),
        });
        log.fresh_count += 1;
        self.is_touched = true;
    }

    /// Returns whether a read is one of the own cells.
    pub(crate) fn reads(&self, handle: RequestHandle) -> bool {
        self.log.reads.contains_key(&handle)
    }
}

impl Eventual {
    /// Applies what the last process has left. The answer brings the catalog, even without entries.
    pub(crate) fn replay(
        &mut self,
        core: &mut Core,
        RecoveredGroup { mut entries, applied, floor, .. }: RecoveredGroup,
    ) {
        entries.retain(|entry| entry.id.index > applied.index);
        let log = &mut self.log;
        (log.floor, log.last) =
            (floor.index, entries.last().map_or(applied, |entry| entry.id).index);
        log.apply(core, entries);
        self.release(core, applied);
    }

    /// Repeats the entries that the store has left out, once it has given up the corrupt rows that they need.
    pub(crate) fn follow_stall(&mut self, core: &mut Core) {
        let is_stalled: bool = core.corruption.stalled.contains(&ShardId::LOCAL);
        let is_corrupt: bool =
            core.corruption.ranges.iter().any(|it| it.rows.shard == ShardId::LOCAL);
        let was_corrupt: bool = mem::replace(&mut self.log.is_corrupt, is_corrupt);
        if mem::replace(&mut self.log.is_stalled, is_stalled) && !is_stalled {
            let entries: Vec<Entry> = mem::take(&mut self.log.unapplied).into();
            self.log.apply(core, entries);
        } else if was_corrupt {
            // Only the answer to an apply tells an idle node that it has rows to refill.
            self.log.apply(core, Vec::new());
        }
    }

    pub(super) fn append_local(&mut self, core: &mut Core) {
        let log = &mut self.log;
        let entries: Vec<Entry> =
            log.entries.range(log.entries.len() - log.fresh_count..).cloned().collect();
        log.fresh_count = 0;
        if let Some(first) = entries.first() {
            let hard_state = (first.id.index == LogIndex(1))
                .then(|| HardState { term: TERM, ..HardState::default() });
            core.append(vec![GroupWrite { shard: ShardId::LOCAL, hard_state, entries }]);
        }
    }

    pub(crate) fn on_durable(&mut self, core: &mut Core, last: LogId) {
        let log = &mut self.log;
        let entries: Vec<Entry> = log
            .entries
            .drain(..log.entries.partition_point(|it| it.id.index <= last.index))
            .collect();
        let Some(first) = entries.first() else { return };
        for (_, (purpose, _)) in log.pending.range(first.id.index..=last.index) {
            if let Purpose::Work(handle) = purpose {
                core.recorder.enter(core.now, *handle, Stage::Apply);
            }
        }
        log.apply(core, entries);
    }

    pub(crate) fn release(&mut self, core: &mut Core, floor: LogId) {
        if (self.log.floor.next()..=self.log.last).contains(&floor.index) && !planted!(OwnLogKept) {
            self.log.floor = floor.index;
            core.outbox
                .push(Output::Store(StorageRequest::Release { shard: ShardId::LOCAL, floor }));
        }
    }

    pub(crate) fn on_applied(
        &mut self,
        core: &mut Core,
        applied: LogId,
        outcomes: Vec<(LogIndex, Outcome)>,
        summary: Option<Summary>,
    ) {
        let (Phase::Running, Some(summary)) = (&core.phase, summary.and_then(|it| it.local)) else {
            return;
        };
        self.log.applied = applied.index;
        while self.log.unapplied.pop_front_if(|it| it.id.index <= applied.index).is_some() {}
        self.on_local_summary(core, *summary);
        for (index, outcome) in outcomes {
            let Some((purpose, bytes)) = self.log.pending.remove(&index) else { continue };
            self.log.pending_bytes -= bytes;
            match (purpose, if let Outcome::Local(it) = outcome { Some(*it) } else { None }) {
                (Purpose::Work(handle), Some(LocalOutcome::Updated(result))) => {
                    self.on_updated(core, handle, result)
                }
                (Purpose::Work(handle), _) => self.give_up_work(core, handle),
                (Purpose::Answer(node, id), Some(LocalOutcome::Merged(refused))) => {
                    self.tell(core, node, id, Body::Stored(refused))
                }
                (Purpose::Answer(node, id), _) => {
                    self.tell(core, node, id, Body::Stored(Refused::All))
                }
                (Purpose::Upkeep, outcome) => self.on_kept_up(core, outcome.as_ref()),
                _ => {}
            }
        }
    }

    pub(super) fn read_local(&mut self, core: &mut Core, query: LocalQuery, purpose: Purpose) {
        let log = &mut self.log;
        log.read_count += 1;
        // A driver holds a read back while its client takes no answers. It counts its handles upwards.
        let own = RequestHandle(u64::MAX - log.read_count);
        let handle = if let Purpose::Work(handle) | Purpose::Client(handle) = purpose {
            handle
        } else {
            own
        };
        log.reads.insert(handle, purpose);
        core.recorder.enter(core.now, handle, Stage::Read);
        let (shard, query) = (ShardId::LOCAL, Query::Local(query.into()));
        let read = Read { handle, shard, at_least: log.applied, timestamp: Timestamp::MAX, query };
        core.outbox.push(Output::Store(StorageRequest::Read(read)));
    }

    pub(crate) fn on_read(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        result: Result<Answer, ReadError>,
    ) {
        match (self.log.reads.remove(&handle), result) {
            (Some(purpose), Ok(Answer::Local(answer))) => {
                self.on_local_answer(core, purpose, *answer)
            }
            (Some(Purpose::Client(_)), Err(ReadError::Damaged(damage)))
                if !planted!(DamageCalledOverload) =>
            {
                core.reply(
                    handle,
                    ClientReply::Refused(Refusal::Damaged { node: core.config.id, damage }),
                );
            }
            (
                Some(Purpose::Client(_) | Purpose::Work(_)),
                Err(ReadError::Corrupt(range) | ReadError::Lost(range)),
            ) if !planted!(DamageCalledOverload) => self.refuse_as_corrupt(core, handle, &range),
            (Some(Purpose::Pass(node, _)), Err(_)) => self.end_pass(core, node, false),
            (Some(Purpose::Hints(node)), Err(_)) => {
                self.peers.get_mut(&node).into_iter().for_each(|it| it.is_handing_over = false);
            }
            (Some(Purpose::Client(_)), result) => {
                core.reply(
                    handle,
                    result.map_or(ClientReply::Refused(Refusal::Overloaded), Into::into),
                );
            }
            (Some(Purpose::Work(_)), _) => self.give_up_work(core, handle),
            _ => {}
        }
    }

    fn on_local_answer(&mut self, core: &mut Core, purpose: Purpose, answer: LocalAnswer) {
        match (purpose, answer) {
            (Purpose::Work(handle), LocalAnswer::Cells(cells)) => {
                self.on_fetched(core, handle, core.config.id, cells)
            }
            (Purpose::Client(handle), LocalAnswer::Buckets(id, buckets)) => {
                self.tell_holdings(core, handle, id, buckets)
            }
            (Purpose::Answer(node, id), LocalAnswer::Cells(cells)) => {
                self.tell(core, node, id, Body::Fetched(cells))
            }
            (Purpose::Answer(node, id), LocalAnswer::Verdicts(it)) => {
                self.tell(core, node, id, Body::Compared(it))
            }
            (Purpose::Hints(node), LocalAnswer::Cells(cells)) => self.push_hints(core, node, cells),
            (Purpose::Pass(node, number), answer) => self.on_pass_read(core, node, number, answer),
            (purpose, answer) => unreachable!("{answer:?} was not read for {purpose:?}"),
        }
    }
}
