//! Beacons, and what hosts agree on by them: the time, the rounds, and who may leave.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use kv_types::eventual::{AHEAD_MS_MAX, Beacon, Body, Progress};
use kv_types::id::{NodeId, Timestamp};
use kv_types::keyspace::Setting;
use kv_types::machine::LocalCommand;
use kv_types::op::Key;
use kv_types::time::Instant;

use super::Eventual;
use super::log::Purpose;
use super::peer::{CommitNotices, Peer};
use crate::node::shared::Core;

/// The longest time between two beacons.
const BEACON_PAUSE: Duration = Duration::from_millis(500);
/// The distance from the median at which a node stops going by its own wall clock.
const WRONG_MS: u64 = 2_000;
/// The distance up to which two hosts agree on the time.
const AGREED_MS: u64 = 5_000;
/// The clean rounds after which a tombstone may go: one to spread it, and two for messages to go stale.
const CLEAN_ROUNDS: u64 = 3;

impl Eventual {
    pub(super) fn time_ms(&self, core: &Core) -> u64 {
        let is_far = |it: &(u64, Instant)| run_on(core, *it).abs_diff(wall_ms(core)) > WRONG_MS;
        let borrowed = self.time.borrowed.or_else(|| self.time.median.filter(is_far));
        let borrowed = borrowed.filter(|_| !planted!(WallClockAsVersion));
        borrowed.map_or_else(|| wall_ms(core), |it| run_on(core, it))
    }

    pub(super) fn set_time(&mut self, core: &mut Core) {
        let news: Vec<CommitNotices> = self
            .peers
            .values()
            .filter(|it| it.is_heard(core.now))
            .filter_map(|it| it.news)
            .collect();
        let mut walls: Vec<u64> =
            news.iter().map(|it| run_on(core, (it.beacon.wall_ms, it.at))).collect();
        walls.push(wall_ms(core));
        walls.sort_unstable();
        // Of two clocks, nobody can tell the wrong one.
        self.time.median = (walls.len() >= 3).then(|| (walls[walls.len() / 2], core.now));
        if let Some((median, _)) = self.time.median {
            self.time.borrowed =
                self.time.median.filter(|_| median.abs_diff(wall_ms(core)) > WRONG_MS);
        }
        let agrees = |it: &&CommitNotices| {
            run_on(core, (it.beacon.time_ms, it.at)).abs_diff(self.time_ms(core)) <= AGREED_MS
        };
        self.time.is_sure = 2 * news.iter().filter(agrees).count() >= self.peers.len();
    }

    /// Gives refused cells versions that the others will soon take, and that none of them has taken.
    pub(super) fn lower_versions(&mut self, core: &mut Core, keys: &[Key]) {
        if self.time.is_sure {
            let limit = Timestamp::at_millis(self.time_ms(core) + AHEAD_MS_MAX + AGREED_MS);
            self.propose(LocalCommand::Lower(keys.to_vec(), limit), Purpose::Nothing);
        }
    }

    /// The hosts without which no round ends.
    fn awaited(&self, core: &Core) -> impl Iterator<Item = &Peer> {
        self.peers
            .values()
            .filter(|it| it.is_reachable(core.now) || !planted!(TombstoneGoesBeforeHint))
    }

    /// The part of the beacon that is the same for all hosts, without the clocks.
    fn own_beacon(&self, core: &Core) -> Beacon {
        let (stored, round) = (&self.stored, self.stored.progress.round);
        let is_empty = stored.stray_count == 0 || planted!(LeavesWithCells);
        Beacon {
            boot: core.rounds.boot,
            done: self
                .awaited(core)
                .all(|peer| {
                    peer.passed.is_some_and(|it| it.round == round || planted!(OldPassEndsRound))
                })
                .then_some(round),
            // Only a clean round shows that new replicas have their keys.
            wants_rounds: stored.due_round.is_some() || round <= stored.progress.dirty,
            is_emptied: is_empty && stored.catalog.ring.leaving.contains(&core.config.id),
            ..Beacon::default()
        }
    }

