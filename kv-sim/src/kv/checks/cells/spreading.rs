//! The checks of the ways by which a cell reaches its homes. Each way must do its own job, even where another one has
//! brought the cell already: so all of them stay switched on, and none hides a broken one.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use bytes::Bytes;
use kv_types::eventual::{Beacon, Body, Message, Probe, Refused};
use kv_types::id::NodeId;
use kv_types::op::Key;
use kv_types::storage::Entry;
use kv_types::time::Instant;

use super::disk::Disk;
use super::observer::Observer;
use super::state::State;

/// A silence that is too short for a node to count as away.
const SILENCE: Duration = Duration::from_millis(1_200);
/// A silence after which it must, even for a request that began before.
const AWAY: Duration = Duration::from_secs(5);
/// The beacons to a home within which a hint must leave, if nothing hinders it. They measure the time in which the node
/// runs, and take longer than the repetition of any push.
const BEACONS_MAX: u32 = 14;
/// The least time between two beacons that count. Others bring news, and do not measure time.
const BEACON_PAUSE: Duration = Duration::from_millis(400);
/// The most by which the time of a node differs from the median of the clocks.
const WRONG_MS: u64 = 2_000;

/// The dealings of a process with another node.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The newest beacon from there, with its id and arrival.
    news: Option<(Beacon, u64, Instant)>,
    /// The arrival of the last message of any kind from there.
    heard_at: Option<Instant>,
    /// True if the last beacon to there says that this node hears it. A host gets none before it is in the map.
    hears: bool,
    /// True if the newest beacon from there says that it does not hear this node.
    is_unheard: bool,
    /// The process there that this one has finished a pass with.
    filled_boot: Option<u64>,
    /// True if that node has refused a push since the last beacon to there.
    has_refused: bool,
    /// The newest epoch under which that node says that it has filled this one.
    pub(super) filled_epoch: u64,
    /// The writes that it has not confirmed, each with its last push and the beacons since.
    owed: BTreeMap<Key, (Option<u64>, u32)>,
    /// The time of the last beacon that has counted for them.
    counted_at: Instant,
    /// The ids of all pushes. They need not leave in order: those for a host that the map lacks wait.
    pushes: BTreeSet<u64>,
    /// The open question of a pass, and the cells that its answer has asked for in this step.
    question: Option<(u64, Vec<Probe>)>,
    wanted: BTreeSet<Key>,
}

impl Link {
    /// Returns true once the node has shown that it takes the frames of that process. It drops those of a member or a
    /// run that it does not know yet.
    fn is_known(&self) -> bool {
        self.news.is_some_and(|(beacon, ..)| self.filled_boot == Some(beacon.boot))
    }

    pub(super) fn has_taken_all(&self) -> bool {
        self.is_known() && !self.has_refused
    }

    fn hinder(&mut self) {
        self.owed.values_mut().for_each(|(_, beacon_count)| *beacon_count = 0);
    }
}

impl Observer {
    /// Returns true if the node of this step has no reason to think that another one is away.
    pub(super) fn reaches(&self, node: NodeId) -> bool {
        let is_sound = |link: &Link| {
            link.hears
                && !link.is_unheard
                && (link.is_known() || !self.watches_runs)
                && link.news.is_some_and(|(.., at)| self.clock < at + SILENCE)
        };
        node == self.me || self.links.get(&(self.me, node)).is_some_and(is_sound)
    }

    /// Notes the writes among some applied entries as owed to their homes.
    pub(super) fn note_debts(&mut self, entries: &[Entry]) {
        let (me, catalog) = (self.me, &self.disks[&self.me].summary.catalog);
        for (_, open) in self.open.iter().filter(|((node, _), open)| {
            *node == me && entries.iter().any(|entry| open.index == Some(entry.id.index))
        }) {
            let Some((Ok(_), state)) = &open.written else { continue };
            for home in catalog.homes_of(open.key()).into_iter().filter(|home| *home != me) {
                self.links
                    .entry((me, home))
                    .or_default()
                    .owed
                    .insert(open.key().clone(), (None, 0));
                self.due.push(("eventual-quorums", home, open.key().clone(), state.clone()));
            }
        }
    }

