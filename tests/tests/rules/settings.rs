//! Default TTLs, quotas and feeds, and the results that Redis libraries rely on.

use std::io::{BufRead as _, BufReader};

use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, words};
use kv_tests::{http, wait};

use super::{sql, start};
use crate::http::api::Api;

fn pipeline(redis: &mut Connection, lines: &[&str]) -> String {
    redis.send(&lines.iter().map(|line| line.split(' ').collect()).collect::<Vec<Vec<&str>>>());
    let replies = lines.iter().map(|_| words(&redis.next_reply().unwrap()).join(" "));
    replies.last().unwrap()
}

#[test]
fn a_transaction_sees_the_default_ttl_of_its_new_keys() {
    let cluster = start();
    cluster.kv("keyspace create db4 --default-ttl 100s").succeeds();
    let mut redis = cluster.redis(0);
    redis.say("SELECT 4");
    for (option, expected) in [("GT", "1"), ("XX", "1"), ("NX", "0")] {
        let [set, expire] =
            [format!("HSET {option} a 1"), format!("EXPIRE {option} 5000 {option}")];
        assert_eq!(
            pipeline(&mut redis, &["MULTI", &set, &expire, "EXEC"]),
            format!("1 {expected}")
        );
        redis.say(&format!("DEL {option}"));
        assert_eq!(pipeline(&mut redis, &[&set, &expire]), expected);
    }
    pipeline(&mut redis, &["SET kept v", "PERSIST kept", "COPY kept copy", "RENAME kept renamed"]);
    assert_eq!([redis.say("TTL copy"), redis.say("TTL renamed")], ["-1", "-1"]);
    cluster
        .kv("--keyspace db4 import - --format csv --no-default-ttl")
        .input("key,value\nimported,v\n")
        .succeeds();
    assert_eq!(redis.say("TTL imported"), "-1");
}

#[test]
fn a_full_keyspace_lets_consumers_drain_a_stream_and_no_script_pad_a_string() {
    let cluster = Cluster::builder(1).frontends().options(&["--shards", "1"]).start();
    cluster.kv("keyspace create db1 --size-limit 100KiB").succeeds();
    let mut redis = cluster.redis(0);
    pipeline(
        &mut redis,
        &["SELECT 1", "XGROUP CREATE s g 0 MKSTREAM", "XADD s 1-1 a 1", "SETRANGE fill 60000 x"],
    );
    assert_ne!(redis.say("EVAL return(redis.call('setrange','a',5000000,'x')) 0"), "5000001");
    cluster.kv("keyspace alter db1 --size-limit 50KiB").succeeds();
    assert_eq!(redis.say("XADD s 1-2 a 1"), "OOM");
    assert_eq!(redis.say("XREADGROUP GROUP g c STREAMS s >"), "s 1-1 a 1");
    assert_eq!([redis.say("XACK s g 1-1"), redis.say("EXISTS a")], ["1", "0"]);
}

#[test]
fn a_database_that_select_creates_has_no_tables() {
    let cluster = start();
    cluster.kv("keyspace create db3").succeeds();
    sql(&cluster, "CREATE TABLE old (n INTEGER)").line("--keyspace db3").succeeds();
    cluster.kv("keyspace drop db3").succeeds();
    assert_eq!(cluster.redis(0).say("SELECT 3"), "OK");
    sql(&cluster, "SELECT * FROM old").line("--keyspace db3").exits(2).says("there is no table");
}

#[test]
fn http_sets_a_ttl_in_an_eventual_keyspace() {
    let cluster = start();
    cluster.kv("keyspace create ev --eventual --replicas 1").succeeds();
    Api::at(cluster.ports(0).http).ask("PUT /v1/keys/t?keyspace=ev&ttl_ms=5000000", &[], b"v").ok();
    cluster.kv("--keyspace ev ttl t").succeeds().says("1h");
}

#[test]
#[ignore = "needs root"]
fn an_http_watch_delivers_a_commit_that_is_larger_than_its_budget() {
    let mut cluster = Cluster::builder(1).frontends().options(&["--memory", "512MiB"]).prepare();
    // Clients resend a read every second, so a node that other tests slow down beyond that never catches up.
    let mut nice = std::process::Command::new("nice");
    nice.args(["-n", "-15"]);
    cluster.start_with(0, kv_tests::process::wrapped(nice, &cluster.command(0)));
    cluster.wait_until_ready();
    cluster.kv("feed on").succeeds();
    let before = cluster.client().put("other", "1").unwrap();
    // The first value is text, which JSON makes six times as long, and the others are binary.
    let sets = [63, 56, 56].map(|bit| 67_108_800 + bit).into_iter().enumerate();
    let sets: Vec<String> =
        sets.map(|(number, bit)| format!("SETBIT b/{number} {bit} 1")).collect();
    let lines: Vec<&str> =
        ["MULTI"].into_iter().chain(sets.iter().map(String::as_str)).chain(["EXEC"]).collect();
    assert_eq!(pipeline(&mut cluster.redis(0), &lines), "0 0 0");
    cluster.client().put("b/later", "1").unwrap();
    let request: String = format!("GET /v1/watch?prefix=b/&after={}", before.0);
    // A node whose store is slow ends its watches, and clients then come back.
    let events: Vec<serde_json::Value> = wait::until("both events arrive", || {
        let stream = http::send(("127.0.0.1", cluster.ports(0).http), &request, "", b"").unwrap();
        stream.set_read_timeout(Some(wait::PATIENCE)).unwrap();
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        let data = lines.filter(|line| line.contains("\"changes\"")).take(2);
        let events: Vec<_> = data.map_while(|line| line["data: ".len()..].parse().ok()).collect();
        (events.len() == 2).then_some(events)
    });
    let counts: Vec<usize> =
        events.iter().map(|event| event["changes"].as_array().unwrap().len()).collect();
    assert_eq!(counts, [3, 1]);
    assert!(events[0]["changes"][2]["value"].to_string().len() > 8 << 20);
}

/// The expected values are those of Redis 8.8.
#[test]
fn scripts_and_scans_give_the_results_of_redis() {
    let cluster = start();
    let mut redis = cluster.redis(0);
    let numbers = [
        ("19.99", "19.99"),
        ("1e17", "100000000000000000"),
        ("1e30", "1e+30"),
        ("1.5e-9", "1.5e-9"),
        ("-0.25", "-0.25"),
    ];
    for (number, text) in numbers {
        assert_eq!(redis.say(&format!("EVAL return(redis.call('echo',{number})) 0")), text);
    }
    let frozen: &str = "local a, b = redis.call('time'), os.clock() while os.clock() < b + 0.01 do end \
        return a[2] == redis.call('time')[2]";
    assert_eq!(redis.ask(&["EVAL", frozen, "0"]), ["1"]);
    pipeline(
        &mut redis,
        &["XGROUP CREATE s g 0 MKSTREAM", "XREADGROUP GROUP g idle STREAMS s >", "ZADD z 1 b 2 a"],
    );
    assert!(redis.say("XINFO CONSUMERS s g").starts_with("name idle"));
    assert_eq!(redis.say("ZSCAN z 0"), "0 b 1 a 2");
}
