//! Finding out that this node is a much worse leader than a peer would be, whatever the cause.
//!
//! **The rule:** a node is slow if its [quorum time](series) exceeds three times that of a peer by [`MARGIN`].
//! It is applied in three stages, each of which costs more than the one before and can end the suspicion:
//!
//! 1. A leader watches the heartbeats and log writes that it makes anyway. In a fast cluster nothing else happens.
//! 2. It compares its quorum time with those of the other voters. This acquits it if all are equally slow or distant.
//! 3. It stops taking requests, finishes those that it has, and compares again, now with the same synthetic load on
//!    every node. This acquits it if it was merely busy: the load would follow the leadership to the next node.
//!
//! A slow node keeps comparing itself as a follower. It recovers only by meeting a stricter bound several times in a
//! row, and then waits out a probation that doubles with each relapse, so leadership does not flap.
//!
//! A node that is too slow to get through these stages is replaced by its followers: see [`watchdog`].
//!
//! **May touch:** `faster_peer` and `probation_until`, by which leaderships are handed over; the outbox. It may
//! have a replica repeat a write, or step down.

mod series;
pub(crate) mod watchdog;

use alloc::vec;
use core::mem;
use core::time::Duration;

use bytes::Bytes;
use kv_types::id::{NodeId, ShardId};
use kv_types::time::Instant;
use kv_types::wire::{PeerMessage, Probe, ProbeReply};

use crate::node::shared::Core;
use crate::node::shared::echo::Echo;
use crate::node::shared::replica::Replica;
use crate::observe::Demotion;
use crate::tables::SortedMap;
use series::{PROBES_PER_HEARTBEAT, Series, quorum_time, time_limit};

/// A smaller difference is within the noise of schedulers and disks, and not worth aborting transactions for.
const MARGIN: Duration = Duration::from_millis(20);
const SLOW_FACTOR: u32 = 3;
const RECOVERED_FACTOR: u32 = 2;
/// The number of comparisons in a row that show a recovery.
const RECOVERY_COUNT: u32 = 3;
/// A slow heartbeat adds this much suspicion and a fast one takes off 1, so intermittent trouble adds up too.
const SUSPICION_STEP: u32 = 4;
/// The suspicion that starts a comparison: 20 slow heartbeats in a row.
const SUSPICION_MAX: u32 = 20 * SUSPICION_STEP;
/// The time between two comparisons of a slow node, and the first backoff of a busy one.
const PAUSE: Duration = Duration::from_secs(2);
/// The most doublings of a backoff, and the time after which they are forgotten.
const DOUBLINGS_MAX: u32 = 5;
const MEMORY: Duration = Duration::from_secs(900);
/// As much as one append carries.
const PADDING_BYTES_MAX: u64 = 256 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Watching,
    Comparing,
    Draining {
        until: Instant,
    },
    Confirming,
    Slow {
        fast_count: u32,
    },
}

/// An exponential backoff.
#[derive(Debug, Default)]
struct Backoff {
    doublings: u32,
    forgotten_at: Instant,
}

