//! Leases with keys, and locks whose holders pause beyond their leases while they make guarded writes.
//!
//! Two clients also run the reaper. Each answer is judged when it comes, by plain reads at a timestamp.
//! The first client also runs the [`probes`].

mod probes;

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError, TxnHandle, TxnOp};
use kv_task::{Store as _, StoreError as _, join_all, race};
use kv_types::id::Timestamp;
use kv_types::lease::{self, LeaseId};
use kv_types::op::{Found, Key, KeyRange, PageLimit, Value, WriteOp};
use kv_types::txn::Age;
use kv_types::values::ErrorKind;
use kv_watch::{Leases, Place};

use super::tasks::{self, Event, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};
use probes::Probes;

const PAUSE: Duration = Duration::from_millis(100);
const REAPER_COUNT: u64 = 2;

/// An error that is no mistake ends only the operation.
type Result<T = ()> = std::result::Result<T, CallError>;

/// The workload `locks`.
#[derive(Debug)]
pub(super) struct Locks;

impl Workload for Locks {
    fn kind(&self) -> WorkloadKind {
        crashing("locks", 2)
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (share, rng) = (Share::new(scenario, &boot), Rng::fork(boot.seed, "operations", 0));
        // The probes must know the outcome of each change to their keyspace.
        let crash_rate: u32 = if share.client == 0 { 0 } else { scenario.workload.abandon_rate };
        Setup { crash_rate, ..Setup::new(scenario) }
            .spawn(scenario, &boot, |store| run(store, scenario.clone(), share, rng))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[
            ("leases", &[Proof::Renewal, Proof::Expiry, Proof::TimedExpiry, Proof::Undrop]),
            ("locks", &[Proof::Turn, Proof::GuardedWrite]),
        ])
    }
}

async fn run(store: Store, scenario: Scenario, share: Share, mut rng: Rng) {
    let leases: Leases<Store> = loop {
        match Leases::open(store.clone()).await {
            Ok(leases) => break leases,
            Err(_) => store.sleep(PAUSE).await,
        }
    };
    let is_reaper: bool = share.client < REAPER_COUNT;
    let mut probes: Option<Probes> = (share.client == 0).then(|| Probes {
        leases: leases.clone(),
        rng: Rng::fork(rng.below(u64::MAX), "probes", 0),
        has_faults: !scenario.faults.is_empty(),
        has_client_crashes: scenario.workload.abandon_rate > 0,
        has_full_disks: scenario
            .faults
            .iter()
            .any(|it| it.kind() == crate::engine::FaultKind::DiskFull),
    });
    let mut client = Client {
        leases: leases.clone(),
        rng,
        lock_count: scenario.workload.keys,
        share,
        own: Vec::new(),
    };
    loop {
        let reaper = async {
            // All reap at the end, when the first ones may have finished.
            if !is_reaper {
                store.until_final().await;
            }
            leases.reap().await
        };
        let mut work: Vec<Pin<Box<dyn Future<Output = ()> + Send + '_>>> =
            vec![Box::pin(client.work())];
        if let Some(probes) = probes.take() {
            work.push(Box::pin(probes.run()));
        }
        if store.until_crash(race(join_all(work), reaper)).await.is_some() {
            break;
        }
    }
    tasks::finish(&store, &scenario, client.share).await;
}

/// A lease as its client knows it.
struct Own {
    id: LeaseId,
    lifetime: Duration,
    /// The millisecond before which only its client may end it.
    safe_until: u64,
    /// The true time at which its last acknowledged grant or renewal was sent.
    renewed_at: Duration,
    has_ended: bool,
    /// Keys that were given to it, each with true if that was acknowledged.
    keys: Vec<(Key, bool)>,
    /// A key that was given to it, and then written again.
    taken_back: Option<Key>,
}

struct Client {
    leases: Leases<Store>,
    rng: Rng,
    lock_count: u64,
    share: Share,
    /// The leases whose end was not seen yet.
    own: Vec<Own>,
}

impl Client {
    fn judge(&self, check: &'static str, proof: Option<Proof>, mistake: Option<String>) {
        tasks::judge(&self.leases.store, check, proof, mistake);
    }

    async fn pause(&mut self, ms_max: u64) {
        self.leases.store.sleep(Duration::from_micros(self.rng.below(1_000 * ms_max))).await;
    }

    async fn now(&self) -> Result<Timestamp> {
        tasks::timestamp(&self.leases.store).await
    }

