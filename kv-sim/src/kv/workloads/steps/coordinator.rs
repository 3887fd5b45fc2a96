//! The transactions of one client, and their way to the leaders.

use std::ops::Range;
use std::time::Duration;

use kv_core::tables::SortedMap;
use kv_router::{Answer, Call};
use kv_task::Store as _;
use kv_types::id::{Epoch, KeyspaceId, RequestId, SessionId, ShardId, Timestamp};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Key, KeyRange, PageLimit, Value, WriteOp};
use kv_types::ring;
use kv_types::time::Instant;
use kv_types::txn::{Age, Grant, LockMode, Part, TxnId, TxnWrite};
use kv_types::wire::{ClientReply, ClientRequest, TxnReply, TxnRequest, TxnStep};

use super::Result;
use super::tasks::{self, Store};
use crate::engine::{Draw as _, ProcessId, Rng};
use crate::kv::clients::keys::placed_key;
use crate::scenario::Cluster;

/// The time in which a step is answered, unless it waits for a lock.
pub(super) const PROMPT: Duration = Duration::from_millis(150);
const BEAT: Duration = Duration::from_secs(1);
/// The interval at which answers are looked for.
pub(super) const LOOK: Duration = Duration::from_millis(20);

/// A transaction, or a write of one key.
#[derive(Debug)]
pub(super) struct Party {
    pub(super) id: TxnId,
    pub(super) age: Age,
    /// The time for which it claims to have run at each of its steps.
    pub(super) elapsed: Duration,
    /// The shards that it has asked, with their grants.
    pub(super) grants: SortedMap<ShardId, Option<Grant>>,
    /// The step without an answer, and the number of its request.
    open: Option<(u64, ShardId, Option<TxnRequest>)>,
    pub(super) answer: Option<ClientReply>,
    /// True if it neither beats nor repeats.
    pub(super) is_silent: bool,
}

pub(super) struct Coordinator {
    pub(super) store: Store,
    pub(super) rng: Rng,
    /// The two shards of this round.
    pub(super) shards: [ShardId; 2],
    pub(super) parties: Vec<Party>,
    leaders: SortedMap<ShardId, ProcessId>,
    session: SessionId,
    keyspace: KeyspaceId,
    /// The last number of a transaction or a request, and the one at the beginning of this round.
    number: u64,
    round: u64,
    beat_at: Instant,
}

impl Coordinator {
    /// Makes a keyspace and a session, and finds the leaders.
    pub(super) async fn open(
        store: Store,
        cluster: &Cluster,
        client: u64,
        rng: Rng,
    ) -> Result<Self> {
        let name: String = format!("steps{client}");
        let create = Call::ChangeKeyspace(KeyspaceChange::Create(name.clone(), Vec::new()));
        expect!(store.call(create).await, Ok(Answer::Done(_)));
        store.sleep(BEAT).await;
        let keyspaces =
            kv_task::catalog::keyspaces(&store).await.map_err(|error| error.to_string())?;
        let keyspace: KeyspaceId =
            keyspaces.catalog.named(&name).map_err(|error| error.to_string())?.id;
        let ask = async |server: ProcessId, request: ClientRequest| {
            let number: u64 = tasks::send(&store, server, request);
            store.sleep(PROMPT).await;
            tasks::reply(&store, number)
        };
        let opened = ask(ProcessId::Server(0), ClientRequest::OpenSession { nonce: client }).await;
        let Some(ClientReply::SessionOpened(session) | ClientReply::SessionWith(session, _)) =
            opened
        else {
            return Err(format!("a session is opened as {opened:?}"));
        };
        let mut leaders: SortedMap<ShardId, ProcessId> = SortedMap::new();
        for shard in (1..=cluster.shards).map(ShardId) {
            for server in (0..cluster.nodes).map(ProcessId::Server) {
                let read = ClientRequest::Read {
                    shard,
                    epoch: Epoch(1),
                    key: placed_key("s", (shard.0 - 1).into(), cluster.shards),
                };
                leaders.extend(
                    matches!(ask(server, read).await, Some(ClientReply::Read(_)))
                        .then_some((shard, server)),
                );
            }
            expect!(leaders.get(&shard), Some(_));
        }
        let (shards, parties, beat_at) = ([ShardId(1), ShardId(2)], Vec::new(), Instant::ZERO);
        Ok(Self {
            store,
            rng,
            shards,
            parties,
            leaders,
            session,
            keyspace,
            number: 0,
            round: 0,
            beat_at,
        })
    }

