//! Calls to the shard that holds the keys of the etcd API. The frontend, backups and restores share them.

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_types::access::UserId;
use kv_types::etcd::{
    self, Actor, Applied, Failure, Freshness, Keys, Listing, Op, Query, Read, Retention, Status,
    Write,
};
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::op::{Expect, Found, Key, KeyRange, PageLimit, Row, Value, WriteOp, WriteResult};
use kv_types::read::Inspection;
use kv_types::values::{Done, ErrorKind, Output};
use kv_types::{codec, revision, ring};
use serde::de::DeserializeOwned;

use crate::answer::{self, mismatch};
use crate::catalog;
use crate::store::Store;

/// The value of a keyspace's [marker](revision::compaction_key) if its revisions are to count writes.
const COUNTED: &str = "counted";

/// The error of the store, or what the shard has replied.
pub type Reply<T, S> = Result<Result<T, Failure>, <S as Store>::Error>;

/// An etcd keyspace in a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Home {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The number of shards.
    pub shard_count: u32,
}

/// The markers of all keyspaces that the API has ever served. Reading them needs permission on `system`.
pub async fn markers<S: Store>(
    store: &S,
    system: KeyspaceId,
) -> Result<Vec<(KeyspaceId, Found)>, S::Error> {
    let prefix: String = format!("{}compacted/", revision::STATE_PREFIX);
    let range: KeyRange = KeyRange::prefix(prefix.clone()).within(system);
    let scan = Call::ScanAt { range, at: catalog::timestamp(store).await?, limit: PageLimit::MAX };
    let marker = |Row { key, found }: Row| {
        let id: u32 = str::from_utf8(&key.bytes[prefix.len()..]).ok()?.parse().ok()?;
        Some((KeyspaceId(id), found))
    };
    Ok(answer::page(store.call(scan).await?).rows.into_iter().filter_map(marker).collect())
}

/// Returns whether a marker says that revisions count writes.
fn is_counted(marker: &Found) -> bool {
    marker.value == Value::string(COUNTED)
}

fn decode<T: DeserializeOwned, S: Store>(done: Done) -> Reply<T, S> {
    let Output::Bytes(encoded) = done.result? else { mismatch() };
    Ok(codec::decode(&encoded).unwrap_or(Err(Failure::Invalid)))
}

impl Home {
    /// Asks the cluster for its number of shards.
    pub async fn find<S: Store>(store: &S, keyspace: KeyspaceId) -> Result<Self, S::Error> {
        Ok(Self {
            keyspace,
            shard_count: answer::map(store.call(Call::Map).await?).map.shard_count(),
        })
    }

    fn tag(self) -> Key {
        Key { keyspace: self.keyspace, bytes: etcd::ALL.start }
    }

    /// The shard of the keys.
    pub fn shard(self) -> ShardId {
        ring::shard_of(&self.tag(), self.shard_count)
    }

    /// Runs an operation. `user` counts only if the store acts as an administrator.
    pub async fn write<S: Store>(self, store: &S, user: UserId, op: Op) -> Reply<Applied, S> {
        let write = Box::new(Write { actor: Actor { user, writable: None }, elapsed_ms: 0, op });
        let call = Call::Write(WriteOp::Etcd { key: self.tag(), write });
        let Answer::Written(WriteResult::Done(done)) = store.call(call).await? else { mismatch() };
        decode::<Applied, S>(*done)
    }

    /// Reads the current state. `T` must be the reply of the query.
    pub async fn read<T: DeserializeOwned, S: Store>(
        self,
        store: &S,
        keys: Keys,
        freshness: Freshness,
        query: Query,
    ) -> Reply<T, S> {
        inspect(
            store,
            self.shard(),
            Timestamp::MAX,
            Read { keyspace: self.keyspace, keys, freshness, query },
        )
        .await
    }

