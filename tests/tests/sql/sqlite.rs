//! Generated statements, beside the program `sqlite3` with the same rows. Each runs on four tables here: of hashes and
//! of JSON, with and without indexes.
//!
//! A second run has a primary key, a unique index and a boolean.
//!
//! The generator keeps to what SQL decides: a limit has a total order, sums of floats are exact, and no
//! digits are appended to an exponent, because an overflow is NULL here and infinite in SQLite.

use std::fmt::Write as _;
use std::process::Command;

use kv_client::blocking::{Rows, Session};
use kv_client::sql::{Engine, Scalar};
use kv_tests::cluster::Cluster;
use kv_tests::run::{Printed, Run};
use kv_tests::scaled;
use kv_types::rng::Rng;
use serde_json::{Value, json};

const KEY_COUNT: u64 = 60;
const COLUMNS: &str = "i INTEGER, j INTEGER, f REAL, t TEXT, u TEXT";
const TEXTS: [&str; 14] =
    ["", "a", "A", "ab", "aB", "Abc", "abd", "b ", "ä", "Äb", "日本", "a%", "12", "-3.5e1x"];
const SMALL: [&str; 8] = ["0", "1", "2", "3", "-1", "-2", "7", "NULL"];
const LARGE: [&str; 5] = [
    "9223372036854775807",
    "-9223372036854775807",
    "9007199254740993",
    "9007199254740992",
    "4294967296",
];
const FLOATS: [&str; 9] = ["0.0", "0.5", "1.0", "2.0", "-1.25", "2.5", "-0.5", "1000.75", "NULL"];

struct Generator(Rng);

impl Generator {
    fn below(&mut self, count: usize) -> usize {
        self.0.below(count as u64) as usize
    }

    fn any<'a>(&mut self, choices: &[&'a str]) -> &'a str {
        choices[self.below(choices.len())]
    }

    /// One of the forms, with `N` for a number, `T` a text and `B` a condition within braces; `n` and `t` are literals.
    fn fill(&mut self, forms: &str, depth: usize) -> String {
        let form: &str = self.any(&forms.split("; ").collect::<Vec<&str>>());
        let mut text = String::new();
        for (place, part) in form.split(['{', '}']).enumerate() {
            let is_leaf: bool = depth == 0 || self.below(3) == 0;
            text += &match part {
                _ if place % 2 == 0 => part.to_owned(),
                "s" => self.any(&SMALL).to_owned(),
                "l" => self.any(&[&LARGE[..], &SMALL].concat()).to_owned(),
                "f" => self.any(&FLOATS).to_owned(),
                "n" => self.fill("{s}; {s}; {f}; {l}; 9007199254740992.0; 1e19", 0),
                "t" if self.below(12) == 0 => "NULL".to_owned(),
                "t" => format!("'{}'", self.any(&TEXTS)),
                "k" => format!("'k/{:02}'", self.0.below(KEY_COUNT + 2)),
                "p" => format!(
                    "'{}{}'",
                    self.any(&["", "a", "A", "ab", "abc", "ä", "_", "%b", "k/1", "K/"]),
                    self.any(&["%", "", "_", "%c"])
                ),
                "g" => {
                    let parts = [
                        "",
                        "*",
                        "*",
                        "?",
                        "a",
                        "A",
                        "b",
                        "ä",
                        "[a-c]",
                        "[^a]",
                        "[]ä-日]",
                        "[1-]",
                        "[",
                        "k/1",
                    ];
                    format!("'{}'", [(); 3].map(|()| self.any(&parts)).concat())
                }
                "r" => self.fill("; RETURNING key, i, j, u; RETURNING i + 1 AS x, upper(t)", 0),
                "I" => self.below(14).to_string(),
                "K" => self.fill("({I}, {t}, {s}, {s} > 0)", 0),
                "P" => self.fill(KEYED_CONDITIONS, 0),
                "o" => self.any(&["=", "=", "<", "<=", ">", ">=", "<>", "IS", "IS NOT"]).to_owned(),
                "d" => self
                    .any(&["", " DESC", " ASC", " DESC", " NULLS LAST", " DESC NULLS FIRST"])
                    .to_owned(),
                "N" if is_leaf => self.fill("i; i; j; f; {n}", 0),
                "T" if is_leaf => self.fill("t; t; u; key; {t}", 0),
                "B" if is_leaf => self.fill(PLAIN_CONDITIONS, 0),
                "N" => self.fill(NUMBERS, depth - 1),
                "T" => self.fill(STRINGS, depth - 1),
                "B" => self.fill(CONDITIONS, depth - 1),
                "W" => {
                    self.fill("; WHERE {B}; WHERE {B}; WHERE {B} AND {B}; WHERE {B} AND {B}", depth)
                }
                "L" => self.fill(
                    "; LIMIT 3; LIMIT 10; LIMIT 1; LIMIT 4 OFFSET 5; LIMIT 2, 7; LIMIT 0; \
                    LIMIT -1 OFFSET 9",
                    0,
                ),
                "A" => self.fill(AGGREGATES, depth),
                "R" => self.fill("({k}, {s}, {l}, {f}, {t}, coalesce({t}, 'u'))", 0),
                other => panic!("{other}"),
            };
        }
        text
    }
}

