//! Checks of sessions, by the versions in their results.
//!
//! - **Each session**: it reads its writes and never goes back. A sequential read is as of a
//!   timestamp at or above all that the session wrote and read before; and what it writes gets a
//!   version above all of that.
//! - **Each read at a replica** shows exactly the newest write at or below the timestamp at which
//!   it was read, of all writes that anybody knows of.
//! - **A linearizable read** misses nothing that was acknowledged before it began.
//! - **A stale read** misses nothing that was acknowledged before it began, less the age that it
//!   may have. A replica measures age by its own clock: one that is slow by a part d takes what is
//!   older by 1/(1-d) for as old as that. So much is granted, for the largest drift of the
//!   scenario. A clock that stood still would make it meaningless, so no scenario of this kind
//!   freezes clocks.
//! - **Most reads** at replicas are served by followers; that none is fails.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};

use kv_core::node::Event;
use kv_core::raft::Role;
use kv_types::id::{ShardId, Timestamp};
use kv_types::op::{Found, Key, Value};
use kv_types::ring;

use super::{Freshness, SessionEnd, SessionEvent, SessionOp};
use crate::engine::{Check, FaultKind, FaultSpec, Operations, ProcessId};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::workload::History;
use crate::scenario::Scenario;

const SESSIONS: &str = "session-guarantees";
const READS: &str = "replica-reads";
const FOLLOWERS: &str = "followers-serve";

/// Tolerance for a stale read beyond its age and the drift of clocks: clocks are read only when a
/// message has arrived.
const AGE_SLACK: u64 = 1_000_000;

/// A read that was answered.
#[derive(Debug)]
struct Seen {
    session: u64,
    key: Key,
    freshness: Freshness,
    began: u64,
    ended: u64,
    /// Timestamp that the session had seen when the read began.
    floor: Timestamp,
    found: Option<Found>,
    at: Option<Timestamp>,
}

impl Seen {
    /// The version that it saw; zero if the key did not exist.
    fn version(&self) -> Timestamp {
        self.found.as_ref().map_or(Timestamp(0), |found| found.version)
    }
}

/// Fate of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Written(Timestamp),
    /// No client knows whether the value was written.
    Open,
}

/// Record of all sessions.
#[derive(Debug, Default)]
pub(super) struct SessionRecorder {
    shard_count: u32,
    operations: Operations,
    /// Beginning of each session's open operation.
    began: BTreeMap<u64, u64>,
    /// Highest timestamp that each session has seen.
    floors: BTreeMap<u64, Timestamp>,
    values: BTreeMap<(Key, u64), Fate>,
    /// Acknowledged versions of each key with their times, in the order of time.
    acknowledged: BTreeMap<Key, Vec<(u64, Timestamp)>>,
    reads: Vec<Seen>,
    /// Leaders of the shards, as far as they are known.
    leaders: BTreeSet<(ProcessId, ShardId)>,
    /// Reads at replicas by leaders and by others.
    served: (u64, u64),
    /// The first write with a version below one that its session had seen.
    broken_write: Option<String>,
}

impl SessionRecorder {
    pub(super) fn new(shard_count: u32) -> Self {
        Self { shard_count, ..Self::default() }
    }

    pub(super) fn record(&mut self, now: u64, event: &SessionEvent) {
        let SessionEvent { session, op, end } = event;
        let floor = self.floors.get(session).copied().unwrap_or_default();
        let began = self.began.get(session).copied().unwrap_or(now);
        match (op, end) {
            (SessionOp::Write { keys, value }, None) => {
                self.began.insert(*session, now);
                let open = keys.iter().map(|key| ((key.clone(), *value), Fate::Open));
                self.values.extend(open);
            }
            (SessionOp::Read { .. }, None) => {
                self.began.insert(*session, now);
            }
            (SessionOp::Write { keys, value }, Some(SessionEnd::Written { version })) => {
                self.operations.ok += 1;
                if *version <= floor {
                    let key: String = name(&keys[0]);
                    let broken =
                        format!("s{session} wrote {key} at {version} after it had seen {floor}");
                    self.broken_write.get_or_insert_with(|| dated(now, broken));
                }
                self.raise(*session, *version);
                for key in keys {
                    self.values.insert((key.clone(), *value), Fate::Written(*version));
                    self.acknowledged.entry(key.clone()).or_default().push((now, *version));
                }
            }
            (SessionOp::Read { key, freshness }, Some(SessionEnd::Read { found, at, by })) => {
                self.operations.ok += 1;
                let (session, key, freshness) = (*session, key.clone(), *freshness);
                if at.is_some() {
                    let shard = ring::shard_of(&key, self.shard_count);
                    match self.leaders.contains(&(*by, shard)) {
                        true => self.served.0 += 1,
                        false => self.served.1 += 1,
                    }
                }
                let (found, at) = (found.clone(), *at);
                let seen = Seen { session, key, freshness, began, ended: now, floor, found, at };
                self.raise(session, seen.version().max(at.unwrap_or_default()));
                self.reads.push(seen);
            }
            (_, Some(SessionEnd::Unknown)) => self.operations.unknown += 1,
            (_, Some(_)) => self.operations.failed += 1,
        }
    }

