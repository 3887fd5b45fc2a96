//! The client that tries the limits. It is alone in its keyspace, so it knows the size of each shard to the byte.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kv_router::CallError;
use kv_task::{Store as _, StoreError as _};
use kv_types::id::KeyspaceId;
use kv_types::keyspace::{KeyspaceChange, Keyspaces, Setting};
use kv_types::op::Key;
use kv_types::ring;
use kv_types::values::{
    Done, ErrorKind, HashOp, KeyOp, Kind, Lifetime, Number, Only, Op, SetOp, SortedOp, StringOp,
    When,
};
use kv_types::wire::Refusal;

use super::model::Fact;
use super::{Client, Result};
use crate::engine::Draw as _;
use crate::kv::checks::plain::{self, KINDS, Plain};

const NAME: &str = "size-limits";
/// The interval of questions for the size, and their number within which it must be right once all faults have ended.
const PAUSE: Duration = Duration::from_millis(200);
const QUESTIONS_MAX: u32 = 100;
/// The keys of the last batch: more than one sweep removes from a shard.
const BULK_KEYS_PER_SHARD: u32 = 60;

struct Filler<'a> {
    client: &'a mut Client,
    name: String,
    id: KeyspaceId,
    bytes_max: u64,
    values: BTreeMap<Key, Plain>,
}

pub(super) async fn run(client: &mut Client) {
    while client.next_operation(1).await {
        let name: String = format!("limited{}", client.number);
        // After an unknown outcome the size is unknown too, and another keyspace begins.
        _ = Filler {
            client,
            name: name.clone(),
            id: KeyspaceId::DEFAULT,
            bytes_max: 0,
            values: BTreeMap::new(),
        }
        .fill()
        .await;
        _ = client.change(KeyspaceChange::Purge(name)).await;
    }
}

/// The bytes that count towards the limit. A field has one for its expiry, and a score has eight.
fn size(key: &Key, value: &Plain) -> u64 {
    let element = |(name, content): (&Bytes, &Bytes)| match (value.kind, name.len() + content.len())
    {
        (Some(Kind::Set), bytes) => bytes + 8,
        (Some(Kind::Hash), bytes) => bytes + 9,
        (Some(Kind::SortedSet), bytes) => 2 * (bytes + 8),
        (_, bytes) => bytes,
    };
    value.kind.map_or(0, |_| key.bytes.len() + value.elements.iter().map(element).sum::<usize>())
        as u64
}

