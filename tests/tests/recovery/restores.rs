//! Restores and standbys in the hands of a careless operator.

use std::fs;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::wait;

use super::{await_restore_point, export, script};
use crate::http::api::Api;

fn small() -> Cluster {
    Cluster::builder(1).frontends().options(&["--shards", "2"]).start()
}

#[test]
fn resume_never_overwrites_or_merges_other_data() {
    let (source, target) = (small(), small());
    script(&source, "put a old\nput gone 1\nsets add admins ann bob\n");
    source.kv("backup first.kvb").succeeds();
    script(&source, "delete gone\nsets remove admins bob\n");
    source.kv("backup second.kvb").succeeds();
    let restore =
        |name: &str, options: &str| target.kv("restore").arg(source.path(name)).line(options);
    // What an interrupted restore of the first backup leaves.
    script(&target, "sets add admins ann bob\n");
    restore("second.kvb", "--resume").exits(2).says("admins").says("--overwrite");
    restore("first.kvb", "--resume").succeeds();
    script(&target, "put a newer\n");
    restore("first.kvb", "--resume").exits(2).says("Nothing was changed");
    target.check_values(&[("a", Some("newer")), ("gone", Some("1"))]);
    restore("first.kvb", "--resume --overwrite").succeeds();
    target.check_values(&[("a", Some("old"))]);
    target.kv("keyspace create scratch").succeeds();
    restore("first.kvb", "--keyspace scratch").exits(2).says("ignores the current keyspace");
    target.kv("backup all.kvb --keyspace scratch").succeeds().says("has all keyspaces");
}

#[test]
fn a_backup_of_a_past_moment_restores_although_its_keys_violate_a_later_index() {
    let (source, target) = (small(), small());
    script(&source, "hash set u/1 mail a\nhash set u/2 mail a\n");
    let at = source.client().begin_read_only().unwrap().timestamp();
    script(
        &source,
        "delete u/2\nindex create mail --prefix u/ --field mail:text --unique\nuser add ann --no-password\n",
    );
    source.kv(&format!("backup past.kvb --at {}", at.0)).succeeds();
    target.kv("restore").arg(source.path("past.kvb")).succeeds().says("without uniqueness");
    target.kv("index find mail a").succeeds().prints("u/1\nu/2\n");
    target.kv("user list").succeeds().says("ann");
}

#[test]
fn undelete_counts_the_keys_that_it_skips_as_expired() {
    let cluster = small();
    script(&cluster, "put session 1 --ttl 2s\nput kept 1\n");
    let at = cluster.client().begin_read_only().unwrap().timestamp();
    script(&cluster, "delete kept\n");
    wait::until("the key expires", || {
        cluster.client().get("session").unwrap().is_none().then_some(())
    });
    cluster
        .kv(&format!("undelete --prefix= --at {} --yes", at.0))
        .succeeds()
        .says("skipping 1 key");
}

#[test]
#[ignore = "slow"]
fn a_standby_rejects_writes_and_is_promoted_without_source_or_backups() {
    let backups = tempfile::tempdir().unwrap();
    let directory: &str = backups.path().to_str().unwrap();
    let source = Cluster::builder(1)
        .options(&["--backup-continuous", "--backup-to", directory, "--shards", "2"])
        .start();
    script(&source, "put a 1\nkeyspace create db1 --default-ttl 9d\nuser add ann --no-password\n");
    script(
        &source,
        "hash set u/1 mail a\nindex create mail --prefix u/ --field mail:text --unique\n",
    );
    await_restore_point(&source);
    let (standby, abandoned) = (small(), small());
    let mut followers: Vec<Process> = Vec::new();
    for cluster in [&standby, &abandoned] {
        let follow =
            cluster.kv(&format!("--timeout 60 restore {directory} --follow")).into_command();
        followers.push(Process::start_with_output(follow, &cluster.path("follow.log")));
        wait::until("the standby has caught up", || {
            followers.last().unwrap().log().find("standby is at")
        });
    }
    let mut redis = standby.redis(0);
    for command in
        ["FLUSHALL", "SET stray 1", "MSET a 2 b 2", "DEL a", "EVAL return(redis.call('del','a')) 0"]
    {
        assert_eq!(redis.say(command), "READONLY", "{command}");
    }
    assert_eq!(
        [redis.say("GET a"), redis.say("SELECT 1"), redis.say("LPUSH l 1")],
        ["1", "OK", "READONLY"]
    );
    assert_eq!(
        Api::at(standby.ports(0).http).ask("PUT /v1/keys/stray", &[], b"1").error(),
        "409 read_only"
    );
    standby.kv("put stray 1").exits(2).says("--abandon");
    standby.kv("cluster status").succeeds().says("read-only");

    abandoned.kv("restore --abandon").succeeds().says("db1, default");
    assert!(followers[1].wait().success());
    abandoned.kv("put own 1").succeeds();

    script(&source, "put later 1\n");
    wait::until("the standby has the key", || standby.client().get("later").unwrap());
    let expected: String = export(&source, "");
    drop(source);
    fs::remove_dir_all(directory).unwrap();
    standby
        .kv(&format!("restore {directory} --promote --source-lost"))
        .exits(2)
        .says("leave out their location");
    standby.kv("restore --promote --source-lost").succeeds();
    assert_eq!(export(&standby, ""), expected);
    standby.kv("hash set u/2 mail a").exits(2).says("unique index");
    standby.kv("user list").succeeds().says("ann");
    let keyspaces: String = standby.kv("keyspace list").succeeds().says("9d").stdout;
    assert!(!keyspaces.contains("kv.restore"), "{keyspaces}");
    standby.kv("put own 1").succeeds();
}
