//! The workload `recovery`: scheduled and continuous backups, standbys, point-in-time restores and undelete.
//!
//! The first client runs two schedulers that crash, on a [bucket](super::bucket) that fails. The others write values of
//! all types, and transfer money. A standby of each keyspace follows the restore points, and must equal the
//! source's snapshot of that moment. The operator is [careless].

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, CallError};
use kv_task::{Handle as _, Store as _, race};
use kv_transfer::job::{Existing, Job, Mode, Request, Source};
use kv_transfer::{
    Archive, Chain, ChangeFile, Cluster, Error, Schedule, Scheduler, Shelf, Undelete,
};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, KeyRange, Value, WriteOp};
use kv_watch::Leases;

use super::bucket::Bucket;
use super::model::State;
use super::tasks::{self, Proof};
use super::tool::Tool;
use super::{BANK, BUSY, Failure, LEDGER, Program, Result, careless};
use crate::engine::{Draw as _, Rng};

pub(super) const CHECK: &str = "restore-points";
pub(super) const UNDELETE_CHECK: &str = "undelete";
const KEEP: usize = 2;

pub(super) type Files = BTreeMap<PathBuf, Bytes>;

pub(super) fn directory() -> &'static Path {
    Path::new("bucket")
}

/// A restore of one keyspace under another name, which may continue an earlier run.
pub(super) fn request(source: Source, mode: Mode, [only, into]: [&str; 2]) -> Request {
    let mut request = Request::new(source, mode);
    request.existing = Existing::Resume;
    request.only = Some(only.into());
    request.into = Some(into.into());
    request
}

fn point(at: Timestamp) -> Source {
    Source::Directory(directory().into(), Some(at))
}

/// A node with a schedule, which crashes and restarts.
async fn run_node(tool: Cluster<Tool>, bucket: Bucket, mut rng: Rng) {
    let mut schedule = Schedule::new(
        directory().into(),
        Duration::from_secs(7),
        KEEP,
        Some(Duration::from_millis(1_500)),
    );
    schedule.writes_patches = rng.chance(750_000);
    loop {
        tool.store.sleep(Duration::from_micros(rng.between(1, 500_000))).await;
        let store: Tool = tool.store.restarted(rng.between(100, 1_500));
        let cluster = Cluster { store: store.clone(), sizes: tool.sizes };
        let scheduler = Scheduler::new(cluster, Arc::new(bucket.clone()), schedule.clone(), |_| {});
        let loops = race(
            scheduler.run_election(),
            race(scheduler.run_full_backups(), scheduler.run_change_files()),
        );
        race(loops, store.death()).await;
    }
}

/// Work of a tool that has died would keep retrying its calls.
pub(super) async fn until_death<T>(
    tool: &Tool,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    race(work, async {
        tool.death().await;
        Err(CallError::Unavailable { last: None }.into())
    })
    .await
}

impl Program {
    pub(super) async fn recover(&mut self) -> Result {
        self.insist(|| self.prepare()).await?;
        self.change(KeyspaceChange::Create(BANK.into(), Vec::new())).await?;
        self.change(KeyspaceChange::Create(LEDGER.into(), Vec::new())).await?;
        let ledger = self.insist(|| self.id_of(LEDGER)).await?;
        // Without lease expiry, the first runner that crashes would hold the lock forever.
        let store: Tool = self.tool(None).store;
        let leases: Leases<Tool> = self.insist(|| Leases::open(store.clone())).await?;
        let _reaper = store.spawn(async move { leases.reap().await });
        let bucket = Bucket::new(Rng::fork(self.rng.next_u64(), "bucket", 0));
        let (mut checked, mut seen): (Timestamp, BTreeSet<PathBuf>) = Default::default();
        let mut manual: Vec<PathBuf> = Vec::new();
        let mut copied_at = self.insist(|| tasks::timestamp(&self.store)).await?;
        // A directory that held backups before it got a schedule.
        if self.rng.chance(500_000) {
            manual.extend(self.back_up_by_hand(&bucket, copied_at).await);
        }
        let mut nodes = self.start_nodes(&bucket, None);
        let mut has_rolled_back = false;
        while self.store.next_operation(700_000_000, &mut self.rng).await {
            self.store.cancel_crash();
            bucket.state().failure_rate = [0, 0, 0, 0, 30_000, 1_000_000][self.rng.index(6)];
            _ = self.write_ledger(ledger).await;
            match self.rng.below(10) {
                0 => {
                    let keyspace = self.insist(|| self.id_of(BANK)).await?;
                    _ = kv_watch::set_feed(&self.store, keyspace, None).await;
                }
                1 if !seen.is_empty() => {
                    manual.extend(self.back_up_by_hand(&bucket, copied_at).await)
                }
                2 => _ = self.watch_ledger(ledger).await,
                3 | 4 => copied_at = tasks::timestamp(&self.store).await.unwrap_or(copied_at),
                5 | 6 if checked > copied_at && !has_rolled_back => {
                    drop(nodes);
                    // Their last requests must be over.
                    store.sleep(store.time_limit()).await;
                    let period = self.roll_back(ledger, copied_at).await.ok();
                    nodes = self.start_nodes(&bucket, period.map(|period| (ledger, period)));
                    has_rolled_back = true;
                }
                _ => {}
            }
            let files: Files = bucket.state().files.clone();
            self.expect(
                CHECK,
                manual.iter().all(|path| files.contains_key(path)),
                "a manual backup was pruned",
            );
            let result = self.check_round(files, &manual, &mut checked, &mut seen).await;
            // A write of a tool that has died may still move the fence.
            if !matches!(result, Err(Error::Fenced)) {
                self.has_succeeded(CHECK, result).await;
            }
        }
        Ok(())
    }

