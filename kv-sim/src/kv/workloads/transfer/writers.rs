//! Transactions that change, remove and expire keys of all types.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_router::{Call, TxnOp};
use kv_task::Store as _;
use kv_types::id::KeyspaceId;
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, Value, WriteOp};
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{
    End, Expiry, HashOp, KeyOp, Kind, Lifetime, ListOp, NewId, Number, Only, Op, SetOp, SortedOp,
    StreamOp, StringOp, When,
};

use super::model::{self, KINDS, name, score, value};
use super::tasks::{self, Event};
use super::{BANK, LONG_MS, Program, Result};
use crate::engine::{Draw as _, Rng};

impl Program {
    pub(super) async fn write(&mut self, name: &str) -> Result {
        if name == BANK {
            // That opens a session, which may then be older than that of the restores.
            self.change(KeyspaceChange::Create(BANK.into(), Vec::new())).await?;
        }
        let keyspace: KeyspaceId = self.insist(|| self.id_of(name)).await?;
        let mean: u64 = (1e9 / self.scenario.workload.rate_per_client.unwrap_or(100.0)) as u64;
        let mut pause: u64 = 0;
        while self.store.next_operation(pause, &mut self.rng).await {
            self.store.clone().until_crash(self.transact(keyspace, name == BANK)).await;
            if self.scenario.workload.kind == "recovery" && self.rng.chance(100_000) {
                self.store.clone().until_crash(self.stray(&format!("{name}.standby"))).await;
            }
            pause = self.rng.exponential(mean);
        }
        Ok(())
    }

    /// Writes to a standby, as a worker with the wrong address does. That must fail, or the standby differs.
    async fn stray(&mut self, name: &str) -> Result {
        // The comparison reads only the keys of the workload.
        let bytes: Bytes = model::key(self.rng.below(self.reader.key_count));
        let key = Key { keyspace: self.id_of(name).await?, bytes };
        let value = Value::string("stray");
        let call: Call = if self.rng.chance(500_000) {
            Call::Write(WriteOp::Put { key, value })
        } else {
            let other =
                TxnWrite { key: Key { bytes: "stray too".into(), ..key.clone() }, value: None };
            let writes = vec![TxnWrite { key, value: Some(value) }, other];
            Call::WriteBatch { age: Age(self.store.now().as_nanos()), writes }
        };
        self.store.call(call).await.map(drop)
    }

    async fn transact(&mut self, keyspace: KeyspaceId, is_bank: bool) -> Result {
        let Self { store, rng, reader, .. } = self;
        // The high numbers are rare, so that some keys stay as they are from one backup to the next.
        let bound: u64 = 1 + rng.below(reader.key_count);
        let numbers = BTreeSet::from([rng.below(bound), rng.below(bound)]);
        let key = |number: u64| Key { keyspace, bytes: model::key(number) };
        let txn = store.begin(Age(store.now().as_nanos())).await?;
        let amount: i64 = if numbers.len() == 2 { bound.cast_signed() } else { 0 };
        for (&number, step) in numbers.iter().zip([amount, -amount]) {
            let ops: Vec<Op> =
                if is_bank { vec![Op::String(StringOp::Add(step))] } else { updates(rng, number) };
            let op = TxnOp::Run { key: key(number), ops };
            store.call(Call::Txn { txn, op }).await.inspect_err(|_| store.abandon(txn))?;
        }
        store.call(Call::Txn { txn, op: TxnOp::Commit }).await?;
        numbers.into_iter().for_each(|number| tasks::note(store, Event::Written(key(number))));
        Ok(())
    }
}

/// Updates of a key, mostly of its usual type. Those that meet another type change nothing.
fn updates(rng: &mut Rng, number: u64) -> Vec<Op> {
    let usual: Kind = KINDS[number as usize % KINDS.len()];
    let end = Expiry::After(if rng.chance(500_000) { rng.between(1, 3_000) } else { LONG_MS });
    match rng.below(12) {
        0 => vec![Op::Key(KeyOp::Delete)],
        1 => {
            let kind: Kind =
                if rng.chance(500_000) { usual } else { KINDS[rng.index(KINDS.len())] };
            vec![Op::Key(KeyOp::Delete), addition(rng, kind)]
        }
        2 => vec![Op::Key(KeyOp::Expire(end, When::Always))],
        3 | 4 => vec![Op::Key(KeyOp::Persist)],
        5..8 if usual == Kind::Hash => {
            (0..3).map(|_| Op::Hash(HashOp::Expire(name(rng), end, When::Always))).collect()
        }
        5 if usual == Kind::List => vec![Op::List(ListOp::Pop(End::Front, 5))],
        5 if usual == Kind::Set => vec![Op::Set(SetOp::Pop(5))],
        _ => vec![addition(rng, usual)],
    }
}

fn addition(rng: &mut Rng, kind: Kind) -> Op {
    let names: Vec<Bytes> = (0..rng.between(1, 10)).map(|_| name(rng)).collect();
    let names = names.into_iter();
    match kind {
        Kind::String => Op::String(StringOp::Set(value(rng), Only::Always, Lifetime::Keep)),
        Kind::List => Op::List(ListOp::Push(End::Back, names.map(|_| value(rng)).collect())),
        Kind::Set => Op::Set(SetOp::Add(names.collect())),
        Kind::SortedSet => Op::Sorted(SortedOp::Add(
            names.map(|name| (name, Number(score(rng)))).collect(),
            When::Always,
        )),
        Kind::Hash => {
            Op::Hash(HashOp::Set(names.map(|name| (name, value(rng))).collect(), Only::Always))
        }
        _ => Op::Stream(StreamOp::Add(NewId::Any, value(rng), None)),
    }
}
