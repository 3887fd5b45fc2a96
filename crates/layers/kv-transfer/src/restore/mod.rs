//! A restore checks the backup and the cluster, and only then writes.
//!
//! Keyspaces get their settings last. Earlier, a default TTL would end keys that have no expiry, and a
//! size limit would refuse keys that were there before it. Indexes are built last, too, which is quicker than
//! keeping them in step.

pub mod job;
mod resume;
mod tables;
mod target;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kv_sql::keyspaces::is_marker;
use kv_task::{Handle, catalog};
use kv_types::access::AccessChange;
use kv_types::feed::Feed;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::{Build, Shape};
use kv_types::keyspace::{
    Catalog, DEFAULT_NAME, KeyspaceChange, RESTORE_NAME, SYSTEM_NAMES, Setting,
};
use kv_types::op::{Key, KeyRange};
use kv_types::{planted, revision};
pub(crate) use tables::Tables;
use target::check_target;
pub(crate) use target::{lifted, preparation, replacement, seal_empty};

use crate::Error;
use crate::chain::Chain;
use crate::cluster::Cluster;
use crate::continuous::{Protection, Replay, RestorePoint, Step, Undo};
use crate::file::{Files, Header, SchemaItem, Space};
use crate::mutants::Mutant;
use crate::store::ImportOptions;

pub(crate) fn refuse<T, E>(what: String, next: &str) -> Result<T, Error<E>> {
    Err(Error::Refused(what, Some(next.into())))
}

/// The parts of a backup to restore.
#[derive(Default)]
pub struct Plan {
    /// The keyspaces, by their ids in the backup and with their new names.
    pub spaces: BTreeMap<KeyspaceId, Space>,
    /// The change that adds users and roles, which the caller makes last.
    pub users: Option<AccessChange>,
}

impl Plan {
    /// All of a backup or `only` one keyspace, which may go `into` another name.
    pub fn of<E>(
        header: &Header,
        only: Option<&str>,
        into: Option<&str>,
    ) -> Result<Self, Error<E>> {
        let is_internal = |name: &&str| *name == RESTORE_NAME || SYSTEM_NAMES.contains(name);
        if let Some(name) = into.filter(is_internal).filter(|name| only != Some(name)) {
            return refuse(
                format!("'{name}' is an internal keyspace"),
                "Choose another name for --into.",
            );
        }
        let chosen = header.keyspaces.iter().filter(|it| only.is_none_or(|name| it.name == name));
        let renamed = |it: &Space| Space { name: into.unwrap_or(&it.name).into(), ..it.clone() };
        let spaces: BTreeMap<KeyspaceId, Space> =
            chosen.map(|space| (space.id, renamed(space))).collect();
        if spaces.is_empty() || (spaces.len() > 1 && into.is_some()) {
            let names: Vec<&str> =
                header.keyspaces.iter().map(|space| space.name.as_str()).collect();
            let what =
                format!("the backup contains the keyspaces {}", names.join(", ").escape_debug());
            return refuse(what, "Select one of them with --only.");
        }
        let users = header.access().filter(|_| only.is_none()).map(|access| {
            match access.extras().cloned() {
                Some(extras) => AccessChange::AdoptWith(access.into(), extras),
                None => AccessChange::Adopt(access.into()),
            }
        });
        Ok(Self { spaces, users })
    }

    fn feeds(&self, header: &Header) -> Vec<(&Space, Feed)> {
        let feed = |item: &SchemaItem| {
            let SchemaItem::Feed(id, feed) = item else { return None };
            Some((self.spaces.get(id)?, *feed))
        };
        header.schema.iter().filter_map(feed).collect()
    }

    fn named(&self) -> Vec<&Space> {
        self.spaces.values().filter(|space| space.name != DEFAULT_NAME).collect()
    }
}

/// A restore that has passed all checks.
pub struct Restore<'a, S> {
    /// The number of keys to write.
    pub key_count: u64,
    /// The number of those whose TTL has run out, and which therefore do not come back.
    pub expired_count: u64,
    /// The indexes to make behind the keys.
    pub indexes: Vec<MissingIndex>,
    cluster: &'a Cluster<S>,
    plan: &'a Plan,
    /// The keyspaces as they were checked.
    catalog: Catalog,
    tables: Tables,
    /// The keyspaces of an earlier run. Their indexes and tables may be those of another restore point, which go.
    owned: BTreeSet<String>,
}

