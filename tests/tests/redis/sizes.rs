//! Commands and values as large as programs make them, and the figures that monitors read.

use std::assert_matches;

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, words};
use kv_tests::{scaled, wait};

use super::patient_cluster;

/// A command with some words for each number of a range.
fn spread(start: &str, numbers: std::ops::Range<usize>, each: usize) -> Vec<String> {
    let rest = numbers.flat_map(|number| vec![number.to_string(); each]);
    start.split(' ').map(String::from).chain(rest).collect()
}

#[test]
fn a_transaction_takes_up_to_100_000_operations() {
    write_sum_and_delete(
        "local sum = 0 for first = 1, #KEYS, 1000 do \
         for _, value in ipairs(redis.call('MGET', unpack(KEYS, first, first + 999))) do sum = sum + value end \
         end return sum",
    );
}

/// On an overloaded machine, so many calls can exceed the time limit of a script.
#[test]
#[ignore = "slow"]
fn a_script_makes_a_call_for_each_of_as_many_keys() {
    write_sum_and_delete(
        "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('GET', key) end return sum",
    );
}

fn write_sum_and_delete(script: &str) {
    let count: usize = scaled(11_000, 100_000);
    let cluster = patient_cluster();
    let mut client: Connection = cluster.redis(0);
    assert_eq!(words(&client.call(&spread("MSET", 0..count, 2))), ["OK"]);
    assert_eq!(words(&client.call(&spread("DEL", 0..100_001, 1))), ["ERR"]);
    let reading =
        [vec!["EVAL".into(), script.into()], spread(&count.to_string(), 0..count, 1)].concat();
    assert_eq!(client.call(&reading), Reply::from(count * (count - 1) / 2));
    assert_eq!(client.call(&spread("DEL", 0..count, 1)), Reply::from(count));
}

#[test]
#[ignore = "slow"]
fn whole_collections_are_read_renamed_and_removed() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client: Connection = cluster.redis(0);
    let count: usize = scaled(120_000, 1_000_000);
    for (fill, each, read, per_element) in [
        ("RPUSH l", 1, "LRANGE l 0 -1", 1),
        ("SADD s", 1, "SMEMBERS s", 1),
        ("HSET h", 2, "HGETALL h", 2),
        ("ZADD z", 2, "ZRANGE z 0 -1", 1),
    ] {
        for first in (0..count).step_by(20_000) {
            assert_matches!(client.call(&spread(fill, first..first + 20_000, each)), Reply::Int(_));
        }
        let mut numbers: Vec<usize> =
            client.say(read).split(' ').map(|it| it.parse().unwrap()).collect();
        if fill.starts_with(['S', 'H']) {
            numbers.sort_unstable();
        }
        assert!(
            numbers.into_iter().eq((0..count * per_element).map(|at| at / per_element)),
            "{read}"
        );
    }
    assert!(client.say("HRANDFIELD h").parse::<usize>().unwrap() < count);
    assert_eq!(
        [client.say("ZREMRANGEBYSCORE z 0 110000"), client.say("ZRANGE z 0 0")],
        ["110001"; 2]
    );
    assert_eq!([client.say("LTRIM l 0 119999"), client.say("RENAME l m")], ["OK"; 2]);
    assert_eq!([client.say("LINDEX m -1"), client.say("DEL l m s h z")], ["119999", "4"]);
}

#[test]
fn monitors_see_true_figures() {
    let cluster = Cluster::builder(3).frontends().start();
    let [mut client, mut monitor] = [0; 2].map(|at| cluster.redis(at));
    assert_eq!(monitor.say("MONITOR"), "OK");
    for line in ["SET a 1", "SET b 2 EX 1000", "SET c 3 PX 1", "GET a", "GET b", "GET none"] {
        client.say(line);
    }
    assert!(words(&monitor.next_reply().unwrap())[0].ends_with(r#"] "SET" "a" "1""#));
    let info: String = wait::until("a key has expired", || {
        Some(client.say("INFO")).filter(|it| it.contains("db0:keys=2,expires=1,"))
    });
    let figure = |name: &str| -> u64 {
        info.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim().parse().unwrap()
    };
    assert_eq!(
        [figure("keyspace_hits:"), figure("keyspace_misses:"), figure("connected_clients:")],
        [2, 1, 2]
    );
    assert!((5 << 20..figure("total_system_memory:")).contains(&figure("used_memory:")));
    assert_eq!(
        client.say("CONFIG GET maxclients"),
        format!("maxclients {}", figure("maxclients:"))
    );
}

#[test]
fn shard_channels_are_apart_from_the_others() {
    let cluster = Cluster::builder(3).frontends().start();
    let [mut listener, mut speaker] = [0, 1].map(|at| cluster.redis(at));
    assert_eq!(listener.say("SSUBSCRIBE news"), "ssubscribe news 1");
    assert_eq!([speaker.say("PUBLISH news a"), speaker.say("SPUBLISH news b")], ["0", "1"]);
    assert_eq!(words(&listener.next_reply().unwrap()), ["smessage", "news", "b"]);
    assert_eq!(speaker.say("PUBSUB SHARDNUMSUB news"), "news 1");
}
