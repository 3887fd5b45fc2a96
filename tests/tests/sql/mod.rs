//! SQL on real nodes: what SQLite cannot judge, and the ways in.

mod costs;
mod http;
mod keyspaces;
mod sqlite;
mod statements;

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use kv_client::WriteBatch;
use kv_client::blocking::{Client, Session};
use kv_client::sql::{Engine, Error, Scalar};
use kv_client::values::Ttl;
use kv_tests::cluster::Cluster;

const USERS: &str = "CREATE TABLE users (name TEXT, age INTEGER) ON HASH PREFIX 'user/'";
const ORDERS: &str = "CREATE TABLE orders (total INTEGER, city TEXT PATH '$.to.city', first TEXT PATH '$.items[0]') \
    ON JSON PREFIX 'o/'";

fn started() -> (Cluster, Client, Session) {
    let cluster = Cluster::start(1);
    let (client, mut sql): (Client, Session) = (cluster.client(), cluster.client().sql());
    [USERS, ORDERS].into_iter().for_each(|table| _ = sql.query(table, &[]).unwrap());
    (cluster, client, sql)
}

#[track_caller]
fn texts(sql: &mut Session, text: &str) -> Vec<String> {
    sql.query(text, &[]).unwrap().typed().unwrap()
}

#[track_caller]
fn refused(sql: &mut Session, text: &str, words: &str) {
    let error: Error = sql.query(text, &[]).and_then(|rows| rows.all()).expect_err(text);
    assert!(error.to_string().contains(words), "{text}: {error}");
}

