//! The judge of the workers' answers.
//!
//! The life of a keyspace consists of *eras* with fixed settings. A shard may be in an era from the call that asks for
//! it until any client hears that all shards follow a later one. Each answer must fit an era of its call.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kv_core::tables::SortedMap;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::{Found, Key};
use kv_types::values::{ErrorKind, Moment, Op, Output};

use super::has_any;
use super::tasks::Recorder;
use crate::engine::{Check, FaultKind, Operations};
use crate::kv::checks::plain::Plain;
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::Verdicts;
use crate::kv::clients::workload::History;
use crate::scenario::Scenario;

const NAME: &str = "keyspace-settings";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) retention_ms: Option<u64>,
    pub(super) ttl_ms: Option<u64>,
    pub(super) bytes_max: Option<u64>,
}

/// A step of a client.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Begun { is_change: bool },
    Ended(Box<Fact>),
}

/// Something that a client has learned.
#[derive(Clone, Debug)]
pub(super) enum Fact {
    /// The keyspaces of an owner from a version of the catalog on; a dropped one has no settings.
    Changed {
        version: u64,
        states: SortedMap<KeyspaceId, Option<Settings>>,
    },
    /// The version that all shards follow.
    Followed(u64),
    Ran(Ran),
    /// A refusal, by an entry of a log or by one server alone.
    Refused {
        steps: Vec<(Key, Op)>,
        kind: ErrorKind,
        is_logged: bool,
    },
    Unknown(Vec<(Key, Op)>),
    /// A write that could not be read any more, some time before `now`.
    Forgotten {
        key: Key,
        at: Timestamp,
        now: Timestamp,
    },
    /// A check that the client has made itself, with its mistake.
    Judged(&'static str, Option<String>),
}

/// An operation that was carried out.
#[derive(Clone, Debug)]
pub(super) struct Ran {
    pub(super) key: Key,
    pub(super) op: Op,
    /// The bounds of its time.
    pub(super) moments: [Moment; 2],
    /// None in a batch, which tells no results.
    pub(super) result: Option<Result<Output, ErrorKind>>,
}

#[derive(Debug)]
struct Era {
    settings: Option<Settings>,
    version: u64,
    from: u64,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    calls: Recorder,
    verdicts: Verdicts,
    /// The time for which a leader that was replaced may go on refusing by its old catalog.
    doubt: u64,
    /// The beginning of each client's call, and of each open change.
    begun: BTreeMap<u64, u64>,
    changing: BTreeMap<u64, u64>,
    /// The facts with the times of their calls, until the changes beside them have ended.
    waiting: VecDeque<(u64, u64, Fact)>,
    eras: SortedMap<KeyspaceId, Vec<Era>>,
    /// The time at which each version was first known to be followed.
    followed: BTreeMap<u64, u64>,
    /// For each write the beginning of its call, and the values that it may have left.
    writes: BTreeMap<(Key, Timestamp), (u64, Vec<Plain>)>,
    unknown: BTreeSet<Key>,
}

impl Model {
    pub(super) fn new(scenario: &Scenario) -> Self {
        let stands_still: bool =
            has_any(scenario, &[FaultKind::Pause, FaultKind::ClockFreeze, FaultKind::Triggered]);
        Self {
            doubt: if stands_still { u64::MAX } else { 2 * scenario.cluster.election_max },
            ..Self::default()
        }
    }

    /// The states that a shard may have given a keyspace between a time and that of the answer.
    fn states(&self, id: KeyspaceId, since: u64) -> Vec<Option<Settings>> {
        let eras: &[Era] = self.eras.get(&id).map_or(&[], Vec::as_slice);
        let is_done = |era: &Era| {
            self.followed.range(era.version..).next().is_some_and(|(_, at)| *at < since)
        };
        let open: &[Era] = &eras[eras.iter().rposition(is_done).unwrap_or(0)..];
        open.iter().filter(|era| era.from <= self.verdicts.now).map(|era| era.settings).collect()
    }

