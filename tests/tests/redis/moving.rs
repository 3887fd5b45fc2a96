//! The move from Redis and back, judged by `redis-server`.

use std::fs;
use std::path::PathBuf;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::redis::{Connection, Redis};
use kv_tests::{wait, workspace_root};

use super::grammar::Grammar;

const RELEASES: [&str; 5] = ["redis-6.2", "redis-7.0", "redis-7.4", "redis-8.8", "valkey-9.1"];

fn fixture(release: &str, extension: &str) -> PathBuf {
    workspace_root().join(format!("tests/fixtures/rdb/{release}.{extension}"))
}

fn clear(client: &mut Connection) {
    assert_eq!([client.say("FLUSHALL"), client.say("FUNCTION FLUSH")], ["OK"; 2]);
}

/// Imports the file of a release into an empty cluster, and exports it as `dump.rdb`.
fn import_and_export(cluster: &Cluster, client: &mut Connection, release: &str) {
    clear(client);
    cluster.kv("import").arg(fixture(release, "rdb")).succeeds();
    if release > "redis-7.0" {
        cluster.kv("export x.rdb").exits(2).says("fields with a TTL").says("--for redis-7.4");
        assert_eq!(client.say("DEL new:short new:table"), "2");
    }
    _ = fs::remove_file(cluster.path("dump.rdb"));
    cluster.kv("export dump.rdb").succeeds();
}

/// Checks what a digest leaves out: the times, groups and functions.
fn check_details(side: &mut Connection, release: &str) {
    assert_eq!(side.say("PEXPIRETIME string:expires"), "4102444800123");
    assert_eq!(side.say("XPENDING stream:full g"), "4 3-1 6-0 one 2 two 2");
    assert_eq!(side.say("PFCOUNT count:sparse"), "3");
    assert_eq!(side.say("FCALL greet 0"), if release > "redis-7" { "hello" } else { "ERR" });
}

#[test]
fn a_file_survives_import_and_export_and_a_key_survives_dump_and_restore() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client = cluster.redis(0);
    import_and_export(&cluster, &mut client, "redis-8.8");
    clear(&mut client);
    cluster.kv("import dump.rdb").succeeds();
    let Reply::Bulk(payload) = client.call(&["DUMP", "stream:full"]) else { panic!("no payload") };
    assert_eq!(client.say("DEL stream:full"), "1");
    client.call(&[&b"RESTORE"[..], b"stream:full", b"0", &payload]);
    check_details(&mut client, "redis-8.8");
}

#[test]
#[ignore = "needs redis-server"]
fn files_of_all_releases_arrive_and_go_back_with_their_digest() {
    let cluster = Cluster::builder(3).frontends().start();
    let mut client = cluster.redis(1);
    for release in RELEASES {
        import_and_export(&cluster, &mut client, release);
        let redis = Redis::start(&cluster.path("back.log"));
        let mut back = redis.connect();
        wait::until("the file is loaded", || (back.say("PING") == "PONG").then_some(()));
        // Each release has its own way to a digest, and all from 7.0 on have got the same commands.
        let digest = fs::read_to_string(fixture(release.min("redis-7.0"), "digest")).unwrap();
        assert_eq!(back.say("DEBUG DIGEST"), digest.trim(), "{release}");
        check_details(&mut client, release);
        check_details(&mut back, release);
    }
}

#[test]
#[ignore = "needs redis-server"]
fn a_file_that_is_cut_or_has_unfit_values_changes_nothing() {
    let cluster = Cluster::builder(1).frontends().start();
    let redis = Redis::start(&cluster.path("redis.log"));
    let (mut source, file) = (redis.connect(), cluster.path("dump.rdb"));
    source.ask(&["MSET", "fits", "1", &"k".repeat(9_000), "2"]);
    source.ask(&["SADD", "wide", "a", &"m".repeat(70_000)]);
    assert_eq!([source.say("SETBIT bits 100000000 1"), source.say("SAVE")], ["0", "OK"]);
    let (whole, cut) = (fs::read(&file).unwrap(), cluster.path("cut.rdb"));
    fs::write(&cut, &whole[..whole.len() - 12]).unwrap();
    cluster.kv("import cut.rdb").exits(2).says("byte ").says("unexpected end");
    cluster.kv("import dump.rdb").exits(2).says("kkk").says("wide").says("bits").says("3 values");
    assert_eq!(cluster.redis(0).say("DBSIZE"), "0");
    cluster.kv("import dump.rdb --skip-unfit").succeeds().says("imported 1 key");
    assert_eq!(cluster.redis(0).say("KEYS *"), "fits");
}

