//! The one sequence of steps behind every `kv restore`, which the simulator runs too.
//!
//! 1. [`Job::open`] chooses the restore point.
//! 2. [`Job::load`] checks the files and the target, seals the keyspaces, and writes the keys.
//! 3. A standby repeats [`Job::catch_up`].
//! 4. [`Job::finish`] restores settings, indexes and users, and lifts the seals.
//!
//! A backup by itself is a restore point without change files. It also works where the cluster's format version or the
//! user's permissions allow neither seals nor a record of the progress.

mod request;
mod standby;

use std::collections::BTreeSet;
use std::time::Duration;

use kv_router::Call;
use kv_task::{Handle, StoreError as _, answer, catalog};
use kv_types::access::AccessChange;
use kv_types::cluster_time::period;
use kv_types::id::Timestamp;
use kv_types::keyspace::{DEFAULT_NAME, KeyspaceChange, RESTORE_NAME};
use kv_types::time::Instant;
use kv_types::values::ErrorKind;
use kv_types::{lease, planted, revision};
pub use request::{Event, Existing, Mode, Request, Source, Stage};
pub use standby::{POLL_INTERVAL, SILENCE_MAX};

use super::resume::check_resumable;
use super::target::seal_if;
use super::{MissingIndex, Plan, Restore, Tables, refuse};
use crate::chain::Chain;
use crate::clocks::advance_time;
use crate::cluster::Cluster;
use crate::continuous::{Archive, ChangeFile, Progress, Protection, Replay, RestorePoint};
use crate::file::{Files, Flaw, Header, Reader, Space, time};
use crate::mutants::Mutant;
use crate::permissions::PermissionChanges;
use crate::{Error, seal};

/// The longest wait for this cluster's timestamps to pass those of the source.
const CLOCK_WAIT_MS_MAX: u64 = 30_000;
/// The longest wait for all nodes to learn of the restored users.
const USERS_WAIT: Duration = Duration::from_secs(3);

/// What a finished restore has written.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Outcome {
    /// The number of keys. A promotion does not count them, which would lengthen the cut-over.
    pub key_count: Option<u64>,
    /// The number of keys that were skipped because their TTL has run out.
    pub expired_count: u64,
    /// The number of SQL tables.
    pub table_count: u64,
    /// How the permissions differ from those in the backup.
    pub permission_changes: Vec<String>,
}

/// One run of a restore.
pub struct Job<'a, S> {
    /// True unless the caller has found that the user cannot keep a record in `kv.system`.
    pub is_admin: bool,
    /// True unless the caller has found that the user can only write the keys of the default keyspace.
    pub may_define_default_tables: bool,
    cluster: &'a Cluster<S>,
    files: &'a dyn Files,
    request: &'a Request,
    observer: &'a (dyn Fn(Event<'_>) + Sync),
    point: RestorePoint,
    plan: Plan,
    /// False for a backup that no change file follows.
    is_continuous: bool,
    replay: Replay<'a, S>,
    /// The tables in the files, if those were read.
    tables: Option<Tables>,
    outcome: Outcome,
    has_written: bool,
    /// When a standby next looks for a backup with newer eventual keyspaces.
    eventual_due_at: Instant,
}

