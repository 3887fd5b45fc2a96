//! The choice of a near replica for sequential and stale reads. It goes by response times, so it needs no zones.
//!
//! A slow response proves little: a follower may have had to ask its leader. Judging by a few would send most reads to
//! the leader, which they are meant to spare. So a replica is far only if even its fastest recent response was clearly
//! slower than a typical one of another replica.

use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::NodeId;
use kv_types::tables::SortedMap;
use kv_types::time::Instant;

/// One in this many reads may go to a far replica, so that one which has become faster is noticed.
const PROBE_INTERVAL: u64 = 32;
/// The number of responses by which a node is judged.
const SAMPLES: usize = 16;
/// A smaller difference is noise.
const TOLERANCE: Duration = Duration::from_micros(250);
/// How long a node is avoided after a failure. This doubles with each one in a row, up to so many times.
const BACKOFF: Duration = Duration::from_millis(100);
const DOUBLINGS_MAX: u32 = 6;

/// The recent response times of nodes.
#[derive(Debug, Default)]
pub(super) struct Proximity {
    nodes: SortedMap<NodeId, Responses>,
    read_count: u64,
}

#[derive(Debug, Default)]
struct Responses {
    /// A ring buffer. It starts with zeros, so a node is near until it is full.
    times: [Duration; SAMPLES],
    count: usize,
    fastest: Duration,
    median: Option<Duration>,
    failure_count: u32,
    avoided_until: Instant,
}

impl Proximity {
    pub(super) fn on_response(&mut self, node: NodeId, time: Duration) {
        let node: &mut Responses = self.nodes.entry(node).or_default();
        node.times[node.count % SAMPLES] = time;
        (node.count, node.failure_count) = (node.count + 1, 0);
        let mut sorted: [Duration; SAMPLES] = node.times;
        sorted.sort_unstable();
        (node.fastest, node.median) =
            (sorted[0], (node.count >= SAMPLES).then_some(sorted[SAMPLES / 2]));
    }

    /// A node has rejected a read or not responded. If it is the nearest, every read would otherwise try it first.
    pub(super) fn on_failure(&mut self, node: NodeId, now: Instant) {
        let node: &mut Responses = self.nodes.entry(node).or_default();
        node.avoided_until = now + BACKOFF * (1 << node.failure_count);
        node.failure_count = DOUBLINGS_MAX.min(node.failure_count + 1);
    }

    /// Keeps the replicas that are working and near, and at least one.
    pub(super) fn retain_near(&mut self, now: Instant, replicas: &mut Vec<&NodeId>) {
        planted!(ReadsIgnoreDistance, return);
        self.read_count += 1;
        let works = |node: &&NodeId| self.nodes.get(node).is_none_or(|it| now >= it.avoided_until);
        if replicas.iter().any(works) {
            replicas.retain(works);
        }
        let best: Option<Duration> =
            replicas.iter().filter_map(|it| self.nodes.get(it)?.median).min();
        if let Some(best) = best.filter(|_| !self.read_count.is_multiple_of(PROBE_INTERVAL)) {
            replicas.retain(|node| {
                self.nodes.get(node).is_none_or(|it| it.fastest <= best * 2 + TOLERANCE)
            });
        }
    }
}
