//! Writes through the native API: single keys, batches, transactions and leases.

use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, TxnHandle, TxnOp};
use kv_task::{Handle as _, Store as _, answer, join_all, mismatch};
use kv_types::access::{Right, UserId};
use kv_types::id::Timestamp;
use kv_types::lease::LeaseId;
use kv_types::op::{Expect, Key, Value, WriteOp, WriteResult};
use kv_types::txn::TxnWrite;
use kv_types::values::{
    ErrorKind, Expiry, HashOp, KeyOp, Lifetime, Number, Only, Op, Output, StringOp, When,
};
use kv_watch::Leases;

use super::connection::Connection;
use super::model::{Draft, Outcome};
use super::permissions::Actor;
use super::step::{Response, text};
use super::tables::{TEXTS, Table, document};
use super::{Result, Tenant, ensure_eq, pick, tasks};
use crate::engine::{Draw as _, Rng};

/// The fields of hashes and documents. No table declares `x`, so SQL must preserve it.
const FIELDS: [&str; 3] = ["x", "n", "u"];

#[derive(Clone, Copy)]
pub(super) struct Lease {
    pub(super) id: LeaseId,
    ttl: Duration,
    /// The true time before which it must not end; zero once somebody has tried to revoke it.
    pub(super) safe_until: Duration,
}

impl Lease {
    pub(super) fn never_granted(ttl: Duration) -> Self {
        Self {
            id: LeaseId { user: UserId::ANONYMOUS, number: ttl.as_secs() },
            ttl,
            safe_until: Duration::ZERO,
        }
    }
}

/// A step of a transaction or batch on one key.
#[derive(Debug)]
enum Write {
    Overwrite(Option<Bytes>),
    Run(Vec<Op>),
}

/// Some values of `n` are unreadable as integers.
fn draw_field(rng: &mut Rng, name: &str, quote: &str) -> String {
    match name {
        "n" if rng.chance(100_000) => "2.5".into(),
        "n" => rng.below(5).to_string(),
        "u" => format!("{quote}{}{quote}", pick(rng, &TEXTS)),
        _ => "1.50".into(),
    }
}

fn draw_fields(rng: &mut Rng, quote: &str) -> Vec<(String, String)> {
    let field =
        |name: &str| rng.chance(700_000).then(|| (name.into(), draw_field(rng, name, quote)));
    FIELDS.into_iter().filter_map(field).collect()
}

fn draw_document(rng: &mut Rng) -> Bytes {
    document(&draw_fields(rng, "\""))
}

/// Declares what any write of a key may need beyond the key itself.
fn prepare(draft: &mut Draft<'_>, key: &Bytes, adds_data: bool) {
    draft.may_need(Right::Write, key);
    for index in draft.context.definitions.indexes.iter().filter(|index| index.is_unique) {
        if key.starts_with(index.table.prefix().as_bytes()) {
            draft.may_need(Right::Read, index.table.prefix().as_bytes());
        }
    }
    if adds_data {
        draft.may_add_data();
    }
}

/// Only the owner of a lease may use it, and only with some write permission.
fn use_lease(draft: &mut Draft<'_>, id: LeaseId) -> Outcome {
    draft.must_be_denied |= !draft.context.actor.may_use(id);
    draft.may_be_denied |= draft.must_be_denied;
    if draft.state.leases.contains(&id) { Ok(()) } else { Err(ErrorKind::NoLease) }
}

impl Tenant {
    /// Writes through any API.
    pub(super) async fn write(&mut self, rng: &mut Rng) -> Result {
        match rng.below(20) {
            0..7 => self.write_key(rng).await,
            7..10 => self.transact(rng).await,
            10..14 => self.use_lease(rng).await,
            _ => self.write_sql(rng).await,
        }
    }

    /// A row of either table, or sometimes the first key after a table's prefix.
    pub(super) fn draw_key(&self, rng: &mut Rng) -> Bytes {
        let key: String =
            format!("{}{}", pick(rng, &Table::ALL).prefix(), rng.below(self.row_count));
        if rng.chance(50_000) { "h0".into() } else { key.into() }
    }

