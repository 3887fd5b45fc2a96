//! Converts the leases that release 0.4.0 has stored.
//!
//! Such a lease is a [native lease](kv_watch::Leases) whose number is etcd's id. The shard knows it as a *linked*
//! lease, which has keys but no timer. The conversion gives it a timer there, with the same owner and TTL. The native
//! lease is left to expire, with any native keys that it has.
//!
//! That needs [`Op::Convert`], and so a finalized upgrade. Until then the native lease keeps the time, and
//! [`linked`](crate::linked) passes requests on to it.
//!
//! Every step can be repeated after a crash, and by several nodes at once, however late it arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kv_router::Call;
use kv_task::etcd::Home;
use kv_task::{Store, answer, catalog, join_all};
use kv_types::access::UserId;
use kv_types::etcd::{self, Attached, Failure, Op, Query};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::LeaseId;
use kv_types::level::FormatLevel;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::txn::{Age, TxnWrite};
use kv_types::{planted, revision};
use kv_watch::Leases;

use crate::mutants::Mutant;
use crate::status::{Result, Status};

/// The time between two searches for linked leases.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of leases that are converted at a time.
const CONVERSIONS_MAX: usize = 64;

/// How far the leases of a keyspace have come. A late write can set it back, and the next round corrects that.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The shard knows all of them.
    Linked,
    /// None depends on its native lease any more.
    Converted,
}

impl Stage {
    fn key<S>(leases: &Leases<S>, home: Home) -> Key {
        Key { keyspace: leases.system, bytes: revision::conversion_key(home.keyspace) }
    }

    fn value(self) -> Value {
        Value::string(if self == Self::Linked { "linked" } else { "converted" })
    }

    async fn read<S: Store>(leases: &Leases<S>, home: Home) -> Result<Option<Self>> {
        let found =
            answer::found(leases.store.call(Call::Get { key: Self::key(leases, home) }).await?);
        Ok(found.map(|it| {
            if it.value == Self::Converted.value() { Self::Converted } else { Self::Linked }
        }))
    }

    async fn write<S: Store>(self, leases: &Leases<S>, home: Home) -> Result {
        let put = WriteOp::Put { key: Self::key(leases, home), value: self.value() };
        leases.store.call(Call::Write(put)).await?;
        Ok(())
    }
}

/// Converts leases until the future is dropped. This also deletes the keys that name an unknown lease, which any native
/// client can write. `keyspaces` lists the etcd keyspace, and the dropped ones that an undrop could bring back. The
/// store needs all permissions.
///
/// After each round, `on_linked` gets the numbers of the native leases that still serve as etcd leases.
pub async fn keep_converting_leases<S: Store + 'static>(
    leases: &Leases<S>,
    keyspaces: impl Fn() -> Vec<KeyspaceId>,
    on_linked: impl Fn(BTreeSet<i64>),
) -> ! {
    loop {
        leases.store.sleep(INTERVAL).await;
        let (mut linked, mut is_in_doubt): (BTreeSet<i64>, bool) = (BTreeSet::new(), false);
        for keyspace in keyspaces() {
            let home = Home { keyspace, shard_count: leases.shard_count };
            match convert_leases(leases, home).await {
                Ok(ids) => linked.extend(ids),
                // The next round retries.
                Err(_) => is_in_doubt |= may_have_native_leases(leases, home).await.unwrap_or(true),
            }
        }
        if !is_in_doubt {
            on_linked(linked);
        }
    }
}

