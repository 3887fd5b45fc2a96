//! The times at which the leader of a shard proposes a sweep ([`machine`](kv_types::machine)).
//!
//! A sweep gets its timestamp like a write. The node's own clock only decides when to ask: a sweep
//! that comes too early removes nothing, and one that comes late keeps space for longer. All shards of
//! a node take turns, with a pause after each, so that the store has most of its time for clients.
//!
//! The expiry of etcd leases is planned in the same way, at a fixed interval while there are any.
//!
//! **May touch:** the work that waits for timestamps or locks, to add a sweep or an expiry.

use core::time::Duration;

use kv_types::id::ShardId;
use kv_types::machine::EtcdSummary;
use kv_types::time::Instant;

use super::shared::Core;
use super::shared::waiting::{AwaitingTimestamp, Hold, ReplyTo, Work};
use crate::tables::SortedMap;

/// The time from one sweep to the next in the store of a node, over all of its replicas.
const PAUSE: Duration = Duration::from_micros(3_600);
/// The longest pause of a node that leads few of its replicas.
const PAUSE_MAX: Duration = Duration::from_millis(30);
/// The least wait of a shard that is not behind, so that many keys share an entry.
const WAIT_MIN: Duration = Duration::from_millis(250);
/// The longest wait of a shard that has anything to wait for. An idle node knows only an old time.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The time between two searches for expired etcd leases, as in etcd.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Sweep,
    Expiry,
}

/// The sweeps that a node has planned.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    planned: SortedMap<(ShardId, Job), Instant>,
    paused_until: Option<Instant>,
}

impl Sweeps {
    /// The next sweep with its time.
    pub(super) fn next(&self) -> Option<(Instant, ShardId)> {
        self.next_job().map(|(at, (shard, _))| (at, shard))
    }

    fn next_job(&self) -> Option<(Instant, (ShardId, Job))> {
        let (at, job) = self.planned.iter().map(|(job, at)| (*at, *job)).min()?;
        Some((self.paused_until.map_or(at, |until| until.max(at)), job))
    }

    /// Plans the next sweep of a shard, unless an earlier one is planned.
    pub(super) fn plan(&mut self, core: &mut Core, shard: ShardId) {
        let expiry = leases_to_expire(core, shard)
            .map(|it| if it.has_expired { PAUSE / 2 } else { EXPIRY_INTERVAL });
        for (job, wait) in [(Job::Sweep, time_to_next(core, shard)), (Job::Expiry, expiry)] {
            if let Some(at) = wait.map(|wait| core.now + wait) {
                let planned = self.planned.entry((shard, job)).or_insert(at);
                *planned = at.min(*planned);
            }
        }
    }

    pub(super) fn on_timeout(&mut self, core: &mut Core) {
        let Some((_, (shard, job))) = self.next_job().filter(|(at, _)| *at <= core.now) else {
            return;
        };
        self.planned.remove(&(shard, job));
        // The other leaders fill the rest of the time.
        let led_count = core.replicas.values().filter(|replica| replica.is_leader()).count();
        let pause = PAUSE * core.replicas.len().max(1) as u32 / led_count.max(1) as u32;
        self.paused_until = Some(core.now + pause.min(PAUSE_MAX));
        let (reply_to, bytes) = (ReplyTo::Nobody, 0);
        if job == Job::Sweep
            && time_to_next(core, shard).is_some()
            && let Some(replica) = core.replicas.get_mut(&shard)
        {
            replica.locking.is_sweeping = true;
            mark!(SweepBegun);
            let (work, hold) = (Work::Sweep, Hold::Sweep);
            core.register_work(shard, AwaitingTimestamp { reply_to, work, bytes, hold });
        } else if job == Job::Expiry
            && let Some(EtcdSummary { keyspace, .. }) = leases_to_expire(core, shard)
            && let Some(replica) = core.replicas.get_mut(&shard)
        {
            replica.locking.is_expiring = true;
            let (work, hold) =
                (Work::ExpireLeases { keyspace, elapsed_ms: 0 }, Hold::EtcdExpiry(keyspace));
            core.register_etcd_work(
                shard,
                keyspace,
                AwaitingTimestamp { reply_to, work, bytes, hold },
            );
        }
    }
}

/// The etcd keyspace of a shard, if this node has to expire its leases.
fn leases_to_expire(core: &Core, shard: ShardId) -> Option<EtcdSummary> {
    let replica = core.replicas.get(&shard)?;
    let etcd: EtcdSummary = replica.summary.as_ref()?.etcd.filter(|etcd| etcd.has_leases)?;
    let may_propose: bool = replica.knows_its_past() && core.check_states(shard).is_ok();
    (may_propose && !replica.locking.is_expiring).then_some(etcd)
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