    fn start_nodes(
        &mut self,
        bucket: &Bucket,
        undone: Option<(KeyspaceId, Range<Timestamp>)>,
    ) -> [Box<dyn Any + Send + Sync>; 2] {
        [0, 1].map(|node| {
            let (mut tool, rng) = (self.tool(None), Rng::fork(self.rng.next_u64(), "node", node));
            tool.store.undone = undone.clone();
            tool.store.clone().spawn(run_node(tool, bucket.clone(), rng))
        })
    }

    async fn check_round(
        &mut self,
        files: Files,
        manual: &[PathBuf],
        checked: &mut Timestamp,
        seen: &mut BTreeSet<PathBuf>,
    ) -> Result<(), Failure> {
        let backups = Shelf::of(&files, directory())?.backups;
        let scheduled: Vec<_> = backups.iter().filter(|(path, _)| !manual.contains(path)).collect();
        seen.extend(scheduled.iter().map(|(path, _)| path.clone()));
        self.expect(
            CHECK,
            scheduled.len() >= KEEP.min(seen.len()),
            "a full backup was pruned too early",
        );
        backups.iter().try_for_each(|(path, _)| Chain::open(&files, path)?.verify())?;
        let Some((_, oldest)) = scheduled.first() else { return Ok(()) };
        let changes: Vec<ChangeFile> = ChangeFile::list(&files, directory(), oldest.at)?;
        let mut points: Vec<Timestamp> = changes.iter().map(|file| file.to).collect();
        points.extend(backups.iter().map(|(_, header)| header.at));
        points.sort_unstable();
        // Before the standbys, which may be far behind.
        let name: String = format!("restored.{}", self.store.now().as_nanos());
        let result = match self.rng.below(if self.has_undeleted { 6 } else { 1 }) {
            1 => self.resume_with_another_backup(&files, &name).await,
            2 => self.restore_into_used_keyspace(&files, &name).await,
            _ => self.restore_from_damaged_files(files.clone(), &points, &name).await,
        };
        self.change(KeyspaceChange::Purge(name)).await?;
        result?;
        let new = &points[points.partition_point(|at| at <= checked)..];
        for at in new {
            let reached = Archive::open(&files, directory())?.find(&files, *at)?.header.at;
            self.expect(CHECK, reached == *at, "a restore point cannot be reached");
        }
        let has_patches = |file: &&ChangeFile| file.path.to_string_lossy().contains("patch");
        if let Some(file) = changes.iter().filter(|it| new.contains(&it.to)).rfind(has_patches) {
            self.restore_past_unnoticed_backup(files.clone(), file).await?;
        }
        // They stop at two points of a round, and pass through the others.
        for at in new.iter().rev().step_by(new.len().div_ceil(2).max(1)).rev() {
            for name in [BUSY, BANK, LEDGER] {
                let follow = request(point(*at), Mode::Follow, [name, &format!("{name}.standby")]);
                self.restore_and_compare(&files, &follow).await?;
            }
            *checked = *at;
        }
        Ok(())
    }

    /// With files missing or corrupt, a restore must fail or still reach its point. It must not fail for a point that
    /// `verify` accepts.
    async fn restore_from_damaged_files(
        &mut self,
        mut files: Files,
        points: &[Timestamp],
        name: &str,
    ) -> Result<(), Failure> {
        let goal: Timestamp = points[self.rng.index(points.len())];
        let mut mode = Mode::Restore;
        if self.has_undeleted && self.rng.chance(250_000) {
            let start = points[self.rng.index(points.len())];
            self.follow_to_the_end(&files, start, name).await?;
            mode = Mode::Promote { waits_for_source: false };
        }
        self.damage_files(&mut files, goal);
        let accepted = careless::verify(&files).ok().flatten();
        if let Err(flaw) = Archive::open(&files, directory())?.find_intact(&files, goal) {
            let is_accepted = accepted.is_some_and(|[first, last]| (first..=last).contains(&goal));
            self.expect(
                CHECK,
                !is_accepted,
                &format!("verify accepts a point that cannot be restored: {}", flaw.0),
            );
            return Ok(());
        }
        let reached =
            self.restore_and_compare(&files, &request(point(goal), mode, [BUSY, name])).await?;
        self.expect(CHECK, reached == goal, "a restore has silently gone to an earlier point");
        self.check_undelete(name).await
    }

