//! Drawn steps of several transactions and single writes on few keys. After each step, exactly those must have their
//! answers who have their locks in the model, and each deadlock must have cost the youngest of a shortest cycle.
//! A node breaks the cycles among its own waits first, even if a shorter one spans nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use kv_task::Store as _;
use kv_types::id::ShardId;
use kv_types::txn::{AbortReason, Age, LockMode, TxnId};
use kv_types::wire::{ClientReply, TxnReply, TxnRequest};

use super::coordinator::{Coordinator, LOOK, PROMPT};
use super::model::{self, Claim, Edges, Locks};
use super::tasks::{self, Proof};
use super::{NAME, Result};
use crate::engine::Draw as _;

/// The length of a round: no wait reaches its time limit.
const LENGTH: Duration = Duration::from_secs(8);
/// The time in which the detector learns of a wait, and the one in which it breaks a deadlock.
const KNOWN: Duration = Duration::from_millis(400);
const BROKEN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wish {
    Lock,
    Commit,
    Put,
}

#[derive(Debug, Default)]
struct Tangle {
    locks: Locks,
    /// The parties whose last steps have not been judged as answered.
    open: BTreeMap<usize, (ShardId, Wish)>,
    /// The transactions that make further steps.
    living: BTreeSet<usize>,
}

pub(super) async fn run(it: &mut Coordinator) -> Result {
    let (mut tangle, end) = (Tangle::default(), it.store.now() + LENGTH);
    let (party_count, key_count): (usize, u64) =
        (it.rng.between(3, 7) as usize, it.rng.between(1, 4));
    while it.store.now() < end {
        while tangle.living.len() < party_count {
            let party: usize = it.join();
            // Steps are whole intervals apart, so the latency of the network cannot change the order of two waiters.
            it.parties[party].elapsed =
                if it.rng.below(2) == 0 { Duration::ZERO } else { 100 * LOOK + LOOK / 2 };
            tangle.living.insert(party);
        }
        tangle.step(it, key_count);
        tangle.judge(it).await?;
    }
    Ok(())
}

impl Tangle {
    fn step(&mut self, it: &mut Coordinator, key_count: u64) {
        let living: Vec<usize> = self.living.iter().copied().collect();
        let mut party: usize = living[it.rng.index(living.len())];
        // A transaction that waits can only put another step in the place of that one.
        let drawn: ShardId = it.shards[it.rng.index(2)];
        let shard: ShardId = self.open.get(&party).map_or(drawn, |(shard, _)| *shard);
        let [one, other]: [u8; 2] = [(); 2].map(|()| it.rng.below(key_count) as u8);
        let now = it.store.now();
        let claim = |keys: Range<u8>, is_range: bool, is_exclusive: bool| Claim {
            since: now,
            age: Age(u64::MAX),
            party,
            shard,
            keys,
            is_range,
            is_exclusive,
        };
        let (step, wish, claims): (Option<TxnRequest>, Wish, Vec<Claim>) = match it.rng.below(20) {
            0 => return self.roll_back(it, party),
            1..3 => (None, Wish::Put, vec![claim(one..one + 1, false, true)]),
            3..5 if one != other => {
                let commit: TxnRequest = it.commit(party, it.part(shard, &[one, other]), &[]);
                (
                    Some(commit),
                    Wish::Commit,
                    [one, other].map(|key| claim(key..key + 1, false, true)).into(),
                )
            }
            5..9 => {
                let keys: Range<u8> = one.min(other)..one.max(other) + 1;
                (Some(it.scan(keys.clone())), Wish::Lock, vec![claim(keys, true, false)])
            }
            number => {
                let mode: LockMode =
                    if number % 2 == 0 { LockMode::Shared } else { LockMode::Exclusive };
                (
                    Some(it.lock(shard, one, mode)),
                    Wish::Lock,
                    vec![claim(one..one + 1, false, number % 2 == 1)],
                )
            }
        };
        match step {
            // A repetition keeps its place.
            Some(step) if it.waits_with(party, &step) => return it.send(party, shard, step),
            Some(step) => it.send(party, shard, step),
            None => party = it.put(shard, one),
        }
        self.locks.release(party, shard, false);
        let since = now - it.parties[party].elapsed;
        let age = if wish == Wish::Put { Age(u64::MAX) } else { it.parties[party].age };
        claims
            .into_iter()
            .for_each(|claim| self.locks.acquire(Claim { party, since, age, ..claim }));
        self.open.insert(party, (shard, wish));
    }

    fn roll_back(&mut self, it: &mut Coordinator, party: usize) {
        self.living.remove(&party);
        self.open.remove(&party);
        for shard in it.shards {
            it.send(party, shard, TxnRequest::Rollback);
            self.locks.release(party, shard, true);
        }
    }

