//! Beacons, and what hosts agree on by them: the time, the rounds, and who may leave.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use super::log::Purpose;
use super::peer::{News, Peer};
use crate::eventual::{AHEAD_MS_MAX, Beacon, Body, Progress};
use crate::id::{NodeId, ShardId, Timestamp};
use crate::keyspace::Setting;
use crate::machine::{Command, LocalCommand, MetaCommand};
use crate::node::Node;
use crate::node::waiting::Hold;
use crate::op::Key;
use crate::time::Instant;
use crate::wire::Refusal;

/// The longest time between two beacons.
const BEACON_PAUSE: Duration = Duration::from_millis(500);
/// The distance from the median at which a node stops going by its own wall clock.
const WRONG_MS: u64 = 2_000;
/// The distance up to which two hosts agree on the time.
const AGREED_MS: u64 = 5_000;
/// The clean rounds after which a tombstone may go: one to spread it, and two for messages to go stale.
const CLEAN_ROUNDS: u64 = 3;

/// The time of versions and expiries.
#[derive(Debug, Default)]
pub(super) struct Time {
    /// The median of the hosts' clocks and its moment, while the own clock is wrong.
    borrowed: Option<(u64, Instant)>,
    /// True if most hosts agree. Only then may the time destroy anything that no client touches.
    pub(super) is_sure: bool,
}

impl Node {
    fn run_on(&self, (ms, at): (u64, Instant)) -> u64 {
        ms.saturating_add(self.now.saturating_since(at).as_millis() as u64)
    }

    fn wall_ms(&self) -> u64 {
        self.own_wall().as_millis() as u64
    }

    pub(super) fn time_ms(&self) -> u64 {
        let borrowed = self.eventual.time.borrowed.filter(|_| !planted!(WallClockAsVersion));
        borrowed.map_or_else(|| self.wall_ms(), |it| self.run_on(it))
    }

    pub(super) fn set_time(&mut self) {
        let news: Vec<News> = self
            .eventual
            .peers
            .values()
            .filter(|it| it.is_heard(self.now))
            .filter_map(|it| it.news)
            .collect();
        let mut walls: Vec<u64> =
            news.iter().map(|it| self.run_on((it.beacon.wall_ms, it.at))).collect();
        walls.push(self.wall_ms());
        walls.sort_unstable();
        // Of two clocks, nobody can tell the wrong one.
        if let count @ 3.. = walls.len() {
            let median = walls[count / 2];
            self.eventual.time.borrowed =
                (median.abs_diff(self.wall_ms()) > WRONG_MS).then_some((median, self.now));
        }
        let agrees = |it: &&News| {
            self.run_on((it.beacon.time_ms, it.at)).abs_diff(self.time_ms()) <= AGREED_MS
        };
        self.eventual.time.is_sure =
            2 * news.iter().filter(agrees).count() >= self.eventual.peers.len();
    }

    /// Gives refused cells versions that the others will soon take, and that none of them has taken.
    pub(super) fn lower_versions(&mut self, keys: &[Key]) {
        if self.eventual.time.is_sure {
            let limit = Timestamp::at_millis(self.time_ms() + AHEAD_MS_MAX + AGREED_MS);
            self.eventual.propose(LocalCommand::Lower(keys.to_vec(), limit), Purpose::Nothing);
        }
    }

    /// The hosts without which no round ends.
    fn awaited(&self) -> impl Iterator<Item = &Peer> {
        self.eventual
            .peers
            .values()
            .filter(|it| it.is_reachable(self.now) || !planted!(TombstoneGoesBeforeHint))
    }

    /// The part of the beacon that is the same for all hosts, without the clocks.
    fn own_beacon(&self) -> Beacon {
        let (stored, round) = (&self.eventual.stored, self.eventual.stored.progress.round);
        let is_empty = stored.stray_count == 0 || planted!(LeavesWithCells);
        Beacon {
            boot: self.rounds.boot,
            done: self
                .awaited()
                .all(|peer| peer.passed.is_some_and(|it| it.round == round))
                .then_some(round),
            wants_rounds: stored.due_round.is_some() || round == 0,
            is_emptied: is_empty && stored.catalog.ring.leaving.contains(&self.config.id),
            ..Beacon::default()
        }
    }

