//! What the tenants of one Redis port can do to each other, and what a revocation ends.

use kv_client::access::{AccessChange, Right, UserLimits};
use kv_tests::cluster::Cluster;
use kv_tests::redis::{Connection, words};
use kv_tests::wait;

use super::{PLAIN_CLIENTS, Secured as _, fails, last_words, secured};

/// A node with two databases and notifications, and a connection of an administrator.
fn start() -> (Cluster, Connection) {
    let cluster = secured(1, PLAIN_CLIENTS);
    let mut chief: Connection =
        cluster.redis_as(&cluster.add_user("chief", Some((Right::Admin, "*", ""))));
    for line in [
        "SELECT 1",
        "SET other 1",
        "SELECT 0",
        "SET p/k 1",
        "CONFIG SET notify-keyspace-events KEA",
    ] {
        assert_eq!(chief.say(line), "OK");
    }
    (cluster, chief)
}

fn connection_after(cluster: &Cluster, token: &str, lines: &[&str]) -> Connection {
    let mut connection: Connection = cluster.redis_as(token);
    for line in lines {
        assert_ne!(connection.say(line), "NOPERM", "{line}");
    }
    connection
}

#[test]
fn a_denied_flushall_deletes_nothing() {
    let (cluster, mut chief) = start();
    let mut ann: Connection =
        cluster.redis_as(&cluster.add_user("ann", Some((Right::Write, "default", ""))));
    assert_eq!(ann.say("FLUSHALL"), "NOPERM");
    assert_eq!(chief.say("GET p/k"), "1");
    assert_eq!([ann.say("FLUSHDB"), chief.say("GET p/k")], ["OK", "nil"]);
}

#[test]
fn an_error_names_an_effect_that_was_not_rolled_back() {
    let (cluster, _) = start();
    let mut ann: Connection =
        cluster.redis_as(&cluster.add_user("ann", Some((Right::Write, "default", "p/"))));
    let script: &str = "redis.call('publish', 'p/news', 'out') return redis.call('get', 'secret')";
    let error: String = format!("{:?}", ann.call(&["EVAL_RO", script, "0"]));
    assert!(
        error.contains("a message was published") && !error.contains("nothing was changed"),
        "{error}"
    );
    assert!(format!("{:?}", ann.call(&["GET", "secret"])).contains("nothing was changed"));
}

#[test]
fn a_tenant_cannot_empty_foreign_caches() {
    let (cluster, _) = start();
    let token: String = cluster.add_user("ann", Some((Right::Read, "default", "p/")));
    let mut cache =
        connection_after(&cluster, &token, &["HELLO 3", "CLIENT TRACKING ON", "GET p/k"]);
    let mut bob: Connection =
        cluster.redis_as(&cluster.add_user("bob", Some((Right::Write, "db1", ""))));
    for line in
        ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "SET p/k 2", "LMPOP 0 a LEFT", "SELECT 1", "FLUSHDB"]
    {
        bob.say(line);
        assert_eq!(cache.say("PING"), "PONG", "after {line}");
    }
}

#[test]
fn a_tenant_cannot_forge_notifications() {
    let (cluster, _) = start();
    let mut ann: Connection =
        cluster.redis_as(&cluster.add_user("ann", Some((Right::Write, "default", ""))));
    for channel in [
        "__keyevent@1__:expired",
        "__keyspace@1__:k",
        "__keyevent@01__:del",
        "__redis__:invalidate",
    ] {
        assert_eq!(ann.ask(&["PUBLISH", channel, "k"]), ["NOPERM"], "{channel}");
    }
    assert_eq!(ann.say("PUBLISH __keyevent@0__:expired k"), "0");
}

