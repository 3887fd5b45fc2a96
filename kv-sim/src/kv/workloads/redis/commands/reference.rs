//! The sequential reference: a gate with one client, on a store without locks, log, rows or time.
//!
//! The store keeps a value as the operations that make it, and has the product's code of values run them. So the
//! reference is blind to a command that is wrong even alone; the comparison with Redis itself finds those.
//!
//! Nothing expires by itself. A lifetime gets its earliest possible end, the latest one is noted beside it, and the
//! [search](super::search) removes the value at some time between them.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_gate::{ClientId, Config, Gate, Reply};
use kv_router::RouterInput;
use kv_types::cluster::{ClusterRecord, Member, MemberState};
use kv_types::id::{Address, ClusterId, Incarnation, NodeId, SessionId, Timestamp};
use kv_types::machine::{self, Query, ReadView, StoredPage};
use kv_types::op::{Key, KeyRange, Page, PageLimit};
use kv_types::read::{Answer, Fetched, Newest, Run};
use kv_types::txn::Grant;
use kv_types::values::{
    End, Expiry, HashOp, KeyOp, Kind, Lifetime, ListOp, Moment, Only, Op, Output, Script, SetOp,
    SortedOp, Span, StreamOp, StringOp, Trial, When,
};
use kv_types::wire::{ClientReply, ClientRequest, MapView, ReplyFrame, TxnReply, TxnRequest};
use kv_types::{codec, ring};

use super::{KEY_COUNT, key_name, key_of};
use crate::kv::workloads::redis::{encoded, name_of, words};

/// The millisecond in which all operations run: behind the fixed past of the forms, and before all other ends.
const NOW_MS: u64 = 1_000;

/// The number of the value of each key of a round. Equal values have one number, and a missing key has zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct State(pub(super) [usize; KEY_COUNT]);

/// The reference for one round.
#[derive(Debug)]
pub(super) struct Reference {
    gate: Gate,
    client: ClientId,
    /// The values by their numbers, and the numbers by the encoded values.
    values: Vec<Vec<Op>>,
    numbers: BTreeMap<Vec<u8>, usize>,
    /// The latest end of each lifetime, by its earliest one.
    ends: BTreeMap<u64, u64>,
    state: State,
    /// The cluster's clock at the beginning and at the end of the present commands.
    clock_ms: [u64; 2],
}

impl Reference {
    pub(super) fn new() -> Self {
        let mut gate = Gate::new(Config::new(vec![address()]), 0);
        let client: ClientId = gate.open("simulated:0".into());
        let (numbers, ends, state, clock_ms) = Default::default();
        Self { gate, client, values: vec![Vec::new()], numbers, ends, state, clock_ms }
    }

    /// Runs commands at one moment, and returns the new state and their replies.
    pub(super) fn run(
        &mut self,
        round: u64,
        state: State,
        commands: &[String],
        clock_ms: [u64; 2],
    ) -> (State, Vec<Reply>) {
        (self.state, self.clock_ms) = (state, clock_ms);
        // With `PING` even reads are a transaction, and a listing asks for each key that its transaction has locked.
        // So the store needs no other reads, and no rows for listings.
        let mut all: Vec<String> = vec!["MULTI".into(), "PING".into()];
        if commands.iter().any(|command| command.contains(":*")) {
            all.extend((0..KEY_COUNT).map(|key| format!("EXISTS {}", key_name(round, key))));
        }
        match self.ask(&[&all, commands, &["EXEC".into()]].concat()) {
            Some(Reply::Array(mut replies)) => (self.state, replies.split_off(all.len() - 1)),
            other => panic!("the reference answers {commands:?} with {other:?}"),
        }
    }

    /// Returns true if the `real` reply to a command of the last run says the same as the reference's `own`.
    pub(super) fn agrees(&self, command: &str, own: &Reply, real: &Reply) -> bool {
        match (name_of(command), own, real) {
            (
                name @ ("TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME"),
                Reply::Int(own @ 0..),
                Reply::Int(real @ 0..),
            ) => {
                let unit: u64 = if name.starts_with('P') { 1 } else { 1_000 };
                let rounded = |millis: u64| ((millis + unit / 2) / unit).cast_signed();
                self.ends.iter().any(|(&earliest, &latest)| {
                    // A clock that lags shortens the time that is told by up to a third.
                    let [told, least, most]: [u64; 3] = match name.ends_with("TTL") {
                        true => [
                            earliest.saturating_sub(NOW_MS),
                            earliest.saturating_sub(self.clock_ms[1]) * 2 / 3,
                            latest.saturating_sub(self.clock_ms[0]),
                        ],
                        false => [earliest, earliest, latest],
                    };
                    rounded(told) == *own && (rounded(least)..=rounded(most)).contains(real)
                })
            }
            (
                "SPOP" | "SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER",
                Reply::Array(_),
                Reply::Array(_),
            ) => {
                let [mut own, mut real] = [own, real].map(words);
                own.sort();
                real.sort();
                own == real
            }
            _ => is_same(own, real),
        }
    }