    /// The model reads a relative expiry from the result, so only the last operation on a key can have one.
    fn draw_expiry(&self, rng: &mut Rng, may_be_relative: bool) -> Expiry {
        let ttl: u64 = if rng.chance(300_000) { 600_000 } else { rng.between(200, 2_000) };
        match rng.below(10) {
            0 => Expiry::At(self.state.at.millis()),
            1..5 if may_be_relative => Expiry::After(ttl),
            // Rounding makes a new expiry equal to the old one now and then.
            _ => Expiry::At((self.state.at.millis() + ttl).next_multiple_of(500)),
        }
    }

    fn draw_op(&self, rng: &mut Rng, key: &Bytes, is_last: bool) -> Op {
        let only: Only = pick(rng, &[Only::Always, Only::Always, Only::Absent, Only::Present]);
        let when: When = pick(
            rng,
            &[When::Always, When::Always, When::Absent, When::Present, When::Greater, When::Less],
        );
        let expiry: Expiry =
            self.draw_expiry(rng, is_last && !matches!(when, When::Greater | When::Less));
        let lifetime: Lifetime =
            pick(rng, &[Lifetime::Default, Lifetime::Keep, Lifetime::Until(expiry)]);
        let field: Bytes = pick(rng, &FIELDS).into();
        let fields =
            draw_fields(rng, "").into_iter().map(|(name, value)| (name.into(), value.into()));
        // Sometimes a key gets the type that its table ignores.
        let is_hash: bool = key.starts_with(b"h") != rng.chance(100_000);
        match (rng.below(20), is_hash) {
            (0..3, _) => Op::Key(KeyOp::Expire(expiry, when)),
            (3, _) => Op::Key(KeyOp::Persist),
            (4, _) => Op::Key(pick(rng, &[KeyOp::Delete, KeyOp::Claim])),
            (5, _) if !is_last => Op::Key(pick(rng, &[KeyOp::Kind, KeyOp::ExpiresAt])),
            (5..11, true) => Op::Hash(HashOp::Set(fields.collect(), only)),
            (11..15, true) => Op::Hash(HashOp::Expire(field, expiry, when)),
            (15, true) => Op::Hash(HashOp::Persist(field)),
            (16..18, true) => Op::Hash(HashOp::Remove(vec![field, pick(rng, &["id", "x"]).into()])),
            (18, true) => Op::Hash(HashOp::Add(field, 1)),
            (_, true) => Op::Hash(HashOp::AddFloat(field, Number(0.5))),
            (5..13, false) => Op::String(StringOp::Set(draw_document(rng), only, lifetime)),
            (13..16, false) => Op::String(StringOp::Swap(draw_document(rng), only, lifetime)),
            (16..18, false) => Op::String(StringOp::Renew(expiry)),
            (18, false) => Op::String(StringOp::Take),
            // This makes the document invalid.
            (_, false) => Op::String(StringOp::Append("!".into())),
        }
    }

