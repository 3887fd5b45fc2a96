//! Generated writes and lookups, beside the program `sqlite3` with the same rows and `UNIQUE`.

use std::fmt::Write as _;
use std::process::Command;

use kv_client::blocking::Client;
use kv_client::indexes::{ColumnType, Definition, Index, Lookup, Scalar};
use kv_client::values::ErrorKind;
use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_tests::scaled;
use kv_types::rng::Rng;
use serde_json::{Value, json};

/// SQLite reads the documents itself. A value of another type is NULL, as the guide says.
const TABLE: &str = "CREATE TABLE t (k TEXT PRIMARY KEY, doc TEXT,
    t AS (iif(json_type(doc, '$.t') = 'text', doc ->> '$.t', NULL)),
    i AS (iif(json_type(doc, '$.a[1]') = 'integer', doc ->> '$.a[1]', NULL)),
    f AS (iif(json_type(doc, '$.o.f') IN ('integer', 'real'), doc ->> '$.o.f', NULL)),
    UNIQUE (t, i));\n";
const KEY_COUNT: u64 = 150;

/// A value of a column: for a document, for a lookup, and in SQL.
fn draw(column: &str, rng: &mut Rng) -> (Value, Scalar, String) {
    let number: i64 = rng.below(12) as i64 - 6;
    match column {
        "t" => {
            let text: String =
                (0..rng.below(3)).map(|_| ['a', 'B', 'ä', '"'][rng.below(4) as usize]).collect();
            (json!(text), text.clone().into(), format!("'{text}'"))
        }
        "i" => (json!(number << 60), (number << 60).into(), (number << 60).to_string()),
        _ => (
            json!(number as f64 / 4.0),
            (number as f64 / 4.0).into(),
            (number as f64 / 4.0).to_string(),
        ),
    }
}

/// A write, as SQL that prints the number of changed rows, and that number here.
fn write(client: &Client, rng: &mut Rng) -> (String, String) {
    let key: String = format!("k/{}", rng.below(KEY_COUNT));
    if rng.below(8) == 0 {
        let existed: bool = client.delete(key.clone()).unwrap();
        return (
            format!("DELETE FROM t WHERE k = '{key}'; SELECT changes();"),
            u8::from(existed).to_string(),
        );
    }
    let [t, i, f] = ["t", "i", "f"].map(|column| match rng.below(12) {
        0 => [json!(null), json!(3), json!(0.5), json!("3"), json!([1])][rng.below(5) as usize]
            .clone(),
        _ => draw(column, rng).0,
    });
    let document: String = json!({ "t": t, "a": [{}, i], "o": { "f": f } }).to_string();
    let result = client.put(key.clone(), document.clone()).map_err(|error| error.kind());
    assert!(matches!(result, Ok(_) | Err(Some(ErrorKind::Duplicate))), "{result:?}");
    let sql = format!(
        "UPDATE OR IGNORE t SET doc = '{document}' WHERE k = '{key}'; INSERT OR IGNORE INTO t VALUES ('{key}', \
            '{document}');
         SELECT count(*) FROM t WHERE k = '{key}' AND doc = '{document}';"
    );
    (sql, u8::from(result.is_ok()).to_string())
}

/// A lookup in an index with these columns, as SQL that prints the keys, and the keys here.
fn look_up(
    client: &Client,
    (index, columns): &(Index, [&str; 2]),
    rng: &mut Rng,
) -> (String, String) {
    let (mut lookup, mut conditions): (Lookup, String) = (Lookup::all(), "1".into());
    let equal_count: usize = rng.below(3) as usize;
    for column in &columns[..equal_count] {
        let (_, scalar, sql) = if rng.below(10) == 0 {
            (json!(null), Scalar::Null, "NULL".into())
        } else {
            draw(column, rng)
        };
        lookup = lookup.and(scalar);
        write!(conditions, " AND {column} IS {sql}").unwrap();
    }
    if let Some(column) = columns.get(equal_count) {
        let [(text, low, from), (_, high, to)] = [draw(column, rng), draw(column, rng)];
        let condition: String;
        (lookup, condition) = match (rng.below(5), text) {
            (0, _) => (lookup.range(low..high), format!("{column} >= {from} AND {column} < {to}")),
            (1, _) => (lookup.range(..=high), format!("{column} <= {to}")),
            (2, _) => (lookup.range(low..), format!("{column} >= {from}")),
            (3, Value::String(text)) => {
                (lookup.prefix(text), format!("substr(t, 1, length({from})) = {from}"))
            }
            _ => (lookup, "1".into()),
        };
        write!(conditions, " AND {condition}").unwrap();
    }
    let snapshot = client.begin_read_only().unwrap();
    if rng.below(6) == 0 {
        return (
            format!("SELECT count(*) FROM t WHERE {conditions};"),
            snapshot.count_hits(index, &lookup).unwrap().to_string(),
        );
    }
    let (order, limit) = (["ASC", "DESC"][rng.below(2) as usize], 1 + rng.below(20) as u32);
    lookup = if order == "DESC" { lookup.reverse() } else { lookup }.limit(limit);
    let mut page = snapshot.find(index, &lookup).unwrap();
    if let Some(cursor) = page.cursor {
        page.keys.extend(snapshot.find(index, &lookup.after(Some(cursor))).unwrap().keys);
    }
    let [first, second] = columns;
    let rows = format!(
        "SELECT k FROM t WHERE {conditions} ORDER BY {first} {order}, {second} {order}, k {order} LIMIT 2 * {limit}"
    );
    (
        format!("SELECT group_concat(k) FROM ({rows});"),
        String::from_utf8(page.keys.join(&b","[..])).unwrap(),
    )
}

#[test]
#[ignore = "needs sqlite3"]
fn sqlite_agrees_on_generated_writes_and_lookups() {
    kv_tests::require("sqlite3");
    let cluster = Cluster::start(1);
    let client: Client = cluster.client();
    let unique = Definition::json("ti", "k/")
        .column("$.t", ColumnType::Text)
        .column("$.a[1]", ColumnType::Integer)
        .unique();
    let plain = Definition::json("ft", "k/")
        .column("$.o.f", ColumnType::Float)
        .column("$.t", ColumnType::Text);
    let indexes = [(unique, ["t", "i"]), (plain, ["f", "t"])]
        .map(|(it, columns)| (client.create_index(&it, |_| {}).unwrap(), columns));
    let (mut rng, count) = (Rng::fork(1, "sqlite"), scaled(3_000, 100_000));
    let step = |_| match rng.below(4) as usize {
        which @ 0..2 => look_up(&client, &indexes[which], &mut rng),
        _ => write(&client, &mut rng),
    };
    let steps: Vec<(String, String)> = (0..count).map(step).collect();
    let script = steps.iter().fold(TABLE.to_owned(), |all, (sql, _)| all + sql + "\n");
    let printed =
        Run::new(Command::new("sqlite3")).line("-bail :memory:").input(script).succeeds().stdout;
    assert_eq!(printed.lines().count(), count);
    for (number, ((sql, ours), theirs)) in steps.iter().zip(printed.lines()).enumerate() {
        assert_eq!(ours, theirs, "step {number}: {sql}");
    }
    let refused: usize =
        steps.iter().filter(|(sql, ours)| sql.starts_with("UPDATE") && ours == "0").count();
    assert!(refused > count / 50, "only {refused} writes were duplicates");
}