    /// The earliest and the latest millisecond in which a value expires.
    pub(super) fn end_of(&self, value: usize) -> Option<[u64; 2]> {
        let Op::Key(KeyOp::Expire(Expiry::At(end), _)) = self.values[value].last()? else {
            return None;
        };
        Some([*end, self.ends[end]])
    }

    /// The reply to the last of some commands.
    pub(super) fn ask(&mut self, commands: &[String]) -> Option<Reply> {
        commands.iter().for_each(|command| self.gate.on_received(self.client, &encoded(command)));
        let mut written: Vec<u8> = Vec::new();
        while let Some(output) = self.gate.poll_output() {
            match output {
                kv_gate::Output::Send { to, request, .. } => {
                    let reply = ReplyFrame {
                        correlation: request.correlation,
                        body: self.answer(request.body),
                    };
                    self.gate.with_router(|router, now| {
                        router.handle(now, RouterInput::Receive { from: to, reply })
                    });
                }
                kv_gate::Output::Write(_, bytes) => written.extend(bytes),
                other => unreachable!("the reference has no use for {other:?}"),
            }
        }
        self.gate.on_written(self.client, written.len());
        let replies =
            std::iter::successors(Reply::decode(&written), |(_, rest)| Reply::decode(rest));
        replies.last().map(|(reply, _)| reply)
    }

    fn answer(&mut self, request: ClientRequest) -> ClientReply {
        let (now, grant) = (Timestamp::at_millis(NOW_MS), Grant(1));
        let page = Page { rows: Vec::new(), next: None };
        match request {
            ClientRequest::Map => ClientReply::Map(map()),
            ClientRequest::OpenSession { nonce } => {
                ClientReply::SessionOpened(SessionId { opened_ts: now, nonce })
            }
            ClientRequest::Timestamp => ClientReply::Timestamp(now),
            ClientRequest::ListAt { .. } => ClientReply::Page(page),
            // `RENAME` and its like ask for the default TTL and the lease of a key.
            ClientRequest::Run { key, op, .. } => {
                ClientReply::Done(self.try_out(&key, &Script::default(), vec![*op]).done.into())
            }
            ClientRequest::TxnWith(with) => ClientReply::Txn(match with.step {
                // As for a value that is too large, so no draft has a part in the reference.
                TxnRequest::Fetch(_) => TxnReply::Fetched {
                    grant,
                    fetched: Fetched { heads: Vec::new(), rows: None }.into(),
                },
                TxnRequest::Confirm => TxnReply::Alive,
                TxnRequest::Run(run) => {
                    TxnReply::Tried { grant, trial: self.try_out(&run.key, &run.earlier, run.ops) }
                }
                TxnRequest::Scan { .. } => TxnReply::Scanned { grant, page },
                TxnRequest::Commit { part, .. } => {
                    for write in part.writes {
                        let script: Script =
                            write.script().expect("a gate's transactions have typed updates");
                        self.state.0[place_of(&write.target())] =
                            self.number_after(&write.target(), &script);
                    }
                    TxnReply::Committed { commit_ts: now }
                }
                _ => TxnReply::RolledBack,
            }),
            other => unreachable!("the reference has no answer to {other:?}"),
        }
    }

    fn try_out(&mut self, key: &Key, earlier: &Script, mut ops: Vec<Op>) -> Box<Trial> {
        let moment = Moment::from(Timestamp::at_millis(NOW_MS));
        let stored = self.values[self.state.0[place_of(key)]].iter().map(|op| (moment, op.clone()));
        let mut steps: Vec<(Moment, Op)> = stored.chain(earlier.steps.clone()).collect();
        steps.iter_mut().map(|(_, op)| op).chain(&mut ops).for_each(|op| self.fix_end(op));
        let run = Run { key: key.clone(), earlier: Script { steps }, ops, moment: Some(moment) };
        match machine::answer(&NoRows, &Query::Run(run.into()), moment.at) {
            Ok(Answer::Tried(trial)) => trial,
            other => unreachable!("operations are tried, and do not end with {other:?}"),
        }
    }

