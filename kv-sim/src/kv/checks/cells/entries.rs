//! The checks of each entry in the log of a node: it changes its cells as the guide says, and in no other way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kv_types::eventual::{AHEAD_MS_MAX, Cells, Progress, Refused};
use kv_types::id::{NodeId, Timestamp};
use kv_types::keyspace::Setting;
use kv_types::machine::{Command, LocalCommand, LocalOutcome};
use kv_types::op::Key;
use kv_types::storage::Entry;

use super::disk::Disk;
use super::observer::Observer;
use super::state::{Shown, State};
use super::update::Update;
use crate::kv::cluster::wall_clocks::true_time;

/// The rounds for which a tombstone stays at least.
const TOMBSTONE_ROUNDS: u64 = 3;

fn command(entry: &Entry) -> LocalCommand {
    let Ok(Command::Local(command)) = Command::decode(&entry.payload) else {
        panic!("{entry:?} is not local")
    };
    *command
}

impl Observer {
    pub(super) fn on_append(&mut self, entry: &Entry) {
        let (me, index) = (self.me, entry.id.index);
        self.unsynced.insert((me, index));
        match command(entry) {
            LocalCommand::Update(_, _, origin, now_ms) => {
                self.judge_time(now_ms);
                self.on_logged(&origin, index);
            }
            LocalCommand::Merge(Cells { cells, .. }, _) => {
                self.pushed.extend(cells.into_iter().map(|(key, cell)| (me, key, cell)))
            }
            LocalCommand::Tidy(now_ms @ 1..) => self.judge_time(now_ms),
            LocalCommand::Advance(progress) => self.on_progress(progress),
            _ => {}
        }
    }

    /// Sound clocks are up to 1.5 s ahead. A node that goes by late beacons is behind by their delay.
    pub(super) fn judge_time(&mut self, now_ms: u64) {
        let (me, true_ms): (NodeId, u64) = (self.me, true_time(self.verdicts.now).millis());
        if self.has_sound_clocks {
            let is_near: bool = (true_ms - AHEAD_MS_MAX..true_ms + 2_000).contains(&now_ms);
            self.verdicts.judge("eventual-time", is_near, || {
                format!("{me} uses the time {true_ms} instead of {now_ms}")
            });
        }
    }

    /// No round ends without a host, and the horizon keeps its distance from the last dirty round and this one.
    pub(super) fn on_progress(&mut self, new: Progress) {
        let (me, old): (NodeId, Progress) = (self.me, self.progress);
        self.progress = old.join(new);
        if new.round > old.round {
            let is_behind =
                |disk: &Disk| disk.lost_at == 0 && disk.summary.progress.round + 1 < new.round;
            let absent: Option<NodeId> = self.disks[&me]
                .summary
                .catalog
                .ring
                .hosts()
                .find(|host| self.disks.get(host).is_some_and(is_behind));
            let is_early: bool = new.horizon > old.horizon
                && (new.horizon + TOMBSTONE_ROUNDS > new.round || new.horizon <= new.dirty);
            self.verdicts.judge("eventual-deletes", absent.is_none() && !is_early, || {
                format!("{me} goes from {old:?} to {new:?}; left behind: {absent:?}")
            });
        }
    }

    pub(super) fn on_apply(&mut self, entry: &Entry) {
        let (me, index) = (self.me, entry.id.index);
        self.verdicts.judge("eventual-durable", !self.unsynced.contains(&(me, index)), || {
            format!("{me} applies entry {index} before it is on its disk")
        });
        // A process that starts applies the end of its log again.
        let Some(disk) = self.disks.get_mut(&me).filter(|disk| disk.applied() < index) else {
            return;
        };
        let former = Arc::clone(&disk.summary.catalog);
        let (before, outcome) = disk.apply(entry, self.verdicts.now);
        if disk.summary.progress.dirty < disk.summary.progress.round {
            self.former.remove(&me);
        }
        let command: LocalCommand = command(entry);
        match (&command, outcome) {
            (
                LocalCommand::Update(key, action, origin, now_ms),
                Some(LocalOutcome::Updated(result)),
            ) => {
                let after: State = disk.state(key);
                let before: State =
                    before.get(key).map_or_else(|| after.clone(), |(old, _)| State::decode(old));
                let result = result.map(|(effect, _)| effect).map_err(|error| error.kind);
                let update = Update { key, action, origin, now_ms: *now_ms, before, after, result };
                let mistake: Option<&str> = update.check(disk).err();
                self.verdicts.judge("eventual-writes", mistake.is_none(), || {
                    format!("on {me}, {}: {update:?}", mistake.unwrap_or_default())
                });
                self.increments.entry(key.clone()).or_default().extend(update.after.listed());
                if let Some((_, open)) = self
                    .open
                    .iter_mut()
                    .find(|((node, _), open)| *node == me && open.index == Some(index))
                {
                    open.written = Some((update.result, update.after));
                }
            }
            (LocalCommand::Merge(cells, now_ms), Some(LocalOutcome::Merged(refused))) => {
                self.judge_merge((cells, *now_ms), &before, &refused)
            }
            // Each cell may have new homes.
            (LocalCommand::Follow { .. }, _) => {
                disk.cells.keys().for_each(|key| _ = disk.unshared.entry(key.clone()).or_insert(0));
                for keyspace in disk.summary.catalog.eventual() {
                    let least = self.least_replicas.entry(keyspace.id).or_insert(u32::MAX);
                    *least = keyspace.count(Setting::Replicas).min(*least);
                    self.has_raised_replicas |= keyspace.count(Setting::Replicas) > *least;
                }
                if former.ring.epoch < disk.summary.catalog.ring.epoch {
                    self.former.insert(me, former);
                }
                self.on_ring();
            }
            _ => {}
        }
        for (key, old) in &before {
            self.on_change(&command, key, old);
        }
    }

