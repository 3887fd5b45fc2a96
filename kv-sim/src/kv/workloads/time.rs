//! The workload `time`: TTLs, leases, snapshots and watches across outages of up to a month, judged by true time.
//!
//! Its client moves the [`Calendar`], which checks every timestamp. Each *episode* stores data, lets time pass or sets
//! clocks wrong, checks the data, and ends with right clocks and right cluster time.

use std::time::Duration;

use kv_router::{Call, CallError};
use kv_task::{Store as _, StoreError as _, answer, catalog, race};
use kv_types::cluster_time::{ClusterTime, LAG_WARNING};
use kv_types::feed::Feed;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::LeaseId;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::values::{Expiry, KeyOp, Lifetime, Only, Op, Output, StringOp};
use kv_types::wire::AdminRequest;
use kv_watch::{Event, Leases, Start, Subject, Watch};

use crate::engine::{Boot, Draw as _, FaultKind, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::tasks::{self, Proof, Recorder, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::kv::cluster::calendar::{Calendar, Jump, TOLERANCE_MS};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "time";
const PAUSE: Duration = Duration::from_millis(200);
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The outages that the cluster must skip by itself.
const OUTAGES_MS: [u64; 5] = [8_000, 5 * MINUTE_MS, 2 * HOUR_MS, 3 * DAY_MS, 6 * DAY_MS];
/// No episode runs for this long, so a lease or TTL of this length must survive it.
const LONG_MS: u64 = HOUR_MS;
/// The requests of the busy period that ends an episode.
const BUSY_TIMESTAMPS: u32 = 400;
/// With less retention, snapshots do not last through an episode.
const RETENTION_MIN: Duration = Duration::from_secs(600);
/// The running time that one power loss can hide: an idle leader's pause between two raises, and the downtime.
const HIDDEN_MS_MAX: u64 = MINUTE_MS + 20_000;

#[derive(Debug)]
pub(super) struct Time;

impl Workload for Time {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], ..WorkloadKind::new(NAME, 1) }
    }

    fn check(&self, scenario: &Scenario) -> Result<(), String> {
        let is_supported = |kind: FaultKind| {
            matches!(
                kind,
                FaultKind::PowerLoss | FaultKind::Crash | FaultKind::Partition | FaultKind::Loss
            )
        };
        let is_alone: bool = scenario.beside.is_empty() && scenario.workload.clients == 1;
        if is_alone && scenario.faults.iter().all(|fault| is_supported(fault.kind())) {
            return Ok(());
        }
        Err(format!(
            "\"{NAME}\" moves all clocks, so it needs `clients = 1` and no `beside`, and takes only the faults \
             power-loss, crash, partition and loss"
        ))
    }

    fn moves_clocks(&self) -> bool {
        true
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Outage])])
    }
}

pub(in crate::kv) fn client(
    scenario: &Scenario,
    boot: Boot,
    calendar: Calendar,
) -> Box<dyn Caller> {
    let (own, share) = (scenario.clone(), Share::new(scenario, &boot));
    let mut rng = Rng::fork(boot.seed, "operations", 0);
    tasks::client(scenario, &boot, |store| async move {
        let leases: Leases<Store> =
            patiently(&store, || set_up(&store)).await.expect("the setup is valid");
        let has_power_losses: bool = own
            .faults
            .iter()
            .any(|fault| matches!(fault.kind(), FaultKind::PowerLoss | FaultKind::Crash));
        let client = Client {
            store: store.clone(),
            leases,
            calendar,
            node_count: own.cluster.nodes,
            has_power_losses,
            has_node_faults: own
                .faults
                .iter()
                .any(|fault| matches!(fault.kind(), FaultKind::Crash | FaultKind::Partition)),
        };
        // The outages before the upgrade were not skipped.
        client.calendar.state().may_lag = true;
        let mut result: Checked = client.settle().await;
        client.calendar.state().is_checked = true;
        while result.is_ok() && store.next_operation(0, &mut rng).await {
            result = if Duration::from_nanos(own.cluster.retention) < RETENTION_MIN {
                client.idle_episode(&mut rng).await
            } else {
                client.episode(&mut rng).await
            };
        }
        tasks::judge(&store, NAME, None, result.err());
        tasks::finish(&store, &own, share).await;
    })
}

/// The result of something that fails only if the store has broken a guarantee.
type Checked<T = ()> = Result<T, String>;

fn ensure(holds: bool, mistake: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(mistake()) }
}

