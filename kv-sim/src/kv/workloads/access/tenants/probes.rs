//! Calls of every kind, each with the right that the guide asks for it.

use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, Freshness, TxnOp};
use kv_types::access::{Login, Right, UserId, receipt_prefix};
use kv_types::eventual::{Action, Subject};
use kv_types::id::{NodeId, ShardId, Timestamp};
use kv_types::index::{Lookup, SchemaChange, Select, Selection, Shape, Source};
use kv_types::keyspace::{Catalog, KeyspaceChange};
use kv_types::lease::{self, LeaseId};
use kv_types::op::{Direction, Key, KeyRange, PageLimit, Value, WriteOp};
use kv_types::txn::{Age, TxnWrite};
use kv_types::values::{HashOp, KeyOp, Only, Op};
use kv_types::wire::AdminRequest;

use super::book::{Book, EVENTUAL, PREFIXES};
use crate::engine::{Draw as _, ProcessId, Rng};
use crate::kv::cluster::replica::address_of;

const KEYS: [&str; 4] = ["t", "t/a1", "t/b", "u1"];

#[derive(Clone, Debug)]
pub(super) enum Probe {
    Call(Call),
    /// A transaction of one operation.
    Txn(TxnOp),
}

/// A probe, and whether the user of a book may make it without being an administrator.
pub(super) fn draw(
    book: &Book,
    login: Login,
    (catalog, at): (&Catalog, Timestamp),
    rng: &mut Rng,
) -> (Probe, bool) {
    use {Probe::Txn, Right::*};
    let key_in = |keyspace: &str, bytes: &[u8]| Key {
        keyspace: catalog.named(keyspace).map(|it| it.id).unwrap_or_default(),
        bytes: bytes.to_vec().into(),
    };
    let (space, name) = (["default", &book.name][rng.index(2)], KEYS[rng.index(4)]);
    let (stem, second) = (PREFIXES[rng.index(5)], KEYS[rng.index(4)]);
    let (key, prefix) = (key_in(space, name.as_bytes()), key_in(space, stem.as_bytes()));
    let on_key = |right: Right| book.has(right, space, name);
    let on_stem = |right: Right| book.has(right, space, stem);
    let range: KeyRange = KeyRange::prefix(stem).within(key.keyspace);
    let (value, limit) = (Value::string("probe"), PageLimit { rows: 2, ..PageLimit::MAX });
    let put = |key: Key| Call::Write(WriteOp::Put { key, value: Value::string("probe") });
    let run = |key: Key, op: Op| Call::Run { key, op: op.into(), at: None };
    let shape = |prefix: Key| {
        let columns = vec!["n:integer".parse().expect("this is a column")];
        Shape { prefix, source: Source::Fields, columns }.into()
    };
    let select: Select = Lookup::all().select(&shape(prefix)).expect("it fits every index");
    let (op, right): (Op, Right) =
        [(Op::Key(KeyOp::Ttl), Read), (Op::Key(KeyOp::Persist), Write)][rng.index(2)].clone();
    let change = Call::ChangeKeyspace;
    let scan_system = |prefix: Bytes| Call::ScanAt {
        range: KeyRange::prefix(prefix).within(key_in("kv.system", b"").keyspace),
        at,
        limit,
    };
    let address = address_of(ProcessId::Server(0));
    let is_own_admin: bool =
        book.places(Admin).any(|(keyspace, prefix)| *keyspace == book.name && prefix.is_empty());
    let (call, may): (Call, bool) = match rng.below(43) {
        0 => return (Txn(TxnOp::Get { key }), on_key(Read)),
        1 => return (Txn(TxnOp::GetForUpdate { key }), on_key(Read)),
        2 => return (Txn(TxnOp::Put { key, value }), on_key(Write)),
        3 => return (Txn(TxnOp::Run { key, ops: vec![op] }), on_key(right)),
        4 => return (Txn(TxnOp::Run { key, ops: vec![Op::Key(KeyOp::Claim)] }), on_key(Read)),
        5 => return (Txn(TxnOp::Scan { range, limit }), on_stem(Read)),
        6 => return (Txn(TxnOp::Select(select.into())), on_stem(Read)),
        7 => (Call::Get { key }, on_key(Read)),
        8 => (Call::GetAt { key, at }, on_key(Read)),
        9 => (Call::GetReplica { key, level: Freshness::Sequential }, on_key(Read)),
        10 => (put(key), on_key(Write)),
        11 => (Call::Write(WriteOp::Delete { key }), on_key(Write)),
        12 => (run(key, op), on_key(right)),
        13 => {
            let keys: [Key; 2] = [key, key_in(space, second.as_bytes())];
            let writes = keys.map(|key| TxnWrite { key, value: Some(value.clone()) }).into();
            (
                Call::WriteBatch { age: Age(0), writes },
                on_key(Write) && book.has(Write, space, second),
            )
        }
        14 => (Call::ScanAt { range, at, limit }, on_stem(Read)),
        15 => {
            let direction = Direction::Backward;
            (Call::ListAt { range, at, limit, string_bytes_max: 0, direction }, on_stem(Read))
        }
        16 => {
            let range = KeyRange { start: key, end: Some(key_in(space, b"v1")) };
            (Call::ScanAt { range, at, limit }, book.has(Read, space, ""))
        }
        17 => (Call::Select(Select { at: Some(at), ..select }.into()), on_stem(Read)),
        18 => {
            let (shape, name) = (shape(key_in(&book.name, stem.as_bytes())), "probe".into());
            let create = SchemaChange::Create { name, shape, is_unique: false };
            (change(KeyspaceChange::Schema(create)), book.has(Admin, &book.name, stem))
        }
        19 | 20 => {
            let (key, action) = (key_in(EVENTUAL, name.as_bytes()), Action::Run(op));
            let subject = Subject::Key { key, action, quorum: None };
            (Call::Eventual(subject.into(), None), book.has(right, EVENTUAL, name))
        }
        21 => ([Call::Levels, Call::Keyspaces, Call::Schema][rng.index(3)].clone(), true),
        22 => (Call::Report { address }, book.has(Read, "*", "")),
        23 => (change(KeyspaceChange::Alter(book.name.clone(), Vec::new())), is_own_admin),
        24 => (change(KeyspaceChange::Alter(EVENTUAL.into(), Vec::new())), {
            book.places(Admin).any(|(keyspace, prefix)| keyspace == EVENTUAL && prefix.is_empty())
        }),
        25 => (change(KeyspaceChange::Drop("missing".into())), false),
        26 => {
            let transfer = AdminRequest::TransferLeader { shard: ShardId(1), to: NodeId(999) };
            (Call::Admin(transfer), false)
        }
        27 => {
            let is_own: bool = rng.chance(500_000);
            let table: String = format!("table/{}/a", if is_own { &book.name } else { "other" });
            (put(key_in("kv.system", table.as_bytes())), is_own && is_own_admin)
        }
        28 => {
            let stem: &str = ["table/", ""][rng.index(2)];
            let range: KeyRange = KeyRange::prefix(stem).within(key_in("kv.system", b"").keyspace);
            (Call::ScanAt { range, at, limit }, !stem.is_empty())
        }
        29 => {
            let user: UserId = [login.user, UserId(999_999)][rng.index(2)];
            let key: Key = key_in("http.system", &[&receipt_prefix(user)[..], b"a"].concat());
            (put(key), user == login.user && book.places(Write).next().is_some())
        }
        30 => (run(key_in("redis.system", b"scripts"), Op::Hash(HashOp::Len)), true),
        31 => return (Txn(TxnOp::Lock { keys: vec![key], wall: Duration::ZERO }), on_key(Read)),
        32 => {
            let writes: bool =
                book.places(Write).any(|(keyspace, _)| keyspace == "*" || keyspace == space);
            let claim: Key = select.shape.claim(b"value");
            return (Txn(TxnOp::GetForUpdate { key: claim }), writes || book.has(Read, space, ""));
        }
        33 => (run(key_in("kv.system", &lease::line(&key)), op), on_key(right)),
        34 => (scan_system(lease::line(&key)), on_key(Read)),
        35 => {
            (scan_system(lease::line(&key).slice(..lease::LOCKS.len() + rng.index(2) * 10)), false)
        }
        36 | 37 => {
            let id = LeaseId { user: [login.user, UserId(999_999)][rng.index(2)], number: 1 };
            let call: Call = if rng.chance(500_000) {
                scan_system(id.rows())
            } else {
                run(key_in("kv.system", &id.key()), op)
            };
            (call, id.user == login.user && book.places(Write).next().is_some())
        }
        38 => {
            let feed = SchemaChange::Feed(key_in(&book.name, b"").keyspace, None);
            (change(KeyspaceChange::Schema(feed)), book.has(Admin, &book.name, ""))
        }
        39 => {
            let (range, direction) =
                (KeyRange::prefix(stem).within(key_in(EVENTUAL, b"").keyspace), Direction::Forward);
            (
                Call::ListAt { range, at, limit, string_bytes_max: 0, direction },
                book.has(Read, EVENTUAL, stem),
            )
        }
        40 => {
            let what = Selection::Keys { range, limit, direction: Direction::Forward };
            (Call::Select(Select { at: Some(at), what, ..select }.into()), on_stem(Read))
        }
        41 => (Call::Holdings(address, key_in(EVENTUAL, b"").keyspace), true),
        _ => {
            let (name, only) = (
                ["scripts", "functions"][rng.index(2)],
                [Only::Absent, Only::Always][rng.index(2)],
            );
            let load = Op::Hash(HashOp::Set(vec![("digest".into(), "text".into())], only));
            let key: Key = key_in("redis.system", name.as_bytes());
            (
                run(key, load),
                name == "scripts" && only == Only::Absent && book.places(Read).next().is_some(),
            )
        }
    };
    (Probe::Call(call), may)
}
