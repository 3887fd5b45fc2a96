//! Backups into one directory, and restores of any of them into new keyspaces.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use kv_router::CallError;
use kv_task::{Handle as _, Store as _, StoreError as _};
use kv_transfer::{Backup, Chain, Cluster, Error, Plan, Restore, Shelf};
use kv_types::id::{ClusterId, Timestamp};
use kv_types::keyspace::{HOLD_MS, KeyspaceChange};
use kv_types::time::Instant;
use kv_types::values::ErrorKind;
use kv_types::wire::Refusal;

use super::model::State;
use super::tasks::{self, Proof};
use super::tool::Tool;
use super::{BUSY, Failure, PAUSE, Program, Result};
use crate::engine::{Draw as _, FaultKind};

const CHECK: &str = "restores";
/// A keyspace that is dropped under a backup.
const PASSING: &str = "passing";

type Directory = BTreeMap<PathBuf, Bytes>;

/// The backups so far.
#[derive(Default)]
pub(super) struct Archive {
    files: Directory,
    /// Each file with the sources at its moment, the oldest first.
    moments: Vec<(PathBuf, Vec<State>)>,
}

impl Program {
    pub(super) async fn back_up(&mut self, archive: &mut Archive) -> Result<(), Failure> {
        let (tool, began): (Cluster<Tool>, Instant) = (self.tool(None), self.store.now());
        let (mut backup, unheld) = Backup::begin(&tool, ClusterId(1)).await?;
        // At the time limit some shards may not know of the hold, and a full disk ends it.
        let is_held: bool = unheld.is_none()
            && self.store.now() < began + tool.store.time_limit()
            && self.scenario.faults.iter().all(|fault| fault.kind() != FaultKind::DiskFull);
        let mut count: u32 = 0;
        let result = loop {
            count += 1;
            let error: CallError = match self.attempt(&mut backup, archive, count == 1).await {
                Err(Error::Store(error)) => error,
                result => break result,
            };
            let is_too_old = matches!(error, CallError::Refused(Refusal::SnapshotTooOld { .. }));
            let is_lost: bool = is_too_old || error.kind() == Some(ErrorKind::NoKeyspace);
            let goes_on: bool = backup.may_begin_again(&error);
            let is_right: bool = !(is_held && is_too_old) && goes_on == (is_lost && count < 3);
            self.expect(CHECK, is_right, &format!("attempt {count} of a backup: {error}"));
            if !goes_on {
                break if is_lost { Ok(()) } else { Err(error.into()) };
            }
        };
        backup.end().await;
        result
    }

    async fn attempt(
        &mut self,
        backup: &mut Backup<'_, Tool>,
        archive: &mut Archive,
        is_first: bool,
    ) -> Result<(), Failure> {
        let loses_keyspace: bool = self.rng.chance(100_000);
        if loses_keyspace {
            self.change(KeyspaceChange::Create(PASSING.into(), Vec::new())).await?;
        }
        let newest: Option<PathBuf> = Shelf::of(&archive.files, Path::new("."))?.newest()?;
        let before: Timestamp = tasks::timestamp(&self.store).await?;
        let attempt = backup.attempt(&archive.files, newest.as_deref()).await?;
        let at: Timestamp = attempt.header.at;
        let is_recent: bool =
            at >= before && newest.as_ref() == archive.moments.last().map(|(path, _)| path);
        self.expect(CHECK, is_recent, "a backup does not use the latest snapshot or base backup");
        if loses_keyspace {
            self.change(KeyspaceChange::Purge(PASSING.into())).await?;
        } else if is_first {
            self.stall(archive.moments.len()).await;
        }
        let mut file: Vec<u8> = Vec::new();
        attempt.save(&mut file, |_| {}).await?;
        let mut states: Vec<State> = Vec::new();
        for (name, _) in self.sources() {
            states.push(self.reader.state(name, at).await?);
        }
        // The names say nothing of the order.
        let path = PathBuf::from(format!("{}.kvb", self.rng.next_u64()));
        archive.files.insert(path.clone(), file.into());
        archive.moments.push((path, states));
        Ok(())
    }

