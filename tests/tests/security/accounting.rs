//! Rate limits and the audit log cover every command and route. The cases come from the server's command table, and
//! from the list of requests that [`matrix`](super::matrix) checks against the OpenAPI description.

use std::fs;
use std::io::Read as _;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::access::{AccessChange, Right, UserLimits};
use kv_tests::redis::{Connection, words};
use kv_tests::wait;
use serde_json::Value;

use super::matrix::requests;
use super::{PLAIN_CLIENTS, Secured as _, http, manual, secured, send_http};

/// Every command of the table, with the least number of arguments.
fn all_commands(connection: &mut Connection) -> Vec<Vec<String>> {
    let names: Vec<String> = connection.ask(&["COMMAND", "LIST"]);
    assert!(names.len() > 200);
    let command = |name: String| {
        let arity: i32 = connection.ask(&["COMMAND", "INFO", &name])[1].parse().unwrap();
        [name].into_iter().chain((1..arity.abs()).map(|_| "1".into())).collect()
    };
    names.into_iter().filter(|name| !name.contains('|')).map(command).collect()
}

/// The part of an audit record that names a connection.
fn from_field(client: &TcpStream) -> String {
    format!("\"from\":\"{}\"", client.local_addr().unwrap())
}

#[test]
fn every_command_and_route_is_rate_limited() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let token: String = cluster.add_user("ann", Some((Right::Admin, "*", "")));
    cluster.as_root("kv keyspace create db1");
    let commands: Vec<Vec<String>> = all_commands(&mut cluster.redis_as(&token));
    cluster.change(AccessChange::SetLimits(
        "ann".into(),
        UserLimits { bytes: Some(10), ..UserLimits::default() },
    ));
    // This uses up the allowance of hours.
    assert_eq!(cluster.redis_as(&token).ask(&["PUBLISH", "news", &"x".repeat(100_000)]), ["0"]);
    let manual: String = manual();
    let exempt: &str = manual.lines().find(|line| line.contains("are not counted")).unwrap();
    for command in commands {
        let is_exempt: bool = exempt.contains(&format!("`{}`", command[0].to_uppercase()));
        let mut connection = cluster.redis_as(&token);
        if command[0] == "watch" {
            // The shards count requests too. Inside `MULTI`, `WATCH` passes the frontend's limit and reaches no shard.
            assert_eq!(connection.say("MULTI"), "OK");
        }
        assert_eq!(words(&connection.call(&command)) == ["LIMITED"], !is_exempt, "{command:?}");
    }
    for [kind, port, request] in requests() {
        let port: u16 = match port {
            "http" => cluster.ports(0).http,
            "admin" => cluster.ports(0).admin,
            _ => continue,
        };
        assert_eq!(
            http(port, &token, request, "").0,
            if kind == "probes" { 200 } else { 429 },
            "{request}"
        );
    }
}

#[test]
fn a_limit_applies_within_a_pipeline_and_never_splits_a_transaction() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let token: String = cluster.add_user("ann", Some((Right::Write, "*", "")));
    cluster.change(AccessChange::SetLimits(
        "ann".into(),
        UserLimits { requests: Some(2), ..UserLimits::default() },
    ));
    let (mut ann, began) = (cluster.redis_as(&token), Instant::now());
    ann.send(&[["EVAL", "return 1", "0"]; 200]);
    let passed: usize = (0..200).filter(|_| words(&ann.next_reply().unwrap()) == ["1"]).count();
    assert!((1..=2 * began.elapsed().as_secs() + 5).contains(&(passed as u64)), "{passed}");

    thread::sleep(Duration::from_secs(1));
    for expected in [vec!["a"; 1_000], vec!["LIMITED"]] {
        assert_eq!(ann.say("MULTI"), "OK");
        ann.send(&vec![["ECHO", "a"]; 1_000]);
        (0..1_000).for_each(|_| assert_eq!(words(&ann.next_reply().unwrap()), ["QUEUED"]));
        assert_eq!(ann.ask(&["EXEC"]), expected);
    }
    assert_eq!(ann.say("DISCARD"), "ERR", "the transaction has ended");
}

#[test]
fn a_rate_limited_watch_aborts_its_transaction() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let mut ann: Connection =
        cluster.redis_as(&cluster.add_user("ann", Some((Right::Write, "*", ""))));
    let limit = |bytes: Option<u64>| {
        cluster.change(AccessChange::SetLimits(
            "ann".into(),
            UserLimits { bytes, ..UserLimits::default() },
        ))
    };
    limit(Some(10));
    assert_eq!(ann.ask(&["SET", "large", &"x".repeat(100_000)]), ["OK"]);
    assert_eq!(
        ["WATCH w", "MULTI", "WATCH w", "SET w 1"].map(|line| ann.say(line)),
        ["LIMITED", "OK", "ERR", "QUEUED"]
    );
    limit(None);
    assert_eq!(["EXEC", "GET w"].map(|line| ann.say(line)), ["", "nil"]);
}

