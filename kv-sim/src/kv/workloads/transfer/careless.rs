//! What a careless operator does to the backups of the workload [`recovery`](super::recovery).

use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use kv_router::Call;
use kv_task::{Store as _, StoreError as _, answer, catalog};
use kv_transfer::job::{Existing, Job, Mode, Source};
use kv_transfer::{Archive, Backup, Chain, Error, Flaw, Shelf};
use kv_types::feed::{Feed, Position, Question};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, KeyRange, Value, WriteOp};
use kv_types::values::ErrorKind;
use kv_types::{lease, ring};

use super::bucket::Bucket;
use super::recovery::{CHECK, Files, directory, request, until_death};
use super::{BUSY, Failure, LEDGER, Program, Result, model, tasks};
use crate::engine::Draw as _;

/// The keys of the ledger that the operator writes.
const LEDGER_KEYS: u64 = 4;

impl Program {
    fn ledger_key(&mut self, keyspace: KeyspaceId) -> Key {
        Key { keyspace, bytes: model::key(self.rng.below(LEDGER_KEYS)) }
    }

    async fn set(&self, key: Key, value: Option<Value>) -> Result {
        let write = match value {
            Some(value) => WriteOp::Put { key, value },
            None => WriteOp::Delete { key },
        };
        self.store.call(Call::Write(write)).await.map(drop)
    }

    pub(super) async fn write_ledger(&mut self, ledger: KeyspaceId) -> Result {
        let value = self.rng.chance(600_000).then(|| Value::String(model::value(&mut self.rng)));
        let key = self.ledger_key(ledger);
        self.set(key, value).await
    }

    /// Rolls the ledger and the schedule's own state back, and returns the period that feeds must no longer show.
    ///
    /// That is all a runner can see of a start from copies of the disks. The disks themselves stay, because the checks
    /// of Raft and of durability rightly reject a cluster that forgets commits.
    pub(super) async fn roll_back(
        &self,
        ledger: KeyspaceId,
        copied_at: Timestamp,
    ) -> Result<Range<Timestamp>> {
        let system = self.id_of(lease::KEYSPACE).await?;
        let mut keys: Vec<Key> = ["restoring/ changes", "restoring/ full"]
            .map(|name| Key { keyspace: system, bytes: name.into() })
            .into();
        keys.extend(
            (0..LEDGER_KEYS).map(|number| Key { keyspace: ledger, bytes: model::key(number) }),
        );
        for key in keys {
            let old = answer::found(
                self.store.call(Call::GetAt { key: key.clone(), at: copied_at }).await?,
            );
            self.set(key, old.map(|found| found.value)).await?;
        }
        Ok(copied_at..tasks::timestamp(&self.store).await?)
    }

    /// Takes a backup into the schedule's directory, perhaps of a past moment, and returns its path.
    pub(super) async fn back_up_by_hand(
        &mut self,
        bucket: &Bucket,
        past: Timestamp,
    ) -> Result<PathBuf, Failure> {
        let tool = self.tool(None);
        let cluster = answer::map(self.store.call(Call::Map).await?).map.cluster;
        let at = self.rng.chance(300_000).then_some(past);
        let (mut backup, _) = Backup::begin_at(&tool, cluster, at).await?;
        let save = async {
            let attempt = backup.attempt(bucket, None).await?;
            let files = bucket.state().files.clone();
            let name =
                Shelf::of(&files, directory())?.name_for(&files, directory(), &attempt.header)?;
            let mut content: Vec<u8> = Vec::new();
            attempt.save(&mut content, |_| {}).await?;
            bucket.state().files.insert(directory().join(&name), content.into());
            Ok(directory().join(name))
        };
        let result = save.await;
        backup.end().await;
        result
    }

    /// Adds a backup from the middle of a file with patches, as if the schedule had not noticed it, and restores the
    /// end of that file.
    pub(super) async fn restore_past_unnoticed_backup(
        &mut self,
        mut files: Files,
        file: &kv_transfer::ChangeFile,
    ) -> Result<(), Failure> {
        let tool = self.tool(None);
        let cluster = answer::map(self.store.call(Call::Map).await?).map.cluster;
        let middle = Timestamp(file.from.0.midpoint(file.to.0));
        let attempt =
            Backup::without_hold(&tool, cluster, Some(middle)).attempt(&files, None).await?;
        let path: PathBuf = directory().join(attempt.header.file_name());
        let mut content: Vec<u8> = Vec::new();
        // Nothing holds the versions of that moment.
        if attempt.save(&mut content, |_| {}).await.is_err() {
            return Ok(());
        }
        files.insert(path, content.into());

        let name: String = format!("past-backup.{}", self.store.now().as_nanos());
        let source = Source::Directory(directory().into(), Some(file.to));
        let result =
            self.restore_and_compare(&files, &request(source, Mode::Restore, [BUSY, &name])).await;
        self.change(KeyspaceChange::Purge(name)).await?;
        result.map(drop)
    }

