//! Secrets go in by all ways, and are looked for in all that comes out.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use kv_client::access::Right;
use kv_tests::doors::Connection;
use kv_tests::{content, wait};

use super::{PASSWORD, PLAIN_CLIENTS, Rig, http, said, shell, succeeded};
use crate::observed::traces::collector;
use crate::prompt::Terminal;

const TRACE: &str = "00-00000000000000000000000000000002-0000000000000007-01";

#[test]
fn planted_secrets_appear_nowhere() {
    let (mut rig, (url, spans)) = (Rig::prepare(1), collector());
    let mut command =
        rig.command(0, &[PLAIN_CLIENTS, &["--otlp", &url, "--slow-ms", "0"]].concat());
    command.env("RUST_LOG", "trace");
    rig.doors.cluster.start_with(0, command);
    rig.close();
    let (token, home) = (rig.add_user("chief", Some((Right::Admin, "*", ""))), rig.path(""));
    let mut seen: BTreeMap<PathBuf, Vec<u8>> = BTreeMap::new();
    let mut see =
        |place: &str, text: String| seen.entry(place.into()).or_default().extend(text.bytes());

    let mut redis: Connection = rig.redis(&token);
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
    let basic: String =
        succeeded(&mut shell(&home, &format!("printf root:{PASSWORD} | base64 | tr -d '\\n'")));
    let headers: String = format!("Authorization: Basic {basic}\r\ntraceparent: {TRACE}\r\n");
    assert_eq!(http(rig.doors.http[0], "", "PUT /v1/keys/key 2", &headers).0, 200);
    assert_eq!(http(rig.doors.http[0], "kvt_planted-token", "GET /v1/keys/key", "").0, 401);
    assert_eq!(rig.redis(&rig.add_user("idle", None)).say("SET key planted-value"), "NOPERM");
    rig.audited("refused", "needs write access to 'key'");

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
        let mut command = rig.kv(&words.split(' ').collect::<Vec<&str>>());
        command.envs([
            ("KV_USER", "root"),
            ("KV_PASSWORD", PASSWORD),
            ("KV_TOKEN", &token),
            ("TRACEPARENT", TRACE),
        ]);
        see("kv", succeeded(command.env("RUST_LOG", "trace").env("XDG_CONFIG_HOME", &home)));
    }
    // No option takes a secret, so none is in a command line.
    assert!(
        said(&rig.kv(&["whoami", "--password", "a"]).output().unwrap())
            .contains("unexpected argument")
    );
    let mut terminal = Terminal::run("--user root", &rig.doors.cluster, &home);
    for (question, keys) in [
        ("Password for root", PASSWORD),
        ("kv> ", "user add ann"),
        ("New password", "planted-typed"),
        ("Confirm password", "planted-typed"),
        ("kv> ", "get key"),
    ] {
        see("terminal", terminal.see(question));
        wait::until("the terminal shows no keys", || terminal.is_raw().then_some(()));
        terminal.press(&format!("{keys}\r"));
    }
    see("terminal", terminal.see("kv> "));
    terminal.press("auth root planted-habit\r");
    terminal.see("error");
    terminal.see("kv> ");
    terminal.leave();

    for path in ["/metrics", "/status", "/overview"] {
        let (status, page) = http(rig.doors.admin[0], &token, &format!("GET {path}"), "");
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
    let key: String = fs::read_to_string(rig.path("certs/node/tls.key")).unwrap();
    rig.doors.cluster.stop(0);
    fs::remove_dir_all(rig.path("certs")).unwrap();
    seen.extend(content(&home));
    for file in [
        "node-1.log",
        "node-1/audit.log",
        "node-1/ACCESS",
        "all.kvb",
        ".kv_history",
        "kv/default.toml",
    ] {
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