    fn raise(&mut self, session: u64, to: Timestamp) {
        let floor = self.floors.entry(session).or_default();
        *floor = (*floor).max(to);
    }

    /// The highest version of a key that had been acknowledged before a moment.
    fn newest_before(&self, key: &Key, moment: u64) -> Timestamp {
        let all = self.acknowledged.get(key).into_iter().flatten();
        let before = all.take_while(|(at, _)| *at < moment);
        before.map(|(_, version)| *version).max().unwrap_or_default()
    }

    /// All versions of each key that any client has seen.
    fn versions(&self) -> BTreeMap<&Key, BTreeSet<Timestamp>> {
        let mut versions: BTreeMap<&Key, BTreeSet<Timestamp>> = BTreeMap::new();
        for (key, acknowledged) in &self.acknowledged {
            let of = versions.entry(key).or_default();
            of.extend(acknowledged.iter().map(|(_, version)| *version));
        }
        for seen in self.reads.iter().filter(|seen| seen.found.is_some()) {
            versions.entry(&seen.key).or_default().insert(seen.version());
        }
        versions
    }

    /// Checks that each session only moved forward.
    pub(super) fn judge_sessions(&self) -> Check {
        if let Some(broken) = &self.broken_write {
            return Check::fail(SESSIONS, broken.clone());
        }
        let is_sequential = |seen: &&Seen| seen.freshness == Freshness::Sequential;
        let mut sequential = self.reads.iter().filter(is_sequential);
        match sequential.clone().find(|seen| seen.at.is_none_or(|at| at < seen.floor)) {
            Some(Seen { session, key, at, floor, ended, .. }) => {
                let key = name(key);
                let at = at.unwrap_or_default();
                let detail = format!("s{session} read {key} at {at} after it had seen {floor}");
                Check::fail(SESSIONS, dated(*ended, detail))
            }
            None => {
                let detail = format!(
                    "{} sessions, {} sequential reads",
                    self.floors.len(),
                    sequential.by_ref().count()
                );
                Check::pass(SESSIONS, detail)
            }
        }
    }

    /// Checks that every read returned exactly what it should.
    pub(super) fn judge_reads(&self, drift_max: u32, timeline: &Timeline) -> Check {
        let versions = self.versions();
        let broken = self.reads.iter().find_map(|seen| {
            self.broken_value(seen)
                .or_else(|| broken_at(seen, versions.get(&seen.key)))
                .or_else(|| self.missed(seen, drift_max, timeline))
                .map(|broken| format!("s{} read {} and {broken}", seen.session, name(&seen.key)))
                .map(|broken| dated(seen.ended, broken))
        });
        match broken {
            Some(broken) => Check::fail(READS, broken),
            None => Check::pass(READS, format!("{} reads", self.reads.len())),
        }
    }

    /// The mistake in the value, which must have been written under that version.
    fn broken_value(&self, seen: &Seen) -> Option<String> {
        let Found { version, value: Value::String(bytes) } = seen.found.as_ref()?;
        let value = str::from_utf8(bytes).ok().and_then(|text| text.parse().ok());
        let fate = value.and_then(|value: u64| self.values.get(&(seen.key.clone(), value)));
        match fate {
            Some(Fate::Open) => None,
            Some(Fate::Written(written)) if written == version => None,
            Some(Fate::Written(written)) => {
                Some(format!("saw at {version} what was written at {written}"))
            }
            None => Some(format!("saw {bytes:?} at {version}, which nobody wrote")),
        }
    }