    /// Deletes and corrupts some files, but leaves a trace of the restore point `goal`.
    pub(super) fn damage_files(&mut self, files: &mut Files, goal: Timestamp) {
        let changes =
            kv_transfer::ChangeFile::list(files, directory(), Timestamp(0)).unwrap_or_default();
        let backups = Shelf::of(files, directory()).unwrap_or_default().backups;
        let mut all: Vec<(PathBuf, Timestamp)> =
            changes.into_iter().map(|file| (file.path, file.to)).collect();
        all.extend(backups.into_iter().map(|(path, header)| (path, header.at)));
        for _ in 0..self.rng.index(3).min(all.len()) {
            let (path, point) = all.swap_remove(self.rng.index(all.len()));
            let mut content: Vec<u8> = files.remove(&path).unwrap_or_default().into();
            if point == goal || self.rng.chance(500_000) {
                let place = self.rng.index(content.len());
                content[place] ^= 1;
                files.insert(path, content.into());
            }
        }
    }

    /// Loads one backup and stops before the end, or dies. Then resumes with the same one or a later one.
    pub(super) async fn resume_with_another_backup(
        &mut self,
        files: &Files,
        name: &str,
    ) -> Result<(), Failure> {
        let backups = Shelf::of(files, directory())?.backups;
        let mut places = [self.rng.index(backups.len()), self.rng.index(backups.len())];
        places.sort_unstable();
        let [first, second] = places.map(|place| Source::File(backups[place].0.clone()));
        let only = [BUSY, LEDGER][self.rng.index(2)];
        let (tool, interrupted) =
            (self.tool(Some(60)), request(first, Mode::Restore, [only, name]));
        let load = async { Job::open(&tool, files, &interrupted, &|_| {}).await?.load().await };
        _ = until_death(&tool.store, load).await;
        self.restore_and_compare(files, &request(second, Mode::Restore, [only, name]))
            .await
            .map(drop)
    }

    /// Restores into an empty keyspace, which another client begins to use at the last moment.
    pub(super) async fn restore_into_used_keyspace(
        &mut self,
        files: &Files,
        name: &str,
    ) -> Result<(), Failure> {
        catalog::change(&self.tool(None).store, KeyspaceChange::Create(name.into(), Vec::new()))
            .await?;
        let mut tool = self.tool(None);
        let stray = Key { keyspace: self.id_of(name).await?, bytes: "stray".into() };
        tool.store.stray = Some(stray.clone());
        let mut request =
            request(Source::Directory(directory().into(), None), Mode::Restore, [LEDGER, name]);
        request.existing = Existing::Refuse;
        let load = async { Job::open(&tool, files, &request, &|_| {}).await?.load().await };
        match until_death(&tool.store, load).await {
            Err(Error::Refused(..)) => return Ok(()),
            result => result?,
        }
        let found = answer::found(self.store.call(Call::Get { key: stray }).await?);
        self.expect(CHECK, found.is_none(), "a restore has mixed its keys with those of a client");
        Ok(())
    }

    /// Turns on a feed where only the backup had one. Watchers must get the later changes, and no earlier ones.
    pub(super) async fn watch_ledger(&mut self, ledger: KeyspaceId) -> Result {
        let schema = catalog::schema(&self.store).await?.schema;
        if schema.feed(ledger).is_some() || !schema.records_changes(ledger) {
            return Ok(());
        }
        let key = self.ledger_key(ledger);
        let before = tasks::timestamp(&self.store).await?;
        self.set(key.clone(), Some(Value::String(Bytes::new()))).await?;
        if kv_watch::set_feed(&self.store, ledger, Some(Feed::default())).await? {
            let after = tasks::timestamp(&self.store).await?;
            let shard = ring::shard_of(&key, self.scenario.cluster.shards);
            for (start, expected) in [(before, Some(ErrorKind::CursorTooOld)), (after, None)] {
                let range = KeyRange::from(..).within(ledger);
                let question = Question {
                    range,
                    from: Position::behind(start),
                    until: Some(after),
                    wants_values: false,
                };
                let found = match self.store.call(Call::Changes(shard, question.into())).await {
                    Ok(_) => None,
                    Err(error) => Some(error.kind().ok_or(error)?),
                };
                self.expect(
                    CHECK,
                    found == expected,
                    &format!("a watch gives {found:?} instead of {expected:?}"),
                );
            }
        }
        Ok(())
    }
}

/// What `kv backup verify` does. Returns the first and the last point that change files lead to.
pub(super) fn verify(files: &Files) -> Result<Option<[Timestamp; 2]>, Flaw> {
    let mut shelf = Shelf::of(files, directory())?;
    shelf.flaws.pop().map_or(Ok(()), Err)?;
    shelf.backups.iter().try_for_each(|(path, _)| Chain::open(files, path)?.verify())?;
    let changes = Archive::open(files, directory())?.verify_changes(files, || {})?;
    Ok(changes.map(|(_, points)| points))
}
