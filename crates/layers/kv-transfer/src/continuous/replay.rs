//! Restoring a backup and then change files: up to a point in time, or continuously for a standby.
//!
//! The progress is a key in `kv.system`, which is also the [`Fence`] of every write. So a later run continues where
//! this one has stopped, and from then on this one writes nothing. The keys are a snapshot only between two files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_sql::keyspaces;
use kv_task::{Handle, answer, catalog};
use kv_types::id::{ClusterId, KeyspaceId, Timestamp};
use kv_types::keyspace::{Catalog, DEFAULT_NAME, KeyspaceChange, SYSTEM_NAMES};
use kv_types::op::{Expect, Key, KeyRange, Value, WriteOp, WriteResult};
use kv_types::values::{ErrorKind, ValueError};
use kv_types::{codec, lease};
use serde::{Deserialize, Serialize};

use super::{ChangeFile, ChangeReader, RestorePoint, Step};
use crate::chain::Chain;
use crate::cluster::Cluster;
use crate::file::{Files, Header, Space, time};
use crate::leased::is_local_state;
use crate::load::{Fence, Load};
use crate::restore::{Plan, Restore, check_target, id_of, lifted, preparation, refuse};
use crate::store::Round;
use crate::{Error, moment};

/// The prefix of the progress keys. The name of the target keyspace follows if only one is restored.
pub(crate) const PROGRESS_PREFIX: &str = "restoring/";

/// The one keyspace to restore, and its new name; none for all keyspaces.
pub type Selection<'a> = Option<(&'a str, &'a str)>;

#[derive(Clone, Serialize, Deserialize)]
struct Progress {
    /// Differs between runs.
    run: u64,
    source: ClusterId,
    /// The last snapshot that was complete; none while the base is being loaded.
    at: Option<Timestamp>,
    /// The newest snapshot from which anything may have been written.
    until: Timestamp,
    /// The keyspaces that this restore has found empty, and so may clear or drop.
    owned: BTreeSet<String>,
    /// Those that are complete up to `at`, by their ids in the source.
    loaded: BTreeMap<KeyspaceId, String>,
    /// Their ids in the target, which tell them from keyspaces that an operator has recreated under the same names.
    targets: BTreeMap<String, KeyspaceId>,
    /// The moment of the full backup, beyond which eventual keyspaces never get.
    base: Timestamp,
    /// The point that the operator has asked for; none for the newest.
    goal: Option<Timestamp>,
}

impl Progress {
    /// The keyspaces that somebody else has dropped since.
    fn replaced<S: Handle>(&self, catalog: &Catalog) -> Vec<String> {
        let replaced =
            self.targets.iter().filter(|(name, id)| id_of::<S>(catalog, name).ok() != Some(**id));
        replaced.map(|(name, _)| name.clone()).collect()
    }
}

/// How far the cluster has come if it is a standby, or in the middle of a restore of all keyspaces.
pub async fn standby_position<S: Handle>(store: &S) -> Option<Timestamp> {
    let system: KeyspaceId =
        catalog::keyspaces(store).await.ok()?.catalog.named(lease::KEYSPACE).ok()?.id;
    let Value::String(value) =
        answer::found(store.call(Call::Get { key: progress_key(system, None) }).await.ok()?)?.value;
    codec::decode::<Progress>(&value).ok()?.at
}

/// A restore that applies change files.
pub struct Replay<'a, S> {
    cluster: &'a Cluster<S>,
    selection: Selection<'a>,
    progress: Progress,
    /// The stored progress; none if there is none yet.
    fence: Option<Fence>,
}

fn progress_key(keyspace: KeyspaceId, selection: Selection<'_>) -> Key {
    Key { keyspace, bytes: format!("{PROGRESS_PREFIX}{}", selection.unwrap_or_default().1).into() }
}

