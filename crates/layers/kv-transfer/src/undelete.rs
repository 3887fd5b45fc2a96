//! Bringing deleted keys back from the versions that the cluster still retains.
//!
//! A key is written only if it is absent in the writing transaction, so no newer value is ever replaced. Keys that
//! have expired since, or that belonged to a lease, stay deleted.
//!
//! A large collection takes several transactions. All but the last also write a *marker* in `kv.system`, which so has
//! the same version as the incomplete key. By that, a later run tells the key from one that a client has written.

use std::collections::BTreeSet;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kv_router::TxnOp;
use kv_task::catalog::{self, Hold};
use kv_task::{Attempts, Handle, StoreError as _, Transaction, answer, transact};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::{Key, KeyRange, Row};
use kv_types::revision;
use kv_types::values::{ErrorKind, Head, KeyOp, Op};
use kv_types::{codec, lease, op, planted};
use xxhash_rust::xxh3::xxh3_64;

use crate::Error;
use crate::cluster::Cluster;
use crate::continuous::PROGRESS_PREFIX;
use crate::leased::Omitted;
use crate::load::{operations, patiently};
use crate::mutants::Mutant;
use crate::record::{Item, quoted};
use crate::value::{PageCursor, Value};

/// The progress of an undelete.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Undeleted {
    /// The number of keys that are back.
    pub count: u64,
    /// The number of keys that a unique index has rejected, because another key has their values now.
    pub duplicate_count: u64,
    /// The first of them.
    pub first_duplicate: Option<Bytes>,
}

/// The keys of a range that existed at a past timestamp, and do not now.
pub struct Undelete<'a, S> {
    cluster: &'a Cluster<S>,
    range: KeyRange,
    at: Timestamp,
    /// The time of the preview. Keys that are deleted later stay deleted, since nobody has agreed to their return.
    now: Timestamp,
    omitted: Omitted,
    /// The versions of the markers.
    incomplete: BTreeSet<Timestamp>,
    hold: Option<Hold<S>>,
    /// The keys that were passed over since the last preview began, because their TTL has run out.
    expired_count: AtomicU64,
}

/// Updates of a key, and the version that it must have; none if it must be absent.
struct Write {
    key: Key,
    expected: Option<Timestamp>,
    ops: Vec<Op>,
    marker: Option<TxnOp>,
}

impl<'a, S: Handle> Undelete<'a, S> {
    /// Keeps the old versions from being removed, if the user may. *No key is changed.*
    pub async fn begin(
        cluster: &'a Cluster<S>,
        range: KeyRange,
        at: Timestamp,
    ) -> Result<Self, S::Error> {
        if range.start.keyspace.is_eventual() {
            return Err(ErrorKind::Invalid
                .because("an eventual keyspace keeps no old versions; restore a backup instead")
                .into());
        }
        let catalog = catalog::keyspaces(&cluster.store).await?.catalog;
        let [system, etcd] = [lease::KEYSPACE, revision::KEYSPACE]
            .map(|name| catalog.named(name).ok().map(|it| it.id));
        let etcd = etcd.filter(|id| *id == range.start.keyspace);
        let (now, omitted) = (
            catalog::timestamp(&cluster.store).await?,
            Omitted::at(cluster, [system, etcd], at).await?,
        );
        let mut rest: Option<KeyRange> =
            system.map(|id| KeyRange::prefix(marker_prefix()).within(id));
        let mut incomplete: BTreeSet<Timestamp> = BTreeSet::new();
        while let Some(rows) = cluster.list(&mut rest, now, cluster.sizes.page_keys).await? {
            incomplete.extend(rows.iter().map(|row| row.found.version));
        }
        Ok(Self {
            cluster,
            incomplete,
            range,
            at,
            now,
            omitted,
            hold: Hold::begin_at(&cluster.store, Some(at)).await.ok(),
            expired_count: AtomicU64::new(0),
        })
    }

