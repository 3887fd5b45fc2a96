//! Backups while batches write and delete.
//!
//! Every fourth client holds a moment, and lists all their keys forwards or backwards, so slowly that the
//! retention passes several times. Each listing must equal the batches up to its timestamp.

use std::any::Any;
use std::collections::BTreeMap;
use std::time::Duration;

use kv_router::{Call, CallError};
use kv_task::{CallResult, Store as _, answer};
use kv_types::id::Timestamp;
use kv_types::keyspace::{HOLD_MS, Hold, KeyspaceChange};
use kv_types::op::{Direction, Found, Key, KeyRange, Page, PageLimit, Row, Value};
use kv_types::time::Instant;
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{Head, Output};

use crate::engine::{Boot, Check, Draw, Operations};
use crate::kv::checks::timeline::Timeline;
use crate::kv::checks::verdicts::dated;
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::keys::placed_key;
use crate::kv::clients::process::Setup;
use crate::kv::clients::tasks::{self, Store};
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};

/// The time limit of a call: longer than any run.
const PATIENCE: Duration = Duration::from_secs(1_000_000);
/// The beginning of all keys; other workloads have others.
const PREFIX: &str = "backup";
/// The most pages of a listing, about.
const PAGE_COUNT: u64 = 8;

/// The workload `backup`.
#[derive(Debug)]
pub(super) struct Backup;

impl Workload for Backup {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(20.0), ..crashing("backup", 64) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let share = Share::new(scenario, &boot);
        let setup = Setup { timeout: PATIENCE, ..Setup::recorded(scenario, &share) };
        let pace = Pace::new(scenario, &boot, "pace");
        setup.spawn(scenario, &boot, |store| {
            Calls { store, pace, share, scenario: scenario.clone() }.run()
        })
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
}

#[derive(Clone, Debug)]
enum Event {
    Written(Timestamp, Vec<TxnWrite>),
    /// The end of a listing after some time, early if there is an error.
    Listed(Box<Listing>, Duration, Option<CallError>),
    Failed(CallError),
}

struct Calls {
    store: Store,
    pace: Pace,
    share: Share,
    scenario: Scenario,
}

impl Calls {
    async fn run(mut self) {
        let (store, backs_up): (Store, bool) =
            (self.store.clone(), self.share.client.is_multiple_of(4));
        let mut is_last: bool = false;
        while !is_last {
            let result: Option<Result<Event, CallError>> = match backs_up {
                true => store.until_crash(self.back_up()).await,
                false => Some(self.write().await),
            };
            is_last = store.with(|process| process.is_last_work());
            result
                .into_iter()
                .for_each(|end| tasks::tell(&store, end.unwrap_or_else(Event::Failed)));
        }
    }

    /// Waits before a call, each of which is an operation. A backup that is under way outlasts the idle period.
    async fn wait(&mut self, pause: Option<u64>) {
        let pause: u64 = pause.unwrap_or_else(|| self.pace.pause());
        if !self.store.next_operation(pause, &mut self.pace.rng).await {
            self.store.until_last_work().await;
        }
    }

    async fn call(&mut self, call: Call) -> CallResult {
        self.wait(None).await;
        self.store.call(call).await
    }

    async fn write(&mut self) -> Result<Event, CallError> {
        self.wait(None).await;
        // The model needs the timestamp of every batch.
        self.store.cancel_crash();
        let writes: Vec<TxnWrite> = vec![self.draw_write(), self.draw_write()];
        let batch =
            Call::WriteBatch { age: Age(self.store.now().as_nanos()), writes: writes.clone() };
        let at: Option<Timestamp> = answer::committed(self.store.call(batch).await?);
        Ok(Event::Written(at.expect("a batch writes"), writes))
    }

    fn draw_write(&mut self) -> TxnWrite {
        let number = self.pace.rng.below(self.scenario.workload.keys);
        // Large enough that the stores flush and compact while a listing runs.
        let value = Value::string(format!("{:0200}", self.share.value()));
        let value = self.pace.rng.chance(800_000).then_some(value);
        TxnWrite { key: placed_key(PREFIX, number, self.scenario.cluster.shards), value }
    }

    async fn back_up(&mut self) -> Result<Event, CallError> {
        let version: u64 = loop {
            let from: Timestamp = answer::timestamp(self.call(Call::Timestamp).await?);
            // It takes the place of the client's last hold. The one of a crashed client might arrive later still.
            let hold = KeyspaceChange::Hold(Hold { id: self.share.client, from, renewed: from });
            self.wait(None).await;
            self.store.cancel_crash();
            let done = answer::done(self.store.call(Call::ChangeKeyspace(hold)).await?);
            if let Ok(Output::Int(version)) = done.result {
                break version.unsigned_abs();
            }
        };
        while answer::keyspaces(self.call(Call::Keyspaces).await?).followed < version {}
        let at: Timestamp = answer::timestamp(self.call(Call::Timestamp).await?);
        let direction: Direction =
            if self.pace.rng.chance(500_000) { Direction::Forward } else { Direction::Backward };
        let (mut listing, begun_at): (Listing, Instant) =
            (Listing { at, direction, rows: Vec::new() }, self.store.now());
        let error: Option<CallError> = self.list(&mut listing).await.err();
        Ok(Event::Listed(listing.into(), self.store.now().saturating_since(begun_at), error))
    }

