//! The client that works on keys of its own in the keyspaces of others, also in those that were just dropped.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_router::{Answer, Call, CallError};
use kv_task::{Store as _, StoreError as _};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::op::{Direction, Key, KeyRange, PageLimit};
use kv_types::values::{Done, ErrorKind, Head, KeyOp, Kind, Lifetime, Moment, Op, Output};
use kv_types::wire::Refusal;

use super::model::{Fact, Ran};
use super::{Client, Result, SHARED, tasks};
use crate::engine::Draw as _;
use crate::kv::checks::plain::{self, KINDS};

/// The number of keyspaces and of writes that a worker remembers.
const KEYSPACES_MAX: usize = 5;
const WRITES_MAX: usize = 24;

struct Worker<'a> {
    client: &'a mut Client,
    /// The keyspaces, the one that was seen last first.
    keyspaces: Vec<KeyspaceId>,
    writes: Vec<(Key, Kind, Timestamp)>,
}

pub(super) async fn run(client: &mut Client) {
    let mut worker = Worker { client, keyspaces: Vec::new(), writes: Vec::new() };
    while worker.client.next_operation(1).await {
        worker.client.begin(false);
        match worker.client.rng.below(20) {
            draw if draw < 3 || worker.keyspaces.is_empty() => worker.look().await,
            3..5 => worker.batch().await,
            5 => _ = worker.list().await,
            6..9 if !worker.writes.is_empty() => _ = worker.read_old().await,
            6..12 => _ = worker.read().await,
            _ => _ = worker.update().await,
        }
    }
}