    /// Lets the writers go on: sometimes beyond the retention, and once in a long run beyond a hold's own time.
    async fn stall(&mut self, backup_count: usize) {
        let hold: u64 = HOLD_MS * 1_000_000;
        let nanos: u64 = match backup_count {
            2 if self.scenario.safety >= hold * 3 / 2 => hold * 5 / 4,
            2.. if self.rng.chance(150_000) => 3 * self.scenario.cluster.retention,
            _ => self.rng.below(500_000_000),
        };
        let end: Instant = self.store.now() + Duration::from_nanos(nanos);
        while self.store.now() < end && !self.store.is_final() {
            self.store.sleep(PAUSE).await;
        }
    }

    pub(super) async fn restore(&mut self, Archive { files, moments }: &Archive) -> Result {
        let Some(newest) = moments.len().checked_sub(1) else { return Ok(()) };
        let (path, states) = &moments[self.rng.index(2 * moments.len()).min(newest)];
        self.damage(files, path);
        let mut states: Vec<State> = states.clone();
        if self.rng.chance(500_000) {
            states.remove(self.rng.index(states.len()));
        }
        let suffix: u64 = self.store.now().as_nanos();
        let renamed = |name: &str| [name.into(), format!("{name}.{suffix}")];
        let names: Vec<[String; 2]> =
            states.iter().map(|state| renamed(&state.keyspace.name)).collect();
        let mut resumes: bool = false;
        loop {
            self.check_time()?;
            let result = restore(self.tool(Some(120)), (files, path), &names, resumes).await;
            if self.has_succeeded(CHECK, result).await {
                break;
            }
            resumes = true;
        }
        let mut has_lasting_key: bool = false;
        for (expected, [_, name]) in states.into_iter().zip(&names) {
            let found: State = self.insist(|| self.reader.present(name)).await?;
            has_lasting_key |= expected.keyspace.name != BUSY && !found.keys.is_empty();
            tasks::judge(&self.store, CHECK, Some(Proof::Restore), expected.difference(&found));
        }
        if has_lasting_key {
            let result = restore(self.tool(None), (files, path), &names, false).await;
            self.expect(CHECK, result.is_err(), "a restore overwrote existing keys");
        }
        for [_, name] in names {
            self.change(KeyspaceChange::Purge(name)).await?;
        }
        Ok(())
    }

    /// Reads a copy of a backup that has a wrong bit, or has lost its end.
    fn damage(&mut self, files: &Directory, path: &Path) {
        let (mut bytes, mut files): (Vec<u8>, Directory) = (files[path].to_vec(), files.clone());
        match self.rng.index(bytes.len()) {
            place if self.rng.chance(200_000) => bytes.truncate(place),
            place => bytes[place] ^= 1 << self.rng.below(8),
        }
        files.insert(path.into(), bytes.into());
        let read = Chain::open(&files, path).and_then(|mut chain| {
            while chain.next_record()?.is_some() {}
            Ok(())
        });
        self.expect(CHECK, read.is_err(), "a corrupt backup was accepted as valid");
    }
}

/// One run of `kv restore`, but with `--only` and `--into` for several keyspaces.
pub(super) async fn restore(
    tool: Cluster<Tool>,
    (files, path): (&Directory, &Path),
    names: &[[String; 2]],
    resumes: bool,
) -> Result<(), Failure> {
    let (chain, mut plan) = (Chain::open(files, path)?, Plan::default());
    for [only, into] in names {
        plan.spaces.extend(Plan::of::<CallError>(&chain.header, Some(only), Some(into))?.spaces);
    }
    let restore = Restore::check(&tool, (chain, &plan), resumes, || {}).await?;
    restore.write(files, path, |_| {}).await?;
    for index in &restore.indexes {
        index.create(&tool.store, |_| {}).await?;
    }
    Ok(())
}
