//! Spans of requests whose callers record a trace.
//!
//! A trace is no part of a log entry. The leader tells the followers in a message of its own which
//! entry is traced; if that message is lost, so are their spans and nothing else.

use alloc::vec::Vec;

use kv_types::id::{LogIndex, RequestHandle, ShardId};
use kv_types::wire::PeerMessage;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Core;
use super::waiting::ReplyTo;
use crate::observe::{Ending, Span, Stage, Stopwatch, TraceParent};

impl Core {
    /// The id of another span; none if the node records no spans now. It is not drawn from the node's
    /// random numbers, on which decisions depend.
    fn next_span(&mut self) -> Option<u64> {
        self.recorder.span_count += 1;
        let id = xxh3_64_with_seed(&self.recorder.span_count.to_le_bytes(), self.rounds.boot);
        (self.config.traces && self.recorder.has_room_for_span()).then_some(id.max(1))
    }

    pub(super) fn begin_span(&mut self, handle: RequestHandle, parent: TraceParent) {
        if let (Some(id), Some(watch)) = (self.next_span(), self.recorder.requests.get_mut(&handle))
        {
            watch.trace(parent, id);
        }
    }

    pub(super) fn end_span(&mut self, watch: &mut Stopwatch, ending: Ending) {
        let Some(trace) = watch.trace.take() else { return };
        let mut span = Span::new(trace.parent, trace.id, watch.shard, ending);
        span.operation = watch.operation;
        span.begun_at = self.own_wall().saturating_sub(self.now.saturating_since(watch.begun_at));
        span.stages = trace.laps;
        span.waited_for = self.cause(watch);
        self.recorder.spans.push_back(span);
    }

    /// Notes that a request has become the entry at `index`.
    pub(crate) fn time_proposal(&mut self, shard: ShardId, index: LogIndex, reply_to: ReplyTo) {
        let stage = if planted!(SyncCountsAsMajority) { Stage::Majority } else { Stage::Sync };
        let watch = self.recorder.enter(self.now, reply_to, stage);
        let Some(trace) = watch.and_then(|watch| watch.trace.as_ref()) else { return };
        let parent = TraceParent { span_id: trace.id, ..trace.parent };
        let members = self.replicas[&shard].group.configuration().members();
        for member in members.filter(|member| *member != self.config.id) {
            self.outbox.send(member, PeerMessage::Traced { shard, index, parent });
        }
    }

    /// As follower: begins the span of an entry that is on its way.
    pub(crate) fn on_traced(&mut self, shard: ShardId, index: LogIndex, parent: TraceParent) {
        if let Some(id) = self.next_span() {
            let mut watch = Stopwatch::start(self.now, None, shard);
            watch.trace(parent, id);
            self.recorder.entries.entry((shard, index)).or_insert(watch);
        }
    }

    /// As follower: notes how far the traced entries have come in this step.
    pub(crate) fn time_traced_entries(&mut self) {
        let mut applied: Vec<(ShardId, LogIndex)> = Vec::new();
        for (&(shard, index), watch) in &mut self.recorder.entries {
            let Some(replica) = self.replicas.get(&shard) else { continue };
            let marks = [
                (replica.store_applied, Stage::Reply),
                (replica.group.applied_index(), Stage::Apply),
                (replica.group.persisted_index(), Stage::Majority),
                (replica.group.last().index, Stage::Sync),
            ];
            match marks.into_iter().find(|(mark, _)| index <= *mark) {
                Some((_, Stage::Reply)) => applied.push((shard, index)),
                Some((_, stage)) if stage != watch.stage => watch.enter(self.now, stage),
                Some(_) | None => {}
            }
        }
        for place in applied {
            if let Some(watch) = &mut self.recorder.entries.remove(&place) {
                self.recorder.count(self.now, watch, Ending::Ok);
                self.end_span(watch, Ending::Ok);
            }
        }
    }
}