    async fn follow_to_the_end(
        &mut self,
        files: &Files,
        start: Timestamp,
        name: &str,
    ) -> Result<(), Failure> {
        let (tool, request) = (self.tool(None), request(point(start), Mode::Follow, [BUSY, name]));
        let follow = async {
            let mut job = Job::open(&tool, files, &request, &|_| {}).await?;
            job.load().await?;
            job.catch_up().await?;
            Ok(job.header().at)
        };
        let reached = until_death(&tool.store, follow).await?;
        self.compare(files, &request, reached).await
    }

    /// Runs a restore, perhaps after a run that dies, and returns its point.
    pub(super) async fn restore_and_compare(
        &mut self,
        files: &Files,
        request: &Request,
    ) -> Result<Timestamp, Failure> {
        let run = async |tool: Cluster<Tool>, finishes: bool| {
            let mut job = Job::open(&tool, files, request, &|_| {}).await?;
            job.load().await?;
            if finishes {
                job.finish().await?;
            }
            Ok(job.header().at)
        };
        if self.rng.chance(300_000) {
            let tool: Cluster<Tool> = self.tool(Some(100));
            _ = until_death(&tool.store.clone(), run(tool, false)).await;
        }
        let tool: Cluster<Tool> = self.tool(None);
        let at = until_death(&tool.store.clone(), run(tool, request.mode != Mode::Follow)).await?;
        self.compare(files, request, at).await.map(|()| at)
    }

    /// Compares the copy of a keyspace with the source's snapshot.
    async fn compare(
        &self,
        files: &Files,
        request: &Request,
        at: Timestamp,
    ) -> Result<(), Failure> {
        let [only, into] =
            [&request.only, &request.into].map(|name| name.as_deref().unwrap_or_default());
        let mut expected = self.reader.state(only, at).await?;
        let found = self.reader.present(into).await?;
        if only == BANK {
            let balances = found.keys.values().flat_map(|account| account.elements.keys());
            let total: Option<i64> =
                balances.map(|it| str::from_utf8(it).ok()?.parse::<i64>().ok()).sum();
            self.expect(
                CHECK,
                total == Some(0),
                &format!("the restored balances add up to {total:?}"),
            );
        }
        // A standby gets its settings and indexes only at its promotion.
        if request.mode == Mode::Follow {
            expected = State { keys: expected.keys, ..found.clone() };
        }
        let has_changes =
            Shelf::of(files, directory())?.backups.iter().all(|(_, header)| header.at != at);
        let proof = has_changes.then_some(Proof::Restore);
        tasks::judge(&self.store, CHECK, proof, expected.difference(&found));
        Ok(())
    }

    /// Deletes keys, and writes one of them again between the preview and the undelete.
    async fn check_undelete(&mut self, name: &str) -> Result<(), Failure> {
        let (mut expected, tool): (State, Cluster<Tool>) =
            (self.reader.present(name).await?, self.tool(None));
        let keyspace: KeyspaceId = expected.keyspace.id;
        let mut deleted: Vec<Key> =
            expected.keys.keys().map(|bytes| Key { keyspace, bytes: bytes.clone() }).collect();
        deleted.retain(|_| self.rng.chance(700_000));
        for key in &deleted {
            self.store.call(Call::Write(WriteOp::Delete { key: key.clone() })).await?;
        }
        // A run that dies may leave a part of a collection.
        let dying: Cluster<Tool> = self.tool(Some(40));
        if self.rng.chance(500_000) {
            let undelete =
                Undelete::begin(&dying, KeyRange::from(..).within(keyspace), expected.at).await?;
            let result = until_death(&dying.store, undelete.run(|_| {})).await;
            undelete.end().await;
            if let Err(Error::Refused(..)) = result {
                return Ok(());
            }
        }
        let undelete =
            Undelete::begin(&tool, KeyRange::from(..).within(keyspace), expected.at).await?;
        let attempt = async {
            if let Some(key) = deleted.first() {
                self.store
                    .call(Call::Write(WriteOp::Put {
                        key: key.clone(),
                        value: Value::string("newer"),
                    }))
                    .await?;
                expected
                    .keys
                    .extend(self.reader.present(name).await?.keys.remove_entry(&key.bytes));
            }
            undelete.run(|_| {}).await
        };
        let result: Result<(), Failure> = until_death(&tool.store, attempt).await;
        undelete.end().await;
        match result {
            // An expiry between two parts of a collection counts as a change.
            Err(Error::Refused(..)) => {}
            result => {
                if self.has_succeeded(UNDELETE_CHECK, result).await {
                    let found: State = self.reader.present(name).await?;
                    self.has_undeleted = true;
                    tasks::judge(
                        &self.store,
                        UNDELETE_CHECK,
                        Some(Proof::Undelete),
                        expected.difference(&found),
                    );
                }
            }
        }
        Ok(())
    }
}
