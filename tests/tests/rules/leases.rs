//! Keys and jobs that must end with their lease or lock.

use std::time::Duration;

use kv_client::values::ErrorKind;
use kv_tests::process::Process;
use kv_tests::wait;

use super::{grant, sql, start};

#[test]
fn a_sticky_key_ends_with_its_lease_after_any_update() {
    let cluster = start();
    let (lease, mut redis) = (grant(&cluster), cluster.redis(0));
    for key in ["expire", "persist", "add", "append", "keep", "svc/1", "replaced", "renamed"] {
        let value: &str = if key == "svc/1" { "{\"load\":1}" } else { "1" };
        cluster.kv(&format!("put {key} {value} --lease {lease}")).succeeds();
    }
    for command in [
        "EXPIRE expire 9000",
        "EXPIRE persist 9000",
        "PERSIST persist",
        "INCR add",
        "APPEND append x",
    ] {
        assert!(redis.say(command).parse::<u8>().is_ok_and(|reply| reply > 0), "{command}");
    }
    assert_eq!([redis.say("SET keep 2 KEEPTTL"), redis.say("SET replaced 2")], ["OK", "OK"]);
    assert_eq!(redis.say("RENAME renamed elsewhere"), "ERR");
    sql(
        &cluster,
        "CREATE TABLE svc (id INTEGER PRIMARY KEY, load INTEGER); UPDATE svc SET load = 2",
    )
    .succeeds();
    cluster.kv("export -").succeeds().prints("{\"key\":\"replaced\",\"value\":\"2\"}\n");
    cluster.kv(&format!("lease revoke {lease}")).succeeds();
    cluster.kv("keys").succeeds().prints("replaced\n");
}

#[test]
fn a_default_ttl_spares_a_sticky_key_and_is_announced_for_others() {
    let cluster = start();
    cluster.kv("keyspace create short --default-ttl 1h").succeeds();
    let put = |words: &str| {
        cluster.kv(&format!("--keyspace short put {words} --lease {}", grant(&cluster))).succeeds()
    };
    put("plain v --sticky=false").says("default TTL");
    assert_eq!(put("sticky v --sticky").stderr, "");
    cluster.kv("--keyspace short ttl sticky").succeeds().prints("forever\n");
}

#[test]
fn neither_an_unchanged_value_nor_an_expired_field_detaches_a_key() {
    let cluster = start();
    let (client, lease) = (cluster.client(), grant(&cluster));
    client.hash("same").set("a", "1").unwrap();
    let mut txn = client.begin().unwrap();
    txn.hash("same").remove(["missing"]).unwrap();
    ["a", "b"].into_iter().for_each(|field| _ = txn.hash("fields").set(field, "1").unwrap());
    txn.hash("fields").expire("a", Duration::from_millis(200)).unwrap();
    ["same", "fields"]
        .into_iter()
        .for_each(|key| txn.attach_until_written(lease.parse().unwrap(), key).unwrap());
    let version = txn.commit().unwrap();
    wait::until("the field is collected", || {
        let mut keys =
            client.begin_read_only().unwrap().keys(kv_client::KeyRange::prefix("fields"));
        (Some(keys.next_page().unwrap()?[0].version) > version).then_some(())
    });
    cluster.kv(&format!("lease revoke {lease}")).succeeds();
    cluster.kv("count").succeeds().prints("0\n");
}

#[test]
fn system_keyspaces_reject_a_default_ttl() {
    let cluster = start();
    grant(&cluster);
    let error = cluster
        .client()
        .alter_keyspace("kv.system", &[kv_client::Setting::DefaultTtlMs(Some(3_000))]);
    assert_eq!(error.unwrap_err().kind(), Some(ErrorKind::Invalid));
}

#[test]
fn a_job_stops_when_the_keyspace_of_its_lock_is_dropped() {
    let cluster = start();
    cluster.kv("keyspace create jobs").succeeds();
    let lock = cluster.kv("--keyspace jobs lock nightly -- sh -c").arg("touch started; sleep 600");
    let mut holder = Process::start_with_output(lock.into_command(), &cluster.path("lock.log"));
    wait::until("the job runs", || cluster.path("started").exists().then_some(()));
    cluster.kv("keyspace drop jobs --purge").succeeds();
    assert_eq!(holder.wait().code(), Some(4), "{}", holder.log());
}

#[test]
fn a_daemon_of_a_job_is_stopped_on_request() {
    let cluster = start();
    let job: &str = "setsid sh -c 'echo $$ >pid; exec sleep 600' >/dev/null 2>&1 & \
                     until [ -s pid ]; do sleep .05; done";
    cluster.kv("lock nightly --kill-descendants -- sh -c").arg(job).succeeds();
    // In a container, nobody may be there to collect it.
    cluster.shell("! grep -qs '^State:.[^Z]' /proc/$(cat pid)/status").succeeds();
}

#[test]
fn an_unguarded_command_in_another_keyspace_than_its_lock_is_announced() {
    let cluster = start();
    cluster.kv("keyspace create lk").succeeds();
    cluster.shell("kv --keyspace lk lock job -- kv put cnt 1").succeeds().says("'lk'");
}
