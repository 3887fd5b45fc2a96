//! Each kind of request, by each kind of user, on each port, against the table of the manual.

use std::collections::{BTreeMap, BTreeSet};

use kv_client::KeyRange;
use kv_client::access::{AccessChange, Credentials, Right};
use kv_client::blocking::Client;
use kv_gate::Reply;
use kv_tests::cluster::Cluster;
use kv_tests::raw::{Raw, client_hello};
use kv_tests::redis::{Connection, words};
use kv_tests::run::Printed;
use kv_types::wire::{self, ClientReply, ClientRequest, Frame, RequestFrame};
use serde_json::Value;

use super::{Grant, PLAIN_CLIENTS, Secured as _, frames, http, manual, secured};
use crate::redis::grammar::Grammar;

/// The users with their grants; all requests are about the prefix `p/` of the default keyspace.
const USERS: [(&str, Option<Grant>); 9] = [
    ("idle", None),
    ("neighbour", Some((Right::Admin, "default", "q/"))),
    ("foreigner", Some((Right::Admin, "db1", ""))),
    ("reader", Some((Right::Read, "default", "p/"))),
    ("auditor", Some((Right::Read, "*", ""))),
    ("writer", Some((Right::Write, "default", "p/"))),
    ("owner", Some((Right::Admin, "default", "p/"))),
    ("keeper", Some((Right::Admin, "default", ""))),
    ("chief", Some((Right::Admin, "*", ""))),
];
/// Enough random commands for each form to appear.
const RANDOM_COUNT: usize = 3_000;
const FUNCTIONS: &str = "#!lua name=shared
    redis.register_function('store', function(keys) return redis.call('SET', keys[1], 1) end)
    redis.register_function{function_name='fetch', flags={'no-writes'},
        callback=function(keys) return redis.call('GET', keys[1]) end}";

struct Matrix {
    cluster: Cluster,
    /// The token of each user; that of `anonymous` is empty.
    tokens: BTreeMap<&'static str, String>,
    /// The need of each kind of request, by the manual.
    needs: BTreeMap<String, String>,
}

impl Matrix {
    fn start() -> Self {
        let cluster = secured(1, PLAIN_CLIENTS);
        cluster.root().create_keyspace("db1", &[]).unwrap();
        let users = USERS.into_iter().map(|(name, grant)| (name, cluster.add_user(name, grant)));
        let tokens: BTreeMap<&str, String> = users.chain([("anonymous", String::new())]).collect();
        let manual: String = manual();
        let rows = manual.lines().skip_while(|it| !it.starts_with("| Category |")).skip(2);
        let cells =
            rows.map_while(|row| Some(row.strip_prefix("| ")?.split(" | ").collect::<Vec<&str>>()));
        let needs = cells.map(|cells| (cells[0].to_owned(), cells[1].to_owned())).collect();
        cluster.root().put("p/k", "1").unwrap();
        Self { cluster, tokens, needs }
    }

    /// All users with their verdicts, those first that must be refused: a request may use up what it is about.
    fn verdicts(&self, kind: &str) -> Vec<(bool, &'static str)> {
        let may = |user: &str| match self.needs[kind].as_str() {
            "nothing" => true,
            "a login" => user != "anonymous",
            "any grant" => user != "anonymous" && user != "idle",
            "`admin` on everything, or the backup permission" => user == "chief",
            "`read`" => "reader auditor writer owner keeper chief".contains(user),
            "`write`" => "writer owner keeper chief".contains(user),
            "`write` anywhere" => "neighbour foreigner writer owner keeper chief".contains(user),
            "`admin`" => "owner keeper chief".contains(user),
            "`admin` on the keyspace" => "keeper chief".contains(user),
            "`read` on everything" => "auditor chief".contains(user),
            "`admin` on everything" => user == "chief",
            other => panic!("the manual has the need {other}"),
        };
        let mut all: Vec<(bool, &str)> =
            USERS.iter().map(|it| it.0).chain(["anonymous"]).map(|it| (may(it), it)).collect();
        all.sort_by_key(|it| it.0);
        all
    }

    /// Whether a request is refused, whether it succeeds, and its answer.
    fn ask(&self, user: &str, port: &str, request: &str) -> (bool, bool, String) {
        let (token, cluster) = (&self.tokens[user], &self.cluster);
        let words: Vec<&str> = request.split(' ').collect();
        match port {
            "kv" => {
                let output = cluster.kv(request).env("KV_TOKEN", token).output();
                let text = Printed::from(&output).all();
                let is_refusal =
                    ["permission denied", "not logged in"].iter().any(|it| text.contains(it));
                (output.status.code() == Some(2) && is_refusal, output.status.success(), text)
            }
            "redis" => {
                let mut connection: Connection = self.cluster.redis_as(token);
                let replies: Vec<Reply> =
                    words.split(|it| *it == ";").map(|it| connection.call(it)).collect();
                let text: String = format!("{replies:?}");
                (
                    is_refusal(&text),
                    !text.contains("Error(") || ["CLUSTER", "DEBUG"].contains(&words[0]),
                    text,
                )
            }
            _ => {
                let (status, text) = http(
                    if port == "http" { cluster.ports(0).http } else { cluster.ports(0).admin },
                    token,
                    request,
                    "",
                );
                (status == if token.is_empty() { 401 } else { 403 }, status < 400, text)
            }
        }
    }

