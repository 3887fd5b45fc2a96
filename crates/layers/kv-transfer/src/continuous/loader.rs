//! The steps of a file, as writes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_router::Call;
use kv_sql::keyspaces::defined_by;
use kv_task::{Handle, answer, catalog};
use kv_types::etcd::Entry;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::DEFAULT_NAME;
use kv_types::lease;
use kv_types::op::{Key, KeyRange, Value};

use super::Step;
use super::journal::Journal;
use super::patches::Patches;
use crate::clocks::time_ahead_of_cluster;
use crate::cluster::Cluster;
use crate::leased::is_local_state;
use crate::load::{Fence, Load};
use crate::record::{Item, Record};
use crate::store::{ImportOptions, Round};
use crate::{Error, moment};

/// The writes of one file.
pub(super) struct Loader<'a, S> {
    cluster: &'a Cluster<S>,
    /// None if the restore keeps no record. Only the records of a backup can be loaded then.
    fence: Option<Fence>,
    /// The ids in the cluster, by those in the file.
    ids: BTreeMap<KeyspaceId, KeyspaceId>,
    load: Load,
    /// The keys in `load`, which can have each only once.
    keys: BTreeSet<Key>,
    patches: Patches,
    /// The records of an eventual keyspace, which has no transactions.
    round: Option<(KeyspaceId, Round)>,
    /// Set if the keyspaces may have keys of clients: the time by which keys have expired. Those do not replace live
    /// ones.
    pub(super) overwrites_at_ms: Option<u64>,
    /// The etcd keyspace of the file.
    pub(super) etcd: Option<KeyspaceId>,
    /// The keyspaces of the restore that the file lacks.
    pub(super) awaited: BTreeSet<String>,
    /// The time by which records have expired, if the cluster would not notice that itself.
    now_ms: Option<u64>,
}

impl<'a, S: Handle> Loader<'a, S> {
    pub(super) async fn new(
        cluster: &'a Cluster<S>,
        fence: Option<Fence>,
        file: Timestamp,
        ids: BTreeMap<KeyspaceId, KeyspaceId>,
    ) -> Result<Self, S::Error> {
        let now_ms: Option<u64> = time_ahead_of_cluster(&cluster.store).await?;
        Ok(Self {
            cluster,
            fence,
            ids,
            load: Load::default(),
            keys: BTreeSet::new(),
            patches: Patches::new(file),
            round: None,
            overwrites_at_ms: None,
            etcd: None,
            awaited: BTreeSet::new(),
            now_ms,
        })
    }

    pub(super) async fn push(&mut self, step: Step) -> Result<(), Error<S::Error>> {
        let (Step::Clear(source)
        | Step::Delete(Key { keyspace: source, .. })
        | Step::Patch(Key { keyspace: source, .. }, _)
        | Step::Record { keyspace: source, .. }) = &step;
        let Some(keyspace) = self.ids.get(source).copied() else { return Ok(()) };
        match step {
            Step::Clear(_) => self.clear(keyspace).await?,
            Step::Delete(key) => self.begin(Key { keyspace, ..key }, None).await?,
            Step::Patch(key, patch) => {
                self.patches.push(Key { keyspace, ..key }, patch);
                if self.patches.bytes >= self.cluster.sizes.round_bytes {
                    self.flush().await?;
                }
            }
            Step::Record { record, .. }
                if self.overwrites_at_ms.is_some_and(|now| record.has_key_expired(now)) => {}
            // Only backups of 0.4.0 have leased etcd keys. Elsewhere their lease is unknown, so they are deleted again;
            // here it may still live, and the shard would keep them without it.
            Step::Record { record, keyspace: source, .. }
                if self.overwrites_at_ms.is_some()
                    && Some(source) == self.etcd
                    && has_etcd_lease(&record) => {}
            Step::Record { record, is_first, .. } if keyspace.is_eventual() => {
                if self
                    .round
                    .as_ref()
                    .is_some_and(|(id, round)| *id != keyspace || round.is_full(self.cluster.sizes))
                {
                    self.flush().await?;
                }
                let options =
                    ImportOptions { now_ms: self.now_ms.unwrap_or(0), ..ImportOptions::default() };
                let (_, round) = self.round.get_or_insert_with(|| (keyspace, Round::new(options)));
                if is_first && self.overwrites_at_ms.is_some() {
                    round.delete_first(record.key.clone());
                }
                round.push(record);
            }
            Step::Record { record, is_first, .. } => {
                let has_expired: bool = self.now_ms.is_some_and(|now| record.has_expired(now));
                let key = Key { keyspace, bytes: record.key };
                if is_first {
                    self.begin(key.clone(), record.expires.map(moment::millis)).await?;
                }
                if !has_expired && self.load.push(record.item) {
                    self.flush().await?;
                    self.keys.insert(key);
                }
            }
        }
        Ok(())
    }