    /// Uses leases until the liveness phase, and then waits until all have ended.
    async fn work(&mut self) {
        loop {
            let is_final: bool = !self.leases.store.next_operation(0, &mut self.rng).await;
            if is_final && self.own.is_empty() {
                return;
            } else if !is_final && let Ok(mut own) = self.grant().await {
                _ = self.use_lease(&mut own).await;
                self.own.push(own);
            }
            self.pause(200).await;
            for mut own in std::mem::take(&mut self.own) {
                if self.audit(&mut own).await.is_err() || !own.has_ended {
                    self.own.push(own);
                }
            }
        }
    }

    async fn grant(&mut self) -> Result<Own> {
        let (lifetime, before) =
            (Duration::from_millis(self.rng.between(1_000, 2_000)), self.now().await?);
        let renewed_at: Duration = tasks::true_time(&self.leases.store);
        let id: LeaseId = self.leases.grant(self.share.value(), lifetime).await?;
        let safe_until: u64 = before.millis() + lifetime.as_millis() as u64;
        Ok(Own {
            id,
            lifetime,
            safe_until,
            renewed_at,
            has_ended: false,
            keys: Vec::new(),
            taken_back: None,
        })
    }

    async fn use_lease(&mut self, own: &mut Own) -> Result {
        for _ in 0..self.rng.between(3, 12) {
            match self.rng.below(16) {
                0..3 => self.attach(own).await?,
                3..5 => self.renew(own).await?,
                // The renewal meets the reaper.
                5 => {
                    self.renew(own).await?;
                    self.leases.store.sleep(own.lifetime).await;
                    self.pause(60).await;
                    self.renew(own).await?;
                    self.pause(200).await;
                }
                6 => self.revoke_beside_renewal(own).await?,
                _ => self.hold(own).await?,
            }
            self.audit(own).await?;
        }
        Ok(())
    }

    async fn attach(&mut self, own: &mut Own) -> Result {
        let key = Key::new(format!("l/{}", self.share.value()));
        own.keys.push((key.clone(), false));
        self.leases.put(own.id, key.clone(), "leased".into(), false).await?;
        tasks::note(&self.leases.store, Event::Written(key.clone()));
        own.keys.pop();
        if self.rng.chance(300_000) {
            self.leases
                .store
                .call(Call::Write(WriteOp::Put { key: key.clone(), value: Value::string("free") }))
                .await?;
            own.taken_back = Some(key);
        } else {
            own.keys.push((key, true));
        }
        Ok(())
    }

    async fn renew(&mut self, own: &mut Own) -> Result {
        let before: Timestamp = self.now().await?;
        let sent_at: Duration = tasks::true_time(&self.leases.store);
        self.leases.renew(own.id).await?;
        own.renewed_at = sent_at;
        own.safe_until =
            own.safe_until.min(1) * (before.millis() + own.lifetime.as_millis() as u64);
        let mistake = own.has_ended.then(|| format!("lease {} was renewed after it ended", own.id));
        self.judge("leases", Some(Proof::Renewal), mistake);
        Ok(())
    }

    async fn revoke_beside_renewal(&mut self, own: &mut Own) -> Result {
        own.safe_until = 0;
        let (leases, id, delay) =
            (&self.leases, own.id, Duration::from_micros(self.rng.below(20_000)));
        let side = |revokes: bool| async move {
            if revokes {
                leases.revoke(id).await.map(drop)
            } else {
                (leases.store.sleep(delay).await, leases.renew(id).await).1.map(drop)
            }
        };
        join_all(vec![side(true), side(false)]).await.remove(0)?;
        own.has_ended = true;
        Ok(())
    }

    async fn read(&self, key: Key, at: Timestamp) -> Result<Option<Found>> {
        let Answer::Got(found) = self.leases.store.call(Call::GetAt { key, at }).await? else {
            unreachable!("a read")
        };
        Ok(found)
    }

    /// A lease and its keys exist together, not before its time is over do they go, and they never come back.
    async fn audit(&self, own: &mut Own) -> Result {
        let (at, id): (Timestamp, LeaseId) = (self.now().await?, own.id);
        let lasts: bool =
            self.read(Key { keyspace: self.leases.system, bytes: id.key() }, at).await?.is_some();
        let age: Duration = tasks::true_time(&self.leases.store) - own.renewed_at;
        let mut mistake: Option<String> = match lasts {
            true => own.has_ended.then(|| format!("lease {id} reappeared at {at}")),
            false if own.safe_until > 0 && age < own.lifetime => {
                Some(format!("lease {id} of {:?} has expired after {age:?}", own.lifetime))
            }
            false => (at.millis() < own.safe_until)
                .then(|| format!("lease {id} has ended too early, by {at}")),
        };
        let kept = own.taken_back.iter().map(|key| (key, Some(true)));
        for (key, expected) in own
            .keys
            .iter()
            .map(|(key, is_sure)| (key, (*is_sure || !lasts).then_some(lasts)))
            .chain(kept)
        {
            let exists: bool = self.read(key.clone(), at).await?.is_some();
            if expected.is_some_and(|expected| expected != exists) {
                mistake = Some(format!(
                    "at {at}, lease {id} exists: {lasts}; its key {:?} exists: {exists}",
                    key.bytes
                ));
            }
        }
        own.has_ended |= !lasts;
        self.judge("leases", (!lasts && own.safe_until > 0).then_some(Proof::Expiry), mistake);
        Ok(())
    }

