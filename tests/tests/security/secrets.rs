//! Secrets go in by all ways, and are looked for in all that comes out.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use kv_client::access::Right;
use kv_tests::cluster::Cluster;
use kv_tests::redis::Connection;
use kv_tests::{content, wait};

use super::{PASSWORD, PLAIN_CLIENTS, Secured as _, basic_credentials, http, with_tls};
use crate::observed::traces::collector;
use crate::prompt::Terminal;

const TRACE: &str = "00-00000000000000000000000000000002-0000000000000007-01";

#[test]
fn planted_secrets_appear_nowhere() {
    plant_and_search(|_| String::new(), &[]);
}

#[test]
#[ignore = "needs script"]
fn secrets_typed_at_the_prompt_appear_nowhere() {
    plant_and_search(type_secrets, &[".kv_history"]);
}

/// Returns what the terminal has shown.
fn type_secrets(cluster: &Cluster) -> String {
    let mut terminal = Terminal::run("--user root", cluster, &cluster.path(""));
    let mut shown = String::new();
    for (question, keys) in [
        ("Password for root", PASSWORD),
        ("kv> ", "user add ann"),
        ("New password", "planted-typed"),
        ("Confirm password", "planted-typed"),
        ("kv> ", "get key"),
    ] {
        shown += &terminal.see(question);
        wait::until("the terminal shows no keys", || terminal.is_raw().then_some(()));
        terminal.press(&format!("{keys}\r"));
    }
    shown += &terminal.see("kv> ");
    terminal.press("auth root planted-habit\r");
    terminal.see("error");
    terminal.see("kv> ");
    terminal.leave();
    shown
}

/// `plant_more` returns further output to search, and must write `more_files`.
fn plant_and_search(plant_more: fn(&Cluster) -> String, more_files: &[&str]) {
    let (url, spans) = collector();
    let mut cluster =
        with_tls(1, PLAIN_CLIENTS).options(&["--otlp", &url, "--slow-ms", "0"]).prepare();
    let mut command = cluster.command(0);
    command.env("RUST_LOG", "trace");
    cluster.start_with(0, command);
    cluster.close();
    let (token, home) =
        (cluster.add_user("chief", Some((Right::Admin, "*", ""))), cluster.path(""));
    let mut seen: BTreeMap<PathBuf, Vec<u8>> = BTreeMap::new();
    let mut see =
        |place: &str, text: String| seen.entry(place.into()).or_default().extend(text.bytes());

    let mut redis: Connection = cluster.redis_as(&token);
    redis.say("CONFIG SET slowlog-log-slower-than 0");
    for line in [
        "AUTH root planted-wrong",
        "AUTH planted-name x",
        "AUTH a b planted-more",
        "HELLO 9 AUTH root planted-version",
        "CONFIG SET requirepass planted-setting",
        "MULTI",
        "AUTH root planted-queued",
        "EXEC",
        "ACL SETUSER a >planted-acl",
        &format!("AUTH {token}"),
        &format!("HELLO 2 AUTH root {PASSWORD}"),
        "SET key 1",
        "ACL LIST",
        "CLIENT LIST",
        "SLOWLOG GET 100",
    ] {
        see("Redis", format!("{:?}", redis.call(&line.split(' ').collect::<Vec<&str>>())));
    }
    assert!(redis.say("SLOWLOG GET 100").contains("SET key 1"));
    let basic = basic_credentials();
    let headers: String = format!("Authorization: Basic {basic}\r\ntraceparent: {TRACE}\r\n");
    assert_eq!(http(cluster.ports(0).http, "", "PUT /v1/keys/key 2", &headers).0, 200);
    assert_eq!(http(cluster.ports(0).http, "kvt_planted-token", "GET /v1/keys/key", "").0, 401);
    assert_eq!(
        cluster.redis_as(&cluster.add_user("idle", None)).say("SET key planted-value"),
        "NOPERM"
    );
    cluster.audited("refused", "needs write access to 'key'");

    for words in [
        "put key 3",
        "--help",
        "login --help",
        "user list",
        "user list --output json",
        "why-slow",
        "backup all.kvb",
        "login root",
    ] {
        let run = cluster
            .kv(words)
            .env("KV_USER", "root")
            .env("KV_PASSWORD", PASSWORD)
            .env("KV_TOKEN", &token);
        let run =
            run.env("TRACEPARENT", TRACE).env("RUST_LOG", "trace").env("XDG_CONFIG_HOME", &home);
        see("kv", run.succeeds().all());
    }
    // No option takes a secret, so none is in a command line.
    cluster.kv("whoami --password a").exits(2).says("unexpected argument");
    see("more", plant_more(&cluster));

    for path in ["/metrics", "/status", "/overview"] {
        let (status, page) = http(cluster.ports(0).admin, &token, &format!("GET {path}"), "");
        assert_eq!(status, 200);
        see(path, page);
    }
    see(
        "traces",
        [spans.recv_timeout(wait::PATIENCE).unwrap()]
            .into_iter()
            .chain(spans.try_iter())
            .map(|it| it.to_string())
            .collect(),
    );
    let key: String = fs::read_to_string(cluster.path("certs/node/tls.key")).unwrap();
    cluster.stop(0);
    fs::remove_dir_all(cluster.path("certs")).unwrap();
    seen.extend(content(&home));
    let files = ["node-1.log", "node-1/audit.log", "node-1/ACCESS", "all.kvb", "kv/default.toml"];
    for file in files.iter().chain(more_files) {
        assert!(!seen[&home.join(file)].is_empty());
    }
    let as_numbers: &str = "112, 108, 97, 110, 116, 101, 100";
    for (place, bytes) in &seen {
        let text = String::from_utf8_lossy(bytes);
        for secret in ["planted-", as_numbers, &token, &basic, key.lines().nth(2).unwrap()] {
            assert!(
                !text.contains(secret),
                "{} has {:?}",
                place.display(),
                text.lines().find(|it| it.contains(secret))
            );
        }
    }
}
