//! The conveniences of the Rust client: JSON values, streams and iterators, and blocking watches and locks.

use std::collections::BTreeMap;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use kv_client::feeds::{Event, Feed, Start, Subject};
use kv_client::{
    Bytes, Client, ClientError, ErrorKind, KeyRange, PageLimit, Row, Timestamp, WriteBatch, json,
};
use kv_tests::cluster::Cluster;
use kv_tests::wait;
use serde::{Deserialize, Serialize};

const TTL: Duration = Duration::from_secs(60);
const SMALL_PAGES: PageLimit = PageLimit { rows: 3, bytes: 1_000 };

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    age: u32,
}

fn kind<T>(result: Result<T, ClientError>) -> Option<ErrorKind> {
    result.err()?.kind()
}

#[test]
fn json_values_are_plain_json_and_a_mismatch_changes_nothing() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let ann = User { name: "Änn".into(), age: 30 };
    client.put_json("ann", &ann).unwrap();
    let stored = client.get("ann").unwrap().unwrap().value;
    assert_eq!(stored.as_str(), Some(r#"{"name":"Änn","age":30}"#));
    let before = client.begin_read_only().unwrap();

    let birthday = client.transact(|txn| {
        assert_eq!(kind(txn.get_json::<u32>("ann")), Some(ErrorKind::Json));
        let mut user: User = txn.get_json_for_update("ann")?.unwrap();
        user.age += 1;
        txn.put_json("ann", &user)
    });
    birthday.unwrap();
    assert_eq!(before.get_json("ann").unwrap(), Some(ann));
    assert_eq!(client.get_json::<User>("nobody").unwrap(), None);

    let error = client.put_json("ann", &BTreeMap::from([((1, 2), 3)])).unwrap_err();
    assert_eq!(
        (error.kind(), error.is_outcome_unknown(), error.is_retryable()),
        (Some(ErrorKind::Json), false, false)
    );
    assert_eq!(client.get_json::<User>("ann").unwrap().unwrap().age, 31);
    client.put("binary", vec![0xff]).unwrap();
    let binary = client.get("binary").unwrap().unwrap().value;
    assert_eq!((binary.as_str(), binary.as_bytes()), (None, &[0xff][..]));
}

/// Writes keys under `k/` with a run of collections among them, which leaves pages of a scan empty.
fn write_keys(cluster: &Cluster) -> Vec<Bytes> {
    let client = cluster.client();
    let strings: Vec<Bytes> =
        (0..10).chain(90..100).map(|number| format!("k/{number:02}").into()).collect();
    let mut batch = WriteBatch::new();
    for key in &strings {
        batch.put(key.clone(), "v");
    }
    for number in 10..90 {
        batch.update(kv_client::values::Plan.list(format!("k/{number}")).push_back(["x"]));
    }
    client.write_batch(batch).unwrap();
    strings
}

fn key_of(row: Row) -> Bytes {
    row.key.bytes
}

#[test]
fn iterators_and_streams_return_every_key_once_and_end_after_an_error() {
    let cluster = Cluster::start(1);
    let (strings, client) = (write_keys(&cluster), cluster.client());
    let range = || KeyRange::prefix("k/");
    let keys = |rows: &mut dyn Iterator<Item = Result<Row, ClientError>>| -> Vec<Bytes> {
        rows.map(|row| key_of(row.unwrap())).collect()
    };
    assert_eq!(
        keys(&mut client.scan(range()).unwrap().with_limit(SMALL_PAGES).into_iter()),
        strings
    );
    let mut txn = client.begin().unwrap();
    txn.delete("k/00").unwrap();
    assert_eq!(keys(&mut txn.scan(range()).with_limit(SMALL_PAGES).into_iter()), strings[1..]);
    txn.rollback().unwrap();
    let listing = client.begin_read_only().unwrap().keys(range()).with_limit(SMALL_PAGES);
    assert_eq!(listing.into_iter().map(Result::unwrap).count(), 100);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = Client::connect(vec![cluster.endpoints()]).unwrap();
        let rows = client.scan(range()).await.unwrap().with_limit(SMALL_PAGES).into_stream();
        // Spawned, so that the stream must be `Send`.
        let keys = tokio::spawn(rows.map_ok(key_of).try_collect::<Vec<Bytes>>());
        assert_eq!(keys.await.unwrap().unwrap(), strings);
        let mut failing =
            client.begin_read_only_at(Timestamp(u64::MAX >> 2)).scan(..).into_stream();
        assert!(failing.next().await.unwrap().is_err());
        assert!(failing.next().await.is_none() && failing.next().await.is_none());
    });
}