    async fn write_key(&mut self, rng: &mut Rng) -> Result {
        let (mut key, value): (Bytes, Bytes) = (self.draw_key(rng), draw_document(rng));
        let short: LeaseId = self.leases[0].id;
        let leased = self.state.keys.iter().find(|(_, entry)| entry.lease == Some(short));
        // A write must win or lose as a whole against the end of its key's lease. Expiry seldom hits that window.
        let mut revoke_delay: Option<Duration> = None;
        if let Some((leased, _)) = leased.filter(|_| rng.chance(500_000)) {
            (key, revoke_delay) = (leased.clone(), Some(Duration::from_micros(rng.below(8_000))));
            self.leases[0].safe_until = Duration::ZERO;
        }
        let old = self.state.keys.get(&key);
        let old_value: Bytes = old.and_then(|entry| entry.kind_and_string().1).unwrap_or_default();
        let old_version: Timestamp = old.map(|entry| entry.version).unwrap_or_default();
        let expect = pick(
            rng,
            &[
                Expect::Absent,
                Expect::Version(old_version),
                Expect::Value(Value::String(old_value)),
            ],
        );
        let (full_key, string): (Key, Value) = (self.key(&key), Value::String(value.clone()));
        let op: WriteOp = match rng.below(if key.starts_with(b"h") { 40 } else { 14 }) {
            0..2 => WriteOp::Put { key: full_key, value: string },
            2 => WriteOp::Delete { key: full_key },
            3..5 => WriteOp::Cas { key: full_key, expect, value: string },
            _ => WriteOp::Update { key: full_key, op: self.draw_op(rng, &key, true).into() },
        };
        let actor: Actor = self.draw_actor(rng, Right::Write);
        let (connection, leases) =
            (actor.connection.unreliable(rng, 1), self.lease_service.clone());
        let side = |is_write: bool| {
            let (connection, leases, op) = (&connection, &leases, op.clone());
            async move {
                if is_write {
                    connection.sleep(revoke_delay.unwrap_or_default()).await;
                    return connection.call(Call::Write(op)).await.map(Some);
                } else if revoke_delay.is_some() {
                    leases.revoke(short).await?;
                }
                Ok(None)
            }
        };
        let call = async {
            let mut answers = join_all(vec![side(true), side(false)]).await;
            answers.remove(1).map_err(|_| super::Stop::Undecidable)?;
            let Some(Answer::Written(result)) = answers.remove(0)? else { mismatch() };
            let (results, at) = match result {
                WriteResult::Put { version } => (Vec::new(), Some(version)),
                WriteResult::Delete { existed } => (text(existed), None),
                WriteResult::Cas { applied: true, version } => (Vec::new(), version),
                WriteResult::Cas { applied: false, version } => (text(version), None),
                WriteResult::Done(done) => {
                    (text(done.result.ok()), done.moment.map(|moment| moment.at))
                }
            };
            Ok(Response { results, at })
        };
        let model = |draft: &mut Draft<'_>| {
            draft.needs(Right::Write, &key);
            prepare(draft, &key, !matches!(op, WriteOp::Delete { .. }));
            let version: Option<Timestamp> = draft.state.keys.get(&key).map(|entry| entry.version);
            match &op {
                WriteOp::Put { .. } => draft.overwrite(&key, Some(value.clone())),
                WriteOp::Delete { .. } => {
                    draft.overwrite(&key, None);
                    return Ok(text(version.is_some()));
                }
                WriteOp::Cas { expect, .. } => {
                    let old: Option<Value> = draft.string(&key)?.map(Value::String);
                    let is_met: bool = match expect {
                        Expect::Absent => old.is_none(),
                        Expect::Version(expected) => version == Some(*expected),
                        Expect::Value(expected) => old.as_ref() == Some(expected),
                    };
                    if !is_met {
                        return Ok(text(version));
                    }
                    draft.overwrite(&key, Some(value.clone()));
                }
                WriteOp::Revise { .. } | WriteOp::Etcd { .. } => {
                    unreachable!("the workload `etcd` has these")
                }
                WriteOp::Update { op, .. } => return Ok(text(Some(draft.run(&key, op)?))),
            }
            Ok(Vec::new())
        };
        self.step((&actor, format!("{op:?}")), call, model).await.map(drop)
    }

    /// A batch or a transaction on distinct keys. The transaction may attach its first key to a lease.
    async fn transact(&mut self, rng: &mut Rng) -> Result {
        let is_batch: bool = rng.chance(250_000);
        let mut writes: Vec<(Bytes, Write)> = Vec::new();
        for _ in 0..rng.between(1, 4) {
            let key: Bytes = self.draw_key(rng);
            let write: Write = if is_batch || rng.chance(200_000) {
                Write::Overwrite(rng.chance(750_000).then(|| draw_document(rng)))
            } else {
                let count: u64 = rng.between(1, 3);
                let mut ops: Vec<Op> =
                    (1..=count).map(|at| self.draw_op(rng, &key, at == count)).collect();
                let hash_read: HashOp =
                    pick(rng, &[HashOp::Len, HashOp::Get(FIELDS.map(Bytes::from).into())]);
                let read = if key.starts_with(b"h") {
                    Op::Hash(hash_read)
                } else {
                    Op::String(StringOp::Get)
                };
                ops.extend(rng.chance(300_000).then_some(read));
                Write::Run(ops)
            };
            writes.retain(|(other, _)| *other != key);
            writes.push((key, write));
        }
        let lease: Option<LeaseId> =
            (!is_batch && rng.chance(400_000)).then(|| pick(rng, &self.leases).id);
        let is_sticky: bool = rng.chance(500_000);
        if lease.is_some() {
            let mut ops: Vec<Op> = vec![Op::Key(KeyOp::Delete)];
            if writes[0].0.starts_with(b"h") {
                let fields = vec![("u".into(), pick(rng, &TEXTS).into()), ("x".into(), "1".into())];
                ops.push(Op::Hash(HashOp::Set(fields, Only::Always)));
                // The removal of an expired field gives the key a new version, which must not detach it.
                ops.push(Op::Hash(HashOp::Expire(
                    "x".into(),
                    self.draw_expiry(rng, true),
                    When::Always,
                )));
            } else {
                let lifetime = Lifetime::Until(self.draw_expiry(rng, true));
                ops.push(Op::String(StringOp::Set(draw_document(rng), Only::Always, lifetime)));
            }
            writes[0].1 = Write::Run(ops);
        }
        let actor: Actor = self.draw_actor(rng, Right::Write);
        let leases =
            Leases { store: actor.connection.unreliable(rng, 6), ..self.lease_service.clone() };
        let keys: Vec<Key> = writes.iter().map(|(key, _)| self.key(key)).collect();
        let call = async {
            if is_batch {
                let write = |(key, (_, write)): (&Key, &(Bytes, Write))| {
                    let Write::Overwrite(value) = write else {
                        unreachable!("a batch has no typed operations")
                    };
                    TxnWrite { key: key.clone(), value: value.clone().map(Value::String) }
                };
                let writes: Vec<TxnWrite> = keys.iter().zip(&writes).map(write).collect();
                let answer =
                    leases.store.call(Call::WriteBatch { age: leases.store.age(), writes }).await?;
                return Ok(Response { results: Vec::new(), at: answer::committed(answer) });
            }
            let txn: TxnHandle = leases.store.begin(leases.store.age()).await?;
            run_steps(&leases, txn, lease.map(|id| (id, is_sticky)), &keys, &writes)
                .await
                .inspect_err(|_| leases.store.abandon(txn))
        };
        let model = |draft: &mut Draft<'_>| {
            writes.iter().for_each(|(key, write)| {
                prepare(draft, key, !matches!(write, Write::Overwrite(None)))
            });
            lease.map(|id| use_lease(draft, id)).transpose()?;
            let mut results: Vec<String> = Vec::new();
            for (key, write) in &writes {
                match write {
                    Write::Overwrite(value) => draft.overwrite(key, value.clone()),
                    Write::Run(ops) => {
                        draft.needs(Right::Read, key);
                        // If one operation fails, the whole step has no effect and the transaction goes on.
                        let mut trial: Draft<'_> = draft.clone();
                        let result = (1..).zip(ops).try_fold(Output::None, |_, (at, op)| {
                            trial.run_step(key, op, at == ops.len())
                        });
                        draft.is_ambiguous |= trial.is_ambiguous;
                        if result.is_ok() {
                            *draft = trial;
                        }
                        results.extend(text(result));
                    }
                }
            }
            lease.into_iter().for_each(|id| draft.attach(&writes[0].0, id, is_sticky));
            Ok(results)
        };
        self.step(
            (&actor, format!("{writes:?} with lease {lease:?}, sticky: {is_sticky}")),
            call,
            model,
        )
        .await
        .map(drop)
    }

    async fn grant(&mut self, rng: &mut Rng, slot: usize) -> Result {
        let actor: Actor = Some(self.draw_actor(rng, Right::Write))
            .filter(Actor::may_write)
            .unwrap_or_else(|| self.administrator());
        let (ttl, sent_at) = (self.leases[slot].ttl, tasks::true_time(&self.admin.store));
        let leases = Leases { store: actor.connection.clone(), ..self.lease_service.clone() };
        // Different tenants may draw the same numbers after shrinking, so the keyspace makes the id unique.
        let id: LeaseId = leases
            .grant(u64::from(self.keyspace.0) << 48 | sent_at.as_micros() as u64, ttl)
            .await?;
        ensure_eq(
            "the owner of a new lease",
            Some(id.user),
            actor.connection.caller.login().map(|login| login.user),
        )?;
        self.leases[slot] = Lease { id, ttl, safe_until: sent_at + ttl };
        self.state.leases.insert(id);
        Ok(())
    }

    async fn use_lease(&mut self, rng: &mut Rng) -> Result {
        let slot: usize = pick(rng, &[0, 0, 1]);
        // Otherwise the operation uses a lease that has ended, and must fail.
        if !self.state.leases.contains(&self.leases[slot].id) && rng.chance(900_000) {
            self.grant(rng, slot).await?;
        }
        let (Lease { id, ttl, .. }, sent_at) =
            (self.leases[slot], tasks::true_time(&self.admin.store));
        let actor: Actor = self.draw_actor(rng, Right::Write);
        let leases =
            Leases { store: actor.connection.unreliable(rng, 8), ..self.lease_service.clone() };
        let untimed = |results: Vec<String>| Response { results, at: None };
        match rng.below(10) {
            0..6 => {
                let (key, value): (Bytes, Bytes) = (self.draw_key(rng), draw_document(rng));
                let (full_key, is_sticky): (Key, bool) = (self.key(&key), rng.chance(500_000));
                let call = async {
                    let at: Timestamp = leases.put(id, full_key, value.clone(), is_sticky).await?;
                    Ok(Response { results: Vec::new(), at: Some(at) })
                };
                let model = |draft: &mut Draft<'_>| {
                    draft.retries_aborts = true;
                    prepare(draft, &key, true);
                    use_lease(draft, id)?;
                    draft.overwrite(&key, Some(value.clone()));
                    draft.attach(&key, id, is_sticky);
                    Ok(Vec::new())
                };
                self.step(
                    (&actor, format!("put {key:?} {value:?} with lease {id}, sticky: {is_sticky}")),
                    call,
                    model,
                )
                .await?;
            }
            6 => {
                let call = async { Ok(untimed(text(leases.renew(id).await?))) };
                let model = |draft: &mut Draft<'_>| use_lease(draft, id).map(|()| text(ttl));
                let is_renewed: bool =
                    self.step((&actor, format!("renew lease {id}")), call, model).await?;
                if is_renewed
                    && self.state.leases.contains(&id)
                    && !self.leases[slot].safe_until.is_zero()
                {
                    self.leases[slot].safe_until = sent_at + ttl;
                }
            }
            7 => {
                self.leases[slot].safe_until = Duration::ZERO;
                let call = async { Ok(untimed(text(leases.revoke(id).await?))) };
                let model = |draft: &mut Draft<'_>| {
                    draft.retries_aborts = true;
                    // The lease still lists keys that were detached from it, even in earlier keyspaces.
                    draft.may_need(Right::Write, b"");
                    _ = use_lease(draft, id);
                    draft.leased_keys(id).iter().for_each(|key| draft.needs(Right::Write, key));
                    Ok(text(draft.end_lease(id)))
                };
                self.step((&actor, format!("revoke lease {id}")), call, model).await?;
            }
            _ => {
                let call = async {
                    let info = leases.inspect(id).await?;
                    let keys: Vec<Bytes> = info.keys.into_iter().map(|key| key.bytes).collect();
                    Ok(untimed(text((info.lifetime, info.left <= ttl, keys))))
                };
                let model = |draft: &mut Draft<'_>| {
                    draft.may_need(Right::Read, b"");
                    use_lease(draft, id).map(|()| text((ttl, true, draft.leased_keys(id))))
                };
                self.step((&actor, format!("inspect lease {id}")), call, model).await?;
            }
        }
        Ok(())
    }
}

async fn run_steps(
    leases: &Leases<Connection>,
    txn: TxnHandle,
    lease: Option<(LeaseId, bool)>,
    keys: &[Key],
    writes: &[(Bytes, Write)],
) -> Result<Response> {
    if let Some((id, _)) = lease {
        leases.attach(txn, id, &keys[0]).await?;
    }
    let mut results: Vec<String> = Vec::new();
    for (key, (_, write)) in keys.iter().cloned().zip(writes) {
        let op: TxnOp = match write {
            Write::Overwrite(Some(value)) => {
                TxnOp::Put { key, value: Value::String(value.clone()) }
            }
            Write::Overwrite(None) => TxnOp::Delete { key },
            Write::Run(ops) => TxnOp::Run { key, ops: ops.clone() },
        };
        if let Answer::Done(done) = leases.store.call(Call::Txn { txn, op }).await? {
            results.extend(text(done.result.map_err(|error| error.kind)));
        }
    }
    if let Some((id, is_sticky)) = lease {
        leases.mark(txn, id, &keys[0], is_sticky).await?;
    }
    let at = answer::committed(leases.store.call(Call::Txn { txn, op: TxnOp::Commit }).await?);
    Ok(Response { results, at })
}