    /// The lowest token in the line of a lock. No code of the locks takes part.
    async fn first_token(&self, name: &Key, at: Timestamp) -> Result<Option<Timestamp>> {
        let (mut tokens, mut rest) =
            (Vec::new(), Some(KeyRange::prefix(lease::line(name)).within(self.leases.system)));
        while let Some(range) = rest {
            let scan = Call::ScanAt { range: range.clone(), at, limit: PageLimit::MAX };
            let Answer::Page(page) = self.leases.store.call(scan).await? else {
                unreachable!("a scan has pages")
            };
            tokens.extend(page.rows.iter().map(|row| row.found.version));
            rest = page.next.map(|start| KeyRange { start, ..range });
        }
        Ok(tokens.into_iter().min())
    }

    async fn hold(&mut self, own: &Own) -> Result {
        let name = Key::new(format!("l/lock-{}", self.rng.below(self.lock_count)));
        let place: Place = self.leases.enter(&name, own.id, Bytes::new()).await?;
        // Some waiters let their leases run out, and so leave from the middle of the line.
        let (leases, renews) = (&self.leases, self.rng.chance(800_000));
        let keeper = async {
            if renews {
                leases.keep(own.id, own.lifetime, leases.store.now()).await;
            }
            std::future::pending().await
        };
        race(leases.wait_for_turn(&place), keeper).await?;
        let first: Option<Timestamp> = self.first_token(&name, self.now().await?).await?;
        let mistake = first
            .filter(|first| *first < place.token)
            .map(|it| format!("{place:?} holds before {it}"));
        self.judge("locks", Some(Proof::Turn), mistake);
        for _ in 0..self.rng.below(3) {
            let txn: TxnHandle =
                self.leases.store.begin(Age(self.leases.store.now().as_nanos())).await?;
            let counted: Result = self.count(txn, &place).await;
            if counted.is_err() {
                self.leases.store.abandon(txn);
            }
            counted?;
        }
        self.leases.leave(&name, own.id, place.token).await.map(drop)
    }

    /// Writes the token into a key of the lock under a guard, perhaps after a long pause.
    async fn count(&mut self, txn: TxnHandle, Place { name, token, .. }: &Place) -> Result {
        if let Err(error) = self.leases.guard(txn, name, *token).await {
            let is_first: bool = self.first_token(name, self.now().await?).await? == Some(*token);
            let is_wrong: bool = is_first && error.kind() == Some(ErrorKind::NotHolder);
            self.judge(
                "locks",
                None,
                is_wrong.then(|| format!("the lock holder's request was rejected: {error}")),
            );
            return Err(error);
        }
        let ms_max: u64 = if self.rng.chance(100_000) { 4_000 } else { 20 };
        self.pause(ms_max).await;
        let step = |op: TxnOp| self.leases.store.call(Call::Txn { txn, op });
        let Answer::Got(last) = step(TxnOp::GetForUpdate { key: name.clone() }).await? else {
            unreachable!("a read")
        };
        let own = Value::string(format!("{:020}", token.0));
        step(TxnOp::Put { key: name.clone(), value: own.clone() }).await?;
        let Answer::Committed { commit_ts: Some(at) } = step(TxnOp::Commit).await? else {
            unreachable!("it writes")
        };
        let (Value::String(own), last) =
            (own, last.map(|Found { value: Value::String(last), .. }| last));
        self.judge(
            "locks",
            None,
            last.filter(|last| *last > own).map(|last| format!("{token} writes behind {last:?}")),
        );
        let first: Option<Timestamp> = self.first_token(name, at).await?;
        let mistake = (first != Some(*token)).then(|| {
            format!("fencing token {token} writes at {at}, while {first:?} holds the lock")
        });
        self.judge("locks", Some(Proof::GuardedWrite), mistake);
        Ok(())
    }
}
