//! Typed values, expiry and keyspaces with real processes.

mod backup;
mod bulk;
mod cuts;
mod eventual;
mod guide;

use std::assert_matches;
use std::fmt::Debug;
use std::time::Duration;

use kv_client::values::{Algebra, End, ErrorKind, Kind, Plan, Ttl};
use kv_client::{
    Bytes, ClientError, Consistency, Expect, KeyRange, PageLimit, Setting, WriteBatch,
};
use kv_tests::cluster::Cluster;
use kv_tests::wait;

#[track_caller]
fn fails(result: Result<impl Debug, ClientError>, kind: ErrorKind) {
    assert_eq!(result.as_ref().err().and_then(ClientError::kind), Some(kind), "{result:?}");
}

#[test]
fn each_mistake_has_its_error_and_changes_nothing() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let (list, large) = (client.list("list"), Bytes::from(vec![7; 8 << 20]));
    list.push_back(["a"]).unwrap();
    client.put("text", "abc").unwrap();
    client.counter("count").add(i64::MAX).unwrap();

    fails(client.get("list"), ErrorKind::WrongType);
    fails(client.get_with("list", Consistency::Sequential), ErrorKind::WrongType);
    fails(client.cas("list", Expect::Absent, "v"), ErrorKind::WrongType);
    fails(list.move_to(End::Front, "text", End::Back), ErrorKind::WrongType);
    fails(client.set("list").store(Algebra::Union, ["text"]), ErrorKind::WrongType);
    fails(client.counter("text").add(1), ErrorKind::NotAnInteger);
    fails(client.counter("count").add(1), ErrorKind::Overflow);
    fails(client.sorted_set("new").add([("a", 1.0), ("b", f64::NAN)]), ErrorKind::NotANumber);
    fails(list.set(i64::MIN, "v"), ErrorKind::OutOfRange);
    fails(client.key("list").expire(Duration::MAX), ErrorKind::OutOfRange);
    fails(client.string("text").set_bit(u64::MAX, true), ErrorKind::TooLarge);
    fails(client.string("text").append(large.clone()), ErrorKind::TooLarge);
    fails(client.set("new").add(["a".into(), large.clone()]), ErrorKind::TooLarge);
    fails(list.push_back(vec![large.clone(); 9]), ErrorKind::TooLarge);
    fails(list.push_back(vec![""; 100_001]), ErrorKind::TooMany);
    fails(client.begin_read_only().unwrap().list("list").pop_front(), ErrorKind::Invalid);
    let mut batch = WriteBatch::new();
    batch.put("new", "v").update(Plan.list("list").pop_back()).update(Plan.counter("new").add(1));
    fails(client.write_batch(batch), ErrorKind::NotAnInteger);

    assert_eq!(list.range(i64::MIN, i64::MAX).unwrap(), ["a"]);
    assert_eq!(client.string("text").get().unwrap().unwrap(), "abc");
    assert_eq!(client.key("new").kind().unwrap(), None);

    (0..2).for_each(|_| _ = list.push_back([large.clone()]).unwrap());
    fails(list.pop(End::Back, 2), ErrorKind::TooLarge);
    assert!(list.pop_back().unwrap() == Some(large));
    client.put("list", "v").unwrap();
    assert_eq!(client.key("list").kind().unwrap(), Some(Kind::String));
}

#[test]
fn a_key_goes_for_all_readers_and_aborts_the_transaction_that_saw_it() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    // A slow machine may miss the short life of the key.
    let (mut txn, before) = wait::until("a transaction sees the key", || {
        client.string("k").set_expiring("v", Duration::from_secs(1)).unwrap();
        let (before, mut txn) = (client.begin_read_only().unwrap(), client.begin().unwrap());
        (txn.page(.., PageLimit::MAX).unwrap().rows.len() == 1).then_some((txn, before))
    });
    wait::until("the key expires", || client.get("k").unwrap().is_none().then_some(()));
    assert_eq!(client.get_with("k", Consistency::Sequential).unwrap(), None);
    assert_eq!(client.begin_read_only().unwrap().page(.., PageLimit::MAX).unwrap().rows, []);
    assert!(before.get("k").unwrap().is_some());
    txn.put("copy", "v").unwrap();
    assert!(txn.commit().unwrap_err().is_aborted());
}

