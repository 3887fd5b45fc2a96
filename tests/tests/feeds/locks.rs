//! Leases, locks and elections in `kv` and in the library.

use std::time::Duration;

use kv_client::leases::{LEASE_KEYS_MAX, Lease};
use kv_client::values::ErrorKind;
use kv_client::{Client, ClientError};
use kv_tests::cluster::Cluster;
use kv_tests::wait;

use super::{kv, start, wait_for};

#[test]
fn keys_end_with_their_lease_unless_they_were_written_again() {
    let cluster = Cluster::raised(1);
    let id: String = kv(&cluster, "lease grant 1h", "", 0).trim().to_owned();
    let short: String = kv(&cluster, "lease grant 5s", "", 0).trim().to_owned();
    kv(&cluster, &format!("put c 1 --lease {short}"), "", 0);
    for line in ["put a 1 --lease ID", "put b 1 --lease ID", "put b 2", "lease renew ID"] {
        kv(&cluster, &line.replace("ID", &id), "", 0);
    }
    assert!(kv(&cluster, &format!("lease show {id}"), "", 0).ends_with(" of 1h left\na\n"));
    kv(&cluster, &format!("lease revoke {id}"), "", 0);
    cluster.check_values(&[("a", None), ("b", Some("2"))]);
    for line in ["lease renew ID", "lease show ID", "put a 1 --lease ID"] {
        assert!(kv(&cluster, &line.replace("ID", &id), "", 1).contains("was revoked"), "{line}");
    }
    wait::until("the reaper has come", || cluster.client().get("c").ok()?.is_none().then_some(()));
    assert_eq!(kv(&cluster, "--keyspace kv.system count", "", 0), "0\n");
    kv(&cluster, "--keyspace kv.system feed off", "", 2);
    kv(&cluster, "lease grant 10ms", "", 2);
}

#[test]
fn lock_runs_its_command_in_turn_and_stops_it_when_it_is_lost() {
    let cluster = Cluster::raised(1);
    assert_eq!(start(&cluster, "code", "lock job -- sh -c", &["exit 42"]).wait().code(), Some(42));
    assert_eq!(kv(&cluster, "elect job", "", 1), "no leader\n");
    let follower = start(&cluster, "follower", "elect job --follow", &[]);
    let mut ann =
        start(&cluster, "ann", "elect job --as ann -- sh -c", &["echo $KV_GUARD; exec sleep 600"]);
    wait_for(&ann, "job:");
    let guard: String = ann.log().trim().to_owned();
    kv(&cluster, &format!("put a 1 --guard {guard}"), "", 0);
    assert!(kv(&cluster, "lock job --wait 100ms -- true", "", 5).contains("could not acquire"));
    let mut bob = start(&cluster, "bob", "elect job --as bob", &[]);
    wait_for(&follower, "ann\t");

    let leader: String = kv(&cluster, "elect job", "", 0);
    kv(&cluster, &format!("lease revoke {}", super::version_in(&leader)), "", 0);
    assert_eq!(ann.wait().code(), Some(4), "{}", ann.log());
    wait_for(&follower, "bob\t");
    for line in ["put a 2", "delete a"] {
        assert!(
            kv(&cluster, &format!("{line} --guard {guard}"), "", 1)
                .contains("does not hold the lock 'job'")
        );
    }
    cluster.check_values(&[("a", Some("1"))]);
    wait_for(&bob, "\n");
    assert!(bob.signal("TERM").success());
    kv(&cluster, "elect job", "", 1);
}

#[test]
fn try_lock_fails_only_if_there_is_a_holder() {
    let cluster = Cluster::raised(1);
    for wait in ["1ms", "1ms", "1ms", "0", "0s"] {
        kv(&cluster, &format!("lock job --wait {wait} -- true"), "", 0);
    }
    let holder = start(&cluster, "holder", "lock job --ttl 1h", &[]);
    wait_for(&holder, "\n");
    assert!(kv(&cluster, "lock job --wait 0 -- true", "", 5).contains("another client holds it"));
    assert!(kv(&cluster, "locks", "", 0).ends_with("\t0 waiting\n"));
}

#[test]
fn leases_and_the_locks_of_a_keyspace_are_listed() {
    let cluster = Cluster::raised(1);
    assert_eq!(kv(&cluster, "lease list", "", 0), "no leases\n");
    let holder = start(&cluster, "holder", "lock job --ttl 1h", &[]);
    wait_for(&holder, "\n");
    let leases: String = kv(&cluster, "lease list", "", 0);
    let (lease, left) = leases.split_once('\t').unwrap();
    assert!(left.ends_with(" of 1h left\n"), "{leases}");
    let _waiter = start(&cluster, "waiter", "lock job --ttl 1h", &[]);
    let expected: String =
        format!("job\ttoken {}\tlease {lease}\t1 waiting\n", holder.log().trim());
    wait::until(&expected, || (kv(&cluster, "locks", "", 0) == expected).then_some(()));
    kv(&cluster, "keyspace create other", "", 0);
    assert_eq!(kv(&cluster, "--keyspace other locks", "", 0), "no locks\n");
}

#[tokio::test]
async fn full_lease_takes_no_further_key_and_ends_whole() -> Result<(), ClientError> {
    let cluster = std::thread::spawn(|| Cluster::raised(1)).join().unwrap();
    let client = Client::connect(vec![cluster.endpoints()]).unwrap().with_deadline(wait::PATIENCE);
    let lease: Lease = client.lease(Duration::from_secs(3_600)).await?;
    let key = |number: usize| format!("{number:01024}");
    for numbers in Vec::from_iter(0..LEASE_KEYS_MAX).chunks(256) {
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
    assert_eq!(kv(&cluster, "count", "", 0), "0\n");
    Ok(())
}

#[tokio::test]
async fn waiter_that_gives_up_leaves_the_line_and_a_failed_guard_ends_its_transaction()
-> Result<(), ClientError> {
    let cluster = std::thread::spawn(|| Cluster::raised(1)).join().unwrap();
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
