//! Two users on one port share nothing, and each has its own limits.

use std::thread;
use std::time::Instant;

use kv_client::ClientError;
use kv_client::access::{AccessChange, Credentials, Right, UserLimits};
use kv_tests::cluster::Cluster;
use kv_tests::redis::Connection;
use kv_tests::wait;

use super::{PLAIN_CLIENTS, Secured as _, http, secured};

/// A node, and the tokens of two users who may write below `a/` and `b/`.
fn start() -> (Cluster, [String; 2]) {
    let cluster = secured(1, PLAIN_CLIENTS);
    let tokens = [("ann", "a/"), ("bob", "b/")]
        .map(|(name, it)| cluster.add_user(name, Some((Right::Write, "default", it))));
    (cluster, tokens)
}

#[test]
fn two_users_share_no_batch_cursor_kept_row_script_result_or_receipt() {
    let (cluster, tokens) = start();
    let [mut ann, mut bob] = tokens.each_ref().map(|it| cluster.redis_as(it));
    // The port commits the SETs that wait together.
    thread::scope(|scope| {
        for (connection, value, expected) in [(&mut ann, "ann", "OK"), (&mut bob, "bob", "NOPERM")]
        {
            scope.spawn(move || {
                for at in 0..300 {
                    assert_eq!(connection.say(&format!("SET a/{at:03} {value}")), expected);
                }
            });
        }
    });
    (0..300).for_each(|at| assert_eq!(ann.say(&format!("GET a/{at:03}")), "ann"));

    let cursor: String = ann.ask(&["SCAN", "0", "MATCH", "a/*", "COUNT", "5"]).remove(0);
    assert_ne!(cursor, "0");
    assert_eq!(bob.say(&format!("SCAN {cursor} MATCH a/* COUNT 5")).split(' ').count(), 1);
    assert!(!bob.say(&format!("SCAN {cursor} MATCH b/*")).contains("a/"));
    assert!(ann.say(&format!("SCAN {cursor} MATCH a/* COUNT 5")).contains("a/"));
    let port: u16 = cluster.ports(0).http;
    let (_, page) = http(port, &tokens[0], "GET /v1/keys?prefix=a/&limit=2", "");
    let next: String =
        format!("GET {}", page.split("\"next\":\"").nth(1).unwrap().split('"').next().unwrap());
    assert_eq!([1, 0].map(|user| http(port, &tokens[user], &next, "").0), [403, 200]);

    let library: &str = "#!lua name=memory\nlocal last = 'nothing'
        redis.register_function('swap', function(keys)
            local before = last; last = redis.call('GET', keys[1]); return before
        end)";
    let chief: String = cluster.add_user("chief", Some((Right::Admin, "*", "")));
    cluster.redis_as(&chief).ask(&["FUNCTION", "LOAD", library]);
    let digest: String = ann.say("SCRIPT LOAD return(redis.call('GET','a/000'))");
    assert_eq!(
        [&mut ann, &mut bob].map(|it| it.say(&format!("EVALSHA {digest} 0")) == "ann"),
        [true, false]
    );
    assert_eq!([(); 2].map(|()| ann.say("FCALL swap 1 a/000")), ["nothing", "ann"]);
    assert_eq!(bob.say("FCALL swap 1 b/000"), "nothing");
    assert_eq!(bob.say("CLIENT LIST").lines().count(), 1);

    let put = |user: usize, key: &str| {
        http(port, &tokens[user], &format!("PUT /v1/keys/{key} v"), "Idempotency-Key: 1\r\n")
    };
    let first: (u16, String) = put(0, "a/paid");
    assert_eq!([first.0, put(1, "a/paid").0, put(1, "b/paid").0], [200, 403, 200]);
    assert_eq!(put(0, "a/paid").1.split('{').nth(1), first.1.split('{').nth(1));

    // A revocation holds on open connections, and for a subscription.
    let mut listeners: [Connection; 2] = [&tokens[0], &chief].map(|it| cluster.redis_as(it));
    listeners.iter_mut().for_each(|it| drop(it.say("SUBSCRIBE a/news")));
    cluster.change(AccessChange::RemoveToken("ann".into(), "test".into()));
    assert_eq!(ann.say("GET a/000"), "NOAUTH");
    cluster.redis_as(&chief).say("PUBLISH a/news hello");
    listeners[1].next_reply().unwrap();
    assert_eq!(super::last_words(listeners.into_iter().next().unwrap()), "NOAUTH");
}

#[test]
fn limits_name_themselves_and_spare_other_users() {
    let (cluster, tokens) = start();
    let limit = |limits: UserLimits| cluster.change(AccessChange::SetLimits("ann".into(), limits));
    let [ann, bob] = tokens.each_ref().map(|it| cluster.client_as(Credentials::token(it)));
    limit(UserLimits { requests: Some(1), ..UserLimits::default() });
    let (began, mut count) = (Instant::now(), 0);
    let error: ClientError =
        wait::until("the limit", || ann.get("a/1").inspect(|_| count += 1).err());
    assert!(
        count <= began.elapsed().as_secs() + 2
            && error.to_string().contains("1 requests per second"),
        "{error}"
    );
    (0..50).for_each(|_| drop(bob.get("b/1").unwrap()));
    thread::sleep(error.retry_after().unwrap());
    ann.get("a/1").unwrap();

    limit(UserLimits { bytes: Some(1_000), ..UserLimits::default() });
    ann.put("a/1", vec![0; 500_000]).unwrap();
    let (status, answer) = http(cluster.ports(0).http, &tokens[0], "GET /v1/keys/a/1", "");
    assert!(
        status == 429 && answer.contains("Retry-After: ") && answer.contains("1000 bytes"),
        "{answer}"
    );
    assert_eq!(cluster.redis_as(&tokens[0]).say("GET a/1"), "LIMITED");

    cluster.change(AccessChange::SetLimits(
        "bob".into(),
        UserLimits { connections: Some(2), ..UserLimits::default() },
    ));
    let (second, mut third) = (cluster.redis_as(&tokens[1]), cluster.redis_as(""));
    assert!(
        format!("{:?}", third.call(&["AUTH", &tokens[1]])).contains("limited to 2 connections")
    );
    drop(second);
    wait::until("a free place", || (third.ask(&["AUTH", &tokens[1]]) == ["OK"]).then_some(()));
}
