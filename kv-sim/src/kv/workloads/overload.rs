//! Five times the puts that the cluster can carry: kind `overload`.
//!
//! Clients of this kind do not wait for their answers. Each one measures what it gets through with
//! many puts under way, then starts five times as many, and then half as many. Their requests share
//! frames and carry their deadlines, as those of the library do.
//!
//! The kind `admission` has the same clients, but every second one works in the background. The run
//! is then judged by the check of [admission](crate::kv::checks::admission) instead of its rates.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use kv_core::client::{Answer, Call, CallError, CallId};
use kv_core::op::{Found, Key, Value, WriteOp, WriteResult};
use kv_core::time::Instant;
use kv_core::wire::Priority;

use crate::engine::{Boot, Check, Draw, Input, Kind, Machine, Operations, Outbox, Phase, Rng};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::caller::{Caller, Line};
use crate::kv::clients::client::{Share, quiet};
use crate::kv::clients::completion;
use crate::kv::clients::keys::{final_key, key, text_of};
use crate::kv::clients::workload::{History, Workload};
use crate::kv::note::Note;
use crate::scenario::{Scenario, WorkloadKind};

/// The seconds at which the measurement of the best rate, the overload and the calm begin.
const MEASURED_FROM: u64 = 8;
const OVERLOAD_FROM: u64 = 18;
const CALM_FROM: u64 = 38;
/// The seconds that the cluster has to recover.
const RECOVERY_MAX: u64 = 10;
/// Puts that a client has under way while it measures.
const OPEN_COUNT: usize = 64;
const OVERLOAD_FACTOR: u64 = 5;
const SECOND: u64 = 1_000_000_000;

/// The workloads whose clients wait for no answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overload {
    /// The kind `overload`.
    Rates,
    /// The kind `admission`.
    Admission,
}

impl Workload for Overload {
    fn kind(&self) -> WorkloadKind {
        let name = if self.tests_admission() { "admission" } else { "overload" };
        WorkloadKind { uses: &["keys", "value_bytes"], ..WorkloadKind::new(name, 100) }
    }

    fn tests_admission(&self) -> bool {
        *self == Self::Admission
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (share, shard_count) = (Share::new(scenario, &boot), scenario.cluster.shards);
        let mut line =
            Line::new(scenario.cluster.nodes, Duration::from_secs(1), boot.seed).sharing();
        if self.tests_admission() && !share.client.is_multiple_of(2) {
            line.priority = Some(Priority::Background);
        }
        Box::new(Flood {
            line,
            rng: Rng::fork(boot.seed, "operations", 0),
            last_keys: share.shards(shard_count).map(|it| final_key(it, shard_count)).collect(),
            share,
            key_count: scenario.workload.keys,
            value_bytes: scenario.workload.value_bytes as usize,
            timeout: Duration::from_nanos(scenario.workload.operation_timeout),
            quiet: quiet(scenario),
            phase: Phase::Safety,
            origin: None,
            open: BTreeMap::new(),
            measured_count: 0,
            next_at: OVERLOAD_FROM * SECOND,
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::new(Rates { is_judged: *self == Self::Rates, ..Rates::default() })
    }
}

/// A put that has ended.
#[derive(Debug)]
struct Ended {
    key: Key,
    value: u64,
    began_at: u64,
    result: Result<Answer, CallError>,
}

/// One client.
#[derive(Debug)]
struct Flood {
    line: Line,
    rng: Rng,
    share: Share,
    key_count: u64,
    value_bytes: usize,
    timeout: Duration,
    quiet: Duration,
    phase: Phase,
    /// The time of its start, from which all its other times count.
    origin: Option<u64>,
    /// Key, value and beginning of each put under way.
    open: BTreeMap<CallId, (Key, u64, u64)>,
    /// Puts that succeeded during the measurement.
    measured_count: u64,
    /// The time of the next put that waits for no answer.
    next_at: u64,
    /// The keys that are still to be written in the liveness phase.
    last_keys: Vec<Key>,
}

impl Flood {
    fn put(&mut self, now: u64, key: Key) {
        let (number, at) = (self.share.value(), Instant::from_nanos(now));
        let value = Value::string(format!("{number:<width$}", width = self.value_bytes));
        let call = Call::Write(WriteOp::Put { key: key.clone(), value });
        self.open.insert(self.line.router.call(at, call, at + self.timeout), (key, number, now));
    }

    /// The key of the next put, if one is due.
    fn due(&mut self, now: u64) -> Option<Key> {
        if self.phase == Phase::Liveness {
            return self
                .last_keys
                .last()
                .filter(|_| self.open.is_empty() && now >= self.next_at)
                .cloned();
        }
        if now >= self.next_at {
            let best = (OVERLOAD_FROM - MEASURED_FROM) * SECOND / self.measured_count.max(1);
            let is_calm = now >= CALM_FROM * SECOND;
            self.next_at +=
                self.rng.around(if is_calm { 2 * best } else { best / OVERLOAD_FACTOR });
        } else if now >= OVERLOAD_FROM * SECOND || self.open.len() >= OPEN_COUNT {
            return None;
        }
        Some(key(self.rng.below(self.key_count)))
    }

    fn on_done(&mut self, now: u64, ended: Ended, out: &mut Outbox<Note>) {
        let start: u64 = out.true_time().saturating_sub(now - ended.began_at);
        out.measure_operation(start, completion::of(&ended.result));
        if ended.result.is_ok() {
            self.measured_count +=
                u64::from((MEASURED_FROM..OVERLOAD_FROM).contains(&(now / SECOND)));
            self.last_keys.retain(|key| *key != ended.key);
        }
        let words = format!("{}: {:?}", ended.value, ended.result);
        out.record(Kind::Reply, words.as_bytes(), || words.clone());
        out.note(Note::Client(Box::new(ended)));
    }
}

impl Caller for Flood {
    fn is_done(&self) -> bool {
        self.open.is_empty() && self.last_keys.is_empty()
    }
}

impl Machine for Flood {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        // The clock of a process begins anywhere.
        let now = now - *self.origin.get_or_insert(now);
        if let Input::Phase(phase) = input {
            (self.phase, self.next_at) = (phase, now + self.quiet.as_nanos() as u64);
        }
        self.line.handle(Instant::from_nanos(now), &input);
        loop {
            while let Some(key) = self.due(now) {
                self.put(now, key);
            }
            let Some((id, result)) = self.line.next_done(out) else { return };
            let (key, value, began_at) = self.open.remove(&id).expect("each call ends once");
            self.on_done(now, Ended { key, value, began_at, result }, out);
        }
    }

    fn deadline(&self) -> Option<u64> {
        let is_waiting =
            self.phase == Phase::Liveness && (self.last_keys.is_empty() || !self.open.is_empty());
        let timeout = self.line.router.poll_timeout().map(Instant::as_nanos);
        Some(
            self.origin?
                + timeout.into_iter().chain((!is_waiting).then_some(self.next_at)).min()?,
        )
    }
}

/// The puts of all clients.
#[derive(Debug, Default)]
struct Rates {
    /// False if some clients are meant to be refused.
    is_judged: bool,
    operations: Operations,
    /// Puts that succeeded, by the second of their end.
    carried: BTreeMap<u64, u64>,
    /// All puts, and those that did not succeed, by the second of their beginning.
    begun: BTreeMap<u64, [u64; 2]>,
    /// The highest acknowledged version of each key.
    versions: BTreeMap<Key, u64>,
    /// Values of which a client was told that they were not written.
    refused: BTreeSet<u64>,
}

impl Rates {
    fn rate(&self, from: u64, to: u64) -> u64 {
        self.carried.range(from..to).map(|(_, count)| count).sum::<u64>() / (to - from)
    }