    /// Reads all pages of a listing, at a timestamp or at [`Timestamp::MAX`]. An inactive keyspace has no items.
    pub async fn list<T: DeserializeOwned, S: Store>(
        self,
        store: &S,
        at: Timestamp,
        query: impl Fn(Bytes) -> Query,
    ) -> Result<Vec<T>, S::Error> {
        let (mut all, mut cursor): (Vec<T>, Option<Bytes>) = (Vec::new(), Some(Bytes::new()));
        while let Some(from) = cursor {
            let read = self.linearizable(query(from));
            let (items, next): Listing<T> =
                inspect(store, self.shard(), at, read).await?.unwrap_or_default();
            all.extend(items);
            cursor = next;
        }
        Ok(all)
    }

    fn linearizable(self, query: Query) -> Read {
        Read { keyspace: self.keyspace, keys: etcd::ALL, freshness: Freshness::Linearizable, query }
    }

    /// The state of the keyspace; none if it is not active.
    pub async fn status<S: Store>(self, store: &S) -> Result<Option<Status>, S::Error> {
        self.status_of(store, self.keyspace).await
    }

    /// The same for a keyspace that may have been dropped.
    async fn status_of<S: Store>(
        self,
        store: &S,
        keyspace: KeyspaceId,
    ) -> Result<Option<Status>, S::Error> {
        let shard: ShardId = Self { keyspace, ..self }.shard();
        Ok(inspect(store, shard, Timestamp::MAX, self.linearizable(Query::Status(keyspace)))
            .await?
            .ok())
    }

    /// Returns whether release 0.4.0 has served the keyspace.
    pub async fn follows_clock<S: Store>(
        self,
        store: &S,
        system: KeyspaceId,
    ) -> Result<bool, S::Error> {
        let key = Key { keyspace: system, bytes: revision::compaction_key(self.keyspace) };
        let marker: Option<Found> = answer::found(store.call(Call::Get { key }).await?);
        Ok(marker.is_some_and(|marker| !is_counted(&marker)))
    }

    /// Activates the keyspace if necessary. Counted revisions then continue from at least `first`, and from beyond
    /// those of all other keyspaces that the API has served: clients would miss events if revisions went backwards.
    pub async fn activate<S: Store>(
        self,
        store: &S,
        system: KeyspaceId,
        mut first: i64,
    ) -> Result<Status, S::Error> {
        let status: Option<Status> = self.status(store).await?;
        if let Some(status) = status.filter(|status| !status.is_counted) {
            return Ok(status);
        } else if status.is_none() {
            // A keyspace whose revisions follow the clock has its marker already.
            let key = Key { keyspace: system, bytes: revision::compaction_key(self.keyspace) };
            let claim = WriteOp::Cas { key, expect: Expect::Absent, value: Value::string(COUNTED) };
            store.call(Call::Write(claim)).await?;
        }
        let mut follows_clock: bool = false;
        for (keyspace, marker) in markers(store, system).await? {
            if keyspace == self.keyspace {
                follows_clock = status.is_none() && !is_counted(&marker);
            } else if let Some(other) =
                self.status_of(store, keyspace).await?.filter(|it| it.is_counted)
            {
                // A watch that has seen everything resumes at the next revision, which must be compacted too.
                first = first.max(other.revision + 2);
            } else if status.is_none() {
                first = first.max(revision::of(catalog::timestamp(store).await?));
            }
        }
        if let Some(status) = status.filter(|status| status.revision >= first) {
            return Ok(status);
        }
        if follows_clock {
            // The history begins now, so all earlier revisions are compacted.
            first = revision::of(catalog::timestamp(store).await?);
        }
        let op =
            Op::Activate { is_counted: !follows_clock, first, retention: Retention::default() };
        let is_activated: bool = self.write(store, UserId::ANONYMOUS, op).await?.is_ok();
        let failed = || {
            ErrorKind::Invalid
                .because(format!("cannot start etcd revisions at {first}; nothing was changed"))
        };
        Ok(self.status(store).await?.filter(|_| is_activated).ok_or_else(failed)?)
    }
}

async fn inspect<T: DeserializeOwned, S: Store>(
    store: &S,
    shard: ShardId,
    at: Timestamp,
    read: Read,
) -> Reply<T, S> {
    let call = Call::Inspect(shard, at, Inspection::Etcd(read).into());
    decode::<T, S>(answer::done(store.call(call).await?))
}