    /// A write that was given up before its apply is left to the passes. Its refusal may leave after that apply.
    pub(super) fn forgive_debts(&mut self, key: &Key) {
        let fresh =
            self.due.extract_if(.., |(check, _, of, _)| *check == "eventual-quorums" && of == key);
        for (_, home, ..) in fresh {
            self.links.entry((self.me, home)).or_default().owed.remove(key);
        }
    }

    /// Forgets the debts to nodes that are homes no longer.
    pub(super) fn on_ring(&mut self) {
        let catalog = &self.disks[&self.me].summary.catalog;
        for ((_, node), link) in self.links.iter_mut().filter(|((from, _), _)| *from == self.me) {
            link.owed.retain(|key, _| catalog.homes_of(key).contains(node));
        }
    }

    /// A removed member stays in the ring for a moment, and its last beacons have not counted.
    pub(super) fn on_stranger(&mut self, from: NodeId) {
        self.links.entry((self.me, from)).and_modify(|link| link.is_unheard = true);
    }

    pub(super) fn on_received(&mut self, from: NodeId, Message { epoch, id, body, .. }: Message) {
        if self.disks[&self.me].summary.catalog.ring.hosts().all(|host| host != from) {
            return;
        }
        let link: &mut Link = self.links.entry((self.me, from)).or_default();
        link.heard_at = Some(self.clock);
        match body {
            Body::Beacon(beacon)
                if link
                    .news
                    .is_none_or(|(last, last_id, _)| last.boot != beacon.boot || last_id < id) =>
            {
                (link.news, link.is_unheard) = (Some((beacon, id, self.clock)), beacon.is_deaf);
                link.filled_epoch = beacon.filled.map_or(0, |_| epoch);
                // An open request may turn to a stand-in now, although the next beacon comes before its answer.
                let open = self
                    .open
                    .iter_mut()
                    .filter(|((node, _), _)| *node == self.me && beacon.is_deaf);
                open.for_each(|(_, open)| open.reached.retain(|host| *host != from));
            }
            Body::Stored(Refused::All) => {
                link.has_refused = true;
                link.hinder();
            }
            Body::Stored(Refused::Keys(_)) => link.owed.retain(|_, (push, _)| *push != Some(id)),
            Body::Compared(verdicts) => {
                let probes = link
                    .question
                    .take_if(|(asked, _)| *asked == id)
                    .into_iter()
                    .flat_map(|(_, probes)| probes);
                let wanted = probes
                    .zip(verdicts)
                    .filter(|(probe, differs)| *differs && probe.second.is_some());
                link.wanted
                    .extend(wanted.filter_map(|(probe, _)| self.probed.get(&probe.hash).cloned()));
            }
            _ => {}
        }
    }

    pub(super) fn on_sent(&mut self, to: NodeId, Message { epoch, id, body, progress }: Message) {
        self.on_progress(progress);
        let ring = &self.disks[&self.me].summary.catalog.ring;
        let link: &mut Link = self.links.entry((self.me, to)).or_default();
        if let Body::Fetch(_) = body {
            let is_away: bool = link.heard_at.is_some_and(|at| at + AWAY < self.clock);
            self.verdicts.judge("eventual-quorums", !is_away, || {
                format!("{} waits for {to}, which is unreachable", self.me)
            });
        }
        match body {
            Body::Beacon(beacon) if epoch == ring.epoch && ring.hosts().any(|host| host == to) => {
                (link.hears, link.filled_boot) = (!beacon.is_deaf, beacon.filled);
                link.has_refused = false;
                self.judge_hints(to);
                self.judge_median(beacon);
                beacon.done.into_iter().for_each(|round| self.judge_passes(round));
            }
            Body::Compare(probes)
                if link.question.as_ref().is_none_or(|(asked, _)| *asked < id) =>
            {
                link.question = Some((id, probes))
            }
            // A repetition: hints wait for the answer to those before them.
            Body::Push(_) if link.pushes.contains(&id) => link.hinder(),
            Body::Push(pushed) => {
                link.pushes.insert(id);
                // A write or a repair of the same keys can leave in this step too, and look like the push of the pass.
                let is_of_pass: bool = pushed.cells.keys().eq(&link.wanted);
                if is_of_pass {
                    link.wanted.clear();
                }
                for (key, cell) in pushed.cells {
                    if let Some(debt) = link.owed.get_mut(&key).filter(|_| !is_of_pass) {
                        *debt = (Some(id), 0);
                    }
                    self.pushed.push((to, key, cell));
                }
            }
            _ => {}
        }
    }

