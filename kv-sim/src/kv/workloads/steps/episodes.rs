//! Short stories with one right end each, by the rules in `kv_core::node::txn`.

use std::time::Duration;

use kv_core::locks::WAITERS_PER_KEY_MAX;
use kv_types::id::{Epoch, RequestId, SessionId, ShardId, Term};
use kv_types::op::{Key, KeyRange, PageLimit};
use kv_types::read::Fetch;
use kv_types::txn::AbortReason::{GivenUp, LeaderChanged, LockTimeout, LocksLost, TooOld};
use kv_types::txn::LockMode::{Exclusive, Shared};
use kv_types::txn::{Grant, Part, RANGES_PER_SHARD_MAX};
use kv_types::wire::ClientReply::{Refused, Txn, Written};
use kv_types::wire::Refusal::{InvalidStep, Overloaded, SessionExpired, TooLarge, WrongShard};
use kv_types::wire::TxnReply::{
    Aborted, Alive, Busy, Committed, Fetched, FetchedAt, Locked, Prepared, RolledBack, Scanned,
};
use kv_types::wire::TxnRequest::{self, Beat, Rollback};
use kv_types::wire::{ClientReply, ClientRequest};

use super::Result;
use super::coordinator::{Coordinator, PROMPT};
use crate::engine::Draw as _;

/// A transaction that has locked key 0 of a shard.
async fn holder(it: &mut Coordinator, shard: ShardId) -> Result<usize> {
    let party: usize = it.join();
    expect!(it.ask(party, shard, it.lock(shard, 0, Exclusive)).await, Some(Txn(Locked { .. })));
    Ok(party)
}

/// A transaction that waits for key 0 of a shard.
async fn waiter(it: &mut Coordinator, shard: ShardId) -> Result<usize> {
    let party: usize = it.join();
    expect!(it.ask(party, shard, it.lock(shard, 0, Exclusive)).await, None);
    Ok(party)
}

/// The answer that a party gets in about so many milliseconds, and not before.
async fn answer_in(it: &mut Coordinator, party: usize, ms: u64) -> Result<Option<ClientReply>> {
    expect!(it.answer(party, Duration::from_millis(ms) - 3 * PROMPT).await, None);
    Ok(it.answer(party, 6 * PROMPT).await)
}

/// The locks of a silent coordinator go after 3.5 s.
pub(super) async fn silence(it: &mut Coordinator) -> Result {
    let [shard, _] = it.shards;
    let first: usize = holder(it, shard).await?;
    it.parties[first].is_silent = true;
    let second: usize = waiter(it, shard).await?;
    expect!(answer_in(it, second, 3_500).await?, Some(Txn(Locked { .. })));
    expect!(it.ask(first, shard, Beat).await, Some(Txn(Aborted(LocksLost { .. }))));
    expect!(
        it.ask(first, shard, it.commit(first, it.part(shard, &[1]), &[])).await,
        Some(Txn(Aborted(LocksLost { .. })))
    );
    Ok(())
}

/// A late copy of a step, for which no coordinator waits, closes no deadlock.
pub(super) async fn unconfirmed_wait(it: &mut Coordinator) -> Result {
    let [shard, _] = it.shards;
    let (first, second): (usize, usize) = (holder(it, shard).await?, it.join());
    expect!(it.ask(second, shard, it.lock(shard, 1, Exclusive)).await, Some(Txn(Locked { .. })));
    it.parties[second].grants.clear();
    it.parties[second].is_silent = true;
    it.send(second, shard, it.lock(shard, 0, Exclusive));
    it.send(first, shard, it.lock(shard, 1, Exclusive));
    expect!(it.answer(first, Duration::from_secs(1)).await, None);
    expect!(&it.parties[second].answer, None);
    Ok(())
}

/// A wait ends after 10 s, however often its step is repeated.
pub(super) async fn long_wait(it: &mut Coordinator) -> Result {
    let [shard, _] = it.shards;
    let (first, second): (usize, usize) = (holder(it, shard).await?, waiter(it, shard).await?);
    it.pass(Duration::from_secs(5)).await;
    it.send(second, shard, it.lock(shard, 0, Exclusive));
    expect!(answer_in(it, second, 5_000).await?, Some(Txn(Aborted(LockTimeout))));
    expect!(it.ask(first, shard, Beat).await, Some(Txn(Alive)));
    Ok(())
}