#[test]
fn a_blocking_watch_misses_nothing_across_timeouts_and_a_restart() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client();
    assert_eq!(kind(client.watch(Subject::prefix("k/"), Start::Now)), Some(ErrorKind::NoFeed));
    client.set_feed(Some(Feed::default())).unwrap();
    let impatient = client.with_deadline(Duration::from_secs(1));
    let mut watch =
        wait::until("the watch starts", || impatient.watch(Subject::prefix("k/"), Start::Now).ok());
    let mut written: Vec<Timestamp> = Vec::new();
    let mut seen: Vec<Timestamp> = Vec::new();
    let version_of = |event: Event| {
        if let Event::Commit(commit, _) = event { Some(commit.version) } else { None }
    };
    for number in 0..20 {
        written.push(client.put(format!("k/{number}"), "v").unwrap());
        seen.extend(
            watch.next_timeout(Duration::from_micros(number * 100)).unwrap().and_then(version_of),
        );
    }

    cluster.kill(0);
    // The outage is longer than the timeout of a call.
    while let Some(event) = watch.next_timeout(Duration::from_secs(3)).unwrap() {
        seen.extend(version_of(event));
    }
    cluster.restart(0);
    written.push(client.put("k/last", "v").unwrap());
    let rest = watch.by_ref().filter_map(|event| version_of(event.unwrap()));
    seen.extend(rest.take(written.len() - seen.len()));
    assert_eq!(seen, written);

    client.set_feed(None).unwrap();
    assert!(watch.find(Result::is_err).is_some());
    assert!(watch.next().is_none());
}

#[test]
fn a_blocking_lock_excludes_others_and_notices_its_loss() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let (first, second) = (client.lease(TTL).unwrap(), client.lease(TTL).unwrap());
    let lock = first.campaign("job", "first").unwrap();
    assert!(second.try_lock("job", Duration::ZERO).unwrap().is_none());
    assert_eq!(client.next_holder("job", None).unwrap().unwrap().value, "first");
    assert!(!lock.wait_until_lost(Duration::from_millis(10)) && !first.is_lost());

    let waiter = thread::spawn(move || second.lock("job").unwrap());
    wait::until("the second lease waits", || {
        (client.line("job").unwrap().len() == 2).then_some(())
    });
    cluster.kv(&format!("lease revoke {}", first.id())).succeeds();
    let next = waiter.join().unwrap();
    // The next renewal is far off, so this is not learned from the lease.
    wait::until("the loss is noticed", || lock.is_lost().then_some(()));
    assert!(lock.wait_until_lost(Duration::ZERO) && !next.is_lost());
    let fenced = |token| client.with_guard(client.qualified("job"), token).put("k", "v");
    assert_eq!(kind(fenced(lock.token())), Some(ErrorKind::NotHolder));
    fenced(next.token()).unwrap();

    drop(next);
    wait::until("the dropped lock is released", || {
        client.line("job").unwrap().is_empty().then_some(())
    });
}

#[test]
fn a_blocking_lease_is_renewed_while_its_thread_sleeps_and_expires_once_dropped() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let lease = client.lease(Duration::from_secs(4)).unwrap();
    lease.put("worker", "up").unwrap();
    let lock = lease.lock("job").unwrap();
    assert!(!lease.wait_until_lost(Duration::from_secs(6)));
    cluster.check_values(&[("worker", Some("up"))]);
    // The task that monitors a lock must not keep its lease alive.
    drop((lease, lock));
    wait::until("the key expires", || client.get("worker").unwrap().is_none().then_some(()));
}

#[test]
fn json_that_could_not_be_read_back_is_rejected_and_errors_quote_no_value() {
    let nested = |depth: usize| {
        (0..depth).fold(serde_json::Value::Null, |inner, _| serde_json::json!([inner]))
    };
    assert_eq!(
        json::decode::<serde_json::Value>(json::encode(&nested(127)).unwrap()).unwrap(),
        nested(127)
    );
    assert_eq!(kind(json::encode(&nested(128))), Some(ErrorKind::Json));
    assert_eq!(
        kind(json::encode(&BTreeMap::from([("a", (1, Some(f32::NAN)))]))),
        Some(ErrorKind::Json)
    );
    assert_eq!(json::encode(&(None::<f64>, 1.5)).unwrap(), "[null,1.5]");
    let error = json::decode::<u32>(r#""hunter2""#).unwrap_err().to_string();
    assert!(error.contains("expected u32") && !error.contains("hunter2"), "{error}");
}

#[test]
fn a_lock_is_released_with_its_last_handle_and_before_its_lease_locks_again() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let (lease, rival) = (client.lease(TTL).unwrap(), client.lease(TTL).unwrap());
    let outer = lease.lock("job").unwrap();
    lease.lock("job").unwrap().release().unwrap();
    assert!(rival.try_lock("job", Duration::ZERO).unwrap().is_none());

    let mut lock = outer;
    for _ in 0..20 {
        let previous = lock.token();
        drop(lock);
        lock = lease.lock("job").unwrap();
        // The old place would be taken away by the release that is still on its way.
        assert!(lock.token() > previous);
    }
}

