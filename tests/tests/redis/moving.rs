//! The move from Redis and back, judged by `redis-server`.

use std::fs;
use std::path::PathBuf;
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use kv_tests::doors::{Connection, Doors, Redis, text};
use kv_tests::process::Process;
use kv_tests::{build, wait, workspace_root};

use super::grammar::Grammar;

/// All that `kv` prints, after its exit code.
fn kv(doors: &Doors, args: &[&str]) -> String {
    let Output { status, stdout, stderr } = doors.cluster.kv(args, "");
    format!("{} {}{}", status.code().unwrap(), text(&stdout), text(&stderr))
}

#[track_caller]
fn has(printed: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| printed.contains(part)), "{parts:?}: {printed}");
}

/// A Redis that has loaded an export of the cluster.
fn exported(doors: &Doors) -> Option<Redis> {
    let file: PathBuf = doors.cluster.path("dump.rdb");
    _ = fs::remove_file(&file);
    has(&kv(doors, &["export", file.to_str().unwrap()]), &["0 "]);
    let redis: Redis = Redis::start(&doors.cluster.path("back.log"))?;
    wait::until("the file is loaded", || (redis.connect().say("PING") == "PONG").then_some(()));
    Some(redis)
}

#[test]
fn files_of_all_releases_arrive_and_go_back_with_their_digest() {
    let doors = Doors::start(3);
    let mut client: Connection = doors.connect(1);
    for name in ["redis-6.2", "redis-7.0", "redis-7.4", "redis-8.8", "valkey-9.1"] {
        let path = |name: &str, end: &str| {
            workspace_root().join(format!("tests/fixtures/rdb/{name}.{end}"))
        };
        assert_eq!([client.say("FLUSHALL"), client.say("FUNCTION FLUSH")], ["OK"; 2]);
        has(&kv(&doors, &["import", path(name, "rdb").to_str().unwrap()]), &["0 imported"]);
        if name > "redis-7.0" {
            let refused: String =
                kv(&doors, &["export", doors.cluster.path("x.rdb").to_str().unwrap()]);
            has(&refused, &["fields with a TTL", "--for redis-7.4"]);
            assert_eq!(client.say("DEL new:short new:table"), "2");
        }
        let Some(redis) = exported(&doors) else { return };
        let mut back: Connection = redis.connect();
        // Each release has its own way to a digest, and all from 7.0 on have got the same commands.
        let digest: String = fs::read_to_string(path(name.min("redis-7.0"), "digest")).unwrap();
        assert_eq!(back.say("DEBUG DIGEST"), digest.trim(), "{name}");
        // The digest leaves out the times, groups and functions.
        for side in [&mut client, &mut back] {
            assert_eq!(side.say("PEXPIRETIME string:expires"), "4102444800123");
            assert_eq!(side.say("XPENDING stream:full g"), "4 3-1 6-0 one 2 two 2");
            assert_eq!(side.say("PFCOUNT count:sparse"), "3");
            assert_eq!(side.say("FCALL greet 0"), if name > "redis-7" { "hello" } else { "ERR" });
        }
    }
}

#[test]
fn a_file_that_is_cut_or_has_unfit_values_changes_nothing() {
    let doors = Doors::start(1);
    let Some(redis) = Redis::start(&doors.cluster.path("redis.log")) else { return };
    let (mut source, file) = (redis.connect(), doors.cluster.path("dump.rdb"));
    source.ask(&["MSET", "fits", "1", &"k".repeat(9_000), "2"]);
    source.ask(&["SADD", "wide", "a", &"m".repeat(70_000)]);
    assert_eq!([source.say("SETBIT bits 100000000 1"), source.say("SAVE")], ["0", "OK"]);
    let (whole, cut) = (fs::read(&file).unwrap(), doors.cluster.path("cut.rdb"));
    fs::write(&cut, &whole[..whole.len() - 12]).unwrap();
    has(&kv(&doors, &["import", cut.to_str().unwrap()]), &["2 ", "byte ", "unexpected end"]);
    has(
        &kv(&doors, &["import", file.to_str().unwrap()]),
        &["2 ", "kkk", "wide", "bits", "3 values"],
    );
    assert_eq!(doors.connect(0).say("DBSIZE"), "0");
    has(&kv(&doors, &["import", file.to_str().unwrap(), "--skip-unfit"]), &["0 imported 1 key"]);
    assert_eq!(doors.connect(0).say("KEYS *"), "fits");
}

#[test]
fn a_running_redis_is_followed_through_kills_and_compared() {
    let mut doors = Doors::start(3);
    let Some(redis) = Redis::start(&doors.cluster.path("redis.log")) else { return };
    let (mut source, url) = (redis.connect(), format!("redis://127.0.0.1:{}", redis.port));
    assert_eq!(source.say("DEBUG POPULATE 5000"), "OK");
    let follow = |doors: &Doors, name: &str| {
        let mut command = build::kv();
        command.args(["--endpoints", &doors.cluster.endpoints(), "migrate", &url]);
        let tool = Process::start_with_output(command, &doors.cluster.path(name));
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
        follow(&doors, "first.log").kill();
        doors.cluster.kill(0);
        let tool: Process = follow(&doors, "second.log");
        assert!(!tool.log().contains("copied"), "it goes on where the first was");
        doors.restart(0);
        is_over.store(true, Ordering::Relaxed);
        tool
    });
    has(&kv(&doors, &["migrate", &url, "--finish"]), &["no difference; the migration is finished"]);
    assert!(tool.wait().success(), "the older run gives way");

    let mut client: Connection = doors.connect(1);
    has(&kv(&doors, &["migrate", &url, "--compare"]), &["0 compared", "no difference"]);
    for line in ["SET key:1 other", "DEL key:2", "EXPIRE key:3 1000", "SET extra 1"] {
        client.say(line);
    }
    let ways =
        ["another value", "is missing here", "another expiry", "is only here", "4 differences"];
    has(&kv(&doors, &["migrate", &url, "--compare"]), &ways);
    has(&kv(&doors, &["migrate", &url]), &["2 ", "the cluster has keys"]);
    let refused: String = kv(&doors, &["migrate", &url.replace("//", "//ann:hunter2@")]);
    assert!(
        refused.contains("rejected the credentials") && !refused.contains("hunter2"),
        "{refused}"
    );
}

#[test]
fn payloads_go_both_ways() {
    let doors = Doors::start(1);
    let Some(redis) = Redis::start(&doors.cluster.path("redis.log")) else { return };
    let (mut theirs, mut ours) = (redis.connect(), doors.connect(0));
    for line in ["SET s 1", "RPUSH l a b", "HSET h a 1", "SADD e 1", "ZADD z 1.5 a", "XADD x 1 a b"]
    {
        theirs.say(line);
    }
    let digest: String = theirs.say("DEBUG DIGEST");
    let keys: &str = "s l h e z x";
    assert_eq!(
        theirs.say(&format!("MIGRATE 127.0.0.1 {}  0 9000 KEYS {keys}", doors.redis[0])),
        "OK"
    );
    for key in keys.split(' ') {
        let kv_gate::Reply::Bulk(payload) = ours.call(&["DUMP", key]) else { panic!("{key}") };
        theirs.call(&[b"RESTORE", key.as_bytes(), b"0", &payload]);
    }
    assert_eq!(theirs.say("DEBUG DIGEST"), digest);
    assert_eq!([ours.say("RESTORE s 0 x"), ours.say("RESTORE new 0 x")], ["BUSYKEY", "ERR"]);
}
