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
use kv_types::level::FormatLevel;
use kv_types::op::{Expect, Key, KeyRange, Value, WriteOp, WriteResult};
use kv_types::{codec, lease, revision};

use super::journal::{Journal, Undo};
use super::loader::Loader;
use super::progress::{Progress, progress_key};
use super::{
    Archive, ChangeFile, RestorePoint, Step, patches, second_writer_since, shortly_before, standby,
};
use crate::chain::Chain;
use crate::cluster::Cluster;
use crate::file::{Files, Flaw, Header, Space, time};
use crate::leased::is_local_state;
use crate::load::{Fence, Load};
use crate::restore::{
    Plan, Restore, Tables, id_of, lifted, preparation, refuse, replacement, seal_empty,
};
use crate::schedule::request_full_backup;
use crate::store::ImportOptions;
use crate::{Error, seal};

/// The one keyspace to restore, and its new name; none for all keyspaces.
pub type Selection<'a> = Option<(&'a str, &'a str)>;

/// The safeguards that the cluster's format version and the user's permissions allow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    None,
    Seals,
    SealsAndProgress,
}

/// The writes of a restore: a backup, and any number of change files.
pub struct Replay<'a, S> {
    cluster: &'a Cluster<S>,
    selection: Selection<'a>,
    pub(crate) progress: Progress,
    protection: Protection,
    /// Set if a backup is restored by itself, so that its keyspaces are all there will be.
    pub(crate) fixed_spaces: Option<BTreeMap<KeyspaceId, Space>>,
    /// True if the caller has made sure that the backup may be written over the existing keys.
    pub(crate) keeps_keys: bool,
    /// True if those keys may be the clients' rather than an earlier run's.
    pub(crate) overwrites: bool,
    /// True if it keeps what a promotion without the backups needs.
    pub(crate) is_standby: bool,
    /// True if clients may have changed the keys of earlier runs, so that only a reload makes them the source's.
    pub(crate) may_have_stray_writes: bool,
    /// The stored progress; none if there is none yet.
    fence: Option<Fence>,
    /// True once this run has stored the progress.
    pub(crate) has_taken_over: bool,
    /// The keyspaces that this run has sealed.
    sealed: BTreeSet<String>,
    /// The point that the current route leads to.
    destination: Timestamp,
    /// The keyspaces that are kept although the position lacks them, because a purge would lose something.
    awaited: BTreeSet<String>,
    /// The keyspaces whose grants a reload has deleted, until the operator is told.
    pub(crate) lost_grants: Vec<String>,
    /// The keyspaces that the source had at [`Progress::base`], if a reload from an older backup has looked them up.
    keyspaces_at_base: Option<BTreeSet<KeyspaceId>>,
}

impl<'a, S: Handle> Replay<'a, S> {
    /// A restore that knows of no earlier run.
    pub(crate) fn new(
        cluster: &'a Cluster<S>,
        source: ClusterId,
        selection: Selection<'a>,
        protection: Protection,
    ) -> Self {
        let run = cluster.store.draw();
        let (at, until, owned, loaded, targets, base, goal) = Default::default();
        Self {
            cluster,
            selection,
            progress: Progress { run, source, at, until, owned, loaded, targets, base, goal },
            protection,
            fixed_spaces: None,
            keeps_keys: false,
            overwrites: false,
            is_standby: false,
            may_have_stray_writes: false,
            fence: None,
            has_taken_over: false,
            sealed: BTreeSet::new(),
            destination: Timestamp(0),
            awaited: BTreeSet::new(),
            lost_grants: Vec::new(),
            keyspaces_at_base: None,
        }
    }

    /// Looks for the progress of an earlier run. *Nothing is changed.*
    pub async fn open(
        cluster: &'a Cluster<S>,
        source: ClusterId,
        selection: Selection<'a>,
    ) -> Result<Self, Error<S::Error>> {
        let mut replay = Self::new(cluster, source, selection, Protection::SealsAndProgress);
        replay.read_progress().await?;
        Ok(replay)
    }