    /// A write goes to its homes at once, and so does the result of a read that has found them behind.
    pub(super) fn end_step(&mut self) {
        let me: NodeId = self.me;
        for (check, home, key, state) in mem::take(&mut self.due) {
            if self.reaches(home) && !(home == me && self.has_full_disks) {
                let is_it = |(to, of, cell): &(NodeId, Key, Bytes)| {
                    *to == home && *of == key && State::decode(cell) == state
                };
                self.verdicts.judge(check, self.pushed.iter().any(is_it), || {
                    format!("{me} does not replicate {key:?} to {home} as {state:?}")
                });
            }
        }
        self.pushed.clear();
        self.links
            .range_mut((me, NodeId(0))..=(me, NodeId(u64::MAX)))
            .for_each(|(_, link)| link.wanted.clear());
    }

    /// A process hands each of its writes to a home that is back. The push of a pass does not count for that.
    fn judge_hints(&mut self, home: NodeId) {
        let (me, is_reached): (NodeId, bool) = (self.me, self.reaches(home));
        let link: &mut Link = self.links.entry((me, home)).or_default();
        let counts: bool = self.clock >= link.counted_at + BEACON_PAUSE;
        if counts {
            link.counted_at = self.clock;
        }
        for (key, (_, beacon_count)) in &mut link.owed {
            *beacon_count = if is_reached { *beacon_count + u32::from(counts) } else { 0 };
            self.verdicts.judge("hinted-handoff", *beacon_count <= BEACONS_MAX, || {
                format!("{me} has long been connected to {home}, but does not hand off {key:?}")
            });
        }
    }

    /// A node that is through with the passes of a round has brought the homes all that it had before the round.
    fn judge_passes(&mut self, round: u64) {
        let disk: &mut Disk = self.disks.entry(self.me).or_default();
        let (old, new): (BTreeMap<Key, u64>, _) =
            mem::take(&mut disk.unshared).into_iter().partition(|(_, changed)| *changed < round);
        disk.unshared = new;
        for key in old.keys() {
            if let Some(cell) = self.disks[&self.me].cells.get(key).cloned() {
                self.judge_shared("background-repair", key, &cell);
            }
        }
    }

    /// Demands that the homes have a cell, unless they have lost their disks or go by a later ring.
    pub(super) fn judge_shared(
        &mut self,
        check: &'static str,
        key: &Key,
        (cell, changed_at): &(Bytes, u64),
    ) {
        let (me, catalog) = (self.me, &self.disks[&self.me].summary.catalog);
        for home in catalog
            .homes_of(key)
            .into_iter()
            .filter(|home| *home != me && !self.lowered.contains(key))
        {
            let has_it = |disk: &Disk| {
                disk.bytes(key) == cell
                    || disk.lost_at > *changed_at
                    || disk.summary.catalog.ring.epoch > catalog.ring.epoch
                    || disk.state(key).covers(&State::decode(cell), disk.summary.progress.horizon)
            };
            let disk: Option<&Disk> = self.disks.get(&home);
            self.verdicts.judge(check, disk.is_some_and(has_it), || {
                let (own, other) = (State::decode(cell), disk.map(|disk| disk.state(key)));
                format!("{me} assumes that {home} has {key:?} as {own:?}, but it has {other:?}")
            });
        }
    }

    /// A node that hears all others, and at least two, goes by their median if its own clock is far from it.
    fn judge_median(&mut self, own: Beacon) {
        let me: NodeId = self.me;
        let wall = |host: NodeId| {
            let link: &Link = self.links.get(&(me, host)).filter(|link| link.is_known())?;
            let (beacon, _, at) = link.news.filter(|_| self.reaches(host))?;
            Some(beacon.wall_ms + self.clock.saturating_since(at).as_millis() as u64)
        };
        let others = self.disks[&me].summary.catalog.ring.hosts().filter(|host| *host != me);
        let walls: Option<Vec<u64>> = others.map(wall).chain([Some(own.wall_ms)]).collect();
        let Some(mut walls) = walls.filter(|walls| walls.len() > 2) else { return };
        walls.sort_unstable();
        let is_near: bool = walls[walls.len() / 2].abs_diff(own.time_ms) <= WRONG_MS;
        self.verdicts.judge("eventual-time", is_near, || {
            format!("{me} uses the time {} given the clocks {walls:?}", own.time_ms)
        });
    }
}
