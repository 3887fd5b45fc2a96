//! Watches that stop and resume while clients write, and while the feed is turned off and on.
//!
//! Each client keeps a copy from a snapshot and its changes, and judges every event when it comes: by the versions of
//! its copy, by its own acknowledged writes, and by plain reads at the marks.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError};
use kv_task::{Store as _, StoreError as _, race};
use kv_types::feed::{Change, Feed, Operation};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::{Direction, Key, KeyRange, PageLimit, Value, WriteOp, WriteResult};
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{
    ErrorKind, Expiry, HashOp, Head, KeyOp, Lifetime, Only, Op, StringOp, When,
};
use kv_watch::{Commit, Cursor, Event, Start, Subject, Watch};

use super::tasks::{self, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::workload::{History, Workload, crashing};
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "feed";
/// The shortest that a feed may have, so that watches fall out of it.
const RETENTION_MS: u64 = 5_000;
/// The size of values that make a commit longer than a page.
const LARGE_BYTES: usize = 40 * 1024;

/// An error that is no mistake ends only the operation.
type Result<T = ()> = std::result::Result<T, CallError>;
/// The version, the string and the end of each key.
type Keys = BTreeMap<Bytes, (Timestamp, Option<Bytes>, Option<u64>)>;

/// The workload `feed`.
#[derive(Debug)]
pub(super) struct Feeds;

impl Workload for Feeds {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { rate_per_client: Some(10.0), ..crashing(NAME, 12) }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (mut share, scenario, seed) =
            (Share::new(scenario, &boot), scenario.clone(), boot.seed);
        tasks::client(&scenario.clone(), &boot, |store| async move {
            let program = Program { store, scenario, written: Mutex::default() };
            let [mut writes, mut watches] = ["writes", "watches"].map(|it| Rng::fork(seed, it, 0));
            while program
                .store
                .until_crash(race(
                    program.write(&mut share, &mut writes),
                    program.watch(&mut watches),
                ))
                .await
                .is_none()
            {}
            while program.see_an_expiry(&share).await.is_err() {
                program.store.sleep(Duration::from_millis(100)).await;
            }
            tasks::finish(&program.store, &program.scenario, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::OwnCommit, Proof::Copy, Proof::Resumption, Proof::Expiry])])
    }
}

struct Program {
    store: Store,
    scenario: Scenario,
    /// The acknowledged puts of this client that no watch has passed.
    written: Mutex<BTreeMap<Timestamp, BTreeMap<Bytes, Bytes>>>,
}

/// All that a watch has told.
struct Copy {
    subject: Subject,
    keys: Keys,
    /// The version of the snapshot, and the last cursor.
    first: Timestamp,
    cursor: Cursor,
    commits: BTreeMap<Timestamp, Vec<Change>>,
}

/// Half of the keys share a shard.
fn key(number: u64) -> Key {
    Key::new(if number.is_multiple_of(2) {
        format!("w/{number}")
    } else {
        format!("w/{{t}}{number}")
    })
}

impl Program {
    fn judge(&self, proof: Option<Proof>, mistake: Option<String>) {
        tasks::judge(&self.store, NAME, proof, mistake);
    }

    async fn set_feed(&self, is_on: bool) -> Result<bool> {
        let mut feed = Feed::default();
        feed.retention_ms = RETENTION_MS;
        kv_watch::set_feed(&self.store, KeyspaceId::DEFAULT, is_on.then_some(feed)).await
    }

    /// Writes until the liveness phase. The first client also looks after the feed.
    async fn write(&self, share: &mut Share, rng: &mut Rng) {
        let pause: u64 = (1e9 / self.scenario.workload.rate_per_client.unwrap_or(100.0)) as u64;
        let mut is_on: bool = share.client > 0;
        while self.store.next_operation(rng.exponential(pause), rng).await {
            if !is_on {
                is_on = self.set_feed(true).await.is_ok();
            } else if share.client == 0 && rng.chance(6_000) {
                // If the request outlived a crash, it could turn the feed off for good.
                self.store.cancel_crash();
                is_on = (self.set_feed(false).await, false).1;
            } else {
                _ = self.write_once(share, rng).await;
            }
        }
        while !is_on && self.set_feed(true).await.is_err() {
            self.store.sleep(Duration::from_millis(100)).await;
        }
    }

