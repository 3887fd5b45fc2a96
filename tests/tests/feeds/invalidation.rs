//! No invalidation of a client's cache is lost. Where Redis has the same case, the test runs on it first.

use std::time::Duration;

use kv_tests::doors::{Connection, Doors, Redis, words};

use super::kv;

fn next(connection: &mut Connection) -> String {
    words(&connection.next_reply().unwrap()).join(" ")
}

/// Reads until a message comes. The read times out if it never does.
fn receive(connection: &mut Connection, message: &str) {
    while next(connection) != message {}
}

fn tracking(port: u16, options: &str) -> Connection {
    let mut cache = Connection::to(port);
    cache.stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    cache.say("HELLO 3");
    assert_eq!(cache.say(format!("CLIENT TRACKING ON {options}").trim_end()), "OK");
    cache
}

/// Runs a test with a tracking client and a writer.
fn on_both(options: &str, test: impl Fn(&mut Connection, &mut Connection)) {
    let doors = Doors::start(1);
    kv(&doors.cluster, "feed on --keys-only", "", 0);
    let redis: Option<Redis> = Redis::start(&doors.cluster.path("redis.log"));
    for port in redis.iter().map(|redis| redis.port).chain([doors.redis[0]]) {
        test(&mut tracking(port, options), &mut Connection::to(port));
    }
}

#[test]
fn caching_no_covers_one_command_of_a_pipeline() {
    on_both("OPTOUT", |cache, writer| {
        cache.send(&[&["CLIENT", "CACHING", "NO"][..], &["GET", "a"], &["GET", "b"]]);
        assert_eq!([next(cache), next(cache), next(cache)], ["OK", "nil", "nil"]);
        writer.say("MSET a 1 b 1");
        assert_eq!(next(cache), "invalidate b");
    });
}

#[test]
fn a_blocked_client_gets_invalidations() {
    on_both("", |cache, writer| {
        cache.say("GET a");
        cache.send(&[["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]]);
        kv_tests::wait::until("it blocks", || {
            writer.say("INFO clients").contains("blocked_clients:1").then_some(())
        });
        writer.say("SET a 1");
        assert_eq!(next(cache), "invalidate a");
    });
}

#[test]
fn a_broadcast_client_hears_of_its_own_write_before_its_next_reply() {
    on_both("BCAST", |cache, _| {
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
    });
}

#[test]
fn a_broadcast_client_hears_of_other_databases() {
    on_both("BCAST", |cache, writer| {
        assert_eq!([writer.say("SELECT 3"), writer.say("SET a 1")], ["OK"; 2]);
        receive(cache, "invalidate a");
    });
}

#[test]
fn an_expired_key_is_invalidated_without_waiting_for_its_removal() {
    let doors = Doors::start(1);
    let mut writer: Connection = doors.connect(0);
    writer.say("CONFIG SET notify-keyspace-events Ex");
    writer.say("SET a 1 PX 3000");
    // A broadcast client sees both sources: first the node's timer, then the feed with its notification.
    let mut cache: Connection = tracking(doors.redis[0], "BCAST");
    cache.say("SUBSCRIBE __keyevent@0__:expired");
    assert_eq!(cache.say("GET a"), "1");
    assert_eq!([next(&mut cache), next(&mut cache)], ["invalidate a"; 2]);
}

#[test]
fn a_database_without_a_feed_is_not_cached_and_disturbs_no_other_cache() {
    let doors = Doors::start(1);
    doors.connect(0).say("SELECT 3");
    kv(&doors.cluster, "feed on --keys-only", "", 0);
    let [mut bystander, mut visitor] = [(); 2].map(|()| tracking(doors.redis[0], ""));
    bystander.say("GET a");
    visitor.say("SELECT 3");
    assert_eq!(visitor.say("CLIENT TRACKING ON"), "OK");
    assert_eq!([visitor.say("GET b"), next(&mut visitor)], ["nil", "invalidate b"]);
    // The blocking command lets the node poll its feeds.
    assert_eq!([bystander.say("BLPOP none 1.5"), bystander.say("PING")], ["nil", "PONG"]);
}

#[test]
fn other_nodes_notify_the_first_write_after_enabling_and_in_a_new_database() {
    let doors = Doors::start(3);
    let (mut writer, mut listener) = (doors.connect(0), doors.connect(1));
    listener.stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    listener.say("PSUBSCRIBE __keyevent*");
    for (first, number) in [("CONFIG SET notify-keyspace-events EA", 0), ("SELECT 5", 5)] {
        assert_eq!([writer.say(first), writer.say("SET a 1")], ["OK"; 2]);
        assert_eq!(
            next(&mut listener),
            format!("pmessage __keyevent* __keyevent@{number}__:set a")
        );
    }
}