/// Repeats a call until it succeeds or is rejected for a reason that is no outage.
async fn patiently<T, F: Future<Output = Result<T, CallError>>>(
    store: &Store,
    call: impl Fn() -> F,
) -> Checked<T> {
    loop {
        match call().await {
            Err(error) if error.may_pass() || matches!(error, CallError::AdminUnknown) => {
                store.sleep(PAUSE).await
            }
            result => {
                return result.map_err(|error| format!("a valid request was rejected: {error}"));
            }
        }
    }
}

async fn set_up(store: &Store) -> Result<Leases<Store>, CallError> {
    while catalog::time(store).await?.step_max_ms.is_none() {
        store.sleep(PAUSE).await;
    }
    kv_watch::set_feed(store, KeyspaceId::DEFAULT, Some(Feed::default())).await?;
    Leases::open(store.clone()).await
}

struct Client {
    store: Store,
    leases: Leases<Store>,
    calendar: Calendar,
    node_count: u16,
    has_power_losses: bool,
    /// True if a single node can be down or cut off.
    has_node_faults: bool,
}

/// The data of an episode, and the time at which it was stored.
struct Stored {
    lease: LeaseId,
    version: Timestamp,
    /// The time since the start of the run, without the jumps of the calendar.
    at: Duration,
    outage_count: u64,
}

impl Client {
    fn true_ms(&self) -> u64 {
        let now: Duration = tasks::true_time(&self.store);
        self.calendar.state().unix_ms(now.as_nanos() as u64)
    }

    async fn time(&self) -> Checked<ClusterTime> {
        patiently(&self.store, || catalog::time(&self.store)).await
    }

    async fn timestamp(&self) -> Checked<Timestamp> {
        patiently(&self.store, || catalog::timestamp(&self.store)).await
    }

    async fn run(&self, key: &'static str, op: Op) -> Checked<Output> {
        let call =
            || self.store.call(Call::Run { key: Key::new(key), op: op.clone().into(), at: None });
        answer::done(patiently(&self.store, call).await?).result.map_err(|error| error.to_string())
    }

    /// Stores a key with a TTL, and returns the true times between which it must expire.
    async fn put_expiring(&self, key: &'static str, ttl_ms: u64) -> Checked<(u64, u64)> {
        let set = StringOp::Set("v".into(), Only::Always, Lifetime::Until(Expiry::After(ttl_ms)));
        let before: u64 = self.true_ms();
        self.run(key, Op::String(set)).await?;
        Ok((before + ttl_ms - TOLERANCE_MS, self.true_ms() + ttl_ms + 2 * TOLERANCE_MS))
    }

    /// Checks that a key lives as long as it must, and, if cluster time is right, no longer.
    async fn check_expiry(&self, key: &'static str, (earliest, latest): (u64, u64)) -> Checked {
        let before: u64 = self.true_ms();
        let Output::Int(end) = self.run(key, Op::Key(KeyOp::ExpiresAt)).await? else {
            kv_task::mismatch()
        };
        let (after, may_lag): (u64, bool) = (self.true_ms(), self.calendar.state().may_lag);
        if end < 0 {
            let lead_ms: u64 = self.calendar.state().lead_ms;
            return ensure(after + TOLERANCE_MS + lead_ms >= earliest, || {
                format!("{key} has expired {} ms early", earliest - after)
            });
        }
        let is_right: bool =
            before <= latest + TOLERANCE_MS && (earliest..=latest).contains(&end.unsigned_abs());
        ensure(is_right || may_lag, || {
            format!("at {before}, {key} expires at {end}, not from {earliest} to {latest}")
        })
    }

    async fn episode(&self, rng: &mut Rng) -> Checked {
        let stored: Stored = self.store_data(rng).await?;
        let length_ms: u64 = OUTAGES_MS[rng.index(OUTAGES_MS.len())];
        let ends = [
            ("short", self.put_expiring("short", length_ms / 2).await?),
            ("long", self.put_expiring("long", length_ms + LONG_MS).await?),
        ];
        let mut errors: Vec<i64> = vec![0; self.node_count.into()];
        match rng.below(10) {
            0..2 if self.node_count >= 3 => {
                // Without one of the two right clocks, no majority agrees.
                self.calendar.state().may_lag |= self.has_node_faults;
                let error_ms: i64 = [HOUR_MS, DAY_MS, 400 * DAY_MS][rng.index(3)].cast_signed();
                errors[rng.index(self.node_count.into())] =
                    if rng.chance(700_000) { error_ms } else { -error_ms };
                self.let_pass(rng, length_ms, errors).await?;
            }
            2..4 if self.node_count >= 3 => self.disagree(rng, length_ms).await?,
            4 => self.exceed_limit(rng).await?,
            5 => self.set_all_wrong(rng).await?,
            6 => self.promote(rng).await?,
            _ => self.let_pass(rng, length_ms, errors).await?,
        }
        for (key, end) in ends {
            self.check_expiry(key, end).await?;
        }
        self.settle().await?;
        for (key, end) in ends {
            self.check_expiry(key, end).await?;
        }
        self.check_expiry("new", self.put_expiring("new", LONG_MS).await?).await?;
        self.check_data(stored).await?;
        self.finish_episode().await
    }