    async fn write_once(&self, share: &mut Share, rng: &mut Rng) -> Result {
        let padding: String = " ".repeat(if rng.chance(30_000) { LARGE_BYTES } else { 0 });
        let count: u64 = if padding.is_empty() { rng.between(1, 4) } else { 6 };
        let mut draw = |_| {
            (
                key(rng.below(self.scenario.workload.keys)).bytes,
                format!("{}{padding}", share.value()).into(),
            )
        };
        let puts: BTreeMap<Bytes, Bytes> = (0..count).map(&mut draw).collect();
        let (key, value) = puts
            .first_key_value()
            .map(|(key, it)| (Key::new(key.clone()), it.clone()))
            .expect("one");
        let soon = Expiry::After(1 + rng.below(900));
        let op: Op = match rng.below(12) {
            0 => return self.store.call(Call::Write(WriteOp::Delete { key })).await.map(drop),
            1 => Op::Key(KeyOp::Expire(soon, When::Always)),
            2 | 3 => Op::String(StringOp::Set(value, Only::Always, Lifetime::Until(soon))),
            4 => Op::Hash(HashOp::Set(vec![("field".into(), value)], Only::Always)),
            _ => {
                let put = |(key, value): (&Bytes, &Bytes)| TxnWrite {
                    key: Key::new(key.clone()),
                    value: Some(Value::String(value.clone())),
                };
                let call: Call = match puts.len() {
                    1 => {
                        Call::Write(WriteOp::Put { key: key.clone(), value: Value::String(value) })
                    }
                    _ => Call::WriteBatch {
                        age: Age(self.store.now().as_nanos()),
                        writes: puts.iter().map(put).collect(),
                    },
                };
                let (Answer::Written(WriteResult::Put { version })
                | Answer::Committed { commit_ts: Some(version) }) = self.store.call(call).await?
                else {
                    unreachable!("puts have a version")
                };
                self.written.lock().expect("no panic").insert(version, puts);
                tasks::note(&self.store, tasks::Event::Written(key));
                return Ok(());
            }
        };
        self.store.call(Call::Run { key, op: op.into(), at: None }).await.map(drop)
    }

    /// Keeps copies for ever, each until its watch fails for good.
    async fn watch(&self, rng: &mut Rng) {
        loop {
            let subject: Subject = match rng.below(5) {
                0 => Subject::Key(key(rng.below(self.scenario.workload.keys)).bytes),
                1 => Subject::prefix("w/{t}"),
                _ => Subject::prefix("w/"),
            };
            _ = self.keep_copy(subject, rng).await;
            self.store.sleep(Duration::from_millis(200)).await;
        }
    }

    async fn keep_copy(&self, subject: Subject, rng: &mut Rng) -> Result {
        let before = kv_watch::schema(&self.store).await?;
        let begin = |start: Start| {
            Watch::begin(self.store.clone(), KeyspaceId::DEFAULT, subject.clone(), start)
        };
        let (mut watch, mut keys): (Watch<Store>, Keys) =
            (begin(Start::Snapshot).await?, Keys::new());
        let cursor: Cursor = loop {
            match watch.next().await? {
                Event::Snapshot(page) => keys
                    .extend(page.into_iter().map(|(at, it)| (it.key, (at, it.value, it.expires)))),
                Event::Progress(cursor) => break cursor,
                Event::Commit(..) => {
                    self.judge(
                        None,
                        Some("a commit arrives before the feed's first watermark".into()),
                    );
                    return Ok(());
                }
            }
        };
        let mut copy = Copy {
            subject: subject.clone(),
            keys,
            first: cursor.version,
            cursor,
            commits: BTreeMap::new(),
        };
        let error: CallError = loop {
            match watch.next().await {
                Ok(Event::Commit(commit, cursor)) => {
                    self.judge(None, copy.take(commit, cursor).err())
                }
                Ok(Event::Progress(cursor)) if cursor.version >= copy.cursor.version => {
                    copy.cursor = cursor;
                    _ = self.compare(&mut copy).await;
                }
                Ok(event) => {
                    self.judge(None, Some(format!("{event:?} comes behind {}", copy.cursor)))
                }
                Err(error) if error.may_pass() => {}
                Err(error) => break error,
            }
            if rng.chance(30_000) {
                let is_scoped: bool = copy.cursor.version.millis().is_multiple_of(2);
                let text: String =
                    if is_scoped { watch.scoped(copy.cursor) } else { copy.cursor }.to_string();
                drop(watch);
                let away_ms: u64 = if rng.chance(100_000) { 2 * RETENTION_MS } else { 1_000 };
                self.store.sleep(Duration::from_millis(rng.below(away_ms))).await;
                let stored: Cursor = text.parse().expect("it is a cursor");
                if is_scoped {
                    self.resume_elsewhere(stored).await;
                }
                match begin(Start::Resume(stored)).await {
                    Ok(resumed) => watch = resumed,
                    Err(error) => break error,
                }
                self.judge(Some(Proof::Resumption), None);
            }
        };
        // A refusal needs a cause: the age of the cursor, or a change of the feed.
        let (after, now) =
            (kv_watch::schema(&self.store).await?, tasks::timestamp(&self.store).await?);
        let is_steady: bool = before.followed >= after.schema.version
            && after.schema.feed(KeyspaceId::DEFAULT).is_some();
        let is_due: bool = error.kind() == Some(ErrorKind::CursorTooOld)
            && copy.cursor.version
                < Timestamp::at_millis(now.millis().saturating_sub(RETENTION_MS));
        let is_wrong: bool = is_steady && !is_due && !error.may_pass();
        self.judge(
            None,
            is_wrong.then(|| format!("at {now}, the cursor {} is refused: {error}", copy.cursor)),
        );
        Ok(())
    }

