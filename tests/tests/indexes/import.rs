//! Imports into tables and under unique indexes.

use std::fs;

use kv_tests::cluster::Cluster;

#[track_caller]
fn sql(cluster: &Cluster, statement: &str) -> String {
    cluster.kv("sql --format csv").input(statement).succeeds().all()
}

#[test]
fn a_file_becomes_a_table_only_if_all_of_it_is_valid() {
    let cluster = Cluster::start(1);
    let (import, file) = ("import - --table users", "id,zip,paid\n1,007,TRUE\n2,10115,false\n");
    cluster
        .kv(import)
        .input(format!("{file}1,x,true"))
        .exits(2)
        .says("lines 2 and 4 have the same value");
    cluster
        .kv(&format!("{import} --dry-run"))
        .input(file)
        .succeeds()
        .says("would create table users");
    assert_eq!(cluster.kv("count").succeeds().all(), "0\n");
    cluster
        .kv(import)
        .input(file)
        .succeeds()
        .says("created table users (id INTEGER PRIMARY KEY, zip TEXT, paid BOOLEAN)");
    assert_eq!(
        cluster.kv("get users/1").succeeds().all().trim(),
        r#"{"id":1,"zip":"007","paid":true}"#
    );

    cluster
        .kv(import)
        .input("id,paid\n4,true\n5,maybe")
        .exits(2)
        .says("line 3: \"maybe\" does not fit");
    cluster.kv(&format!("{import} --key zip")).input(file).exits(2).says("primary key is \"id\"");
    let more = r#"{"paid":true,"zip":80331,"id":3.0}"#;
    cluster
        .kv(&format!("--output json {import}"))
        .input(more)
        .succeeds()
        .says(r#""created":false"#);
    assert_eq!(
        sql(&cluster, "SELECT id, zip FROM users WHERE paid = TRUE"),
        "id,zip\n1,007\n3,80331\n"
    );

    cluster.kv("list push-back used/1 a").succeeds();
    cluster.kv("put used/2 precious").succeeds();
    for file in ["id\n0\n1", "id\n0\n2"] {
        cluster
            .kv("import - --table used")
            .input(file)
            .exits(2)
            .says("line 3: its key under \"used/\" already holds");
    }
    cluster
        .kv("import - --table used")
        .input("id\n0\n3")
        .succeeds()
        .says("replaces the whole value");
    cluster.kv("import - --table used").input("id\n0\n3").succeeds().says("imported 2 rows");

    // A row replaces its hash, so an empty cell does not keep the old value.
    cluster.kv("hash set p:1 name Old age 9").succeeds();
    sql(&cluster, "CREATE TABLE people (name TEXT, age INTEGER) ON HASH PREFIX 'p:'");
    cluster
        .kv("import - --table People --key n")
        .input("n;name;age\n1;Ann;\n2;Bob;7.0")
        .succeeds()
        .says("imported 2 rows");
    assert_eq!(sql(&cluster, "SELECT * FROM people"), "key,name,age\np:1,Ann,\np:2,Bob,7\n");
}

#[test]
fn duplicates_change_nothing_or_stop_the_import_at_their_record() {
    let cluster = Cluster::start(1);
    cluster.kv("index create mail --prefix u/ --field mail:text --unique").succeeds();
    let path = cluster.path("users.csv");
    let import: String = format!("import {}", path.display());
    let write = |records: [&str; 4]| {
        let lines: String = records.map(|record| format!("hash,mail,u/{record}\n")).concat();
        fs::write(&path, format!("type,field,key,value\n{lines}")).unwrap();
    };
    write(["1,a", "2,b", "3,a", "4,d"]);
    cluster
        .kv(&import)
        .exits(2)
        .says("lines 2 and 4 have the same value in the unique index 'mail'");
    assert_eq!(cluster.kv("count").succeeds().all(), "0\n");

    cluster.kv("hash set u/old mail c").succeeds();
    write(["1,a", "2,b", "3,c", "4,d"]);
    cluster.kv(&import).exits(4).says("stopped after 2 of 4 records").says("u/3");
    assert_eq!(cluster.kv("keys").succeeds().all(), "u/1\nu/2\nu/old\n");
    cluster.kv("delete u/old").succeeds();
    cluster.kv(&format!("{import} --resume")).succeeds().says("imported 2 records, after 2");

    // A value that its first key gives up later in the file is no duplicate.
    write(["1,x", "2,x", "1,y", "4,a"]);
    cluster.kv(&import).succeeds();
    assert_eq!(cluster.kv("index find mail").succeeds().all(), "u/4\nu/3\nu/2\nu/1\n");
}
