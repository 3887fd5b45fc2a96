//! What needs several connections, nodes or programs, and so is not in the differential test.

use std::collections::BTreeSet;
use std::fs;

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, words};
use kv_tests::workspace_root;

use super::patient_cluster;

/// Sends lines of the form `command => words of the reply`.
#[track_caller]
fn check(client: &mut Connection, lines: &[&str]) {
    for line in lines {
        let (command, expected) = line.split_once(" =>").unwrap();
        assert_eq!(client.say(command), expected.trim(), "{command}");
    }
}

#[test]
fn watch_sees_every_change_from_any_node() {
    let cluster = Cluster::builder(3).frontends().start();
    let [mut one, mut other] = [0, 1].map(|at| cluster.redis(at));
    for (before, change, expected) in [
        ("SET k 1", "GET k", "OK"),
        ("SET k 1", "SET k 1", ""),
        ("SET k 1", "DEL k", ""),
        ("SET k 1", "EXPIRE k 1000", ""),
        ("DEL k", "RPUSH k a", ""),
        ("RPUSH k b", "LSET k 0 z", ""),
        ("DEL k", "EVAL redis.call('SET','k',1);redis.call('DEL','other') 0", ""),
        ("DEL k", "DEL k", "OK"),
    ] {
        one.say(before);
        check(&mut one, &["WATCH k => OK", "MULTI => OK", "SET done 1 => QUEUED"]);
        other.say(change);
        assert_eq!(one.say("EXEC"), expected, "{before}, {change}");
    }
    check(&mut one, &["WATCH k => OK"]);
    check(&mut other, &["SET k 1 => OK", "DEL k => 1"]);
    check(&mut one, &["MULTI => OK", "SET done 2 => QUEUED", "EXEC =>", "GET done => 1"]);
}

#[test]
fn databases_are_keyspaces_and_the_harness_of_redis_finds_its_commands() {
    let cluster = Cluster::builder(3).frontends().start();
    let [mut one, mut other] = [0, 2].map(|at| cluster.redis(at));
    check(
        &mut one,
        &[
            "SET k zero => OK",
            "SELECT 9 => OK",
            "GET k => nil",
            "SET k nine => OK",
            "SELECT 16 => ERR",
        ],
    );
    check(
        &mut other,
        &[
            "MOVE k 9 => 0",
            "COPY k c DB 9 => 1",
            "SELECT 9 => OK",
            "DBSIZE => 2",
            "WAIT 2 5000 => 2",
        ],
    );
    assert_eq!(cluster.kv("--keyspace db9 get k").succeeds().stdout.trim(), "nine");
    cluster.check_values(&[("k", Some("zero"))]);
    check(
        &mut one,
        &[
            "FLUSHDB => OK",
            "DBSIZE => 0",
            "SELECT 0 => OK",
            "DBSIZE => 1",
            "FLUSHALL => OK",
            "DBSIZE => 0",
        ],
    );
    check(
        &mut one,
        &[
            "FUNCTION FLUSH => OK",
            "CONFIG SET list-max-ziplist-size 5 => OK",
            "DEBUG SLEEP 0 => ERR",
        ],
    );
    check(
        &mut one,
        &[
            "CONFIG GET appendfsync => appendfsync always",
            "CONFIG SET appendfsync no => ERR",
            "AUTH x => ERR",
        ],
    );
    check(
        &mut one,
        &[
            "CLIENT SETNAME me => OK",
            "CLIENT GETNAME => me",
            "CONFIG SET slowlog-log-slower-than 0 => OK",
        ],
    );
    assert!(one.say("SLOWLOG GET").contains("slowlog-log-slower-than"));
    assert!(one.say("COMMAND INFO get").starts_with("get 2 readonly"));
    check(
        &mut one,
        &["COMMAND GETKEYS SORT a STORE b ALPHA STORE c => a c", "COMMAND GETKEYS SORT a => a"],
    );
}

#[test]
fn pipelines_of_sets_keep_their_order_while_nodes_compete_for_the_keys() {
    let cluster = patient_cluster();
    let mut clients: Vec<Connection> = (0..24).map(|at| cluster.redis(at % 3)).collect();
    for round in 0..4 {
        for (at, client) in clients.iter_mut().enumerate() {
            let set = |number: usize| {
                let key = if number.is_multiple_of(2) {
                    format!("own{at}")
                } else {
                    format!("shared{number}")
                };
                ["SET".to_owned(), key, format!("{round}.{number}")]
            };
            client.send(&(0..19).map(set).collect::<Vec<[String; 3]>>());
        }
        for (at, client) in clients.iter_mut().enumerate() {
            (0..19).for_each(|_| assert_eq!(words(&client.next_reply().unwrap()), ["OK"]));
            check(client, &[&format!("MGET own{at} shared17 => {round}.18 {round}.17")]);
        }
    }
}

