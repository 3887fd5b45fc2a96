//! What a SQL table enforces, and what it warns about.

use super::{sql, start};

#[test]
fn a_key_without_a_valid_primary_key_is_no_row() {
    let cluster = start();
    cluster
        .kv("")
        .input("put t/1 {}\nput t/1/cart {}\nput t/07 {}\ncounter add t/seq 1\n")
        .succeeds();
    sql(&cluster, "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)")
        .succeeds()
        .says("are not rows");
    sql(&cluster, "SELECT count(*) AS n FROM t").succeeds().prints("n\n1\n");
    sql(&cluster, "UPDATE t SET n = 1; DELETE FROM t WHERE key = 't/seq'; DELETE FROM t")
        .succeeds();
    cluster.check_values(&[
        ("t/1", None),
        ("t/1/cart", Some("{}")),
        ("t/07", Some("{}")),
        ("t/seq", Some("1")),
    ]);
}

#[test]
fn tables_that_share_keys_are_announced_and_not_deleted_together() {
    let cluster = start();
    sql(&cluster, "CREATE TABLE users (n INTEGER) PREFIX 'user'").succeeds();
    sql(&cluster, "CREATE TABLE roles (n INTEGER) PREFIX 'user_roles'").succeeds().says("overlaps");
    sql(&cluster, "INSERT INTO roles VALUES ('user_roles1', 1)").succeeds();
    sql(&cluster, "DROP TABLE users WITH DATA").exits(2).says("'roles'");
    sql(&cluster, "SELECT n FROM roles").succeeds().prints("n\n1\n");
}

#[test]
fn a_dropped_table_keeps_its_data_unless_it_is_asked_not_to() {
    let cluster = start();
    let create: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY, u TEXT)";
    sql(
        &cluster,
        &format!("{create}; CREATE UNIQUE INDEX one ON t (u); INSERT INTO t VALUES (1, 'a')"),
    )
    .succeeds();
    sql(&cluster, "DROP TABLE t").succeeds().says("its rows below 't/' or the index 'one'");
    sql(&cluster, create).succeeds();
    // More rows than one transaction deletes.
    let rows: Vec<String> = (2..2_500).map(|id| format!("({id}, NULL)")).collect();
    cluster.kv("sql").input(format!("INSERT INTO t VALUES {}", rows.join(","))).succeeds();
    cluster.kv("put t/seq 7").succeeds();
    sql(&cluster, "DROP TABLE t WITH DATA; DROP TABLE IF EXISTS t WITH DATA").succeeds();
    cluster.kv("keys").succeeds().prints("t/seq\n");
    sql(&cluster, &format!("{create}; INSERT INTO t VALUES (1, 'a'), (2, 'a')")).succeeds();
}

#[test]
fn unreadable_values_are_announced_in_unique_indexes_and_exports() {
    let cluster = start();
    cluster.kv("put t/1 {\"n\":[1]}").succeeds();
    sql(&cluster, "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER, empty TEXT)").succeeds();
    sql(&cluster, "CREATE UNIQUE INDEX one ON t (n)").succeeds().says("uniqueness is not enforced");
    cluster
        .kv("index create two --prefix t/ --path $.n:text --unique")
        .succeeds()
        .says("uniqueness is not enforced");
    let export = sql(&cluster, "SELECT * FROM t").succeeds().says("column 'n' cannot read 1 value");
    assert!(!export.stderr.contains("empty"), "{}", export.stderr);
}

#[test]
fn an_index_with_other_numeric_types_is_announced() {
    let cluster = start();
    sql(&cluster, "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER)").succeeds();
    cluster
        .kv("index create old --prefix t/ --path $.n:integer-strict")
        .succeeds()
        .says("cannot use index 'old'");
    sql(&cluster, "EXPLAIN SELECT * FROM t WHERE n = 1")
        .succeeds()
        .says("integer, not integer-strict");
}

#[test]
fn decimals_and_mixed_time_formats_are_announced() {
    let cluster = start();
    sql(&cluster, "CREATE TABLE t (id INTEGER PRIMARY KEY, price DECIMAL(20,2), at TIMESTAMP)")
        .succeeds()
        .says("rounds");
    sql(&cluster, "INSERT INTO t VALUES (1, 1, now_iso('-1 second'))").succeeds();
    sql(&cluster, "SELECT id FROM t WHERE at < now()").succeeds().says("use now_iso()");
    sql(&cluster, "SELECT '2020-01-01T00:00:01Z' < now()").succeeds().says("use now_iso()");
    let right = sql(&cluster, "SELECT id FROM t WHERE at < now_iso()").succeeds().prints("id\n1\n");
    assert_eq!(right.stderr, "");
}