#[test]
fn a_tenant_gets_the_notifications_of_its_own_keys_only() {
    let (cluster, mut chief) = start();
    let token: String = cluster.add_user("ann", Some((Right::Read, "default", "p/")));
    let [mut by_key, mut by_event, _] = [
        "PSUBSCRIBE __keyspace@0__:p/*",
        "SUBSCRIBE __keyevent@0__:set",
        "SUBSCRIBE __redis__:invalidate",
    ]
    .map(|line| connection_after(&cluster, &token, &[line]));
    for line in [
        "PSUBSCRIBE __keyspace@0__:*",
        "PSUBSCRIBE __keyspace@1__:p/*",
        "SUBSCRIBE __keyevent@1__:set",
    ] {
        assert_eq!(cluster.redis_as(&token).say(line), "NOPERM", "{line}");
    }
    assert_eq!([chief.say("SET secret 1"), chief.say("SET p/own 1")], ["OK"; 2]);
    assert_eq!(words(&by_key.next_reply().unwrap())[2], "__keyspace@0__:p/own");
    assert_eq!(words(&by_event.next_reply().unwrap())[2], "p/own");
}

#[test]
fn a_revocation_ends_subscriptions_caches_monitors_and_waits() {
    let (cluster, mut chief) = start();
    for (name, code, revocation) in [
        ("ann", "NOAUTH", AccessChange::RemoveToken("ann".into(), "test".into())),
        ("bob", "NOPERM", AccessChange::Unassign("bob".into(), "of-bob".into())),
    ] {
        let token: String = cluster.add_user(name, Some((Right::Admin, "*", "")));
        let mut blocked: Connection = cluster.redis_as(&token);
        blocked.send(&[["BLPOP", "jobs", "0"]]);
        wait::until("the pop waits", || chief.say("CLIENT LIST").contains("flags=b").then_some(()));
        let mut waiting: [Connection; 5] = [
            &["SUBSCRIBE news"][..],
            &["PSUBSCRIBE n*"],
            &["SSUBSCRIBE news"],
            &["HELLO 3", "CLIENT TRACKING ON BCAST"],
            &["MONITOR"],
        ]
        .map(|lines| connection_after(&cluster, &token, lines));
        cluster.change(AccessChange::SetLimits(name.into(), UserLimits::default()));
        assert_eq!(waiting[0].say("PING"), "pong ", "an unrelated change closes nothing");
        cluster.change(revocation);
        for text in waiting.map(last_words) {
            assert!(text.ends_with(code), "{text}");
        }
        assert_eq!(words(&blocked.next_reply().unwrap()), [code]);
        wait::until("no subscriber is counted", || {
            (chief.say("PUBLISH news a") == "0").then_some(())
        });
    }
}

#[test]
fn a_denial_names_the_keyspace_the_permission_and_the_remedy() {
    let (cluster, _) = start();
    let token: String = cluster.add_user("ann", Some((Right::Write, "default", "order/")));
    let mut ann = connection_after(&cluster, &token, &["SELECT 1"]);
    let error: String = format!("{:?}", ann.call(&["RENAME", "a", "b"]));
    assert!(error.contains("needs write") && error.contains("in keyspace 'db1'"), "{error}");
    fails(
        cluster
            .kv("sql")
            .arg("SELECT key FROM keys WHERE key LIKE 'order/%'")
            .env("KV_TOKEN", token),
        "write key GLOB",
    );
    let reader: String = cluster.add_user("bob", Some((Right::Read, "default", "order/")));
    fails(
        cluster.kv("sql").arg("DELETE FROM keys WHERE key GLOB 'order/*'").env("KV_TOKEN", reader),
        "needs write access to the keys that it changes",
    );
    assert!(
        cluster
            .as_root("kv role grant of-ann read default --prefix 'a:*'")
            .contains("not a pattern")
    );
}

#[test]
fn a_client_can_log_in_again_after_a_revocation_within_multi() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let token: String = cluster.add_user("ann", Some((Right::Write, "*", "")));
    let mut ann = connection_after(&cluster, &token, &["MULTI", "SET key 1"]);
    cluster.change(AccessChange::RemoveToken("ann".into(), "test".into()));
    let login: String = format!("AUTH root {}", super::PASSWORD);
    assert_eq!(["EXEC", &login, "GET key"].map(|line| ann.say(line)), ["NOAUTH", "OK", "nil"]);
}
