//! Transactions on three shards, and the replies of healthy leaders to their steps.

use std::ops::Deref;

use kv_router::{Answer, Call, CallError, CallId, TxnHandle, TxnOp};
use kv_types::id::{RequestId, ShardId, Timestamp};
use kv_types::op::{Found, Key, Page, Value};
use kv_types::ring;
use kv_types::txn::{AbortReason, Age, Grant, OutcomeId, TxnId};
use kv_types::wire::{ClientReply, ClientRequest, TxnReply, TxnRequest};

use crate::harness::{CLUSTER, Harness, Sent, Serves};

pub(crate) const SHARD_COUNT: u32 = 3;
pub(crate) const AGE: Age = Age(77);
pub(crate) const MIN_COMMITS: [u64; 4] = [0, 10, 30, 20];

/// A request of a transaction that the router sent.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    request: Sent,
    pub(crate) shard: ShardId,
    pub(crate) txn: TxnId,
    pub(crate) grant: Option<Grant>,
    pub(crate) step: TxnRequest,
    pub(crate) until: Option<u64>,
}

impl Step {
    /// Returns `None` for an outcome query, the only other request that a coordinator may send.
    fn parse(request: &Sent) -> Option<Self> {
        let (shard, txn, grant, step, until) = match request.body.clone() {
            ClientRequest::TxnWith(with) => {
                assert_eq!(with.age, AGE);
                (with.shard, with.txn, with.grant, with.step, with.until)
            }
            ClientRequest::Outcome { .. } => return None,
            other => panic!("unexpected request {other:?}"),
        };
        Some(Self { request: request.clone(), shard, txn, grant, step, until })
    }
}

impl Deref for Step {
    type Target = Sent;

    fn deref(&self) -> &Sent {
        &self.request
    }
}

/// The `at`-th key of a shard.
pub(crate) fn key_of(shard: u32, at: usize) -> Key {
    let keys = (0..).map(|number| Key::new(format!("key{number}")));
    let mut keys = keys.filter(|key| ring::shard_of(key, SHARD_COUNT) == ShardId(shard));
    keys.nth(at).expect("there are endlessly many")
}

pub(crate) fn key(shard: u32) -> Key {
    key_of(shard, 0)
}

pub(crate) fn get(shard: u32) -> TxnOp {
    TxnOp::Get { key: key(shard) }
}

pub(crate) fn put(shard: u32) -> TxnOp {
    TxnOp::Put { key: key(shard), value: Value::string("new") }
}

pub(crate) fn old() -> Option<Found> {
    Some(Found { version: Timestamp(4), value: Value::string("old") })
}

pub(crate) fn locked() -> TxnReply {
    TxnReply::Locked { grant: Grant(5), found: old() }
}

/// What a server that has no trouble answers.
pub(crate) fn good_reply(sent: &Step) -> TxnReply {
    match &sent.step {
        TxnRequest::Lock { .. } => locked(),
        TxnRequest::Run(_) | TxnRequest::Select(_) | TxnRequest::Fetch(_) => {
            unreachable!("the tests answer typed steps themselves")
        }
        TxnRequest::Scan { .. } => TxnReply::Scanned { grant: Grant(5), page: Page::default() },
        TxnRequest::Beat | TxnRequest::Confirm => TxnReply::Alive,
        TxnRequest::Rollback => TxnReply::RolledBack,
        TxnRequest::Prepare { .. } => {
            let min_commit = Timestamp(MIN_COMMITS[sent.shard.0 as usize]);
            TxnReply::Prepared { min_commit }
        }
        TxnRequest::Commit { .. } => TxnReply::Committed { commit_ts: Timestamp(90) },
    }
}

pub(crate) fn request_of(sent: &Step) -> RequestId {
    match &sent.step {
        TxnRequest::Prepare { request, .. } | TxnRequest::Commit { request, .. } => *request,
        other => panic!("{other:?} has no request id"),
    }
}

pub(crate) fn is_prepare(sent: &Step) -> bool {
    matches!(sent.step, TxnRequest::Prepare { .. })
}

pub(crate) fn is_commit(sent: &Step) -> bool {
    matches!(sent.step, TxnRequest::Commit { .. })
}

impl Harness {
    /// A router that knows nothing.
    pub(crate) fn for_transactions() -> Self {
        let mut harness = Self::new(&["n1"], SHARD_COUNT, Serves::Metadata);
        harness.check_request = |request| _ = Step::parse(request);
        harness
    }

    pub(crate) fn begin(&mut self) -> TxnHandle {
        self.router.begin(self.now, AGE)
    }

    pub(crate) fn start(&mut self, txn: TxnHandle, op: TxnOp) -> CallId {
        self.call(Call::Txn { txn, op })
    }

    /// Takes all steps that were sent. Outcome queries stay in `sent`.
    pub(crate) fn take_steps(&mut self) -> Vec<Step> {
        self.drain();
        let steps: Vec<Step> = self.sent.iter().filter_map(Step::parse).collect();
        self.sent.retain(|sent| matches!(sent.body, ClientRequest::Outcome { .. }));
        steps
    }

    #[track_caller]
    pub(crate) fn only_step(&mut self) -> Step {
        Step::parse(&self.only()).expect("the request is a step")
    }

    pub(crate) fn answer(&mut self, to: &Sent, body: TxnReply) {
        self.reply(to, ClientReply::Txn(body));
    }

    /// Waits until the call has ended, and hands out what was sent meanwhile, unanswered.
    pub(crate) fn starve(&mut self, call: CallId) -> (Vec<Step>, Result<Answer, CallError>) {
        let mut sent = self.take_steps();
        while !self.done.contains_key(&call) {
            self.wait();
            sent.extend(self.take_steps());
        }
        (sent, self.result(call))
    }

    /// Does a step with servers that have no trouble.
    #[track_caller]
    pub(crate) fn step(&mut self, txn: TxnHandle, op: TxnOp) -> Result<Answer, CallError> {
        let call = self.start(txn, op);
        loop {
            let sent = self.take_steps();
            if sent.is_empty() {
                return self.result(call);
            }
            for sent in sent {
                self.answer(&sent, good_reply(&sent));
            }
        }
    }

    /// A transaction that has written on all shards, the first one first, and read on the third.
    pub(crate) fn over_three_shards(&mut self) -> TxnHandle {
        let txn = self.begin();
        self.step(txn, get(3)).expect("the servers have no trouble");
        for shard in 1..=3 {
            self.step(txn, put(shard)).expect("the servers have no trouble");
        }
        txn
    }

    /// The shards that are told of a rollback, each of which answers.
    pub(crate) fn rolled_back(&mut self) -> Vec<u32> {
        let sent = self.take_steps();
        for sent in &sent {
            assert_eq!(sent.step, TxnRequest::Rollback);
            self.answer(sent, TxnReply::RolledBack);
        }
        sent.iter().map(|sent| sent.shard.0).collect()
    }
}

/// How an aborted transaction ends a call.
pub(crate) fn aborted(reason: AbortReason) -> Result<Answer, CallError> {
    Err(CallError::Aborted(reason))
}

/// How a commit ends a call that was not answered.
pub(crate) fn unknown(
    anchor: ShardId,
    txn: TxnId,
    request: RequestId,
) -> Result<Answer, CallError> {
    Err(CallError::UnknownOutcome { request, id: Some(outcome_id(anchor, txn, request)) })
}

/// What a commit goes by in the cluster of the harness.
pub(crate) fn outcome_id(anchor: ShardId, txn: TxnId, request: RequestId) -> OutcomeId {
    OutcomeId::new(CLUSTER, anchor, txn, request)
}
