//! The state beside the rows.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use core::iter;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use super::work::LocalSummary;
use crate::eventual::{Progress, Span, Sum};
use crate::id::{KeyspaceId, NodeId, ShardId};
use crate::keyspace::Catalog;
use crate::machine::lost::Lost;

/// The rows of cells that wait for a time or a round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Queue {
    pub(super) count: u64,
    /// A key below which there is none of them, but perhaps many tombstones.
    pub(super) from: Bytes,
}

/// The state of a node's cells, except the rows.
///
/// - `sums` has the buckets with cells, and `stray_count` counts the cells that are not at home.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct Local {
    pub(super) catalog: Arc<Catalog>,
    pub(super) me: NodeId,
    pub(super) life: u64,
    /// The number of times that the store has given up something that it had written.
    pub(super) generation: u64,
    pub(super) progress: Progress,
    pub(super) sums: BTreeMap<(KeyspaceId, u16), Sum>,
    pub(super) stray_count: u64,
    /// The queues by time and by round.
    pub(super) queues: [Queue; 2],
    /// The bytes by which cells have shrunk, in all.
    pub(in crate::machine) freed_bytes: u64,
}

impl Local {
    pub(in crate::machine) fn summary(&self, lost: &Lost) -> LocalSummary {
        let first =
            |queue: &Queue| (queue.count > 0).then(|| (&queue.from[..]).try_get_u64().unwrap_or(0));
        let [due_ms, due_round] = self.queues.each_ref().map(first);
        let (catalog, progress) = (Arc::clone(&self.catalog), self.progress);
        let stray_count: u64 = self.stray_count;
        let (refill, losses) = (lost.next_step(), Arc::clone(&lost.eventual));
        LocalSummary { catalog, progress, stray_count, due_ms, due_round, refill, losses }
    }

    pub(in crate::machine) fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    pub(super) fn count_strays(&mut self) {
        let strays = self.ranges().filter(|(shard, span, _)| !self.is_home(span.keyspace, *shard));
        self.stray_count = strays.map(|(.., sum)| sum.count).sum();
    }

    /// The sums of the buckets in a span; none if the span is smaller than a bucket.
    pub(super) fn buckets(&self, span: Span) -> Option<impl Iterator<Item = (u16, Sum)>> {
        let (first, last) = span.buckets()?.into_inner();
        Some(
            self.sums
                .range((span.keyspace, first)..=(span.keyspace, last))
                .map(|(at, sum)| (at.1, *sum)),
        )
    }

    /// The sum of a span, if it is kept.
    pub(super) fn kept_sum(&self, span: Span) -> Option<Sum> {
        Some(self.buckets(span)?.map(|(_, sum)| sum).sum())
    }

    /// The shards that have cells here, also of dropped keyspaces.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (ShardId, Span, Sum)> {
        let count = self.catalog.ring.shard_count;
        let behind = |id: &KeyspaceId| Some(self.sums.range((*id, u16::MAX)..).next()?.0.0);
        let keyspaces = iter::successors(behind(&KeyspaceId::DEFAULT), behind);
        let spans = keyspaces.flat_map(move |id| {
            (1..=count).map(ShardId).map(move |it| (it, Span::of_shard(id, it, count)))
        });
        spans.filter_map(|(shard, span)| {
            Some((shard, span, self.kept_sum(span).filter(|it| it.count > 0)?))
        })
    }

    pub(super) fn is_home(&self, keyspace: KeyspaceId, shard: ShardId) -> bool {
        self.catalog.homes(keyspace, shard).contains(&self.me)
    }
}