    pub(super) fn send_beacons(&mut self, core: &mut Core) {
        let (own, now) = (self.own_beacon(core), core.now);
        let due = self.peers.iter_mut().filter_map(|(node, peer)| {
            let filled = peer.news.filter(|_| peer.has_filled).map(|news| news.beacon.boot);
            let beacon = Beacon { filled, is_deaf: !peer.is_heard(now), ..own };
            (beacon != peer.told.0 || now >= peer.told.1).then(|| {
                peer.told = (beacon, now + BEACON_PAUSE);
                (*node, beacon)
            })
        });
        for (node, beacon) in due.collect::<Vec<(NodeId, Beacon)>>() {
            self.send_beacon(core, node, beacon);
        }
    }

    fn send_beacon(&mut self, core: &mut Core, node: NodeId, beacon: Beacon) {
        // First, because the beacon may end a round, or let this node leave.
        self.tell_losses(core, node);
        let id = self.next_message(core);
        self.tell(
            core,
            node,
            id,
            Body::Beacon(Beacon { wall_ms: wall_ms(core), time_ms: self.time_ms(core), ..beacon }),
        );
    }

    pub(super) fn on_beacon(
        &mut self,
        core: &mut Core,
        from: NodeId,
        (epoch, id): (u64, u64),
        beacon: Beacon,
    ) {
        match epoch.cmp(&self.epoch()) {
            Ordering::Less => {
                self.tell(core, from, id, Body::Catalog(Arc::clone(&self.stored.catalog)))
            }
            // The sender gets no other beacons from here, and answers this one with its catalog.
            Ordering::Greater if !self.peers.contains_key(&from) => {
                self.send_beacon(core, from, self.own_beacon(core))
            }
            Ordering::Greater | Ordering::Equal => {}
        }
        let Some(peer) = self.peers.get_mut(&from) else { return };
        match peer.news.filter(|last| last.beacon.boot == beacon.boot) {
            Some(last) if last.id >= id => return,
            Some(_) => {}
            None => peer.forget_passes(),
        }
        peer.news = Some(CommitNotices { beacon, epoch, id, at: core.now });
    }

    pub(super) fn learn_progress(&mut self, news: Progress) {
        let all = self.progress.join(news);
        if all != self.progress {
            self.progress = all;
            self.propose(LocalCommand::Advance(all), Purpose::Nothing);
        }
    }

    /// Begins the next round if any host needs it and all are through with this one.
    pub(super) fn end_round(&mut self, core: &mut Core) {
        let Progress { round, dirty, .. } = self.progress;
        let beacons = || {
            self.awaited(core)
                .map(|peer| peer.beacon(self.epoch()))
                .chain([Some(self.own_beacon(core))])
        };
        if core.now >= self.round_since + core.config.compare_pause
            && beacons().all(|beacon| beacon.is_some_and(|beacon| beacon.done == Some(round)))
            && beacons().flatten().any(|beacon| beacon.wants_rounds)
        {
            let round = round.saturating_add(1);
            let horizon =
                round.checked_sub(CLEAN_ROUNDS).filter(|first| dirty < *first).unwrap_or(0);
            self.learn_progress(Progress { round, dirty, horizon });
        }
    }

    /// As meta leader: takes the members out of the ring that have handed everything over.
    pub(super) fn let_hosts_go(&mut self, core: &mut Core) {
        let (catalog, peers) = (&self.stored.catalog, &self.peers);
        let beacon = |node: &NodeId| {
            peers.get(node).map_or_else(|| Some(self.own_beacon(core)), |it| Some(it.news?.beacon))
        };
        let is_free = |node: &&NodeId| {
            catalog.eventual().next().is_none() || beacon(node).is_some_and(|it| it.is_emptied)
        };
        if let Some(&node) = catalog.ring.leaving.iter().find(is_free) {
            core.let_host_go(node);
        }
    }

    /// Returns whether the other hosts have this node's cells, as far as it can tell.
    pub(crate) fn has_shared_cells(&self, core: &Core) -> bool {
        // No pass gets through corrupt rows.
        let is_corrupt: bool = self.log.is_corrupt;
        let has_cells =
            |peer: &Peer| peer.is_reachable(core.now) && (is_corrupt || peer.passed.is_some());
        (is_corrupt || self.backlog() == (0, 0))
            && self.peers.values().all(has_cells)
            && self.stored.catalog.eventual().all(|keyspace| keyspace.count(Setting::Replicas) > 1)
    }
}

fn run_on(core: &Core, (ms, at): (u64, Instant)) -> u64 {
    ms.saturating_add(core.now.saturating_since(at).as_millis() as u64)
}

fn wall_ms(core: &Core) -> u64 {
    core.own_wall().as_millis() as u64
}
