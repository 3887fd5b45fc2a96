//! The values that the replicas may agree on, judged by nothing but the answers that clients got.
//!
//! A write is *safe* if it was acknowledged by a node that has not lost its disk since. A safe write is
//! gone only if a later one won, or with siblings, one that had seen it. Any other write may be there,
//! but not twice.

use std::any::Any;
use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::node;
use kv_core::tables::SortedMap;
use kv_types::eventual::{AHEAD_MS_MAX, Action, Cell, Effect};
use kv_types::id::{NodeId, Timestamp};
use kv_types::op::Key;
use kv_types::values::{Op, Output, SetOp, StringOp};

use super::{Ended, Event, Intent};
use crate::engine::{Check, FaultSpec, Operations, ProcessId};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::workload::History;
use crate::kv::cluster::wall_clocks::{WRONG_BY, has_wrong_clocks, true_time};
use crate::scenario::Scenario;

const NAME: &str = "eventual-values";
/// The most by which the version of a lost attempt lies behind the end of its call, with sound clocks.
const SKEW_NANOS: u64 = 4_000_000_000;
/// The time after the first response within which the nodes may not have compared their clocks.
const FIRST_CONTACT_NANOS: u64 = 2_000_000_000;
/// The distance from the true time within which all nodes honour a version that a client has seen.
const NEAR_MS: u64 = 25_000;

#[derive(Debug)]
struct Record {
    begun: u64,
    ended: u64,
    call: Ended,
}

impl Record {
    /// The version, unless a wrong clock has made it, so that it is lowered later.
    fn version(&self) -> Option<Timestamp> {
        let limit_ms: u64 = true_time(self.begun).millis() + AHEAD_MS_MAX;
        Some(self.call.served.as_ref()?.effect.version).filter(|it| it.millis() <= limit_ms)
    }
}

fn is_far_ahead(version: Timestamp, now: u64) -> bool {
    version > true_time(now + WRONG_BY.as_nanos() as u64 / 2)
}

impl std::fmt::Display for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let nodes = self.call.served.as_ref().map(|served| &served.nodes);
        let seconds = self.ended as f64 / 1e9;
        write!(f, "{:?} at {seconds:.6} s, acknowledged by {nodes:?}", self.call.intent)
    }
}

#[derive(Debug, Default)]
pub(super) struct Model {
    has_wrong_clocks: bool,
    /// True if a timeline sets a wall clock, which may be that of any server.
    has_set_clock: bool,
    /// True if a server starts with a wrong clock. Its writes before its first contact keep versions in the future.
    starts_with_wrong_clock: bool,
    /// True if a node may be out of contact with two others, whose clocks would correct its own.
    may_isolate: bool,
    /// The time of the first response.
    began: Option<u64>,
    founder_count: u64,
    /// For each client, the beginning of its call and the highest version that it has seen.
    clients: BTreeMap<u64, (u64, Timestamp)>,
    keys: BTreeMap<Key, Vec<Record>>,
    /// For each founder that has lost its disk, a time after the last loss.
    losses: SortedMap<NodeId, u64>,
    forced: Vec<NodeId>,
    cells: Option<BTreeMap<Key, Cell>>,
    mistake: Option<String>,
    operations: Operations,
}

impl Model {
    pub(super) fn new(scenario: &Scenario) -> Self {
        // A timeline declares its wrong clocks as jumps by nothing.
        let is_set = |it: &FaultSpec| matches!(it, FaultSpec::ClockJump { ahead: 0, .. });
        Self {
            has_wrong_clocks: has_wrong_clocks(scenario),
            has_set_clock: scenario.faults.iter().any(is_set),
            starts_with_wrong_clock: scenario.faults.contains(&FaultSpec::WrongClock),
            may_isolate: scenario.cluster.nodes < 3 || !scenario.faults.iter().all(is_set),
            founder_count: scenario.cluster.nodes.into(),
            ..Self::default()
        }
    }

    /// Returns true if a version counts up from the key's last one, and comes from a server whose clock may be far
    /// behind although the version looks right. It then ignores what the client has seen as far in the future.
    fn may_hide_wrong_clock(&self, version: Timestamp, age: u64) -> bool {
        let [node, counter, ..]: [u8; 8] = version.0.to_le_bytes();
        let may_be_wrong: bool = match self.has_set_clock {
            true => self.may_isolate || age < FIRST_CONTACT_NANOS,
            // Random faults choose the first server, and a later member may be on any server.
            false => node == 1 || u64::from(node) > self.founder_count,
        };
        counter > 1 && may_be_wrong
    }

