//! The true state at each revision, from plain reads and the change feed. Neither uses the history of the etcd API.

use std::fmt::Debug;
use std::sync::Mutex;

use kv_etcd::messages::KeyValue;
use kv_etcd::{Result, Status};
use kv_router::Call;
use kv_task::etcd::Home;
use kv_task::{Store as _, answer};
use kv_types::feed::{Feed, Position, Question};
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Found, Key, KeyRange, PageLimit, Row, Value, WriteOp};
use kv_types::revision::{self, Header};

use super::CHECK;
use super::model::State;
use crate::kv::clients::tasks::{self, Proof, Store};

pub(super) struct Oracle {
    pub(super) store: Store,
    pub(super) home: Home,
    /// None if revisions follow the clock.
    commits: Option<Mutex<Commits>>,
}

/// The commits that have changed etcd keys. The first one has revision 2.
struct Commits {
    timestamps: Vec<Timestamp>,
    /// They are complete up to here.
    read_to: Position,
}

impl Oracle {
    /// A client must not write before it has its oracle.
    pub(super) async fn open(store: Store, home: Home, counts_writes: bool) -> Result<Self> {
        let mut oracle = Self { store, home, commits: None };
        if counts_writes {
            let read_to = Position::behind(oracle.origin().await?);
            oracle.commits = Some(Mutex::new(Commits { timestamps: Vec::new(), read_to }));
        }
        Ok(oracle)
    }

    /// A timestamp that is after the start of the feed, and before the first write of any client.
    async fn origin(&self) -> Result<Timestamp> {
        let key = Key { keyspace: self.home.keyspace, bytes: "origin".into() };
        loop {
            if let Some(found) =
                answer::found(self.store.call(Call::Get { key: key.clone() }).await?)
            {
                return Ok(found.version);
            }
            kv_watch::set_feed(&self.store, self.home.keyspace, Some(Feed::OF_BACKUPS)).await?;
            let now: Timestamp = tasks::timestamp(&self.store).await?;
            self.changes(Position::behind(now), now).await?;
            let create =
                WriteOp::Cas { key: key.clone(), expect: Expect::Absent, value: Value::string("") };
            self.store.call(Call::Write(create)).await?;
        }
    }

    pub(super) fn counts_writes(&self) -> bool {
        self.commits.is_some()
    }

    /// The timestamps of the next changes in the feed, and the place after them.
    pub(super) async fn changes(
        &self,
        from: Position,
        until: Timestamp,
    ) -> Result<(Vec<Timestamp>, Position)> {
        let range = KeyRange::prefix("{e}").within(self.home.keyspace);
        let question = Question { range, from, until: Some(until), wants_values: false };
        let page = answer::changes(
            self.store.call(Call::Changes(self.home.shard(), question.into())).await?,
        );
        Ok((page.changes.iter().map(|(at, _)| *at).collect(), page.next))
    }

    /// The current revision.
    pub(super) async fn now(&self) -> Result<i64> {
        let now: Timestamp = tasks::timestamp(&self.store).await?;
        let Some(commits) = &self.commits else { return Ok(revision::of(now)) };
        loop {
            let from: Position = commits.lock().expect("no thread panics").read_to.clone();
            if from.mark() >= now {
                return Ok(self.revision_at(now));
            }
            let (timestamps, next) = self.changes(from.clone(), now).await?;
            let mut commits = commits.lock().expect("no thread panics");
            if commits.read_to == from {
                commits.timestamps.extend(timestamps);
                commits.timestamps.dedup();
                commits.read_to = next;
            }
        }
    }

    fn revision_at(&self, at: Timestamp) -> i64 {
        let Some(commits) = &self.commits else { return revision::of(at) };
        1 + commits.lock().expect("no thread panics").timestamps.partition_point(|it| *it <= at)
            as i64
    }

    /// The last known timestamp with the state of a revision.
    async fn timestamp_of(&self, revision: i64) -> Result<Timestamp> {
        let Some(commits) = &self.commits else { return Ok(revision::timestamp(revision)) };
        let now: i64 = self.now().await?;
        let exists: bool = (1..=now).contains(&revision);
        self.require(exists, || {
            format!("a response has revision {revision}, but the writes so far make {now}")
        });
        let commits = commits.lock().expect("no thread panics");
        let next: Timestamp =
            commits.timestamps.get(revision as usize - 1).copied().unwrap_or(commits.read_to.at);
        exists.then_some(Timestamp(next.0 - 1)).ok_or(Status::FUTURE)
    }

    pub(super) async fn state(&self, prefix: &str, revision: i64) -> Result<State> {
        let at: Timestamp = self.timestamp_of(revision.max(1)).await?;
        let mut state = State::new();
        let mut rest = Some(KeyRange::prefix(format!("{{e}}{prefix}")).within(self.home.keyspace));
        while let Some(range) = rest {
            let scan = Call::ScanAt { range: range.clone(), at, limit: PageLimit::MAX };
            let page = answer::page(self.store.call(scan).await?);
            for Row { key, found: Found { version, value: Value::String(bytes) } } in page.rows {
                let (key, mod_revision) = (key.bytes.slice(3..), self.revision_at(version));
                let (Header { create_revision, write_count, lease }, value) =
                    Header::decode_at(mod_revision, bytes);
                let kv = KeyValue {
                    key: key.clone(),
                    create_revision,
                    mod_revision,
                    version: write_count,
                    value,
                    lease,
                };
                state.insert(key, kv);
            }
            rest = page.next.map(|start| KeyRange { start, ..range });
        }
        Ok(state)
    }

    pub(super) fn require(&self, holds: bool, mistake: impl FnOnce() -> String) {
        tasks::judge(&self.store, CHECK, None, (!holds).then(mistake));
    }

    pub(super) fn equal<T: PartialEq + Debug>(&self, what: &str, found: &T, expected: &T) {
        self.require(found == expected, || {
            let [found, expected] = [found, expected]
                .map(|it| crate::engine::readable(&format!("{it:?}").replace('.', "")));
            let same: usize =
                found.bytes().zip(expected.bytes()).take_while(|(one, other)| one == other).count();
            // The excerpts must reach the difference.
            let from: usize =
                found[..same].rfind("key value").unwrap_or(0).max(same.saturating_sub(60));
            format!(
                "{what} has `{:.90}` where the model has `{:.90}`",
                &found[from..],
                &expected[from..]
            )
        });
    }

    pub(super) fn prove(&self, proof: Proof) {
        tasks::judge(&self.store, CHECK, Some(proof), None);
    }
}
