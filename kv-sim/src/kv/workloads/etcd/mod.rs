//! Clients of the etcd API: transactions, paged lists, watches, leases and locks.
//!
//! Each response has a revision. Its client asks the [`oracle`] for the stored keys just before and at that revision,
//! and the [`model`] must get from the one state to the other with the same response. Step by step, that replays all
//! requests in revision order, and needs no guesses about unknown outcomes or expired leases.

mod history;
mod model;
mod native;
mod oracle;
mod requests;
mod watcher;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_etcd::messages::{
    CampaignRequest, Lease, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest,
    RangeResponse, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use kv_etcd::{Hub, Limits, Memory, Replica, Result, Session, Status};
use kv_router::Call;
use kv_task::etcd::Home;
use kv_task::{Store as _, answer, catalog, join_all, race};
use kv_types::access::UserId;
use kv_types::id::KeyspaceId;
use kv_types::revision;
use kv_watch::Leases;

use super::tasks::{self, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};
use model::State;
use oracle::Oracle;
use requests::Requests;
use watcher::Watcher;

const CHECK: &str = "etcd";
/// The prefix of the keys that all clients share.
const KEYS: &str = "k/";
const TTL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Etcd {
    Mixed,
    /// All clients put all their keys at once, which can use up the revisions of a millisecond.
    Bursts,
    /// Like `Mixed`, on a keyspace and with leases as release 0.4.0 stored them.
    Migration,
}

impl Workload for Etcd {
    fn kind(&self) -> WorkloadKind {
        let name: &str = match self {
            Self::Mixed => "etcd",
            Self::Bursts => "etcd-bursts",
            Self::Migration => "etcd-migration",
        };
        crashing(name, 8)
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (share, rng) = (Share::new(scenario, &boot), Rng::fork(boot.seed, "operations", 0));
        tasks::client(scenario, &boot, |store| run(*self, store, scenario.clone(), share, rng))
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        match self {
            Self::Mixed | Self::Migration => Recorder::of(&[(
                CHECK,
                &[Proof::OwnCommit, Proof::Lookup, Proof::Copy, Proof::Renewal, Proof::Turn],
            )]),
            Self::Bursts => Recorder::of(&[(CHECK, &[Proof::OwnCommit])]),
        }
    }
}

async fn run(kind: Etcd, store: Store, scenario: Scenario, share: Share, rng: Rng) {
    let (etcd, leases, oracle) = loop {
        match Box::pin(open(&store, kind, share.client)).await {
            Ok(opened) => break opened,
            Err(_) => store.sleep(Duration::from_millis(100)).await,
        }
    };
    let (keyspace, key_count, is_reaper) =
        (oracle.home.keyspace, scenario.workload.keys, share.client == 0);
    let mut client = Client {
        oracle,
        etcd,
        leases: leases.clone(),
        rng,
        share,
        key_count,
        recent: State::new(),
        lease: 0,
    };
    let reaper = || async {
        if !is_reaper {
            return std::future::pending().await;
        }
        let converting = kv_etcd::keep_converting_leases(&leases, || vec![keyspace], drop);
        race(leases.reap(), converting).await
    };
    while store.until_crash(race(client.work(kind), reaper())).await.is_none() {}
    if is_reaper {
        race(client.await_expiry(), reaper()).await;
    }
    tasks::finish(&store, &scenario, client.share).await;
}

async fn open(
    store: &Store,
    kind: Etcd,
    member: u64,
) -> Result<(Arc<kv_etcd::Etcd<Store>>, Leases<Store>, Oracle)> {
    match kind {
        Etcd::Mixed => {}
        Etcd::Bursts => _ = native::choose_clock(store).await?,
        Etcd::Migration => native::store_old_keyspace(store, member == 0).await?,
    }
    let etcd = kv_etcd::Etcd::open(store.clone(), member, Memory::new(4 << 20)).await?;
    let keyspace: KeyspaceId = catalog::keyspaces(store)
        .await?
        .catalog
        .named(revision::KEYSPACE)
        .or(Err(Status::RESET))?
        .id;
    let oracle =
        Oracle::open(store.clone(), Home::find(store, keyspace).await?, etcd.counts_writes())
            .await?;

    Ok((etcd, Leases::open(store.clone()).await?, oracle))
}

fn revision_of(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

struct Client {
    oracle: Oracle,
    etcd: Arc<kv_etcd::Etcd<Store>>,
    leases: Leases<Store>,
    rng: Rng,
    share: Share,
    key_count: u64,
    recent: State,
    /// Its last lease, which may have ended.
    lease: i64,
}

impl Client {
    fn session(&self) -> Session<Store> {
        self.etcd.session(self.oracle.store.clone(), UserId::ANONYMOUS, Arc::new(|_, _| Ok(())))
    }

    fn duration(&mut self, ms_max: u64) -> Duration {
        Duration::from_micros(self.rng.below(1_000 * ms_max))
    }

    async fn work(&mut self, kind: Etcd) {
        while self.oracle.store.next_operation(self.rng.below(100_000_000), &mut self.rng).await {
            // An error that is no mistake ends only the operation.
            _ = match self.rng.below(40) {
                _ if kind == Etcd::Bursts => self.burst().await,
                0..3 => Box::pin(self.watch()).await,
                3..8 => Box::pin(self.lock()).await,
                8 => Box::pin(self.keep_alive()).await,
                9 if self.rng.chance(200_000) => Box::pin(self.compact()).await,
                10 => Box::pin(self.read_replica()).await,
                11 => Box::pin(self.resume_late()).await,
                12 => Box::pin(self.read_old()).await,
                13..15 => Box::pin(self.write_natively()).await,
                15 if kind == Etcd::Migration => Box::pin(self.use_native_lease()).await,
                16 if kind == Etcd::Migration => Box::pin(self.list_old_keys()).await,
                _ => Box::pin(self.transact()).await,
            };
        }
    }

    async fn transact(&mut self) -> Result {
        // Large values make the pages of the feed end inside revisions.
        let padding: usize = if self.rng.chance(20_000) { 35_000 } else { 0 };
        let value: Bytes = format!("{}{}", self.share.value(), ".".repeat(padding)).into();
        let (rng, recent, key_count, lease) =
            (&mut self.rng, &self.recent, self.key_count, self.lease);
        let txn: TxnRequest =
            Requests { rng, key_count, recent, value: value.clone(), lease }.txn(0);
        let (oracle, began): (&Oracle, i64) = (&self.oracle, self.oracle.now().await?);
        let mut response: TxnResponse = match self.session().txn(txn.clone()).await {
            Ok(response) => response,
            Err(status) => {
                let has_written: bool = oracle
                    .state(KEYS, oracle.now().await?)
                    .await?
                    .values()
                    .any(|kv| kv.value == value);
                oracle.require(!has_written || status == Status::TIMED_OUT, || {
                    format!("a transaction has written despite '{status}'")
                });
                return Err(status);
            }
        };
        let revision: i64 = revision_of(response.header.as_ref());
        // A counted revision stays the same without a write.
        let has_written: bool = model::has_written(&response);
        let is_timely: bool =
            began + i64::from(has_written) <= revision && revision <= oracle.now().await?;
        oracle.require(is_timely, || {
            format!("revision {revision} is not from the time of its request")
        });
        let before: State = oracle.state(KEYS, revision - i64::from(has_written)).await?;
        oracle.require(before.values().all(|kv| kv.value != value), || {
            "a transaction has run twice".into()
        });
        self.recent = before.clone();
        model::remove_headers(&mut response);
        oracle.equal(
            "the response to a transaction",
            &response,
            &model::run(&before, &mut self.recent, &txn, revision),
        );
        oracle.equal(
            "the state after a transaction",
            &oracle.state(KEYS, revision).await?,
            &self.recent,
        );
        oracle.prove(Proof::OwnCommit);
        Ok(())
    }

    async fn burst(&mut self) -> Result {
        const PERIOD: u64 = 2_000_000_000;
        let store: &Store = &self.oracle.store;
        store
            .sleep(Duration::from_nanos(
                PERIOD - tasks::true_time(store).as_nanos() as u64 % PERIOD,
            ))
            .await;
        let (session, prefix): (Session<Store>, String) =
            (self.session(), format!("b/{}/", self.share.value()));
        let keys: Vec<Bytes> =
            (0..self.key_count).map(|index| format!("{prefix}{index}").into()).collect();
        let puts: Vec<_> = keys
            .iter()
            .map(|key| session.put(PutRequest { key: key.clone(), ..PutRequest::default() }))
            .collect();
        let revisions: Vec<i64> = join_all(puts)
            .await
            .iter()
            .flatten()
            .map(|put| revision_of(put.header.as_ref()))
            .collect();
        let last: i64 = *revisions.iter().max().ok_or(Status::TIMED_OUT)?;
        let state: State = self.oracle.state(&prefix, last).await?;
        for revision in revisions {
            let count: usize = state.values().filter(|kv| kv.mod_revision == revision).count();
            self.oracle
                .require(count == 1, || format!("{count} keys have revision {revision} of a put"));
        }
        self.oracle.prove(Proof::OwnCommit);
        Ok(())
    }

    /// Lists the shared keys in pages, and returns them with their revision.
    async fn list(&mut self) -> Result<(State, i64)> {
        let limit: i64 = 1 + self.rng.below(4) as i64;
        let mut request = RangeRequest {
            key: KEYS.into(),
            range_end: "k0".into(),
            limit,
            ..RangeRequest::default()
        };
        loop {
            let page: RangeResponse = self.session().range(request.clone()).await?;
            if request.revision == 0 {
                request.revision = revision_of(page.header.as_ref());
            }
            let state: State = self.oracle.state(KEYS, request.revision).await?;
            self.oracle.equal(
                "a page",
                &RangeResponse { header: None, ..page.clone() },
                &model::range(&state, &request),
            );
            self.oracle.prove(Proof::Lookup);
            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                return Ok((state, request.revision));
            };
            request.key = [&last.key[..], &[0]].concat().into();
        }
    }

    async fn watch(&mut self) -> Result {
        let ((view, revision), lag, delay) =
            (self.list().await?, self.duration(400), self.duration(400));
        self.oracle.store.sleep(lag).await;
        let (hub, session, prev_kv) =
            (Hub::new(Arc::clone(&self.etcd)).await?, self.session(), self.rng.chance(700_000));
        let (key, range_end, start_revision) = (KEYS.into(), "k0".into(), revision + 1);
        let watch =
            WatchCreateRequest { key, range_end, start_revision, prev_kv, ..Default::default() };
        // This one never has an event. It lies among the keys of the other one in the hub's index.
        let quiet = WatchCreateRequest { key: format!("{KEYS}0-").into(), ..Default::default() };
        let mut watcher = Watcher {
            oracle: &self.oracle,
            creates: vec![quiet, watch],
            has_previous: prev_kv,
            start_revision,
            view,
            revision,
            next_request_at: self.oracle.store.now(),
            delay,
            progress_count: 1 + self.rng.below(3),
        };
        match race(async { Err(hub.run().await) }, session.watch(&hub, &mut watcher)).await? {}
    }

    /// Reads what some node has applied, which needs no quorum.
    async fn read_replica(&mut self) -> Result {
        let store: &Store = &self.oracle.store;
        let members = answer::map(store.call(Call::Map).await?).map.members;
        let address = members[self.rng.index(members.len())].address.clone();
        let replica = Replica::open(store.clone(), address).await?;
        let etcd = replica.etcd(0, Memory::new(4 << 20), Limits::default())?;
        let session = etcd.session(replica, UserId::ANONYMOUS, Arc::new(|_, _| Ok(())));
        let limit: i64 = self.rng.below(4) as i64;
        let request =
            RangeRequest { key: KEYS.into(), range_end: "k0".into(), limit, ..Default::default() };
        let mut response: RangeResponse = session.range(request.clone()).await?;
        let state: State =
            self.oracle.state(KEYS, revision_of(response.header.take().as_ref())).await?;
        self.oracle.equal("a read without a quorum", &response, &model::range(&state, &request));
        Ok(())
    }

    async fn grant(&self) -> Result<i64> {
        Ok(self
            .session()
            .lease_grant(LeaseGrantRequest { ttl: TTL.as_secs() as i64, id: 0 })
            .await?
            .id)
    }

    async fn keep_alive(&mut self) -> Result {
        let (id, pause): (i64, Duration) = (self.grant().await?, self.duration(1_000));
        let (store, session): (&Store, Session<Store>) = (&self.oracle.store, self.session());
        self.lease = id;
        store.sleep(pause).await;
        let sent_at: Duration = tasks::true_time(store);
        if session.lease_keep_alive(Lease { id }).await?.ttl > 0 {
            store.sleep(TTL * 2 / 3).await;
            let left: i64 =
                session.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await?.ttl;
            // The margin is for clocks that drift.
            let age: Duration = tasks::true_time(store) - sent_at;
            self.oracle.require(left >= 0 || age > TTL * 4 / 5, || {
                format!("lease {id:x} of {TTL:?} has expired after {age:?}")
            });
            self.oracle.prove(Proof::Renewal);
        }
        Ok(())
    }

    /// In the end nobody renews a lease, so all their keys must go.
    async fn await_expiry(&self) {
        const ATTEMPTS: u32 = 30;
        let leased = || async {
            let state: State = self.oracle.state("", self.oracle.now().await?).await?;
            Ok::<_, Status>(state.into_values().find(|kv| kv.lease != 0))
        };
        let mut attempts: u32 = 0;
        loop {
            match leased().await {
                Ok(None) => return,
                Ok(Some(kv)) if attempts == ATTEMPTS => {
                    return self
                        .oracle
                        .require(false, || format!("a key has outlived its lease {:x}", kv.lease));
                }
                Ok(Some(_)) => attempts += 1,
                Err(_) => {}
            }
            self.oracle.store.sleep(TTL / 2).await;
        }
    }

    async fn lock(&mut self) -> Result {
        let (lease, patience, hold) = (self.grant().await?, self.duration(800), self.duration(600));
        let (hub, session, store) =
            (Hub::new(Arc::clone(&self.etcd)).await?, self.session(), &self.oracle.store);
        let gives_up = async {
            store.sleep(patience).await;
            Status::CANCELLED
        };
        let campaign = session.campaign(
            &hub,
            CampaignRequest { name: "m".into(), lease, value: Bytes::new() },
            gives_up,
        );
        let won = race(async { Err(hub.run().await) }, campaign).await?;
        let queue: State = self.oracle.state("m/", revision_of(won.header.as_ref())).await?;
        let first: Option<Bytes> =
            queue.into_values().min_by_key(|kv| kv.create_revision).map(|kv| kv.key);
        self.oracle.equal("the lock", &won.leader.map(|leader| leader.key), &first);
        self.oracle.prove(Proof::Turn);
        store.sleep(hold).await;
        let revoked: i64 =
            revision_of(session.lease_revoke(Lease { id: lease }).await?.header.as_ref());
        let is_gone: bool =
            self.oracle.state("m/", revoked).await?.values().all(|kv| kv.lease != lease);
        self.oracle.require(is_gone, || format!("a key has outlived its lease {lease:x}"));
        Ok(())
    }
}
