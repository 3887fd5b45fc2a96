//! Scripted cases that random operations would rarely produce: a blocked expiry, and an expiry in a dropped keyspace.

use std::time::Duration;

use kv_router::{Call, TxnHandle, TxnOp};
use kv_task::{Store as _, answer, catalog};
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::lease::LeaseId;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::txn::Age;
use kv_watch::Leases;

use super::tasks::{self, Proof, Store};
use super::{PAUSE, Result};
use crate::engine::{Draw as _, Rng};

const KEYSPACE: &str = "leased";
const SHORT_TTL: Duration = Duration::from_secs(1);
const LONG_TTL: Duration = Duration::from_secs(2);
/// How late a lease may expire in a healthy cluster. A blocked call takes longer to time out.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// How long the lock of a crashed reaper can keep the others from a lease.
const ABANDONED_LOCK_TIME: Duration = Duration::from_secs(4);
/// A slower poll shows that the cluster is not healthy, for example because of a timeline.
const POLL_TIME_MAX: Duration = Duration::from_millis(300);

pub(super) struct Probes {
    pub(super) leases: Leases<Store>,
    pub(super) rng: Rng,
    pub(super) has_faults: bool,
    pub(super) has_client_crashes: bool,
    pub(super) has_full_disks: bool,
}

impl Probes {
    /// Alternates between the cases until the liveness phase, and until each has completed once.
    pub(super) async fn run(mut self) {
        let (mut has_expired, mut has_undropped) = (false, false);
        while self.leases.store.next_operation_on(1, 0, &mut self.rng).await
            || !(has_expired && has_undropped)
        {
            has_expired |= self.expire_beside_blocked_lease().await.is_ok();
            if !(self.is_final() && has_undropped) {
                has_undropped |= self.end_while_dropped().await.is_ok();
            }
            self.leases.store.sleep(PAUSE).await;
        }
    }

    fn is_final(&self) -> bool {
        self.leases.store.is_final()
    }

    async fn grant(&mut self, ttl: Duration) -> Result<LeaseId> {
        self.leases.grant(self.rng.below(u64::MAX), ttl).await
    }

    async fn exists(&self, key: &Key) -> Result<bool> {
        Ok(answer::found(self.leases.store.call(Call::Get { key: key.clone() }).await?).is_some())
    }

    async fn until_deleted(&self, key: &Key) {
        while self.exists(key).await != Ok(false) {
            self.leases.store.sleep(PAUSE).await;
        }
    }

    /// A lease expires on time while a transaction blocks the expiry of another one.
    async fn expire_beside_blocked_lease(&mut self) -> Result {
        let (blocked, key): (LeaseId, Key) = (self.grant(SHORT_TTL).await?, Key::new("l/blocked"));
        self.leases.put(blocked, key.clone(), "leased".into(), false).await?;
        let store: Store = self.leases.store.clone();
        let txn: TxnHandle = store.begin(Age(0)).await?;
        let result: Result = match store.call(Call::Txn { txn, op: TxnOp::Get { key } }).await {
            Ok(_) => self.time_an_expiry(&store).await,
            Err(error) => Err(error),
        };
        store.abandon(txn);
        result
    }

    async fn time_an_expiry(&mut self, store: &Store) -> Result {
        let sent_at: Duration = tasks::true_time(store);
        let id: LeaseId = self.grant(LONG_TTL).await?;
        let (mut age, mut is_healthy): (Duration, bool) = (Duration::ZERO, !self.has_faults);
        let delay_max: Duration =
            DELAY_MAX + ABANDONED_LOCK_TIME * u32::from(self.has_client_crashes);
        let mut overdue_since: Option<Duration> = None;
        let mistake: Option<String> = loop {
            let lease = self.leases.list().await?.into_iter().find(|lease| lease.id == id);
            let previous: Duration = std::mem::replace(&mut age, tasks::true_time(store) - sent_at);
            is_healthy &= age - previous < PAUSE + POLL_TIME_MAX;
            let Some(lease) = lease else {
                break (age < LONG_TTL)
                    .then(|| format!("lease {id} of {LONG_TTL:?} has expired after {age:?}"));
            };
            if is_healthy
                && lease.left.is_zero()
                && age > *overdue_since.get_or_insert(age) + delay_max
            {
                break Some(format!("lease {id} of {LONG_TTL:?} still exists after {age:?}"));
            }
            store.sleep(PAUSE).await;
        };
        tasks::judge(store, "leases", Some(Proof::TimedExpiry), mistake);
        Ok(())
    }

    /// An undrop brings back a detached key, but not the key of a lease that has ended meanwhile.
    async fn end_while_dropped(&mut self) -> Result {
        let store: Store = self.leases.store.clone();
        let settings: Vec<Setting> = vec![Setting::RetentionMs(Some(3_600_000))];
        self.change(KeyspaceChange::Create(KEYSPACE.into(), settings), true).await;
        let keyspace: KeyspaceId = catalog::keyspaces(&store).await?.catalog.named(KEYSPACE)?.id;
        let id: LeaseId = self.grant(LONG_TTL).await?;
        let [leased, detached] = ["leased", "detached"]
            .map(|name| Key { keyspace, bytes: format!("{name}/{id}").into() });
        for key in [&leased, &detached] {
            self.leases.put(id, key.clone(), "leased".into(), false).await?;
        }
        store
            .call(Call::Write(WriteOp::Put { key: detached.clone(), value: Value::string("free") }))
            .await?;

        self.change(KeyspaceChange::Retire(KEYSPACE.into()), false).await;
        if self.rng.chance(500_000) {
            _ = self.leases.revoke(id).await;
        }
        self.until_deleted(&Key { keyspace: self.leases.system, bytes: id.key() }).await;
        let undrop = KeyspaceChange::Undrop { name: KEYSPACE.into(), new_name: KEYSPACE.into() };
        self.change(undrop, true).await;
        catalog::keyspaces(&store).await?.catalog.named(KEYSPACE)?;

        // Sometimes the client that undrops fails, and the reaper must step in.
        match self.rng.chance(700_000) {
            true => self.leases.finish_undrop(keyspace).await?,
            false => self.until_deleted(&leased).await,
        }
        let mistake: Option<String> =
            match (self.exists(&leased).await?, self.exists(&detached).await?) {
                (true, _) => {
                    Some(format!("an undrop has brought back a key of the ended lease {id}"))
                }
                (_, false) => {
                    Some(format!("an undrop has lost a key that was detached from lease {id}"))
                }
                (false, true) => None,
            };
        tasks::judge(&store, "leases", Some(Proof::Undrop), mistake);
        Ok(())
    }

    /// Repeats a change until it is answered, and waits until all shards agree on whether the keyspace exists.
    async fn change(&self, change: KeyspaceChange, should_exist: bool) {
        let store: &Store = &self.leases.store;
        let mut is_answered: bool = false;
        // A full disk purges the dropped keyspaces.
        let may_be_purged: bool =
            self.has_full_disks && matches!(change, KeyspaceChange::Undrop { .. });
        loop {
            is_answered =
                is_answered || store.call(Call::ChangeKeyspace(change.clone())).await.is_ok();
            if let Ok(view) = catalog::keyspaces(store).await
                && is_answered
                && view.followed >= view.catalog.version
                && (view.catalog.named(KEYSPACE).is_ok() == should_exist || may_be_purged)
            {
                return;
            }
            store.sleep(PAUSE).await;
        }
    }
}