    async fn finish_episode(&self) -> Checked {
        // The calendar checks each of these.
        for _ in 0..BUSY_TIMESTAMPS {
            self.timestamp().await?;
        }
        tasks::judge(&self.store, NAME, Some(Proof::Outage), None);
        Ok(())
    }

    /// Only a lease, and then nothing until the outage. Shards ask for timestamps by themselves while they have TTLs or
    /// old versions, so only a cluster without either is really idle.
    async fn idle_episode(&self, rng: &mut Rng) -> Checked {
        let stored: Stored = self.store_data(rng).await?;
        self.let_pass(rng, 2 * HOUR_MS, Vec::new()).await?;
        self.settle().await?;
        self.check_lease(&stored).await?;
        self.finish_episode().await
    }

    /// Lets time pass while all servers are suspended, or during the next power loss. The client is idle until then.
    async fn let_pass(&self, rng: &mut Rng, length_ms: u64, errors: Vec<i64>) -> Checked {
        let jump = Jump { length: Duration::from_millis(length_ms), errors };
        if self.has_power_losses && rng.chance(600_000) {
            self.calendar.state().planned = Some(jump);
            while self.calendar.state().planned.is_some() && !self.store.is_final() {
                self.store.sleep(PAUSE).await;
            }
            self.calendar.state().planned = None;
        } else {
            self.calendar.state().jump(jump);
        }
        self.timestamp().await.map(drop)
    }

    /// No two clocks agree after an outage. Once they do, the cluster has served with a lag, which it must not skip.
    async fn disagree(&self, rng: &mut Rng, length_ms: u64) -> Checked {
        self.calendar.state().may_lag = true;
        let errors = (0..self.node_count).map(|node| -i64::from(node) * MINUTE_MS.cast_signed());
        self.let_pass(rng, length_ms.max(3 * LONG_MS), errors.collect()).await?;
        self.store.sleep(10 * PAUSE).await;
        self.put_expiring("lagging", LONG_MS).await?;
        // The leader may have changed, and the new one may have found an agreement.
        let is_lagging: bool = self.time().await?.cluster_ms + LONG_MS < self.true_ms();
        self.calendar.state().jump(Jump::default());
        self.store.sleep(15 * PAUSE).await;
        self.let_pass(rng, MINUTE_MS, Vec::new()).await?;
        let is_gone: bool = self.run("lagging", Op::Key(KeyOp::Kind)).await? == Output::None;
        ensure(!(is_lagging && is_gone), || {
            "a key that was written under a lag has expired early".into()
        })
    }

    /// After a month the cluster cannot tell an outage from wrong clocks.
    async fn exceed_limit(&self, rng: &mut Rng) -> Checked {
        self.calendar.state().may_lag = true;
        self.let_pass(rng, 30 * DAY_MS, Vec::new()).await
    }

    /// All clocks are years ahead for a moment. Meanwhile cluster time runs half again as fast.
    async fn set_all_wrong(&self, rng: &mut Rng) -> Checked {
        let (error_ms, began) = ((rng.between(1, 70) * 365 * DAY_MS).cast_signed(), self.true_ms());
        self.calendar.state().lead_ms = MINUTE_MS;
        self.calendar
            .state()
            .jump(Jump { length: Duration::ZERO, errors: vec![error_ms; self.node_count.into()] });
        for _ in 0..10 {
            self.timestamp().await?;
            self.store.sleep(PAUSE).await;
        }
        self.calendar.state().lead_ms = self.true_ms() - began;
        Ok(())
    }

    /// A restore takes cluster time past the versions of a source whose clocks were a little ahead.
    async fn promote(&self, rng: &mut Rng) -> Checked {
        let lead_ms: u64 = rng.between(5_000, 10_000);
        let past = Timestamp::at_millis(self.true_ms() + lead_ms);
        self.calendar.state().lead_ms = lead_ms;
        patiently(&self.store, || kv_transfer::advance_time(&self.store, past, false)).await?;
        let next: Timestamp = self.timestamp().await?;
        ensure(next > past, || {
            format!("the version {next} after a restore is not above the source's {past}")
        })
    }

