//! Converts the leases that release 0.4.0 has stored.
//!
//! Such a lease is a [native lease](kv_watch::Leases) whose number is etcd's id. The shard knows it only as a *linked*
//! lease, which has keys but no timer, or not at all if it has no keys. The conversion gives the shard a lease with the
//! same id, owner and TTL. The native lease is left to expire, with any native keys that it has.
//!
//! Every step can be repeated after a crash, and by several nodes at once.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use kv_router::Call;
use kv_task::etcd::Home;
use kv_task::{Store, answer, join_all};
use kv_types::access::UserId;
use kv_types::etcd::{self, Attached, Failure, Op, Query};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::LeaseId;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::txn::{Age, TxnWrite};
use kv_types::{planted, revision};
use kv_watch::{LeaseInfo, Leases};

use crate::mutants::Mutant;
use crate::status::{Result, Status};

/// The time between two searches for linked leases.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of leases that are converted at a time.
const CONVERSIONS_MAX: usize = 64;

/// Converts leases until the future is dropped. This also deletes the keys that name an unknown lease, which any native
/// client can write. `keyspace` tells the id of the etcd keyspace, if there is one. The store needs all permissions.
pub async fn keep_converting_leases<S: Store + 'static>(
    leases: &Leases<S>,
    keyspace: impl Fn() -> Option<KeyspaceId>,
) -> Infallible {
    loop {
        leases.store.sleep(INTERVAL).await;
        if let Some(keyspace) = keyspace() {
            // The next round retries.
            _ = convert_leases(leases, Home { keyspace, shard_count: leases.shard_count }).await;
        }
    }
}

/// Converts all leases that need it, if the keyspace is ready.
pub(crate) async fn convert_leases<S: Store + 'static>(leases: &Leases<S>, home: Home) -> Result {
    let Some(status) = home.status(&leases.store).await?.filter(|status| status.is_ready) else {
        return Ok(());
    };
    if status.linked_count > 0 {
        convert_linked(leases, home).await?;
    }
    if !status.is_counted {
        convert_unused_once(leases, home).await?;
    }
    Ok(())
}

async fn convert_linked<S: Store + 'static>(leases: &Leases<S>, home: Home) -> Result {
    // In this order, because a native lease exists before any key names it.
    let all: Vec<(i64, bool)> = home.list(&leases.store, Timestamp::MAX, Query::Leases).await?;
    let native = leases.list().await?.into_iter().map(|it| (it.id.number.cast_signed(), it.id));
    let native: BTreeMap<i64, LeaseId> = native.collect();
    let linked: Vec<i64> =
        all.into_iter().filter(|(_, is_linked)| *is_linked).map(|it| it.0).collect();
    for_each(&linked, |id| convert_or_end(leases, home, id, native.get(&id).copied())).await
}

async fn convert_or_end<S: Store + 'static>(
    leases: &Leases<S>,
    home: Home,
    id: i64,
    native: Option<LeaseId>,
) -> Result {
    let store: &S = &leases.store;
    let Some(native) = native else {
        planted!(Mutant::EtcdLinkOutlivesLease, return Ok(()));
        // The shard ignores this if another node has converted the lease meanwhile.
        home.write(store, UserId::ANONYMOUS, Op::Unlink(id)).await?.map_err(Status::of_failure)?;
        return Ok(());
    };
    // Otherwise it could expire between the next steps, and come back without its keys.
    leases.renew(native).await?;
    let LeaseInfo { lifetime, keys, .. } = leases.inspect(native).await?;

    // The native lease must not delete these keys later, while their new lease is being renewed.
    let attached: Vec<Attached> =
        home.list(store, Timestamp::MAX, |from| Query::Attached(Some(id), from)).await?;
    let attached: BTreeSet<Bytes> = attached.into_iter().map(|(key, _)| key).collect();
    let moved =
        keys.iter().filter(|it| it.keyspace == home.keyspace && attached.contains(&it.bytes));
    let delete_row = |key: &Key| TxnWrite {
        key: Key { keyspace: leases.system, bytes: native.row(key) },
        value: None,
    };
    let mut writes: Vec<TxnWrite> = moved.map(delete_row).collect();
    planted!(Mutant::EtcdKeyStaysWithNativeLease, writes.clear());
    if !writes.is_empty() {
        store
            .call(Call::WriteBatch { age: Age::from_unix_time(store.unix_time()), writes })
            .await?;
    }

    let grant = Op::Grant { id, ttl_ms: lifetime.as_millis() as u64, replaces: true };
    home.write(store, native.user, grant).await?.map_err(Status::of_failure)?;
    Ok(())
}

/// Converts the leases without keys. A second pass would bring back those that clients have revoked since the first.
async fn convert_unused_once<S: Store + 'static>(leases: &Leases<S>, home: Home) -> Result {
    let marker = Key { keyspace: leases.system, bytes: revision::conversion_key(home.keyspace) };
    if answer::found(leases.store.call(Call::Get { key: marker.clone() }).await?).is_some() {
        return Ok(());
    }
    let native: Vec<LeaseId> = leases.list().await?.into_iter().map(|lease| lease.id).collect();
    for_each(&native, |lease| convert_if_unused(leases, home, lease)).await?;
    leases.store.call(Call::Write(WriteOp::Put { key: marker, value: Value::string("") })).await?;
    Ok(())
}

async fn convert_if_unused<S: Store + 'static>(
    leases: &Leases<S>,
    home: Home,
    native: LeaseId,
) -> Result {
    let LeaseInfo { lifetime, keys, .. } = leases.inspect(native).await?;
    if keys.iter().any(|key| key.keyspace != home.keyspace || !etcd::is_key(&key.bytes)) {
        return Ok(());
    }
    let (id, ttl_ms): (i64, u64) = (native.number.cast_signed(), lifetime.as_millis() as u64);
    match home.write(&leases.store, native.user, Op::Grant { id, ttl_ms, replaces: false }).await? {
        // A native lease may have the number 0, which is not an etcd id.
        Ok(_) | Err(Failure::LeaseExists | Failure::Invalid) => Ok(()),
        Err(failure) => Err(Status::of_failure(failure)),
    }
}

async fn for_each<T: Copy, F: Future<Output = Result>>(
    leases: &[T],
    convert: impl Fn(T) -> F,
) -> Result {
    for part in leases.chunks(CONVERSIONS_MAX) {
        let results: Vec<Result> = join_all(part.iter().copied().map(&convert).collect()).await;
        // A native lease that has just expired needs no conversion.
        let is_failure = |status: &Status| *status != Status::LEASE_NOT_FOUND;
        if let Some(status) = results.into_iter().filter_map(Result::err).find(is_failure) {
            return Err(status);
        }
    }
    Ok(())
}
