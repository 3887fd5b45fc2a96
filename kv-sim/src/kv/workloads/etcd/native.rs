//! Native clients that write etcd keys, as restores do and as release 0.4.0 did.

use std::time::Duration;

use bytes::Bytes;
use kv_etcd::messages::{Lease, RangeRequest};
use kv_etcd::{Etcd, Memory, Result, Status};
use kv_router::Call;
use kv_task::{Attempts, Store as _, answer, catalog, join_all, transact};
use kv_types::id::KeyspaceId;
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Expect, Key, Value, WriteOp};
use kv_types::revision::{self, Header};
use kv_types::txn::{Age, TxnWrite};
use kv_watch::Leases;

use super::{Client, KEYS, Oracle, Store, TTL};
use crate::engine::Draw as _;
use crate::kv::clients::tasks;

/// More keys than one sweep adds to the history, so that the migration takes a while.
const OLD_KEYS: usize = 1_500;
const RETRY_TIME: Duration = Duration::from_secs(1);

fn key(oracle: &Oracle, name: &str) -> Key {
    Key { keyspace: oracle.home.keyspace, bytes: format!("{{e}}{name}").into() }
}

async fn commit(store: &Store, writes: Vec<TxnWrite>) -> Result {
    let age = Age::from_unix_time(store.unix_time());
    store.call(Call::WriteBatch { age, writes }).await?;
    Ok(())
}

/// Leaves the keyspace as release 0.4.0 does after its first request, so that revisions follow the clock.
pub(super) async fn choose_clock(store: &Store) -> Result<KeyspaceId> {
    let system: KeyspaceId = Leases::open(store.clone()).await?.system;
    store
        .call(Call::ChangeKeyspace(KeyspaceChange::Create(revision::KEYSPACE.into(), Vec::new())))
        .await?;
    let etcd: KeyspaceId = catalog::keyspaces(store)
        .await?
        .catalog
        .named(revision::KEYSPACE)
        .or(Err(Status::RESET))?
        .id;
    let key = Key { keyspace: system, bytes: revision::compaction_key(etcd) };
    store
        .call(Call::Write(WriteOp::Cas { key, expect: Expect::Absent, value: Value::string("1") }))
        .await?;
    Ok(etcd)
}

/// Also fills it with keys that come before the shared ones. Fails for all but the writer until they are there.
pub(super) async fn store_old_keyspace(store: &Store, is_writer: bool) -> Result {
    let keyspace: KeyspaceId = choose_clock(store).await?;
    let key = |index: usize| Key { keyspace, bytes: format!("{{e}}a/{index}").into() };
    if answer::found(store.call(Call::Get { key: key(0) }).await?).is_some() {
        return Ok(());
    } else if !is_writer {
        return Err(Status::CANCELLED);
    }
    let write = |index: usize| TxnWrite { key: key(index), value: Some(Value::string("")) };
    commit(store, (0..OLD_KEYS).map(write).collect()).await
}

impl Client {
    /// All these writes include one key, so they are applied in the order of their timestamps, as the oracle assumes.
    pub(super) async fn write_natively(&mut self) -> Result {
        let value = Value::string(self.share.value().to_string());
        let first: Key = key(&self.oracle, &format!("{KEYS}0"));
        if self.rng.chance(300_000) {
            self.oracle.store.call(Call::Write(WriteOp::Put { key: first, value })).await?;
            return Ok(());
        }
        let second: Key =
            key(&self.oracle, &format!("{KEYS}{}", 1 + self.rng.below(self.key_count)));
        let elsewhere = Key::new(format!("native/{}", self.rng.below(8)));
        let writes: Vec<TxnWrite> = vec![
            TxnWrite { key: elsewhere, value: Some(value.clone()) },
            TxnWrite { key: first, value: Some(value.clone()) },
            TxnWrite { key: second, value: self.rng.chance(500_000).then_some(value) },
        ];
        if self.rng.chance(500_000) {
            return commit(&self.oracle.store, writes).await;
        }
        // A batch commits on its highest shard, which has the etcd keys. Here that shard must prepare instead.
        let (store, writes): (&Store, &[TxnWrite]) = (&self.oracle.store, &writes);
        transact(store, Attempts::new(store, RETRY_TIME), |open| async move {
            for TxnWrite { key, value } in writes.iter().cloned() {
                match value {
                    Some(value) => open.put(key, value).await?,
                    None => open.delete(key).await?,
                }
            }
            Ok::<(), Status>(())
        })
        .await
        .map(drop)
    }