impl Filler<'_> {
    async fn fill(mut self) -> Result {
        let version: u64 =
            self.client.change(KeyspaceChange::Create(self.name.clone(), Vec::new())).await?;
        self.id = self.client.view().await.catalog.named(&self.name)?.id;
        self.client
            .tell(Fact::Changed { version, states: [(self.id, None)].into_iter().collect() });
        self.limit().await?;
        while self.client.next_operation(1).await {
            match self.client.rng.below(100) {
                0 => return self.load().await,
                1..7 => self.limit().await?,
                7..11 => self.settle().await,
                11..18 => self.try_edge().await?,
                18..26 => self.batch().await?,
                _ => self.update().await?,
            }
        }
        self.settle().await;
        Ok(())
    }

    fn key(&self, name: impl Into<Bytes>) -> Key {
        Key { keyspace: self.id, bytes: name.into() }
    }

    /// The size of the shard of a key, or of all shards.
    fn used(&self, beside: Option<&Key>) -> u64 {
        let shard = |key: &Key| ring::shard_of(key, self.client.scenario.cluster.shards);
        let near = self
            .values
            .iter()
            .filter(|(key, _)| beside.is_none_or(|beside| shard(beside) == shard(key)));
        near.map(|(key, value)| size(key, value)).sum()
    }

    fn is_full(&self, view: &Keyspaces) -> bool {
        view.catalog.get(self.id).is_some_and(|keyspace| keyspace.is_full)
    }

    async fn alter(&self, bytes_max: Option<u64>) -> Result {
        let version: u64 = self
            .client
            .change(KeyspaceChange::Alter(self.name.clone(), vec![Setting::BytesMax(bytes_max)]))
            .await?;
        while self.client.view().await.followed < version {
            self.client.store.sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Sets a limit, often right at the size.
    async fn limit(&mut self) -> Result {
        let room: u64 = [0, 1, 30, 100][self.client.rng.index(4)];
        self.bytes_max = (self.used(None) + room).max(20);
        self.alter(Some(self.bytes_max)).await?;
        if room <= 1 {
            self.settle().await;
        }
        Ok(())
    }

    /// Waits until the reported size is the true one, and the keyspace is full exactly if that reaches the limit.
    async fn settle(&self) {
        let (used, mut count): (u64, u32) = (self.used(None), 0);
        loop {
            let view: Keyspaces = self.client.view().await;
            let told: (u64, bool) =
                (view.usage.get(&self.id).copied().unwrap_or(0), self.is_full(&view));
            let holds: bool = told == (used, used >= self.bytes_max);
            count += u32::from(self.client.is_final());
            if holds || count > QUESTIONS_MAX {
                return self.client.judge(NAME, holds, || {
                    format!(
                        "{used} of {} bytes are used, but size and fullness stay {told:?}",
                        self.bytes_max
                    )
                });
            }
            self.client.store.sleep(PAUSE).await;
        }
    }

    /// The mark of fullness that all shards have had since a view; none if the catalog was on its way.
    async fn fullness_since(&self, before: &Keyspaces) -> Option<bool> {
        (self.client.view().await.catalog.version <= before.followed).then(|| self.is_full(before))
    }

    async fn update(&mut self) -> Result {
        let number: usize = self.client.rng.index(2 * KINDS.len());
        let (key, op): (Key, Op) = (
            self.key(format!("k{number}")),
            plain::draw_update(&mut self.client.rng, KINDS[number % KINDS.len()]),
        );
        let before: Keyspaces = self.client.view().await;
        let Done { moment, result } = self.client.run(&key, &op, None).await?;
        let (is_full, result) =
            (self.fullness_since(&before).await, result.map_err(|error| error.kind));
        let old: Plain = self.values.get(&key).cloned().unwrap_or_default();
        let (expected, new) = old.run(&op, moment.unwrap_or_default(), None);
        let (used, growth): (u64, u64) =
            (self.used(Some(&key)), size(&key, &new).saturating_sub(size(&key, &old)));
        let lacks_room = |is_full: bool| growth > 0 && (is_full || used + growth > self.bytes_max);
        let holds: bool = match result {
            Err(ErrorKind::KeyspaceFull) => lacks_room(is_full.unwrap_or(true)),
            _ => result == expected && !lacks_room(is_full.unwrap_or(false)),
        };
        self.client.judge(NAME, holds, || {
            let room = format!("{used} of {} bytes on its shard", self.bytes_max);
            format!("{op:?} on {old:?} gives {result:?} with {room}; full: {is_full:?}")
        });
        if result.is_ok() && new.end.is_none() {
            self.values.insert(key, new);
        } else if result.is_ok() {
            // The room of a value returns when it has expired. Reports are late, so its arrival must show first.
            self.values.remove(&key);
            self.client.store.sleep(10 * PAUSE).await;
            self.settle().await;
            self.client.batch(vec![(key, None)]).await?;
        }
        Ok(())
    }

    /// A transaction is charged for its effect, like a single write.
    async fn batch(&mut self) -> Result {
        let value: Bytes = vec![b'v'; self.client.rng.index(80)].into();
        let (key, before): (Key, Keyspaces) = (self.key("k0"), self.client.view().await);
        let at = match self.client.batch(vec![(key.clone(), Some(value.clone()))]).await {
            Err(error) if error.kind() == Some(ErrorKind::KeyspaceFull) => return Ok(()),
            result => result?,
        };
        let used_before = self.used(Some(&key));
        self.values.insert(
            key.clone(),
            Plain::default().run(&plain::put(value, Lifetime::Default), at.into(), None).1,
        );
        let (used, is_full): (u64, Option<bool>) =
            (self.used(Some(&key)), self.fullness_since(&before).await);
        let has_room = used <= self.bytes_max && is_full != Some(true);
        self.client.judge(NAME, used <= used_before || has_room, || {
            format!(
                "a batch brings its shard from {used_before} to {used} of {} bytes; full: {is_full:?}",
                self.bytes_max
            )
        });
        Ok(())
    }

    /// Goes to a limit of the guide, or one beyond it. The keyspace has no room for the largest that is allowed, so the
    /// reason of the refusal tells the two apart, and nothing large is stored.
    async fn try_edge(&mut self) -> Result {
        let (case, excess): (u64, usize) = (self.client.rng.below(6), self.client.rng.index(2));
        let names: [Bytes; 2] = ["first".into(), vec![b'n'; (64 << 10) + excess].into()];
        let op: Op = match case {
            0 => plain::put("value", Lifetime::Default),
            1 => Op::String(StringOp::SetRange(((8 << 20) - 1 + excess) as u64, "v".into())),
            2 => Op::Set(SetOp::Add(names.into())),
            3 => Op::Hash(HashOp::Set(names.map(|name| (name, Bytes::new())).into(), Only::Always)),
            4 => Op::Sorted(SortedOp::Add(
                names.map(|name| (name, Number(1.0))).into(),
                When::Always,
            )),
            _ => Op::Set(SetOp::Contains(vec![Bytes::new(); 100_000 + excess])),
        };
        let key: Key = self.key(vec![b'e'; if case == 0 { (8 << 10) + excess } else { 1 }]);
        let kind: Option<ErrorKind> = match self.client.run(&key, &op, None).await {
            Ok(done) => done.result.err().map(|error| error.kind),
            Err(CallError::Refused(Refusal::TooLarge { .. })) => Some(ErrorKind::TooLarge),
            Err(error) => Some(error.kind().ok_or(error)?),
        };
        let expected = if op.is_update() {
            [Some(ErrorKind::KeyspaceFull), Some(ErrorKind::TooLarge)]
        } else {
            [None, Some(ErrorKind::TooMany)]
        };
        let left = self.client.run(&self.key("e"), &Op::Key(KeyOp::Delete), None).await?.result?;
        self.client.judge(NAME, kind == expected[excess] && left == false.into(), || {
            format!("limit {case}, exceeded by {excess}, gives {kind:?} and leaves {left:?} keys")
        });
        Ok(())
    }

    /// Leaves the sweep of the dropped keyspace many keys, and a collection with rows of its own.
    async fn load(&self) -> Result {
        self.alter(None).await?;
        let names = || {
            (0..BULK_KEYS_PER_SHARD * self.client.scenario.cluster.shards)
                .map(|number| Bytes::from(format!("{number:040}")))
        };
        self.client.run(&self.key("set"), &Op::Set(SetOp::Add(names().collect())), None).await?;
        self.client
            .batch(names().map(|name| (self.key(name), Some(Bytes::new()))).collect())
            .await
            .map(drop)
    }
}