impl Worker<'_> {
    async fn look(&mut self) {
        for keyspace in self.client.view().await.catalog.keyspaces {
            if keyspace.name.starts_with(SHARED) {
                self.keyspaces.retain(|id| *id != keyspace.id);
                self.keyspaces.insert(0, keyspace.id);
            }
        }
        self.keyspaces.truncate(KEYSPACES_MAX);
    }

    fn key(&self, keyspace: KeyspaceId, number: u64) -> Key {
        Key { keyspace, ..Key::new(format!("{}/{number}", self.client.number)) }
    }

    fn draw_key(&mut self) -> (Key, Kind) {
        let (rng, count) = (&mut self.client.rng, self.keyspaces.len());
        let (place, number): (usize, u64) =
            (rng.index(count).min(rng.index(count)), rng.below(self.client.scenario.workload.keys));
        (self.key(self.keyspaces[place], number), KINDS[number as usize % KINDS.len()])
    }

    /// Tells the model of a call that has failed before it reached a log.
    fn refused(&self, steps: Vec<(Key, Op)>, error: &CallError) {
        self.client.tell(match (error, error.kind()) {
            (CallError::UnknownOutcome { .. }, _) => Fact::Unknown(steps),
            (_, Some(kind)) => Fact::Refused { steps, kind, is_logged: false },
            (_, None) => return,
        });
    }

    async fn call(&self, key: &Key, op: &Op, at: Option<Timestamp>) -> Result<Done> {
        self.client
            .run(key, op, at)
            .await
            .inspect_err(|error| self.refused(vec![(key.clone(), op.clone())], error))
    }

    fn ran(&self, key: Key, op: Op, done: Done, moments: [Moment; 2]) {
        self.client.tell(match done.result.map_err(|error| error.kind) {
            Err(kind @ (ErrorKind::NoKeyspace | ErrorKind::KeyspaceFull)) => {
                Fact::Refused { steps: vec![(key, op)], kind, is_logged: true }
            }
            result => Fact::Ran(Ran { key, op, moments, result: Some(result) }),
        });
    }

    async fn update(&mut self) -> Result {
        let (key, kind) = self.draw_key();
        let op: Op = plain::draw_update(&mut self.client.rng, kind);
        let done: Done = self.call(&key, &op, None).await?;
        let moment: Moment = done.moment.expect("an update has a moment");
        if done.result.is_ok() {
            self.writes.insert(0, (key.clone(), kind, moment.at));
            self.writes.truncate(WRITES_MAX);
            tasks::note(&self.client.store, tasks::Event::Written(key.clone()));
        }
        self.ran(key, op, done, [moment; 2]);
        Ok(())
    }

    async fn read(&mut self) -> Result {
        let (key, kind) = self.draw_key();
        let op: Op = plain::draw_read(&mut self.client.rng, kind);
        let before: Timestamp = tasks::timestamp(&self.client.store).await?;
        let done: Done = self.call(&key, &op, None).await?;
        let after: Timestamp = tasks::timestamp(&self.client.store).await?;
        self.ran(key, op, done, [before.into(), after.into()]);
        Ok(())
    }

    /// Reads a key as of an earlier write.
    async fn read_old(&mut self) -> Result {
        let (key, kind, at) = self.writes[self.client.rng.index(self.writes.len())].clone();
        let op: Op = plain::draw_read(&mut self.client.rng, kind);
        match self.call(&key, &op, Some(at)).await {
            Err(CallError::Refused(Refusal::SnapshotTooOld { .. })) => {
                let now: Timestamp = tasks::timestamp(&self.client.store).await?;
                self.client.tell(Fact::Forgotten { key, at, now });
            }
            done => self.ran(key, op, done?, [at.into(); 2]),
        }
        Ok(())
    }

    /// Asks a listing for the expiries of all own keys.
    async fn list(&mut self) -> Result {
        let ((any, _), op) = (self.draw_key(), Op::Key(KeyOp::ExpiresAt));
        let at: Timestamp = tasks::timestamp(&self.client.store).await?;
        let range: KeyRange =
            KeyRange::prefix(format!("{}/", self.client.number)).within(any.keyspace);
        let call = Call::ListAt {
            range,
            at,
            limit: PageLimit::MAX,
            string_bytes_max: 0,
            direction: Direction::Forward,
        };
        let answer = self
            .client
            .store
            .call(call)
            .await
            .inspect_err(|error| self.refused(vec![(any.clone(), op.clone())], error));
        let Answer::Page(page) = answer? else { unreachable!("it was asked for") };
        let keys =
            (0..self.client.scenario.workload.keys).map(|number| self.key(any.keyspace, number));
        for key in keys.filter(|key| page.next.as_ref().is_none_or(|next| key < next)) {
            let head = page
                .rows
                .iter()
                .find(|row| row.key == key)
                .map(|row| Head::from_value(&row.found.value));
            let end: i64 =
                head.transpose()?.map_or(-2, |head| head.expires.map_or(-1, u64::cast_signed));
            self.ran(
                key,
                op.clone(),
                Done { moment: None, result: Ok(Output::Int(end)) },
                [at.into(); 2],
            );
        }
        Ok(())
    }

    /// Writes to several keyspaces at once, one of which may be dropped or full.
    async fn batch(&mut self) {
        let mut writes: BTreeMap<Key, Option<Bytes>> = BTreeMap::new();
        for _ in 0..self.client.rng.between(1, 3) {
            let ((key, kind), rng) = (self.draw_key(), &mut self.client.rng);
            writes.insert(
                key,
                (kind == Kind::String || rng.chance(200_000))
                    .then(|| rng.below(1 << 30).to_string().into()),
            );
        }
        let op = |value: Option<Bytes>| {
            value.map_or(Op::Key(KeyOp::Delete), |value| plain::put(value, Lifetime::Default))
        };
        let steps: Vec<(Key, Op)> =
            writes.iter().map(|(key, value)| (key.clone(), op(value.clone()))).collect();
        let at: Timestamp = match self.client.batch(writes.into_iter().collect()).await {
            Ok(at) => at,
            Err(error) => return self.refused(steps, &error),
        };
        for (key, op) in steps {
            // A participant writes after the answer, under the settings of that time. An update waits for that.
            _ = self.client.run(&key, &Op::Key(KeyOp::Claim), None).await;
            self.client.tell(Fact::Ran(Ran { key, op, moments: [at.into(); 2], result: None }));
        }
    }
}
