//! Commands newer than Redis 7.0, introspection, and unusual commands in `MULTI`, compared with current servers.

use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, Redis, words};
use kv_tests::wait;

use super::blocking::until_blocked;
use super::grammar::Grammar;

/// Splits a command at spaces. `~` stands for a space within an argument.
fn split(command: &str) -> Vec<String> {
    command.trim().split(' ').map(|word| word.replace('~', " ")).collect()
}

/// Sends commands, separated by semicolons, and returns their replies.
fn run(client: &mut Connection, commands: &str) -> Vec<Reply> {
    commands.split(';').map(|command| client.call(&split(command))).collect()
}

fn next_words(client: &mut Connection) -> String {
    words(&client.next_reply().unwrap()).join(" ")
}

/// Expects the same replies from both servers, on a new connection for each conversation.
fn compare(server: &str, conversations: &[&str]) {
    let cluster = Cluster::builder(1).frontends().start();
    let redis = Redis::start_current(server, &cluster.path("redis.log"));
    for commands in conversations {
        assert_eq!(
            run(&mut cluster.redis(0), commands),
            run(&mut redis.connect(), commands),
            "{commands}"
        );
    }
}

#[test]
#[ignore = "needs .ci/servers"]
fn conditional_writes_match_valkey() {
    compare(
        "valkey-server",
        &[
            "SET k a IFEQ a; DELIFEQ k a; SET k a; SET k b IFEQ x GET; SET k b IFEQ a; DELIFEQ k a; DELIFEQ k b; GET k",
            "HSET h a 1; DELIFEQ h a; SET h a IFEQ a; SET k a NX IFEQ a; SET k a IFEQ; HLEN h",
        ],
    );
}

#[test]
#[ignore = "needs .ci/servers"]
fn field_expiry_times_are_exact_and_survive_a_rename() {
    compare(
        "redis-server",
        &[
            "HSETEX h PXAT 4000000000123 FIELDS 2 a 1 b 2; HPEXPIRETIME h FIELDS 1 a; HEXPIRETIME h FIELDS 1 a",
            "HSETEX h KEEPTTL FIELDS 2 a 3 c 4; RENAME h g; COPY g f; HPEXPIRETIME f FIELDS 4 a b c d",
            "MULTI; HEXPIRE f 1000 LT FIELDS 1 a; HEXPIRE f 500 GT FIELDS 2 a c; HTTL f FIELDS 1 a; EXEC",
        ],
    );
}

#[test]
fn fields_expire_and_a_failed_write_changes_none() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client: Connection = cluster.redis(0);
    let too_long: String = "x".repeat(70_000);
    let replies = run(
        &mut client,
        &format!("MULTI; HSET h a 1; HSETEX h PX 1 FIELDS 2 a 2 {too_long} 2; EXEC"),
    );
    assert_eq!(words(&replies[3]), ["1", "ERR"]);
    assert_eq!(client.say("HSETEX h PX 50 FIELDS 1 b 2"), "1");
    wait::until("the field expires", || (client.say("HGETALL h") == "a 1").then_some(()));
    assert_eq!(client.say("HGETEX h PX 50 FIELDS 1 a"), "1");
    wait::until("the hash expires", || (client.say("EXISTS h") == "0").then_some(()));
}

