//! Requests that are wrong or too large, and clients that are too many, silent or deaf.

use std::io::Write as _;

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::Connection;
use kv_tests::{scaled, wait};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[test]
fn broken_frames_get_an_error_and_harm_nobody() {
    let mut cluster = Cluster::builder(1).frontends().start();
    let (mut other, before) = (cluster.redis(0), cluster.node(0).memory_kib("RssAnon"));
    let cases: [(Vec<u8>, &str); 8] = [
        (b"*x\r\n".to_vec(), "multibulk length"),
        (b"*2147483647\r\n".to_vec(), "multibulk length"),
        (b"*1\r\n$99999999999\r\n".to_vec(), "bulk length"),
        (b"*1\r\n$-5\r\n".to_vec(), "bulk length"),
        (b"*1\r\n:1\r\n".to_vec(), "expected '$'"),
        (b"*1\r\n".repeat(1_000_000), "expected '$'"),
        (b"SET \"a b\r\n".to_vec(), "unbalanced quotes"),
        (vec![b'a'; 1 << 20], "too big"),
    ];
    for (bytes, part) in cases {
        let mut client = cluster.redis(0);
        _ = client.stream.write_all(&bytes);
        let reply = client.next_reply();
        assert!(
            matches!(&reply, Some(Reply::Error(it)) if it.starts_with("ERR Protocol") && it.contains(part)),
            "{reply:?}"
        );
        assert_eq!(client.next_reply(), None);
    }
    let announce = |_| {
        let mut client = cluster.redis(0);
        client.stream.write_all(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8000000\r\nhalf").unwrap();
        client
    };
    let _halves: Vec<Connection> = (0..200).map(announce).collect();
    assert_eq!([other.say("SET a 1"), other.say("MGET a k")], ["OK", "1 nil"]);
    assert!(cluster.node(0).memory_kib("RssAnon") < before + 32 * 1_024);
    assert_eq!(other.ask(&["SET", "a", &"x".repeat(9 << 20)]), ["ERR"]);
    assert_eq!(other.ask(&["SET", &"k".repeat(9_000), "2"]), ["ERR"]);
    for line in
        ["SETRANGE a 536870000 x", "SETBIT a 4294967295 1", "SRANDMEMBER s -9223372036854775807"]
    {
        other.say("SADD s a");
        assert_eq!(other.say(line), "ERR", "{line}");
    }
    assert_eq!(other.say("GET a"), "1");
}

#[test]
fn page_in_a_browser_cannot_send_commands() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client = cluster.redis(0);
    client.stream.write_all(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET a 1\r\n").unwrap();
    while client.next_reply().is_some() {}
    assert_eq!(cluster.redis(0).say("GET a"), "nil");
}

#[test]
#[ignore = "slow"]
fn half_a_request_and_silence_end_the_connection_but_silence_alone_does_not() {
    let cluster = Cluster::builder(1).frontends().start();
    let (mut quiet, mut half) = (cluster.redis(0), cluster.redis(0));
    assert_eq!(quiet.say("PING"), "PONG");
    half.stream.write_all(b"*2\r\n$3\r\nGET\r\n$5\r\nab").unwrap();
    assert_eq!(half.next_reply(), None);
    assert_eq!(quiet.say("PING"), "PONG");
}

#[test]
fn client_that_takes_no_replies_holds_little_memory() {
    // A client's share follows `--memory`, whose default depends on the machine.
    let mut cluster = Cluster::builder(1).frontends().options(&["--memory", "1GiB"]).start();
    let (mut deaf, mut other) = (cluster.redis(0), cluster.redis(0));
    assert_eq!(other.ask(&["SET", "large", &"x".repeat(1 << 20)]), ["OK"]);
    let before = cluster.node(0).memory_kib("RssAnon");
    deaf.send(&vec![["GET", "large"]; 2_000]);
    for _ in 0..300 {
        assert_eq!(other.say("SET a 1"), "OK");
    }
    let grown = cluster.node(0).memory_kib("RssAnon").saturating_sub(before);
    assert!(grown < 256 * 1_024, "{grown} KiB");
    assert!(
        (0..100).all(
            |_| matches!(deaf.next_reply(), Some(Reply::Bulk(value)) if value.len() == 1 << 20)
        )
    );
}

#[test]
fn idle_connections_cost_at_most_20_kib_each() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let count: u64 = scaled(2_000, 10_000);
    let mut cluster = Cluster::builder(1).frontends().start();
    assert_eq!(cluster.redis(0).say("SET a 1"), "OK");
    let before = cluster.node(0).memory_kib("RssAnon");
    let mut clients: Vec<Connection> = (0..count).map(|_| cluster.redis(0)).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.say("GET a"), "1"));
    let each = cluster.node(0).memory_kib("RssAnon").saturating_sub(before) as f64 / count as f64;
    println!("{each:.1} KiB for each of {count} connections");
    assert!(each <= 20.0);
    clients.truncate(1);
    wait::until("the others are gone", || {
        clients[0].say("INFO clients").contains("connected_clients:1\r").then_some(())
    });
}

#[test]
fn script_without_an_end_is_stopped_and_changes_nothing() {
    let cluster = Cluster::builder(1).frontends().start();
    let scripts = [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local s = 'x' while true do s = s .. s end",
        "local t = {} t[1] = t return t",
        "local function f() return 1 + f() end return f()",
        "string.find(string.rep('a', 100000), '.-.-.-.-.-.-.-b')",
    ];
    let start = |(at, script): (usize, &str)| {
        let mut client = cluster.redis(0);
        client.send(&[[
            "EVAL",
            &format!("redis.call('SET', KEYS[1], 'x') {script}"),
            "1",
            &format!("k{at}"),
        ]]);
        client
    };
    let clients: Vec<Connection> = scripts.into_iter().enumerate().map(start).collect();
    let mut other = cluster.redis(0);
    assert_eq!(other.say("INCR other"), "1");
    for (at, mut client) in clients.into_iter().enumerate() {
        let reply = client.next_reply();
        assert!(matches!(reply, Some(Reply::Error(_))), "{at}: {reply:?}");
        // A script that fails by itself keeps its writes, as in Redis.
        assert!(at == 4 || other.say(&format!("GET k{at}")) == "nil", "{at}: {reply:?}");
    }
    for script in [
        "return os.time()",
        "return io.open('x')",
        "return loadfile('x')",
        "x = 1",
        "return ('a'):rep(1e6):find(('a?'):rep(1e6))",
        "return require('os')",
    ] {
        assert_eq!(other.ask(&["EVAL", script, "0"]), ["ERR"], "{script}");
    }
}