#[test]
#[ignore = "needs redis-server"]
fn a_running_redis_is_followed_through_kills_and_compared() {
    let mut cluster = Cluster::builder(3).frontends().start();
    let redis = Redis::start(&cluster.path("redis.log"));
    let (mut source, url) = (redis.connect(), format!("redis://127.0.0.1:{}", redis.port));
    assert_eq!(source.say("DEBUG POPULATE 5000"), "OK");
    let follow = |cluster: &Cluster, name: &str| {
        let command = cluster.kv("migrate").arg(&url).into_command();
        let tool = Process::start_with_output(command, &cluster.path(name));
        wait::until("the tool follows", || tool.log().contains("following").then_some(()));
        tool
    };
    let is_over = AtomicBool::new(false);
    let mut tool: Process = thread::scope(|scope| {
        scope.spawn(|| {
            let (mut writer, mut grammar) = (redis.connect(), Grammar::new(1));
            // The bound ends the thread after a failure.
            for count in (0..50_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                writer.say(&format!("SELECT {}", count / 100 % 2));
                writer.call(&grammar.command());
                thread::sleep(std::time::Duration::from_millis(1));
            }
        });
        follow(&cluster, "first.log").kill();
        cluster.kill(0);
        let tool: Process = follow(&cluster, "second.log");
        assert!(!tool.log().contains("copied"), "it goes on where the first was");
        cluster.restart(0);
        is_over.store(true, Ordering::Relaxed);
        tool
    });
    let migrate = |options: &str| cluster.kv("migrate").arg(&url).line(options);
    migrate("--finish").succeeds().says("no difference; the migration is finished");
    assert!(tool.wait().success(), "the older run gives way");

    let mut client: Connection = cluster.redis(1);
    migrate("--compare").succeeds().says("no difference");
    for line in ["SET key:1 other", "DEL key:2", "EXPIRE key:3 1000", "SET extra 1"] {
        client.say(line);
    }
    let differences = migrate("--compare").exits(1).says("4 differences");
    differences
        .says("another value")
        .says("is missing here")
        .says("another expiry")
        .says("is only here");
    migrate("").exits(2).says("the cluster has keys");
    let refused = cluster.kv("migrate").arg(url.replace("//", "//ann:hunter2@")).exits(2);
    assert!(!refused.says("rejected the credentials").all().contains("hunter2"));
}

#[test]
#[ignore = "needs redis-server"]
fn payloads_go_both_ways() {
    let cluster = Cluster::builder(1).frontends().start();
    let redis = Redis::start(&cluster.path("redis.log"));
    let (mut theirs, mut ours) = (redis.connect(), cluster.redis(0));
    for line in ["SET s 1", "RPUSH l a b", "HSET h a 1", "SADD e 1", "ZADD z 1.5 a", "XADD x 1 a b"]
    {
        theirs.say(line);
    }
    let digest: String = theirs.say("DEBUG DIGEST");
    let keys: &str = "s l h e z x";
    assert_eq!(
        theirs.say(&format!("MIGRATE 127.0.0.1 {}  0 60000 KEYS {keys}", cluster.ports(0).redis)),
        "OK"
    );
    for key in keys.split(' ') {
        let Reply::Bulk(payload) = ours.call(&["DUMP", key]) else { panic!("{key}") };
        theirs.call(&[b"RESTORE", key.as_bytes(), b"0", &payload]);
    }
    assert_eq!(theirs.say("DEBUG DIGEST"), digest);
    assert_eq!([ours.say("RESTORE s 0 x"), ours.say("RESTORE new 0 x")], ["BUSYKEY", "ERR"]);
}
