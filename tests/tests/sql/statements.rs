//! Table definitions, unreadable values and plans, through `kv sql`.

use kv_tests::cluster::Cluster;

use super::USERS;

/// The rows of the last statement in CSV, separated by spaces.
#[track_caller]
fn rows(cluster: &Cluster, text: &str) -> String {
    cluster
        .kv("sql --format csv")
        .arg(text)
        .succeeds()
        .stdout
        .lines()
        .skip(1)
        .collect::<Vec<&str>>()
        .join(" ")
}

#[track_caller]
fn rejected(cluster: &Cluster, text: &str, words: &str) {
    let output = cluster.kv("sql").arg(text).output();
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(words),
        "{text}: {output:?}"
    );
}

#[test]
fn writes_keep_unreadable_values_until_they_are_repaired() {
    let cluster = &Cluster::start(1);
    for number in [2, 3] {
        cluster.kv(&format!("hash set HASH/{number} age 40.5 n {number}")).succeeds();
        cluster.kv(&format!(r#"put JSON/{number} {{"age":40.5,"n":{number}}}"#)).succeeds();
    }
    for source in ["HASH", "JSON"] {
        let on = |text: &str| text.replace('$', source);
        rows(
            cluster,
            &on(
                "CREATE TABLE $ (age INT, n INT) ON $ PREFIX '$/'; INSERT INTO $ VALUES ('$/1', 7, 1)",
            ),
        );
        for text in [
            "UPDATE $ SET age = age + 1",
            "UPDATE $ SET age = 0 WHERE key = '$/2'",
            "UPDATE $ SET n = age",
            "UPDATE $ SET n = 0 WHERE coalesce(age, 0) < 18",
            "UPDATE $ SET age = age + 1 WHERE unreadable(age) IS NOT NULL",
            "INSERT INTO $ VALUES ('$/2', 1, 1) ON CONFLICT DO UPDATE SET age = excluded.age",
            "DELETE FROM $ WHERE age IS NULL",
            "DELETE FROM $ WHERE age IS NOT 7 AND n = 2",
            "DELETE FROM $ WHERE age IS NULL OR unreadable(age) = 'n/a'",
            "DELETE FROM $ ORDER BY age LIMIT 1",
        ] {
            rejected(
                cluster,
                &on(text),
                &on("key '$/2': column 'age' cannot read '40.5' as INTEGER"),
            );
        }
        for (text, expected) in [
            ("SELECT age, unreadable(age), n FROM $", "7,,1 ,40.5,2 ,40.5,3"),
            (
                "UPDATE $ SET n = n WHERE age IS NULL AND unreadable(age) IS NOT NULL RETURNING n",
                "2 3",
            ),
            ("UPDATE $ SET n = n WHERE age IS NULL OR unreadable(age) = '40.5' RETURNING n", "2 3"),
            ("UPDATE $ SET n = n * 10 RETURNING age, n", "7,10 ,20 ,30"),
            ("UPDATE $ SET age = age + 1 WHERE unreadable(age) IS NULL RETURNING age", "8"),
            ("DELETE FROM $ WHERE n > 20 AND (age IS NULL OR n = 30) RETURNING n", "30"),
            (
                "UPDATE $ SET age = coalesce(age, round(CAST(unreadable(age) AS REAL))) RETURNING age",
                "8 41",
            ),
        ] {
            assert_eq!(rows(cluster, &on(text)), expected, "{source}: {text}");
        }
    }
    rows(cluster, "CREATE TABLE nested (x INT PATH '$.a.x')");
    for value in ["42", "[1,2]", r#"{"a":"keep"}"#] {
        cluster.kv(&format!("put nested/1 {value}")).succeeds();
        rejected(cluster, "DELETE FROM nested WHERE x IS NULL", "that can hold column 'x'");
    }
    cluster.kv(r#"put nested/2 {"a":null}"#).succeeds();
    let delete = "DELETE FROM nested WHERE x IS NULL OR key = 'nested/1' RETURNING key";
    assert_eq!(rows(cluster, delete), "nested/1 nested/2");
}

#[test]
fn new_tables_read_booleans_and_each_index_serves_only_its_own_rules() {
    let cluster = &Cluster::start(1);
    cluster.kv(r#"put new/1 {"paid":true,"qty":2.0}"#).succeeds();
    // As an earlier release has stored it.
    let old = r#"CREATE TABLE "old" ("paid" INTEGER, "qty" INTEGER) ON JSON PREFIX 'new/'"#;
    rows(cluster, "CREATE TABLE old (paid INT)");
    cluster.kv("--keyspace kv.system put table/default/old").arg(old).succeeds();
    rows(cluster, "CREATE INDEX v1 ON old (qty)");
    rejected(cluster, "UPDATE old SET paid = TRUE", "cannot read 'true'");
    rows(cluster, "CREATE TABLE new (paid BOOLEAN, qty INT)");
    assert_eq!(rows(cluster, "SELECT * FROM new WHERE qty = 2 AND paid = TRUE"), "new/1,1,2");
    assert_eq!(
        rows(cluster, "CREATE INDEX v2 ON new (qty); SHOW INDEXES FROM new"),
        "v1,new,$.qty:integer-strict,0,no matching column v2,new,qty,0,ready"
    );
    for (table, plan, found) in [("old", "v1;", ""), ("new", "v2;", "2")] {
        let query: String = format!("SELECT qty FROM {table} WHERE qty = 2");
        assert!(rows(cluster, &format!("EXPLAIN {query}")).contains(plan));
        assert_eq!(rows(cluster, &query), found);
    }
    rows(cluster, "UPDATE new SET paid = NOT paid, qty = qty + 1");
    assert_eq!(cluster.kv("get new/1").succeeds().stdout.trim(), r#"{"paid":false,"qty":3}"#);
    rejected(cluster, "UPDATE new SET paid = 2", "only TRUE, FALSE");

    rejected(
        cluster,
        "ALTER TABLE old ADD COLUMN sent BOOLEAN",
        "strict types of an earlier release",
    );
    rows(
        cluster,
        "ALTER TABLE old ADD COLUMN size SMALLINT; ALTER TABLE old ADD IF NOT EXISTS size INT",
    );
    assert_eq!(
        cluster.kv("--keyspace kv.system get table/default/old").succeeds().stdout.trim(),
        r#"CREATE TABLE "old" ("paid" INTEGER, "qty" INTEGER, "size" INTEGER) ON JSON PREFIX 'new/'"#
    );
}

#[test]
fn primary_key_forms_the_key_and_not_null_binds_writes() {
    let cluster = &Cluster::start(1);
    rows(
        cluster,
        "CREATE TABLE t (id INT PRIMARY KEY, name VARCHAR(4) NOT NULL); INSERT INTO t VALUES (1, 'ann')",
    );
    assert_eq!(cluster.kv("get t/1").succeeds().stdout.trim(), r#"{"id":1,"name":"ann"}"#);
    assert_eq!(
        rows(cluster, "DESCRIBE t"),
        "id,INTEGER,PRIMARY KEY,key name,TEXT,NOT NULL,$.name:text"
    );
    cluster.kv(r#"put t/2 {"id":1}"#).succeeds();
    cluster.kv("put t/01 {}").succeeds();
    assert_eq!(rows(cluster, "SELECT key, * FROM t"), "t/1,1,ann t/2,2,");
    assert_eq!(rows(cluster, "DELETE FROM t WHERE id IS NULL RETURNING key"), "");
    let upsert = "INSERT INTO t VALUES (1, 'al') ON CONFLICT (id) DO UPDATE SET id = excluded.id, name = excluded.name";
    assert_eq!(rows(cluster, &format!("{upsert} RETURNING *")), "1,al");
    cluster.kv("list push-back t/9 a").succeeds();
    for (text, words) in [
        ("INSERT INTO t VALUES (9, '') ON CONFLICT DO NOTHING", "another data type"),
        ("INSERT INTO t VALUES (1, '') ON CONFLICT DO UPDATE SET id = 2", "only once"),
        ("INSERT INTO t VALUES ('true', '')", "TRUE or FALSE without quotes"),
        ("SELECT key FROM keys WHERE expires < now()", "unixepoch() * 1000"),
        ("INSERT INTO t VALUES (1.0, 'bob')", "already exists"),
        ("INSERT INTO t VALUES (NULL, 'bob')", "'id' cannot be NULL"),
        ("INSERT INTO t VALUES (3, NULL)", "'name' cannot be NULL"),
        ("INSERT INTO t (id) VALUES (3)", "needs the column 'name'"),
        ("INSERT INTO t (key, id, name) VALUES ('t/4', 3, '')", "formed from 'id'"),
        ("UPDATE t SET name = NULL", "'name' cannot be NULL"),
        ("UPDATE t SET id = 5", "only once"),
    ] {
        rejected(cluster, text, words);
    }
}

#[test]
fn create_table_warns_about_what_does_not_fit_the_keys() {
    let cluster = &Cluster::start(1);
    cluster.kv("hash set user/1 name Ann age 40.5").succeeds();
    for (definition, warning) in [
        ("a (NAME TEXT) ON HASH PREFIX 'user/'", "column 'NAME' matches nothing"),
        (
            "b (age INT) ON HASH PREFIX 'user/'",
            "column 'age' is unreadable in 1 of 1 key, such as 'user/1'",
        ),
        ("c (name TEXT) ON HASH PREFIX 'user/*'", "without wildcards"),
        ("user (name TEXT)", "did you mean ON HASH?"),
        ("d (id INT PRIMARY KEY, name TEXT, age REAL) ON HASH PREFIX 'user/'", ""),
        ("e (name TEXT PRIMARY KEY) ON HASH PREFIX 'user/'", "'user/1' stores another value"),
        ("empty (name TEXT)", ""),
    ] {
        let printed = cluster.kv("sql").arg(format!("CREATE TABLE {definition}")).succeeds().stderr;
        let has_warning = printed.lines().any(|line| !line.contains("overlaps the prefix"));
        assert!(
            printed.contains(warning) && has_warning != warning.is_empty(),
            "{definition}: {printed}"
        );
    }
    cluster.kv("put USER/2 kept").succeeds();
    assert_eq!(
        rows(cluster, "DELETE FROM keys WHERE key GLOB 'user/*' RETURNING key, type"),
        "user/1,hash"
    );
}

#[test]
fn null_tests_times_and_repeated_names_print_unambiguously() {
    let cluster = &Cluster::start(1);
    rows(cluster, &format!("{USERS}; INSERT INTO users VALUES ('user/1', 'NULL', 30)"));
    assert_eq!(rows(cluster, "SELECT age ISNULL, age NOTNULL FROM users"), "0,1");
    cluster.kv("sql").arg("SELECT name, NULL AS n FROM users").succeeds().says("$'NULL'  NULL");
    assert_eq!(rows(cluster, "SELECT 1 glob, name GLOB 'N*' glob FROM users"), "1,1");
    let repeated: String =
        cluster.kv("sql --format jsonl").arg("SELECT 1 a, 2 a, 3 a_2").succeeds().stdout;
    assert_eq!(repeated.trim(), r#"{"a":1,"a_3":2,"a_2":3}"#);
    let times = "SELECT now() = CURRENT_DATE || ' ' || time('now'), CURRENT_TIMESTAMP > '2025', \
        datetime('now', (-unixepoch()) || ' seconds', '+789 days', '-1 minute')";
    assert_eq!(rows(cluster, times), "1,1,1972-02-28 23:59:00");
}

#[test]
fn or_min_max_glob_and_primary_keys_examine_few_rows() {
    let cluster = &Cluster::start(1);
    let row = |id: u32| format!("({id}, iif({id} < 300, {id}, NULL), 'n{id}', {id} = 5)");
    let values: String = (0..600).map(row).collect::<Vec<String>>().join(",");
    rows(
        cluster,
        &format!(
            "CREATE TABLE t (id INT PRIMARY KEY, a INT, b TEXT, c BOOL); INSERT INTO t VALUES {values}"
        ),
    );
    rows(cluster, "CREATE INDEX a ON t (a); CREATE INDEX b ON t (b); CREATE INDEX c ON t (c)");
    let many: String =
        (0..70).map(|number| format!("a = {number}")).collect::<Vec<String>>().join(" OR ");
    for (query, expected) in [
        ("a FROM t WHERE id = 7 OR id = 8", "7 8"),
        ("id FROM t WHERE a = 1 OR a = 2", "1 2"),
        ("count(*) FROM t WHERE a = 1 OR b = 'n1' OR b = 'n2' OR id = 2", "2"),
        (&format!("count(*) FROM t WHERE {many}"), "70"),
        ("min(a), max(a) FROM t", "0,299"),
        ("max(b) FROM t WHERE b < 'n9'", "n89"),
        ("count(*) FROM t WHERE b GLOB 'n59*'", "11"),
        ("id FROM t WHERE c", "5"),
    ] {
        assert_eq!(rows(cluster, &format!("SELECT {query}")), expected, "{query}");
        let plan: String = cluster
            .kv("sql --format jsonl")
            .arg(format!("EXPLAIN ANALYZE SELECT {query}"))
            .succeeds()
            .stdout;
        let read: serde_json::Value = serde_json::from_str(plan.lines().next().unwrap()).unwrap();
        assert!(read["examined"].as_u64().unwrap() < 100, "{query}: {plan}");
    }
    // The index has long texts in the order of their hashes.
    rows(cluster, &format!("UPDATE t SET b = '{}' || id WHERE a < 10", "x".repeat(1_100)));
    assert_eq!(rows(cluster, "SELECT substr(max(b), -2) FROM t"), "x9");
}
