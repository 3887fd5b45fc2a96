//! No invalidation of a client's cache is lost. Where Redis has the same case, it must behave alike.

use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, Redis, words};

fn next(connection: &mut Connection) -> String {
    words(&connection.next_reply().unwrap()).join(" ")
}

/// Reads until a message comes. The read times out if it never does.
fn receive(connection: &mut Connection, message: &str) {
    while next(connection) != message {}
}

fn tracking(port: u16, options: &str) -> Connection {
    let mut cache = Connection::to(port);
    cache.say("HELLO 3");
    assert_eq!(cache.say(format!("CLIENT TRACKING ON {options}").trim_end()), "OK");
    cache
}

/// A test with a tracking client and a writer.
type Case = fn(&mut Connection, &mut Connection);

/// The cases that Redis has too, each with its options of `CLIENT TRACKING`.
const SHARED_CASES: [(&str, Case); 4] = [
    ("OPTOUT", caching_no_covers_one_command_of_a_pipeline),
    ("", a_blocked_client_gets_invalidations),
    ("BCAST", a_broadcast_client_hears_of_its_own_write_before_its_next_reply),
    ("BCAST", a_broadcast_client_hears_of_other_databases),
];

#[test]
fn a_node_passes_the_shared_cases() {
    for (options, case) in SHARED_CASES {
        let cluster = Cluster::builder(1).frontends().start();
        cluster.kv("feed on --keys-only").succeeds();
        case(&mut tracking(cluster.ports(0).redis, options), &mut cluster.redis(0));
    }
}

#[test]
#[ignore = "needs redis-server"]
fn redis_passes_the_shared_cases() {
    let directory = tempfile::tempdir().unwrap();
    for (options, case) in SHARED_CASES {
        let redis = Redis::start(&directory.path().join("redis.log"));
        case(&mut tracking(redis.port, options), &mut redis.connect());
    }
}

fn caching_no_covers_one_command_of_a_pipeline(cache: &mut Connection, writer: &mut Connection) {
    cache.send(&[&["CLIENT", "CACHING", "NO"][..], &["GET", "a"], &["GET", "b"]]);
    assert_eq!([next(cache), next(cache), next(cache)], ["OK", "nil", "nil"]);
    writer.say("MSET a 1 b 1");
    assert_eq!(next(cache), "invalidate b");
}

fn a_blocked_client_gets_invalidations(cache: &mut Connection, writer: &mut Connection) {
    cache.say("GET a");
    cache.send(&[["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]]);
    kv_tests::wait::until("it blocks", || {
        writer.say("INFO clients").contains("blocked_clients:1").then_some(())
    });
    writer.say("SET a 1");
    assert_eq!(next(cache), "invalidate a");
}

fn a_broadcast_client_hears_of_its_own_write_before_its_next_reply(
    cache: &mut Connection,
    _: &mut Connection,
) {
    for key in (0..20).map(|number| number.to_string()) {
        let mut all: Vec<String> = Vec::new();
        for (command, reply) in [(&["SET", &key, "1"][..], "OK"), (&["PING"], "PONG")] {
            cache.send(&[command]);
            all.extend(
                std::iter::repeat_with(|| next(cache)).take_while(|message| message != reply),
            );
        }
        assert!(all.contains(&format!("invalidate {key}")), "{key}: {all:?}");
    }
}

fn a_broadcast_client_hears_of_other_databases(cache: &mut Connection, writer: &mut Connection) {
    assert_eq!([writer.say("SELECT 3"), writer.say("SET a 1")], ["OK"; 2]);
    receive(cache, "invalidate a");
}

#[test]
fn an_expired_key_is_invalidated_without_waiting_for_its_removal() {
    // A stalled machine may miss the short life of the key.
    let (_cluster, mut cache) = kv_tests::wait::until("the key is cached", || {
        let cluster = Cluster::builder(1).frontends().start();
        let mut writer: Connection = cluster.redis(0);
        writer.say("CONFIG SET notify-keyspace-events Ex");
        writer.say("SET a 1 PX 3000");
        let mut cache: Connection = tracking(cluster.ports(0).redis, "BCAST");
        cache.say("SUBSCRIBE __keyevent@0__:expired");
        (cache.say("GET a") == "1").then_some((cluster, cache))
    });
    // A broadcast client sees both sources: first the node's timer, then the feed with its notification.
    assert_eq!([next(&mut cache), next(&mut cache)], ["invalidate a"; 2]);
}

#[test]
fn a_database_without_a_feed_is_not_cached_and_disturbs_no_other_cache() {
    let cluster = Cluster::builder(1).frontends().start();
    cluster.redis(0).say("SELECT 3");
    cluster.kv("feed on --keys-only").succeeds();
    let [mut bystander, mut visitor] = [(); 2].map(|()| tracking(cluster.ports(0).redis, ""));
    bystander.say("GET a");
    visitor.say("SELECT 3");
    assert_eq!(visitor.say("CLIENT TRACKING ON"), "OK");
    assert_eq!([visitor.say("GET b"), next(&mut visitor)], ["nil", "invalidate b"]);
    // The blocking command lets the node poll its feeds.
    assert_eq!([bystander.say("BLPOP none 1.5"), bystander.say("PING")], ["nil", "PONG"]);
}

#[test]
fn other_nodes_notify_the_first_write_after_enabling_and_in_a_new_database() {
    let cluster = Cluster::builder(3).frontends().start();
    let (mut writer, mut listener) = (cluster.redis(0), cluster.redis(1));
    listener.say("PSUBSCRIBE __keyevent*");
    for (first, number) in [("CONFIG SET notify-keyspace-events EA", 0), ("SELECT 5", 5)] {
        assert_eq!([writer.say(first), writer.say("SET a 1")], ["OK"; 2]);
        assert_eq!(
            next(&mut listener),
            format!("pmessage __keyevent* __keyevent@{number}__:set a")
        );
    }
}