#[test]
#[ignore = "needs .ci/servers"]
fn notifications_match_redis() {
    let cluster = Cluster::builder(1).frontends().start();
    let redis = Redis::start_current("redis-server", &cluster.path("redis.log"));
    let [ours, theirs] = [cluster.ports(0).redis, redis.port].map(|port| {
        let [mut writer, mut listener] = [port; 2].map(Connection::to);
        writer.say("CONFIG SET notify-keyspace-events KA");
        listener.say("SUBSCRIBE __keyspace@0__:k");
        run(&mut writer,
            "HSETEX k EX 900 FIELDS 4 a 1 b 2 c 3 d 4; HPERSIST k FIELDS 2 a b; HEXPIRE k 900 FIELDS 2 a b;
             HEXPIRE k 900 NX FIELDS 1 a; HGETEX k PERSIST FIELDS 1 a; HGETEX k PERSIST FIELDS 1 a;
             HGETEX k EX 900 FIELDS 2 a b; HSETEX k FNX FIELDS 1 a 1; HEXPIRE k 0 FIELDS 1 a;
             HGETEX k PXAT 1 FIELDS 1 b; HGETDEL k FIELDS 1 x; HGETDEL k FIELDS 2 c d;
             SET k a; SET k b IFEQ x; SET k b IFEQ a EX 900; DELEX k IFEQ a; DELEX k IFEQ b; SADD k end");
        let events = std::iter::repeat_with(|| words(&listener.next_reply().unwrap()).remove(2));
        events.take_while(|event| event != "sadd").collect::<Vec<String>>()
    });
    assert_eq!(ours, theirs);
}

#[test]
#[ignore = "needs .ci/servers"]
fn multi_runs_script_function_and_subscription_commands() {
    let digest = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let library = |name: &str, function: &str| {
        format!(
            "#!lua~name={name}\nredis.register_function('{function}',function()~return~'{name}'~end)"
        )
    };
    let [one, two, clash] = [library("one", "f"), library("two", "g"), library("two", "f")];
    compare(
        "redis-server",
        &[
            &format!(
                "MULTI; SET k 1; SCRIPT EXISTS {digest}; SCRIPT LOAD return~1; EVALSHA {digest} 0; EXEC"
            ),
            &format!(
                "MULTI; SCRIPT FLUSH; SCRIPT EXISTS {digest}; SCRIPT LOAD return~1; EXEC; EVALSHA {digest} 0"
            ),
            &format!(
                "MULTI; FUNCTION LIST; FUNCTION LOAD {one}; FCALL f 0; FUNCTION LIST; FUNCTION LOAD {two}; EXEC"
            ),
            &format!(
                "MULTI; FUNCTION LOAD {one}; FUNCTION LOAD REPLACE {clash}; INCR k; EXEC; FCALL f 0; FCALL g 0"
            ),
            "MULTI; FUNCTION DELETE one; FCALL f 0; FUNCTION STATS; FUNCTION FLUSH; EXEC; FCALL g 0",
            "MULTI; INCR k; UNSUBSCRIBE; PUNSUBSCRIBE a; SUNSUBSCRIBE; MONITOR; HELLO 4; EXEC; GET k",
            "MULTI; INCR k; SUBSCRIBE a; PSUBSCRIBE b; EXEC; PING",
            "WATCH k; INCR k; MULTI; SUBSCRIBE a; EXEC; PING",
        ],
    );
}

#[test]
fn a_subscription_in_multi_takes_effect_only_if_exec_succeeds() {
    let cluster = Cluster::builder(1).frontends().start();
    let mut client: Connection = cluster.redis(0);
    let replies = run(&mut client, "MULTI; HELLO 3; SUBSCRIBE a; PUBLISH a first; EXEC");
    assert!(words(&replies[4]).join(" ").ends_with("subscribe a 1 1"), "{replies:?}");
    assert_eq!(next_words(&mut client), "message a first");
    // A script that runs out of memory rolls back the whole transaction.
    let failing =
        "MULTI; UNSUBSCRIBE a; SUBSCRIBE b; HELLO 2; EVAL return~('x'):rep(1e6):rep(99) 0; EXEC";
    assert_eq!(words(&run(&mut client, failing)[5]), ["ERR"]);
    assert_eq!(client.say("PING"), "PONG");
    wait::until("the subscriptions are restored", || {
        (client.say("PUBSUB NUMSUB a b") == "a 1 b 0").then_some(())
    });
    cluster.redis(0).say("PUBLISH a second");
    assert_eq!(next_words(&mut client), "message a second");
}

#[test]
#[ignore = "needs .ci/servers"]
fn losing_a_stream_wakes_its_consumers_but_not_its_readers() {
    let cluster = Cluster::builder(1).frontends().start();
    let redis = Redis::start_current("redis-server", &cluster.path("redis.log"));
    for port in [redis.port, cluster.ports(0).redis] {
        let [mut writer, mut reader, mut consumers @ ..] = [port; 4].map(Connection::to);
        reader.send(&[split("XREAD BLOCK 0 STREAMS s $")]);
        for (commands, error) in [
            ("DEL s", "NOGROUP"),
            ("UNLINK s other", "NOGROUP"),
            ("SET s 1", "WRONGTYPE"),
            ("FLUSHALL", "NOGROUP"),
            ("RENAME s t", "NOGROUP"),
            ("MOVE s 1", "NOGROUP"),
            ("SWAPDB 0 2", "NOGROUP"),
            ("PEXPIRE s 300", "NOGROUP"),
            ("MULTI; DEL s; EXEC", "NOGROUP"),
        ] {
            run(&mut writer, "DEL s; XGROUP CREATE s g $ MKSTREAM");
            for consumer in &mut consumers {
                consumer.send(&[split("XREADGROUP GROUP g c BLOCK 30000 STREAMS s >")]);
            }
            until_blocked(&mut writer, 3);
            // A consumer is woken once when it joins the queue. That must be over, or it would hide a missing wake-up.
            writer.say("BLPOP nothing 0.05");
            run(&mut writer, commands);
            assert_eq!(consumers.each_mut().map(next_words), [error; 2], "{commands}");
        }
        consumers[0].send(&[split("XREAD BLOCK 0 STREAMS s +")]);
        until_blocked(&mut writer, 2);
        writer.say("XADD s 1-1 a b");
        assert_eq!([&mut reader, &mut consumers[0]].map(next_words), ["s 1-1 a b"; 2]);
    }
}

#[test]
#[ignore = "needs .ci/servers"]
fn key_flags_match_redis() {
    let cluster = Cluster::builder(1).frontends().start();
    let redis = Redis::start_current("redis-server", &cluster.path("redis.log"));
    let (mut clients, mut grammar) = ([cluster.redis(0), redis.connect()], Grammar::all(1));
    for _ in 0..2_000 {
        let request: Vec<String> = [split("COMMAND GETKEYSANDFLAGS"), grammar.command()].concat();
        let [ours, theirs] = clients.each_mut().map(|client| words(&client.call(&request)));
        assert_eq!(ours, theirs, "{request:?}");
    }
    for filter in ["ACLCAT list", "ACLCAT bitmap", "PATTERN XINFO*", "MODULE none", "COLOR red"] {
        let [ours, theirs] = clients.each_mut().map(|client| {
            let mut names: Vec<String> =
                words(&client.call(&split(&format!("COMMAND LIST FILTERBY {filter}"))));
            names.sort();
            names
        });
        assert_eq!(ours, theirs);
    }
}

#[test]
fn server_reports_durability_memory_and_local_addresses() {
    let cluster = Cluster::builder(3).frontends().start();
    let [mut client, mut other] = [0; 2].map(|at| cluster.redis(at));
    other.say("SET k 1");
    assert_eq!(other.say("WAITAOF 1 2 0"), "1 2");
    assert_eq!(other.say("WAITAOF 2 0 0"), "ERR");
    let stats: Vec<String> = client.ask(&["MEMORY", "STATS"]);
    for name in ["dataset.percentage", "peak.percentage", "fragmentation"] {
        let value: f64 = stats.chunks(2).find(|pair| pair[0] == name).unwrap()[1].parse().unwrap();
        assert!(value.is_finite() && value >= 0.0, "{stats:?}");
    }
    let address = client.stream.peer_addr().unwrap();
    assert!(client.say("CLIENT INFO").contains(&format!(" laddr={address} ")));
    assert_eq!(client.say("CLIENT KILL LADDR elsewhere:1"), "0");
    assert_eq!(client.say("CLIENT KILL MAXAGE 9000"), "0");
    let kill: String = format!("CLIENT KILL LADDR {address} MAXAGE 1");
    wait::until("the other client is old enough", || (client.say(&kill) == "1").then_some(()));
    assert_eq!(other.next_reply(), None);
}