impl<'a, S: Handle> Replay<'a, S> {
    /// Looks for the progress of an earlier run. *Nothing is changed.*
    pub async fn open(
        cluster: &'a Cluster<S>,
        source: ClusterId,
        selection: Selection<'a>,
    ) -> Result<Self, Error<S::Error>> {
        let (run, (at, until, owned, loaded, targets, base)) =
            (cluster.store.draw(), Default::default());
        let mut replay = Self {
            cluster,
            selection,
            progress: Progress { run, source, at, until, owned, loaded, targets, base, goal: None },
            fence: None,
        };
        let catalog: Catalog = catalog::keyspaces(&cluster.store).await?.catalog;
        let Ok(system) = catalog.named(lease::KEYSPACE) else { return Ok(replay) };
        let key: Key = progress_key(system.id, selection);
        let Some(found) = answer::found(cluster.store.call(Call::Get { key: key.clone() }).await?)
        else {
            return Ok(replay);
        };
        let Value::String(value) = found.value;
        let unreadable: ValueError =
            ErrorKind::Invalid.because("the progress of an earlier restore cannot be read");
        let mut stored: Progress = codec::decode(&value).map_err(|_| S::Error::from(unreadable))?;
        for name in stored.replaced::<S>(&catalog) {
            stored.owned.remove(&name);
            stored.targets.remove(&name);
            stored.at = None;
        }
        if !stored.owned.is_empty() {
            if stored.source != source {
                return refuse(
                    "the target has an unfinished restore of another cluster".into(),
                    "Finish that one, or restore into a new cluster or keyspace.",
                );
            }
            replay.progress = Progress { run, ..stored };
        }
        Ok(Self { fence: Some(Fence { key, value }), ..replay })
    }

    /// Returns whether an earlier run has begun to write.
    pub fn has_begun(&self) -> bool {
        !self.progress.owned.is_empty()
    }

    /// The last restore point that was reached.
    pub fn position(&self) -> Option<Timestamp> {
        self.progress.at
    }

    /// The eventual keyspaces that are older than the position, and the moment that they show.
    pub fn outdated(&self) -> (Vec<&str>, Timestamp) {
        let Progress { loaded, base, at, .. } = &self.progress;
        let outdated = loaded.iter().filter(|(id, _)| id.is_eventual() && Some(*base) < *at);
        (outdated.map(|(_, name)| name.as_str()).collect(), *base)
    }

    /// Records the point that the operator has asked for, and returns that of the previous run.
    pub fn replace_goal(&mut self, goal: Option<Timestamp>) -> Option<Timestamp> {
        std::mem::replace(&mut self.progress.goal, goal)
    }

    /// Distrusts the keys of earlier runs, so that everything is loaded again.
    pub fn start_over(&mut self) {
        self.progress.at = None;
    }

    /// Stops all earlier runs.
    pub async fn take_over(&mut self) -> Result<(), Error<S::Error>> {
        self.save(|_| {}).await
    }

    /// Fails if another run has taken over. Otherwise it adopts the stored progress, because an update of this run may
    /// have had an unknown outcome.
    pub async fn check_fence(&mut self) -> Result<(), Error<S::Error>> {
        let stored: Self = Self::open(self.cluster, self.progress.source, self.selection).await?;
        let progress: Option<Progress> =
            stored.fence.as_ref().and_then(|fence| codec::decode(&fence.value).ok());
        self.progress = progress.filter(|it| it.run == self.progress.run).ok_or(Error::Fenced)?;
        self.fence = stored.fence;
        Ok(())
    }

    /// Counts the restored keys by listing them.
    pub async fn key_count(&self) -> Result<u64, Error<S::Error>> {
        let (store, mut count): (&S, u64) = (&self.cluster.store, 0);
        let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
        for name in &self.progress.owned {
            let mut rest: Option<KeyRange> =
                Some(KeyRange::from(..).within(id_of::<S>(&catalog, name)?));
            while let Some(rows) = self
                .cluster
                .list(&mut rest, catalog::timestamp(store).await?, self.cluster.sizes.page_keys)
                .await?
            {
                count += rows
                    .iter()
                    .filter(|row| name != lease::KEYSPACE || !is_local_state(&row.key.bytes))
                    .count() as u64;
            }
        }
        Ok(count)
    }