    /// Sets the clocks right. A lag that remains must be reported, and the operator's step must close it.
    async fn settle(&self) -> Checked {
        let were_wrong: bool = self.calendar.state().has_wrong_clocks();
        let outage_count: u64 = self.calendar.state().outage_count;
        self.calendar.state().jump(Jump::default());
        // Until the leader has logged the correction, an outage is like one with wrong clocks.
        self.store.sleep(3 * PAUSE).await;
        let had_outage: bool = self.calendar.state().outage_count > outage_count;
        self.calendar.state().may_lag |= were_wrong && had_outage;
        loop {
            self.store.sleep(10 * PAUSE).await;
            self.timestamp().await?;
            let (before, time) = (self.true_ms(), self.time().await?);
            let is_behind: bool =
                time.cluster_ms + LAG_WARNING.as_millis() as u64 + TOLERANCE_MS < before;
            let is_current: bool = time.is_agreed && time.wall_ms.abs_diff(before) < TOLERANCE_MS;
            ensure(!(is_behind && is_current) || time.health().problem().is_some(), || {
                format!("no problem is reported for {time:?}")
            })?;
            if is_current && time.cluster_ms.abs_diff(before) < TOLERANCE_MS / 2 {
                break;
            }
            if is_current && self.calendar.state().may_lag {
                _ = self.store.call(Call::Admin(AdminRequest::StepTime)).await;
            }
        }
        // The log must know that there is no lag, or the next outage is taken for a part of it.
        self.store.sleep(20 * PAUSE).await;
        self.timestamp().await?;
        let mut state = self.calendar.state();
        (state.may_lag, state.lead_ms) = (false, 0);
        Ok(())
    }

    async fn store_data(&self, rng: &mut Rng) -> Checked<Stored> {
        let (at, outage_count) =
            (tasks::true_time(&self.store), self.calendar.state().outage_count);
        let number: u64 = rng.below(u64::MAX);
        let lease =
            patiently(&self.store, || self.leases.grant(number, Duration::from_millis(LONG_MS)))
                .await?;
        patiently(&self.store, || self.leases.put(lease, Key::new("leased"), "v".into(), true))
            .await?;
        self.put("old").await?;
        Ok(Stored { lease, version: self.timestamp().await?, at, outage_count })
    }

    async fn put(&self, value: &'static str) -> Checked {
        let put = WriteOp::Put { key: Key::new("watched"), value: Value::string(value) };
        patiently(&self.store, || self.store.call(Call::Write(put.clone()))).await.map(drop)
    }

    /// A lease counts running time, however much time was skipped.
    async fn check_lease(&self, &Stored { lease, at, outage_count, .. }: &Stored) -> Checked {
        // A reaper that starts now knows only what is stored. Garbage collection gets its chance meanwhile.
        race(self.store.sleep(10 * PAUSE), async { match self.leases.reap().await {} }).await;
        let least_age: Duration = tasks::true_time(&self.store) - at;
        let info = patiently(&self.store, || self.leases.inspect(lease)).await?;
        let most_age_ms: u64 =
            (tasks::true_time(&self.store) - at).as_millis() as u64 + 2 * TOLERANCE_MS;
        let hidden_ms: u64 =
            (self.calendar.state().outage_count - outage_count) * HIDDEN_MS_MAX + MINUTE_MS;
        let least_age_ms: u64 = (least_age.as_millis() as u64).saturating_sub(hidden_ms);
        let age_ms: u64 = LONG_MS - info.left.as_millis() as u64;
        ensure(info.keys.len() == 1 && (least_age_ms..=most_age_ms).contains(&age_ms), || {
            format!("a lease that is {least_age_ms} to {most_age_ms} ms old is {info:?}")
        })?;
        patiently(&self.store, || self.leases.revoke(lease)).await.map(drop)
    }

    /// So does the retention of snapshots and changes.
    async fn check_data(&self, stored: Stored) -> Checked {
        self.put("new").await?;
        self.check_lease(&stored).await?;
        let version: Timestamp = stored.version;
        let read = || self.store.call(Call::GetAt { key: Key::new("watched"), at: version });
        let found = answer::found(patiently(&self.store, read).await?).map(|found| found.value);
        ensure(found == Some(Value::string("old")), || {
            format!("a snapshot from before the outage has {found:?}")
        })?;
        let resumed = || async {
            let (subject, start) = (Subject::key("watched"), Start::After(version));
            let mut watch =
                Watch::begin(self.store.clone(), KeyspaceId::DEFAULT, subject, start).await?;
            loop {
                if let Event::Commit(commit, _) = watch.next().await? {
                    return Ok(commit.version);
                }
            }
        };
        patiently(&self.store, resumed).await.map(drop)
    }
}