/// Converts all leases that need it. Returns those that must stay linked until the upgrade is finalized.
pub(crate) async fn convert_leases<S: Store + 'static>(
    leases: &Leases<S>,
    home: Home,
) -> Result<BTreeSet<i64>> {
    let store: &S = &leases.store;
    let status: etcd::Status = match home.status(store).await? {
        Some(status) => status,
        // Its leases must not depend on whether an etcd client has come since the upgrade.
        None if home.follows_clock(store, leases.system).await? => {
            home.activate(store, leases.system, 0).await?
        }
        None => return Ok(BTreeSet::new()),
    };
    if status.is_counted && status.linked_count == 0 {
        return Ok(BTreeSet::new());
    } else if !status.is_ready {
        return Err(Status::INDEXING);
    }
    // Only a keyspace of 0.4.0 has leases that no key names.
    let stage: Option<Stage> =
        if status.is_counted { Some(Stage::Converted) } else { Stage::read(leases, home).await? };
    if stage.is_none() {
        // Only the first pass counts, because later native leases are not etcd's.
        let native: Vec<LeaseId> = leases.list().await?.into_iter().map(|lease| lease.id).collect();
        for_each(&native, |lease| link_if_unused(leases, home, lease)).await?;
        Stage::Linked.write(leases, home).await?;
    }
    let waiting: BTreeSet<i64> =
        match home.status(store).await?.ok_or(Status::INDEXING)?.linked_count {
            0 => BTreeSet::new(),
            _ => convert_linked(leases, home).await?,
        };
    if waiting.is_empty() && stage != Some(Stage::Converted) {
        Stage::Converted.write(leases, home).await?;
    }
    Ok(waiting)
}

/// Reads only `kv.system`, and so works for a dropped keyspace too.
async fn may_have_native_leases<S: Store + 'static>(
    leases: &Leases<S>,
    home: Home,
) -> Result<bool> {
    Ok(home.follows_clock(&leases.store, leases.system).await?
        && Stage::read(leases, home).await? != Some(Stage::Converted))
}

async fn convert_linked<S: Store + 'static>(
    leases: &Leases<S>,
    home: Home,
) -> Result<BTreeSet<i64>> {
    // In this order, because a native lease exists before any key names it.
    let all: Vec<(i64, bool)> = home.list(&leases.store, Timestamp::MAX, Query::Leases).await?;
    let native = leases.list().await?.into_iter().map(|it| (it.id.number.cast_signed(), it.id));
    let native: BTreeMap<i64, LeaseId> = native.collect();
    let linked: Vec<i64> =
        all.into_iter().filter(|(_, is_linked)| *is_linked).map(|it| it.0).collect();
    let level: FormatLevel = answer::levels(leases.store.call(Call::Levels).await?).level;
    let (waiting, due): (Vec<i64>, Vec<i64>) = linked
        .into_iter()
        .partition(|id| native.contains_key(id) && level < FormatLevel::LEASE_CONVERSION);
    let native: &BTreeMap<i64, LeaseId> = &native;
    for_each(&due, |id| async move {
        match native.get(&id) {
            Some(native) => convert(leases, home, *native).await,
            None if planted!(Mutant::EtcdLinkOutlivesLease) => Ok(()),
            None => unlink(&leases.store, home, id).await,
        }
    })
    .await?;
    Ok(waiting.into_iter().collect())
}

/// Ends a linked lease. The shard ignores this if the lease was converted meanwhile.
pub(crate) async fn unlink<S: Store>(store: &S, home: Home, id: i64) -> Result {
    home.write(store, UserId::ANONYMOUS, Op::Unlink(id)).await?.map_err(Status::of_failure)?;
    Ok(())
}

async fn convert<S: Store + 'static>(leases: &Leases<S>, home: Home, native: LeaseId) -> Result {
    let (store, id): (&S, i64) = (&leases.store, native.number.cast_signed());
    let keys: Vec<Key> = leases.inspect(native).await?.keys;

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

    // This fails if the native lease has ended before those rows were gone, and so has taken its keys with it.
    let ttl_ms: u64 = leases.renew(native).await?.as_millis() as u64;
    match home.write(store, native.user, Op::Convert { id, ttl_ms }).await? {
        // If it is still linked, a native client has named it after it was converted and had ended.
        Err(Failure::NoLease(_)) => unlink(store, home, id).await,
        result => result.map(drop).map_err(Status::of_failure),
    }
}

/// Links a native lease unless it has native keys or locks.
async fn link_if_unused<S: Store + 'static>(
    leases: &Leases<S>,
    home: Home,
    native: LeaseId,
) -> Result {
    let keys: Vec<Key> =
        leases.owned_keys(native, catalog::timestamp(&leases.store).await?).await?;
    if keys.iter().any(|key| key.keyspace != home.keyspace || !etcd::is_key(&key.bytes)) {
        return Ok(());
    }
    match home.write(&leases.store, native.user, Op::Link(native.number.cast_signed())).await? {
        Ok(_) | Err(Failure::LeaseExists) => Ok(()),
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