    /// Brings the keys to a restore point of `directory`. `on_record` is called for each record that is read.
    pub async fn advance(
        &mut self,
        files: &dyn Files,
        directory: &Path,
        point: &RestorePoint,
        on_record: impl Fn() + Sync,
    ) -> Result<(), Error<S::Error>> {
        let target: Timestamp = point.header.at;
        let mut changes: Vec<ChangeFile> = Vec::new();
        if let Some(at) = self.progress.at {
            changes = ChangeFile::list(files, directory, at)?;
            changes.retain(|file| file.to <= target);
            changes = ChangeFile::reachable(&changes, at);
        }
        let end: Option<Timestamp> = changes.last().map(|last| last.to).or(self.progress.at);
        if end == Some(target) && self.progress.until <= target {
            // Half of a corrupt file would cost a standby the snapshot that it has.
            changes
                .iter()
                .try_for_each(|file| file.verify(files, self.progress.source).map(drop))?;
            self.take_over().await?;
        } else {
            // Also for an earlier point than before, or if the files from the position on were pruned.
            if self.progress.at.is_some() {
                Chain::open(files, &point.base)?.verify()?;
                point
                    .changes
                    .iter()
                    .try_for_each(|file| file.verify(files, self.progress.source).map(drop))?;
            }
            let base = Chain::open(files, &point.base)?.with_source_lag(point.source_lag_ms);
            self.load_base(base, &on_record).await?;
            changes.clone_from(&point.changes);
        }
        for file in &changes {
            self.apply(files, file, &on_record).await?;
        }
        Ok(())
    }

    async fn load_base(
        &mut self,
        mut chain: Chain,
        on_record: &(impl Fn() + Sync),
    ) -> Result<(), Error<S::Error>> {
        let used: BTreeSet<String> = self.progress.owned.clone();
        (self.progress.at, self.progress.until, self.progress.loaded) = Default::default();
        self.progress.base = chain.header.at;
        let mut loader: Loader<'_, S> = self.prepare(&chain.header).await?;
        for (id, name) in self.names(&chain.header) {
            if used.contains(&name) && !id.is_eventual() {
                loader.push(Step::Clear(id)).await?;
            }
        }
        // An internal keyspace that is newer than the base cannot be dropped.
        for name in SYSTEM_NAMES {
            if used.contains(name)
                && chain.header.keyspaces.iter().all(|space| space.name != name)
                && let Ok(keyspace) = catalog::keyspaces(&self.cluster.store)
                    .await?
                    .catalog
                    .named(name)
                    .map(|it| it.id)
            {
                loader.clear(keyspace).await?;
            }
        }
        let mut last: Option<Key> = None;
        while let Some((key, record)) = chain.next_record()? {
            let is_first: bool = last.replace(key.clone()).as_ref() != Some(key);
            loader.push(Step::Record { keyspace: key.keyspace, record, is_first }).await?;
            on_record();
        }
        loader.flush().await?;
        self.reach(&chain.header).await
    }

    /// Applies the file that follows the [position](Self::position).
    pub async fn apply(
        &mut self,
        files: &dyn Files,
        file: &ChangeFile,
        on_record: &(impl Fn() + Sync),
    ) -> Result<(), Error<S::Error>> {
        let mut reader: ChangeReader = file.open(files, self.progress.source)?;
        let mut loader: Loader<'_, S> = self.prepare(&reader.header).await?;
        let mut missing: BTreeMap<KeyspaceId, String> = self.names(&reader.header);
        missing.retain(|id, _| !id.is_eventual() && !self.progress.loaded.contains_key(id));
        while let Some(step) = reader.next()? {
            if let Step::Clear(keyspace) = &step {
                missing.remove(keyspace);
            }
            loader.push(step).await?;
            on_record();
        }
        if let Some((_, name)) = missing.pop_first() {
            let what = format!(
                "keyspace '{name}' was dropped and undropped just before {}, and the files lack its keys",
                time(file.to)
            );
            return refuse(
                what,
                "Move the newest full backup out of the directory, and restore into a new cluster.",
            );
        }
        loader.flush().await?;
        self.reach(&reader.header).await
    }