    /// The keys from before the activation must all be in the history.
    pub(super) async fn list_old_keys(&self) -> Result {
        let request = RangeRequest {
            key: "a/".into(),
            range_end: "a0".into(),
            count_only: true,
            ..Default::default()
        };
        let count: i64 = self.session().range(request).await?.count;
        self.oracle.equal("the number of old keys", &count, &(OLD_KEYS as i64));
        Ok(())
    }

    /// Stores a lease with a key as release 0.4.0 did, and renews it through the etcd API for longer than its TTL.
    pub(super) async fn use_native_lease(&mut self) -> Result {
        let (store, number): (&Store, u64) = (&self.oracle.store, 1 + self.rng.below(1 << 40));
        let (id, name): (i64, String) = (number.cast_signed(), format!("n/{number}"));
        let (key, stored): (Key, Bytes) =
            (key(&self.oracle, &name), Header::next(None, id).encode(b""));
        if self.rng.chance(200_000) {
            // This lease does not exist, so the key must go.
            store.call(Call::Write(WriteOp::Put { key, value: Value::String(stored) })).await?;
            return Ok(());
        }
        let mut renewed_at: Duration = tasks::true_time(store);
        let native = self.leases.grant(number, TTL).await?;
        self.leases.put(native, key.clone(), stored, false).await?;
        // Waits until the shard has the key, as the activation does for the real ones.
        store.call(Call::Get { key }).await?;
        self.lease = id;
        if self.rng.chance(500_000) {
            return self.revoke_during_conversion(id, &name).await;
        }
        for _ in 0..8 {
            let sent_at: Duration = tasks::true_time(store);
            let response = self.session().lease_keep_alive(Lease { id }).await?;
            // A client must then give its lease up. The margin is for clocks that drift.
            if tasks::true_time(store) - renewed_at > TTL * 4 / 5 {
                break;
            }
            let state =
                self.oracle.state(&name, super::revision_of(response.header.as_ref())).await?;
            self.oracle.require(response.ttl > 0 && !state.is_empty(), || {
                format!("lease {id:x} or its key is gone, although it was renewed in time")
            });
            renewed_at = sent_at;
            store.sleep(TTL / 4).await;
        }
        Ok(())
    }

    /// Revokes a lease while ports open, each of which converts all leases. It must stay revoked.
    async fn revoke_during_conversion(&mut self, id: i64, name: &str) -> Result {
        let delays: [Duration; 3] = [30, 60, 100].map(|ms_max| self.duration(ms_max));
        let opens_first: bool = self.rng.chance(500_000);
        let store: &Store = &self.oracle.store;
        let session = self.session();
        let step = async |number: usize| {
            store.sleep(delays[number]).await;
            if number > 0 || opens_first {
                _ = Etcd::open(store.clone(), self.share.client, Memory::new(0)).await;
            }
            // The other ports are now in the middle of their conversions.
            if number == 0 { Some(session.lease_revoke(Lease { id }).await) } else { None }
        };
        let results = join_all((0..delays.len()).map(&step).collect()).await;
        let revoked = results.into_iter().flatten().next().expect("one step revokes")?;
        let state = self.oracle.state(name, super::revision_of(revoked.header.as_ref())).await?;
        let ttl: i64 = self.session().lease_keep_alive(Lease { id }).await?.ttl;
        self.oracle.require(ttl == 0 && state.is_empty(), || {
            format!("lease {id:x} or its key exists, although it was revoked")
        });
        Ok(())
    }
}