    /// Shows each key that would come back. This also proves that every shard still has the old versions.
    /// Returns the number of keys that would not, because their TTL has run out.
    pub async fn preview(&self, mut visit: impl FnMut(&Key)) -> Result<u64, S::Error> {
        self.expired_count.store(0, Ordering::Relaxed);
        let mut rest: Option<KeyRange> = Some(self.range.clone());
        while let Some(values) = self.deleted(&mut rest).await? {
            values.iter().for_each(|value| visit(&value.key));
        }
        Ok(self.expired_count.load(Ordering::Relaxed))
    }

    /// Writes the keys, and reports the progress after each transaction. It can be repeated after a failure.
    pub async fn run(&self, mut report: impl FnMut(&Undeleted)) -> Result<(), Error<S::Error>> {
        let (mut rest, sizes) = (Some(self.range.clone()), self.cluster.sizes);
        let (mut done, mut batch, mut size): (Undeleted, Vec<Write>, (usize, usize)) =
            Default::default();
        while let Some(values) = self.deleted(&mut rest).await? {
            for value in values {
                let mut cursor = PageCursor::default();
                let items: Vec<Item> = self.next_part(&value, &mut cursor).await?;
                if !cursor.is_done {
                    done.count += u64::from(self.restore_large(&value, items, cursor).await?);
                    report(&done);
                    continue;
                }
                size = (
                    size.0 + items.len(),
                    size.1 + value.key.bytes.len() + items.iter().map(Item::size).sum::<usize>(),
                );
                batch.push(write_of(&value, items, None));
                if size.0 >= sizes.round_records || size.1 >= sizes.round_bytes {
                    self.restore(&mem::take(&mut batch), &mut done).await?;
                    report(&done);
                    size = (0, 0);
                }
            }
        }
        self.restore(&batch, &mut done).await?;
        report(&done);
        Ok(())
    }

    /// Lets the old versions go.
    pub async fn end(self) {
        if let Some(hold) = self.hold {
            hold.release().await;
        }
    }

