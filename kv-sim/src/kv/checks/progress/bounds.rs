//! The time limits of the progress check, derived from the scenario. Times are true times in nanoseconds.

use kv_types::connection::{ATTEMPT_INTERVAL, UNDELIVERED_MAX};

use crate::engine::{FaultSpec, Health, Latency, MILLION};
use crate::scenario::Scenario;

const SECOND: u64 = 1_000_000_000;
/// How long a request may wait for a lock.
const LOCK_TIMEOUT: u64 = 10 * SECOND;
/// How long a lost message holds up its connection.
const RETRANSMISSION: u64 = SECOND / 5;
/// The size of a disk operation that a step may have to wait for, such as a compaction.
const WRITE_BYTES: u64 = 1 << 20;
/// The chance that lost messages alone make one election exceed the limit.
const BAD_LUCK: f64 = 1e-8;

#[derive(Debug)]
pub(super) struct Bounds {
    /// How long after a fault the cluster may still act on what was true before.
    pub(super) aftereffect: u64,
    /// The longest time in which a group may neither commit nor change its term or leader.
    pub(super) step: u64,
    /// The same for a leader that has requests which may wait for locks, and answers none.
    pub(super) locked_step: u64,
    /// The most changes of term or leader without a commit; none if split votes are likely.
    pub(super) election_count: Option<u32>,
}

impl Bounds {
    /// Returns `None` if the network or the disks are too bad for Raft to promise anything.
    pub(super) fn new(scenario: &Scenario, health: &Health) -> Option<Self> {
        let (mut loss_rate, mut lateness, mut drift): (u32, u64, u32) = (0, 0, 0);
        for fault in &scenario.faults {
            match *fault {
                FaultSpec::Loss { rate } => loss_rate += rate,
                // A vote that comes too late is as good as lost, and a late heartbeat revives a dead leader.
                FaultSpec::Reorder { rate, delay_max } => {
                    (loss_rate, lateness) = (loss_rate + rate, lateness + delay_max);
                }
                FaultSpec::Duplicate { delay_max, .. } => lateness += delay_max,
                FaultSpec::ClockDrift { drift_max, .. } => drift = drift_max,
                _ => {}
            }
        }
        let (cluster, disk) = (&scenario.cluster, &scenario.disk);
        // One message and the write that it causes.
        let hop = |time: fn(&Latency) -> u64| {
            let links = scenario.network.links.iter().map(|link| &link.latency);
            let latency: u64 = links.map(time).fold(time(&scenario.network.latency), u64::max);
            latency + time(&disk.sync) + cluster.gather
        };
        let usual_hop: u64 = hop(|latency| latency.mean.unwrap_or(latency.max));
        let mut longest_hop: u64 =
            hop(|latency| latency.max) + WRITE_BYTES * disk.byte_picos / 1_000;
        let round_loss: f64 = 2.0 * f64::from(loss_rate) / f64::from(MILLION);
        if round_loss >= 0.5 || 3 * usual_hop > cluster.election_min {
            return None;
        }
        // A follower waits for its timeout, may give the others a head start, and may then be refused by a voter that
        // has heard the leader later. A leader without a quorum steps down sooner than that.
        let mut timeouts: u64 = 3;
        let mut aftereffect: u64 = lateness;
        if health.has_connections {
            aftereffect += (UNDELIVERED_MAX + ATTEMPT_INTERVAL).as_nanos() as u64;
            longest_hop += if loss_rate > 0 { RETRANSMISSION } else { 0 };
        } else {
            let chances =
                std::iter::successors(Some(round_loss), |chance| Some(chance * round_loss));
            timeouts += chances.take_while(|chance| *chance > BAD_LUCK).count() as u64;
        }
        if cluster.watches_runs {
            // A starting node waits for its peers to check its disk.
            aftereffect += SECOND;
        }
        let by_slow_clock = |time: u64| time / u64::from(MILLION - drift) * u64::from(MILLION);
        let step: u64 = timeouts * cluster.election_max + 4 * cluster.heartbeat + 8 * longest_hop;
        let are_splits_rare: bool = loss_rate <= MILLION / 20
            && cluster.election_max - cluster.election_min >= 12 * usual_hop;
        Some(Self {
            aftereffect: by_slow_clock(aftereffect),
            step: by_slow_clock(step),
            locked_step: by_slow_clock(step + LOCK_TIMEOUT),
            election_count: are_splits_rare.then_some(20),
        })
    }
}