    /// Restores the settings, tables and feeds of the point that was reached. Indexes and users are left to the caller.
    pub async fn configure(
        &mut self,
        restore: &Restore<'_, S>,
        header: &Header,
    ) -> Result<(), Error<S::Error>> {
        if (self.progress.at, self.progress.until) != (Some(header.at), header.at) {
            return refuse(
                "the restore has stopped in the middle of a change file".into(),
                "Run it again with --resume.",
            );
        }
        restore.configure(&catalog::keyspaces(&self.cluster.store).await?.catalog, header).await
    }

    /// Ends the restore. No later run will change the keys.
    pub async fn complete(self) -> Result<(), Error<S::Error>> {
        let Some(mut fence) = self.fence else { return Ok(()) };
        fence.replace(&self.cluster.store, None).await
    }

    /// The selected keyspaces of a moment, at which the one that is wanted may not exist.
    fn spaces(&self, header: &Header) -> BTreeMap<KeyspaceId, Space> {
        let (only, into) = self.selection.unzip();
        Plan::of::<S::Error>(header, only, into).unwrap_or_default().spaces
    }

    fn names(&self, header: &Header) -> BTreeMap<KeyspaceId, String> {
        self.spaces(header).into_iter().map(|(id, space)| (id, space.name)).collect()
    }

    async fn reach(&mut self, header: &Header) -> Result<(), Error<S::Error>> {
        let names: BTreeMap<KeyspaceId, String> = self.names(header);
        self.save(|it| {
            (it.at, it.owned, it.loaded) =
                (Some(header.at), names.values().cloned().collect(), names)
        })
        .await
    }

    /// Records that a file is about to be applied, and gives the cluster the keyspaces of its moment.
    async fn prepare(&mut self, header: &Header) -> Result<Loader<'a, S>, Error<S::Error>> {
        let (cluster, spaces) = (self.cluster, self.spaces(header));
        let mut catalog: Catalog = catalog::keyspaces(&cluster.store).await?.catalog;
        if let Some(name) = self.progress.replaced::<S>(&catalog).pop() {
            return refuse(
                format!("keyspace '{name}' was dropped during the restore"),
                "Run the command again.",
            );
        }
        let mut outdated: BTreeSet<String> = self.progress.owned.clone();
        for space in spaces.values() {
            if !outdated.contains(&space.name) {
                check_target(cluster, &catalog, space, false).await?;
            }
        }
        self.save(|progress| {
            progress.until = progress.until.max(header.at);
            progress.owned.extend(spaces.values().map(|it| it.name.clone()));
            progress.loaded.retain(|id, name| spaces.get(id).is_some_and(|it| it.name == *name));
            progress.targets.retain(|name, _| progress.loaded.values().any(|it| it == name));
        })
        .await?;
        outdated.retain(|name| {
            !SYSTEM_NAMES.contains(&name.as_str())
                && catalog.named(name).is_ok()
                && self.progress.loaded.values().all(|it| it != name)
        });
        for name in outdated {
            catalog = self.change(KeyspaceChange::Purge(name)).await?;
        }
        let mut ids: BTreeMap<KeyspaceId, KeyspaceId> = BTreeMap::new();
        for space in spaces.values() {
            let is_new: bool = !self.progress.loaded.contains_key(&space.id);
            // An interrupted run may have restored a default TTL already.
            let has_limits: bool =
                catalog.named(&space.name).is_ok_and(|it| !lifted(&it.settings()).is_empty());
            if (is_new || has_limits)
                && ![DEFAULT_NAME, lease::KEYSPACE].contains(&space.name.as_str())
            {
                catalog = self.change(preparation(&catalog, space)).await?;
            } else if is_new {
                catalog = catalog::keyspaces(&cluster.store).await?.catalog;
            }
            ids.insert(space.id, id_of::<S>(&catalog, &space.name)?);
        }
        let targets: BTreeMap<String, KeyspaceId> =
            spaces.values().map(|it| (it.name.clone(), ids[&it.id])).collect();
        if targets != self.progress.targets {
            self.save(|progress| progress.targets = targets).await?;
        }
        let fence: Fence = self.fence.clone().expect("the progress was just saved");
        Ok(Loader {
            cluster,
            fence,
            ids,
            load: Load::default(),
            keys: BTreeSet::new(),
            round: None,
        })
    }

    async fn change(&self, change: KeyspaceChange) -> Result<Catalog, Error<S::Error>> {
        let store: &S = &self.cluster.store;
        // With all keyspaces, the files also say which table definitions go.
        let is_followed: bool = match self.selection {
            Some(_) => keyspaces::change(store, change).await?,
            None => catalog::change(store, change).await?,
        };
        if is_followed {
            Ok(catalog::keyspaces(store).await?.catalog)
        } else {
            Err(Error::NotFollowed)
        }
    }

    async fn save(&mut self, update: impl FnOnce(&mut Progress)) -> Result<(), Error<S::Error>> {
        let (store, mut progress): (&S, Progress) = (&self.cluster.store, self.progress.clone());
        update(&mut progress);
        let value: Bytes = codec::encode(&progress).into();
        if let Some(fence) = &mut self.fence {
            fence.replace(store, Some(value)).await?;
        } else {
            let system: KeyspaceId = self.cluster.system_keyspace().await?;
            let key: Key = progress_key(system, self.selection);
            let put = WriteOp::Cas {
                key: key.clone(),
                expect: Expect::Absent,
                value: Value::String(value.clone()),
            };
            let Answer::Written(WriteResult::Cas { applied: true, .. }) =
                store.call(Call::Write(put)).await?
            else {
                return Err(Error::Fenced);
            };
            self.fence = Some(Fence { key, value });
        }
        self.progress = progress;
        Ok(())
    }
}