    pub(super) fn send_beacons(&mut self) {
        let (own, now) = (self.own_beacon(), self.now);
        let due = self.eventual.peers.iter_mut().filter_map(|(node, peer)| {
            let filled = peer.news.filter(|_| peer.has_filled).map(|news| news.beacon.boot);
            let beacon = Beacon { filled, is_deaf: !peer.is_heard(now), ..own };
            (beacon != peer.told.0 || now >= peer.told.1).then(|| {
                peer.told = (beacon, now + BEACON_PAUSE);
                (*node, beacon)
            })
        });
        for (node, beacon) in due.collect::<Vec<(NodeId, Beacon)>>() {
            self.send_beacon(node, beacon);
        }
    }

    fn send_beacon(&mut self, node: NodeId, beacon: Beacon) {
        let id = self.next_message();
        self.tell(
            node,
            id,
            Body::Beacon(Beacon { wall_ms: self.wall_ms(), time_ms: self.time_ms(), ..beacon }),
        );
    }

    pub(super) fn on_beacon(&mut self, from: NodeId, (epoch, id): (u64, u64), beacon: Beacon) {
        match epoch.cmp(&self.eventual.epoch()) {
            Ordering::Less => {
                self.tell(from, id, Body::Catalog(Arc::clone(&self.eventual.stored.catalog)))
            }
            // The sender gets no other beacons from here, and answers this one with its catalog.
            Ordering::Greater if !self.eventual.peers.contains_key(&from) => {
                self.send_beacon(from, self.own_beacon())
            }
            Ordering::Greater | Ordering::Equal => {}
        }
        let Some(peer) = self.eventual.peers.get_mut(&from) else { return };
        match peer.news.filter(|last| last.beacon.boot == beacon.boot) {
            Some(last) if last.id >= id => return,
            Some(_) => {}
            None => peer.forget_passes(),
        }
        peer.news = Some(News { beacon, epoch, id, at: self.now });
    }

    pub(super) fn learn_progress(&mut self, news: Progress) {
        let all = self.eventual.progress.join(news);
        if all != self.eventual.progress {
            self.eventual.progress = all;
            self.eventual.propose(LocalCommand::Advance(all), Purpose::Nothing);
        }
    }

    /// Begins the next round if any host needs it and all are through with this one.
    pub(super) fn end_round(&mut self) {
        let (it, Progress { round, dirty, .. }) = (&self.eventual, self.eventual.progress);
        let beacons =
            || self.awaited().map(|peer| peer.beacon(it.epoch())).chain([Some(self.own_beacon())]);
        if self.now >= it.round_since + self.config.compare_pause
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
    pub(super) fn let_hosts_go(&mut self) {
        let (catalog, peers) = (&self.eventual.stored.catalog, &self.eventual.peers);
        let beacon = |node: &NodeId| {
            peers.get(node).map_or_else(|| Some(self.own_beacon()), |it| Some(it.news?.beacon))
        };
        let is_free = |node: &&NodeId| {
            catalog.eventual().next().is_none() || beacon(node).is_some_and(|it| it.is_emptied)
        };
        if let Some(&node) = catalog.ring.leaving.iter().find(is_free) {
            self.let_host_go(node);
        }
    }

    pub(in crate::node) fn let_host_go(&mut self, id: NodeId) {
        if self.is_meta_leader() {
            // The next leader finds the member in the ring, if this fails.
            let _ = self.propose_holding(
                ShardId::META,
                None,
                &Command::Meta(MetaCommand::Emptied { id }),
                Hold::Nothing,
            );
        }
    }

    /// As meta leader: the objection to the removal of a member that cannot hand its cells over.
    pub(in crate::node) fn loss_without(&self, node: NodeId) -> Option<Refusal> {
        let loss = self.summary(ShardId::META)?.catalog.loss_without(node)?;
        let text = format!(
            "{node} does not answer, and {loss}; bring it back first, or give these up with --force"
        );
        Some(Refusal::last(Refusal::MAY_LOSE, text))
    }

    /// Returns whether the other hosts have this node's cells, as far as it can tell.
    pub(in crate::node) fn has_shared_cells(&self) -> bool {
        let it = &self.eventual;
        it.backlog() == (0, 0)
            && it.peers.values().all(|peer| peer.is_reachable(self.now) && peer.passed.is_some())
            && it.stored.catalog.eventual().all(|keyspace| keyspace.count(Setting::Replicas) > 1)
    }
}