    /// A watch of more keys must reject the cursor, or it would miss their earlier changes.
    async fn resume_elsewhere(&self, cursor: Cursor) {
        let watch = Watch::begin(
            self.store.clone(),
            KeyspaceId::DEFAULT,
            Subject::prefix(""),
            Start::Resume(cursor),
        );
        let is_accepted: bool = watch.await.is_ok();
        self.judge(
            None,
            is_accepted.then(|| format!("a watch of another prefix accepts the cursor {cursor}")),
        );
    }

    /// Compares a copy with the client's own writes, and with the keys at its cursor.
    async fn compare(&self, copy: &mut Copy) -> Result {
        let at: Timestamp = copy.cursor.version;
        let passed: Vec<_> = {
            let mut written = self.written.lock().expect("no panic");
            let later = written.split_off(&at.after(1));
            std::mem::replace(&mut *written, later)
                .into_iter()
                .filter(|(version, _)| *version > copy.first)
                .collect()
        };
        for (version, mut puts) in passed {
            puts.retain(|key, _| copy.subject.contains(key));
            let told = copy.commits.get(&version).into_iter().flatten();
            let is_equal: bool = told
                .map(|it| (&it.key, it.value.as_ref()))
                .eq(puts.iter().map(|it| (it.0, Some(it.1))));
            let mistake = (!is_equal).then(|| {
                format!(
                    "the commit {version} of {:?} is reported incorrectly by the feed",
                    puts.keys()
                )
            });
            self.judge(Some(Proof::OwnCommit), mistake);
        }
        let (mut stored, mut rest) = (Keys::new(), Some(KeyRange::prefix("w/")));
        while let Some(range) = rest {
            let (limit, string_bytes_max, direction) =
                (PageLimit::MAX, u32::MAX, Direction::Forward);
            let list =
                Call::ListAt { range: range.clone(), at, limit, string_bytes_max, direction };
            let Answer::Page(page) = self.store.call(list).await? else {
                unreachable!("a listing has pages")
            };
            for row in page.rows.into_iter().filter(|row| copy.subject.contains(&row.key.bytes)) {
                let Head { string, expires, .. } = Head::from_value(&row.found.value)?;
                stored.insert(row.key.bytes, (row.found.version, string, expires));
            }
            rest = page.next.map(|start| KeyRange { start, ..range });
        }
        let mut living: Keys = copy.keys.clone();
        living.retain(|_, (.., end)| end.is_none_or(|end| at.millis() < end));
        let differing =
            stored.keys().chain(living.keys()).find(|key| stored.get(*key) != living.get(*key));
        self.judge(
            Some(Proof::Copy),
            differing.map(|key| format!("at {at}, the copy of {key:?} is wrong")),
        );
        Ok(())
    }

    /// Returns when a key that nobody touches is told as expired. If it never is, the run does not converge.
    async fn see_an_expiry(&self, share: &Share) -> Result {
        let key = Key::new(format!("w-last/{}", share.client));
        let subject = Subject::Key(key.bytes.clone());
        let mut watch: Watch<Store> =
            Watch::begin(self.store.clone(), KeyspaceId::DEFAULT, subject, Start::Now).await?;
        let op = Op::String(StringOp::Set(
            "last".into(),
            Only::Always,
            Lifetime::Until(Expiry::After(100)),
        ));
        self.store.call(Call::Run { key, op: op.into(), at: None }).await?;
        while !matches!(watch.next().await?, Event::Commit(commit, _) if commit.changes[0].effect() == "expire")
        {
        }
        self.judge(Some(Proof::Expiry), None);
        Ok(())
    }
}

impl Copy {
    /// Follows a commit. Each change must begin at the version that the copy has, so none was missed or repeated.
    fn take(&mut self, commit: Commit, cursor: Cursor) -> std::result::Result<(), String> {
        let Commit { version, changes, .. } = commit;
        if version <= self.cursor.version {
            return Err(format!("the commit {version} arrives after the cursor {}", self.cursor));
        }
        for Change { key, operations, previous, kind, value, expires, .. } in
            changes.iter().cloned()
        {
            let tells_expiry: bool = operations.first() == Some(&Operation::Expired);
            let is_right: bool = match self.keys.remove(&key) {
                Some((old, _, end)) => {
                    previous == Some(old)
                        && tells_expiry == end.is_some_and(|end| end <= version.millis())
                }
                // A snapshot does not show a key that has expired, and is yet to be told so.
                None => previous.map_or(!tells_expiry, |old| tells_expiry && old <= self.first),
            };
            if !is_right || !self.subject.contains(&key) {
                return Err(format!(
                    "{operations:?} of {key:?} at {version}, after {previous:?}, contradicts the watcher's copy"
                ));
            }
            self.keys.extend(kind.map(|_| (key, (version, value, expires))));
        }
        self.commits.insert(version, changes);
        self.cursor = cursor;
        Ok(())
    }
}