    fn is_safe(&self, write: &Record) -> bool {
        // A later member may be on any server.
        let is_lost = |node: &NodeId| {
            self.forced.contains(node)
                || self.losses.iter().any(|(lost, at)| {
                    (lost == node || node.0 > self.founder_count) && *at >= write.begun
                })
        };
        write.call.served.as_ref().is_some_and(|served| !served.nodes.iter().all(is_lost))
    }

    /// The highest version that a copy of the write may have.
    fn highest(&self, write: &Record) -> Timestamp {
        let bound = if self.has_wrong_clocks || self.starts_with_wrong_clock {
            Timestamp::MAX
        } else {
            true_time(write.ended + SKEW_NANOS)
        };
        write.version().filter(|_| !write.call.is_repeated).unwrap_or(bound)
    }

    /// Checks that one of the writes with the final result wins against all safe ones.
    fn check_winner(
        &self,
        writes: &[&Record],
        is_result: impl Fn(&Intent) -> bool,
        is_empty: bool,
    ) -> Result<(), String> {
        let lowest = |it: &Record| it.version().unwrap_or_else(|| true_time(it.begun));
        let Some(last) = writes.iter().filter(|it| self.is_safe(it)).max_by_key(|it| lowest(it))
        else {
            let is_written = is_empty || writes.iter().any(|it| is_result(&it.call.intent));
            return is_written.then_some(()).ok_or_else(|| "nobody has written that".into());
        };
        let wins = |it: &Record| self.highest(it) >= lowest(last);
        // Once a tombstone has gone, a new write counts whatever its version is.
        let removes = |it: &Record| {
            matches!(it.call.intent, Intent::Put(None) | Intent::Lend(_) | Intent::Member(_, false))
        };
        let is_new = |write: &Record| {
            writes.iter().any(|it| removes(it) && wins(it) && it.begun < write.ended)
        };
        let is_right =
            writes.iter().any(|it| is_result(&it.call.intent) && (wins(it) || is_new(it)));
        is_right.then_some(()).ok_or_else(|| format!("a later write is lost: {last}"))
    }

    fn check_string(&self, records: &[Record], last: &Effect) -> Result<(), String> {
        let (reads, writes): (Vec<&Record>, Vec<&Record>) =
            records.iter().partition(|it| it.call.intent == Intent::Get);
        for read in
            reads.iter().filter_map(|it| Some(&it.call.served.as_ref()?.effect)).chain([last])
        {
            let Output::Bytes(value) = &read.output else { continue };
            let wrote = |it: &Record| {
                [Intent::Put(Some(value.clone())), Intent::Lend(value.clone())]
                    .contains(&it.call.intent)
            };
            if !writes.iter().any(|it| wrote(it) && read.version <= self.highest(it)) {
                return Err(format!("no write explains {read:?}"));
            }
        }
        let value: Option<&Bytes> =
            if let Output::Bytes(value) = &last.output { Some(value) } else { None };
        let is_result = |intent: &Intent| match intent {
            Intent::Lend(lent) => value.is_none_or(|value| value == lent && self.has_wrong_clocks),
            other => *other == Intent::Put(value.cloned()),
        };
        self.check_winner(&writes, is_result, value.is_none())
    }