/// The conditions that an index or the keys can serve.
const PLAIN_CONDITIONS: &str = "i {o} {s}; i {o} {n}; {n} {o} j; f {o} {n}; t {o} {t}; {t} {o} u; key {o} {k}; \
    i = {s}; t = {t}; i IN ({n}, {s}, {s}); t IN ({t}, {t}); key IN ({k}, {k}, 'z'); f BETWEEN {n} AND {n}; \
    key BETWEEN {k} AND {k}; t BETWEEN {t} AND {t}; t LIKE {p}; key LIKE {p}; u LIKE {p}; f IS NULL; key {o} {t}; \
    t GLOB {g}; key GLOB {g}; u NOT GLOB {g}; i ISNULL; t NOTNULL; f NOT NULL; (i = {s} OR i IS {s} OR {n} = i); \
    (i = {s} OR t = {t} OR key = {k}); (i = {s} AND f > {f} OR i = {s}); (f = {f} OR j IN ({l}, {s}))";
const CONDITIONS: &str = "{B} AND {B}; ({B} OR {B}); {B} OR {B} AND {B}; NOT {B}; NOT ({B}); {N} {o} {N}; {T} {o} {T}; \
    {N} NOT IN ({N}, {n}); {T} NOT LIKE {p}; {T} LIKE {T}; {T} LIKE 'a!%' ESCAPE '!'; {N} NOT BETWEEN {N} AND {N}; \
    {N} IS NOT TRUE; {N} IS FALSE; {T} IS NOT NULL; {N}; {N} IN ()";
const NUMBERS: &str = "{N} + {N}; {N} - {N}; {N} * {N}; {N} / {N}; ({N} + {N}); {N} % {s}; f % {N}; - {N}; ({B}); \
    abs({N} + 0.5); abs(i); round(f / 3, {s}); round(f); floor(f); ceil(i / 2.0); sqrt({N}); pow(i, 3); pow(2, f / 8); \
    length({T}); instr({T}, {t}); coalesce({N}, {N}); nullif({N}, {N}); min({N}, {N}); max({N}, {N}, {N}); \
    CAST({N} AS INTEGER); CAST({T} AS INTEGER); CAST({T} AS REAL); CASE WHEN {B} THEN {N} WHEN {B} THEN {N} END; \
    CASE {T} WHEN {t} THEN {N} ELSE {N} END";
