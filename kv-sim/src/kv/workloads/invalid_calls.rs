//! The workload `invalid-calls`: every call that takes an argument, with an invalid one.
//!
//! Each call must be rejected, must not crash a node, and must leave the client's key unchanged.

use kv_router::{Answer, Call, CallError, Freshness, TxnOp};
use kv_task::{CallResult, Store as _, answer};
use kv_types::eventual::{Action, Subject};
use kv_types::feed::{Position, Question};
use kv_types::id::{Address, Incarnation, KeyspaceId, NodeId, ShardId, Timestamp};
use kv_types::keyspace::{KeyspaceChange, Setting};
use kv_types::level::FormatLevel;
use kv_types::op::{Direction, KEY_BYTES_MAX, Key, KeyRange, PageLimit, Value, WriteOp};
use kv_types::plan::Change;
use kv_types::read::{BATCH_KEYS_MAX, Inspection};
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{KeyOp, Op};
use kv_types::wire::AdminRequest;

use crate::engine::{Boot, Draw as _, ProcessId, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::client::{Pace, Share};
use crate::kv::clients::keys::{placed_key, text_of};
use crate::kv::clients::tasks::{self, Event, Proof, Recorder, Store};
use crate::kv::clients::workload::{History, Workload};
use crate::kv::cluster::replica::address_of;
use crate::scenario::{Scenario, WorkloadKind};

const NAME: &str = "invalid-calls";

#[derive(Debug)]
pub(super) struct InvalidCalls;

impl Workload for InvalidCalls {
    fn kind(&self) -> WorkloadKind {
        WorkloadKind { uses: &[], rate_per_client: Some(10.0), ..WorkloadKind::new(NAME, 1) }
    }

    fn breaks_rules(&self) -> bool {
        true
    }

    fn client(&self, scenario: &Scenario, boot: Boot) -> Box<dyn Caller> {
        let (share, mut pace) = (Share::new(scenario, &boot), Pace::new(scenario, &boot, "pace"));
        let (mut rng, own) = (Rng::fork(boot.seed, "operations", 0), scenario.clone());
        let key: Key = placed_key("intact", share.client, scenario.cluster.shards);
        tasks::client(scenario, &boot, |store| async move {
            let put = WriteOp::Put { key: key.clone(), value: Value::string("intact") };
            while store.call(Call::Write(put.clone())).await.is_err() {}
            while store.next_operation(pace.pause(), &mut rng).await {
                // An outage proves nothing either way.
                _ = try_one(&store, &key, &mut rng).await;
            }
            tasks::finish(&store, &own, share).await;
        })
    }

    fn history(&self, _scenario: &Scenario) -> Box<dyn History> {
        Recorder::of(&[(NAME, &[Proof::Denied])])
    }
}

async fn try_one(store: &Store, key: &Key, rng: &mut Rng) -> Result<(), CallError> {
    let mut call: Call = draw(store, key, rng).await?;
    invalidate(&mut call, rng);
    let mut result: CallResult = store.call(call.clone()).await;
    if let Call::Txn { txn, .. } = call {
        // A write is only buffered, so the commit has to fail.
        if result == Ok(Answer::Buffered) {
            result = store.call(Call::Txn { txn, op: TxnOp::Commit }).await;
        }
        store.abandon(txn);
    }
    let is_accepted: bool = match &result {
        Ok(Answer::Done(done)) => done.result.is_ok(),
        result => result.is_ok(),
    };
    let mistake: Option<String> = is_accepted.then(|| format!("{call:?} returned {result:?}"));
    tasks::judge(store, NAME, None, mistake);
    let found = answer::found(store.call(Call::Get { key: key.clone() }).await?);
    let is_intact: bool = found.as_ref().and_then(text_of) == Some("intact");
    tasks::judge(store, NAME, None, (!is_intact).then(|| format!("{call:?} left {found:?}")));
    if matches!(result, Err(CallError::Refused(_))) {
        tasks::note(store, Event::Held(Proof::Denied));
    }
    Ok(())
}

/// A call to be made invalid. Where it can, it also changes `key` in a valid way, which must not take effect.
async fn draw(store: &Store, key: &Key, rng: &mut Rng) -> Result<Call, CallError> {
    let (key, at): (Key, Timestamp) = (key.clone(), tasks::timestamp(store).await?);
    let (range, limit) = (KeyRange::prefix(key.bytes.clone()), PageLimit::MAX);
    let (value, age) = (Value::string("changed"), Age(store.now().as_nanos()));
    let (delete, address) = (Op::Key(KeyOp::Delete), address_of(ProcessId::Server(0)));
    let question = Question {
        range: range.clone(),
        from: Position::behind(at),
        until: None,
        wants_values: true,
    };
    Ok(match rng.below(26) {
        0 => Call::Get { key },
        1 => Call::GetReplica { key, level: Freshness::Sequential },
        2 => Call::GetAt { key, at },
        3 => Call::Write(WriteOp::Put { key, value }),
        4 => Call::Write(WriteOp::Delete { key }),
        5 | 6 => Call::Run { key, op: delete.into(), at: None },
        7 => Call::ScanAt { range, at, limit },
        8 => Call::ListAt { range, at, limit, string_bytes_max: 9, direction: Direction::Backward },
        9 => Call::ScanTagged(range, at),
        10 => Call::Changes(ShardId(1), question.into()),
        11 => Call::WriteBatch { age, writes: vec![TxnWrite { key, value: Some(value) }] },
        12 => Call::Eventual(
            Subject::Key { key, action: Action::Run(delete), quorum: None }.into(),
            None,
        ),
        13 => Call::Admin(AdminRequest::Upgrade),
        14 => {
            Call::AddMember { incarnation: Incarnation(1), address, newest: FormatLevel::default() }
        }
        15 => Call::Join { address, seeds: Vec::new() },
        16..19 => Call::ChangeKeyspace(KeyspaceChange::Drop("missing".into())),
        19 => Call::GetMany(vec![key]),
        20 => Call::Inspect(ShardId(1), at, Inspection::KeyCount(key.keyspace).into()),
        _ => {
            let txn = store.begin(age).await?;
            let put = TxnOp::Put { key: key.clone(), value: value.clone() };
            store.call(Call::Txn { txn, op: put }).await?;
            let steps: [TxnOp; 6] = [
                TxnOp::Get { key: key.clone() },
                TxnOp::GetForUpdate { key: key.clone() },
                TxnOp::Delete { key: key.clone() },
                TxnOp::Run { key: key.clone(), ops: vec![delete] },
                TxnOp::Put { key, value },
                TxnOp::Scan { range, limit },
            ];
            Call::Txn { txn, op: steps[rng.index(steps.len())].clone() }
        }
    })
}

/// Makes one argument invalid. There is no wildcard, so a new kind of call must be considered here.
fn invalidate(call: &mut Call, rng: &mut Rng) {
    let bad_key: Key = match rng.below(4) {
        0 => Key::new(vec![b'k'; KEY_BYTES_MAX + 1]),
        // The store keeps its own rows in these keyspaces.
        1 => Key { keyspace: KeyspaceId::DUE, ..Key::new("k") },
        2 => Key { keyspace: KeyspaceId::DEFAULT.of_nodes(), ..Key::new("k") },
        _ => Key { keyspace: KeyspaceId::of_index(1), ..Key::new("k") },
    };
    match call {
        Call::GetAt { at, .. } | Call::ScanAt { at, .. } | Call::ListAt { at, .. }
            if rng.chance(300_000) =>
        {
            *at = Timestamp::at_millis(at.millis() + 86_400_000);
        }
        // A snapshot is read-only.
        Call::Run { at, .. } if rng.chance(300_000) => *at = Some(Timestamp(1)),
        Call::Get { key }
        | Call::GetReplica { key, .. }
        | Call::GetAt { key, .. }
        | Call::Run { key, .. }
        | Call::Write(
            WriteOp::Put { key, .. }
            | WriteOp::Delete { key }
            | WriteOp::Cas { key, .. }
            | WriteOp::Update { key, .. }
            | WriteOp::Revise { key, .. }
            | WriteOp::Etcd { key, .. },
        )
        | Call::Txn {
            op:
                TxnOp::Get { key }
                | TxnOp::GetForUpdate { key }
                | TxnOp::Put { key, .. }
                | TxnOp::Delete { key }
                | TxnOp::Run { key, .. },
            ..
        } => *key = bad_key,
        Call::ScanAt { range, .. }
        | Call::ListAt { range, .. }
        | Call::ScanTagged(range, _)
        | Call::Txn { op: TxnOp::Scan { range, .. }, .. } => {
            *range = KeyRange { start: bad_key, end: None }
        }
        Call::Changes(_, question) => question.range = KeyRange { start: bad_key, end: None },
        Call::GetMany(keys) => keys.resize(BATCH_KEYS_MAX + 1, bad_key),
        Call::Inspect(_, _, inspection) => {
            **inspection = match bad_key.keyspace == KeyspaceId::DEFAULT {
                true => Inspection::RandomFields { key: bad_key, count: 1, seed: 0 },
                false => Inspection::KeyAt(bad_key.keyspace, 0),
            }
        }
        Call::WriteBatch { writes, .. } => writes.push(TxnWrite { key: bad_key, value: None }),
        Call::Admin(request) => {
            *request = AdminRequest::Plan { change: Change::Remove { id: NodeId(1_000_000) } };
        }
        Call::AddMember { address, .. } => *address = Address("a".repeat(300)),
        Call::ChangeKeyspace(change) => {
            let create = |name: &str, settings: &[Setting]| {
                KeyspaceChange::Create(name.into(), settings.into())
            };
            let changes: [KeyspaceChange; 8] = [
                change.clone(),
                create("a b", &[]),
                create("short", &[Setting::RetentionMs(Some(1))]),
                create("strict", &[Setting::Siblings]),
                create("quorum", &[Setting::Replicas(Some(2)), Setting::Write(Some(3))]),
                create("limited", &[Setting::Replicas(Some(2)), Setting::BytesMax(Some(9))]),
                KeyspaceChange::Drop("default".into()),
                KeyspaceChange::Purge("redis.system".into()),
            ];
            *change = changes[rng.index(changes.len())].clone();
        }
        // These are invalid as drawn: the keyspace is strict, and the node is a member already.
        Call::Eventual(..) | Call::Join { .. } => {}
        // The first group has no argument that can be wrong. The second needs an index, a gate or a commit.
        Call::Timestamp
        | Call::Time
        | Call::Map
        | Call::Levels
        | Call::Keyspaces
        | Call::LocalCatalog
        | Call::Schema
        | Call::Access
        | Call::Status { .. }
        | Call::Report { .. }
        | Call::Compact { .. }
        | Call::InspectReplica(..)
        | Call::MapOf(_)
        | Call::Holdings(..) => unreachable!("{call:?} is not drawn"),
        Call::Select(_)
        | Call::SelectOn(..)
        | Call::Meeting(_)
        | Call::Outcome { .. }
        | Call::Txn {
            op:
                TxnOp::Commit
                | TxnOp::Rollback
                | TxnOp::Discard
                | TxnOp::Prefetch { .. }
                | TxnOp::Select(_)
                | TxnOp::Lock { .. }
                | TxnOp::WriteAll(_)
                | TxnOp::IgnoreExpiry(_)
                | TxnOp::Remove { .. },
            ..
        } => unreachable!("{call:?} is not drawn"),
    }
}