impl<'a, S: Handle> Restore<'a, S> {
    /// Reads the whole backup, and checks that the cluster can hold it. *Nothing is changed.*
    pub async fn check(
        cluster: &'a Cluster<S>,
        (chain, plan): (Chain, &'a Plan),
        resumes: bool,
        on_record: impl Fn(),
    ) -> Result<Self, Error<S::Error>> {
        Self::check_owning(cluster, (chain, plan), (resumes, &BTreeSet::new()), on_record).await
    }

    /// Like [`Self::check`], after an earlier run has taken the `owned` keyspaces.
    pub(crate) async fn check_owning(
        cluster: &'a Cluster<S>,
        (mut chain, plan): (Chain, &'a Plan),
        (resumes, owned): (bool, &BTreeSet<String>),
        on_record: impl Fn(),
    ) -> Result<Self, Error<S::Error>> {
        let Self { indexes, catalog, mut tables, .. } =
            Self::check_header(cluster, (&chain.header, plan), resumes, owned).await?;
        let store: &S = &cluster.store;
        let now_ms: u64 = ImportOptions::now(store, KeyspaceId::DEFAULT).await?.now_ms;
        let mut expired_count = 0;
        let (mut key_count, mut last): (u64, Option<Key>) = (0, None);
        while let Some((key, record)) = chain.next_record()? {
            tables.add(key.keyspace, &record);
            if plan.spaces.contains_key(&key.keyspace) && !tables.is_orphan(key.keyspace, &record) {
                if last.replace(key.clone()).as_ref() != Some(key) {
                    key_count += 1;
                    expired_count += u64::from(record.has_key_expired(now_ms));
                }
                on_record();
            }
        }

        tables.check(store, &catalog, owned).await?;
        Ok(Self {
            key_count,
            expired_count,
            indexes,
            cluster,
            plan,
            catalog,
            tables,
            owned: owned.clone(),
        })
    }

    /// The checks that need no keys. They are enough for a standby, which has its keys already. The `owned`
    /// keyspaces are not checked, because the restore replaces any that no longer fits.
    pub async fn check_header(
        cluster: &'a Cluster<S>,
        (header, plan): (&Header, &'a Plan),
        resumes: bool,
        owned: &BTreeSet<String>,
    ) -> Result<Self, Error<S::Error>> {
        let store: &S = &cluster.store;
        let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
        for space in plan.spaces.values().filter(|space| !owned.contains(&space.name)) {
            check_target(cluster, &catalog, space, resumes).await?;
        }
        let indexes = missing_indexes(cluster, &catalog, (header, plan), owned).await?;
        Ok(Self {
            key_count: 0,
            expired_count: 0,
            indexes,
            cluster,
            plan,
            catalog,
            tables: Tables::new(header, plan),
            owned: owned.clone(),
        })
    }

    /// Reads all files of a restore point, after its header was checked. *Nothing is changed.*
    pub async fn check_files(
        &mut self,
        files: &dyn Files,
        point: &RestorePoint,
        on_record: impl Fn(),
    ) -> Result<(), Error<S::Error>> {
        self.tables = Tables::new(&point.header, self.plan);
        let visit = |step: Step| {
            match step {
                Step::Clear(keyspace) => self.tables.remove(keyspace, None),
                Step::Delete(key) => self.tables.remove(key.keyspace, Some(&key.bytes)),
                Step::Patch(..) => {}
                Step::Record { keyspace, record, .. } => self.tables.add(keyspace, &record),
            }
            on_record();
        };
        point.read(files, visit).map_err(|(_, flaw)| flaw)?;
        self.tables.check(&self.cluster.store, &self.catalog, &self.owned).await
    }

    /// The number of SQL tables to restore.
    pub fn table_count(&self) -> u64 {
        self.tables.definitions.keys().filter(|key| !is_marker(key)).count() as u64
    }

    /// Leaves out the SQL tables of a single keyspace.
    pub fn skip_tables(&mut self) {
        self.tables.definitions.clear();
    }

    /// Makes the keyspaces, and writes the keys of the backup that was checked. Unlike a [job], it does not keep other
    /// writers out.
    pub async fn write(
        &self,
        files: &dyn Files,
        path: &Path,
        on_stored: impl Fn(u64),
    ) -> Result<(), Error<S::Error>> {
        let Self { cluster, plan, .. } = *self;
        let chain = Chain::open(files, path)?;
        let header = chain.header.clone();
        let mut replay = Replay::new(cluster, header.cluster, None, Protection::None);
        replay.fixed_spaces = Some(plan.spaces.clone());
        replay.keeps_keys = true;
        replay.load_base(chain, &|| on_stored(1)).await?;
        replay.configure(self, &header).await
    }

    /// The steps that would take back [`Self::configure`] and the creation of the indexes.
    pub(crate) async fn undo_steps(
        &self,
        catalog: &Catalog,
        header: &Header,
    ) -> Result<Vec<Undo>, S::Error> {
        use Setting::{BytesMax, DefaultTtlMs, Read, RetentionMs, Write};
        let mut steps: Vec<Undo> = Vec::new();
        // The settings and feeds of system keyspaces are the store's own, and equal at every restore point.
        let is_own = |space: &Space| SYSTEM_NAMES.contains(&space.name.as_str());
        for space in self.plan.named() {
            if !is_own(space) && !space.settings.is_empty() {
                let keyspace = catalog.named(&space.name)?;
                let kinds = [RetentionMs, DefaultTtlMs, BytesMax, Write, Read];
                let settings = kinds.map(|kind| kind(keyspace.setting(kind)));
                steps.push(Undo::Settings(space.name.clone(), settings.into()));
            }
        }
        let tables = self.tables.missing(&self.cluster.store, catalog).await?;
        steps.extend(tables.into_iter().map(Undo::Table));
        for (space, _) in self.plan.feeds(header) {
            if !is_own(space) {
                let id: KeyspaceId = id_of::<S>(catalog, &space.name)?;
                steps.push(Undo::Feed(id, self.cluster.schema().await?.schema.feed(id)));
            }
        }
        for MissingIndex { keyspace, name, shape, is_unique } in &self.indexes {
            let shape: Shape = moved(shape, id_of::<S>(catalog, keyspace)?);
            steps.push(Undo::Index { name: name.clone(), shape, is_unique: *is_unique });
        }
        Ok(steps)
    }

    /// Restores settings, tables and feeds, once the keys are there.
    pub(crate) async fn configure(
        &self,
        catalog: &Catalog,
        header: &Header,
    ) -> Result<(), Error<S::Error>> {
        let Self { cluster, plan, .. } = *self;
        for Space { name, settings, .. } in plan.named() {
            let id: KeyspaceId = id_of::<S>(catalog, name)?;
            if !lifted(settings).is_empty()
                && !id.is_eventual()
                && !planted!(Mutant::SettingsBeforeParticipants)
            {
                // A participant writes after its commit was answered, under the settings of then. A read waits for it.
                let at: Timestamp = catalog::timestamp(&cluster.store).await?;
                cluster.list(&mut Some(KeyRange::from(..).within(id)), at, 1).await?;
            }
            let change = KeyspaceChange::Alter(name.clone(), settings.clone());
            // An earlier release let a system keyspace have a default TTL.
            if !settings.is_empty() && change.check_allowed().is_ok() {
                catalog::change(&cluster.store, change).await?;
            }
        }
        self.tables.write(&cluster.store).await?;
        let source: (i64, Timestamp) = (header.etcd_revision(), header.at);
        if plan.named().iter().any(|space| space.name == revision::KEYSPACE) {
            crate::etcd::finish(cluster, id_of::<S>(catalog, revision::KEYSPACE)?, source).await?;
        }
        for (space, feed) in plan.feeds(header) {
            kv_watch::set_feed(&cluster.store, id_of::<S>(catalog, &space.name)?, Some(feed))
                .await?;
        }
        Ok(())
    }
}

/// An index that a restore must make.
pub struct MissingIndex {
    keyspace: String,
    name: String,
    shape: Shape,
    is_unique: bool,
}

impl MissingIndex {
    /// Makes the index, and returns when it is finished.
    pub async fn create<S: Handle>(
        &self,
        store: &S,
        on_progress: impl FnMut(&Build),
    ) -> Result<(), S::Error> {
        let catalog: Catalog = catalog::keyspaces(store).await?.catalog;
        let shape: Shape = moved(&self.shape, id_of::<S>(&catalog, &self.keyspace)?);
        kv_index::create(store, (&self.name, shape.into(), self.is_unique), on_progress)
            .await
            .map(drop)
    }
}

fn moved(shape: &Shape, keyspace: KeyspaceId) -> Shape {
    Shape { prefix: Key { keyspace, ..shape.prefix.clone() }, ..shape.clone() }
}

pub(crate) fn id_of<S: Handle>(catalog: &Catalog, name: &str) -> Result<KeyspaceId, S::Error> {
    Ok(if name == DEFAULT_NAME { KeyspaceId::DEFAULT } else { catalog.named(name)?.id })
}

async fn missing_indexes<S: Handle>(
    cluster: &Cluster<S>,
    catalog: &Catalog,
    (header, plan): (&Header, &Plan),
    owned: &BTreeSet<String>,
) -> Result<Vec<MissingIndex>, Error<S::Error>> {
    let mut missing: Vec<MissingIndex> = Vec::new();
    for item in header.schema.clone() {
        let SchemaItem::Index { name, shape, is_unique } = item else { continue };
        let Some(space) = plan.spaces.get(&shape.prefix.keyspace) else { continue };
        let keyspace: String = space.name.clone();
        if !owned.contains(&keyspace)
            && let Ok(id) = id_of::<S>(catalog, &keyspace)
            && let Ok(index) = cluster.schema().await?.schema.named(id, &name)
        {
            if *index.shape != moved(&shape, id) || index.is_unique != is_unique {
                let what = format!(
                    "index '{name}' in keyspace '{keyspace}' differs from the one in the backup"
                );
                return refuse(what, "Drop it first.");
            } else if index.is_finished {
                continue;
            }
        }
        let mut index = MissingIndex { keyspace, name, shape, is_unique };
        planted!(Mutant::RestoredIndexNotUnique, index.is_unique = false);
        missing.push(index);
    }
    Ok(missing)
}