const STRINGS: &str = "{T} || {T}; (i || f); upper({T}); lower({T}); substr({T}, {s}); substr({T}, {s}, {s}); \
    trim({T}); ltrim({T}, 'aä'); rtrim({T}, {t}); replace({T}, 'a', {T}); ifnull({T}, {T}); iif({B}, {T}, {T}); \
    typeof({N}); max({T}, {T}); CAST(f / 7 AS TEXT); (CAST(f * 1e20 AS TEXT) || 'x')";
const AGGREGATES: &str = "count(*); count({N}); count(DISTINCT {T}); count(DISTINCT coalesce(f, i)); sum(i); \
    sum(f * i); sum(DISTINCT i); avg(f); avg(i); min({T}); max({T}); max(j); min(f); sum(coalesce(f, i)) + count(*)";
const QUERIES: &str = "SELECT * FROM $ {W}; SELECT x.*, x.i FROM $ x {W}; SELECT key, {N}, {T} FROM $ {W}; \
    SELECT key, {B} FROM $ {W}; SELECT {n} + {n}, {t} || {f}; SELECT key, i, f FROM $ {W} ORDER BY i, f, key {L}; \
    SELECT key FROM $ {W} ORDER BY i DESC, f DESC, key DESC {L}; SELECT t, key FROM $ {W} ORDER BY t{d}, key{d} {L}; \
    SELECT f FROM $ {W} ORDER BY f{d} {L}; SELECT key, j FROM $ {W} ORDER BY key{d} {L}; \
    SELECT key, {N} AS x FROM $ {W} ORDER BY x{d}, {T} || ''{d}, 1 {L}; SELECT DISTINCT i, {T} FROM $ {W}; \
    SELECT DISTINCT t FROM $ {W} ORDER BY t{d} {L}; SELECT {A}, {A} FROM $ {W}; SELECT {A} FROM $ {W}; \
    SELECT t, {A} FROM $ {W} GROUP BY t ORDER BY 2{d}, 1 {L}; \
    SELECT i % 2 + 1, {T} AS x, {A} FROM $ {W} GROUP BY i % 2, x; \
    SELECT upper(u), {A} FROM $ {W} GROUP BY 1 HAVING count(*) > {s} OR min(i) < 0; \
    SELECT min(f), max(f) FROM $ {W}; SELECT min(t) FROM $ {W}; SELECT max(j), min(j) FROM $ {W}; \
    SELECT max(f) FROM $ WHERE i = {s}; SELECT max(key) FROM $ {W}; SELECT t, t GLOB {g}, t GLOB u || '*' FROM $";
const WRITES: &str = "INSERT INTO $ VALUES {R}; INSERT INTO $ VALUES {R}; INSERT INTO $ VALUES {R}; \
    INSERT INTO $ VALUES {R}, {R}; UPDATE $ SET i = {s}, j = i, f = i / 4.0 WHERE key = {k}; \
    UPDATE $ SET t = {t}, f = {f} WHERE key IN ({k}, {k}); \
    UPDATE $ SET i = (i + 2) % 4, t = substr(u, 1, 2) WHERE ({B}) AND key BETWEEN {k} AND {k} AND j = {l}; \
    DELETE FROM $ WHERE ({B}) AND j = {l} AND t = {t}; DELETE FROM $ WHERE key = {k} {r}; \
    INSERT INTO $ VALUES {R}, {R}, {R} ON CONFLICT DO NOTHING RETURNING key, i, t; \
    INSERT INTO $ VALUES {R}, {R} ON CONFLICT (key) DO UPDATE SET i = excluded.i, j = $.i, t = excluded.u WHERE {B}; \
    UPDATE $ SET i = {s}, t = {t} {W} {r} ORDER BY f{d}, key LIMIT 3; DELETE FROM $ {W} {r} ORDER BY t{d}, key LIMIT 1";

const KEYED_COLUMNS: &str = "id BIGINT PRIMARY KEY, t VARCHAR(9), i SMALLINT, b BOOLEAN";
const KEYED_CONDITIONS: &str = "id {o} {I}; id {o} {n}; id IN ({I}, {I}, {f}); id = {I} OR t = {t}; b; NOT b; \
    b {o} TRUE; i {o} {s}; id BETWEEN {I} AND {I}; id GLOB '1*'";