    fn fix_end(&mut self, op: &mut Op) {
        use StringOp::{Renew, Set, Swap};
        let (Op::Key(KeyOp::Expire(expiry, _))
        | Op::String(
            Renew(expiry) | Set(.., Lifetime::Until(expiry)) | Swap(.., Lifetime::Until(expiry)),
        )) = op
        else {
            return;
        };
        let [earliest, latest]: [u64; 2] = match *expiry {
            Expiry::At(end) => [end; 2],
            // A clock that lags stretches a lifetime by up to a half.
            Expiry::After(ms) => [self.clock_ms[0] + ms, self.clock_ms[1] + ms + ms / 2],
        };
        let known: &mut u64 = self.ends.entry(earliest).or_default();
        (*known, *expiry) = (latest.max(*known), Expiry::At(earliest));
    }

    /// The number of the value that updates leave.
    fn number_after(&mut self, key: &Key, updates: &Script) -> usize {
        let mut read = |op: Op| {
            self.try_out(key, updates, vec![op]).done.result.expect("the read fits the type")
        };
        let Output::Kind(kind) = read(Op::Key(KeyOp::Kind)) else { return 0 };
        let (from, limit) = (End::Front, u64::MAX);
        let content: Output = read(match kind {
            Kind::String => Op::String(StringOp::Get),
            Kind::List => Op::List(ListOp::Range(0, -1)),
            Kind::Set => Op::Set(SetOp::Members(None, limit)),
            Kind::SortedSet => {
                Op::Sorted(SortedOp::Range { span: Span::ALL, from, skip: 0, limit })
            }
            Kind::Hash => Op::Hash(HashOp::Fields(Bytes::new(), limit)),
            _ => Op::Stream(StreamOp::Cells(Bytes::new()..StreamOp::END, from, limit)),
        });
        let mut ops: Vec<Op> = vec![match (kind, content) {
            (_, Output::Bytes(string)) => {
                Op::String(StringOp::Set(string, Only::Always, Lifetime::Default))
            }
            (Kind::List, Output::Items(items)) => Op::List(ListOp::Push(End::Back, items)),
            (_, Output::Items(members)) => Op::Set(SetOp::Add(members)),
            (_, Output::Scored(members)) => Op::Sorted(SortedOp::Add(members, When::Always)),
            (Kind::Hash, Output::Fields(fields, _)) => Op::Hash(HashOp::Set(fields, Only::Always)),
            (_, Output::Fields(cells, _)) => Op::Stream(StreamOp::Edit(
                cells.into_iter().map(|(name, cell)| (name, Some(cell))).collect(),
            )),
            other => unreachable!("no value is {other:?}"),
        }];
        if let Output::Int(end @ 0..) = read(Op::Key(KeyOp::ExpiresAt)) {
            ops.push(Op::Key(KeyOp::Expire(Expiry::At(end.cast_unsigned()), When::Always)));
        }
        *self.numbers.entry(codec::encode(&ops)).or_insert_with(|| {
            self.values.push(ops);
            self.values.len() - 1
        })
    }
}

/// Returns true if two replies are equal for a script, which has one word for nothing.
fn is_same(one: &Reply, other: &Reply) -> bool {
    match (one, other) {
        (Reply::Null | Reply::NullArray, Reply::Null | Reply::NullArray) => true,
        (Reply::Array(one), Reply::Array(other)) => {
            one.len() == other.len()
                && one.iter().zip(other).all(|(one, other)| is_same(one, other))
        }
        _ => one == other,
    }
}

fn place_of(key: &Key) -> usize {
    let found = key_of(&String::from_utf8_lossy(&key.bytes));
    found.and_then(|(_, place)| place).expect("commands use the keys of their round")
}

fn address() -> Address {
    Address("reference".into())
}

fn map() -> MapView {
    let member = Member {
        id: NodeId(1),
        incarnation: Incarnation(1),
        address: address(),
        state: MemberState::Active,
    };
    let record =
        ClusterRecord { id: ClusterId(1), members: vec![member], shard_count: 1, replica_count: 1 };
    MapView { map: ring::initial_map(&record), leaders: Vec::new() }
}

struct NoRows;

impl ReadView for NoRows {
    type Error = !;

    fn newest(&self, _: &Key, _: Timestamp) -> Result<Option<Newest>, !> {
        Ok(None)
    }

    fn page(&self, _: &KeyRange, _: Timestamp, _: PageLimit) -> Result<StoredPage, !> {
        Ok(StoredPage::default())
    }
}
