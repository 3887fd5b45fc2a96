//! Keyspace notifications beside those of `redis-server`, and the caches of clients.

use std::collections::BTreeMap;

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, Redis, words};
use kv_tests::{scaled, wait};

use crate::redis::grammar::Grammar;

/// The events of each key.
type Events = BTreeMap<String, Vec<String>>;

/// A server with a client that hears all its events.
struct Side {
    writer: Connection,
    listener: Connection,
}

impl Side {
    fn new(mut writer: Connection, mut listener: Connection) -> Self {
        assert_eq!(writer.say("CONFIG SET notify-keyspace-events KA"), "OK");
        assert_eq!(listener.say("CONFIG GET notify-keyspace-events"), "notify-keyspace-events AK");
        listener.say("PSUBSCRIBE __keyspace@0__:*");
        Self { writer, listener }
    }

    /// The events of a command, which are all that come before those of a further one.
    fn run(&mut self, command: &[String]) -> (Reply, Events) {
        let (reply, mut events) = (self.writer.call(command), Events::new());
        self.writer.say("SET end 1");
        loop {
            let message: Vec<String> = words(&self.listener.next_reply().unwrap());
            match message[2].split_once(':').unwrap().1 {
                "end" => return (reply, events),
                // The two find an expired key at different times.
                _ if message[3] == "expired" => {}
                key => events.entry(key.to_owned()).or_default().push(message[3].clone()),
            }
        }
    }
}

/// Returns whether a difference is one of the guide's list. `is_same` says that the first key has kept its content.
fn is_listed(command: &[String], is_same: bool, mut theirs: Events, ours: &Events) -> bool {
    let name: &str = &command[0];
    let is_whole: bool =
        ["RENAME", "RENAMENX", "COPY", "MOVE", "SORT", "BITFIELD", "PFADD", "PFMERGE"]
            .contains(&name);
    if (is_whole || name.ends_with("STORE")) && theirs.keys().eq(ours.keys()) {
        return true;
    }
    let is_past: bool =
        command.windows(2).any(|pair| pair[0].ends_with("XAT") && pair[1].len() < 5);
    for events in theirs.values_mut() {
        events.retain(|it| {
            !it.starts_with("xgroup-") && it != "xsetid" && (name, &**it) != ("XADD", "xtrim")
        });
        events.iter_mut().filter(|it| is_past && *it == "expire").for_each(|it| *it = "del".into());
        events.dedup_by(|one, other| name.starts_with("MSET") && one == other);
    }
    theirs.retain(|_, events| !events.is_empty());
    theirs == *ours || (is_same && theirs.keys().chain(ours.keys()).eq(command.get(1)))
}

#[test]
#[ignore = "needs redis-server"]
fn notifications_equal_those_of_redis_but_for_the_listed_differences() {
    let cluster = Cluster::builder(3).frontends().start();
    let redis = Redis::start(&cluster.path("redis.log"));
    let mut sides = [
        Side::new(redis.connect(), redis.connect()),
        Side::new(cluster.redis(0), cluster.redis(1)),
    ];
    let (mut differences, mut equal_count): (BTreeMap<String, String>, usize) = Default::default();
    for seed in 0..scaled(4, 50) {
        let mut grammar = Grammar::new(seed);
        for _ in 0..200 {
            let command: Vec<String> = grammar.command();
            let key: &str = command.get(1).map_or("", String::as_str);
            let content = |side: &mut Side| {
                ["DUMP", "PEXPIRETIME"].map(|name| side.writer.call(&[name, key]))
            };
            let before: [Reply; 2] = content(&mut sides[0]);
            let [(their_reply, mut theirs), (our_reply, ours)] =
                sides.each_mut().map(|side| side.run(&command));
            if command[0] == "INCRBYFLOAT" && their_reply != our_reply {
                // Redis calculates with more digits, and later commands must start from the same value.
                for side in &mut sides {
                    side.run(&["SET", key, "1"].map(String::from));
                }
            }
            theirs.retain(|key, events| {
                let is_copy: bool = events[0].ends_with("_to") && !ours.contains_key(key);
                !is_copy || sides[0].writer.call(&["XLEN", key]) != Reply::Int(0)
            });
            if theirs == ours {
                equal_count += usize::from(!ours.is_empty());
            } else if !is_listed(&command, content(&mut sides[0]) == before, theirs.clone(), &ours)
            {
                let kinds = |events: &Events| format!("{:?}", Vec::from_iter(events.values()));
                let example: String = format!("{command:?} {their_reply:?} {our_reply:?}");
                differences
                    .insert(format!("{} {} {}", command[0], kinds(&theirs), kinds(&ours)), example);
            }
        }
    }
    assert!(
        differences.is_empty() && equal_count > 150,
        "{equal_count} are equal; {differences:#?}"
    );
    println!("{equal_count} commands have equal events");
}

#[test]
fn expiry_and_writes_of_the_library_are_told_in_each_database() {
    let cluster = Cluster::builder(1).frontends().start();
    let (mut writer, mut listener) = (cluster.redis(0), cluster.redis(0));
    assert_eq!(writer.say("SELECT 1"), "OK");
    assert!(writer.say("CONFIG SET notify-keyspace-events Q").starts_with("ERR"));
    assert_eq!(writer.say("CONFIG SET notify-keyspace-events Exn"), "OK");
    listener.say("PSUBSCRIBE __key*");
    cluster.client().put("a", "1").unwrap();
    let mut next = || words(&listener.next_reply().unwrap())[2..].join(" ");
    assert_eq!(next(), "__keyevent@0__:new a");
    writer.say("SET b 1 PX 50");
    assert_eq!([next(), next()], ["__keyevent@1__:new b", "__keyevent@1__:expired b"]);
}

#[test]
fn caches_hear_of_own_writes_at_once_and_of_all_others_later() {
    let cluster = Cluster::builder(1).frontends().start();
    let (client, [mut cache, mut other, mut listener]) =
        (cluster.client(), [0; 3].map(|at| cluster.redis(at)));
    cache.say("HELLO 3");
    assert!(
        format!("{:?}", cache.call(&["CLIENT", "TRACKING", "ON", "BCAST"]))
            .contains("'kv feed on'")
    );
    cluster.kv("feed on --keys-only").succeeds();
    assert_eq!(cache.say("CLIENT TRACKING ON OPTIN"), "OK");
    for line in ["GET unnoted", "CLIENT CACHING YES", "GET a", "CLIENT CACHING YES", "MGET b c"] {
        cache.say(line);
    }
    let pushed = |connection: &mut Connection| words(&connection.next_reply().unwrap()).join(" ");
    assert_eq!([cache.say("SET b 1"), pushed(&mut cache)], ["invalidate b", "OK"]);
    ["unnoted", "a"].into_iter().for_each(|key| _ = client.put(key, "1").unwrap());
    assert_eq!(pushed(&mut cache), "invalidate a");

    let id: String = listener.say("CLIENT ID");
    listener.say("SUBSCRIBE __redis__:invalidate");
    assert_eq!(other.say(&format!("CLIENT TRACKING ON BCAST PREFIX p/ REDIRECT {id}")), "OK");
    assert_eq!(other.say("CLIENT GETREDIR"), id);
    ["q/1", "p/1"].into_iter().for_each(|key| _ = client.put(key, "1").unwrap());
    assert_eq!(pushed(&mut listener), "message __redis__:invalidate p/1");

    // A gate that has lost its place empties all caches.
    cluster.kv("feed off").succeeds();
    let all = Reply::Push(vec!["invalidate".into(), Reply::Null]);
    wait::until("all is invalidated", || cache.next_reply().filter(|push| *push == all));
}
