//! Indexes on real nodes: every way of writing, bad input, and backups.

mod batches;
mod import;
mod race;
mod sqlite;
mod types;

use kv_client::blocking::Client;
use kv_client::indexes::{ColumnType, Definition, Index, Lookup, State};
use kv_client::values::ErrorKind;
use kv_client::{ClientError, Expect, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::wait;

use crate::http::api::Api;

fn by_mail(client: &Client) -> Index {
    let definition = Definition::json("by-mail", "u/").column("$.mail", ColumnType::Text).unique();
    client.create_index(&definition, |_| {}).unwrap()
}

fn user(mail: &str) -> String {
    format!(r#"{{"mail":"{mail}"}}"#)
}

#[track_caller]
fn find(client: &Client, index: &Index, lookup: &Lookup) -> Vec<String> {
    let keys = client.find(index, lookup).unwrap().keys;
    keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
}

#[track_caller]
fn is_duplicate<T: std::fmt::Debug>(result: Result<T, ClientError>) {
    let error: ClientError = result.unwrap_err();
    assert!(
        error.kind() == Some(ErrorKind::Duplicate) && error.to_string().contains("'by-mail'"),
        "{error}"
    );
}

#[test]
fn every_way_of_writing_keeps_an_index_right_and_refuses_duplicates() {
    let cluster = Cluster::builder(1).frontends().start();
    let (client, mut redis, api) =
        (cluster.client(), cluster.redis(0), Api::at(cluster.ports(0).http));
    // These have their sessions from before the index.
    client.put("u/0", user("taken")).unwrap();
    assert_eq!(redis.say("SET other 1"), "OK");
    let index: Index = by_mail(&cluster.client());
    let (taken, escaped) = (user("taken"), |mail: &str| serde_json::json!(user(mail)));

    is_duplicate(client.write_batch(
        WriteBatch::new().put("u/1", user("twice")).put("u/2", user("twice")).clone(),
    ));
    is_duplicate(client.put("u/1", taken.clone()));
    is_duplicate(client.cas("u/1", Expect::Absent, taken.clone()));
    is_duplicate(client.transact(|txn| txn.put("u/1", taken.clone())));
    let script = "return redis.call('SET', KEYS[1], ARGV[1])";
    for command in [
        &["SET", "u/1", &taken][..],
        &["APPEND", "u/1", &taken],
        &["MSET", "x", "1", "u/1", &taken],
        &["COPY", "u/0", "u/1"],
        &["EVAL", script, "1", "u/1", &taken],
    ] {
        let reply: String = format!("{:?}", redis.call(command));
        assert!(
            reply.contains("ERR another key has this value in the unique index 'by-mail'"),
            "{command:?}: {reply}"
        );
    }
    assert_eq!(api.ask("PUT /v1/keys/u/1", &[], taken.as_bytes()).error(), "409 duplicate");
    let line = |mail: &str| format!(r#"{{"key":"u/i","value":{}}}"#, escaped(mail));
    cluster.kv("import -").input(line("taken")).exits(4).says("'by-mail'");
    assert_eq!(
        (find(&client, &index, &Lookup::all()), redis.say("EXISTS x u/1")),
        (vec!["u/0".into()], "0".into())
    );

    client.put("u/1", user("a")).unwrap();
    assert!(client.cas("u/2", Expect::Absent, user("b")).unwrap().applied);
    assert_eq!(redis.ask(&["EVAL", script, "1", "u/3", &user("c")]), ["OK"]);
    assert_eq!(redis.say("RENAME u/3 u/4"), "OK");
    api.ask("PUT /v1/keys/u/5", &[], user("d").as_bytes()).ok();
    cluster.kv("import -").input(line("e")).succeeds();
    client
        .write_batch(WriteBatch::new().put("u/1", user("b")).put("u/2", user("a")).clone())
        .unwrap();
    assert_eq!(find(&client, &index, &Lookup::all()), ["u/2", "u/1", "u/4", "u/5", "u/i", "u/0"]);

    assert_eq!(redis.say("PEXPIRE u/0 50"), "1");
    wait::until("the value of an expired key is free", || client.put("u/6", taken.clone()).ok());
    assert_eq!(find(&client, &index, &Lookup::equal("taken")), ["u/6"]);
    assert!(cluster.kv("index check by-mail").succeeds().all().starts_with("ok: 6 keys"));
    wait::until("the size", || {
        cluster.kv("space u/").succeeds().all().contains("(index by-mail)  6").then_some(())
    });
}

#[test]
fn no_value_fails_a_write_and_large_hashes_are_indexed() {
    let cluster = Cluster::start(1);
    let client: Client = cluster.client();
    let index: Index = by_mail(&client);
    let values =
        ["[".repeat(1_000_000), "x".repeat(8 << 20), r#"{"mail":7}"#.into(), String::new()];
    for (number, value) in values.into_iter().enumerate() {
        client.put(format!("u/{number}"), value).unwrap();
    }
    client.list("u/list").push_back(["a"]).unwrap();
    assert_eq!(
        find(&client, &index, &Lookup::equal(kv_client::indexes::Scalar::Null)),
        ["u/0", "u/1", "u/2", "u/3"]
    );
    let (long, key) = ("\\u0000".repeat(9_000), format!("u/{}", "\0".repeat(8_000)));
    client.put(key.clone(), user(&long)).unwrap();
    is_duplicate(client.put("u/5", user(&long)));
    client.put("u/5", user(&format!("{long}x"))).unwrap();
    assert_eq!(find(&client, &index, &Lookup::equal("\0".repeat(9_000))), [key]);

    // The fields of a large hash lie in rows of their own, which a write replaces in the same entry.
    let definition = Definition::hashes("by-f", "h/").column("f500", ColumnType::Integer);
    let index: Index = client.create_index(&definition, |_| {}).unwrap();
    for number in 0..1_000 {
        client.hash("h/1").set(format!("f{number}"), format!("{number:0100}")).unwrap();
    }
    assert_eq!(find(&client, &index, &Lookup::equal(500)), ["h/1"]);
    client.hash("h/1").set("f500", "-1").unwrap();
    assert_eq!(find(&client, &index, &Lookup::all().range(..0)), ["h/1"]);
    client.delete("h/1").unwrap();
    assert!(find(&client, &index, &Lookup::all()).is_empty());
}

#[test]
fn wrong_commands_say_what_to_do() {
    let create = "index create i --prefix u/";
    let cluster = Cluster::start(1);
    cluster.kv("keyspace create loose --eventual --replicas 1").succeeds();
    cluster.kv("hash set u/1 a x").succeeds();
    cluster.kv("hash set u/2 a x").succeeds();
    for (line, words) in [
        (format!("{create} --field a"), "':text', ':integer', ':float' or ':boolean'"),
        (format!("{create} --path a.b:text"), "write it like $.a"),
        (format!("{create} --field a:text --path $.b:text"), "cannot be used with"),
        (format!("{create}{}", " --field a:text".repeat(5)), "1 to 4 columns"),
        (format!("--keyspace loose {create} --field a:text"), "keep these keys in a strict one"),
        (
            format!("{create} --field a:text --unique"),
            "the keys 'u/1' and 'u/2' have the same value",
        ),
        ("index find i".into(), "there is no index 'i'"),
        ("index drop i".into(), "there is no index 'i'"),
    ] {
        cluster.kv(&line).exits(2).says(words);
    }
    cluster.kv(&format!("{create} --field a:integer")).succeeds();
    cluster.kv(&format!("{create} --field a:integer")).exits(2).says("exists already");
    cluster.kv("index find i x").exits(2).says("column 'a' is not of type integer");
    assert_eq!(cluster.kv("index find i -5").exits(1).all(), "");
}

#[test]
fn indexes_go_with_their_keyspace_and_come_back_from_a_backup() {
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    cluster.kv("keyspace create shop").succeeds();
    let shop: Client = cluster.client().keyspace("shop").unwrap();
    shop.put("u/1", user("a")).unwrap();
    let index: Index = by_mail(&shop);
    assert!(cluster.client().indexes().unwrap().is_empty());
    let file: String = cluster.path("one.kvb").display().to_string();
    cluster.kv(&format!("backup {file}")).succeeds();

    cluster.kv("keyspace drop shop").succeeds();
    assert_eq!(shop.find(&index, &Lookup::all()).unwrap_err().kind(), Some(ErrorKind::NoKeyspace));
    cluster.kv("keyspace undrop shop").succeeds();
    assert_eq!(find(&shop, &index, &Lookup::all()), ["u/1"]);
    cluster.kv("keyspace drop shop --purge").succeeds();
    wait::until("the index is dropped", || {
        (shop.schema().unwrap().schema.indexes().count() == 0).then_some(())
    });

    other.kv(&format!("restore {file} --only shop --into market")).succeeds();
    let market: Client = other.client().keyspace("market").unwrap();
    let restored: Index = market.index("by-mail").unwrap();
    assert_eq!((&restored.definition, restored.state), (&index.definition, State::Ready));
    assert_eq!(find(&market, &restored, &Lookup::equal("a")), ["u/1"]);
    is_duplicate(market.put("u/2", user("a")));
}
