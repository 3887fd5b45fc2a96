//! Imports into tables and under unique indexes.

use std::fs;

use kv_tests::cluster::Cluster;

use super::{expect, kv};

#[track_caller]
fn sql(cluster: &Cluster, statement: &str) -> String {
    kv(cluster, "sql --format csv", statement, 0)
}

#[test]
fn a_file_becomes_a_table_only_if_all_of_it_is_valid() {
    let cluster = Cluster::raised(1);
    let (import, file) = ("import - --table users", "id,zip,paid\n1,007,TRUE\n2,10115,false\n");
    expect(&cluster, import, &format!("{file}1,x,true"), 2, "lines 2 and 4 have the same value");
    expect(&cluster, &format!("{import} --dry-run"), file, 0, "would create table users");
    assert_eq!(kv(&cluster, "count", "", 0), "0\n");
    expect(
        &cluster,
        import,
        file,
        0,
        "created table users (id INTEGER PRIMARY KEY, zip TEXT, paid BOOLEAN)",
    );
    assert_eq!(kv(&cluster, "get users/1", "", 0).trim(), r#"{"id":1,"zip":"007","paid":true}"#);

    expect(&cluster, import, "id,paid\n4,true\n5,maybe", 2, "line 3: \"maybe\" does not fit");
    expect(&cluster, &format!("{import} --key zip"), file, 2, "primary key is \"id\"");
    let more = r#"{"paid":true,"zip":80331,"id":3.0}"#;
    expect(&cluster, &format!("--output json {import}"), more, 0, r#""created":false"#);
    assert_eq!(
        sql(&cluster, "SELECT id, zip FROM users WHERE paid = TRUE"),
        "id,zip\n1,007\n3,80331\n"
    );

    kv(&cluster, "list push-back used/1 a", "", 0);
    kv(&cluster, "put used/2 precious", "", 0);
    for file in ["id\n0\n1", "id\n0\n2"] {
        expect(
            &cluster,
            "import - --table used",
            file,
            2,
            "line 3: its key under \"used/\" already holds",
        );
    }
    expect(&cluster, "import - --table used", "id\n0\n3", 0, "replaces the whole value");
    expect(&cluster, "import - --table used", "id\n0\n3", 0, "imported 2 rows");

    // A row replaces its hash, so an empty cell does not keep the old value.
    kv(&cluster, "hash set p:1 name Old age 9", "", 0);
    sql(&cluster, "CREATE TABLE people (name TEXT, age INTEGER) ON HASH PREFIX 'p:'");
    expect(
        &cluster,
        "import - --table People --key n",
        "n;name;age\n1;Ann;\n2;Bob;7.0",
        0,
        "imported 2 rows",
    );
    assert_eq!(sql(&cluster, "SELECT * FROM people"), "key,name,age\np:1,Ann,\np:2,Bob,7\n");
}

#[test]
fn duplicates_change_nothing_or_stop_the_import_at_their_record() {
    let cluster = Cluster::raised(1);
    kv(&cluster, "index create mail --prefix u/ --field mail:text --unique", "", 0);
    let path = cluster.path("users.csv");
    let import: String = format!("import {}", path.display());
    let write = |records: [&str; 4]| {
        let lines: String = records.map(|record| format!("hash,mail,u/{record}\n")).concat();
        fs::write(&path, format!("type,field,key,value\n{lines}")).unwrap();
    };
    write(["1,a", "2,b", "3,a", "4,d"]);
    expect(
        &cluster,
        &import,
        "",
        2,
        "lines 2 and 4 have the same value in the unique index 'mail'",
    );
    assert_eq!(kv(&cluster, "count", "", 0), "0\n");

    kv(&cluster, "hash set u/old mail c", "", 0);
    write(["1,a", "2,b", "3,c", "4,d"]);
    let printed: String = kv(&cluster, &import, "", 4);
    assert!(
        printed.contains("stopped after 2 of 4 records") && printed.contains("u/3"),
        "{printed}"
    );
    assert_eq!(kv(&cluster, "keys", "", 0), "u/1\nu/2\nu/old\n");
    kv(&cluster, "delete u/old", "", 0);
    expect(&cluster, &format!("{import} --resume"), "", 0, "imported 2 records, after 2");

    // A value that its first key gives up later in the file is no duplicate.
    write(["1,x", "2,x", "1,y", "4,a"]);
    kv(&cluster, &import, "", 0);
    assert_eq!(kv(&cluster, "index find mail", "", 0), "u/4\nu/3\nu/2\nu/1\n");
}
