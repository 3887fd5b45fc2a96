//! Native clients that write etcd keys, as restores and the ports of release 0.4.0 do.

use std::time::Duration;

use bytes::Bytes;
use kv_core::client::Call;
use kv_core::id::KeyspaceId;
use kv_core::keyspace::KeyspaceChange;
use kv_core::op::{Expect, Key, Value, WriteOp};
use kv_core::revision;
use kv_core::txn::{Age, TxnWrite};
use kv_etcd::messages::PutRequest;
use kv_etcd::{Result, Status};
use kv_task::{Attempts, Store as _, catalog, transact};
use kv_watch::Leases;

use super::{Client, KEYS, Oracle, Store, TTL};
use crate::engine::Draw as _;

/// More keys than one sweep adds to the history, so that an upgrade takes a while.
const OLD_KEYS: usize = 1_500;
const RETRY_TIME: Duration = Duration::from_secs(1);

fn key(oracle: &Oracle, name: &str) -> Key {
    Key { keyspace: oracle.home.keyspace, bytes: format!("{{e}}{name}").into() }
}

async fn commit(oracle: &Oracle, writes: Vec<TxnWrite>) -> Result {
    let age = Age::from_unix_time(oracle.store.unix_time());
    oracle.store.call(Call::WriteBatch { age, writes }).await?;
    Ok(())
}

/// Leaves the keyspace as release 0.4.0 does after its first request, so that revisions follow the clock.
pub(super) async fn choose_clock(store: &Store) -> Result {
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
    Ok(())
}

/// Writes keys that come before the shared ones.
pub(super) async fn fill(oracle: &Oracle) -> Result {
    let write = |index: usize| TxnWrite {
        key: key(oracle, &format!("a/{index}")),
        value: Some(Value::string("")),
    };
    commit(oracle, (0..OLD_KEYS).map(write).collect()).await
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
            return commit(&self.oracle, writes).await;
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

    /// Attaches a key to a lease like those of release 0.4.0.
    pub(super) async fn use_native_lease(&mut self) -> Result {
        let number: u64 = 1 + self.rng.below(1 << 40);
        self.lease = self.leases.grant(number, TTL).await?.number.cast_signed();
        let key: Bytes = format!("n/{number}").into();
        self.session()
            .put(PutRequest { key, lease: self.lease, ..PutRequest::default() })
            .await
            .map(drop)
    }
}
