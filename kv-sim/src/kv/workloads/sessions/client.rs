//! A client that is one session, one operation at a time.

use std::collections::VecDeque;
use std::time::Duration;

use kv_core::client::{Answer, Call, CallError, Level};
use kv_core::op::{Key, Value, WriteOp, WriteResult};
use kv_core::time::Instant;
use kv_core::txn::{Age, TxnWrite};

use super::{Freshness, SessionEnd, SessionEvent, SessionOp};
use crate::engine::{Boot, Draw, Phase, ProcessId, Rng};
use crate::kv::clients::client::{Behaviour, Share, Turn};
use crate::kv::clients::keys;
use crate::scenario::Scenario;

/// Maximum ages of stale reads, of which one is drawn.
const MAX_AGES_MS: [u64; 4] = [0, 200, 1_000, 5_000];

/// The operations of a session.
#[derive(Debug)]
pub(super) struct Session {
    share: Share,
    keys: u64,
    /// Remaining operations of the liveness phase.
    final_ops: VecDeque<SessionOp>,
}

/// The operations of a session after all faults are healed.
fn final_ops(scenario: &Scenario, share: &Share) -> VecDeque<SessionOp> {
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

impl Session {
    pub(super) fn new(scenario: &Scenario, boot: &Boot) -> Self {
        let share = Share::new(scenario, boot);
        let final_ops = final_ops(scenario, &share);
        Self { share, keys: scenario.workload.keys, final_ops }
    }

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

    fn note(&self, turn: &mut Turn<'_, SessionOp>, op: &SessionOp, end: Option<SessionEnd>) {
        turn.note(SessionEvent { session: self.share.client, op: op.clone(), end });
    }
}

impl Behaviour for Session {
    type Open = SessionOp;

    const STREAM: &'static str = "sessions";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(800);
    const SETTLES: bool = false;

    fn begin(&mut self, turn: &mut Turn<'_, SessionOp>) {
        let op = match turn.pace.phase {
            Phase::Safety => self.draw(&mut turn.pace.rng),
            Phase::Liveness => self.final_ops[0].clone(),
        };
        self.note(turn, &op, None);
        turn.call_as(&format!("{op:?}"), call(&op, turn.now), turn.deadline(), op);
    }

    fn on_done(
        &mut self,
        turn: &mut Turn<'_, SessionOp>,
        op: SessionOp,
        result: Result<Answer, CallError>,
    ) {
        match &result {
            Ok(_) if turn.is_final() => drop(self.final_ops.pop_front()),
            Ok(_) => {}
            Err(_) => turn.fail(),
        }
        self.note(turn, &op, Some(end(result, turn.heard_from())));
        turn.pause();
    }

    fn is_over(&self) -> bool {
        self.final_ops.is_empty()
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
                Call::GetReplica { key: key.clone(), level: Level::Sequential }
            }
            Freshness::Stale(max_age) => {
                Call::GetReplica { key: key.clone(), level: Level::Stale { max_age } }
            }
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
