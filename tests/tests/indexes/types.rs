//! Each index keeps the rules of its column types, and `index check` reports the values that they cannot read.

use std::fs;

use kv_tests::cluster::Cluster;
use serde_json::{Value, json};

use crate::prompt::Terminal;

#[test]
fn old_and_new_rules_stay_apart_through_rebuild_backup_and_restore() {
    let cluster = Cluster::start(1);
    let run = |line: &str| cluster.kv(line).succeeds().all();
    let backup_version = |name: &str| {
        run(&format!("backup {name}"));
        fs::read(cluster.path(name)).unwrap()[8]
    };
    run(r#"put o/1 {"id":7.0,"paid":true}"#);
    run(r#"put o/2 {"id":8,"paid":false}"#);
    run("index create old --prefix o/ --path $.id:integer-strict");
    assert_eq!(backup_version("old.kvb"), 2);
    run("index create new --prefix o/ --path $.id:integer --unique");
    run("index create paid --prefix o/ --path $.paid:boolean");
    run("index rebuild old");
    run("index rebuild new");
    assert_eq!(backup_version("new.kvb"), 3);
    run("restore new.kvb --only default --into copy");
    for keyspace in ["--keyspace default", "--keyspace copy"] {
        assert_eq!(run(&format!("{keyspace} index find old --from 0")), "o/2\n");
        assert_eq!(run(&format!("{keyspace} index find new --from 0")), "o/1\no/2\n");
        assert_eq!(run(&format!("{keyspace} index find paid true")), "o/1\n");
        cluster
            .kv(&format!(r#"{keyspace} put o/3 {{"id":7}}"#))
            .exits(2)
            .says("unique index 'new'");
    }
}

#[test]
fn check_reports_columns_that_match_nothing_or_are_unreadable() {
    let cluster = Cluster::start(1);
    let run = |line: &str| cluster.kv(line).succeeds().all();
    for (number, document) in
        [r#"{"age":1}"#, r#"{"age":40.5}"#, r#"{"age":null}"#, "{"].iter().enumerate()
    {
        run(&format!("put u/{number} {document}"));
    }
    run("hash set u/h age 40.5 name Ann");
    run("index create json --prefix u/ --path $.age:integer");
    run("index create hash --prefix u/ --field NAME:text --field age:integer --field name:text");
    let answer: Value = serde_json::from_str(&run("--output json index check json")).unwrap();
    let column: Value =
        json!({ "column": "$.age:integer", "readable": 1, "unreadable": 2, "example": "u/1" });
    assert_eq!(answer["columns"], json!([column]));
    let printed: String = run("index check hash");
    assert!(
        printed.contains("'NAME:text' matches nothing") && !printed.contains("'name:text'"),
        "{printed}"
    );
    assert!(
        printed.contains("'age:integer' is unreadable in 1 of 1 key, such as 'u/h'"),
        "{printed}"
    );
}

#[test]
#[ignore = "needs script"]
fn json_output_escapes_control_characters_on_a_terminal() {
    let cluster = Cluster::start(1);
    cluster.client().put("k\u{9b}\u{202e}end", "x").unwrap();
    cluster.kv("index create i --prefix k --path $:integer").succeeds();
    for command in ["--output json index find i", "--output json index check i"] {
        let shown: String = Terminal::run(command, &cluster, &cluster.path("")).see("end");
        assert!(shown.ends_with(r"k\u009b\u202e"), "{shown:?}");
    }
}