    async fn begin(&mut self, key: Key, expires: Option<u64>) -> Result<(), Error<S::Error>> {
        if self.load.is_full() || self.keys.contains(&key) {
            self.flush().await?;
        }
        self.keys.insert(key.clone());
        self.load.begin(key, expires);
        Ok(())
    }

    pub(super) async fn clear(&mut self, keyspace: KeyspaceId) -> Result<(), Error<S::Error>> {
        self.flush().await?;
        let catalog = catalog::keyspaces(&self.cluster.store).await?.catalog;
        let is_system = catalog.named(lease::KEYSPACE).is_ok_and(|system| system.id == keyspace);
        let restored: Vec<KeyspaceId> = self.ids.values().copied().collect();
        let awaited: BTreeSet<String> = self.awaited.clone();
        let operator_tables: BTreeSet<Bytes> =
            if is_system { self.operator_tables(keyspace).await? } else { BTreeSet::new() };
        // The target may have other keyspaces, with tables of their own.
        let is_foreign = |name: &str| {
            !awaited.contains(name)
                && catalog.named(name).is_ok_and(|home| !restored.contains(&home.id))
        };
        let exists = |name: &str| name == DEFAULT_NAME || catalog.named(name).is_ok();
        let stays = |key: &Bytes| match defined_by(key) {
            Some((home, _)) => is_foreign(home) || (operator_tables.contains(key) && exists(home)),
            None => is_local_state(key),
        };
        let mut rest: Option<KeyRange> = Some(KeyRange::from(..).within(keyspace));
        while rest.is_some() {
            let at: Timestamp = catalog::timestamp(&self.cluster.store).await?;
            let rows = self.cluster.list(&mut rest, at, self.cluster.sizes.page_keys).await?;
            for row in rows.unwrap_or_default() {
                if !is_system || !stays(&row.key.bytes) {
                    self.begin(row.key, None).await?;
                }
            }
        }
        self.flush().await
    }

    /// The keys of the tables that are still as the operator has defined them before the restore.
    async fn operator_tables(&self, system: KeyspaceId) -> Result<BTreeSet<Bytes>, S::Error> {
        let (store, mut unchanged): (&S, BTreeSet<Bytes>) = (&self.cluster.store, BTreeSet::new());
        let Some(fence) = &self.fence else { return Ok(unchanged) };
        for (bytes, definition) in Journal::read(store, fence).await?.operator_tables {
            let get = Call::Get { key: Key { keyspace: system, bytes: bytes.clone() } };
            let found = answer::found(store.call(get).await?);
            if found.is_some_and(|found| found.value == Value::String(definition)) {
                unchanged.insert(bytes);
            }
        }
        Ok(unchanged)
    }

    pub(super) async fn flush(&mut self) -> Result<(), Error<S::Error>> {
        if let Some((keyspace, mut round)) = self.round.take() {
            round.store(self.cluster, keyspace).await?;
        }
        // Patches come first, because a whole value may follow those of its key.
        if let Some(fence) = &self.fence {
            self.patches.store(self.cluster, fence).await?;
        }
        if !std::mem::take(&mut self.keys).is_empty() {
            self.load.store(&self.cluster.store, self.fence.as_ref()).await?;
        }
        Ok(())
    }
}

fn has_etcd_lease(record: &Record) -> bool {
    let Item::String(stored) = &record.item else { return false };
    record.key.starts_with(b"{e}")
        && Entry::stored(Bytes::new(), 0, Some(stored.clone())).metadata.lease != 0
}