    async fn list(
        &mut self,
        Listing { at, direction, rows }: &mut Listing,
    ) -> Result<(), CallError> {
        let (at, direction, mut range) = (*at, *direction, KeyRange::prefix(PREFIX));
        let limit =
            PageLimit { rows: (self.scenario.workload.keys / PAGE_COUNT) as u32, ..PageLimit::MAX };
        let string =
            |row: &Row| Some(Value::String(Head::from_value(&row.found.value).ok()?.string?));
        loop {
            self.wait(Some(self.scenario.cluster.retention)).await;
            let string_bytes_max: u32 = u32::MAX;
            let list =
                Call::ListAt { range: range.clone(), at, limit, string_bytes_max, direction };
            let page: Page = answer::page(self.store.call(list).await?);
            rows.extend(page.rows.iter().filter_map(|row| Some((row.key.clone(), string(row)?))));
            let Some(cut) = page.next else { return Ok(()) };
            range = direction.rest(&range, cut);
            // Another start, still below all keys, keeps the router from using rows that it has read ahead.
            if direction == Direction::Backward && self.pace.rng.chance(500_000) {
                range.start = Key::new([&range.start.bytes[..], &[0]].concat());
            }
        }
    }
}

#[derive(Debug, Default)]
struct Recorder {
    writes: BTreeMap<Timestamp, Vec<TxnWrite>>,
    /// Each with the time that it took, its error, and the true time of its end.
    listings: Vec<(Listing, Duration, Option<CallError>, u64)>,
    operations: Operations,
}

impl Recorder {
    /// The model: the keys at a timestamp.
    fn state(&self, at: Timestamp) -> Vec<(Key, Value)> {
        let mut keys: BTreeMap<&Key, &Option<Value>> = BTreeMap::new();
        keys.extend(self.writes.range(..=at).flat_map(|it| it.1).map(|it| (&it.key, &it.value)));
        keys.into_iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect()
    }

    fn check(&self, retention: Duration, full_since: Option<u64>) -> Check {
        let name = "backups";
        if self.operations.unknown > 0 {
            return Check::invalid(name, "an operation has no outcome");
        }
        for (Listing { at, direction, rows, .. }, taken, error, ended) in &self.listings {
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
                // A full disk releases all snapshots.
                Some(_) if full_since.is_some_and(|since| since <= *ended) => {}
                Some(error) => {
                    return Check::fail(name, dated(*ended, format!("after {taken:?}: {error}")));
                }
                None if *rows != expected => {
                    let is_wrong =
                        |row: &&(Key, Value)| !(rows.contains(row) && expected.contains(row));
                    let key =
                        rows.iter().chain(&expected).find(is_wrong).map(|(key, _)| &key.bytes);
                    let mistake: String = format!("the scan at {at} is wrong about {key:?}");
                    return Check::fail(name, dated(*ended, mistake));
                }
                None => {}
            }
        }
        match self.listings.iter().filter(|(_, taken, ..)| *taken > 3 * retention).count() {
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
            Event::Listed(listing, taken, error) => {
                self.listings.push((*listing, taken, error, now))
            }
            Event::Failed(CallError::UnknownOutcome { .. }) => self.operations.unknown += 1,
            Event::Failed(_) => self.operations.failed += 1,
        }
    }

    fn operations(&self) -> Operations {
        self.operations
    }

    fn broken_state(&self, rows: &BTreeMap<Key, Found>) -> Option<String> {
        let own = rows.iter().filter(|(key, _)| key.bytes.starts_with(PREFIX.as_bytes()));
        let held = own.map(|(key, found)| (key.clone(), found.value.clone()));
        let is_wrong = self.operations.unknown == 0 && held.ne(self.state(Timestamp::MAX));
        is_wrong.then(|| "the stored keys do not match the committed batches".into())
    }

    fn judge(&self, scenario: &Scenario, timeline: &Timeline, is_complete: bool) -> Vec<Check> {
        let full_since: Option<u64> =
            timeline.episodes(crate::engine::FaultKind::DiskFull).map(|it| it.begin).min();
        vec![match is_complete {
            true => self.check(Duration::from_nanos(scenario.cluster.retention), full_since),
            false => Check::skipped("backups", "the run ended before this check"),
        }]
    }
}
