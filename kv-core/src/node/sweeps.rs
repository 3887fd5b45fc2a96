//! The times at which the leader of a shard proposes a sweep ([`machine`](crate::machine)).
//!
//! A sweep gets its timestamp like a write. The node's own clock only decides when to ask: a sweep
//! that comes too early removes nothing, and one that comes late keeps space for longer. All shards of
//! a node take turns, with a pause after each, so that the store has most of its time for clients.
//!
//! **May touch:** the work that waits for timestamps, to add a sweep.

use core::time::Duration;

use super::shared::Core;
use super::shared::waiting::{AwaitingTimestamp, Hold, ReplyTo, Work};
use crate::id::ShardId;
use crate::tables::SortedMap;
use crate::time::Instant;

/// The time from one sweep to the next in the store of a node, over all of its replicas.
const PAUSE: Duration = Duration::from_micros(3_600);
/// The longest pause of a node that leads few of its replicas.
const PAUSE_MAX: Duration = Duration::from_millis(30);
/// The least wait of a shard that is not behind, so that many keys share an entry.
const WAIT_MIN: Duration = Duration::from_millis(250);
/// The longest wait of a shard that has anything to wait for. An idle node knows only an old time.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The sweeps that a node has planned.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    planned: SortedMap<ShardId, Instant>,
    paused_until: Option<Instant>,
}

impl Sweeps {
    /// The next sweep with its time.
    pub(super) fn next(&self) -> Option<(Instant, ShardId)> {
        let (at, shard) = self.planned.iter().map(|(shard, at)| (*at, *shard)).min()?;
        Some((self.paused_until.map_or(at, |until| until.max(at)), shard))
    }
}

impl Sweeps {
    /// Plans the next sweep of a shard, unless an earlier one is planned.
    pub(super) fn plan(&mut self, core: &mut Core, shard: ShardId) {
        if let Some(at) = time_to_next(core, shard).map(|wait| core.now + wait) {
            let planned = self.planned.entry(shard).or_insert(at);
            *planned = at.min(*planned);
        }
    }

    pub(super) fn on_timeout(&mut self, core: &mut Core) {
        let Some((_, shard)) = self.next().filter(|(at, _)| *at <= core.now) else { return };
        self.planned.remove(&shard);
        // The other leaders fill the rest of the time.
        let led_count = core.replicas.values().filter(|replica| replica.is_leader()).count();
        let pause = PAUSE * core.replicas.len().max(1) as u32 / led_count.max(1) as u32;
        self.paused_until = Some(core.now + pause.min(PAUSE_MAX));
        if time_to_next(core, shard).is_some()
            && let Some(replica) = core.replicas.get_mut(&shard)
        {
            replica.locking.is_sweeping = true;
            mark!(SweepBegun);
            let (reply_to, work, hold) = (ReplyTo::Nobody, Work::Sweep, Hold::Sweep);
            core.register_work(shard, AwaitingTimestamp { reply_to, work, bytes: 0, hold });
        }
    }
}

/// The time until a shard needs a sweep of this node; none if it needs none.
fn time_to_next(core: &Core, shard: ShardId) -> Option<Duration> {
    let replica = core.replicas.get(&shard)?;
    let summary = replica.summary.as_ref()?;
    if !replica.knows_its_past() || replica.locking.is_sweeping || core.check_states(shard).is_err()
    {
        return None;
    }
    if summary.is_behind {
        return Some(PAUSE / 2);
    }
    let clock = core.newest_time(shard).millis();
    let due = summary.due_ms.map(|due| Duration::from_millis(due.saturating_sub(clock)));
    // The watermark moves only with writes.
    let step = summary.awaits_watermark.then(|| core.config.retention / 8);
    due.into_iter().chain(step).min().map(|wait| wait.clamp(WAIT_MIN, WAIT_MAX))
}