    /// Rolls all transactions back, and turns to other keys.
    pub(super) async fn begin_round(&mut self) {
        for party in 0..self.parties.len() {
            for shard in Vec::from_iter(self.parties[party].grants.keys().copied()) {
                self.send(party, shard, TxnRequest::Rollback);
            }
        }
        self.pass(PROMPT).await;
        self.parties.clear();
        let count: u64 = self.shard_count().into();
        let (first, distance): (u64, u64) = (self.rng.below(count), self.rng.between(1, count - 1));
        self.shards = [first, (first + distance) % count].map(|at| ShardId(at as u32 + 1));
        self.round = self.number;
    }

    pub(super) fn shard_count(&self) -> u32 {
        self.leaders.len() as u32
    }

    /// Adds a party of any age, and returns its place.
    pub(super) fn join(&mut self) -> usize {
        self.number += 1;
        let (id, age) =
            (TxnId { session: self.session, number: self.number }, Age(self.rng.next_u64()));
        self.parties.push(Party {
            id,
            age,
            elapsed: Duration::ZERO,
            grants: SortedMap::new(),
            open: None,
            answer: None,
            is_silent: false,
        });
        self.parties.len() - 1
    }

    /// The request by which a party writes.
    pub(super) fn request(&self, party: usize) -> RequestId {
        RequestId {
            session: self.session,
            sequence: self.parties[party].id.number,
            acked_below: self.round,
        }
    }

    fn stem(&self, number: u8) -> Key {
        Key { keyspace: self.keyspace, bytes: format!("{:06}/{number:03}", self.round).into() }
    }

    /// A key of this round. The keys of a shard are in the order of their numbers.
    pub(super) fn key(&self, shard: ShardId, number: u8) -> Key {
        let stem: Key = self.stem(number);
        let mut keys = (0..=u16::MAX).map(|salt| Key {
            bytes: [&stem.bytes[..], &salt.to_be_bytes()].concat().into(),
            ..stem
        });
        keys.find(|key| ring::shard_of(key, self.shard_count()) == shard)
            .expect("every shard has keys")
    }

    pub(super) fn range(&self, numbers: Range<u8>) -> KeyRange {
        KeyRange { start: self.stem(numbers.start), end: Some(self.stem(numbers.end)) }
    }

    pub(super) fn lock(&self, shard: ShardId, number: u8, mode: LockMode) -> TxnRequest {
        TxnRequest::Lock { key: self.key(shard, number), mode }
    }

    pub(super) fn scan(&self, numbers: Range<u8>) -> TxnRequest {
        TxnRequest::Scan { range: self.range(numbers), limit: PageLimit::MAX }
    }

    /// The part that writes some keys.
    pub(super) fn part(&self, shard: ShardId, numbers: &[u8]) -> Part {
        let write = |number: &u8| TxnWrite {
            key: self.key(shard, *number),
            value: Some(Value::string("step")),
        };
        Part { writes: numbers.iter().map(write).collect(), ..Part::default() }
    }

    pub(super) fn commit(&self, party: usize, part: Part, participants: &[ShardId]) -> TxnRequest {
        let (request, participants) = (self.request(party), participants.to_vec());
        TxnRequest::Commit { request, part, participants, min_commit: Timestamp(0) }
    }

    fn transmit(&self, party: usize, shard: ShardId, step: TxnRequest) -> u64 {
        let Party { id: txn, age, elapsed, ref grants, .. } = self.parties[party];
        let grant: Option<Grant> = grants.get(&shard).copied().flatten();
        let step = TxnStep {
            shard,
            epoch: Epoch(1),
            txn,
            age,
            grant,
            step,
            until: None,
            checked: 0,
            elapsed_micros: elapsed.as_micros() as u64,
            defers_confirmation: false,
        };
        tasks::send(&self.store, self.leaders[&shard], step.into())
    }

