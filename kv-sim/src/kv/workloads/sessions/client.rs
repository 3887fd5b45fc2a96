//! A client that is one session, one operation at a time.

use std::time::Duration;

use kv_router::{Answer, Call, CallError};
use kv_task::{CallResult, Host as _, Store as _};
use kv_types::id::Timestamp;
use kv_types::op::{Key, Value, WriteOp, WriteResult};
use kv_types::time::Instant;
use kv_types::txn::{Age, TxnWrite};

use super::{Freshness, SessionEnd, SessionEvent, SessionOp};
use crate::engine::{Boot, Draw, ProcessId, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::keys;
use crate::kv::clients::process::Setup;
use crate::kv::clients::tasks::{self, Store};
use crate::scenario::Scenario;

/// Maximum ages of stale reads, of which one is drawn.
const MAX_AGES_MS: [u64; 4] = [0, 200, 1_000, 5_000];

/// The operations of a session.
struct Session {
    store: Store,
    share: Share,
    keys: u64,
    /// The highest timestamp that it has seen, which an application would save to resume its session.
    token: Timestamp,
}

/// The operations of a session after all faults are healed.
fn final_ops(scenario: &Scenario, share: &Share) -> Vec<SessionOp> {
    let shard_count = scenario.cluster.shards;
    let writes = share.shards(shard_count).map(|shard| {
        let value = u64::from(shard) * share.client_count + share.client + (1 << 40);
        SessionOp::Write { keys: vec![keys::final_key(shard, shard_count)], value }
    });
    let keys = (0..scenario.workload.keys).filter(|number| share.has(*number)).map(keys::key);
    let reads = keys.flat_map(|key| {
        let levels = [Freshness::Sequential, Freshness::Linearizable];
        levels.map(|freshness| SessionOp::Read { key: key.clone(), freshness })
    });
    writes.chain(reads).collect()
}

pub(super) fn spawn(scenario: &Scenario, boot: &Boot) -> Box<dyn Caller> {
    let (share, mut pace) = (Share::new(scenario, boot), Pace::new(scenario, boot, "sessions"));
    let (last_work, keys): (Vec<SessionOp>, u64) =
        (final_ops(scenario, &share), scenario.workload.keys);
    let attempt_timeout = Duration::from_millis(800);
    let setup = Setup { attempt_timeout, settles: false, ..Setup::recorded(scenario, &share) };
    setup.spawn(scenario, boot, |store| async move {
        let mut session = Session { store, share, keys, token: Timestamp(0) };
        while session.store.next_operation(pace.pause(), &mut pace.rng).await {
            let op: SessionOp = session.draw(&mut pace.rng);
            session.run(&op).await;
        }
        session.store.until_last_work().await;
        for op in last_work {
            while !session.run(&op).await {}
        }
    })
}

impl Session {
    fn key(&self, rng: &mut Rng) -> Key {
        keys::key(rng.below(self.keys))
    }

    /// Draws an operation: of ten, three write one key, one writes two, and the others read.
    fn draw(&mut self, rng: &mut Rng) -> SessionOp {
        let key = self.key(rng);
        let freshness = match rng.below(10) {
            choice @ 0..4 => {
                let other = if choice == 0 { self.key(rng) } else { key.clone() };
                let mut keys = vec![key, other];
                keys.dedup();
                return SessionOp::Write { keys, value: self.share.value() };
            }
            4..7 => Freshness::Sequential,
            7..9 => {
                let max_age = MAX_AGES_MS[rng.index(MAX_AGES_MS.len())];
                Freshness::Stale(Duration::from_millis(max_age))
            }
            _ => Freshness::Linearizable,
        };
        SessionOp::Read { key, freshness }
    }

    /// Makes and records a call. Returns true if it has succeeded.
    async fn run(&mut self, op: &SessionOp) -> bool {
        let (store, session): (&Store, u64) = (&self.store, self.share.client);
        tasks::tell(store, SessionEvent { session, op: op.clone(), end: None });
        let result: Option<CallResult> = store.until_crash(store.call(call(op, store.now()))).await;
        let is_ok: bool = matches!(result, Some(Ok(_)));
        let end: SessionEnd = store.with(|process| match result {
            Some(result) => end(result, process.line.heard_from),
            None => {
                process.runner().router.join_session(self.token);
                SessionEnd::Unknown
            }
        });
        self.token = self.token.max(match &end {
            SessionEnd::Written { version } => *version,
            SessionEnd::Read { found, at, .. } => {
                at.or_else(|| Some(found.as_ref()?.version)).unwrap_or_default()
            }
            SessionEnd::Failed | SessionEnd::Unknown => Timestamp(0),
        });
        tasks::tell(store, SessionEvent { session, op: op.clone(), end: Some(end) });
        is_ok
    }
}

fn call(op: &SessionOp, now: Instant) -> Call {
    let text = |value: &u64| Value::string(value.to_string().into_bytes());
    match op {
        SessionOp::Write { keys, value } => match &keys[..] {
            [key] => Call::Write(WriteOp::Put { key: key.clone(), value: text(value) }),
            keys => {
                let write = |key: &Key| TxnWrite { key: key.clone(), value: Some(text(value)) };
                let writes = keys.iter().map(write).collect();
                Call::WriteBatch { age: Age(now.as_nanos()), writes }
            }
        },
        SessionOp::Read { key, freshness } => match *freshness {
            Freshness::Linearizable => Call::Get { key: key.clone() },
            Freshness::Sequential => {
                Call::GetReplica { key: key.clone(), level: kv_router::Freshness::Sequential }
            }
            Freshness::Stale(max_age) => Call::GetReplica {
                key: key.clone(),
                level: kv_router::Freshness::Stale { max_age },
            },
        },
    }
}

fn end(result: Result<Answer, CallError>, by: ProcessId) -> SessionEnd {
    match result {
        Ok(
            Answer::Written(WriteResult::Put { version })
            | Answer::Committed { commit_ts: Some(version) },
        ) => SessionEnd::Written { version },
        Ok(Answer::Got(found)) => SessionEnd::Read { found, at: None, by },
        Ok(Answer::GotReplica { found, at }) => SessionEnd::Read { found, at: Some(at), by },
        Ok(answer) => panic!("a session was answered with {answer:?}"),
        Err(CallError::UnknownOutcome { .. }) => SessionEnd::Unknown,
        Err(_) => SessionEnd::Failed,
    }
}
