//! Timeline of a run: leaders, acknowledged operations, faults.
//!
//! The invariants find mistakes at once. The timeline keeps the data for questions at the end: how
//! well the store served, and when. Times are true times in nanoseconds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use kv_core::node::Event;
use kv_core::raft::Role;
use kv_core::tables::SortedMap;
use kv_types::id::ShardId;
use kv_types::op::Key;
use kv_types::ring;

use crate::engine::{FaultEdge, FaultEvent, FaultKind, Measures, ProcessId};
use crate::kv::checks::allowances::Allowances;
use crate::kv::checks::disturbances::Disturbances;
use crate::kv::cluster::disks::FullDisks;
use crate::scenario::Scenario;

/// A fault from its begin to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::kv) struct Episode {
    pub(in crate::kv) kind: FaultKind,
    pub(in crate::kv) begin: u64,
    /// The end of the safety phase if the healing ended it.
    pub(in crate::kv) end: u64,
    /// Number of strikes.
    pub(in crate::kv) strikes: u64,
    /// What it struck, which tells apart those that overlap.
    pub(in crate::kv) detail: String,
}

impl Episode {
    fn overlaps(&self, other: &Self) -> bool {
        self.begin < other.end && other.begin < self.end
    }
}

/// A disk that was slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) struct SlowDisk {
    pub(in crate::kv) server: ProcessId,
    pub(in crate::kv) begin: u64,
    /// The end of the safety phase if the healing ended it.
    pub(in crate::kv) end: u64,
}

/// A healing of the network after which some shards have not taken a write yet.
#[derive(Debug)]
struct Heal {
    at: u64,
    /// Shards that acknowledged no write since.
    missing: BTreeSet<ShardId>,
    /// Shards that were asked to write since, or were being asked.
    asked: BTreeSet<ShardId>,
}

/// The safety phase of a run.
#[derive(Debug)]
pub(crate) struct Timeline {
    shard_count: u32,
    /// End of the safety phase.
    pub(in crate::kv) safety: u64,
    /// Time in which a shard should take writes after the network is healed: two elections.
    pub(in crate::kv) settle: u64,
    /// Elections with their times, in order.
    elections: SortedMap<ShardId, Vec<(u64, ProcessId)>>,
    /// Times at which each shard acknowledged a write, in order.
    writes: SortedMap<ShardId, Vec<u64>>,
    /// Times of all acknowledgements, in order.
    acknowledged: Vec<u64>,
    episodes: Vec<Episode>,
    disturbances: Disturbances,
    slow_disks: Vec<SlowDisk>,
    /// Calls that came to nothing or to nothing certain: when, and why.
    failures: Vec<String>,
    /// Shards of the open writes, by the process in the history.
    out: BTreeMap<u64, BTreeSet<ShardId>>,
    heal: Option<Heal>,
    pub(crate) full_disks: FullDisks,
    pub(crate) allowances: Allowances,
    /// Times from a heal to the first write of a shard.
    first_writes: Vec<u64>,
}

impl Timeline {
    pub(in crate::kv) fn new(scenario: &Scenario) -> Self {
        Self {
            shard_count: scenario.cluster.shards,
            safety: scenario.safety,
            settle: 2 * scenario.cluster.election_max,
            elections: SortedMap::new(),
            writes: SortedMap::new(),
            acknowledged: Vec::new(),
            episodes: Vec::new(),
            disturbances: Disturbances::new(scenario.cluster.election_max),
            slow_disks: Vec::new(),
            failures: Vec::new(),
            out: BTreeMap::new(),
            heal: None,
            full_disks: FullDisks::default(),
            allowances: Allowances::new(scenario),
            first_writes: Vec::new(),
        }
    }