    /// Returns whether one node leads both shards of this round.
    pub(super) fn is_gathered(&self) -> bool {
        self.leaders[&self.shards[0]] == self.leaders[&self.shards[1]]
    }

    /// Sends a step, which takes the place of the party's last one.
    pub(super) fn send(&mut self, party: usize, shard: ShardId, step: TxnRequest) {
        let number: u64 = self.transmit(party, shard, step.clone());
        let it: &mut Party = &mut self.parties[party];
        it.grants.entry(shard).or_default();
        (it.open, it.answer) = (Some((number, shard, Some(step))), None);
    }

    /// Returns whether a party has no answer to this very step.
    pub(super) fn waits_with(&self, party: usize, step: &TxnRequest) -> bool {
        self.parties[party].open.as_ref().is_some_and(|(.., open)| open.as_ref() == Some(step))
    }

    /// Sends a request of a party that is no step.
    pub(super) fn send_request(&mut self, party: usize, shard: ShardId, request: ClientRequest) {
        let number: u64 = tasks::send(&self.store, self.leaders[&shard], request);
        let it: &mut Party = &mut self.parties[party];
        (it.open, it.answer) = (Some((number, shard, None)), None);
    }

    /// Sends the write of a key as a new party.
    pub(super) fn put(&mut self, shard: ShardId, number: u8) -> usize {
        let party: usize = self.join();
        let op = WriteOp::Put { key: self.key(shard, number), value: Value::string("put") };
        let request: RequestId = self.request(party);
        self.send_request(
            party,
            shard,
            ClientRequest::Write { shard, epoch: Epoch(1), request, op },
        );
        party
    }

    /// Sends a step, and returns its answer unless it waits.
    pub(super) async fn ask(
        &mut self,
        party: usize,
        shard: ShardId,
        step: TxnRequest,
    ) -> Option<ClientReply> {
        self.send(party, shard, step);
        self.answer(party, PROMPT).await
    }

    /// The answer to the last step of a party, if it comes within a time.
    pub(super) async fn answer(&mut self, party: usize, time: Duration) -> Option<ClientReply> {
        let end: Instant = self.store.now() + time;
        while self.parties[party].answer.is_none() && self.store.now() < end {
            self.pass(LOOK).await;
        }
        self.parties[party].answer.clone()
    }

    /// Lets time pass, in which the parties take their answers, beat, and repeat their steps when they are told to.
    pub(super) async fn pass(&mut self, time: Duration) {
        let end: Instant = self.store.now() + time;
        while self.store.now() < end {
            self.store.sleep(LOOK).await;
            (0..self.parties.len()).for_each(|party| self.look(party));
            if self.beat_at <= self.store.now() {
                self.beat_at = self.store.now() + BEAT;
                for (party, it) in self.parties.iter().enumerate().filter(|(_, it)| !it.is_silent) {
                    it.grants
                        .keys()
                        .for_each(|shard| _ = self.transmit(party, *shard, TxnRequest::Beat));
                }
            }
        }
    }

    fn look(&mut self, party: usize) {
        let it: &mut Party = &mut self.parties[party];
        let Some(reply) =
            it.open.as_ref().and_then(|(number, ..)| tasks::reply(&self.store, *number))
        else {
            return;
        };
        let Some((_, shard, step)) = it.open.take() else { return };
        let reply: ClientReply = if let ClientReply::TxnUntil(reply, _) = reply {
            ClientReply::Txn(reply)
        } else {
            reply
        };
        if let ClientReply::Txn(
            TxnReply::Locked { grant, .. }
            | TxnReply::Scanned { grant, .. }
            | TxnReply::Fetched { grant, .. }
            | TxnReply::FetchedAt { grant, .. }
            | TxnReply::Waiting { grant },
        ) = reply
        {
            it.grants.insert(shard, Some(grant));
        }
        match (reply, step) {
            (ClientReply::Txn(TxnReply::Waiting { .. }), _) if it.is_silent => {}
            (ClientReply::Txn(TxnReply::Waiting { .. }), Some(step)) => {
                self.send(party, shard, step)
            }
            (reply, _) => it.answer = Some(reply),
        }
    }
}