#[test]
fn every_denial_is_audited_with_the_address_of_its_client() {
    let cluster = secured(1, PLAIN_CLIENTS);
    cluster.as_root("kv feed on");
    let token: String = cluster.add_user("idle", None);
    let log = || fs::read_to_string(cluster.data_dir(0).join("audit.log")).unwrap();
    let mut denied_count: u32 = 0;
    // `send` returns its connection if the request is denied.
    let mut check = |port: &str, request: &str, send: &dyn Fn() -> Option<TcpStream>| {
        let start: usize = log().len();
        let Some(first) = send() else { return };
        let mut clients: Vec<String> = vec![from_field(&first)];
        let record: Value = wait::until(&format!("the record of {request}"), || {
            let is_own = |line: &&str| {
                line.contains("\"refused\"") && clients.iter().any(|client| line.contains(client))
            };
            let found: Option<Value> =
                log()[start..].lines().filter(is_own).find_map(|line| line.parse().ok());
            // The log takes only 50 rejections per second, so this one may have been left out.
            clients.extend(found.is_none().then(send).flatten().as_ref().map(from_field));
            found
        });
        assert_eq!([&record["port"], &record["user"]], [port, "idle"], "{request}");
        denied_count += 1;
    };
    for command in all_commands(&mut cluster.redis_as(&token)) {
        check("redis", &command[0], &|| {
            let mut connection: Connection = cluster.redis_as(&token);
            (words(&connection.call(&command)) == ["NOPERM"]).then_some(connection.stream)
        });
    }
    for [_, _, request] in requests().filter(|[_, port, _]| *port == "http") {
        let request: String = request.replace("LEASE", "1-0000000000000001");
        check("http", &request, &|| {
            let mut stream: TcpStream = send_http(cluster.ports(0).http, &token, &request, "");
            let mut status = [0; 12];
            stream.read_exact(&mut status).unwrap();
            status.ends_with(b"403").then_some(stream)
        });
    }
    assert!(denied_count > 150, "{denied_count}");
}

#[test]
fn administrative_commands_are_audited_in_plain_words() {
    let cluster = secured(1, PLAIN_CLIENTS);
    let token: String = cluster.add_user("chief", Some((Right::Admin, "*", "")));
    cluster.as_root("kv keyspace create db1");
    let listed = requests().filter(|[kind, port, line]| {
        [*kind, *port] == ["administration", "redis"] && !line.starts_with("ACL")
    });
    let others = [
        "FLUSHALL",
        "FLUSHDB",
        "SWAPDB 0 1",
        "CLIENT KILL ID 0",
        "FUNCTION LOAD x",
        "FUNCTION FLUSH",
        "CONFIG RESETSTAT",
        "SLOWLOG RESET",
    ];
    let nested =
        [("MULTI ; FLUSHDB ; EXEC", "FLUSHDB"), ("EVAL redis.call('flushall') 0", "FLUSHALL")];
    let plain = listed
        .map(|[.., line]| line)
        .chain(others)
        .map(|line| (line, line.split(' ').next().unwrap()));
    let cases: Vec<_> = plain.chain(nested).map(|case| (case, cluster.redis_as(&token))).collect();
    for ((lines, act), mut connection) in cases {
        lines.split(" ; ").for_each(|line| drop(connection.say(line)));
        let record: Value = cluster.audited("admin", &from_field(&connection.stream));
        assert!(
            record["act"].as_str().unwrap().starts_with(act) && record["user"] == "chief",
            "{record}"
        );
    }
    for (sql, act) in [
        ("CREATE TABLE t (a TEXT) ON HASH PREFIX 'p/'", "CREATE TABLE default/t"),
        ("CREATE INDEX by_a ON t (a)", "finish building index 'by_a' in keyspace 'default'"),
        ("DROP TABLE t", "DROP TABLE default/t"),
    ] {
        assert_eq!(
            http(cluster.ports(0).http, &token, &format!(r#"POST /v1/sql {{"sql": "{sql}"}}"#), "")
                .0,
            200
        );
        assert_eq!(cluster.audited("admin", act)["port"], "http");
    }
}

#[test]
fn sighup_reopens_the_audit_log() {
    let mut cluster = secured(1, &[]);
    fs::rename(cluster.data_dir(0).join("audit.log"), cluster.data_dir(0).join("audit.old"))
        .unwrap();
    let process: u32 = cluster.node(0).child().id();
    cluster.shell(&format!("kill -HUP {process}")).succeeds();
    cluster.logged("SIGHUP");
    cluster.change(AccessChange::AddRole("later".into()));
    cluster.audited("admin", "add role later");
}