    pub(crate) async fn read_progress(&mut self) -> Result<(), Error<S::Error>> {
        let (stored, fence) = Progress::read(&self.cluster.store, self.selection).await?.unzip();
        if self.fence.is_some() && fence.is_none() {
            return Err(Error::Fenced);
        }
        self.fence = fence;
        let Some(stored) = stored.filter(|stored| !stored.owned.is_empty()) else { return Ok(()) };
        if stored.source != self.progress.source {
            return refuse(
                "the target has an unfinished restore of another cluster".into(),
                "Finish that one, cancel it with --abandon, or restore into a new cluster or keyspace.",
            );
        }
        self.progress = Progress { run: self.progress.run, ..stored };
        self.may_have_stray_writes = self.selection.is_none()
            && self.progress.at.is_some()
            && !standby::was_loaded_sealed(&self.cluster.store, &self.progress).await?;
        Ok(())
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
        self.progress.base = Timestamp(0);
    }

    /// Stops all earlier runs.
    pub async fn take_over(&mut self) -> Result<(), Error<S::Error>> {
        self.save(|_| {}).await?;
        self.track_origins().await?;
        self.seal_owned().await
    }

    /// Fails if another run has taken over. Otherwise it adopts the stored progress, because an update of this run may
    /// have had an unknown outcome.
    pub async fn check_fence(&mut self) -> Result<(), Error<S::Error>> {
        let stored = Progress::read(&self.cluster.store, self.selection).await?;
        let (progress, fence) =
            stored.filter(|(stored, _)| stored.run == self.progress.run).ok_or(Error::Fenced)?;
        self.progress = progress;
        self.fence = Some(fence);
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
        self.destination = target;
        // After an interrupted reload, the eventual keyspaces may be ahead of the position.
        let is_reachable = |at: &Timestamp| {
            self.progress.until <= target
                && (self.progress.base <= target || *at == target)
                && !self.may_have_stray_writes
        };
        let direct: Option<Vec<ChangeFile>> = match self.progress.at.filter(is_reachable) {
            Some(at) => self.intact_run(files, directory, [at, target])?,
            None => None,
        };
        let changes: Vec<ChangeFile> = if let Some(changes) = direct {
            self.find_keyspaces_at_base(files, self.progress.at.unwrap_or_default(), &changes)?;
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
            self.find_keyspaces_at_base(files, base.header.at, &point.changes)?;
            let loaded = self.load_base(base, &on_record).await;
            loaded.inspect_err(|_| self.sealed.clear())?;
            point.changes
        };
        for file in &changes {
            self.apply(files, file, &on_record).await?;
        }
        Ok(())
    }

    /// Looks up which keyspaces exist when a route passes the backup that the eventual keyspaces came from.
    fn find_keyspaces_at_base(
        &mut self,
        files: &dyn Files,
        start: Timestamp,
        changes: &[ChangeFile],
    ) -> Result<(), Flaw> {
        if start >= self.progress.base {
            return Ok(());
        }
        let mut ids: BTreeSet<KeyspaceId> = BTreeSet::new();
        if let Some(file) = changes.iter().find(|file| file.to >= self.progress.base) {
            let header: Header = file.open(files, self.progress.source)?.header;
            ids.extend(header.keyspaces.iter().map(|space| space.id));
        }
        self.keyspaces_at_base = Some(ids);
        Ok(())
    }

