//! Each request of the store's own protocol, with its kind in the manual.

use std::collections::BTreeSet;
use std::sync::Arc;

use kv_types::access::AccessChange;
use kv_types::eventual::{self, Action, Subject};
use kv_types::feed::{Position, Question};
use kv_types::id::{
    Address, Epoch, Incarnation, KeyspaceId, NodeId, RequestId, SessionId, ShardId, Timestamp,
};
use kv_types::index::{Column, ColumnType, SchemaChange, Select, Selection, Shape, Source};
use kv_types::keyspace::{Hold, KeyspaceChange as Change};
use kv_types::level::FormatLevel;
use kv_types::op::{Direction, Expect, Key, KeyRange, PageLimit, Value, WriteOp};
use kv_types::read::{Fetch, Inspection, ReadTime, Run};
use kv_types::txn::{Age, LockMode, Part, TxnId, TxnWrite};
use kv_types::values::{KeyOp, Op, Script};
use kv_types::wire::{
    AdminRequest, ClientRequest as Request, ReadLevel, TxnRequest as Step, TxnStep,
};
use kv_types::{codec, meeting};

/// The requests about a key with the prefix `p/`. No shard takes them, so they change nothing.
pub(super) fn all(name: &'static str) -> Vec<(&'static str, Request)> {
    let (shard, epoch, at, limit, direction) =
        (ShardId(999), Epoch(1), Timestamp(1), PageLimit::MAX, Direction::Forward);
    let session = SessionId { opened_ts: at, nonce: 1 };
    let (request, txn, age) =
        (RequestId { session, sequence: 1, acked_below: 1 }, TxnId { session, number: 1 }, Age(1));
    let (key, range, value) = (|| Key::new(name), || KeyRange::prefix("p/"), || Value::string("v"));
    let (look, update) = (|| Op::Key(KeyOp::Kind), || Op::Key(KeyOp::Delete));
    let columns = vec![Column { place: "a".into(), kind: ColumnType::Text }];
    let shape = Arc::new(Shape { prefix: Key::new("p/"), source: Source::Fields, columns });
    let select = |what: Selection| {
        Box::new(Select { shape: shape.clone(), at: Some(at), what, program: None })
    };
    let selections = [
        Selection::Keys { range: range(), limit, direction },
        Selection::Rows { range: range(), limit, direction },
        Selection::Holders { values: Vec::new(), version: 1 },
    ];
    let script = Script { steps: vec![(Default::default(), update())] };
    let parts = [
        ("reads", Part { reads: vec![key()], ..Part::default() }),
        ("scans", Part { ranges: vec![range()], ..Part::default() }),
        ("writes", Part { writes: vec![TxnWrite { key: key(), value: None }], ..Part::default() }),
        ("writes", Part { writes: vec![TxnWrite::of_script(&key(), &script)], ..Part::default() }),
    ];
    let run = Run { key: key(), earlier: Script::default(), ops: vec![look()], moment: None };
    let mut steps: Vec<(&str, Step)> = vec![
        ("status", Step::Beat),
        ("status", Step::Rollback),
        ("status", Step::Confirm),
        ("reads", Step::Lock { key: key(), mode: LockMode::Exclusive }),
        ("reads", Step::Run(run.into())),
        (
            "reads",
            Step::Fetch(
                Fetch { keys: vec![Key::new("p/first"), key()], need: None, waits: true }.into(),
            ),
        ),
        ("scans", Step::Scan { range: range(), limit }),
        ("queries", Step::Select(select(selections[1].clone()))),
    ];
    for (kind, part) in parts {
        steps.push((kind, Step::Prepare { request, anchor: shard, part: part.clone() }));
        steps
            .push((kind, Step::Commit { request, part, participants: Vec::new(), min_commit: at }));
    }
    let write = |op: WriteOp| ("writes", Request::Write { shard, epoch, request, op });
    let inspect = |it: Inspection| Request::Inspect { shard, epoch, at, inspection: it.into() };
    let change = |kind, change: Change| (kind, Request::ChangeKeyspace { request, change });
    let work = |subject: Subject| {
        Request::Eventual(eventual::Request::Work { epoch: 1, subject, write: None }.into())
    };
    let (incarnation, address) = (Incarnation(1), Address(String::new()));
    let question =
        Question { range: range(), from: Position::default(), until: None, wants_values: true };
    let mut all: Vec<(&str, Request)> = vec![
        ("probes", Request::Access),
        ("status", Request::Map),
        ("status", Request::Status),
        ("status", Request::Levels),
        ("status", Request::Timestamp),
        ("status", Request::Time),
        ("status", inspect(Inspection::ReplicaCatalog)),
        ("status", Request::Keyspaces),
        ("status", Request::Schema),
        ("status", Request::OpenSession { nonce: 1 }),
        ("status", Request::Outcome { epoch, anchor: shard, txn, sequence: 1 }),
        ("status", Request::Eventual(eventual::Request::Catalog.into())),
        ("status", Request::Eventual(eventual::Request::Holdings(KeyspaceId::DEFAULT).into())),
        ("reads", Request::Read { shard, epoch, key: key() }),
        ("reads", Request::ReadMany { keys: vec![key()], time: ReadTime::Newest }),
        ("reads", inspect(Inspection::RandomFields { key: key(), count: 1, seed: 0 })),
        ("scans", inspect(Inspection::ReplicaPage(range(), limit))),
        ("scans", inspect(Inspection::Elements(KeyspaceId::DEFAULT, vec![(key().bytes, look())]))),
        ("reads", Request::ReadAt { shard, epoch, at, key: key() }),
        (
            "reads",
            Request::ReadReplica {
                shard,
                epoch,
                key: key(),
                level: ReadLevel::Stale { max_age_ms: 1 },
            },
        ),
        ("reads", Request::Run { shard, epoch, at: None, key: key(), op: look().into() }),
        ("reads", work(Subject::Key { key: key(), action: Action::Siblings, quorum: None })),
        ("scans", Request::Changes { shard, epoch, question: question.into() }),
        change("settings", Change::Schema(SchemaChange::Feed(KeyspaceId::DEFAULT, None))),
        ("scans", Request::ScanAt { shard, epoch, at, range: range(), limit }),
        (
            "scans",
            Request::ListAt {
                shard,
                epoch,
                at,
                range: range(),
                limit,
                string_bytes_max: 1,
                direction,
            },
        ),
        ("scans", work(Subject::Page { shard, range: range(), limit, direction, heads: None })),
        write(WriteOp::Put { key: key(), value: value() }),
        write(WriteOp::Delete { key: key() }),
        write(WriteOp::Cas { key: key(), expect: Expect::Absent, value: value() }),
        write(WriteOp::Update { key: key(), op: update().into() }),
        ("writes", work(Subject::Key { key: key(), action: Action::Run(update()), quorum: None })),
        change(
            "indexes",
            Change::Schema(SchemaChange::Create {
                name: String::new(),
                shape: shape.clone(),
                is_unique: false,
            }),
        ),
        change("settings", Change::Alter("default".into(), Vec::new())),
        ("reports", Request::Report),
        (
            "administration",
            Request::Meeting { shard, epoch, request: meeting::Request::Topics.into() },
        ),
        (
            "administration",
            Request::AddMember { incarnation, address, newest: FormatLevel::NEWEST },
        ),
        ("administration", Request::Admin(AdminRequest::Upgrade)),
        ("administration", Request::Admin(AdminRequest::StepTime)),
        ("administration", Request::Admin(AdminRequest::Compact)),
        ("administration", Request::Admin(AdminRequest::AcceptLoss { shard })),
        ("administration", Request::Admin(AdminRequest::AdvanceTime { past: at, force: true })),
        (
            "administration",
            Request::Admin(AdminRequest::RemoveNode { id: NodeId(9), force: false }),
        ),
    ];
    let changes = [
        Change::Create(String::new(), Vec::new()),
        Change::Drop("none".into()),
        Change::Retire("none".into()),
        Change::Purge("none".into()),
        Change::Undrop { name: "none".into(), new_name: "none".into() },
        Change::Hold(Hold { id: 1, from: at, renewed: at }),
        Change::Release(1),
        Change::Access { change: AccessChange::RemoveRole("none".into()).into(), was_open: true },
    ];
    all.extend(changes.map(|it| change("administration", it)));
    all.extend(selections.clone().map(|it| {
        (
            "queries",
            Request::SelectMany { shards: vec![shard], select: select(it), is_issued: true },
        )
    }));
    all.extend(selections.map(|it| {
        ("queries", Request::Select { shard, epoch, select: select(it), is_issued: true })
    }));
    for (kind, step) in steps {
        let (grant, boxed) = (None, || Box::new(step.clone()));
        all.push((
            kind,
            Request::TxnUntil { shard, epoch, txn, age, grant, step: boxed(), until: 1 },
        ));
        all.push((
            kind,
            Request::TxnChecked {
                shard,
                epoch,
                txn,
                age,
                grant,
                step: boxed(),
                until: None,
                checked: 1,
            },
        ));
        let with = TxnStep {
            shard,
            epoch,
            txn,
            age,
            grant,
            step: step.clone(),
            until: None,
            checked: 0,
            elapsed_micros: 1,
            defers_confirmation: true,
        };
        all.push((kind, with.into()));
        all.push((kind, Request::Txn { shard, epoch, txn, age, grant, step }));
    }
    // The first byte is the number of the variant, and any variant can be made of zeros.
    let exists = |first: &u8| {
        (0..40)
            .any(|count| codec::decode::<Request>(&[vec![*first], vec![0; count]].concat()).is_ok())
    };
    let used: BTreeSet<u8> = all.iter().map(|(_, it)| codec::encode(it)[0]).collect();
    assert_eq!(
        (0..100).filter(exists).find(|it| !used.contains(it)),
        None,
        "a request is not tested"
    );
    all
}