#[test]
fn update_keeps_all_else_of_a_value_and_is_whole_or_nothing() {
    let (_cluster, client, mut sql) = started();
    client.put("o/1", r#"{ "big": 1e999, "total": 1, "to": {"zip": 7} }"#).unwrap();
    client.hash("user/1").set("other", "kept").unwrap();
    for key in ["o/1", "user/1"] {
        client.key(key).expire(Duration::from_secs(600)).unwrap();
    }
    let injection: Scalar = "\"'); --".into();
    sql.query(
        "UPDATE orders SET total = total + ?, city = ?, first = 'tea'",
        &["2".into(), injection],
    )
    .unwrap();
    assert_eq!(
        sql.query("UPDATE users SET age = 3, name = NULL WHERE key = 'user/1'", &[])
            .unwrap()
            .changed_count(),
        Some(1)
    );
    let written: &str =
        r#"{ "big": 1e999, "total": 3, "to": {"zip": 7,"city":"\"'); --"} ,"items":["tea"]}"#;
    assert_eq!(texts(&mut sql, "SELECT value FROM keys WHERE type = 'string'"), [written]);
    assert_eq!(client.hash("user/1").get("other").unwrap().unwrap(), "kept");
    assert!(
        ["o/1", "user/1"]
            .into_iter()
            .all(|key| matches!(client.key(key).ttl().unwrap(), Ttl::Left(_)))
    );

    client.put("o/2", "no JSON").unwrap();
    client.list("o/3").push_back(["no row"]).unwrap();
    refused(&mut sql, "UPDATE orders SET total = 9", "key 'o/2': its value is not a JSON");
    refused(&mut sql, "UPDATE orders SET total = total / 2.0 WHERE total > 0", "found 1.5");
    refused(
        &mut sql,
        "INSERT INTO orders (key) VALUES ('o/0'), ('o/3')",
        "key 'o/3': it already exists",
    );
    refused(&mut sql, "INSERT INTO users (key) VALUES ('user/2')", "one field");
    assert_eq!(
        texts(&mut sql, "SELECT key || '=' || ifnull(total, -1) FROM orders"),
        ["o/1=3", "o/2=-1"]
    );

    let mut batch = WriteBatch::new();
    (0..10_000).for_each(|number| _ = batch.put(format!("o/x{number}"), "{}"));
    client.write_batch(batch).unwrap();
    refused(&mut sql, "DELETE FROM orders", "at most 10000 rows");
    assert_eq!(
        sql.query("DELETE FROM keys WHERE key LIKE 'O/X1%'", &[]).unwrap().changed_count(),
        Some(1_111)
    );
    let mut small: Session = client.sql_with(&Engine::new(2 << 20));
    refused(&mut small, "SELECT * FROM orders ORDER BY length(key)", "2 MiB");
    refused(&mut small, "SELECT key, count(*) FROM orders GROUP BY key", "2 MiB");
    assert_eq!(
        texts(&mut small, "SELECT key FROM orders ORDER BY length(key) DESC, key LIMIT 1"),
        ["o/x2000"]
    );
}

#[test]
fn transaction_that_has_failed_takes_no_further_statements() {
    let (_cluster, client, mut sql) = started();
    for text in ["BEGIN", "INSERT INTO users VALUES ('user/1', 'ann', 30)"] {
        sql.query(text, &[]).unwrap();
    }
    refused(&mut sql, "SELECT nam FROM users", "did you mean 'name'");
    assert_eq!(texts(&mut sql, "SELECT type FROM keys"), ["hash"]);
    refused(
        &mut sql,
        "INSERT INTO users VALUES ('user/2', 'bob', 1), ('user/1', 'ann', 30)",
        "exists",
    );
    refused(&mut sql, "INSERT INTO users VALUES ('user/3', 'cy', 1)", "end it with ROLLBACK");
    refused(&mut sql, "COMMIT", "rolled back");
    assert!(texts(&mut sql, "SELECT key FROM keys").is_empty());
    for text in ["BEGIN", "DELETE FROM users"] {
        sql.query(text, &[]).unwrap();
    }
    drop(sql);
    client.hash("user/1").set("name", "free").unwrap();
}

#[test]
fn plans_use_keys_and_indexes_and_outlast_them() {
    let (_cluster, client, mut sql) = started();
    let long = |end: u32| format!("{}{end}", "x".repeat(1_100));
    for number in 0..400 {
        let name: String = if number < 10 { long(number) } else { format!("n{number}") };
        sql.query(
            "INSERT INTO users VALUES (?, ?, ?)",
            &[format!("user/{number:03}").into(), name.into(), i64::from(number).into()],
        )
        .unwrap();
    }
    for text in [
        "CREATE INDEX by_age ON users (age)",
        "CREATE UNIQUE INDEX by_name ON users (name)",
        "CREATE INDEX IF NOT EXISTS BY_AGE ON users (age)",
    ] {
        sql.query(text, &[]).unwrap();
    }
    for (query, way, examined_max) in [
        ("WHERE key = 'user/007' AND age > 1", "keys 1", 1),
        ("WHERE key >= 'user/390'", "range below 'user/'", 10),
        ("WHERE age IN (3, 4.0) AND name <> ''", "index by_age, 2 ranges", 2),
        ("WHERE name LIKE 'N39%'", "index by_name, 2 ranges", 11),
        ("WHERE 395.5 < age", "index by_age", 5),
        ("ORDER BY age DESC LIMIT 3", "index by_age, backward", 100),
        ("WHERE age + 1 = 3", "scan below 'user/'; the nodes filter", 400),
    ] {
        let steps: Vec<(String, String, u64, u64, f64)> = sql
            .query(&format!("EXPLAIN ANALYZE SELECT * FROM users {query}"), &[])
            .unwrap()
            .typed()
            .unwrap();
        let (step, detail, examined_count, ..) = &steps[0];
        assert!(
            format!("{step} {detail}").starts_with(way)
                && (1..=examined_max).contains(examined_count),
            "{query}: {steps:?}"
        );
        assert!(steps.iter().all(|step| step.0 != "sort"), "{query}: {steps:?}");
    }
    // The index has these in the order of their hashes.
    assert_eq!(
        texts(&mut sql, "SELECT name FROM users ORDER BY name DESC LIMIT 4"),
        [9, 8, 7, 6].map(long)
    );
    refused(&mut sql, "UPDATE users SET name = 'n11' WHERE age = 12", "'by_name'");
    client.drop_index("by_age").unwrap();
    let rows: Vec<BTreeMap<String, u8>> =
        sql.query("SELECT age FROM users WHERE age = ?", &[17.into()]).unwrap().typed().unwrap();
    assert_eq!(rows, [BTreeMap::from([("age".to_owned(), 17)])]);
    assert_matches!(
        sql.query("SELECT age FROM users", &[]).unwrap().typed::<u8>(),
        Err(Error::Row(_))
    );
    client.sql().query("DROP TABLE users", &[]).unwrap();
    refused(&mut sql, "SELECT 1 FROM users", "no table 'users'");
}

#[test]
fn command_takes_files_as_people_save_them_and_keeps_text_as_text() {
    let (cluster, ..) = started();
    let script: &str = "\u{feff}-- people\r\ninsert into Users values ('user/1', '=1+1', -3),\r\n ('user/2', \
        'a,\"b\";', NULL); /* ; */;\r\nselect NAME, age from users";
    let utf16: Vec<u8> = script.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(cluster.path("people.sql"), utf16).unwrap();
    let printed = cluster.kv("sql --format csv --file people.sql").succeeds();
    assert_eq!(printed.stdout, "NAME,age\n$'=1+1',-3\n\"a,\"\"b\"\";\",\n");
    assert_eq!(printed.stderr, "2 rows changed\n");
    let query: &str = "SELECT ?2 AS z, age FROM users WHERE age = ?1";
    assert_eq!(
        cluster
            .kv("sql")
            .args([query, "--param", "-3", "--param", "\x1b", "--output", "json"])
            .succeeds()
            .stdout,
        "{\"z\":\"\\u001b\",\"age\":-3}\n"
    );
    assert!(
        !cluster
            .kv("sql")
            .args([query, "--param", "-3", "--param", "\x1b"])
            .succeeds()
            .stdout
            .contains('\x1b')
    );

    cluster.kv("sql").input("DELETE FROM users;\nSELECT FROM").exits(2).says("line 2, column 8");
    cluster.kv("sql").input("BEGIN; DELETE FROM users").exits(2).says("without COMMIT");
    let script = "UPDATE users SET age = 1;\nINSERT INTO users VALUES ('user/1', 'a', 1)";
    cluster.kv("sql").input(script).exits(4).says("line 2: stopped after 1 committed change");

    let other = Cluster::start(1);
    cluster.kv("backup all.kvb").succeeds();
    other.kv("restore").arg(cluster.path("all.kvb")).succeeds();
    assert_eq!(
        other.kv("sql").arg("SELECT sum(age) AS n FROM users").succeeds().stdout,
        "n\n2\n(1 row)\n"
    );
}