    /// The shards that hold keys.
    pub(in crate::kv) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..=self.shard_count).map(ShardId)
    }

    /// All shards, the meta group included.
    pub(in crate::kv) fn groups(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..=self.shard_count).map(ShardId)
    }

    pub(in crate::kv) fn on_event(&mut self, now: u64, server: ProcessId, event: &Event) {
        if let Event::RoleChanged { shard, role: Role::Leader, .. } = event {
            self.elections.entry(*shard).or_default().push((now, server));
        }
    }

    /// An operation of a client that writes to some keys begins, or ends with a result.
    pub(crate) fn on_operation<'a>(
        &mut self,
        now: u64,
        process: u64,
        written: impl IntoIterator<Item = &'a Key>,
        result: Option<Result<(), impl Display>>,
    ) {
        if now > self.safety {
            return;
        }
        let shard_of = |key| ring::shard_of(key, self.shard_count);
        let shards: BTreeSet<ShardId> = written.into_iter().map(shard_of).collect();
        let Some(result) = result else { return self.on_call(process, shards) };
        self.out.remove(&process);
        match result {
            Ok(()) => self.on_acknowledged(now, shards),
            Err(error) => self.failures.push(format!("{:.3} s: {error}", now as f64 / 1e9)),
        }
    }

    fn on_call(&mut self, process: u64, shards: BTreeSet<ShardId>) {
        if let Some(heal) = &mut self.heal {
            heal.asked.extend(&shards);
        }
        self.out.insert(process, shards);
    }

    fn on_acknowledged(&mut self, now: u64, shards: BTreeSet<ShardId>) {
        self.acknowledged.push(now);
        for shard in shards {
            self.writes.entry(shard).or_default().push(now);
            // Without the start of the write, the time may be that for which no client has written to the shard.
            if let Some(heal) = &mut self.heal
                && heal.missing.remove(&shard)
                && heal.asked.contains(&shard)
            {
                self.first_writes.push(now - heal.at);
            }
        }
    }

    /// `lasting` faults have begun and have not ended.
    pub(in crate::kv) fn on_fault(&mut self, now: u64, fault: &FaultEvent, lasting: u32) {
        self.disturbances.on_fault(now, lasting);
        let (kind, end) = (fault.kind, self.safety);
        let is_same = |episode: &&mut Episode| {
            let is_struck = fault.edge != FaultEdge::Ends || episode.detail == fault.detail;
            episode.kind == kind && is_struck
        };
        let open = self.episodes.iter_mut().rev().find(is_same);
        match (fault.edge, open) {
            (FaultEdge::Begins, _) => {
                let detail = fault.detail.clone();
                self.episodes.push(Episode { kind, begin: now, end, strikes: 1, detail });
            }
            (FaultEdge::Repeats, Some(episode)) => episode.strikes += 1,
            (FaultEdge::Ends, Some(episode)) => episode.end = now,
            (FaultEdge::Repeats | FaultEdge::Ends, None) => {}
        }
        if lasting > 0 {
            self.end_heal(now);
        } else if fault.edge == FaultEdge::Ends && kind.cuts_links() {
            self.end_heal(now);
            let asked = self.out.values().flatten().copied().collect();
            self.heal = Some(Heal { at: now, missing: self.shards().collect(), asked });
        }
    }

    /// Shards without a write until now count with the time that has passed, if that is already
    /// longer than it should be and a client has tried to write.
    fn end_heal(&mut self, now: u64) {
        let Some(heal) = self.heal.take() else { return };
        let elapsed = now - heal.at;
        if elapsed > self.settle {
            let count = heal.missing.intersection(&heal.asked).count();
            self.first_writes.extend(std::iter::repeat_n(elapsed, count));
        }
    }

    pub(in crate::kv) fn on_slow(&mut self, now: u64, server: ProcessId, is_slow: bool) {
        if is_slow {
            self.slow_disks.push(SlowDisk { server, begin: now, end: self.safety });
        } else if let Some(slow) =
            self.slow_disks.iter_mut().rev().find(|slow| slow.server == server)
        {
            slow.end = now;
        }
    }

    /// The run is over.
    pub(in crate::kv) fn finish(&mut self) {
        self.end_heal(self.safety);
    }

    /// Time of each shard to its first write after each healing, as far as known.
    pub(in crate::kv) fn first_writes(&self) -> &[u64] {
        &self.first_writes
    }

    /// Faults of a kind, in order.
    pub(in crate::kv) fn episodes(&self, kind: FaultKind) -> impl Iterator<Item = &Episode> {
        self.episodes.iter().filter(move |episode| episode.kind == kind)
    }

    /// The latest true time from which every clock has counted at least the time from `since` to `now`.
    pub(in crate::kv) fn on_stopped_clocks(&self, since: u64, now: u64) -> u64 {
        let mut frozen: Vec<&Episode> = self.episodes(FaultKind::ClockFreeze).collect();
        frozen.retain(|it| it.begin < now);
        frozen.sort_by_key(|it| std::cmp::Reverse(it.end));
        frozen.iter().fold(since, |since, it| match it.end > since {
            true => since.saturating_sub(it.end.min(now) - it.begin),
            false => since,
        })
    }

    /// The faults of a kind, without those that overlap another one of it.
    pub(in crate::kv) fn lone_episodes(&self, kind: FaultKind) -> impl Iterator<Item = &Episode> {
        let is_alone = move |it: &&Episode| {
            self.episodes(kind).filter(|other| it.overlaps(other)).count() == 1
        };
        self.episodes(kind).filter(is_alone)
    }

    /// Calls that failed, in order, with time and reason.
    pub(in crate::kv) fn failures(&self) -> &[String] {
        &self.failures
    }

    pub(in crate::kv) fn slow_disks(&self) -> &[SlowDisk] {
        &self.slow_disks
    }

    /// Elections of a shard after `begin` and up to `end`.
    pub(in crate::kv) fn elections(
        &self,
        shard: ShardId,
        begin: u64,
        end: u64,
    ) -> &[(u64, ProcessId)] {
        let all = self.elections.get(&shard).map_or(&[][..], Vec::as_slice);
        let position = |time| all.partition_point(|(at, _)| *at <= time);
        &all[position(begin)..position(end)]
    }

    /// The longest time in a row, of that from `begin` to `end`, in which nothing was broken, and
    /// neither one of `shards` nor the meta group had a new leader, also shortly before.
    pub(in crate::kv) fn longest_calm(&self, shards: &[ShardId], begin: u64, end: u64) -> u64 {
        let groups = shards.iter().copied().chain([ShardId::META]);
        let since = begin.saturating_sub(self.disturbances.settle());
        let elections = groups.flat_map(|shard| self.elections(shard, since, end));
        self.disturbances.longest_calm(begin, end, elections.map(|(at, _)| *at))
    }

    /// The last leader elected in a shard, as of `now`.
    pub(in crate::kv) fn leader(&self, shard: ShardId, now: u64) -> Option<ProcessId> {
        self.elections(shard, 0, now).last().map(|(_, server)| *server)
    }

    /// Writes that a shard acknowledged after `begin` and up to `end`.
    pub(in crate::kv) fn writes(&self, shard: ShardId, begin: u64, end: u64) -> usize {
        self.writes.get(&shard).map_or(0, |times| count(times, begin, end))
    }

    /// The longest time in a row, of that from `begin` to `end`, in which a shard acknowledged no
    /// write.
    pub(in crate::kv) fn longest_pause(&self, shard: ShardId, begin: u64, end: u64) -> (u64, u64) {
        let writes = self.writes.get(&shard).map_or(&[][..], Vec::as_slice);
        let within = writes.iter().copied().filter(|at| (begin..end).contains(at)).chain([end]);
        let (mut longest, mut last) = ((begin, begin), begin);
        for at in within {
            if at - last > longest.1 - longest.0 {
                longest = (last, at);
            }
            last = at;
        }
        longest
    }

    /// Operations acknowledged after `begin` and up to `end`.
    pub(in crate::kv) fn acknowledged(&self, begin: u64, end: u64) -> usize {
        count(&self.acknowledged, begin, end)
    }

    pub(in crate::kv) fn measures(&self) -> Measures {
        let changes = |shard: ShardId| {
            let elections = self.elections.get(&shard).map_or(0, Vec::len) as u64;
            (shard.to_string(), elections.saturating_sub(1))
        };
        let milliseconds = |nanos: u64| nanos as f64 / 1e6;
        Measures {
            leader_changes: self.groups().map(changes).collect(),
            first_writes_ms: self.first_writes.iter().copied().map(milliseconds).collect(),
            first_write_bound_ms: Some(milliseconds(self.settle)),
            deadlocks_ms: Vec::new(),
            deadlocks_calm_ms: Vec::new(),
            ..Measures::default()
        }
    }
}

fn count(times: &[u64], begin: u64, end: u64) -> usize {
    let position = |time| times.partition_point(|at| *at <= time);
    position(end).saturating_sub(position(begin))
}

#[cfg(test)]
pub(in crate::kv) mod tests;