/// A transaction ends after a minute.
pub(super) async fn old_age(it: &mut Coordinator) -> Result {
    let [shard, _] = it.shards;
    let first: usize = holder(it, shard).await?;
    it.pass(Duration::from_secs(58)).await;
    let second: usize = it.join();
    expect!(it.ask(second, shard, it.lock(shard, 1, Exclusive)).await, Some(Txn(Locked { .. })));
    it.send(first, shard, it.lock(shard, 1, Exclusive));
    expect!(answer_in(it, first, 2_000).await?, Some(Txn(Aborted(TooOld))));
    Ok(())
}

/// So many wait for a key, and so many ranges has a transaction; one more is refused and changes nothing.
pub(super) async fn limits(it: &mut Coordinator) -> Result {
    let [shard, other] = it.shards;
    holder(it, shard).await?;
    for _ in 0..WAITERS_PER_KEY_MAX {
        let party: usize = it.join();
        it.parties[party].is_silent = true;
        it.send(party, shard, it.lock(shard, 0, Shared));
    }
    let last: usize = it.join();
    expect!(it.ask(last, shard, it.lock(shard, 0, Shared)).await, Some(Refused(Overloaded)));
    expect!(it.parties[1..last].iter().find(|party| party.answer.is_some()), None);
    let put: usize = it.put(shard, 0);
    expect!(it.answer(put, PROMPT).await, Some(Refused(Overloaded)));

    // Repetitions may leave as many as the coordinator knows.
    let scan = |it: &Coordinator, number: usize| {
        let stem: Key = it.key(other, 0);
        let range = KeyRange::prefix([&stem.bytes[..], &number.to_be_bytes()].concat())
            .within(stem.keyspace);
        TxnRequest::Scan { range, limit: PageLimit::MAX }
    };
    for number in 0..2 * RANGES_PER_SHARD_MAX {
        expect!(it.ask(last, other, scan(it, number)).await, Some(Txn(Scanned { .. })));
    }
    expect!(it.ask(last, other, scan(it, usize::MAX)).await, Some(Refused(InvalidStep { .. })));
    Ok(())
}

/// Steps that could never end, or belong elsewhere, are refused and lock nothing.
pub(super) async fn wrong_steps(it: &mut Coordinator) -> Result {
    let ([shard, other], party) = (it.shards, it.join());
    let (part, own): (Part, RequestId) = (it.part(shard, &[0]), it.request(party));
    let foreign =
        RequestId { session: SessionId { nonce: !own.session.nonce, ..own.session }, ..own };
    let prepare = |request: RequestId, anchor: ShardId| TxnRequest::Prepare {
        request,
        anchor,
        part: part.clone(),
    };
    let (beyond, too_many) =
        (ShardId(it.shard_count() + 1), vec![other; it.shard_count() as usize + 1]);
    let ranges: Vec<KeyRange> = vec![it.range(0..1); RANGES_PER_SHARD_MAX + 1];
    let mut steps: Vec<TxnRequest> = vec![
        prepare(foreign, other),
        it.commit(party, part.clone(), &too_many),
        it.commit(party, Part { ranges, ..part.clone() }, &[]),
        it.scan(1..1),
    ];
    for wrong in [shard, ShardId::META, beyond] {
        steps.extend([prepare(own, wrong), it.commit(party, part.clone(), &[other, wrong])]);
    }
    for step in steps {
        expect!(it.ask(party, shard, step).await, Some(Refused(InvalidStep { .. })));
    }
    for step in [it.lock(other, 0, Shared), it.commit(party, it.part(other, &[0]), &[])] {
        expect!(it.ask(party, shard, step).await, Some(Refused(WrongShard { .. })));
    }
    let key = Key { bytes: vec![0; 8 * 1024 + 1].into(), ..it.key(shard, 0) };
    expect!(
        it.ask(party, shard, TxnRequest::Lock { key, mode: Shared }).await,
        Some(Refused(TooLarge { .. }))
    );
    for anchor in [ShardId::META, beyond] {
        let (txn, sequence) = (it.parties[party].id, own.sequence);
        it.send_request(
            party,
            shard,
            ClientRequest::Outcome { epoch: Epoch(1), anchor, txn, sequence },
        );
        expect!(it.answer(party, PROMPT).await, Some(Refused(InvalidStep { .. })));
    }
    holder(it, shard).await?;
    // Only a replica of the meta group knows that no such session exists.
    it.parties[party].id.session.opened_ts.0 = u64::MAX / 2;
    expect!(it.ask(party, shard, Beat).await, Some(Refused(SessionExpired) | Txn(Aborted(_))));
    Ok(())
}