    /// The deleted keys in the next page of the past.
    async fn deleted(
        &self,
        rest: &mut Option<KeyRange>,
    ) -> Result<Option<Vec<Value<'a, S>>>, S::Error> {
        let (Self { cluster, at, now, .. }, mut page) = (self, rest.clone());
        let Some(rows) = cluster.list(rest, *at, cluster.sizes.page_keys).await? else {
            return Ok(None);
        };
        if let (Some(page), Some(rest)) = (&mut page, &rest) {
            page.end = Some(rest.start.clone());
        }
        let mut absent: BTreeSet<Key> = rows.iter().map(|row| row.key.clone()).collect();
        while !absent.is_empty()
            && let Some(present) = cluster.list(&mut page, *now, cluster.sizes.page_keys).await?
        {
            present
                .iter()
                .filter(|row| !self.incomplete.contains(&row.found.version))
                .for_each(|row| _ = absent.remove(&row.key));
        }
        let mut values: Vec<Value<'a, S>> = Vec::new();
        for Row { key, found } in rows {
            let head: Head = Head::from_value(&found.value)?;
            if !absent.contains(&key) || self.omitted.contains(&key, found.version) {
                continue;
            }
            if head.expires.is_none_or(|end| end > now.millis()) {
                values.push(Value { cluster, at: *at, key, head });
            } else {
                self.expired_count.fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(Some(values))
    }

    /// As many items as one transaction should take.
    async fn next_part(
        &self,
        value: &Value<'_, S>,
        cursor: &mut PageCursor,
    ) -> Result<Vec<Item>, Error<S::Error>> {
        let (mut items, sizes) = (Vec::<Item>::new(), self.cluster.sizes);
        while !cursor.is_done
            && items.len() < sizes.round_records
            && items.iter().map(Item::size).sum::<usize>() < sizes.round_bytes
        {
            items.extend(value.next_page(cursor).await?);
        }
        Ok(items)
    }

    /// Bisects the batch if a unique index rejects it, so that only the conflicting keys stay deleted.
    async fn restore(&self, batch: &[Write], done: &mut Undeleted) -> Result<(), S::Error> {
        let mut parts: Vec<&[Write]> = vec![batch];
        while let Some(part @ [_, ..]) = parts.pop() {
            match patiently(&self.cluster.store, || self.commit(part)).await {
                Ok((count, _)) => done.count += count,
                Err(error) if error.kind() != Some(ErrorKind::Duplicate) => return Err(error),
                Err(_) if part.len() == 1 => {
                    done.duplicate_count += 1;
                    done.first_duplicate.get_or_insert_with(|| part[0].key.bytes.clone());
                }
                Err(_) => parts.extend(part.chunks(part.len().div_ceil(2))),
            }
        }
        Ok(())
    }

    /// Each part requires the version that the one before has left, so a concurrent write stops the rest.
    /// Returns false if the key exists.
    async fn restore_large(
        &self,
        value: &Value<'_, S>,
        mut items: Vec<Item>,
        mut cursor: PageCursor,
    ) -> Result<bool, Error<S::Error>> {
        let keyspace: KeyspaceId = self.cluster.system_keyspace().await?;
        let name: String = format!("{}{:x}", marker_prefix(), xxh3_64(&codec::encode(&value.key)));
        let mut version: Option<Timestamp> = None;
        loop {
            let key = Key { keyspace, bytes: name.clone().into() };
            let marker: TxnOp = if cursor.is_done {
                TxnOp::Delete { key }
            } else {
                TxnOp::Put { key, value: op::Value::string("") }
            };
            // No retry: after an unknown outcome, only a new run knows the marker's version.
            match self
                .commit(&[Write { marker: Some(marker), ..write_of(value, items, version) }])
                .await?
            {
                (0, _) if version.is_none() => return Ok(false),
                (0, _) => {
                    let key: String = quoted(&value.key.bytes);
                    let what = format!(
                        "key {key} was changed during its restore, and stays incomplete unless you delete it"
                    );
                    return Err(Error::Refused(what, None));
                }
                _ if cursor.is_done => return Ok(true),
                (_, committed) => version = committed,
            }
            items = self.next_part(value, &mut cursor).await?;
        }
    }

    /// Returns the number of keys that were as expected, and their new version.
    async fn commit(&self, writes: &[Write]) -> Result<(u64, Option<Timestamp>), S::Error> {
        let store: &S = &self.cluster.store;
        let write = |txn: Transaction<S>| async move {
            let keys = writes.iter().map(|write| write.key.clone()).collect();
            txn.step(TxnOp::Lock { keys, wall: Duration::ZERO }).await?;
            let mut count: u64 = 0;
            for Write { key, expected, ops, marker } in writes {
                let described = txn.run(key.clone(), vec![Op::Key(KeyOp::Describe)]).await?;
                let version = answer::description(&described).map(|key| key.version);
                let mut is_expected: bool =
                    version.filter(|it| !self.incomplete.contains(it)) == *expected;
                planted!(Mutant::UndeleteOverwrites, is_expected = true);
                if is_expected {
                    if !ops.is_empty() {
                        txn.run(key.clone(), ops.clone()).await?;
                    }
                    if let Some(op) = marker {
                        txn.step(op.clone()).await?;
                    }
                    count += 1;
                }
            }
            Ok(count)
        };
        transact(store, Attempts::new(store, store.time_limit()), write).await
    }
}

fn write_of<S>(value: &Value<'_, S>, items: Vec<Item>, expected: Option<Timestamp>) -> Write {
    let mut ops: Vec<Op> = Vec::from_iter(expected.is_none().then_some(Op::Key(KeyOp::Delete)));
    ops.extend(operations(items, value.head.expires));
    // Otherwise the key would get the default TTL of its keyspace.
    ops.extend(value.head.expires.is_none().then_some(Op::Key(KeyOp::Persist)));
    Write { key: value.key.clone(), expected, ops, marker: None }
}

fn marker_prefix() -> String {
    format!("{PROGRESS_PREFIX}undelete/")
}
