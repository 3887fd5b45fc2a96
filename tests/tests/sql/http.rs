//! SQL transactions over HTTP.

use std::thread;

use kv_tests::cluster::Cluster;
use serde_json::{Value, json};

use crate::http::api::{Answer, Api};

/// Acquires the lock `job`, and returns its fencing token.
pub(super) fn hold_lock(api: &Api) -> String {
    let lease: Value = api.ask("POST /v1/leases?ttl_ms=600000", &[], b"").ok();
    let request: String = format!("POST /v1/locks/job?lease={}", lease["lease"].as_str().unwrap());
    api.ask(&request, &[], b"").ok()["token"].as_str().unwrap().to_owned()
}

#[test]
fn statements_of_a_request_commit_together_once_and_under_their_lock() {
    let cluster = Cluster::builder(1).frontends().start();
    let (port, api) = (cluster.ports(0).http, Api::at(cluster.ports(0).http));
    let sql = |text: &str| api.post("/v1/sql", &json!({ "sql": text }));
    sql("CREATE TABLE t (n INT) ON JSON PREFIX 't/'").ok();
    sql("INSERT INTO t VALUES ('t/a', 100); INSERT INTO t VALUES ('t/b', 0)").ok();
    assert!(sql("CREATE TABLE u (m INT) PREFIX 't/'").lines()[1]["warnings"][0].is_string());

    // The shared locks of the SELECT make concurrent requests deadlock, so that some run again.
    let transfer: Value = json!({ "statements": [
        { "sql": "SELECT sum(n) AS total FROM t" },
        { "sql": "UPDATE t SET n = n - ? WHERE key = 't/a'; UPDATE t SET n = n + ? WHERE key = 't/b'", "params": [5] },
    ] });
    let send = |key: &str, body: &Value| {
        Api::at(port).ask("POST /v1/sql", &[("Idempotency-Key", key)], body.to_string().as_bytes())
    };
    let answers: [Answer; 4] = thread::scope(|scope| {
        ["x", "x", "y", "z"]
            .map(|key| scope.spawn(|| send(key, &transfer)))
            .map(|sender| sender.join().unwrap())
    });
    let lines: Vec<Value> = answers[0].lines();
    assert_eq!(
        lines[1..3],
        [json!({ "row": [100] }), json!({ "statement": 1, "count": 1, "changed_rows": null })]
    );
    assert_eq!(lines[7]["changed_rows"], 2);
    assert_eq!(lines, answers[1].lines());
    assert_eq!(
        answers.iter().filter(|answer| answer.header("idempotent-replayed").is_some()).count(),
        1
    );
    assert_eq!(send("x", &json!({ "sql": "DELETE FROM t" })).error(), "422 key_reused");
    // A read neither stores nor looks up a receipt.
    assert_eq!(send("x", &json!({ "sql": "SELECT 1" })).lines()[1], json!({ "row": [1] }));

    for (second, error, words) in [
        ("INSERT INTO t VALUES ('t/a', 1)", "409 duplicate", "statement 2: key 't/a'"),
        ("SELECT m FROM t", "400 invalid", "statement 2: line 1"),
        ("ROLLBACK", "400 invalid", "omit BEGIN"),
        ("DROP TABLE t", "400 invalid", "cannot be combined"),
        ("SELECT ?, ?", "400 invalid", "list them in"),
        ("SELECT ?1, ?1, ?1, ?1, ?1 FROM t", "413 too_large", "4 MiB"),
    ] {
        let params: Vec<String> = Vec::from_iter(second.contains('?').then(|| "x".repeat(500_000)));
        let answer: Answer =
            send("w", &json!({ "sql": format!("UPDATE t SET n = 0; {second}"), "params": params }));
        assert_eq!(answer.error(), error);
        assert!(
            answer.lines()[0]["message"].as_str().unwrap().contains(words),
            "{:?}",
            answer.lines()
        );
    }
    let token: String = hold_lock(&api);
    let increment: Value = json!({ "sql": "UPDATE t SET n = n + 1 WHERE key = 't/b' RETURNING n" });
    let guarded = |token: &str| api.post(&format!("/v1/sql?lock=job&token={token}"), &increment);
    assert_eq!(guarded("1").error(), "412 not_holder");
    assert_eq!(guarded(&token).lines()[1], json!({ "row": [16] }));
    cluster.kv("sql --guard job:1").arg("DELETE FROM t").exits(1);
    let guard: String = format!("job:{token}");
    assert_eq!(
        cluster.kv("sql --guard").args([&guard, "DELETE FROM t"]).succeeds().stdout,
        "2 rows changed\n"
    );
}