/// Steps that come behind the end of their transaction, or under another grant, get nothing.
pub(super) async fn late_steps(it: &mut Coordinator) -> Result {
    let [shard, other] = it.shards;
    let first: usize = holder(it, shard).await?;
    let own: Option<Grant> = it.parties[first].grants[&shard];
    for step in [Beat, it.lock(shard, 1, Shared)] {
        it.parties[first].grants.insert(shard, own.map(|grant| Grant(grant.0 + 1)));
        expect!(it.ask(first, shard, step.clone()).await, Some(Txn(Aborted(LocksLost { .. }))));
        it.parties[first].grants.insert(shard, Some(Grant::new(Term(0), 1)));
        expect!(it.ask(first, shard, step).await, Some(Txn(Aborted(LeaderChanged { .. }))));
    }
    it.parties[first].grants.insert(shard, None);
    expect!(it.ask(first, shard, Rollback).await, Some(Txn(RolledBack)));
    expect!(it.ask(first, shard, it.lock(shard, 0, Exclusive)).await, Some(Txn(Aborted(_))));

    // The rollback may come while the store still looks for the end of the page.
    let [hasty, beside]: [usize; 2] = [it.join(), it.join()];
    it.send(beside, shard, it.scan(1..2));
    it.send(hasty, shard, it.scan(0..1));
    expect!(it.ask(hasty, shard, Rollback).await, Some(Txn(RolledBack)));
    expect!(it.answer(beside, PROMPT).await, Some(Txn(Scanned { .. })));
    holder(it, shard).await?;

    for part in [
        Part { reads: vec![it.key(other, 1)], ..Part::default() },
        Part { ranges: vec![it.range(1..2)], ..Part::default() },
    ] {
        let party: usize = it.join();
        expect!(it.ask(party, other, it.lock(other, 2, Shared)).await, Some(Txn(Locked { .. })));
        expect!(
            it.ask(party, other, it.commit(party, part, &[])).await,
            Some(Txn(Aborted(LocksLost { .. })))
        );
    }
    Ok(())
}

/// A scan locks only its page, and nothing beyond its keyspace. A fetch that must not wait is told so.
pub(super) async fn partial_locks(it: &mut Coordinator) -> Result {
    let ([shard, other], [writer, reader]) = (it.shards, [it.join(), it.join()]);
    expect!(
        it.ask(writer, shard, it.commit(writer, it.part(shard, &[0, 1, 2]), &[])).await,
        Some(Txn(Committed { .. }))
    );
    let page =
        TxnRequest::Scan { range: it.range(0..3), limit: PageLimit { rows: 1, ..PageLimit::MAX } };
    let scanned: Option<ClientReply> = it.ask(reader, shard, page).await;
    expect!(scanned, Some(Txn(Scanned { page, .. })) if page.rows.len() == 1 && page.next.is_some());
    let [inside, outside]: [usize; 2] = [0, 2].map(|number| it.put(shard, number));
    expect!(it.answer(outside, PROMPT).await, Some(Written(_)));
    expect!(it.answer(inside, PROMPT).await, None);

    let open = KeyRange { end: None, ..it.range(3..4) };
    let rest = TxnRequest::Scan { range: open.clone(), limit: PageLimit::MAX };
    expect!(it.ask(reader, shard, rest).await, Some(Txn(Scanned { .. })));
    it.pass(10 * PROMPT).await;
    let part = Part { ranges: vec![open], ..it.part(shard, &[4]) };
    expect!(it.ask(reader, shard, it.commit(reader, part, &[])).await, Some(Txn(Committed { .. })));
    expect!(it.answer(inside, PROMPT).await, Some(Written(_)));

    let (first, second): (usize, usize) = (holder(it, other).await?, it.join());
    let fetch = |it: &Coordinator, waits: bool| {
        TxnRequest::Fetch(
            Fetch { keys: vec![it.key(other, 1), it.key(other, 0)], need: None, waits }.into(),
        )
    };
    expect!(it.ask(second, other, fetch(it, false)).await, Some(Txn(Busy)));
    expect!(
        it.ask(first, other, fetch(it, false)).await,
        Some(Txn(Fetched { .. } | FetchedAt { .. }))
    );
    expect!(it.ask(second, other, fetch(it, true)).await, None);
    it.send(first, other, Rollback);
    expect!(it.answer(second, PROMPT).await, Some(Txn(Fetched { .. } | FetchedAt { .. })));
    Ok(())
}