    /// A new lease of the user, or one that does not exist.
    fn lease(&self, user: &str) -> String {
        let output = self.cluster.kv("lease grant 1h").env("KV_TOKEN", &self.tokens[user]).output();
        if output.status.success() {
            Printed::from(&output).stdout.trim().into()
        } else {
            "1-0000000000000001".into()
        }
    }

    fn ask_frame(&self, user: &str, body: ClientRequest) -> ClientReply {
        let mut raw = Raw::welcomed(&self.cluster.address(0), client_hello());
        if user != "anonymous" {
            raw.send(&wire::encode(&Frame::LogIn(Credentials::token(&self.tokens[user]))));
        }
        raw.send(&wire::encode(&Frame::Request(RequestFrame { correlation: 1, body })));
        let Some(Frame::Reply(reply)) = raw.next() else { panic!("no reply") };
        reply.body
    }
}

fn is_refusal(reply: &str) -> bool {
    reply.contains("NOPERM") || reply.contains("NOAUTH")
}

/// The kind, the port and the text of each request.
pub(super) fn requests() -> impl Iterator<Item = [&'static str; 3]> {
    let lines = include_str!("requests.txt").lines().filter(|it| !it.starts_with('#'));
    lines.map(|line| line.splitn(3, ' ').collect::<Vec<&str>>().try_into().unwrap())
}