#[test]
fn a_fence_survives_another_guard_and_a_switch_of_keyspaces() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let lease = client.lease(TTL).unwrap();
    let (old, held) = (lease.lock("old").unwrap(), lease.lock("held").unwrap());
    let stale = client.with_guard(client.qualified("old"), old.token());
    old.release().unwrap();
    let both = stale.with_guard(client.qualified("held"), held.token());
    assert_eq!(kind(both.put("k", "v")), Some(ErrorKind::NotHolder));
    let result = client.transact(|txn| {
        txn.use_keyspace_of(&stale);
        txn.put("k", "v")
    });
    assert_eq!(kind(result), Some(ErrorKind::NotHolder));
    let again = lease.lock("old").unwrap();
    let fresh = both.with_guard(client.qualified("old"), again.token());
    fresh.put("k", "v").unwrap();
    let result = stale.transact(|txn| {
        txn.put("k", "stale")?;
        txn.use_keyspace_of(&fresh);
        Ok(())
    });
    assert_eq!(kind(result), Some(ErrorKind::NotHolder));
}

/// Polls a future until it has been woken `count` times, and then drops it. Returns false if it finishes first.
async fn cancel_after<T>(count: usize, future: impl Future<Output = T>) -> bool {
    let mut future = std::pin::pin!(future);
    let mut left = count;
    std::future::poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(_) => Poll::Ready(false),
        Poll::Pending if left == 0 => Poll::Ready(true),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    })
    .await
}

#[tokio::test]
async fn a_cancelled_operation_is_never_committed() {
    let cluster = thread::spawn(|| Cluster::start(1)).join().unwrap();
    let client = Client::connect(vec![cluster.endpoints()]).unwrap();
    client.list("jobs").push_back(["job"]).await.unwrap();
    let mut txn = client.begin().await.unwrap();
    assert!(cancel_after(0, txn.list("jobs").pop_front()).await);
    // The reply arrives meanwhile, so the client has nothing in flight.
    tokio::time::sleep(Duration::from_millis(300)).await;
    txn.commit().await.unwrap_err();
    assert_eq!(client.list("jobs").len().await.unwrap(), 1);
    // A listing also makes calls outside the transaction.
    for count in 0.. {
        let mut txn = client.begin().await.unwrap();
        if !cancel_after(count, txn.keys(..)).await {
            break;
        }
        txn.commit().await.unwrap_err();
    }
}

#[tokio::test]
async fn a_cancelled_fence_neither_keeps_its_locks_nor_lets_the_transaction_commit() {
    let cluster = thread::spawn(|| Cluster::start(1)).join().unwrap();
    let client = Client::connect(vec![cluster.endpoints()]).unwrap();
    let lock = client.lease(TTL).await.unwrap().lock("job").await.unwrap();
    let fenced = client.with_guard(client.qualified("job"), lock.token());
    for count in 0.. {
        let mut txn = fenced.begin().await.unwrap();
        txn.get_for_update("k").await.unwrap();
        txn.put("k", "fenced").await.unwrap();
        if !cancel_after(count, txn.commit()).await {
            break;
        }
        client.put("k", "other").await.unwrap();
    }
    for count in 0.. {
        let mut txn = client.begin().await.unwrap();
        txn.put("k", "unfenced").await.unwrap();
        if !cancel_after(count, txn.guard("job", Timestamp(5))).await {
            break;
        }
        txn.commit().await.unwrap_err();
    }
}

#[tokio::test]
async fn embedded_sql_neither_overwrites_nor_commits_its_transaction() {
    let cluster = thread::spawn(|| Cluster::start(1)).join().unwrap();
    let client = Client::connect(vec![cluster.endpoints()]).unwrap();
    let engine = kv_client::sql::Engine::default();
    let mut txn = client.begin().await.unwrap();
    let commit = txn.with_sql(&engine, async |sql| Ok(sql.query("COMMIT", &[]).await.is_ok()));
    assert!(!commit.await.unwrap());
    let mut txn = client.begin().await.unwrap();
    txn.put("k", "v").await.unwrap();
    assert_eq!(kind(txn.with_sql(&engine, async |_| Ok(())).await), Some(ErrorKind::Invalid));
}