    fn judge_merge(
        &mut self,
        (pushed, now_ms): (&Cells, u64),
        before: &BTreeMap<Key, (Bytes, u64)>,
        refused: &Refused,
    ) {
        let (me, disk): (NodeId, &Disk) = (self.me, &self.disks[&self.me]);
        let (Progress { round, horizon, .. }, catalog) =
            (disk.summary.progress, &disk.summary.catalog);
        let is_open: bool = (1..=pushed.round.saturating_add(1)).contains(&round)
            && catalog.ring.active.contains(&me);
        for (key, other) in &pushed.cells {
            let (other, after): (State, State) = (State::decode(other), disk.state(key));
            let old: State =
                before.get(key).map_or_else(|| after.clone(), |(old, _)| State::decode(old));
            let [own_ms, other_ms] =
                [&old, &other].map(|state| state.behind(horizon).newest().millis());
            let is_due: bool = is_open
                && catalog.get(key.keyspace).is_some()
                && other_ms <= now_ms.max(own_ms) + AHEAD_MS_MAX;
            let is_taken: bool = matches!(refused, Refused::Keys(keys) if !keys.contains(key));
            let is_right: bool = is_taken == is_due
                && if is_due { after == old.join(&other, horizon) } else { after == old };
            self.verdicts.judge("eventual-merges", is_right, || {
                let push = format!("{other:?} of round {}, refusing {refused:?}", pushed.round);
                format!("in round {round}, {me} computes {after:?} from {old:?} and {push}")
            });
        }
    }

    fn on_change(&mut self, command: &LocalCommand, key: &Key, old: &(Bytes, u64)) {
        let me: NodeId = self.me;
        let disk: &mut Disk = self.disks.entry(me).or_default();
        let (before, after): (State, State) = (State::decode(&old.0), disk.state(key));
        let Progress { round, dirty, horizon } = disk.summary.progress;
        let told = |what: &str| format!("on {me}, {key:?} {what}: {before:?} becomes {after:?}");
        self.open
            .values_mut()
            .filter(|open| open.key() == key)
            .for_each(|open| open.note_held(me, disk.bytes(key)));
        if after.sum() != before.sum() {
            let amounts = self.increments.entry(key.clone()).or_default().values();
            let (least, most): (i64, i64) = amounts.fold((0, 0), |(least, most), amount| {
                (least + amount.min(&0), most + amount.max(&0))
            });
            self.verdicts.judge("eventual-counters", (least..=most).contains(&after.sum()), || {
                told("exceeds all its increments together")
            });
        }
        let is_home: bool = disk.summary.catalog.homes_of(key).contains(&me);
        match command {
            LocalCommand::Drop { .. } => {
                disk.buried.remove(key);
                self.verdicts.judge("eventual-durable", !is_home, || {
                    told("is dropped by one of its replicas")
                });
                return self.judge_shared("eventual-durable", key, old);
            }
            LocalCommand::Lower(_, limit) => {
                self.lowered.insert(key.clone());
                let is_near: bool = after.newest() < Timestamp::at_millis(limit.millis() + 2);
                return self.verdicts.judge(
                    "eventual-time",
                    is_near && after.value() == before.value(),
                    || told("is lowered wrongly"),
                );
            }
            LocalCommand::Tidy(now_ms) => {
                let is_right: bool = after == before.behind(horizon).expired(*now_ms, round);
                self.verdicts.judge("eventual-deletes", is_right, || {
                    told("is garbage-collected incorrectly")
                });
            }
            _ => self.verdicts.judge(
                "eventual-deletes",
                is_home || dirty > round || after == State::default(),
                || told("is on the wrong node in a clean round"),
            ),
        }
        let (shown, buried): (BTreeSet<Shown>, _) =
            (after.shown(), disk.buried.entry(key.clone()).or_default());
        self.verdicts.judge(
            "eventual-deletes",
            buried.is_disjoint(&shown) || self.lowered.contains(key),
            || told("has a deleted write resurrected"),
        );
        buried.extend(before.shown().difference(&shown).cloned());
    }
}