/// The writes of one file.
struct Loader<'a, S> {
    cluster: &'a Cluster<S>,
    fence: Fence,
    /// The ids in the cluster, by those in the file.
    ids: BTreeMap<KeyspaceId, KeyspaceId>,
    load: Load,
    /// The keys in `load`, which can have each only once.
    keys: BTreeSet<Key>,
    /// The records of an eventual keyspace, which has no transactions.
    round: Option<(KeyspaceId, Round)>,
}

impl<S: Handle> Loader<'_, S> {
    async fn push(&mut self, step: Step) -> Result<(), Error<S::Error>> {
        let (Step::Clear(source)
        | Step::Delete(Key { keyspace: source, .. })
        | Step::Record { keyspace: source, .. }) = &step;
        let Some(keyspace) = self.ids.get(source).copied() else { return Ok(()) };
        match step {
            Step::Clear(_) => self.clear(keyspace).await?,
            Step::Delete(key) => self.begin(Key { keyspace, ..key }, None).await?,
            Step::Record { record, .. } if keyspace.is_eventual() => {
                if self
                    .round
                    .as_ref()
                    .is_some_and(|(id, round)| *id != keyspace || round.is_full(self.cluster.sizes))
                {
                    self.flush().await?;
                }
                self.round.get_or_insert_with(|| (keyspace, Round::default())).1.push(record);
            }
            Step::Record { record, is_first, .. } => {
                let key = Key { keyspace, bytes: record.key };
                if is_first {
                    self.begin(key.clone(), record.expires.map(moment::millis)).await?;
                }
                if self.load.push(record.item) {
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

    async fn clear(&mut self, keyspace: KeyspaceId) -> Result<(), Error<S::Error>> {
        self.flush().await?;
        let mut rest: Option<KeyRange> = Some(KeyRange::from(..).within(keyspace));
        while rest.is_some() {
            let at: Timestamp = catalog::timestamp(&self.cluster.store).await?;
            let rows = self.cluster.list(&mut rest, at, self.cluster.sizes.page_keys).await?;
            for row in rows.unwrap_or_default() {
                if keyspace != self.fence.key.keyspace || !is_local_state(&row.key.bytes) {
                    self.begin(row.key, None).await?;
                }
            }
        }
        self.flush().await
    }

    async fn flush(&mut self) -> Result<(), Error<S::Error>> {
        if let Some((keyspace, mut round)) = self.round.take() {
            round.store(self.cluster, keyspace).await?;
        }
        if !std::mem::take(&mut self.keys).is_empty() {
            self.load.store(&self.cluster.store, Some(&self.fence)).await?;
        }
        Ok(())
    }
}
