//! Leases, locks and elections in `kv` and in the library.

use std::time::Duration;

use kv_client::leases::{LEASE_KEYS_MAX, Lease};
use kv_client::values::ErrorKind;
use kv_client::{Client, ClientError};
use kv_tests::cluster::Cluster;
use kv_tests::wait;

use super::{start, wait_for};

#[test]
fn keys_end_with_their_lease_unless_they_were_written_again() {
    let cluster = Cluster::start(1);
    let id: String = cluster.kv("lease grant 1h").succeeds().all().trim().to_owned();
    // A stalled machine may miss the short life of the lease.
    wait::until("a key with a short lease", || {
        let short = cluster.kv("lease grant 2s").succeeds().stdout;
        cluster.kv(&format!("put c 1 --lease {short}")).output().status.success().then_some(())
    });
    for line in ["put a 1 --lease ID", "put b 1 --lease ID", "put b 2", "lease renew ID"] {
        cluster.kv(&line.replace("ID", &id)).succeeds();
    }
    assert!(cluster.kv(&format!("lease show {id}")).succeeds().all().ends_with(" of 1h left\na\n"));
    cluster.kv(&format!("lease revoke {id}")).succeeds();
    cluster.check_values(&[("a", None), ("b", Some("2"))]);
    for line in ["lease renew ID", "lease show ID", "put a 1 --lease ID"] {
        cluster.kv(&line.replace("ID", &id)).exits(1).says("was revoked");
    }
    wait::until("the reaper has come", || cluster.client().get("c").ok()?.is_none().then_some(()));
    assert_eq!(cluster.kv("--keyspace kv.system count").succeeds().all(), "0\n");
    cluster.kv("--keyspace kv.system feed off").exits(2);
    cluster.kv("lease grant 10ms").exits(2);
}

#[test]
fn lock_runs_its_command_in_turn_and_stops_it_when_it_is_lost() {
    let cluster = Cluster::start(1);
    assert_eq!(start(&cluster, "code", "lock job -- sh -c", &["exit 42"]).wait().code(), Some(42));
    assert_eq!(cluster.kv("elect job").exits(1).all(), "no leader\n");
    let follower = start(&cluster, "follower", "elect job --follow", &[]);
    let mut ann =
        start(&cluster, "ann", "elect job --as ann -- sh -c", &["echo $KV_GUARD; exec sleep 600"]);
    wait_for(&ann, "job:");
    let guard: String = ann.log().trim().to_owned();
    cluster.kv(&format!("put a 1 --guard {guard}")).succeeds();
    cluster.kv("lock job --wait 100ms -- true").exits(5).says("could not acquire");
    let mut bob = start(&cluster, "bob", "elect job --as bob", &[]);
    wait_for(&follower, "ann\t");

    let leader: String = cluster.kv("elect job").succeeds().all();
    cluster.kv(&format!("lease revoke {}", super::version_in(&leader))).succeeds();
    assert_eq!(ann.wait().code(), Some(4), "{}", ann.log());
    wait_for(&follower, "bob\t");
    for line in ["put a 2", "delete a"] {
        cluster
            .kv(&format!("{line} --guard {guard}"))
            .exits(1)
            .says("does not hold the lock 'job'");
    }
    cluster.check_values(&[("a", Some("1"))]);
    wait_for(&bob, "\n");
    assert!(bob.signal("TERM").success());
    cluster.kv("elect job").exits(1);
}

#[test]
fn try_lock_fails_only_if_there_is_a_holder() {
    let cluster = Cluster::start(1);
    for wait in ["1ms", "1ms", "1ms", "0", "0s"] {
        cluster.kv(&format!("lock job --wait {wait} -- true")).succeeds();
    }
    let holder = start(&cluster, "holder", "lock job --ttl 1h", &[]);
    wait_for(&holder, "\n");
    cluster.kv("lock job --wait 0 -- true").exits(5).says("another client holds it");
    assert!(cluster.kv("locks").succeeds().all().ends_with("\t0 waiting\n"));
}

#[test]
fn leases_and_the_locks_of_a_keyspace_are_listed() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.kv("lease list").succeeds().all(), "no leases\n");
    let holder = start(&cluster, "holder", "lock job --ttl 1h", &[]);
    wait_for(&holder, "\n");
    let leases: String = cluster.kv("lease list").succeeds().all();
    let (lease, left) = leases.split_once('\t').unwrap();
    assert!(left.ends_with(" of 1h left\n"), "{leases}");
    let _waiter = start(&cluster, "waiter", "lock job --ttl 1h", &[]);
    let expected: String =
        format!("job\ttoken {}\tlease {lease}\t1 waiting\n", holder.log().trim());
    wait::until(&expected, || (cluster.kv("locks").succeeds().all() == expected).then_some(()));
    cluster.kv("keyspace create other").succeeds();
    assert_eq!(cluster.kv("--keyspace other locks").succeeds().all(), "no locks\n");
}

#[tokio::test]
async fn full_lease_takes_no_further_key_and_ends_whole() -> Result<(), ClientError> {
    let cluster = std::thread::spawn(|| Cluster::start(1)).join().unwrap();
    let client = Client::connect(vec![cluster.endpoints()]).unwrap().with_deadline(wait::PATIENCE);
    let lease: Lease = client.lease(Duration::from_secs(3_600)).await?;
    let key = |number: usize| format!("{number:01024}");
    // Small transactions, because a long one can lose its locks on a busy machine.
    for numbers in Vec::from_iter(0..LEASE_KEYS_MAX).chunks(32) {
        let mut txn = client.begin().await?;
        for number in numbers {
            txn.attach(lease.id(), key(*number)).await?;
            txn.put(key(*number), "").await?;
        }
        txn.commit().await?;
    }
    assert_eq!(lease.put("more", "").await.unwrap_err().kind(), Some(ErrorKind::TooMany));
    assert_eq!(lease.put(key(0) + "0", "").await.unwrap_err().kind(), Some(ErrorKind::TooLarge));
    lease.put(key(0), "again").await?;
    client.delete(key(1)).await?;
    lease.put("more", "").await?;
    lease.revoke().await?;
    assert_eq!(cluster.kv("count").succeeds().all(), "0\n");
    Ok(())
}

#[tokio::test]
async fn waiter_that_gives_up_leaves_the_line_and_a_failed_guard_ends_its_transaction()
-> Result<(), ClientError> {
    let cluster = std::thread::spawn(|| Cluster::start(1)).join().unwrap();
    let client = Client::connect(vec![cluster.endpoints()]).unwrap();
    let hour = Duration::from_secs(3_600);
    let (first, second, third) =
        (client.lease(hour).await?, client.lease(hour).await?, client.lease(hour).await?);
    let lock = first.lock("job").await?;
    let entered = async { while client.line("job").await.unwrap().len() < 2 {} };
    tokio::select! {
        taken = second.lock("job") => panic!("two hold it: {taken:?}"),
        () = entered => {}
    }
    let token = lock.token();
    drop(lock);
    assert!(
        tokio::time::timeout(wait::PATIENCE, third.lock("job")).await.unwrap()?.token() > token
    );
    let mut txn = client.begin().await?;
    txn.put("late", "").await?;
    assert_eq!(txn.guard("job", token).await.unwrap_err().kind(), Some(ErrorKind::NotHolder));
    assert!(txn.commit().await.is_err() && client.get("late").await?.is_none());
    Ok(())
}