    /// The verified change files that lead from one restore point to another; none if there are no such files.
    fn intact_run(
        &self,
        files: &dyn Files,
        directory: &Path,
        [from, to]: [Timestamp; 2],
    ) -> Result<Option<Vec<ChangeFile>>, Flaw> {
        if from == to {
            return Ok(Some(Vec::new()));
        }
        // A standby may have applied files of a second writer before there were enough of them to show it.

        let mut listed: Vec<ChangeFile> = ChangeFile::list(files, directory, shortly_before(from))?;
        listed.retain(|file| file.to <= to);
        if second_writer_since(&listed).is_some() {
            return Ok(None);
        }
        listed.retain(|file| from < file.to && self.may_apply(file));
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

    /// Patches need an exact snapshot, so they cannot follow a part of another file that reached further.
    pub(crate) fn may_apply(&self, file: &ChangeFile) -> bool {
        !file.has_patches || self.progress.until <= file.from || self.progress.until == file.to
    }

    pub(crate) async fn load_base(
        &mut self,
        mut chain: Chain,
        on_record: &impl Fn(),
    ) -> Result<(), Error<S::Error>> {
        let used = if self.keeps_keys { BTreeSet::new() } else { self.progress.owned.clone() };
        self.track_origins().await?;
        (self.progress.at, self.progress.until) = Default::default();
        self.progress.loaded = self.newer_eventual(&chain.header);
        if self.progress.loaded.is_empty() {
            self.progress.base = chain.header.at;
        }
        let mut loader: Loader<'_, S> = self.prepare(&chain.header).await?;
        // The stored progress has no position now, so a later run would load the backup too.
        self.may_have_stray_writes = false;
        self.forget_patches().await?;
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
        let plan =
            Plan { spaces: self.fixed_spaces.clone().unwrap_or_default(), ..Plan::default() };
        let tables = Tables::new(&chain.header, &plan);
        let spaces = self.spaces(&chain.header);
        let mut last: Option<Key> = None;
        while let Some((key, record)) = chain.next_record()? {
            if !spaces.contains_key(&key.keyspace) || tables.is_orphan(key.keyspace, &record) {
                continue;
            }
            let is_first: bool = last.replace(key.clone()).as_ref() != Some(key);
            loader.push(Step::Record { keyspace: key.keyspace, record, is_first }).await?;
            on_record();
        }
        loader.flush().await?;
        self.reach(&chain.header).await
    }

    async fn journal(&self) -> Result<Journal, S::Error> {
        match &self.fence {
            Some(fence) => Journal::read(&self.cluster.store, fence).await,
            None => Ok(Journal::default()),
        }
    }

    /// The definitions of the tables that the target had before the first run.
    pub(crate) async fn operator_tables(&self) -> Result<BTreeMap<Bytes, Bytes>, S::Error> {
        Ok(self.journal().await?.operator_tables)
    }

    /// Does nothing if this restore keeps no record, because no later run continues it then.
    async fn edit_journal(&self, edit: impl FnOnce(&mut Journal)) -> Result<(), Error<S::Error>> {
        let Some(fence) = &self.fence else { return Ok(()) };
        let stored: Journal = self.journal().await?;
        let mut edited: Journal = stored.clone();
        edit(&mut edited);
        if edited == stored { Ok(()) } else { edited.write(&self.cluster.store, fence).await }
    }

    /// Adds to the journal the keyspaces that a run of 0.5.0 has loaded.
    async fn track_origins(&self) -> Result<(), Error<S::Error>> {
        let origins = self.progress.loaded.iter().map(|(id, name)| (name.clone(), *id));
        self.edit_journal(|journal| journal.origins.extend(origins)).await
    }

    /// Removes what an interrupted run has configured for another restore point than `at`.
    async fn undo_configuration(&self, at: Timestamp) -> Result<(), Error<S::Error>> {
        let Journal { configured_at, undo_log, .. } = self.journal().await?;
        if undo_log.is_empty() || configured_at == at {
            return Ok(());
        }
        let system: KeyspaceId = self.cluster.system_keyspace().await?;
        for step in undo_log.into_iter().rev() {
            step.run(&self.cluster.store, system).await?;
        }
        self.edit_journal(|journal| journal.undo_log.clear()).await
    }

    /// A reload may come to the same file again, and must then apply all its patches.
    async fn forget_patches(&self) -> Result<(), Error<S::Error>> {
        let Some(fence) = &self.fence else { return Ok(()) };
        let mut load = Load::default();
        load.begin(patches::counter_key(fence), None);
        load.store(&self.cluster.store, Some(fence)).await
    }

    /// Replaces the eventual keyspaces, which change files do not cover, with those of a later backup.
    pub(crate) async fn reload_eventual(
        &mut self,
        mut chain: Chain,
        header: &Header,
        on_record: &(impl Fn() + Sync),
    ) -> Result<(), Error<S::Error>> {
        self.progress.base = Timestamp(0);
        self.progress.loaded.retain(|id, _| !id.is_eventual());
        let mut loader = self.prepare(header).await?;
        self.reach(header).await?;
        while let Some((key, record)) = chain.next_record()? {
            if key.keyspace.is_eventual() {
                loader
                    .push(Step::Record { keyspace: key.keyspace, record, is_first: false })
                    .await?;
                on_record();
            }
        }
        loader.flush().await?;
        self.save(|progress| progress.base = chain.header.at).await
    }

    /// Applies the file that follows the [position](Self::position).
    pub async fn apply(
        &mut self,
        files: &dyn Files,
        file: &ChangeFile,
        on_record: &(impl Fn() + Sync),
    ) -> Result<(), Error<S::Error>> {
        let applied = self.load_changes(files, file, on_record).await;
        // The seals may be those of a session that has expired.
        applied.inspect_err(|_| self.sealed.clear())
    }

    async fn load_changes(
        &mut self,
        files: &dyn Files,
        file: &ChangeFile,
        on_record: &(impl Fn() + Sync),
    ) -> Result<(), Error<S::Error>> {
        let copy = if self.is_standby { standby::buffered(files, file) } else { None };
        if let Some(copy) = &copy {
            self.seal_owned().await?;
            standby::stage(&self.cluster.store, copy).await?;
        }
        let mut reader =
            file.open(copy.as_ref().map_or(files, |copy| copy), self.progress.source)?;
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
        let catalog: Catalog = catalog::keyspaces(&self.cluster.store).await?.catalog;
        if self.fence.is_some() {
            let mut steps: Vec<Undo> = restore.undo_steps(&catalog, header).await?;
            self.edit_journal(|journal| {
                steps.retain(|step| !journal.undo_log.contains(step));
                journal.undo_log.append(&mut steps);
                journal.configured_at = header.at;
            })
            .await?;
        }
        restore.configure(&catalog, header).await
    }

    /// Ends the restore. No later run will change the keys.
    pub async fn complete(self) -> Result<(), Error<S::Error>> {
        self.release().await
    }

    pub(crate) async fn release(&self) -> Result<(), Error<S::Error>> {
        let store = &self.cluster.store;
        request_full_backup(store).await?;
        self.forget_patches().await?;
        // In this order, because resuming would delete what clients have written since.
        if let Some(mut fence) = self.fence.clone() {
            fence.replace(store, None).await?;
            Journal::delete(store, &fence.key).await?;
        }
        seal::unseal(store, &self.progress.owned.iter().map(String::as_str).collect::<Vec<&str>>())
            .await
    }

    /// The eventual keyspaces that came from a backup after this moment. A reload from an older backup leaves them
    /// alone, because change files cannot bring them forward again, and they may be the only copy.
    fn newer_eventual(&self, header: &Header) -> BTreeMap<KeyspaceId, String> {
        let mut newer: BTreeMap<KeyspaceId, String> = self.progress.loaded.clone();
        newer.retain(|id, _| id.is_eventual() && header.at < self.progress.base);
        // Any other one would take the name of a keyspace that is still needed.
        newer.retain(|id, _| self.keyspaces_at_base.as_ref().is_none_or(|ids| ids.contains(id)));
        newer
    }

    /// The keyspaces to write at a moment, at which the selected one may not exist.
    fn spaces(&self, header: &Header) -> BTreeMap<KeyspaceId, Space> {
        if let Some(spaces) = &self.fixed_spaces {
            return spaces.clone();
        }
        let (only, into) = self.selection.unzip();
        let mut spaces = Plan::of::<S::Error>(header, only, into).unwrap_or_default().spaces;
        let newer: BTreeMap<KeyspaceId, String> = self.newer_eventual(header);
        spaces.retain(|id, space| {
            !newer.contains_key(id) && newer.values().all(|name| *name != space.name)
        });
        spaces
    }

    fn names(&self, header: &Header) -> BTreeMap<KeyspaceId, String> {
        self.spaces(header).into_iter().map(|(id, space)| (id, space.name)).collect()
    }

    async fn reach(&mut self, header: &Header) -> Result<(), Error<S::Error>> {
        let mut names: BTreeMap<KeyspaceId, String> = self.names(header);
        names.extend(self.newer_eventual(header));
        if self.is_standby {
            standby::remember(&self.cluster.store, header).await?;
        }
        let owned: BTreeSet<String> = names.values().chain(&self.awaited).cloned().collect();
        self.save(|it| (it.at, it.owned, it.loaded) = (Some(header.at), owned, names)).await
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
        // A standby that began before the upgrade was finalized has no seals yet.
        self.sealed.retain(|name| seal::is_closed(&catalog, name));
        if self.keeps_keys {
            outdated.retain(|name| spaces.values().all(|space| space.name != *name));
        } else if !new.is_empty() {
            seal::drop_placeholders(&cluster.store, &new).await?;
            seal_empty(cluster, &new).await.map_err(|error| match error {
                // The usual advice is for a restore that has not begun.
                Error::Refused(what, _) if self.has_begun() => Error::Refused(
                    format!("{what}, but the source now has a keyspace of that name; export and drop the one here"),
                    None,
                ),
                error => error,
            })?;
            self.sealed.extend(new.iter().map(|space| space.name.clone()));
        }
        self.check_replaceable(&spaces, &outdated).await?;
        let newer: BTreeMap<KeyspaceId, String> = self.newer_eventual(header);
        self.save(|progress| {
            progress.until = progress.until.max(header.at);
            progress.owned.extend(spaces.values().map(|it| it.name.clone()));
            progress.loaded.retain(|id, name| spaces.get(id).is_some_and(|it| it.name == *name));
            progress.loaded.extend(newer);
            progress.targets.retain(|name, _| progress.loaded.values().any(|it| it == name));
        })
        .await?;
        self.seal_owned().await?;
        self.undo_configuration(header.at).await?;
        // Seals and settings may have changed, and saving the progress may have created `kv.system`.
        catalog = catalog::keyspaces(&cluster.store).await?.catalog;
        self.awaited.clear();
        // It cannot be purged, and must stay this restore's until the file comes that clears it.
        if outdated.contains(DEFAULT_NAME)
            && spaces.values().all(|space| space.name != DEFAULT_NAME)
        {
            self.awaited.insert(DEFAULT_NAME.into());
        }
        outdated.retain(|name| {
            !SYSTEM_NAMES.contains(&name.as_str())
                && catalog.named(name).is_ok()
                && self.progress.loaded.values().all(|it| it != name)
        });
        for name in outdated {
            let successor: Option<&Space> = spaces.values().find(|space| space.name == name);
            catalog = self.retire(catalog, name, successor, header.at).await?;
        }
        // Between the purges and the creations, so that no keyspace ever has the origin of another.
        self.edit_journal(|journal| {
            journal.origins.retain(|name, _| self.progress.owned.contains(name));
            journal.origins.extend(spaces.values().map(|space| (space.name.clone(), space.id)));
        })
        .await?;
        let mut ids: BTreeMap<KeyspaceId, KeyspaceId> = BTreeMap::new();
        for space in spaces.values() {
            let is_new: bool = !self.progress.loaded.contains_key(&space.id);
            // An interrupted run may have restored a default TTL already.
            let has_limits: bool =
                catalog.named(&space.name).is_ok_and(|it| !lifted(&it.settings()).is_empty());
            if (is_new || has_limits) && space.name != DEFAULT_NAME {
                let is_sealed = self.protection != Protection::None;
                catalog = self.change(preparation(&catalog, space, is_sealed)).await?;
            }
            ids.insert(space.id, id_of::<S>(&catalog, &space.name)?);
        }
        let mut targets: BTreeMap<String, KeyspaceId> = self.progress.targets.clone();
        targets.extend(spaces.values().map(|it| (it.name.clone(), ids[&it.id])));
        crate::etcd::prepare(cluster, targets.get(revision::KEYSPACE).copied(), header).await?;
        if targets != self.progress.targets {
            self.save(|progress| progress.targets = targets).await?;
        }
        let mut loader = Loader::new(cluster, self.fence.clone(), header.at, ids).await?;
        loader.awaited.clone_from(&self.awaited);
        if self.overwrites {
            let options = ImportOptions::now(&cluster.store, KeyspaceId::DEFAULT).await?;
            loader.overwrites_at_ms = Some(options.now_ms);
            loader.etcd = header.etcd();
        }
        Ok(loader)
    }

    /// Purges a keyspace whose keys are outdated, unless that would needlessly delete what the operator has added to
    /// it. `successor` is the keyspace that has its name at the moment `at`.
    async fn retire(
        &mut self,
        catalog: Catalog,
        name: String,
        successor: Option<&Space>,
        at: Timestamp,
    ) -> Result<Catalog, Error<S::Error>> {
        let purge = KeyspaceChange::Purge(name.clone());
        if !self.has_grants(&name).await? && !self.is_configured(&catalog, &name).await? {
            return self.change(purge).await;
        }
        let origin: Option<KeyspaceId> = self.journal().await?.origins.remove(&name);
        match successor {
            // A later file may have it.
            None if at < self.destination => {
                self.awaited.insert(name);
                Ok(catalog)
            }
            // The file begins by deleting its keys.
            Some(space) if origin == Some(space.id) && !space.id.is_eventual() => Ok(catalog),
            // Deletes would miss the keys that only an unreachable replica has.
            Some(space) if origin == Some(space.id) => self.change(replacement(space)).await,
            _ => {
                self.lost_grants.push(name);
                self.change(purge).await
            }
        }
    }

    /// Returns whether a keyspace has settings, an index, a feed or a table of the operator. Those of the restore
    /// itself are undone by now.
    async fn is_configured(&self, catalog: &Catalog, name: &str) -> Result<bool, S::Error> {
        let keyspace = catalog.named(name)?;
        // The settings of an eventual keyspace say what kind it is.
        if keyspace.id.is_eventual() {
            return Ok(false);
        }
        let schema = self.cluster.schema().await?.schema;
        let has_index: bool =
            schema.indexes().any(|index| index.shape.prefix.keyspace == keyspace.id);
        let prefix: String = keyspaces::definition_prefix(name);
        let tables: BTreeMap<Bytes, Bytes> = self.operator_tables().await?;
        let has_table: bool = tables.keys().any(|key| key.starts_with(prefix.as_bytes()));
        let has_feed: bool = schema.feed(keyspace.id).is_some();
        Ok(has_index || has_table || has_feed || !keyspace.settings().is_empty())
    }

    async fn has_grants(&self, keyspace: &str) -> Result<bool, S::Error> {
        let access = answer::access(self.cluster.store.call(Call::Access).await?).access;
        Ok(access.roles.values().flatten().any(|grant| grant.keyspace_name() == keyspace))
    }

    /// Refuses to begin a reload that [`Self::retire`] could not finish at the cluster's format version.
    async fn check_replaceable(
        &self,
        spaces: &BTreeMap<KeyspaceId, Space>,
        outdated: &BTreeSet<String>,
    ) -> Result<(), Error<S::Error>> {
        for Space { id, name, .. } in spaces.values() {
            let is_reloaded: bool =
                outdated.contains(name) && !self.progress.loaded.contains_key(id);
            if id.is_eventual()
                && is_reloaded
                && self.has_grants(name).await?
                && answer::levels(self.cluster.store.call(Call::Levels).await?).level
                    < FormatLevel::KEYSPACE_REPLACEMENT
            {
                // The usual advice for a restore that has begun follows this.
                let what = format!(
                    "reloading the eventual keyspace '{name}' would delete its grants; finalize this cluster's \
                     upgrade with 'kv cluster upgrade', or revoke them"
                );
                return Err(Error::Refused(what, None));
            }
        }
        Ok(())
    }

    /// Returns whether this restores all keyspaces from a continuous backup.
    fn is_whole(&self) -> bool {
        self.selection.is_none() && self.fixed_spaces.is_none()
    }

    /// Takes over the seals of an earlier run.
    async fn seal_owned(&mut self) -> Result<(), Error<S::Error>> {
        let (store, owned): (&S, BTreeSet<String>) =
            (&self.cluster.store, self.progress.owned.clone());
        let names: Vec<&str> = owned.difference(&self.sealed).map(String::as_str).collect();
        if names.is_empty() || self.protection == Protection::None {
            return Ok(());
        }
        seal::seal(store, &names).await?;
        // A promotion may have ended while this run was paused, and its cluster must not stay read-only.
        if self.fence.is_some() && Progress::read(store, self.selection).await?.is_none() {
            seal::unseal(store, &names).await?;
            return Err(Error::Fenced);
        }
        self.sealed = owned;
        Ok(())
    }

    async fn change(&self, change: KeyspaceChange) -> Result<Catalog, Error<S::Error>> {
        let store: &S = &self.cluster.store;
        // With all keyspaces, change files also say which table definitions go.
        let is_followed = if self.is_whole() {
            catalog::change(store, change).await?
        } else {
            keyspaces::change(store, change).await?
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
        } else if self.protection == Protection::SealsAndProgress {
            let system: KeyspaceId = self.cluster.system_keyspace().await?;
            let key: Key = progress_key(system, self.selection);
            Journal::begin(store, &key).await?;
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
        self.has_taken_over = true;
        Ok(())
    }
}
