//! The workload `recovery`: scheduled and continuous backups, standbys, point-in-time restores and undelete.
//!
//! The first client runs two schedulers that crash, on a [bucket](super::bucket) that fails. The others write values of
//! all types, and transfer money. A standby of each keyspace goes through every restore point, and must equal the
//! source's snapshot of that moment.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::client::{Call, CallError};
use kv_core::id::{KeyspaceId, Timestamp};
use kv_core::keyspace::KeyspaceChange;
use kv_core::op::{Key, KeyRange, Value, WriteOp};
use kv_task::{Handle as _, Store as _, race};
use kv_transfer::{
    Archive, Chain, ChangeFile, Cluster, Error, Plan, Replay, Restore, RestorePoint, Schedule,
    Scheduler, Shelf, Undelete,
};
use kv_watch::Leases;

use super::bucket::Bucket;
use super::model::State;
use super::tasks::{self, Proof};
use super::tool::Tool;
use super::{BANK, BUSY, Failure, Program, Result};
use crate::engine::{Draw as _, Rng};

pub(super) const CHECK: &str = "restore-points";
pub(super) const UNDELETE_CHECK: &str = "undelete";
const KEEP: usize = 2;

type Files = BTreeMap<PathBuf, Bytes>;

fn directory() -> &'static Path {
    Path::new("bucket")
}

