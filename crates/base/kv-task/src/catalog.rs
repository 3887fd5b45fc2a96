//! Changes of the catalog, and holds, which are kept there.

use std::any::Any;
use std::collections::BTreeMap;
use std::time::Duration;

use kv_router::{Call, CallError};
use kv_types::cluster::Member;
use kv_types::cluster_time::ClusterTime;
use kv_types::eventual::{Holdings, Reply};
use kv_types::id::{KeyspaceId, NodeId, ShardId, Timestamp};
use kv_types::index::SchemaView;
use kv_types::keyspace::{self, HOLD_MS, KeyspaceChange, Keyspaces};
use kv_types::planted;
use kv_types::read::Inspection;
use kv_types::time::Instant;
use kv_types::values::Output;

use crate::answer::{self, mismatch};
use crate::join_all;
use crate::store::{Handle, Store, StoreError as _};

/// The pause between two questions whether all shards follow a change.
const PAUSE: Duration = Duration::from_millis(25);
/// The time between two renewals, several of which may fail in a row.
const RENEWAL: Duration = Duration::from_millis(HOLD_MS / 6);

/// A new timestamp.
pub async fn timestamp<S: Store>(store: &S) -> Result<Timestamp, S::Error> {
    store.call(Call::Timestamp).await.map(answer::timestamp)
}

/// Cluster time and the wall clocks.
pub async fn time<S: Store>(store: &S) -> Result<ClusterTime, S::Error> {
    store.call(Call::Time).await.map(answer::time)
}

/// All named keyspaces.
pub async fn keyspaces<S: Store>(store: &S) -> Result<Keyspaces, S::Error> {
    store.call(Call::Keyspaces).await.map(answer::keyspaces)
}

/// The indexes and change feeds of all keyspaces, with their states.
pub async fn schema<S: Store>(store: &S) -> Result<SchemaView, S::Error> {
    store.call(Call::Schema).await.map(answer::schema)
}

/// The share of an eventual keyspace that each member has, for those that respond.
pub async fn holdings<S: Store>(
    store: &S,
    members: &[Member],
    id: KeyspaceId,
) -> BTreeMap<NodeId, Holdings> {
    let ask = |member: &Member| {
        let (node, address) = (member.id, member.address.clone());
        let is_shared = members.iter().any(|other| other.id != node && other.address == address);
        async move {
            // After a lost or unmounted disk, two members have one address, and either may be the one that runs.
            if is_shared {
                match store
                    .call(Call::Status { address: address.clone() })
                    .await
                    .map(answer::status)
                {
                    Ok(status) if status.node == node => {}
                    // `kv-node salvage` speaks for all members, and has no status.
                    Err(error) if matches!(error.call_error(), Some(CallError::Refused(_))) => {}
                    _ => return None,
                }
            }
            match answer::eventual(store.call(Call::Holdings(address, id)).await.ok()?) {
                Reply::Holdings(holdings) => Some((node, holdings)),
                _ => None,
            }
        }
    };
    join_all(members.iter().map(ask).collect()).await.into_iter().flatten().collect()
}

/// Changes the catalog. Returns true when all shards follow, and false if the time limit passes before.
pub async fn change<S: Handle>(store: &S, change: KeyspaceChange) -> Result<bool, S::Error> {
    let began: Instant = store.now();
    let left = || store.time_limit().saturating_sub(store.now().saturating_since(began));
    let done = answer::done(store.call(Call::ChangeKeyspace(change)).await?);
    let Output::Int(version) = done.result? else { mismatch() };
    let is_followed = |view: Keyspaces| view.followed >= version.unsigned_abs();
    while !left().is_zero() {
        if keyspaces(&store.with_time_limit(left())).await.is_ok_and(is_followed) {
            return Ok(true);
        }
        store.sleep(PAUSE.min(left())).await;
    }
    Ok(false)
}

/// A claim to old versions, which is renewed until it is dropped.
#[derive(Debug)]
pub struct Hold<S> {
    store: S,
    id: u64,
    renewing: Box<dyn Any + Send + Sync>,
}

impl<S: Handle> Hold<S> {
    /// Keeps all timestamps readable that are issued after this call.
    pub async fn begin(store: &S) -> Result<Self, S::Error> {
        Self::begin_at(store, None).await
    }

    /// The same from a `past` timestamp on, as far as the shards still have its versions.
    pub async fn begin_at(store: &S, past: Option<Timestamp>) -> Result<Self, S::Error> {
        let renewed: Timestamp = timestamp(store).await?;
        let hold = keyspace::Hold { id: store.draw(), from: past.unwrap_or(renewed), renewed };
        change(store, KeyspaceChange::Hold(hold)).await?;
        let renewing = store.spawn(renew(store.clone(), hold));
        Ok(Self { store: store.clone(), id: hold.id, renewing })
    }

    /// Ends the hold at once if the cluster answers. Otherwise the hold runs out.
    pub async fn release(self) {
        drop(self.renewing);
        let _ = self.store.call(Call::ChangeKeyspace(KeyspaceChange::Release(self.id))).await;
    }
}

async fn renew(store: impl Store, mut hold: keyspace::Hold) {
    loop {
        store.sleep(RENEWAL).await;
        // If renewals fail for too long, the reader finds its snapshot too old.
        if let Ok(now) = timestamp(&store).await {
            hold.renewed = now;
            planted!(HoldNotRenewed, hold.renewed = hold.from);
            let _ = store.call(Call::ChangeKeyspace(KeyspaceChange::Hold(hold))).await;
        }
    }
}

/// What one shard keeps of a strict keyspace beside its newest versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// About the bytes of the overwritten and deleted values that can still be read.
    pub bytes: u64,
    /// The keyspace's own retention period, if it has one.
    pub period_ms: Option<u64>,
}

/// Asks a shard for its [`Retention`]. Nodes of 0.5.0 refuse that.
pub async fn retention<S: Store>(
    store: &S,
    (shard, at): (ShardId, Timestamp),
    keyspace: KeyspaceId,
) -> Result<Option<Retention>, S::Error> {
    let call = Call::Inspect(shard, at, Inspection::Retention(keyspace).into());
    let Ok(Output::Ints(numbers)) = answer::done(store.call(call).await?).result else {
        return Ok(None);
    };
    let [bytes, ms] = numbers[..] else { return Ok(None) };
    let period_ms: Option<u64> = (ms > 0).then(|| ms.cast_unsigned());
    Ok(Some(Retention { bytes: bytes.cast_unsigned(), period_ms }))
}