    /// Takes the steps out that have their locks. Writes then give theirs up.
    fn advance(&mut self) -> Vec<(usize, Wish)> {
        let mut served: Vec<(usize, Wish)> = Vec::new();
        loop {
            let edges: Edges = self.locks.edges();
            let is_free = |party: &usize| edges.iter().all(|(waiter, _)| waiter != party);
            let Some((&party, &(shard, wish))) = self.open.iter().find(|(party, _)| is_free(party))
            else {
                return served;
            };
            self.open.remove(&party);
            served.push((party, wish));
            if wish != Wish::Lock {
                self.locks.release(party, shard, true);
            }
        }
    }

    /// The waits among transactions.
    fn waits(&self) -> Edges {
        let puts = self.open.iter().filter(|(_, (_, wish))| *wish == Wish::Put);
        puts.fold(self.locks.edges(), |edges, (party, _)| model::bridged(edges, *party))
    }

    async fn judge(&mut self, it: &mut Coordinator) -> Result {
        let mut served: Vec<(usize, Wish)> = self.advance();
        let waits: Edges = self.waits();
        it.pass(match model::girth(&waits) {
            Some(_) => BROKEN,
            None if waits.is_empty() && served.len() < 2 => PROMPT,
            None => KNOWN,
        })
        .await;
        let victims: BTreeMap<usize, Vec<usize>> = self.victims(it);
        for (victim, cycle) in &victims {
            let is_real: bool = cycle
                .iter()
                .zip(cycle.iter().cycle().skip(1))
                .all(|(from, to)| waits.contains(&(*from, *to)));
            let youngest: Option<&usize> =
                cycle.iter().max_by_key(|party| it.parties.get(**party).map(|it| it.age));
            let is_gone = |party: &usize| victims.contains_key(party) && !cycle.contains(party);
            let mut left: Edges =
                waits.iter().copied().filter(|(from, _)| !is_gone(from)).collect();
            let shard_of = |party: &usize| self.open.get(party).map(|(shard, _)| *shard);
            if !it.is_gathered() && cycle.iter().all(|party| shard_of(party) == shard_of(victim)) {
                left.retain(|(from, _)| shard_of(from) == shard_of(victim));
            }
            if !is_real || youngest != Some(victim) || model::girth(&left) != Some(cycle.len()) {
                return Err(format!(
                    "{victim} is aborted to break the deadlock {cycle:?}, among {waits:?}: {self:?}"
                ));
            }
            tasks::judge(&it.store, NAME, Some(Proof::Deadlock), None);
        }
        for victim in victims.keys() {
            self.open
                .remove(victim)
                .into_iter()
                .for_each(|(shard, _)| self.locks.release(*victim, shard, true));
        }
        served.extend(self.advance());
        for (party, wish) in &served {
            match wish {
                Wish::Lock => expect!(
                    &it.parties[*party].answer,
                    Some(ClientReply::Txn(TxnReply::Locked { .. } | TxnReply::Scanned { .. }))
                ),
                Wish::Commit => expect!(
                    &it.parties[*party].answer,
                    Some(ClientReply::Txn(TxnReply::Committed { .. }))
                ),
                Wish::Put => expect!(&it.parties[*party].answer, Some(ClientReply::Written(_))),
            }
            tasks::judge(&it.store, NAME, Some(Proof::Turn), None);
        }
        if let Some(party) = self.open.keys().find(|party| it.parties[**party].answer.is_some()) {
            return Err(format!(
                "{party} must wait, and gets {:?}: {self:?}",
                it.parties[*party].answer
            ));
        } else if model::girth(&self.waits()).is_some() {
            return Err(format!("a deadlock stands: {self:?}"));
        }
        // Those who have ended on one shard leave the other.
        let committed =
            served.iter().filter(|(_, wish)| *wish == Wish::Commit).map(|(party, _)| party);
        let ended: Vec<usize> = committed.chain(victims.keys()).copied().collect();
        if ended.is_empty() {
            return Ok(());
        }
        ended.into_iter().for_each(|party| self.roll_back(it, party));
        Box::pin(self.judge(it)).await
    }

    /// The parties that were told of a deadlock, each with its cycle.
    fn victims(&self, it: &Coordinator) -> BTreeMap<usize, Vec<usize>> {
        let place =
            |id: &TxnId| it.parties.iter().position(|party| party.id == *id).unwrap_or(usize::MAX);
        let victim = |party: &usize| match &it.parties[*party].answer {
            Some(ClientReply::Txn(TxnReply::Aborted(AbortReason::Deadlock { cycle }))) => {
                Some((*party, cycle.iter().map(place).collect()))
            }
            _ => None,
        };
        self.open.keys().filter_map(victim).collect()
    }
}
