//! Files that an importer could misread, and commands that could hide a result.

use std::fs;

use kv_tests::process::Process;
use kv_tests::wait;

use super::{sql, start};

#[test]
fn an_expired_record_leaves_the_live_key_alone() {
    let cluster = start();
    cluster.kv("").input("hash set h a 1 b 2\nput s live\n").succeeds();
    let records = r#"{"key":"h","type":"hash","field":"z","value":"old","expires":"2020-01-01T00:00:00Z"}
{"key":"s","value":"old","expires":"2020-01-01T00:00:00Z"}"#;
    cluster.kv("import - --format jsonl").input(records).succeeds().says("expired");
    cluster.kv("hash fields h").succeeds().prints("a\t1\nb\t2\n");
    cluster.check_values(&[("s", Some("live"))]);
    let list = r#"{"key":"l","type":"list","field":0,"value":"old","expires":"2020-01-01T00:00:00Z"}
{"key":"l","type":"list","field":1,"value":"old"}"#;
    cluster.kv("import - --format jsonl").input(list).exits(2).says("only some elements");
}

#[test]
fn skipping_the_default_ttl_keeps_the_ttl_of_a_collection() {
    let cluster = start();
    cluster.kv("keyspace create cache --default-ttl 1000s").succeeds();
    let kv = |line: &str| cluster.kv(&format!("--keyspace cache {line}"));
    kv("").input("sets add old m\nexpire old 500s\n").succeeds();
    let records = r#"{"key":"old","type":"set","value":"n"}
{"key":"new","type":"set","value":"n"}"#;
    kv("import - --format jsonl --no-default-ttl").input(records).succeeds();
    let exported: String = kv("export - --format jsonl").succeeds().stdout;
    for line in exported.lines() {
        assert_eq!(line.contains("expires"), line.contains("\"old\""), "{exported}");
    }
    assert_eq!(exported.lines().count(), 3, "{exported}");
    let records = "key,value,type,expires\nown,a,set,2100-01-01T00:00:00Z\nown,b,set,\n";
    kv("import - --format csv --no-default-ttl").input(records).succeeds();
    kv("ttl own").succeeds().says("days");
}

#[test]
fn a_row_that_could_be_the_header_stops_the_import() {
    let cluster = start();
    let import = |options: &str, content: &str| {
        cluster.kv("import - --format csv").line(options).input(content)
    };
    import("--table t", "name,,type\nann,x,id\nbob,y,z\n").exits(2).says("--key");
    import("--table t", "name;type;\nann;id;x\nbob;y;z\n").exits(2).says("--key");
    import("--table t", "a1,Ann,ID\na2,Bob,CA\n").exits(2).says("--key");
    import("--table t", "1,Ann,ID\n2,Bob,CA\n").exits(2).says("--key");
    import("--table t", "1,Ann,\nid,name,zip\n2,Bob,5\n").exits(2).says("look like rows");
    import("--table known", "id,name\n1,Ann\n").succeeds();
    import("--table known", "3,Cy\nid,name\n2,Bob\n").exits(2).says("look like rows");
    cluster.kv("import - --no-header").input("sep=;\nalone;1\n").succeeds();
    cluster.kv("get sep=").exits(1);
    cluster.kv("import - --no-header").input("SEP=: \nprice:1,50\n").succeeds();
    cluster.kv("get price").succeeds().prints("1,50\n");
    let twice = r#"{"key":"a","value":{"b64":"QQ==","b64":"Qg=="}}"#;
    cluster.kv("import - --format jsonl").input(twice).exits(2).says("appears twice");
    import("", "key,value,type,field,expires\nh,1,hash,f,\nh,2,,,2001-01-01T00:00:00Z\n")
        .exits(2)
        .says("has expired");
    let twice = r#"{"key":"a","value":"1","key":"b"}"#;
    cluster.kv("import - --format jsonl").input(twice).exits(2).says("appears twice");
    import("", "name,kind\nx,y\nkey,value\nc,d\n").exits(2).says("look like rows");
    for rows in [
        "a,1\n",
        "a,1\nb,2\n\n",
        "a,1\nnote\n",
        "a;1\n",
        "a,\n",
        "a,1\nb,2\nc,3\n\n",
        "a,1\nb,2\nc,3\nz,\n",
    ] {
        import("", &format!("{rows}key,value,expires\nc,d,\n")).exits(2).says("look like rows");
    }
    import("--key key --value value --output json", "a,1\nkey,value\nc,d\n")
        .succeeds()
        .says("skipped 1 line");
    import("--table t", "sku,qty\na,1\nb,2\n\nid,name,x\n1,a,b\n").exits(2).says("--key");
    import("--table t", "ann,2020-01-01\nbob,2020-02-01\n").exits(2).says("--key");
    import("--table t", "ann,127.0.0.1\nbob,127.0.10.20\n").exits(2).says("--key");
    import("", "Sales, 2024\nkey,value\nc,d\n").succeeds();
    import("", "All settings,\nby Ann, today\n\nkey,value\nc,d\n").succeeds();
    import("", "key,value\na,1\nvalue,key\n2,b\n").exits(2).says("a second time");
    import("", "key,value,expires\nq,old,\nq,new,2020-01-01T00:00:00Z\n")
        .exits(2)
        .says("line 3 replaces");
    let fields =
        "key,value,type,field,field_expires\nh,old,hash,f,\nh,new,hash,f,2020-01-01T00:00:00Z\n";
    import("", fields).exits(2).says("line 3 replaces");
    import("--table t", "Report,,\nid,name,state\n1,Ann,ID\n").succeeds();
    import("--table u --key id", "Report,,Page 1\nid,name,state\n1,Ann,ID\n").succeeds();
}