const KEYED_QUERIES: &str = "SELECT * FROM $ WHERE {P}; SELECT * FROM $ ORDER BY id{d} {L}; \
    SELECT min(id), max(id) FROM $ WHERE {P}; SELECT min(i) FROM $ WHERE {P}; SELECT id / 3, sum(b) FROM $ GROUP BY 1";
/// None can fail, because a unique index is checked at the commit here, and at once in SQLite.
const KEYED_WRITES: &str = "INSERT INTO $ VALUES {K}, {K}, {K} ON CONFLICT DO NOTHING RETURNING *; \
    INSERT INTO $ (id, i) VALUES ({I}, {s}), ({I}, 1) ON CONFLICT (id) DO UPDATE SET i = i + excluded.id RETURNING *; \
    INSERT INTO $ (id, t) VALUES (99, 'z') ON CONFLICT (t) DO UPDATE SET b = b IS NOT TRUE WHERE {P} RETURNING *; \
    UPDATE $ SET b = NOT b, i = id WHERE {P} RETURNING *; DELETE FROM $ WHERE {P} RETURNING id ORDER BY id{d} LIMIT 2";

/// The rows of a statement, and the number that it has changed. A duplicate changes none.
fn ours(sql: &mut Session, text: &str) -> Vec<Value> {
    let cell = |value: Scalar| match value {
        Scalar::Integer(number) => json!(number),
        Scalar::Float(number) => json!(number),
        Scalar::Text(text) => json!(str::from_utf8(&text).unwrap()),
        _ => Value::Null,
    };
    let rows: Rows = match sql.query(text, &[]) {
        Err(error) if error.to_string().contains("it already exists") => return vec![json!([0])],
        result => result.unwrap_or_else(|error| panic!("{text}: {error}")),
    };
    let changed: Option<Value> = rows.changed_count().map(|count| json!([count]));
    rows.all()
        .unwrap()
        .into_iter()
        .map(|row| row.into_iter().map(cell).collect())
        .chain(changed)
        .collect()
}

/// A row in SQLite's mode `quote`, which tells the types. No text here has a comma or a quote.
fn theirs(line: &str) -> Value {
    let cell = |cell: &str| match (cell.strip_prefix('\''), cell.parse::<i64>()) {
        (Some(text), _) => json!(text.trim_end_matches('\'')),
        (_, Ok(number)) => json!(number),
        _ => json!(cell.parse::<f64>().ok()),
    };
    line.split(',').map(cell).collect()
}

/// Rows in a form that can be compared: in order, and with the digits of a float that printing keeps.
fn settled(rows: &[Value], is_ordered: bool) -> Vec<String> {
    let cell = |cell: &Value| {
        cell.as_f64()
            .filter(|_| cell.is_f64())
            .map_or_else(|| cell.to_string(), |it| format!("{:.13e}", it + 0.0))
    };
    let mut rows: Vec<String> = rows
        .iter()
        .map(|row| row.as_array().unwrap().iter().map(cell).collect::<Vec<String>>().join(","))
        .collect();
    if !is_ordered {
        rows.sort();
    }
    rows
}

#[test]
#[ignore = "needs sqlite3"]
fn sqlite_agrees_on_generated_statements() {
    let create = |source: &str, is_indexed: bool| match (source, is_indexed) {
        // SQLite, and one table with the new rules whose primary key hides the built-in column.
        ("", _) | ("ON JSON", true) => format!("CREATE TABLE t (key TEXT PRIMARY KEY, {COLUMNS})"),
        _ => format!("CREATE TABLE t ({COLUMNS}) {source} PREFIX 'k/'"),
    };
    compare(create, &["i, f", "f", "t", "j, u", "u, i"], (QUERIES, WRITES), 1_500);
}

