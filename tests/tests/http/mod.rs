//! The data over HTTP, on real nodes. Every answer is checked against the server's own description.

pub(crate) mod api;

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;

use api::Api;
use kv_tests::cluster::Cluster;
use serde_json::{Value, json};

#[test]
fn every_described_operation_works_as_described() {
    let cluster = Cluster::builder(1).frontends().start();
    let api = Api::at(cluster.ports(0).http);
    let version = api.ask("PUT /v1/keys/a/%00%FF", &[], b"\xff\x00").ok()["version"]
        .as_str()
        .unwrap()
        .to_owned();
    let tag = format!("\"{version}\"");
    let item =
        json!({ "key": { "b64": "YS8A/w==" }, "value": { "b64": "/wA=" }, "version": version });
    assert_eq!(api.ask("GET /v1/keys/a/%00%FF", &[], b"").ok(), item);
    assert_eq!(api.ask("GET /v1/keys/a/%00%FF?raw", &[], b"").body, b"\xff\x00");
    let head = api.ask("HEAD /v1/keys/a/%00%FF", &[], b"");
    assert_eq!((head.status, head.header("etag"), head.body.len()), (200, Some(tag.as_str()), 0));
    assert_eq!(api.ask("GET /v1/keys/a/%00%FF", &[("If-None-Match", &tag)], b"").status, 304);
    assert_eq!(
        api.ask("PUT /v1/keys/a/%00%FF", &[("If-None-Match", "*")], b"x").error(),
        "412 not_met"
    );
    assert_eq!(api.ask("PUT /v1/keys/a/%00%FF", &[("If-Match", &tag)], b"x").status, 200);
    assert_eq!(
        api.ask("DELETE /v1/keys/a/%00%FF", &[("If-Match", &tag)], b"").error(),
        "412 not_met"
    );
    assert_eq!(api.ask("DELETE /v1/keys/a/%00%FF", &[("If-Match", "*")], b"").status, 204);
    assert_eq!(api.ask("GET /v1/keys/a/%00%FF", &[], b"").error(), "404 no_key");

    assert_eq!(
        api.ask("PUT /v1/keyspaces/shop", &[], br#"{"size_limit":100000000}"#).status / 100,
        2
    );
    assert_eq!(api.ask("PUT /v1/keyspaces/shop", &[], b"").error(), "409 exists");
    api.ask("PATCH /v1/keyspaces/shop", &[], br#"{"size_limit":null,"retention_ms":9000000}"#);
    let listed = api.ask("GET /v1/keyspaces", &[], b"").ok();
    let shop =
        listed["keyspaces"].as_array().unwrap().iter().find(|it| it["name"] == "shop").unwrap();
    assert_eq!((&shop["size_limit"], &shop["retention_ms"]), (&Value::Null, &json!(9_000_000)));
    let keys: Vec<String> = (0..2_500).map(|at| format!("k {at:04}")).collect();
    let writes: Vec<Value> =
        keys.iter().map(|key| json!({ "put": { "key": key, "value": "v" } })).collect();
    api.post("/v1/batch?keyspace=shop", &json!({ "writes": writes })).ok();
    for (order, expected) in
        [("false", keys.clone()), ("true", keys.iter().rev().cloned().collect())]
    {
        let (mut next, mut seen) = (
            json!(format!("/v1/keys?keyspace=shop&prefix=k+&limit=700&reverse={order}")),
            Vec::new(),
        );
        while let Some(path) = next.as_str() {
            let page = api.ask(&format!("GET {path}"), &[], b"").ok();
            seen.extend(
                page["items"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|item| item["key"].as_str().unwrap().to_owned()),
            );
            next = page["next"].clone();
            api.ask("PUT /v1/keys/k%201250x?keyspace=shop", &[], b"later").ok();
        }
        assert!(seen == expected);
        api.ask("DELETE /v1/keys/k%201250x?keyspace=shop", &[], b"");
    }
    let lines = api.ask("GET /v1/scan?keyspace=shop&start=k+0100&values=false", &[], b"").lines();
    assert_eq!(
        (lines.len(), &lines[0]["key"], &lines[2_400]["count"]),
        (2_401, &json!("k 0100"), &json!(2_400))
    );
    assert_eq!(lines[0].get("value"), None);
    api.ask("DELETE /v1/keyspaces/shop", &[], b"");
    assert_eq!(api.ask("GET /v1/keys?keyspace=shop", &[], b"").error(), "404 no_keyspace");

    let get = json!({ "get": { "key": "t" } });
    let ops = json!([get, { "put": { "key": "t", "value": "1", "ttl_ms": 900_000 } }, get]);
    let done =
        api.post("/v1/txn", &json!({ "if": [{ "key": "t", "exists": false }], "then": ops })).ok();
    assert_eq!(
        done["results"],
        json!([null, { "key": "t", "value": "1", "version": done["version"] }])
    );
    cluster.redis(0).say("RPUSH u a");
    let items = &api.ask("GET /v1/keys", &[], b"").ok()["items"];
    assert!(
        items[0]["expires_at_ms"].is_u64()
            && items[0]["version"] == done["version"]
            && items[1]["type"] == "list"
    );
    assert_eq!(api.ask("GET /v1/keys/u", &[], b"").error(), "409 wrong_type");
    let definition =
        json!({ "prefix": "o/", "paths": ["$.a:text", "$.n:integer"], "unique": true });
    for (key, n) in [("1", 5), ("2", -3), ("3", 9)] {
        api.ask(
            &format!("PUT /v1/keys/o/{key}"),
            &[],
            format!(r#"{{"a":"x","n":{n}}}"#).as_bytes(),
        )
        .ok();
    }
    let create = || api.ask("PUT /v1/indexes/i", &[], definition.to_string().as_bytes());
    assert_eq!((&create().ok()["state"], create().error()), (&json!("ready"), "409 exists".into()));
    assert_eq!(
        api.ask("GET /v1/indexes", &[], b"").ok()["indexes"][0]["paths"],
        definition["paths"]
    );
    let find = |query: &str| api.ask(&format!("GET /v1/indexes/i/keys?{query}"), &[], b"");
    let page = find("eq=x&start=-3&reverse&limit=2").ok();
    let [cursor, at] = ["cursor", "at"].map(|name| page[name].as_str().unwrap());
    let rest = find(&format!("eq=x&start=-3&reverse&cursor={cursor}&at={at}")).ok();
    assert_eq!(
        json!([page["keys"], rest["keys"], rest["cursor"]]),
        json!([["o/3", "o/1"], ["o/2"], null])
    );
    assert_eq!(find("prefix=x&count").ok()["count"], 3);
    for wrong in ["eq2=5", "eq=x&eq2=y", "limit=0", "cursor=*"] {
        assert_eq!(find(wrong).error(), "400 invalid", "{wrong}");
    }
    api.ask("POST /v1/indexes/i/rebuild", &[], b"").ok();
    let columns: [Value; 2] = ["$.a:text", "$.n:integer"]
        .map(|name| json!({ "column": name, "readable": 3, "unreadable": 0, "example": null }));
    assert_eq!(
        api.ask("GET /v1/indexes/i/check", &[], b"").ok(),
        json!({ "ok": true, "rows": 3, "keys": 3, "wrong": [], "columns": columns })
    );
    assert_eq!(api.ask("DELETE /v1/indexes/i", &[], b"").status, 204);
    assert_eq!(find("").error(), "404 no_index");
    let sql = |body: Value| api.ask("POST /v1/sql", &[], body.to_string().as_bytes());
    sql(json!({ "sql": "CREATE TABLE o (n INTEGER) ON JSON PREFIX 'o/'" })).ok();
    let answer = sql(json!({ "sql": "SELECT n, ?, ? AS x FROM o WHERE n > \
        ?", "params": [{ "b64": "/w==" }, null, 5.5] }))
    .lines();
    assert_eq!(
        answer[..2],
        [json!({ "columns": ["n", "?", "x"] }), json!({ "row": [9, { "b64": "/w==" }, null] })]
    );
    assert_eq!((answer.len(), &answer[2]["count"]), (3, &json!(1)));
    assert_eq!(sql(json!({ "sql": "DELETE FROM o WHERE n < 9" })).lines()[1]["changed_rows"], 2);
    assert_eq!(sql(json!({ "sql": "INSERT INTO o VALUES ('o/3', 1)" })).error(), "409 duplicate");
    for wrong in ["BEGIN", "SELECT ?", "SELECT 1; COMMIT", "SELECT m FROM o"] {
        assert_eq!(sql(json!({ "sql": wrong })).error(), "400 invalid", "{wrong}");
    }
    crate::feeds::http::use_all(&api);
    // A watch has no end, and so tests of its own.
    assert_eq!(api.unused(), BTreeSet::from([json!("watch").to_string()]));
}

#[test]
fn request_with_an_idempotency_key_counts_once_at_whichever_nodes_it_arrives() {
    let cluster = Cluster::builder(3).frontends().start();
    let send = |at: usize, body: &'static [u8]| {
        Api::at(cluster.ports(at % 3).http).ask(
            "PUT /v1/keys/lock",
            &[("Idempotency-Key", "7"), ("If-None-Match", "*")],
            body,
        )
    };
    let answers: Vec<_> = thread::scope(|scope| {
        let senders: Vec<_> = (0..6).map(|at| scope.spawn(move || send(at, b"me"))).collect();
        senders.into_iter().map(|sender| sender.join().unwrap()).collect()
    });
    let stored = Api::at(cluster.ports(0).http).ask("GET /v1/keys/lock", &[], b"").ok();
    assert!(answers.iter().all(|answer| answer.ok()["version"] == stored["version"]));
    assert_eq!(
        answers.iter().filter(|answer| answer.header("idempotent-replayed").is_none()).count(),
        1
    );
    assert_eq!(cluster.redis(0).say("DEL lock"), "1");
    assert_eq!(send(1, b"me").ok()["version"], stored["version"]);
    assert_eq!(send(2, b"you").error(), "422 key_reused");
    assert_eq!(cluster.redis(0).say("DBSIZE"), "0");
}

#[test]
fn foreign_pages_and_bad_input_are_refused_and_change_nothing() {
    let cluster = Cluster::builder(1).frontends().options(&["--http-host", "kv.example"]).start();
    let (api, own) =
        (Api::at(cluster.ports(0).http), format!("http://127.0.0.1:{}", cluster.ports(0).http));
    for header in [
        ("Host", "evil.example"),
        ("Host", "localhost.evil.example"),
        ("Origin", "http://evil.example"),
        ("Origin", "null"),
        ("Origin", "http://127.0.0.1:1"),
    ] {
        assert_eq!(api.ask("PUT /v1/keys/a", &[header], b"x").error(), "403 foreign", "{header:?}");
    }
    for header in
        [("Host", "KV.example:80"), ("Host", "localhost"), ("Host", "[::1]:1"), ("Origin", &own)]
    {
        assert_eq!(api.ask("GET /v1/keys", &[header], b"").status, 200, "{header:?}");
    }
    let many = json!({ "then": vec![json!({ "delete": { "key": "a" } }); 100_001] }).to_string();
    let cases: [(&str, &[u8], &str); 12] = [
        ("PUT /v1/keys/a?keyspce=x", b"", "400 invalid"),
        ("PUT /v1/keys/a?ttl_ms=soon", b"", "400 invalid"),
        ("PUT /v1/keys/a?ttl_ms=0", b"", "400 invalid"),
        ("PUT /v1/keys/a?ttl_ms=18446744073709551615", b"", "400 invalid"),
        (&format!("PUT /v1/keys/{}", "k".repeat(9_000)), b"", "413 too_large"),
        ("GET /v1/keys?limit=0", b"", "400 invalid"),
        ("POST /v1/txn", &b"[".repeat(1_000_000), "400 invalid"),
        ("POST /v1/txn", many.as_bytes(), "413 too_large"),
        ("POST /v1/txn", br#"{"if":[{"key":"a"}]}"#, "400 invalid"),
        (
            "POST /v1/batch",
            br#"{"writes":[{"put":{"key":"a","value":{"b64":"!"}}}]}"#,
            "400 invalid",
        ),
        ("POST /v1/keys/a", b"", "405 no_method"),
        ("GET /metrics", b"", "404 no_path"),
    ];
    for (request, body, expected) in cases {
        assert_eq!(api.ask(request, &[], body).error(), expected, "{request:.40}");
    }
    let (mut stream, mut answer) =
        (TcpStream::connect(("127.0.0.1", cluster.ports(0).http)).unwrap(), [0; 12]);
    stream
        .write_all(
            b"PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999999999\r\n\r\n",
        )
        .unwrap();
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"HTTP/1.1 413");
    assert_eq!(api.ask("HEAD /", &[], b"").status, 200);
    assert_eq!(api.ask("GET /v1/keys", &[], b"").ok()["items"], json!([]));
}

#[test]
fn header_that_would_be_ignored_refuses_the_request() {
    let cluster = Cluster::builder(1).frontends().start();
    let (api, batch) =
        (Api::at(cluster.ports(0).http), br#"{"writes":[{"put":{"key":"f","value":"b"}}]}"#);
    api.ask("PUT /v1/keys/f", &[], b"0123456789").ok();
    api.ask("PUT /v1/keyspaces/shop", &[], b"");
    api.ask("PUT /v1/keys/once", &[("Idempotency-Key", "1")], b"").ok();
    let cases: [(&str, (&str, &str), &[u8]); 11] = [
        ("PUT /v1/keys/f", ("Content-Range", "bytes 2-3/10"), b"XX"),
        ("PUT /v1/keys/f", ("Content-Encoding", "gzip"), b"XX"),
        ("PUT /v1/keys/f", ("X-HTTP-Method-Override", "PATCH"), b"XX"),
        ("DELETE /v1/keys/f", ("If-Unmodified-Since", "Sat, 01 Jan 2000 00:00:00 GMT"), b""),
        ("DELETE /v1/keys/f", ("Range", "bytes=0-1"), b""),
        ("DELETE /v1/keyspaces/shop", ("If-Match", "\"17\""), b""),
        ("DELETE /v1/keyspaces/shop", ("Idempotency-Key", "2"), b""),
        ("POST /v1/batch", ("If-Match", "\"17\""), batch),
        ("POST /v1/txn", ("If-None-Match", "*"), b"{}"),
        ("DELETE /v1/keyspaces/http.system", ("Host", "localhost"), b""),
        ("PUT /v1/keyspaces/%2E%2E", ("Host", "localhost"), b""),
    ];
    for (request, header, body) in cases {
        assert_eq!(
            api.ask(request, &[header], body).error(),
            "400 invalid",
            "{request} {header:?}"
        );
    }
    assert_eq!(api.ask("GET /v1/keys/f?raw", &[], b"").body, b"0123456789");
    assert!(
        api.ask("PUT /v1/keys/f?ttl_ms=0", &[], b"").lines()[0]
            .to_string()
            .contains("never expires")
    );
    assert_eq!(api.ask("DELETE /v1/keyspaces/shop?purge", &[], b"").status, 204);
    assert!(cluster.client().undrop_keyspace("shop", "shop").is_err());

    cluster.redis(0).say("INCR f-count");
    cluster.redis(0).say("LPOP f");
    let metrics =
        crate::observed::get(&format!("127.0.0.1:{}", cluster.ports(0).admin), "/metrics").unwrap();
    for line in [
        r#"kv_port_requests_total{port="http",command="batch"} 1"#,
        r#"kv_port_errors_total{port="http",command="put"} 4"#,
        r#"kv_port_request_duration_seconds_count{port="redis",command="incr"} 1"#,
        r#"kv_port_errors_total{port="redis",command="lpop"} 1"#,
    ] {
        assert!(metrics.contains(line), "{line}");
    }
}

#[test]
fn full_disk_is_told_as_such_and_takes_deletes() {
    let mut cluster = Cluster::builder(1).frontends().start();
    Api::at(cluster.ports(0).http).ask("PUT /v1/keys/k", &[], b"v").ok();
    cluster.stop(0);
    let mut command = kv_tests::build::kv_node();
    let args = cluster
        .command(0)
        .get_args()
        .map(|it| if it == "64" { "1048576".into() } else { it.to_owned() })
        .collect::<Vec<_>>();
    command.args(args);
    cluster.start_with(0, command);
    kv_tests::wait::until("a full disk", || cluster.status(0)?.is_full.then_some(()));
    cluster.wait_until_ready();
    let api = Api::at(cluster.ports(0).http);
    api.ask("GET /v1/keys/k", &[], b"").ok();
    assert_eq!(api.ask("PUT /v1/keys/k", &[], b"w").error(), "507 full");
    assert_eq!(api.ask("PUT /v1/keys/k", &[("Idempotency-Key", "1")], b"w").error(), "507 full");
    assert_eq!(api.ask("DELETE /v1/keys/k", &[("Idempotency-Key", "2")], b"").status, 204);
}