#[test]
fn a_table_import_has_all_rows_or_stops() {
    let cluster = start();
    let import = |name: &str, content: &str, options: &str| {
        fs::write(cluster.path(name), content).unwrap();
        cluster.kv(&format!("import {name} --table {} {options}", &name[..1]))
    };
    import("a.csv", ",name,state\n0,Ann,ID\n1,Bob,CA\n2,Cy,NY\n", "").succeeds();
    sql(&cluster, "SELECT name FROM a").succeeds().prints("name\nAnn\nBob\nCy\n");
    import("b.csv", "name,cols\nann,a\nbob,b\ncy,x|id|y\ndi,p|q|r\n", "").succeeds();
    sql(&cluster, "SELECT count(*) AS n FROM b").succeeds().prints("n\n4\n");
    let quotes: &str = "id\tname\n1\t\"Weird Al\n2\tBob\n3\t12\"\n";
    import("c.tsv", quotes, "").exits(2).says("--quotes");
    import("c.tsv", quotes, "--quotes literal").succeeds();
    sql(&cluster, "SELECT count(*) AS n FROM c").succeeds().prints("n\n3\n");
}

#[test]
fn a_batch_reports_a_line_that_was_not_applied() {
    let cluster = start();
    cluster.kv("put done/1 x").succeeds();
    let batch = |options: &str| {
        cluster.kv("batch").line(options).input("put done/1 y --nx\ncounter add bal 30\n")
    };
    batch("").succeeds().says("not applied").says("if-absent");
    assert_eq!(batch("--output json").succeeds().json()["not_applied"], serde_json::json!([1]));
    cluster.check_values(&[("done/1", Some("x")), ("bal", Some("60"))]);
}

#[test]
fn conditions_and_listings_know_all_types() {
    let cluster = start();
    cluster.kv("").input("hash set k/hash a 1\nput k/string v\n").succeeds();
    cluster.kv("batch").input("if-absent k/hash\nput wrong 1\n").exits(1);
    cluster.kv("txn --file -").input("keys k/\n").succeeds().says("k/hash").says("k/string");
    let scanned = cluster.kv("txn --file -").input("scan --prefix k/\n").succeeds();
    assert!(
        !scanned.stdout.contains("k/hash") && scanned.stderr.contains("keys"),
        "{}",
        scanned.all()
    );
    let api = crate::http::api::Api::at(cluster.ports(0).http);
    let plan = serde_json::json!({
        "if": [{ "key": "k/hash", "exists": true }],
        "then": [{ "put": { "key": "right", "value": "1" } }],
    });
    api.post("/v1/txn", &plan).ok();
    cluster.check_values(&[("wrong", None), ("right", Some("1"))]);
}

#[test]
fn a_watch_command_gets_the_value_from_a_keys_only_feed() {
    let cluster = start();
    cluster.kv("feed on --keys-only").succeeds();
    let before = cluster.client().put("other", "1").unwrap();
    let watch = cluster
        .kv(&format!("watch cfg --after {} -- sh -c", before.0))
        .arg("cat >new; mv new app.conf");
    let _watch = Process::start_with_output(watch.into_command(), &cluster.path("watch.log"));
    cluster.kv("put cfg hello").succeeds();
    assert_eq!(
        wait::until("the command has run", || fs::read_to_string(cluster.path("app.conf")).ok()),
        "hello"
    );
}