    fn overload(&self) -> Check {
        let (best, carried) =
            (self.rate(MEASURED_FROM, OVERLOAD_FROM), self.rate(OVERLOAD_FROM, CALM_FROM));
        let offered: u64 =
            self.begun.range(OVERLOAD_FROM..CALM_FROM).map(|(_, [all, _])| all).sum();
        let offered = offered / (CALM_FROM - OVERLOAD_FROM);
        let words =
            format!("of {offered} puts per second, {carried} succeeded; peak throughput is {best}");
        if offered * 10 < best * OVERLOAD_FACTOR * 9 || best == 0 {
            Check::invalid("overload", words)
        } else if carried * 5 < best * 4 {
            Check::fail("overload", words)
        } else {
            Check::pass("overload", words)
        }
    }

    fn recovery(&self) -> Check {
        let last_bad = self.begun.range(CALM_FROM..).rfind(|(_, [_, failed])| *failed > 0);
        let seconds = last_bad.map_or(0, |(second, _)| second + 1 - CALM_FROM);
        let words = format!("all puts succeed from {seconds} s after the overload on");
        match seconds <= RECOVERY_MAX {
            true => Check::pass("overload-ends", words),
            false => Check::fail("overload-ends", words),
        }
    }
}

impl History for Rates {
    fn on_event(&mut self, now: u64, event: &dyn Any, _timeline: &mut Timeline) {
        let Ended { key, value, began_at, result } =
            event.downcast_ref().expect("clients that flood");
        let [all, failed] = self.begun.entry(began_at / SECOND).or_default();
        *all += 1;
        *failed += u64::from(result.is_err());
        match result {
            Ok(Answer::Written(WriteResult::Put { version })) => {
                self.operations.ok += 1;
                *self.carried.entry(now / SECOND).or_default() += 1;
                let highest = self.versions.entry(key.clone()).or_default();
                *highest = version.0.max(*highest);
            }
            Ok(answer) => unreachable!("nobody has asked for {answer:?}"),
            Err(CallError::UnknownOutcome { .. }) => self.operations.unknown += 1,
            Err(_) => {
                self.operations.failed += 1;
                self.refused.insert(*value);
            }
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        self.begun.iter().try_for_each(|(second, [all, failed])| {
            writeln!(out, "second {second}: {all} puts began, of which {failed} did not succeed")
        })
    }

    fn promised_keys(&self) -> Vec<&Key> {
        self.versions.keys().collect()
    }

    fn broken_promise(&self, key: &Key, held: Option<&Found>) -> Option<String> {
        let (version, held_version) = (self.versions[key], held.map(|found| found.version.0));
        let value: Option<u64> =
            held.and_then(text_of).and_then(|text| text.trim_end().parse().ok());
        if held_version < Some(version) {
            return Some(format!("was acknowledged at version {version}, is at {held_version:?}"));
        }
        value.filter(|it| self.refused.contains(it)).map(|it| format!("has the refused value {it}"))
    }

    fn judge(&self, scenario: &Scenario, _timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        match is_complete && scenario.faults.is_empty() {
            _ if !self.is_judged => vec![],
            true => vec![self.overload(), self.recovery()],
            false => vec![Check::skipped("overload", "faults change the cluster's capacity")],
        }
    }
}