impl<'a, S: Handle> Job<'a, S> {
    /// Chooses the restore point. *Nothing is changed.*
    pub async fn open(
        cluster: &'a Cluster<S>,
        files: &'a dyn Files,
        request: &'a Request,
        observer: &'a (dyn Fn(Event<'_>) + Sync),
    ) -> Result<Self, Error<S::Error>> {
        let point = find_point(cluster, files, request).await?;
        let mut is_continuous = request.mode != Mode::Restore || !point.changes.is_empty();
        if !is_continuous && let Source::Directory(directory, _) = &request.source {
            // An interrupted restore must be resumed in the same way, even if the newest point is now a full backup.
            is_continuous = !ChangeFile::list(files, directory, Timestamp(0))?.is_empty();
        }
        Ok(Self {
            is_admin: true,
            may_define_default_tables: true,
            cluster,
            files,
            request,
            observer,
            plan: request.plan(&point.header)?,
            replay: Replay::new(
                cluster,
                point.header.cluster,
                request.selection(),
                Protection::Seals,
            ),
            point,
            is_continuous,
            tables: None,
            outcome: Outcome::default(),
            has_written: false,
            eventual_due_at: cluster.store.now(),
        })
    }

    /// The description of the restore point.
    pub fn header(&self) -> &Header {
        &self.point.header
    }

    /// The parts that are restored.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns whether a failure has left a restore unfinished. Otherwise no key was changed.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Checks everything that can be checked, and then writes the keys.
    pub async fn load(&mut self) -> Result<(), Error<S::Error>> {
        match self.try_load().await {
            // The last request of a run that was just killed has arrived after this one read the progress.
            Err(Error::Fenced) if !self.replay.has_taken_over => self.try_load().await,
            result => result,
        }
    }

    async fn try_load(&mut self) -> Result<(), Error<S::Error>> {
        self.open_progress().await?;
        self.check_earlier_run().await?;
        if self.replay.has_begun() {
            seal::drop_placeholders(
                &self.cluster.store,
                &Vec::from_iter(self.plan.spaces.values()),
            )
            .await?;
        }
        self.outcome.permission_changes = self.compare_permissions(self.header()).await?;
        if self.replay.may_have_stray_writes && matches!(self.request.source, Source::Lost) {
            self.check_stray_writes_allowed()?;
        }
        if let Mode::Promote { waits_for_source } = self.request.mode {
            self.stop_follower(waits_for_source).await?;
        }
        self.check_files().await?;
        if self.request.mode == Mode::Restore {
            self.replay.start_over();
        }
        if self.replay.may_have_stray_writes && self.request.mode != Mode::Restore {
            match self.request.source {
                Source::Lost => self.keep_stray_writes(),
                _ => self.warn(&format!(
                    "{}; reloading it once if the files allow",
                    standby::STRAY_WRITES
                )),
            }
        }
        if !self.is_continuous {
            self.replay.fixed_spaces = Some(self.plan.spaces.clone());
            self.replay.keeps_keys = self.may_keep_keys().await?;
            self.replay.overwrites =
                self.replay.keeps_keys && self.request.existing == Existing::Overwrite;
        }
        self.pass_source_time().await?;
        match self.advance().await {
            // No better backup will come, so the standby's keys are the only copy.
            Err(Error::Refused(..))
                if self.request.is_source_lost()
                    && self.replay.may_have_stray_writes
                    && !self.has_written =>
            {
                self.check_stray_writes_allowed()?;
                self.keep_stray_writes();
                self.advance().await?;
            }
            result => result?,
        }
        if self.replay.is_standby && self.request.mode == Mode::Follow {
            crate::continuous::standby::set_loaded_sealed(&self.cluster.store).await?;
        }
        self.refresh_eventual().await
    }

    /// Restores all that follows the keys, and opens the keyspaces to clients.
    pub async fn finish(&mut self) -> Result<Outcome, Error<S::Error>> {
        let header = &self.point.header;
        if self.request.mode != Mode::Restore {
            // The source may have issued further fencing tokens meanwhile.
            self.pass_source_time().await?;
        }
        // Only now, because a reload drops the indexes that an earlier run has built.
        let mut restore =
            Restore::check_header(self.cluster, (header, &self.plan), true, &BTreeSet::new())
                .await?;
        if let Some(tables) = self.tables.take() {
            restore.tables = tables;
        }
        // Likewise, any table that still differs is the operator's.
        let catalog = catalog::keyspaces(&self.cluster.store).await?.catalog;
        restore.tables.check_unless_loaded(&self.cluster.store, &catalog).await?;
        self.outcome.table_count = restore.table_count();
        self.replay.configure(&restore, header).await?;
        if self.is_continuous && self.request.mode == Mode::Restore {
            self.begin(Stage::Counting);
            self.outcome.key_count = Some(self.replay.key_count().await?);
        }
        for index in restore.indexes {
            self.create_index(index).await?;
        }
        // Users come last, so that no application logs in to half of its data.
        if let Some(users) = self.plan.users.clone() {
            self.add_users(users).await?;
        }
        self.warn_of_eventual();
        self.begin(Stage::Opening);
        self.replay.release().await?;
        Ok(std::mem::take(&mut self.outcome))
    }

    fn begin(&self, stage: Stage) {
        (self.observer)(Event::Begin(stage));
    }

    fn warn(&self, text: &str) {
        (self.observer)(Event::Warning(text));
    }

    fn record_counter(&self) -> impl Fn() + Sync + use<'a, S> {
        let observer = self.observer;
        move || observer(Event::Record)
    }

    fn base(&self) -> Result<Chain, Flaw> {
        Ok(Chain::open(self.files, &self.point.base)?.with_source_lag(self.request.source_lag_ms))
    }

    /// Reads the record of an earlier run, and decides whether this one keeps a record.
    async fn open_progress(&mut self) -> Result<(), Error<S::Error>> {
        let Self { cluster, request, .. } = *self;
        if self.is_continuous && request.existing == Existing::Overwrite {
            let what = "--overwrite does not work with a continuous backup";
            return refuse(
                what.into(),
                "Name one backup file, or use --only and --into for a new keyspace.",
            );
        }
        if !self.is_continuous && !self.is_admin {
            return Ok(());
        }
        if let Some((_, name)) = request.selection()
            && let Some((whole, _)) = Progress::read(&cluster.store, None).await?
            && whole.owned.contains(name)
        {
            let what = format!(
                "keyspace '{name}' belongs to a standby, or to an unfinished restore of all keyspaces"
            );
            return refuse(what, "Finish that first, or use --into for a new keyspace.");
        }
        let recorded = Replay::open(cluster, self.header().cluster, request.selection()).await?;
        // A record allows a later run to clear the keyspaces, so they must never hold keys of clients.
        let is_exclusive = request.existing != Existing::Overwrite;
        // It is not worth a keyspace that neither the source nor the target had, and that could never be dropped.
        let has_home = self.plan.spaces.values().any(|space| space.name == lease::KEYSPACE)
            || catalog::keyspaces(&cluster.store).await?.catalog.named(lease::KEYSPACE).is_ok();
        if self.is_continuous || recorded.has_begun() || (is_exclusive && has_home) {
            self.replay = recorded;
        }
        self.replay.is_standby = request.mode != Mode::Restore && request.selection().is_none();
        Ok(())
    }

    /// Refuses what would silently undo or redirect the work of an earlier run.
    async fn check_earlier_run(&mut self) -> Result<(), Error<S::Error>> {
        let Self { cluster, files, request, .. } = *self;
        let at = self.header().at;
        let is_chosen = matches!(request.source, Source::Directory(_, Some(_)));
        let is_standby = match self.replay.position().filter(|_| request.selection().is_none()) {
            Some(position) => {
                crate::continuous::standby::header(&cluster.store, position).await?.is_some()
            }
            None => false,
        };
        match request.mode {
            // It would end the standby without the source's last changes.
            Mode::Restore if is_standby => {
                let next =
                    "Use --follow to continue it, --promote to end it, or --abandon to cancel it.";
                return refuse("the target is not empty: it is a standby".into(), next);
            }
            Mode::Restore if self.replay.has_begun() && request.existing == Existing::Refuse => {
                let what = "the target is not empty: it is a standby, or has an unfinished restore";
                return refuse(
                    what.into(),
                    "Add --promote or --resume, or cancel that with --abandon.",
                );
            }
            Mode::Follow if request.selection().is_none() => self.check_other_cluster().await?,
            Mode::Promote { .. } if !self.replay.has_begun() => {
                return standby::not_a_standby();
            }
            Mode::Restore | Mode::Follow | Mode::Promote { .. } => {}
        }
        // A follower may have got further since the point was chosen.
        if let Some(position) =
            self.replay.position().filter(|position| !is_chosen && *position > at)
            && position > find_point(cluster, files, request).await?.header.at
        {
            let what = format!(
                "this cluster has the data as of {}, but these backups end at {}",
                time(position),
                self.header().time()
            );
            let next: &str = if request.is_source_lost() {
                "Check the location, or leave it out to promote the standby as it is. To discard the newer data, add \
                 --at 0s."
            } else {
                "Check the location. To discard the newer data, name the directory and add --at 0s."
            };
            return refuse(what, next);
        }
        // The newest point would bring back the mistake that the interrupted restore was to undo.
        let goal = (is_chosen || matches!(request.source, Source::File(_))).then_some(at);
        match self.replay.replace_goal(goal) {
            Some(earlier) if goal.is_none() && earlier != at => refuse(
                format!("an interrupted restore was to stop at {}", time(earlier)),
                &format!("Add --resume and --at {}, or --at 0s for the newest point.", earlier.0),
            ),
            _ => Ok(()),
        }
    }

    /// How the permissions here differ from those of a moment. Wider ones are an error unless the user accepts them.
    async fn compare_permissions(&self, header: &Header) -> Result<Vec<String>, Error<S::Error>> {
        let plan = self.request.plan::<S::Error>(header)?;
        let PermissionChanges { wider, other, .. } =
            PermissionChanges::of(&self.cluster.store, header, &plan).await?;
        if !wider.is_empty() && !self.request.allows_wider_access {
            let what = format!("the restore would widen access: {}", wider.join("; "));
            let next = match self.request.selection() {
                Some(_) => {
                    "Revoke these permissions first, or accept them with --allow-wider-access."
                }
                None => {
                    "Revoke these permissions first, restore single keyspaces with --only, or accept this with \
                     --allow-wider-access."
                }
            };
            return refuse(kv_text::notation::escaped(&what).to_string(), next);
        }
        Ok([wider, other].concat())
    }

    /// Checks the target and reads all files. If one is bad, it takes another route to the same point.
    async fn check_files(&mut self) -> Result<(), Error<S::Error>> {
        let Self { cluster, files, request, .. } = *self;
        let on_record = self.record_counter();
        self.begin(Stage::Checking);
        let mut restore: Restore<'_, S>;
        if self.is_continuous {
            let (has_begun, owned) = (self.replay.has_begun(), &self.replay.progress.owned);
            restore = Restore::check_header(cluster, (self.header(), &self.plan), has_begun, owned)
                .await?;
            // A standby has read most files already.
            if self.replay.position().is_some() && request.mode != Mode::Restore {
                return Ok(());
            }
            let mut checked = restore.check_files(files, &self.point, &on_record).await;
            if let Err(Error::Flaw(Flaw(what))) = &checked {
                let mut archive = Archive::open(files, request.directory())?;
                self.point = archive
                    .find_intact(files, self.header().at)
                    .or_else(unusable::<_, S::Error>)?;
                self.warn(&format!("restoring the same point from other files, because of {what}"));
                checked = restore.check_files(files, &self.point, &on_record).await;
            }
            checked?;
        } else {
            let resumes = request.existing != Existing::Refuse;
            let earlier = (resumes, &self.replay.progress.owned);
            restore =
                Restore::check_owning(cluster, (self.base()?, &self.plan), earlier, &on_record)
                    .await?;
            self.outcome.key_count = Some(restore.key_count - restore.expired_count);
            self.outcome.expired_count = restore.expired_count;
        }
        if !restore.tables.replaced.is_empty() {
            restore.tables.check_spares(&self.replay.operator_tables().await?)?;
        }
        // Write access is enough to restore the keys of the default keyspace, but not to define its tables.
        if !self.may_define_default_tables
            && self.plan.named().is_empty()
            && restore.table_count() > 0
        {
            self.warn(
                "SQL tables are not restored, because that needs admin access to the keyspace",
            );
            restore.skip_tables();
        }
        self.tables = Some(restore.tables);
        Ok(())
    }

    /// Returns whether one backup may be written over the keys that are there. Otherwise they must go, or be none.
    async fn may_keep_keys(&self) -> Result<bool, Error<S::Error>> {
        let has_begun = self.replay.has_begun();
        match self.request.existing {
            Existing::Refuse => return Ok(false),
            Existing::Overwrite if !has_begun => return Ok(true),
            Existing::Overwrite | Existing::Resume => {}
        }
        let catalog = catalog::keyspaces(&self.cluster.store).await?.catalog;
        let has_only_own_keys = has_begun
            && self.replay.progress.owned.iter().all(|name| seal::is_closed(&catalog, name));
        planted!(Mutant::ResumeMergesBackups, return Ok(has_begun));
        // The earlier run has loaded another backup of the same cluster.
        if has_only_own_keys && self.replay.progress.until != self.header().at {
            return Ok(false);
        }
        let compare = || async {
            self.begin(Stage::Comparing);
            check_resumable(self.cluster, self.base()?, &self.plan, self.record_counter()).await
        };
        // A refusal of the source's time must not leave seals behind, and a refusal of the keys no step in time.
        let check = || async {
            compare().await?;
            self.pass_source_time().await
        };
        let spaces: Vec<&Space> = self.plan.spaces.values().collect();
        match seal_if(self.cluster, &spaces, check).await {
            Err(Error::Refused(..)) if has_only_own_keys => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Brings the keys to the restore point.
    async fn advance(&mut self) -> Result<(), Error<S::Error>> {
        self.begin(Stage::Loading);
        self.point.source_lag_ms = self.request.source_lag_ms;
        let before = (self.replay.position(), self.replay.progress.until);
        let on_record = self.record_counter();
        let result =
            self.replay.advance(self.files, self.request.directory(), &self.point, on_record).await;
        self.warn_of_lost_grants();
        let is_unchanged =
            before.0.is_some() && before == (self.replay.position(), self.replay.progress.until);
        match result {
            // An earlier point would discard data that the standby has.
            Err(Error::Flaw(Flaw(what))) if is_unchanged && self.replay.may_have_stray_writes => {
                refuse(
                    what,
                    "Retry after the next full backup. If the source is gone, use --promote --source-lost.",
                )
            }
            Err(Error::Flaw(flaw)) if is_unchanged && self.request.mode != Mode::Follow => {
                unusable(flaw)
            }
            result => {
                self.has_written = self.replay.has_begun();
                result
            }
        }
    }

    /// Refuses to close a lag under keys that are not part of the restore, because that shortens their TTLs.
    async fn check_step(&self) -> Result<(), Error<S::Error>> {
        let store = &self.cluster.store;
        if self.request.selection().is_some() || !self.is_admin {
            return Ok(());
        }
        let time = catalog::time(store).await?;
        if time.known_lag_ms() == 0 || time.step_max_ms.is_none() {
            return Ok(());
        }
        let is_restored = |name: &str| {
            self.request.existing != Existing::Overwrite
                && self.plan.spaces.values().any(|space| space.name == name)
        };
        let catalog = catalog::keyspaces(store).await?.catalog;
        let strict = catalog.keyspaces.iter().filter(|it| !it.is_system() && !it.id.is_eventual());
        let mut names = strict.map(|keyspace| keyspace.name.as_str()).chain([DEFAULT_NAME]);
        let Some(name) = names.find(|name| *name != RESTORE_NAME && !is_restored(name)) else {
            return Ok(());
        };
        refuse(
            format!(
                "cluster time is {} behind the clocks, and this restore would step it, which shortens the TTLs in \
                 keyspace '{name}'",
                period(time.known_lag_ms())
            ),
            "Run 'kv cluster time --step' first, or restore single keyspaces with --only.",
        )
    }

    /// Makes new versions and fencing tokens higher than those of the source, if this cluster is to replace it.
    async fn pass_source_time(&self) -> Result<(), Error<S::Error>> {
        let store = &self.cluster.store;
        let source = self.header().at;
        self.check_step().await?;
        // One keyspace goes into a cluster that is in use, whose own TTLs a step would shorten.
        if self.request.selection().is_none()
            && advance_time(store, source, self.request.forces_time).await?
        {
            return Ok(());
        }
        // Clients of a standby and of etcd rely on versions that never go backwards, so they are worth a wait.
        let has_etcd = self.plan.spaces.values().any(|space| space.name == revision::KEYSPACE);
        if !has_etcd && !matches!(self.request.mode, Mode::Promote { .. }) {
            return Ok(());
        }
        loop {
            let now = catalog::timestamp(store).await?;
            if now > source {
                return Ok(());
            } else if source.millis() - now.millis() > CLOCK_WAIT_MS_MAX {
                let what = format!(
                    "this cluster's time is {}, behind the source's {}, so versions and fencing tokens would go \
                     backwards; check the clocks with 'kv cluster time'",
                    time(now),
                    time(source)
                );
                return Err(Error::Refused(what, None));
            }
            store.sleep(POLL_INTERVAL).await;
        }
    }

    /// A backup of a past moment has the indexes of a later one, which its keys may violate. Such an index is created
    /// without uniqueness, so that the rest can be restored.
    async fn create_index(&self, mut index: MissingIndex) -> Result<(), S::Error> {
        self.begin(Stage::Indexing);
        loop {
            match index
                .create(&self.cluster.store, |build| (self.observer)(Event::Indexed(build)))
                .await
            {
                Err(error) if index.is_unique && error.kind() == Some(ErrorKind::Duplicate) => {
                    index.is_unique = false;
                    self.warn(&format!(
                        "index '{}' in keyspace '{}' is restored without uniqueness, because the keys of this backup \
                         are older than that constraint: {error}",
                        index.name, index.keyspace
                    ));
                }
                result => return result,
            }
        }
    }

    async fn add_users(&self, users: AccessChange) -> Result<(), S::Error> {
        let store = &self.cluster.store;
        let change = KeyspaceChange::Access { change: users.into(), was_open: false };
        answer::done(store.call(Call::ChangeKeyspace(change)).await?).result?;
        let deadline = store.now() + USERS_WAIT;
        while store.now() < deadline
            && !answer::access(store.call(Call::Access).await?).behind.is_empty()
        {
            store.sleep(USERS_WAIT / 50).await;
        }
        Ok(())
    }
}

async fn find_point<S: Handle>(
    cluster: &Cluster<S>,
    files: &dyn Files,
    request: &Request,
) -> Result<RestorePoint, Error<S::Error>> {
    match &request.source {
        Source::File(path) => Ok(RestorePoint::alone(path.clone(), Reader::open(files, path)?.0)),
        Source::Directory(path, until) => {
            let until: Timestamp = until.unwrap_or(Timestamp::MAX);
            match RestorePoint::find(files, path, until) {
                Err(flaw) if request.is_source_lost() && request.selection().is_none() => {
                    let point =
                        standby::continued_point(&cluster.store, (files, path), until).await?;
                    Ok(point.ok_or(flaw)?)
                }
                found => Ok(found?),
            }
        }
        Source::Lost => standby::reached_point(&cluster.store).await,
    }
}

fn unusable<T, E>(Flaw(what): Flaw) -> Result<T, Error<E>> {
    refuse(what, "No other files lead to this restore point; choose an earlier one with --at.")
}
