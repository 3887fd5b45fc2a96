//! Clients that compare each shortcut with the slow way to the same answer, while all of them write the same keys.
//!
//! - A shard's count of its keys must be that of a listing at the same timestamp.
//! - A read in a batch must show what a read of its own shows.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_router::{Call, CallError};
use kv_task::{Store as _, answer, join_all};
use kv_types::id::{KeyspaceId, ShardId, Timestamp};
use kv_types::op::{Direction, Found, Key, KeyRange, Page, PageLimit, Value};
use kv_types::read::{Inspection, Lookup, Lookups};
use kv_types::ring;
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{Expiry, Lifetime, Only, Op, Output, StringOp};

use super::tasks::{self, Proof, Recorder, Store};
use crate::engine::{Boot, Draw as _, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::Share;
use crate::kv::clients::process::Setup;
use crate::kv::clients::workload::{History, Workload};
use crate::scenario::{Scenario, WorkloadKind};

const COUNTS: &str = "key-counts";
const BATCHES: &str = "batched-reads";

/// What an operation has shown, and its mistake.
type Result<T = (Option<Proof>, Option<String>)> = std::result::Result<T, CallError>;

/// The workloads `key-counts` and `batched-reads`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shortcut {
    Counts,
    Batches,
}

impl Workload for Shortcut {
    fn kind(&self) -> WorkloadKind {
        match self {
            Self::Counts => WorkloadKind::new(COUNTS, 60),
            Self::Batches => WorkloadKind::new(BATCHES, 16),
        }
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (rng, share) = (Rng::fork(boot.seed, "operations", 0), Share::new(scenario, &boot));
        let (own, kind): (Scenario, Self) = (scenario.clone(), *self);
        let setup = Setup::new(scenario);
        setup.spawn(scenario, &boot, |store| async move {
            let (name, keys): (&str, u64) = (kind.kind().name, own.workload.keys);
            let mut client = Client { store: &store, rng, share, name, keys };
            while store.next_operation(client.rng.below(150_000_000), &mut client.rng).await {
                let result: Result = match (kind, client.rng.below(5)) {
                    (_, 0..2) => client.write().await.map(|()| (None, None)),
                    (Self::Counts, _) => client.count(own.cluster.shards).await,
                    (Self::Batches, 2) => client.get_newest().await,
                    (Self::Batches, way) => client.get_at_one_time(way == 3).await,
                };
                let (proof, mistake) = result.unwrap_or_default();
                tasks::judge(&store, name, proof, mistake);
            }
            tasks::finish(&store, &own, client.share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        match self {
            Self::Counts => Recorder::of(&[(COUNTS, &[Proof::Sum])]),
            Self::Batches => Recorder::of(&[(BATCHES, &[Proof::Lookup, Proof::Query])]),
        }
    }
}

struct Client<'a> {
    store: &'a Store,
    rng: Rng,
    share: Share,
    name: &'static str,
    keys: u64,
}

impl Client<'_> {
    fn draw_keys(&mut self, most: u64) -> Vec<Key> {
        let count: u64 = 1 + self.rng.below(most);
        (0..count)
            .map(|_| Key::new(format!("{}/{}", self.name, self.rng.below(self.keys))))
            .collect()
    }

    /// Writes a key that expires soon, or puts and deletes some keys in one transaction.
    async fn write(&mut self) -> Result<()> {
        let (mut keys, number): (Vec<Key>, u64) = (self.draw_keys(4), self.share.value());
        let call: Call = if self.rng.chance(300_000) {
            let lifetime = Lifetime::Until(Expiry::After(1 + self.rng.below(1_500)));
            let op = Op::String(StringOp::Set(number.to_string().into(), Only::Always, lifetime));
            Call::Run { key: keys.swap_remove(0), op: op.into(), at: None }
        } else {
            let write = |key: Key| TxnWrite {
                key,
                value: self.rng.chance(700_000).then(|| Value::string(number.to_string())),
            };
            Call::WriteBatch { age: Age(number), writes: keys.into_iter().map(write).collect() }
        };
        self.store.call(call).await.map(drop)
    }

    async fn count(&mut self, shard_count: u32) -> Result {
        let (store, keyspace) = (self.store, KeyspaceId::DEFAULT);
        let at: Timestamp = tasks::timestamp(store).await?;
        let shard = ShardId(1 + self.rng.below(shard_count.into()) as u32);
        let inspect = async |inspection: Inspection| -> Result<Output> {
            Ok(answer::done(store.call(Call::Inspect(shard, at, inspection.into())).await?)
                .result?)
        };
        let any: Output = inspect(Inspection::KeyAt(keyspace, self.rng.below(self.keys))).await?;
        let count: Output = inspect(Inspection::KeyCount(keyspace)).await?;
        let (mut listed, mut next) = (BTreeSet::<Bytes>::new(), Some(Key::new("")));
        while let Some(start) = next {
            let (range, limit) = (KeyRange { start, end: None }, PageLimit::MAX);
            let call = Call::ListAt {
                range,
                at,
                limit,
                string_bytes_max: 0,
                direction: Direction::Forward,
            };
            let page: Page = answer::page(store.call(call).await?);
            let keys = page.rows.into_iter().map(|row| row.key);
            listed.extend(
                keys.filter(|key| ring::shard_of(key, shard_count) == shard).map(|key| key.bytes),
            );
            next = page.next;
        }
        let holds: bool = [Output::None, (listed.len() as u64).into()].contains(&count)
            && (any == Output::None || listed.iter().any(|key| any == Output::Bytes(key.clone())));
        let mistake =
            || format!("at {at}, {shard} counts {count:?} and picks {any:?}, but lists {listed:?}");
        Ok(((count != Output::None).then_some(Proof::Sum), (!holds).then(mistake)))
    }

    /// Each result must be the state at some time between two timestamps around the reads.
    async fn get_newest(&mut self) -> Result {
        let (store, keys): (&Store, Vec<Key>) = (self.store, self.draw_keys(8));
        let before: Timestamp = tasks::timestamp(store).await?;
        let gets = keys.iter().map(|key| store.call(Call::Get { key: key.clone() }));
        let results = join_all(gets.collect()).await;
        let after: Timestamp = tasks::timestamp(store).await?;
        for (key, result) in keys.iter().zip(results) {
            let found: Option<Found> = answer::found(result?);
            let old: Option<Found> = self.get_alone(key, before).await?;
            let holds: bool = match &found {
                Some(it) if it.version > before => found == self.get_alone(key, it.version).await?,
                Some(_) => found == old,
                None => old.is_none() || old != self.get_alone(key, after).await?,
            };
            if !holds {
                return Ok((
                    None,
                    Some(format!("{key:?} is {old:?} at {before}, and then read as {found:?}")),
                ));
            }
        }
        Ok((Some(Proof::Lookup), None))
    }

    /// Reads at a timestamp that the client has requested, or that the node requests if `is_fresh`.
    async fn get_at_one_time(&mut self, is_fresh: bool) -> Result {
        let (store, keys): (&Store, Vec<Key>) = (self.store, self.draw_keys(8));
        let before: Timestamp = tasks::timestamp(store).await?;
        let Lookups { at, results } = if is_fresh {
            answer::lookups(store.call(Call::GetMany(keys.clone())).await?)
        } else {
            let gets =
                keys.iter().map(|key| store.call(Call::GetAt { key: key.clone(), at: before }));
            let lookup = |answer| answer::found(answer).map_or(Lookup::Missing, Lookup::Found);
            let results = join_all(gets.collect()).await.into_iter().map(|it| it.map(lookup));
            Lookups { at: before, results: results.collect::<Result<_>>()? }
        };
        for (key, lookup) in keys.iter().zip(results).filter(|(_, it)| *it != Lookup::Skipped) {
            let alone: Option<Found> = self.get_alone(key, at).await?;
            if at < before || lookup != alone.clone().map_or(Lookup::Missing, Lookup::Found) {
                let mistake =
                    format!("after {before}, {key:?} is {lookup:?} at {at}, but alone {alone:?}");
                return Ok((None, Some(mistake)));
            }
        }
        Ok((Some(Proof::Query), None))
    }

    async fn get_alone(&self, key: &Key, at: Timestamp) -> Result<Option<Found>> {
        self.store.call(Call::GetAt { key: key.clone(), at }).await.map(answer::found)
    }
}