#[test]
#[ignore = "slow"]
fn each_request_of_each_user_ends_as_the_manual_says() {
    let matrix = Matrix::start();
    let mut chief: Connection = matrix.cluster.redis_as(&matrix.tokens["chief"]);
    chief.ask(&["FUNCTION", "LOAD", FUNCTIONS]);
    chief.say("HSET p/row a 1");
    let digest: String = chief.say("SCRIPT LOAD return(redis.call('GET','p/k'))");
    matrix.cluster.change(AccessChange::AddUser("spare".into(), Vec::new(), None));
    for request in [
        "PUT /v1/feed",
        r#"PUT /v1/indexes/by-a {"prefix": "p/", "fields": ["a:text"]}"#,
        r#"POST /v1/sql {"sql": "CREATE TABLE t (a TEXT) ON HASH PREFIX 'p/'"}"#,
    ] {
        assert!(matrix.ask("chief", "http", request).1, "{request}");
    }
    let mut wrong: Vec<String> = Vec::new();
    for [kind, port, request] in requests() {
        let (request, mut has_succeeded) = (request.replace("DIGEST", &digest), false);
        for (may, user) in matrix.verdicts(kind) {
            let request: String = if request.contains("LEASE") {
                request.replace("LEASE", &matrix.lease(user))
            } else {
                request.clone()
            };
            let (is_refused, is_done, answer) = matrix.ask(user, port, &request);
            let of_absent =
                || matrix.ask(user, port, &request.replace("p/k", "p/x")).2.replace("p/x", "p/k");
            has_succeeded |= is_done;
            if is_refused == may || (may && !has_succeeded) || (is_refused && answer != of_absent())
            {
                wrong.push(format!("{user}, {port} {request}: {answer:.300}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert_eq!(
        BTreeSet::from_iter(requests().map(|it| it[0])),
        matrix.needs.keys().map(String::as_str).collect()
    );

    let description: Value =
        include_str!("../../../kv-node/src/frontends/http/openapi.json").parse().unwrap();
    for (path, methods) in description["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys() {
            let route: String = format!("{} {path}", method.to_uppercase());
            let fits = |request: &str| {
                let mut parts = request.split(['/', '?', ' ']);
                route
                    .split(['/', ' '])
                    .all(|own| parts.next().is_some_and(|it| it == own || own.starts_with('{')))
            };
            assert!(requests().any(|it| fits(it[2])), "no request for {route}");
        }
    }
    let refused: Value = matrix.cluster.audited("refused", "'reader' needs write");
    assert_eq!(refused["user"], "reader");
    assert_eq!(matrix.cluster.audited("admin", "remove user spare")["user"], "chief");
}

#[test]
fn each_frame_of_each_user_ends_as_the_manual_says() {
    let matrix = Matrix::start();
    let of_absent = frames::all("p/x").into_iter().map(|it| it.1);
    for ((kind, request), of_absent) in frames::all("p/k").into_iter().zip(of_absent) {
        for (may, user) in matrix.verdicts(kind) {
            let reply: ClientReply = matrix.ask_frame(user, request.clone());
            let is_refused: bool = matches!(&reply, ClientReply::Refused(it) if it.is_denial());
            assert_eq!(is_refused, !may, "{user}, {request:?}: {reply:?}");
            if is_refused {
                let other: String = format!("{:?}", matrix.ask_frame(user, of_absent.clone()));
                assert_eq!(format!("{reply:?}"), other.replace("p/x", "p/k"));
            }
        }
    }
}

/// All keys with their versions.
fn rows(client: &Client) -> Vec<String> {
    let mut keys = client.begin_read_only().unwrap().keys(KeyRange::prefix(""));
    std::iter::from_fn(|| keys.next_page().unwrap())
        .flatten()
        .map(|key| format!("{key:?}"))
        .collect()
}

#[test]
#[ignore = "slow"]
fn no_command_of_redis_shows_or_changes_more_than_its_user_may() {
    let (matrix, mut grammar) = (Matrix::start(), Grammar::all(1));
    grammar.prefix = "p/".into();
    let mut commands: Vec<Vec<String>> = (0..RANDOM_COUNT).map(|_| grammar.command()).collect();
    let connect = |user: &str| matrix.cluster.redis_as(&matrix.tokens[user]);
    let (mut writer, mut chief) = (connect("writer"), connect("chief"));
    for command in &commands {
        let reply: String = format!("{:?}", writer.call(command));
        assert!(!is_refusal(&reply), "{command:?}: {reply}");
    }
    // These are about whole keyspaces, or reach from one into another.
    for line in [
        "DBSIZE",
        "RANDOMKEY",
        "SCAN 0",
        "KEYS *",
        "PSUBSCRIBE *",
        "FLUSHDB",
        "FLUSHALL",
        "SWAPDB 0 1",
        "MOVE p/k 1",
        "COPY p/k p/c DB 1",
    ] {
        commands.push(line.split(' ').map(String::from).collect());
        assert_eq!(writer.say(line), "NOPERM", "{line}");
    }
    // The payload of a string whose checksum is text.
    let restore = [
        "RESTORE",
        "p/restored",
        "0",
        "\0\x04v160\x09\0\x61\x55\x14\x45\x13\x0a\x4e\x46",
        "REPLACE",
    ];
    assert_eq!([writer.ask(&restore), writer.ask(&["SET", "p/restored", "w"])], [["OK"]; 2]);
    commands.push(restore.map(String::from).into());
    let before: Vec<String> = rows(&matrix.cluster.root());
    assert!(before.len() > 10);
    let (mut reader, mut strangers) =
        (connect("reader"), ["idle", "neighbour", "foreigner"].map(connect));
    for (at, command) in commands.iter().enumerate() {
        let only_reads: bool =
            chief.ask(&["COMMAND", "INFO", &command[0]]).contains(&"readonly".to_owned());
        let reply: String = format!("{:?}", reader.call(command));
        assert!(!only_reads || at >= RANDOM_COUNT || !is_refusal(&reply), "{command:?}: {reply}");
        // No key has the other prefix.
        let of_absent: Vec<String> = command.iter().map(|word| word.replace("p/", "x/")).collect();
        let stranger: &mut Connection = &mut strangers[at % 3];
        let [own, other] =
            [command, &of_absent].map(|it| words(&stranger.call(it)).join(" ").replace("x/", "p/"));
        assert_eq!(own, other, "{command:?}");
    }
    assert_eq!(rows(&matrix.cluster.root()), before);

    let listed = requests().filter(|it| it[1] == "redis").flat_map(|it| it[2].split(' '));
    let used: BTreeSet<String> =
        listed.chain(commands.iter().map(|it| it[0].as_str())).map(str::to_lowercase).collect();
    let (mut anonymous, mut unused) = (connect("anonymous"), Vec::new());
    for name in words(&chief.call(&["COMMAND", "LIST"])) {
        if !["auth", "hello", "quit", "reset"].contains(&name.as_str()) && !name.contains('|') {
            let count: i32 = chief.ask(&["COMMAND", "INFO", &name])[1].parse().unwrap();
            let command: Vec<&str> =
                [name.as_str()].into_iter().chain((1..count.abs()).map(|_| "1")).collect();
            assert_eq!(anonymous.ask(&command), ["NOAUTH"], "{name}");
            unused.extend((!used.contains(&name)).then_some(name));
        }
    }
    assert!(unused.is_empty(), "no request for {unused:?}");
}