impl Backoff {
    fn next_end(&mut self, now: Instant, first: Duration) -> Instant {
        self.doublings =
            if now < self.forgotten_at { DOUBLINGS_MAX.min(self.doublings + 1) } else { 0 };
        self.forgotten_at = now + MEMORY;
        now + first * (1 << self.doublings)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Slowness {
    stage: Stage,
    suspicion: u32,
    /// The start of the current series of slow heartbeats.
    slow_since: Option<Instant>,
    /// True if the current comparison began with such a series, which may be over by stage 3.
    began_at_onset: bool,
    /// Until then, the next series goes straight to stage 3.
    retry_until: Instant,
    /// The bytes written to the log as of the last heartbeat, and their smoothed number per heartbeat.
    written_bytes: u64,
    write_rate: u64,
    /// The shard whose voters are compared, and the synthetic load of each probe.
    shard: ShardId,
    padding: Bytes,
    /// No comparison starts before this time.
    next_at: Instant,
    comparison_count: u64,
    own: Option<Series>,
    /// This node's part in the latest comparison of each peer.
    invited: SortedMap<NodeId, Series>,
    busy: Backoff,
    probation: Backoff,
    demotion: Option<(Instant, Demotion)>,
}

impl Slowness {
    /// Returns whether new requests should wait in the driver.
    pub(crate) fn pauses_requests(&self, core: &Core) -> bool {
        planted!(BusyTakenForSlow, return false);
        matches!(self.stage, Stage::Draining { .. } | Stage::Confirming) && !core.is_stopping
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let own: Option<Instant> = match (&self.own, self.stage) {
            (Some(series), _) => series.due_at,
            (None, Stage::Draining { .. } | Stage::Slow { .. }) => Some(self.next_at),
            (None, Stage::Watching | Stage::Comparing | Stage::Confirming) => None,
        };
        if self.invited.is_empty() {
            return own;
        }
        self.invited.values().filter_map(|series| series.due_at).chain(own).min()
    }

    /// Stage 1, at each heartbeat of a leader. `lateness` is the time for which that heartbeat was overdue.
    pub(crate) fn on_heartbeat(&mut self, core: &mut Core, lateness: Duration) {
        let total: u64 = core.unwritten.total_bytes;
        self.write_rate =
            (15 * self.write_rate + total - mem::replace(&mut self.written_bytes, total)) / 16;
        let local: Duration = lateness + core.disk.sync_time(core.now);
        let is_slow_now = suspicious_shard(core, |it| local + it.current_delay(core.now)).is_some();
        self.slow_since = is_slow_now.then(|| self.slow_since.unwrap_or(core.now));
        if self.stage != Stage::Watching {
            return;
        }
        let heartbeat: Duration = core.config.timings.heartbeat;
        let is_onset: bool = self.slow_since.is_some_and(|since| core.now < since + heartbeat * 2);
        if is_onset && core.now < mem::take(&mut self.retry_until) {
            self.stage = self.drain(core);
            return;
        }
        let stalled: Duration = core.stalls.mean_delay(core.now);
        let local: Duration = local + stalled;
        let Some((_, shard)) = suspicious_shard(core, |echo| local + echo.delay(core.now)) else {
            self.suspicion = self.suspicion.saturating_sub(1);
            return;
        };
        // A paused process skips heartbeats. One long pause is no pattern, though.
        let skipped: u32 =
            (lateness.as_nanos() / core.config.timings.heartbeat.as_nanos()).min(4) as u32;
        self.suspicion = SUSPICION_MAX.min(self.suspicion + SUSPICION_STEP * (1 + skipped));
        // If the node is slow only part of the time, a stage must fit into one of its slow periods.
        let lasting: Duration = heartbeat * if self.comparison_count == 0 { 19 } else { 40 };
        let is_lasting: bool = self.slow_since.is_some_and(|since| core.now >= since + lasting);
        let is_due: bool = is_onset || is_lasting || stalled >= MARGIN;
        if self.suspicion == SUSPICION_MAX && core.now >= self.next_at && is_due {
            self.began_at_onset = is_onset;
            (self.suspicion, self.shard, self.padding) = (0, shard, Bytes::new());
            self.compare(core, Stage::Comparing);
        }
    }

    pub(crate) fn on_timeout(&mut self, core: &mut Core) {
        self.invited.retain(|peer, _| core.links.contains_key(peer));
        self.invited.values_mut().for_each(|series| series.send_due(core));
        if let Some(series) = &mut self.own {
            series.send_due(core);
            // Peers that are unreachable prove nothing either way.
            if series.due_at.is_none() {
                self.conclude(core, None);
            }
        } else if core.now >= self.next_at {
            match self.stage {
                Stage::Draining { until }
                    if core.now < until && core.replicas.values().any(has_work) =>
                {
                    self.next_at = core.now + MARGIN;
                }
                Stage::Draining { .. } => self.compare(core, Stage::Confirming),
                Stage::Slow { .. } => self.compare(core, self.stage),
                Stage::Watching | Stage::Comparing | Stage::Confirming => {}
            }
        }
    }

    pub(crate) fn on_probe(&mut self, core: &mut Core, from: NodeId, probe: Probe) {
        let Probe { comparison, number, shard, padding } = probe;
        let is_current = |series: &&Series| series.comparison == comparison;
        if let Some(shard) = shard
            && self.invited.get(&from).filter(is_current).is_none()
        {
            let mut series = Series::new(core.now, comparison, shard, padding, Some(from));
            series.send_due(core);
            self.invited.insert(from, series);
        }
        let series: Option<&Series> = self.invited.get(&from).filter(is_current);
        let result_micros: Option<u32> = series.and_then(|series| series.result(core)).map(micros);
        let sync_micros: u32 = micros(core.disk.sync_time(core.now));
        let reply = ProbeReply { comparison, number, sync_micros, result_micros };
        core.outbox.send(from, PeerMessage::ProbeReply(reply));
    }

    /// Returns true if this reply has shown the node to be slow.
    pub(crate) fn on_reply(&mut self, core: &mut Core, from: NodeId, reply: ProbeReply) -> bool {
        let is_for = |series: &&mut Series| series.comparison == reply.comparison;
        if let Some(series) = self.invited.values_mut().find(is_for) {
            series.on_reply(core, from, reply);
            series.due_at = series.due_at.filter(|_| series.result(core).is_none());
        }
        let Some(series) = self.own.as_mut().filter(is_for) else { return false };
        series.on_reply(core, from, reply);
        let Some(times) = series.result(core).zip(series.fastest_peer(core)) else { return false };
        self.conclude(core, Some(times));
        core.faster_peer.is_some()
    }

    /// The last demotion, while an operator may still want to know about it.
    pub(crate) fn demotion(&self, core: &Core) -> Option<Demotion> {
        let (at, mut demotion) = self.demotion.clone()?;
        let age: Duration = core.now.saturating_since(at);
        (demotion.age_micros, demotion.is_slow) =
            (age.as_micros() as u64, core.faster_peer.is_some());
        demotion.shards.retain(|shard| !core.replicas.get(shard).is_some_and(Replica::is_leader));
        (demotion.is_slow || age < MEMORY).then_some(demotion)
    }

    fn compare(&mut self, core: &mut Core, stage: Stage) {
        self.stage = stage;
        self.comparison_count += 1;
        // The last writes may have waited behind the load, or date from before a recovery, so time a new one.
        if stage != Stage::Comparing
            && core.disk.sync_time(core.now) >= MARGIN / 2
            && let Some(replica) = core.replicas.get_mut(&self.shard).filter(|_| !core.disk.is_full)
        {
            replica.group.rewrite_hard_state();
            core.touched.insert(self.shard);
        }
        let comparison: u64 = core.rounds.boot.wrapping_add(self.comparison_count);
        let mut series = Series::new(core.now, comparison, self.shard, self.padding.clone(), None);
        series.send_due(core);
        let has_peers =
            |replica: &Replica| !replica.group.is_quorum(|voter| voter == core.config.id);
        if core.replicas.get(&self.shard).is_some_and(has_peers) {
            self.own = Some(series);
        } else {
            // The replicas have moved, and the node will be judged anew when it leads again.
            (self.stage, core.faster_peer) = (Stage::Watching, None);
        }
    }

    /// Ends a comparison with the own quorum time and that of the fastest peer.
    fn conclude(&mut self, core: &mut Core, times: Option<(Duration, (Duration, NodeId))>) {
        (self.own, self.next_at) = (None, core.now + PAUSE);
        let mut slow = times.filter(|(own, (best, _))| *own >= *best * SLOW_FACTOR + MARGIN);
        planted!(SlowLeaderStays, slow = None);
        let mut is_fast: bool =
            times.is_some_and(|(own, (best, _))| own < best * RECOVERED_FACTOR + MARGIN / 2);
        planted!(SlowNodeForgiven, is_fast = true);
        // Old responses may still trickle in and keep up the quorum, while no probe or write returns in time.
        let mut is_stuck: bool = times.is_none()
            && suspicious_shard(core, |echo| echo.worst_delay(core.now))
                .is_some_and(|(time, _)| time >= core.config.timings.election_max);
        planted!(SlowLeaderStays, is_stuck = false);
        self.stage = match (self.stage, slow) {
            (Stage::Comparing, _) if slow.is_some() || is_stuck => self.drain(core),
            (Stage::Confirming, Some((own, (best, peer)))) => {
                self.demote(core, own, best, peer);
                // A transfer is abandoned if its round trip takes this long.
                if own >= core.config.timings.election_max {
                    step_down(core);
                }
                Stage::Slow { fast_count: 0 }
            }
            // An election settles what the comparison cannot: only a node with working links can win it.
            (Stage::Confirming, None) if is_stuck => {
                step_down(core);
                Stage::Watching
            }
            (Stage::Confirming, None) => {
                // Each confirmation delays requests, so a node that stays busy makes ever fewer.
                self.next_at = self.busy.next_end(core.now, PAUSE);
                if mem::take(&mut self.began_at_onset) {
                    self.retry_until = core.now + 2 * PAUSE;
                }
                Stage::Watching
            }
            (Stage::Slow { .. }, _) if !is_fast => {
                core.faster_peer = slow.map(|(_, (_, peer))| peer).or(core.faster_peer);
                Stage::Slow { fast_count: 0 }
            }
            (Stage::Slow { fast_count }, _) if fast_count + 1 < RECOVERY_COUNT => {
                Stage::Slow { fast_count: fast_count + 1 }
            }
            (Stage::Slow { .. }, _) => {
                core.faster_peer = None;
                core.probation_until = self.probation.next_end(core.now, core.config.leader_pause);
                Stage::Watching
            }
            (Stage::Watching | Stage::Comparing | Stage::Draining { .. }, _) => Stage::Watching,
        };
    }

    /// Begins stage 3.
    fn drain(&mut self, core: &Core) -> Stage {
        // A little more than the real load, so that a link which that load saturates builds a queue.
        let bytes: u64 = self.write_rate * 5 / 4 / u64::from(PROBES_PER_HEARTBEAT);
        self.padding = vec![0; bytes.min(PADDING_BYTES_MAX) as usize].into();
        self.next_at = core.now + MARGIN;
        Stage::Draining { until: core.now + time_limit(core) }
    }

    fn demote(&mut self, core: &mut Core, own: Duration, best: Duration, peer: NodeId) {
        let led = core.replicas.iter().filter(|(_, replica)| replica.is_leader());
        let mut demotion = Demotion::default();
        (demotion.shards, demotion.peer) = (led.map(|(shard, _)| *shard).collect(), peer);
        (demotion.own_micros, demotion.peer_micros) = (micros(own).into(), micros(best).into());
        self.demotion = Some((core.now, demotion));
        core.faster_peer = Some(peer);
        // An operator who chose this node did not know that it is slow.
        core.replicas.values_mut().for_each(|replica| replica.kept_until = Instant::ZERO);
    }
}

/// The fastest shard that this node leads, if even that one is slow enough for the rule to apply.
fn suspicious_shard(core: &Core, delay: impl Fn(&Echo) -> Duration) -> Option<(Duration, ShardId)> {
    let of_peer = |peer: NodeId| Some(delay(&core.links.get(&peer)?.echo));
    let mut fastest: Option<(Duration, ShardId)> = None;
    // Writes to a full disk wait for space, which has its own handling.
    for (shard, _) in
        core.replicas.iter().filter(|(_, replica)| replica.is_leader() && !core.disk.is_full)
    {
        let time: Duration = quorum_time(core, *shard, of_peer).filter(|time| *time >= MARGIN)?;
        fastest = fastest.into_iter().chain([(time, *shard)]).min();
    }
    fastest
}

fn step_down(core: &mut Core) {
    for (shard, replica) in core.replicas.iter_mut().filter(|(_, replica)| replica.is_leader()) {
        replica.group.abdicate(core.now);
        core.touched.insert(*shard);
    }
}

/// Returns whether a leader has writes that will still use the network or the disk. Those that wait for locks may
/// depend on requests that are paused.
fn has_work(replica: &Replica) -> bool {
    !replica.pending.is_empty() || !replica.unstamped.is_empty()
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}