    /// An acknowledged write that the read missed.
    fn missed(&self, seen: &Seen, drift_max: u32, timeline: &Timeline) -> Option<String> {
        let moment = match seen.freshness {
            Freshness::Linearizable => seen.began,
            Freshness::Stale(max_age) => {
                let age = u64::try_from(max_age.as_nanos()).unwrap_or(u64::MAX);
                let real = u128::from(age) * 1_000_000 / u128::from(1_000_000 - drift_max);
                let real = u64::try_from(real).unwrap_or(u64::MAX);
                // The age is promised on the clock of the replica.
                let since = seen.began.saturating_sub(real.saturating_add(AGE_SLACK));
                timeline.on_stopped_clocks(since, seen.began)
            }
            Freshness::Sequential => return None,
        };
        let newest = self.newest_before(&seen.key, moment);
        let version = seen.version();
        (version < newest).then(|| {
            let freshness = seen.freshness;
            format!("saw {version}, {freshness:?}, and missed {newest}, acknowledged before")
        })
    }

    /// Checks that followers serve reads: that is their purpose. Where only one may be left, it has the leader's share
    /// on average, and so must have more than half of that.
    pub(super) fn judge_followers(&self, may_be_alone: bool) -> Check {
        let (by_leaders, by_followers) = self.served;
        let detail = format!("{by_followers} reads by followers, {by_leaders} by leaders");
        match by_followers * (1 + u64::from(may_be_alone)) > by_leaders {
            true => Check::pass(FOLLOWERS, detail),
            false => Check::fail(FOLLOWERS, detail),
        }
    }
}

/// A read at a timestamp shows the newest version at or below it.
fn broken_at(seen: &Seen, versions: Option<&BTreeSet<Timestamp>>) -> Option<String> {
    let (at, version) = (seen.at?, seen.version());
    if version > at {
        return Some(format!("saw {version} at {at}, which is earlier"));
    }
    let missed = versions?.range(version.after(1)..).next().filter(|missed| **missed <= at)?;
    Some(format!("saw {version} at {at} and missed {missed}"))
}

fn name(key: &Key) -> String {
    String::from_utf8_lossy(&key.bytes).into_owned()
}

/// The largest drift of a clock in a scenario, in a million.
fn drift_max(scenario: &Scenario) -> u32 {
    let drifts = scenario.faults.iter().filter_map(|fault| match fault {
        FaultSpec::ClockDrift { drift_max, .. } => Some(*drift_max),
        _ => None,
    });
    drifts.max().unwrap_or(0)
}

impl History for SessionRecorder {
    fn on_event(&mut self, now: u64, event: &dyn Any, _timeline: &mut Timeline) {
        self.record(now, event.downcast_ref().expect("an event of a session"));
    }

    fn on_node_event(&mut self, server: ProcessId, event: &Event) {
        if let Event::RoleChanged { shard, role, .. } = event {
            match role {
                Role::Leader => self.leaders.insert((server, *shard)),
                Role::Follower | Role::PreCandidate | Role::Candidate => {
                    self.leaders.remove(&(server, *shard))
                }
            };
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn promised_keys(&self) -> Vec<&Key> {
        self.acknowledged.keys().collect()
    }

    fn broken_promise(&self, key: &Key, held: Option<&Found>) -> Option<String> {
        let promised = self.newest_before(key, u64::MAX);
        let version = held.map(|held| held.version);
        let is_broken = version.is_none_or(|version| version < promised);
        is_broken.then(|| format!("is at {version:?} of {promised}"))
    }

    fn judge(&self, scenario: &Scenario, timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        let mut checks = vec![
            Check::skipped("linearizability", "versions are compared instead"),
            self.judge_sessions(),
            self.judge_reads(drift_max(scenario), timeline),
        ];
        // A replica serves nothing while it is repaired.
        let has_rot: bool = scenario.faults.iter().any(|fault| fault.kind() == FaultKind::BitRot);
        let (allowances, end) = (&timeline.allowances, scenario.safety);
        let lacks_followers: bool = allowances.outage(0, end).max(allowances.cut_off(None, 0, end))
            > end * 3 / 4
            || scenario
                .membership()
                .is_some_and(|plan| plan.nodes_min < 3 || plan.changes == Some(0));
        if is_complete && !has_rot && !lacks_followers && scenario.cluster.voters() > 1 {
            checks.push(
                self.judge_followers(scenario.cluster.voters() <= 3 && !scenario.faults.is_empty()),
            );
        }
        checks
    }
}
