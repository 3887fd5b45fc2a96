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

use super::loader::Loader;
use super::{Archive, ChangeFile, ChangeReader, RestorePoint, Step, standby};
use crate::chain::Chain;
use crate::cluster::Cluster;
use crate::file::{Files, Flaw, Header, Space, time};
use crate::leased::is_local_state;
use crate::load::Fence;
use crate::restore::{Plan, Restore, id_of, lifted, preparation, refuse, seal_empty};
use crate::schedule::request_full_backup;
use crate::{Error, seal};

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

/// Cancels all restores and standbys of a cluster, and returns the keyspaces that they had closed to clients. Their
/// keys stay as they are, which may be incomplete.
///
/// # Errors
/// Those of the store. The call can be repeated.
pub async fn abandon<S: Handle>(cluster: &Cluster<S>) -> Result<Vec<String>, Error<S::Error>> {
    let store: &S = &cluster.store;
    let mut names: BTreeSet<String> = seal::sealed_keyspaces(store).await?.into_iter().collect();
    let system =
        catalog::keyspaces(store).await?.catalog.named(lease::KEYSPACE).ok().map(|it| it.id);
    let mut rest: Option<KeyRange> = system.map(|id| KeyRange::prefix(PROGRESS_PREFIX).within(id));
    while let Some(rows) =
        cluster.list(&mut rest, catalog::timestamp(store).await?, cluster.sizes.page_keys).await?
    {
        // The other keys have names that no keyspace can have.
        let is_progress =
            |key: &Key| !key.bytes[PROGRESS_PREFIX.len()..].iter().any(|byte| b" /".contains(byte));
        for key in rows.into_iter().map(|row| row.key).filter(is_progress) {
            let found = answer::found(store.call(Call::Get { key: key.clone() }).await?);
            let decode = |Value::String(value): Value| codec::decode::<Progress>(&value).ok();
            names.extend(
                found.and_then(|found| decode(found.value)).into_iter().flat_map(|it| it.owned),
            );
            store.call(Call::Write(WriteOp::Delete { key })).await?;
        }
    }
    seal::unseal(store, &names.iter().map(String::as_str).collect::<Vec<&str>>()).await?;
    Ok(names.into_iter().filter(|name| !SYSTEM_NAMES.contains(&name.as_str())).collect())
}

/// A restore that applies change files.
pub struct Replay<'a, S> {
    cluster: &'a Cluster<S>,
    selection: Selection<'a>,
    progress: Progress,
    /// The stored progress; none if there is none yet.
    fence: Option<Fence>,
    /// The keyspaces that this run has sealed.
    sealed: BTreeSet<String>,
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
            sealed: BTreeSet::new(),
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
        let is_reachable = |_: &Timestamp| self.progress.until <= target;
        let direct: Option<Vec<ChangeFile>> = match self.progress.at.filter(is_reachable) {
            Some(at) => self.intact_run(files, directory, [at, target])?,
            None => None,
        };
        let changes: Vec<ChangeFile> = if let Some(changes) = direct {
            self.take_over().await?;
            changes
        } else {
            // Also for an earlier point than before, or if the files from the position on were pruned or are corrupt.
            let mut point: RestorePoint = point.clone();
            // A reload that cannot finish would cost a standby the snapshot that it has.
            if self.progress.at.is_some() {
                let intact: RestorePoint =
                    Archive::open(files, directory)?.find_intact(files, target)?;
                point = RestorePoint { source_lag_ms: point.source_lag_ms, ..intact };
            }
            let base = Chain::open(files, &point.base)?.with_source_lag(point.source_lag_ms);
            let loaded = self.load_base(base, &on_record).await;
            loaded.inspect_err(|_| self.sealed.clear())?;
            point.changes
        };
        for file in &changes {
            self.apply(files, file, &on_record).await?;
        }
        Ok(())
    }

    /// The verified change files that lead from one restore point to another; none if there are no such files.
    fn intact_run(
        &self,
        files: &dyn Files,
        directory: &Path,
        [from, to]: [Timestamp; 2],
    ) -> Result<Option<Vec<ChangeFile>>, Flaw> {
        let mut listed: Vec<ChangeFile> =
            if from == to { Vec::new() } else { ChangeFile::list(files, directory, from)? };
        listed.retain(|file| file.to <= to);
        loop {
            let run: Vec<ChangeFile> = ChangeFile::reachable(&listed, from);
            if run.last().map_or(from, |last| last.to) != to {
                return Ok(None);
            }
            match run.iter().find(|file| file.verify(files, self.progress.source).is_err()) {
                Some(corrupt) => listed.retain(|file| file != corrupt),
                None => return Ok(Some(run)),
            }
        }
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
        let applied = self.load_changes(file.open(files, self.progress.source)?, on_record).await;
        // The seals may be those of a session that has expired.
        applied.inspect_err(|_| self.sealed.clear())
    }

    async fn load_changes(
        &mut self,
        mut reader: ChangeReader,
        on_record: &(impl Fn() + Sync),
    ) -> Result<(), Error<S::Error>> {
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
                time(reader.header.at)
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
        let (Some(mut fence), store) = (self.fence, &self.cluster.store) else { return Ok(()) };
        request_full_backup(store).await?;
        // In this order, because resuming would delete what clients have written since.
        fence.replace(store, None).await?;
        seal::unseal(store, &self.progress.owned.iter().map(String::as_str).collect::<Vec<&str>>())
            .await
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
        if self.selection.is_none() {
            standby::remember(&self.cluster.store, header).await?;
        }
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
        let new: Vec<&Space> =
            spaces.values().filter(|space| !outdated.contains(&space.name)).collect();
        if !new.is_empty() {
            seal_empty(cluster, &new).await?;
            self.sealed.extend(new.iter().map(|space| space.name.clone()));
            catalog = catalog::keyspaces(&cluster.store).await?.catalog;
        }
        self.save(|progress| {
            progress.until = progress.until.max(header.at);
            progress.owned.extend(spaces.values().map(|it| it.name.clone()));
            progress.loaded.retain(|id, name| spaces.get(id).is_some_and(|it| it.name == *name));
            progress.targets.retain(|name, _| progress.loaded.values().any(|it| it == name));
        })
        .await?;
        self.seal_owned().await?;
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
                let is_sealed: bool = seal::is_supported(&cluster.store).await?;
                catalog = self.change(preparation(&catalog, space, is_sealed)).await?;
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
        Ok(Loader::new(cluster, fence, ids).await?)
    }

    /// Takes over the seals of an earlier run.
    async fn seal_owned(&mut self) -> Result<(), Error<S::Error>> {
        let (store, owned): (&S, BTreeSet<String>) =
            (&self.cluster.store, self.progress.owned.clone());
        let names: Vec<&str> = owned.difference(&self.sealed).map(String::as_str).collect();
        if names.is_empty() {
            return Ok(());
        }
        seal::seal(store, &names).await?;
        // A promotion may have ended while this run was paused, and its cluster must not stay read-only.
        let stored: Self = Self::open(self.cluster, self.progress.source, self.selection).await?;
        if stored.fence.is_none() {
            seal::unseal(store, &names).await?;
            return Err(Error::Fenced);
        }
        self.sealed = owned;
        Ok(())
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
