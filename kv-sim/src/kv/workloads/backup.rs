//! Backups while batches write and delete.
//!
//! Every fourth client holds a moment, and lists all their keys forwards or backwards, so slowly that the
//! retention passes several times. Each listing must equal the batches up to its timestamp.

use std::any::Any;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use kv_core::client::{Answer, Call, CallError};
use kv_core::id::Timestamp;
use kv_core::keyspace::{HOLD_MS, Hold, KeyspaceChange};
use kv_core::op::{Direction, Found, Key, KeyRange, PageLimit, Row, Value};
use kv_core::time::Instant;
use kv_core::txn::{Age, TxnWrite};
use kv_core::values::{Head, Output};

use crate::engine::{Boot, Check, Draw, Operations};
use crate::kv::checks::timeline::Timeline;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Behaviour, Client, Share, Turn};
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

/// The time limit of a call: longer than any run.
const PATIENCE: Duration = Duration::from_secs(1_000_000);
/// The beginning of all keys; other workloads have others.
const PREFIX: &str = "b";
/// The most pages of a listing, about.
const PAGE_COUNT: u64 = 8;

/// The workload `backup`.
#[derive(Debug)]
pub(super) struct Backup;

impl Workload for Backup {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(20.0), ..WorkloadKind::new("backup", 64) }
    }

    fn is_typed(&self) -> bool {
        true
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let share = Share::new(scenario, &boot);
        let calls = Calls { share, scenario: scenario.clone(), next: None, is_over: false };
        Box::new(Client::new(scenario, boot, calls))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Box::<Recorder>::default()
    }
}

/// A listing of all keys.
#[derive(Clone, Debug)]
struct Listing {
    at: Timestamp,
    direction: Direction,
    rows: Vec<(Key, Value)>,
    begun_at: Instant,
}

/// A call of a client. Those of a backup come in this order.
#[derive(Debug)]
enum Step {
    Write(Vec<TxnWrite>),
    Begin,
    Hold(Timestamp),
    /// The wait until all shards follow this version of the catalog.
    Follow(u64),
    Moment,
    Page(Listing, KeyRange),
}

#[derive(Clone, Debug)]
enum Event {
    Written(Timestamp, Vec<TxnWrite>),
    /// The end of a listing after some time, early if there is an error.
    Listed(Box<Listing>, Duration, Option<CallError>),
    Failed(CallError),
}

#[derive(Debug)]
struct Calls {
    share: Share,
    scenario: Scenario,
    /// The next step of the backup that is under way.
    next: Option<Step>,
    is_over: bool,
}

impl Calls {
    fn draw_write(&mut self, turn: &mut Turn<'_, Step>) -> TxnWrite {
        let number = turn.pace.rng.below(self.scenario.workload.keys);
        // Large enough that the stores flush and compact while a listing runs.
        let value = Value::string(format!("{:0200}", self.share.value()));
        let value = turn.pace.rng.chance(800_000).then_some(value);
        TxnWrite { key: placed_key(PREFIX, number, self.scenario.cluster.shards), value }
    }

    /// The next step, or else the event with which the operation ends.
    fn after(
        turn: &mut Turn<'_, Step>,
        step: Step,
        result: Result<Answer, CallError>,
    ) -> Result<Step, Event> {
        let now = turn.now;
        let listed = |it: Listing, error| {
            Event::Listed(it.clone().into(), now.saturating_since(it.begun_at), error)
        };
        match (step, result) {
            (Step::Page(listing, _), Err(error)) => Err(listed(listing, Some(error))),
            (_, Err(error)) => Err(Event::Failed(error)),
            (Step::Write(writes), Ok(Answer::Committed { commit_ts: Some(at) })) => {
                Err(Event::Written(at, writes))
            }
            (Step::Begin, Ok(Answer::Timestamp(from))) => Ok(Step::Hold(from)),
            (Step::Hold(_), Ok(Answer::Done(done))) => match done.result {
                Ok(Output::Int(version)) => Ok(Step::Follow(version.unsigned_abs())),
                _ => Ok(Step::Begin),
            },
            (Step::Follow(version), Ok(Answer::Keyspaces(view))) => {
                Ok(if view.followed < version { Step::Follow(version) } else { Step::Moment })
            }
            (Step::Moment, Ok(Answer::Timestamp(at))) => {
                let direction = if turn.pace.rng.chance(500_000) {
                    Direction::Forward
                } else {
                    Direction::Backward
                };
                Ok(Step::Page(
                    Listing { at, direction, rows: Vec::new(), begun_at: now },
                    KeyRange::prefix(PREFIX),
                ))
            }
            (Step::Page(mut listing, range), Ok(Answer::Page(page))) => {
                let string = |row: &Row| {
                    Some(Value::String(Head::from_value(&row.found.value).ok()?.string?))
                };
                listing.rows.extend(
                    page.rows.iter().filter_map(|row| Some((row.key.clone(), string(row)?))),
                );
                match page.next.map(|cut| listing.direction.rest(&range, cut)) {
                    // Another start, still below all keys, keeps the router from using rows that it has read ahead.
                    Some(rest)
                        if listing.direction == Direction::Backward
                            && turn.pace.rng.chance(500_000) =>
                    {
                        let start = Key::new([&rest.start.bytes[..], &[0]].concat());
                        Ok(Step::Page(listing, KeyRange { start, ..rest }))
                    }
                    Some(rest) => Ok(Step::Page(listing, rest)),
                    None => Err(listed(listing, None)),
                }
            }
            (step, answer) => unreachable!("{answer:?} does not answer {step:?}"),
        }
    }
}