    fn take(&mut self, begun: u64, fact: &Fact) {
        let holds: bool = match fact {
            Fact::Changed { .. } => return,
            Fact::Followed(version) => {
                if self.followed.range(version..).next().is_none() {
                    self.followed.insert(*version, self.verdicts.now);
                }
                return;
            }
            Fact::Judged(check, mistake) => {
                return self
                    .verdicts
                    .judge(check, mistake.is_none(), || mistake.clone().unwrap_or_default());
            }
            Fact::Unknown(steps) => {
                return self.unknown.extend(steps.iter().map(|(key, _)| key.clone()));
            }
            Fact::Ran(ran) => return self.on_ran(begun, ran),
            Fact::Refused { steps, kind, is_logged } => steps.iter().any(|(key, op)| {
                let since: u64 = if *is_logged { begun } else { begun.saturating_sub(self.doubt) };
                self.states(key.keyspace, since).into_iter().any(|state| match state {
                    None => *kind == ErrorKind::NoKeyspace,
                    Some(settings) => {
                        *kind == ErrorKind::KeyspaceFull
                            && settings.bytes_max.is_some()
                            && !op.needs_no_room()
                    }
                })
            }),
            // A longer retention brings nothing back, so each one since the write counts.
            Fact::Forgotten { key, at, now } => {
                self.writes.get(&(key.clone(), *at)).is_none_or(|(since, _)| {
                    let retentions = self
                        .states(key.keyspace, *since)
                        .into_iter()
                        .map(|state| state?.retention_ms);
                    retentions.min().flatten().is_none_or(|ms| at.millis() + ms <= now.millis())
                })
            }
        };
        self.verdicts.judge(NAME, holds, || {
            format!("no keyspace setting in effect at the time explains {fact:?}")
        });
    }

    fn on_ran(&mut self, begun: u64, ran: &Ran) {
        let Ran { key, op, moments, result } = ran;
        if self.unknown.contains(key) {
            return;
        }
        let (states, place) = (self.states(key.keyspace, begun), (key.clone(), moments[0].at));
        let last = self.writes.range(..=&place).next_back().filter(|((of, _), _)| of == key);
        let before: Vec<Plain> =
            last.map_or_else(|| vec![Plain::default()], |(_, (_, values))| values.clone());
        let mut after: Vec<Plain> = Vec::new();
        for (value, settings) in before
            .iter()
            .flat_map(|value| states.iter().flatten().map(move |settings| (value, settings)))
        {
            for (expected, next) in moments.map(|moment| value.run(op, moment, settings.ttl_ms)) {
                if result.as_ref().is_none_or(|result| *result == expected)
                    && !after.contains(&next)
                {
                    after.push(next);
                }
            }
        }
        self.verdicts.judge(NAME, !after.is_empty(), || {
            format!("{ran:?} fits none of {before:?} under {states:?}")
        });
        if op.is_update() {
            self.writes.insert(place, (begun, after));
        }
    }
}

impl History for Model {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        let Some((client, event)) = event.downcast_ref::<(u64, Event)>().cloned() else {
            return self.calls.on_event(now, event, timeline);
        };
        let fact: Fact = match event {
            Event::Begun { is_change } => {
                self.begun.insert(client, now);
                return self.changing.extend(is_change.then_some((client, now)));
            }
            Event::Ended(fact) => *fact,
        };
        let from: u64 = self.begun.get(&client).copied().unwrap_or(now);
        if let Fact::Changed { version, states } = &fact {
            self.changing.remove(&client);
            for (id, settings) in states {
                let eras: &mut Vec<Era> = self.eras.entry(*id).or_default();
                if eras.last().is_none_or(|last| last.settings != *settings) {
                    eras.push(Era { settings: *settings, version: *version, from });
                }
            }
        }
        self.waiting.push_back((from, now, fact));
        while self
            .waiting
            .front()
            .is_some_and(|(_, ended, _)| self.changing.values().all(|from| from > ended))
            && let Some((begun, ended, fact)) = self.waiting.pop_front()
        {
            self.verdicts.now = ended;
            self.take(begun, &fact);
        }
    }

    fn operations(&self) -> Operations {
        self.calls.operations()
    }

    fn broken_state(&self, rows: &BTreeMap<Key, Found>) -> Option<String> {
        let is_dropped =
            |row: &&Key| self.eras.keys().any(|id| id.of_nodes() == row.keyspace.of_nodes());
        rows.keys().find(is_dropped).map(|row| format!("{row:?} outlasts its keyspace"))
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, _is_complete: bool) -> Vec<Check> {
        self.verdicts.checks()
    }
}