/// A prepared part keeps its lock until the anchor has decided, and no longer.
pub(super) async fn two_phases(it: &mut Coordinator) -> Result {
    let [anchor, participant] = it.shards;
    let party: usize = holder(it, anchor).await?;
    let prepare = TxnRequest::Prepare {
        request: it.request(party),
        anchor,
        part: it.part(participant, &[0]),
    };
    let prepared: Option<ClientReply> = it.ask(party, participant, prepare.clone()).await;
    expect!(&prepared, Some(Txn(Prepared { .. })));
    expect!(it.ask(party, participant, prepare.clone()).await, again if again == prepared);
    expect!(
        it.ask(party, participant, it.lock(participant, 1, Shared)).await,
        Some(Txn(Aborted(_)))
    );
    expect!(it.ask(party, participant, Rollback).await, Some(Txn(RolledBack)));
    let next: usize = waiter(it, participant).await?;
    expect!(it.ask(party, participant, Beat).await, Some(Txn(Alive)));
    let commit: TxnRequest = it.commit(party, it.part(anchor, &[1]), &[participant]);
    let (txn, sequence) = (it.parties[party].id, it.request(party).sequence);
    let question = ClientRequest::Outcome { epoch: Epoch(1), anchor, txn, sequence };
    match it.rng.below(4) {
        0 => {
            let committed: Option<ClientReply> = it.ask(party, anchor, commit.clone()).await;
            expect!(&committed, Some(Txn(Committed { .. })));
            expect!(it.answer(next, PROMPT).await, Some(Txn(Locked { found: Some(_), .. })));
            it.pass(2 * PROMPT).await;
            expect!(it.ask(party, anchor, commit).await, again if again == committed);
            it.send_request(party, anchor, question);
            expect!(it.answer(party, PROMPT).await, again if again == committed);
            return Ok(());
        }
        // The coordinator lives, but tells only the anchor.
        1 => {
            it.parties[party].grants.remove(&participant);
            expect!(it.answer(next, Duration::from_secs(3)).await, None);
            it.send(party, anchor, Rollback);
            expect!(
                it.answer(next, Duration::from_millis(600) + PROMPT).await,
                Some(Txn(Locked { found: None, .. }))
            );
        }
        2 => {
            it.parties[party].is_silent = true;
            it.send_request(party, anchor, question);
            expect!(it.answer(party, PROMPT).await, Some(Txn(Aborted(GivenUp))));
            holder(it, anchor).await?;
            expect!(answer_in(it, next, 1_500).await?, Some(Txn(Locked { found: None, .. })));
        }
        _ => {
            expect!(it.ask(party, anchor, Rollback).await, Some(Txn(RolledBack)));
            it.send(party, participant, Rollback);
            expect!(it.answer(next, PROMPT).await, Some(Txn(Locked { found: None, .. })));
        }
    }
    it.parties[party].grants.insert(anchor, None);
    expect!(it.ask(party, anchor, commit).await, Some(Txn(Aborted(_))));
    Ok(())
}