    fn check_key(&self, key: &Key, records: &[Record], cell: &Cell) -> Result<(), String> {
        let read = |action: Action| {
            cell.clone().read(key, &action, Timestamp(0)).map_err(|error| error.text)
        };
        let items = |action: Action| {
            read(action)
                .map(|it| if let Output::Items(items) = it.output { items } else { Vec::new() })
        };
        let string = || read(Action::Run(Op::String(StringOp::Get)));
        for record in records {
            let is_right = match &record.call.intent {
                _ if is_far_ahead(cell.newest(), record.ended) => {
                    return Err("a wrong clock left its version far in the future".into());
                }
                Intent::Get | Intent::Put(_) | Intent::Lend(_) => {
                    return self.check_string(records, &string()?);
                }
                Intent::Member(name, _) => {
                    let is_in =
                        items(Action::Run(Op::Set(SetOp::Members(None, 100))))?.contains(name);
                    let writes: Vec<&Record> = records
                        .iter()
                        .filter(|it| matches!(&it.call.intent, Intent::Member(it, _) if it == name))
                        .collect();
                    self.check_winner(
                        &writes,
                        |it| *it == Intent::Member(name.clone(), is_in),
                        !is_in,
                    )
                    .map(|()| true)?
                }
                Intent::Count(power) => {
                    let sum = read(Action::Run(Op::String(StringOp::Add(0))))?.output;
                    let times = self.is_safe(record).into()..=1;
                    matches!(sum, Output::Int(sum) if times.contains(&(sum >> (2 * power) & 3)))
                }
                Intent::Resolve(_, Some(value)) => {
                    let saw = |it: &Intent| matches!(it, Intent::Resolve(seen, _) if seen.contains(value));
                    let mut heirs = records.iter().filter(|it| saw(&it.call.intent));
                    match items(Action::Siblings)?.contains(value) {
                        true => record.call.is_repeated || !heirs.any(|heir| self.is_safe(heir)),
                        false => !self.is_safe(record) || heirs.next().is_some(),
                    }
                }
                Intent::Resolve(_, None) | Intent::Siblings => true,
            };
            is_right.then_some(()).ok_or_else(|| {
                format!("this write is lost, resurrected or duplicated: {record}")
            })?;
        }
        Ok(())
    }
}

impl History for Model {
    fn on_event(&mut self, now: u64, event: &dyn Any, _timeline: &mut Timeline) {
        let Event(client, call) = event.downcast_ref::<Event>().expect("eventual clients").clone();
        self.losses.values_mut().for_each(|at| *at = now.min(*at));
        let served = call.as_ref().and_then(|it| it.served.as_ref());
        let is_excused: bool = served.is_some_and(|served| {
            let age: u64 = now - *self.began.get_or_insert(now);
            self.has_wrong_clocks && self.may_hide_wrong_clock(served.effect.version, age)
        });
        let (begun, seen) = self.clients.entry(client).or_default();
        let Some(call) = call else { return *begun = now };
        if call.has_crashed {
            *seen = Timestamp(0);
        }
        *if call.served.is_some() {
            &mut self.operations.ok
        } else {
            &mut self.operations.unknown
        } += 1;
        if let Some(version) =
            call.served.as_ref().map(|it| it.effect.version).filter(|it| it.0 > 0)
        {
            let is_near = |it: Timestamp| it.millis().abs_diff(true_time(now).millis()) < NEAR_MS;
            let is_write = call.intent != Intent::Get;
            if is_write && version <= *seen && is_near(version) && is_near(*seen) && !is_excused {
                self.mistake.get_or_insert_with(|| {
                    dated(
                        now,
                        format!("a write loses to {seen}, which its client had seen: {call:?}"),
                    )
                });
            }
            // A client that has met a wrong clock is promised nothing.
            *seen = if is_near(version) { version.max(*seen) } else { Timestamp::MAX };
        }
        self.keys.entry(call.key.clone()).or_default().push(Record {
            begun: *begun,
            ended: now,
            call,
        });
    }

    fn on_node_event(&mut self, server: ProcessId, event: &node::Event) {
        use node::Event::{CorruptionFound, CorruptionRepaired, Damaged};
        if let (
            ProcessId::Server(index),
            Damaged(_) | CorruptionFound { .. } | CorruptionRepaired,
        ) = (server, event)
        {
            self.losses.insert(NodeId(u64::from(index) + 1), u64::MAX);
        }
    }

    fn on_forced_removal(&mut self, node: NodeId) {
        self.forced.push(node);
    }

    fn on_cells(&mut self, cells: BTreeMap<Key, Cell>) {
        self.cells = Some(cells);
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn judge(&self, _scenario: &Scenario, _timeline: &Timeline, _is_complete: bool) -> Vec<Check> {
        let wrong = |(key, records): (&Key, &Vec<Record>)| {
            let cell = self.cells.as_ref()?.get(key).cloned().unwrap_or_default();
            let why: String = self.check_key(key, records, &cell).err()?;
            // Only the final state shows the mistake, but the key's last call has made it certain.
            Some(dated(
                records.last()?.ended,
                format!("in {:?}, {why}; it ends as {cell:?}", key.bytes),
            ))
        };
        vec![match self.mistake.clone().or_else(|| self.keys.iter().find_map(wrong)) {
            Some(mistake) => Check::fail(NAME, mistake),
            None if self.cells.is_none() => Check::skipped(NAME, "the replicas have not converged"),
            None => Check::pass(
                NAME,
                format!("{} keys are consistent with their writes", self.keys.len()),
            ),
        }]
    }
}