#[test]
fn keyspaces_keep_apart_and_follow_their_settings_over_restarts() {
    let mut cluster = Cluster::start(3);
    let client = cluster.client();
    let settings = [Setting::BytesMax(Some(10_000)), Setting::DefaultTtlMs(Some(3_600_000))];
    assert!(client.create_keyspace("a", &settings).unwrap());
    client.create_keyspace("b", &[]).unwrap();
    fails(client.create_keyspace("a", &[]), ErrorKind::KeyspaceExists);
    fails(client.drop_keyspace("default"), ErrorKind::Invalid);
    fails(client.keyspace("c"), ErrorKind::NoKeyspace);
    let script = "begin\nput k 0\nuse a\ncounter add k\nuse b\nput k 2\ncommit\nuse c\nput k 3\n";
    cluster.kv("").input(script).exits(2);
    client.alter_keyspace("b", &[Setting::RetentionMs(Some(1_000))]).unwrap();
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.restart(at));
    cluster.wait_until_ready();
    for (name, rows) in [("default", "k\t0\n"), ("a", "k\t1\n"), ("b", "k\t2\n")] {
        // On a stalled machine, a scan can outlast the short retention.
        let scan = || {
            Some(cluster.kv(&format!("--keyspace {name} scan")).output())
                .filter(|it| it.status.success())
        };
        assert_eq!(wait::until("a scan", scan).stdout, rows.as_bytes());
    }

    let [a, b] = ["a", "b"].map(|name| client.keyspace(name).unwrap());
    assert_matches!(a.key("k").ttl().unwrap(), Ttl::Left(_));
    fails(a.put("large", vec![0; 10_000]), ErrorKind::KeyspaceFull);
    (0..12).for_each(|number| _ = a.put(format!("f{number}"), vec![0; 1_000]));
    let grow = || a.string("k").append("0");
    fails(
        wait::until("all shards together are full", || Some(grow()).filter(Result::is_err)),
        ErrorKind::KeyspaceFull,
    );
    fails(
        a.transact(|txn| txn.list("k").len().or_else(|_| txn.string("k").append("0"))),
        ErrorKind::KeyspaceFull,
    );
    for row in
        a.begin_read_only().unwrap().page(KeyRange::prefix("f"), PageLimit::MAX).unwrap().rows
    {
        assert!(a.delete(row.key.bytes).unwrap());
    }
    wait::until("there is room again", || grow().ok());

    let old = b.begin_read_only().unwrap();
    let error =
        wait::until("the retention ends", || b.put("k", "new").and_then(|_| old.get("k")).err());
    assert!(error.is_snapshot_too_old(), "{error}");
    assert!(client.begin_read_only_at(old.timestamp()).page(.., PageLimit::MAX).is_ok());

    assert!(client.drop_keyspace("b").unwrap());
    client.create_keyspace("b", &[]).unwrap();
    fails(b.get("k"), ErrorKind::NoKeyspace);
    fails(b.put("k", "v"), ErrorKind::NoKeyspace);
    assert_eq!(client.keyspace("b").unwrap().get("k").unwrap(), None);
}

#[test]
fn the_disk_gives_a_removed_collection_back_without_further_writes() {
    let cluster = Cluster::builder(1).on_disk().start();
    cluster.client().create_keyspace("a", &[Setting::RetentionMs(Some(1_000))]).unwrap();
    let client = cluster.client().keyspace("a").unwrap();
    let table_bytes = || -> u64 {
        let files = std::fs::read_dir(cluster.data_dir(0).join("tree")).unwrap().flatten();
        let tables = files.filter(|file| file.path().extension().is_some_and(|it| it == "kvt"));
        tables.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
    };
    // Values that do not compress.
    let mut rng = kv_types::rng::Rng::fork(1, "values");
    let value = |_| Bytes::from_iter((0..1_250).flat_map(|_| rng.next_u64().to_le_bytes()));
    let page: Vec<Bytes> = (0..100).map(value).collect();
    (0..80).for_each(|_| _ = client.list("k").push_back(page.clone()).unwrap());
    client.list("kept").push_back(page.clone()).unwrap();
    wait::until("the list is flushed", || (table_bytes() > 40 << 20).then_some(()));
    assert!(client.delete("k").unwrap());
    wait::until("the space is free", || (table_bytes() < 4 << 20).then_some(()));
    assert!(client.list("kept").range(0, -1).unwrap() == page);
}

#[test]
fn many_large_pops_at_once_each_get_an_element_of_their_own() {
    let cluster = Cluster::builder(1).on_disk().start();
    let list = cluster.client().with_deadline(Duration::from_secs(120)).list("k");
    (0..24).for_each(|byte: u8| _ = list.push_back([vec![byte; 4 << 20]]).unwrap());
    let mut popped: [u8; 24] = std::thread::scope(|scope| {
        [(); 24]
            .map(|()| scope.spawn(|| list.pop_front().unwrap().unwrap()[0]))
            .map(|it| it.join().unwrap())
    });
    popped.sort_unstable();
    assert!(popped.into_iter().eq(0..24), "{popped:?}");
}

#[test]
fn lifetimes_in_a_transaction_do_not_begin_with_its_first_step() {
    let (cluster, hour) = (Cluster::start(1), Duration::from_secs(3_600));
    cluster.client().create_keyspace("a", &[Setting::DefaultTtlMs(Some(3_600_000))]).unwrap();
    let client = cluster.client().keyspace("a").unwrap();
    let mut txn = client.begin().unwrap();
    ["given", "default"].into_iter().for_each(|key| _ = txn.counter(key).add(1).unwrap());
    txn.string("short").set_expiring("v", Duration::from_millis(500)).unwrap();
    wait::until("time passes in it", || txn.key("short").kind().unwrap().is_none().then_some(()));
    assert_eq!(txn.get("short").unwrap(), None);
    let later = client.begin_read_only().unwrap().timestamp();
    txn.key("given").expire(hour).unwrap();
    txn.commit().unwrap();
    let least = std::time::UNIX_EPOCH + Duration::from_millis(later.millis()) + hour;
    for key in ["given", "default"] {
        assert!(client.key(key).expires_at().unwrap() >= Some(least), "{key}");
    }
}
