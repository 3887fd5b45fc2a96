//! The choice of a near replica for sequential and stale reads. It goes by response times, so it needs no zones.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::NodeId;

/// One in this many reads goes to any replica, so that one which has become faster is noticed.
const PROBE_INTERVAL: u64 = 32;
/// A smaller difference is noise, and reads should be shared among equally near replicas.
const TOLERANCE: Duration = Duration::from_micros(250);

/// The recent response times of nodes.
#[derive(Debug, Default)]
pub(super) struct Proximity {
    times: BTreeMap<NodeId, Duration>,
    read_count: u64,
}

impl Proximity {
    /// Notes a response time. A fast one proves that the node is near, while a slow one may have other causes, such as
    /// a question to the leader. So the estimate falls at once, and rises in steps.
    pub(super) fn on_response(&mut self, node: NodeId, time: Duration) {
        let estimate: &mut Duration = self.times.entry(node).or_insert(time);
        *estimate = time.min(*estimate + *estimate / 4 + TOLERANCE / 4);
    }

    /// Leaves a node to the probes, because it has rejected a read or not responded.
    pub(super) fn on_failure(&mut self, node: NodeId, timeout: Duration) {
        self.times.insert(node, timeout);
    }

    /// Keeps the replicas that are about as near as the nearest one. One that was never asked counts as near.
    pub(super) fn retain_near(&mut self, replicas: &mut Vec<&NodeId>) {
        planted!(ReadsIgnoreDistance, return);
        self.read_count += 1;
        let best: Option<&Duration> = replicas.iter().filter_map(|it| self.times.get(it)).min();
        if let Some(best) = best.filter(|_| !self.read_count.is_multiple_of(PROBE_INTERVAL)) {
            replicas
                .retain(|it| self.times.get(it).is_none_or(|time| *time <= *best * 2 + TOLERANCE));
        }
    }
}