#[test]
#[ignore = "needs sqlite3"]
fn sqlite_agrees_on_tables_with_a_primary_key() {
    let create = |source: &str, _| {
        format!("CREATE TABLE t ({KEYED_COLUMNS}) {source}; CREATE UNIQUE INDEX u ON t (t)")
    };
    compare(create, &["i", "b, i"], (KEYED_QUERIES, KEYED_WRITES), 400);
}

/// `create` gets the `ON` clause, which is empty for SQLite, and whether the table will have the `indexes`.
fn compare(
    create: fn(&str, bool) -> String,
    indexes: &[&str],
    (queries, writes): (&str, &str),
    count: usize,
) {
    kv_tests::require("sqlite3");
    let (mut generator, count) = (Generator(Rng::fork(1, "sql")), scaled(count, count * 200 / 3));
    let mut steps: Vec<String> = Vec::new();
    while steps.len() < count {
        // A duplicate would end a transaction here, and not in SQLite.
        let is_transaction: bool = steps.len() > 200 && generator.below(8) == 0;
        steps.extend(is_transaction.then(|| "BEGIN".to_owned()));
        for _ in 0..6 {
            let is_write: bool =
                steps.len() < 150 || generator.below(if is_transaction { 2 } else { 10 }) == 0;
            let depth: usize = generator.below(4);
            let step: String = generator.fill(if is_write { writes } else { queries }, depth);
            steps.extend(
                (!is_transaction || !step.starts_with("INSERT") || step.contains("CONFLICT"))
                    .then_some(step),
            );
        }
        steps.extend(is_transaction.then(|| generator.any(&["COMMIT", "ROLLBACK"]).to_owned()));
    }
    let cluster = Cluster::start(1);
    let mut script: String = format!(".mode quote\n{};\n", create("", false));
    for step in &steps {
        let changes: &str = if ["INSERT", "UPDATE", "DELETE"].iter().any(|it| step.starts_with(it))
        {
            "SELECT changes();"
        } else {
            ""
        };
        writeln!(script, "{};\n{changes}\n.print ---", step.replace('$', "t")).unwrap();
    }
    let output = Run::new(Command::new("sqlite3")).arg(":memory:").input(script).output();
    let Printed { stdout: printed, stderr: errors } = Printed::from(&output);
    assert_eq!(errors.lines().find(|line| !line.contains("UNIQUE constraint")), None);
    let answers: Vec<Vec<Value>> =
        printed.split_terminator("---\n").map(|it| it.lines().map(theirs).collect()).collect();
    assert_eq!(answers.len(), steps.len());
    assert!(
        answers.iter().filter(|rows| rows.len() > 1).count() > count / 4,
        "most answers are empty"
    );
    let check = |source: &str, is_indexed: bool| {
        let name: String = format!("{source}-{is_indexed}");
        cluster.client().create_keyspace(&name, &[]).unwrap();
        let mut sql: Session = cluster
            .client()
            .keyspace(&name)
            .unwrap()
            .sql_with(&Engine::default().with_page_rows(32));
        create(&format!("ON {source}"), is_indexed)
            .split(';')
            .for_each(|text| _ = ours(&mut sql, text));
        for (number, columns) in indexes.iter().enumerate().filter(|_| is_indexed) {
            ours(&mut sql, &format!("CREATE INDEX i{number} ON t ({columns})"));
        }
        for (step, answer) in steps.iter().zip(&answers) {
            let (text, is_ordered): (String, bool) =
                (step.replace('$', "t"), step.starts_with("SELECT") && step.contains("ORDER BY"));
            assert_eq!(
                settled(&ours(&mut sql, &text), is_ordered),
                settled(answer, is_ordered),
                "{name}: {text}"
            );
        }
    };
    std::thread::scope(|scope| {
        for (source, is_indexed) in
            [("HASH", false), ("HASH", true), ("JSON", false), ("JSON", true)]
        {
            scope.spawn(move || check(source, is_indexed));
        }
    });
}