#[test]
fn scans_return_what_stays_while_the_rest_changes() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client = cluster.redis(0);
    for (scan, add, remove) in [
        ("SCAN", "SET {} v", "DEL"),
        ("SSCAN s", "SADD s {}", "SREM s"),
        ("HSCAN h", "HSET h {} v", "HDEL h"),
    ] {
        let lines = Vec::from_iter((0..900).map(|at| add.replace("{}", &format!("m{at}"))));
        client.send(&Vec::from_iter(lines.iter().map(|line| Vec::from_iter(line.split(' ')))));
        lines.iter().for_each(|_| drop(client.next_reply().unwrap()));
        let (mut cursor, mut seen, mut page_count) = ("0".to_owned(), BTreeSet::new(), 0);
        while page_count == 0 || cursor != "0" {
            let mut page = cluster
                .redis(0)
                .say(&format!("{scan} {cursor} MATCH m* COUNT 70"))
                .split(' ')
                .map(str::to_owned)
                .collect::<Vec<_>>();
            cursor = page.remove(0);
            seen.extend(page);
            client.say(&format!("{remove} m{}", page_count * 2 + 1));
            page_count += 1;
        }
        assert!(
            page_count > 5 && (0..900).step_by(2).all(|at| seen.contains(&format!("m{at}"))),
            "{scan}: {seen:?}"
        );
    }
}

#[test]
fn publications_reach_subscribers_at_other_nodes_in_order() {
    let cluster = Cluster::builder(3).frontends().start();
    let [mut publisher, mut named, mut patterned] = [0, 1, 2].map(|at| cluster.redis(at));
    check(&mut named, &["SUBSCRIBE news => subscribe news 1", "GET k => ERR"]);
    patterned.say("HELLO 3");
    check(&mut patterned, &["PSUBSCRIBE n* => psubscribe n* 1", "GET k => nil"]);
    patterned.send(&[["CLIENT", "REPLY", "OFF"]]);
    check(&mut patterned, &["SUBSCRIBE quiet => subscribe quiet 2"]);
    check(&mut publisher, &["PUBSUB NUMSUB news => news 1", "PUBLISH other x => 0"]);
    for number in 0..50 {
        assert_eq!(publisher.say(&format!("PUBLISH news {number}")), "2");
    }
    for number in 0..50 {
        assert_eq!(words(&named.next_reply().unwrap()).join(" "), format!("message news {number}"));
        let push = patterned.next_reply().unwrap();
        assert!(
            matches!(push, Reply::Push(_))
                && words(&push).join(" ") == format!("pmessage n* news {number}")
        );
    }
}

#[test]
fn scripts_and_functions_are_known_at_every_node() {
    let cluster = Cluster::builder(3).frontends().start();
    let [mut one, mut other] = [0, 1].map(|at| cluster.redis(at));
    check(&mut other, &[&format!("EVALSHA {} 0 => NOSCRIPT", "0".repeat(40))]);
    let digest =
        one.ask(&["SCRIPT", "LOAD", "return redis.call('INCRBY', KEYS[1], ARGV[1])"]).concat();
    check(
        &mut other,
        &[&format!("EVALSHA {digest} 1 n 5 => 5"), &format!("EVALSHA_RO {digest} 1 n 5 => ERR")],
    );
    let library = "#!lua name=sums\n\
        redis.register_function('add', function(k, a) return redis.call('INCRBY', k[1], a[1]) end)";
    assert_eq!(one.ask(&["FUNCTION", "LOAD", library]), ["sums"]);
    check(&mut other, &["FCALL add 1 n 2 => 7", "FUNCTION DELETE sums => OK"]);
    check(&mut one, &["FCALL add 1 n 2 => ERR"]);
}

#[test]
fn stream_with_its_groups_survives_export_and_import() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client = cluster.redis(0);
    check(
        &mut client,
        &[
            "XADD s 1-1 a b => 1-1",
            "XADD s 2-1 c d => 2-1",
            "XADD s 3-1 e f => 3-1",
            "XDEL s 3-1 => 1",
        ],
    );
    check(
        &mut client,
        &["XGROUP CREATE s g 0 => OK", "XREADGROUP GROUP g ann COUNT 1 STREAMS s > => s 1-1 a b"],
    );
    cluster.kv("export all.jsonl").succeeds();
    check(&mut client, &["FLUSHALL => OK"]);
    cluster.kv("import all.jsonl").succeeds();
    check(
        &mut client,
        &["XLEN s => 2", "XPENDING s g => 1 1-1 1-1 ann 1", "XADD s 3-1 g h => ERR"],
    );
    check(&mut client, &["XREADGROUP GROUP g bob STREAMS s > => s 2-1 c d"]);
}

#[test]
fn guide_has_the_table_of_the_code() {
    const MARK: &str =
        "<!-- Generated: KV_UPDATE_DOCS=1 cargo test -p kv-tests guide_has_the_table -->\n";
    let path = workspace_root().join("docs/reference/redis.md");
    let guide = fs::read_to_string(&path).unwrap();
    let expected = format!("{}{MARK}\n{}", guide.split_once(MARK).unwrap().0, kv_gate::manual());
    if std::env::var_os("KV_UPDATE_DOCS").is_some() {
        return fs::write(path, expected).unwrap();
    }
    assert!(guide == expected, "the table is out of date: {MARK}");
}

#[test]
fn a_misspelled_first_line_of_a_script_is_refused() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client: Connection = cluster.redis(0);
    for (line, expected) in [
        ("flags=no-writes,allow-oom", "1"),
        ("flags=", "1"),
        ("flags=no-write", "ERR"),
        ("flag=a", "ERR"),
    ] {
        assert_eq!(
            client.ask(&["EVAL", &format!("#!lua {line}\nreturn 1"), "0"]),
            [expected],
            "{line}"
        );
    }
}