impl Behaviour for Calls {
    type Open = Step;

    fn begin(&mut self, turn: &mut Turn<'_, Step>) {
        let step = self.next.take().unwrap_or_else(|| match self.share.client % 4 {
            0 => Step::Begin,
            _ => Step::Write(vec![self.draw_write(turn), self.draw_write(turn)]),
        });
        let call = match &step {
            Step::Write(writes) => {
                Call::WriteBatch { age: Age(turn.now.as_nanos()), writes: writes.clone() }
            }
            Step::Begin | Step::Moment => Call::Timestamp,
            // It takes the place of the client's last hold.
            &Step::Hold(from) => Call::ChangeKeyspace(KeyspaceChange::Hold(Hold {
                id: self.share.client,
                from,
                renewed: from,
            })),
            Step::Follow(_) => Call::Keyspaces,
            &Step::Page(Listing { at, direction, .. }, ref range) => {
                let limit = PageLimit {
                    rows: (self.scenario.workload.keys / PAGE_COUNT) as u32,
                    ..PageLimit::MAX
                };
                Call::ListAt {
                    range: range.clone(),
                    at,
                    limit,
                    string_bytes_max: u32::MAX,
                    direction,
                }
            }
        };
        turn.call_as(&format!("{call:?}"), call, turn.now + PATIENCE, step);
    }

    fn on_done(
        &mut self,
        turn: &mut Turn<'_, Step>,
        step: Step,
        result: Result<Answer, CallError>,
    ) {
        self.next = Self::after(turn, step, result).map_err(|event| turn.note(event)).ok();
        self.is_over = self.next.is_none() && turn.is_final();
        match self.next {
            Some(Step::Page(..)) if !turn.is_final() => {
                turn.pause_for(self.scenario.cluster.retention)
            }
            _ => turn.pause(),
        }
    }

    fn is_over(&self) -> bool {
        self.is_over
    }
}

#[derive(Debug, Default)]
struct Recorder {
    writes: BTreeMap<Timestamp, Vec<TxnWrite>>,
    listings: Vec<(Listing, Duration, Option<CallError>)>,
    operations: Operations,
}

impl Recorder {
    /// The model: the keys at a timestamp.
    fn state(&self, at: Timestamp) -> Vec<(Key, Value)> {
        let mut keys: BTreeMap<&Key, &Option<Value>> = BTreeMap::new();
        keys.extend(self.writes.range(..=at).flat_map(|it| it.1).map(|it| (&it.key, &it.value)));
        keys.into_iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect()
    }

    fn check(&self, retention: Duration) -> Check {
        let name = "backups";
        if self.operations.unknown > 0 {
            return Check::invalid(name, "an operation has no outcome");
        }
        for (Listing { at, direction, rows, .. }, taken, error) in &self.listings {
            let mut expected = self.state(*at);
            if *direction == Direction::Backward {
                expected.reverse();
            }
            match error {
                Some(_) if *taken > Duration::from_millis(HOLD_MS / 2) => {
                    return Check::invalid(
                        name,
                        "a snapshot hold expired: lower `cluster.retention_seconds`",
                    );
                }
                Some(error) => return Check::fail(name, format!("after {taken:?}: {error}")),
                None if *rows != expected => {
                    return Check::fail(name, format!("the scan at {at} is wrong"));
                }
                None => {}
            }
        }
        match self.listings.iter().filter(|(_, taken, _)| *taken > 3 * retention).count() {
            0 => Check::invalid(name, "no scan outlasted the retention period"),
            count => Check::pass(
                name,
                format!("all scans are correct, {count} of them far beyond the retention period"),
            ),
        }
    }
}

impl History for Recorder {
    fn on_event(&mut self, now: u64, event: &dyn Any, timeline: &mut Timeline) {
        match event.downcast_ref::<Event>().expect("clients of backups").clone() {
            Event::Written(at, writes) => {
                timeline.on_operation(
                    now,
                    0,
                    writes.iter().map(|it| &it.key),
                    Some(Ok::<(), &str>(())),
                );
                self.operations.ok += 1;
                self.writes.insert(at, writes);
            }
            Event::Listed(listing, taken, error) => self.listings.push((*listing, taken, error)),
            Event::Failed(CallError::UnknownOutcome { .. }) => self.operations.unknown += 1,
            Event::Failed(_) => self.operations.failed += 1,
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        self.writes.iter().try_for_each(|write| writeln!(out, "{write:?}"))?;
        self.listings.iter().try_for_each(|listing| writeln!(out, "{listing:?}"))
    }

    // `broken_state` covers all keys.
    fn promised_keys(&self) -> Vec<&Key> {
        Vec::new()
    }

    fn broken_promise(&self, _key: &Key, _held: Option<&Found>) -> Option<String> {
        None
    }

    fn broken_state(&self, rows: &BTreeMap<Key, Found>) -> Option<String> {
        let own = rows.iter().filter(|(key, _)| key.bytes.starts_with(PREFIX.as_bytes()));
        let held = own.map(|(key, found)| (key.clone(), found.value.clone()));
        let is_wrong = self.operations.unknown == 0 && held.ne(self.state(Timestamp::MAX));
        is_wrong.then(|| "the stored keys do not match the committed batches".into())
    }

    fn judge(&self, scenario: &Scenario, _timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        vec![match is_complete {
            true => self.check(Duration::from_nanos(scenario.cluster.retention)),
            false => Check::skipped("backups", "the run ended before this check"),
        }]
    }
}