/// A node with a schedule, which crashes and restarts.
async fn run_node(tool: Cluster<Tool>, bucket: Bucket, mut rng: Rng) {
    let schedule = Schedule::new(
        directory().into(),
        Duration::from_secs(7),
        KEEP,
        Some(Duration::from_millis(1_500)),
    );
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
async fn until_death(
    tool: &Tool,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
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
        // Without lease expiry, the first runner that crashes would hold the lock forever.
        let store: Tool = self.tool(None).store;
        let leases: Leases<Tool> = self.insist(|| Leases::open(store.clone())).await?;
        let _reaper = store.spawn(async move { match leases.reap().await {} });
        let bucket = Bucket::new(Rng::fork(self.rng.next_u64(), "bucket", 0));
        let _nodes = [0, 1].map(|node| {
            let (tool, rng) = (self.tool(None), Rng::fork(self.rng.next_u64(), "node", node));
            tool.store.clone().spawn(run_node(tool, bucket.clone(), rng))
        });
        let (mut checked, mut seen): (Timestamp, BTreeSet<PathBuf>) = Default::default();
        let mut has_manual: bool = false;
        while self.store.next_operation(700_000_000, &mut self.rng).await {
            self.store.cancel_crash();
            bucket.state().failure_rate = [0, 0, 0, 0, 30_000, 1_000_000][self.rng.index(6)];
            if self.rng.chance(100_000)
                && let Ok(keyspace) = self.id_of(BANK).await
            {
                _ = kv_watch::set_feed(&self.store, keyspace, None).await;
            }
            // An operator keeps a copy of a backup under a name of their own.
            let manual: PathBuf = directory().join("before-upgrade.kvb");
            let first = bucket
                .state()
                .files
                .iter()
                .find(|(path, _)| path.extension().is_some_and(|it| it == "kvb"))
                .map(|it| it.1.clone());
            let is_kept: bool = !has_manual || bucket.state().files.contains_key(&manual);
            self.expect(CHECK, is_kept, "a manual backup was pruned");
            if let Some(content) = first.filter(|_| !has_manual) {
                has_manual = bucket.state().files.insert(manual.clone(), content).is_none();
            }
            let mut files: Files = bucket.state().files.clone();
            files.remove(&manual);
            let result = self.check_round(files, &mut checked, &mut seen).await;
            // A write of a tool that has died may still move the fence.
            if !matches!(result, Err(Error::Fenced)) {
                self.has_succeeded(CHECK, result).await;
            }
        }
        Ok(())
    }

    async fn check_round(
        &mut self,
        mut files: Files,
        checked: &mut Timestamp,
        seen: &mut BTreeSet<PathBuf>,
    ) -> Result<(), Failure> {
        let shelf: Shelf = Shelf::of(&files, directory())?;
        seen.extend(shelf.backups.iter().map(|(path, _)| path.clone()));
        self.expect(
            CHECK,
            shelf.backups.len() >= KEEP.min(seen.len()),
            "a full backup was pruned too early",
        );

        shelf.backups.iter().try_for_each(|(path, _)| Chain::open(&files, path)?.verify())?;
        let Some((_, oldest)) = shelf.backups.first() else { return Ok(()) };
        let changes: Vec<ChangeFile> = ChangeFile::list(&files, directory(), oldest.at)?;
        let mut points: Vec<Timestamp> = shelf
            .backups
            .iter()
            .map(|(_, it)| it.at)
            .chain(changes.iter().map(|it| it.to))
            .collect();
        points.sort_unstable();
        for at in &points[points.partition_point(|at| at <= checked)..] {
            let point = RestorePoint::find(&files, directory(), *at)?;
            self.expect(CHECK, point.header.at == *at, "a restore point cannot be reached");
            for name in [BUSY, BANK] {
                self.replay(&files, &point, (name, &format!("{name}.standby")), false).await?;
            }
            *checked = *at;
        }
        // With files missing or corrupt, a restore must fail, or still reach the point that was asked for.
        let goal: Timestamp = points[self.rng.index(points.len())];
        for _ in 0..self.rng.below(3) {
            let path: PathBuf =
                files.keys().nth(self.rng.index(files.len())).expect("there is one").clone();
            let mut content: Vec<u8> = files[&path].to_vec();
            let place: usize = self.rng.index(content.len());
            content[place] ^= 1;
            // Nothing may be left to tell of the goal if its own file is gone.
            let is_removed: bool = self.rng.chance(500_000)
                && changes.iter().any(|it| it.path == path && it.to != goal);
            _ = if is_removed { files.remove(&path) } else { files.insert(path, content.into()) };
        }
        let Ok(point) = Archive::open(&files, directory())?.find_intact(&files, goal) else {
            return Ok(());
        };
        self.expect(
            CHECK,
            point.header.at == goal,
            "a restore has silently gone to an earlier point",
        );
        let name: String = format!("restored.{}", self.store.now().as_nanos());
        let mut result = self.replay(&files, &point, (BUSY, &name), true).await;
        if result.is_ok() {
            result = self.check_undelete(&name).await;
        }
        self.change(KeyspaceChange::Purge(name)).await?;
        result
    }

    /// Brings a copy of a keyspace to a restore point, with tools that die, and compares it with the source.
    async fn replay(
        &mut self,
        files: &Files,
        point: &RestorePoint,
        (only, into): (&str, &str),
        completes: bool,
    ) -> Result<(), Failure> {
        let plan: Plan = Plan::of::<CallError>(&point.header, Some(only), Some(into))?;
        let run = async |tool: Cluster<Tool>, is_last: bool| {
            let mut replay = Replay::open(&tool, point.header.cluster, Some((only, into))).await?;
            replay.advance(files, directory(), point, || {}).await?;
            if completes {
                let restore = Restore::check_header(&tool, (&point.header, &plan), true).await?;
                replay.configure(&restore, &point.header).await?;
                for index in &restore.indexes {
                    index.create(&tool.store, |_| {}).await?;
                }
            }
            if completes && is_last { replay.complete().await } else { Ok(()) }
        };
        if self.rng.chance(300_000) {
            let tool: Cluster<Tool> = self.tool(Some(60));
            _ = until_death(&tool.store.clone(), run(tool, false)).await;
        }
        let tool: Cluster<Tool> = self.tool(None);
        until_death(&tool.store.clone(), run(tool, true)).await?;
        let (mut expected, found) =
            (self.reader.state(only, point.header.at).await?, self.reader.present(into).await?);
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
        if !completes {
            expected = State { keys: expected.keys, ..found.clone() };
        }
        let proof: Option<Proof> = (!point.changes.is_empty()).then_some(Proof::Restore);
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
