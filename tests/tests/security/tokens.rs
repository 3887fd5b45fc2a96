//! The lifetime of tokens: expiry, and those that `kv login` makes.

use kv_client::access::Right;
use kv_tests::redis::words;
use kv_tests::wait;

use super::{PLAIN_CLIENTS, Secured as _, fails, http, last_words, secured};

#[test]
fn a_token_expires_on_open_connections_and_stays_expired_after_a_restart() {
    let mut cluster = secured(1, PLAIN_CLIENTS);
    cluster.add_user("ann", Some((Right::Read, "default", "")));
    let add_token =
        |line: &str| cluster.as_root(&format!("kv user add-token ann {line}")).trim().to_owned();
    let long = add_token("long --ttl 1h");
    // On a busy machine, a token can expire before it is used.
    let (short, subscriber) = wait::until("a subscription with a short token", || {
        let (token, mut connection) = (add_token("short --ttl 2s"), cluster.redis(0));
        connection.send(&[["AUTH", &token], ["SUBSCRIBE", "news"]]);
        let replies = [connection.next_reply()?, connection.next_reply()?];
        (words(&replies[1])[0] == "subscribe").then_some((token, connection))
    });
    assert_eq!(last_words(subscriber), "NOAUTH");
    cluster.kill(0);
    cluster.restart(0);
    assert_eq!(
        [&short, &long]
            .map(|token| http(cluster.ports(0).http, token, "GET /v1/openapi.json", "").0),
        [401, 200]
    );
    fails(cluster.kv("whoami").env("KV_TOKEN", &short), "the token has expired");
    let list: String = cluster.as_root("kv user list");
    assert!(list.contains("long (expires 2") && list.contains("short (expired 2"), "{list}");
    cluster.as_root("kv user add-token ann short --ttl 1h");
    fails(cluster.script("kv user add-token ann zero --ttl 0s --user root"), "between 1 second");
}

#[test]
fn a_login_replaces_the_token_of_the_one_before() {
    let cluster = secured(1, &[]);
    cluster.script("kv login root; cp kv/default.toml kv/old.toml; kv login root").succeeds();
    fails(cluster.script("kv whoami --profile old"), "wrong");
    fails(
        cluster.script("touch file; XDG_CONFIG_HOME=$PWD/file kv login root"),
        "Nothing was changed",
    );
    assert_eq!(cluster.as_root("kv user list").matches("login-").count(), 1);
    cluster.script("kv logout --profile default --tls certs/node").succeeds();
    assert!(!cluster.as_root("kv user list").contains("login-"));
}

#[test]
fn a_new_password_revokes_login_tokens_and_no_others() {
    let cluster = secured(1, &[]);
    let token: String = cluster.as_root("kv user add-token root ci");
    cluster
        .script("kv login root; kv user password root --profile default <<<new-password")
        .succeeds();
    fails(cluster.script("kv whoami --profile default"), "wrong");
    assert_eq!(cluster.kv("whoami").env("KV_TOKEN", token.trim()).succeeds().all(), "root\n");
    cluster
        .script("kv user password root --tls certs/node <<<third-password")
        .succeeds()
        .says("tokens ci");
}

#[test]
fn a_login_warns_of_environment_variables_that_override_it() {
    let cluster = secured(1, &[]);
    let printed: String =
        cluster.script("kv login root").env("KV_TLS", "certs/node").succeeds().all();
    assert!(printed.contains("unset KV_ENDPOINTS KV_TLS\n"), "{printed}");
    assert_eq!(cluster.script("unset KV_ENDPOINTS; kv whoami").succeeds().all(), "root\n");
}
