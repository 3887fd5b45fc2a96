//! The stages that need no store. The tests in `tests/tests/sql` run whole statements, also beside SQLite.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::Scalar;
use kv_types::program::Evaluator;
use kv_types::rng::Rng;

use crate::binder::{self, Context};
use crate::syntax::Command;
use crate::{Mistake, Statement, Table, is_complete, planner, statements};

const USERS: &str =
    "CREATE TABLE users (name TEXT, age INTEGER, score FLOAT PATH '$.a[0]') ON JSON PREFIX 'user/'";

fn table(text: &str) -> Table {
    Table::parse(text).unwrap()
}

/// Takes a statement through all stages before the store, and runs its expressions on a row.
fn prepare(statement: &Statement, users: &Arc<Table>) -> Result<(), Mistake> {
    let (Command::Access(access) | Command::Explain { access, .. }) = &statement.command else {
        return Ok(());
    };
    let parameters: Vec<Scalar> = ["7".into(), Scalar::Null, 0.5.into()]
        .into_iter()
        .cycle()
        .take(statement.parameter_count)
        .collect();
    let context =
        Context { parameters: &parameters, now: Timestamp::at_millis(1 << 40), indexes: &[] };
    let bound = binder::bind(statement, access, access.from().map(|_| users), &context);
    let (query, _) = bound.map_err(|flaw| flaw.within(&statement.text))?;
    for range in planner::plan(&query, users, KeyspaceId::DEFAULT, &[]).ranges {
        assert!(range.shape.keys().contains(&range.paging().unwrap().0.start), "{range:?}");
    }
    let row: [Scalar; 4] = ["ä%".into(), i64::MIN.into(), 1e308.into(), Scalar::Null];
    query
        .outputs
        .iter()
        .chain(&query.filter)
        .for_each(|expr| _ = Evaluator::default().run(expr, &row));
    Ok(())
}

fn mistake(text: &str) -> Mistake {
    Statement::parse(text)
        .and_then(|statement| prepare(&statement, &table(USERS).into()))
        .expect_err(text)
}

#[test]
fn mistake_shows_its_line_and_place() {
    let expected = "line 2, column 9: table 'users' has no column 'nmae'; \
        did you mean 'name'?\n   'ä' || nmae FROM users\n          ^";
    assert_eq!(
        mistake("\u{feff}select -- all\r\n\t'ä' || nmae FROM users\r\n;").to_string(),
        expected
    );
}

/// `^` marks the place.
const MISTAKES: [(&str, &str); 59] = [
    ("SELECT u.*, ^v.* FROM users u", "is 'u', not 'v'"),
    ("CREATE INDEX i ON t (a ASC, b ^DESC)", "both directions"),
    ("^SELEC 1", "did you mean 'SELECT'"),
    ("SELECT * ^FORM users", "did you mean 'FROM'"),
    ("SELECT name ^FORM users", "did you mean 'FROM'"),
    ("SELECT * FROM users ^WERE age > 1", "did you mean 'WHERE'"),
    ("SELECT * FROM users ORDER ^age", "expected BY"),
    ("SELECT ^lenght(name) FROM users", "did you mean 'length'"),
    ("SELECT name, ^FROM users", "expected a value or a column"),
    ("SELECT (1^", ") is missing"),
    ("SELECT 1 ^SELECT 2", "semicolon"),
    ("SELECT 1; ^SELECT 2", "one at a time"),
    ("SELECT * FROM users WHERE name = ^‘ann’", "'‘' (U+2018) is a typographic quote"),
    ("SELECT ^'ann’", "typographic"),
    ("SELECT * FROM users WHERE name = ^\"ann\"", "single quotes"),
    ("SELECT 1 ^/* open", "*/ is missing"),
    ("SELECT ^1e999", "not a decimal number"),
    ("SELECT ^:name", "parameters are written"),
    ("SELECT * FROM users ^JOIN orders", "joins"),
    ("SELECT * FROM users u ^LEFT JOIN orders", "joins"),
    ("SELECT * FROM users^, orders", "joins"),
    ("SELECT * FROM (^SELECT 1)", "subqueries"),
    ("SELECT * FROM users WHERE age IN (^SELECT 1)", "subqueries"),
    ("SELECT * FROM users WHERE ^EXISTS (SELECT 1)", "subqueries"),
    ("SELECT 1 ^UNION SELECT 2", "compound"),
    ("SELECT count(*) ^OVER () FROM users", "window"),
    ("DELETE FROM users RETURNING ^count(*)", "not allowed here"),
    ("DELETE FROM users ORDER BY ^1 LIMIT 1", "needs a column"),
    ("INSERT ^OR IGNORE INTO users VALUES (1)", "ON CONFLICT DO NOTHING"),
    ("INSERT INTO users (key) VALUES ('user/1') ON CONFLICT (^age) DO NOTHING", "unique index"),
    ("UPDATE users SET age = ^excluded.age", "not 'excluded'"),
    ("CREATE TABLE t (id INTEGER PRIMARY KEY ^AUTOINCREMENT)", "generated values"),
    ("CREATE TABLE t (id ^SERIAL)", "generated values"),
    ("CREATE TABLE t (a INT, ^b INT, PRIMARY KEY (a, b))", "only one column"),
    ("CREATE TABLE t (^a REAL PRIMARY KEY)", "TEXT or INTEGER"),
    ("CREATE TABLE t (a TEXT NOT NULL ^UNIQUE)", "CREATE UNIQUE INDEX"),
    ("CREATE TABLE t (a INT ^DEFAULT 0)", "defaults"),
    ("CREATE TABLE t (a INT, ^FOREIGN KEY (a) REFERENCES u)", "only supported constraints"),
    ("CREATE TABLE t (^key TEXT)", "built-in"),
    ("ALTER TABLE t ^RENAME TO u", "only ADD COLUMN"),
    ("ALTER TABLE t ADD ^a INT NOT NULL", "existing rows"),
    ("SELECT date(^name) FROM users", "only 'now'"),
    ("SELECT date('now', ^'+9223372036854775807 days')", "1970 to 9999"),
    ("SELECT ^unreadable(age + 1) FROM users", "one declared column"),
    ("CREATE TABLE t (id ^INTEGR) ON HASH PREFIX ''", "did you mean 'INTEGER'"),
    ("CREATE TABLE t (^order TEXT) ON HASH PREFIX ''", "double quotes"),
    ("CREATE TABLE t (a TEXT, ^A TEXT) ON HASH PREFIX ''", "duplicate column"),
    ("CREATE TABLE t (^a TEXT PATH 'a') ON JSON PREFIX ''", "not a valid JSON path"),
    ("SELECT * FROM users WHERE age = ^'3'", "expected a number"),
    ("SELECT * FROM users WHERE ^name", "expected a number"),
    ("SELECT ^name, count(*) FROM users", "'name' must appear in GROUP BY"),
    ("SELECT * FROM users WHERE ^count(*) > 1", "HAVING"),
    ("SELECT name FROM users ORDER BY ^2", "from 1 to 1"),
    ("SELECT DISTINCT name FROM users ORDER BY ^age", "DISTINCT"),
    ("SELECT ^substr(name) FROM users", "2 or 3 arguments"),
    ("UPDATE users SET ^key = 'a'", "set only once"),
    ("UPDATE users SET age = ^'a'", "takes integer"),
    ("INSERT INTO ^users (name) VALUES ('a')", "needs the column 'key'"),
    ("INSERT INTO users (age, key) VALUES (1, ^'a')", "begin with 'user/'"),
];

#[test]
fn mistakes_are_named_at_their_places() {
    for (marked, words) in MISTAKES {
        let Mistake { message, column, .. } = mistake(&marked.replace('^', ""));
        assert!(message.contains(words), "{marked}: {message}");
        assert_eq!(
            Some(column - 1),
            marked.chars().position(|it| it == '^'),
            "{marked}: {message}"
        );
    }
}

#[test]
fn limits_are_refused_by_name() {
    let select = |parts: &[(&str, usize)]| {
        parts.iter().fold("SELECT ".to_owned(), |all, (part, count)| all + &part.repeat(*count))
    };
    for (text, words) in [
        (select(&[("(", 1_000_000)]), "nested at most 32"),
        (select(&[("- NOT ", 100_000)]), "nested at most 32"),
        (select(&[("CASE ", 100_000)]), "nested at most 32"),
        (select(&[("1 + ", 100_000)]), "4096 names"),
        (select(&[("'", 1), ("a", 70_000), ("'", 1)]), "64 KiB"),
        (select(&[(" ", 2_000_000), ("1", 1)]), "1 MiB"),
        (
            select(&[("age + ", 900), ("1 AS a FROM users ORDER BY a", 1), (", a", 900)]),
            "after expanding",
        ),
        (select(&[("replace(", 9), ("'a'", 1), (", 'a', 'aaaaaaaaaaaaaaaaaaaa')", 9)]), "64 MiB"),
    ] {
        let Mistake { message, excerpt, .. } = mistake(&text);
        assert!(message.contains(words) && excerpt.len() < 300, "{message}\n{excerpt}");
    }
    for longest in [
        select(&[("(", 32), ("1", 1), (")", 32)]),
        select(&[("age + ", 2_000), ("1 FROM users", 1)]),
    ] {
        prepare(&Statement::parse(&longest).unwrap(), &table(USERS).into()).unwrap();
    }
}

#[test]
fn stored_definition_is_the_same_table() {
    for text in
        [USERS, r#"create table "A""b" ("from" int, `x.y` text field 'it''s') on hash prefix ''''"#]
    {
        assert_eq!(Table::parse_stored(&table(text).definition()).unwrap(), table(text));
    }
}

#[test]
fn a_new_table_is_never_strict_and_a_stored_one_keeps_its_types() {
    for written in [
        "(a INT)",
        "(a INT) ON JSON PREFIX 't/'",
        "(a INT) ON HASH",
        "(a INT NOT NULL) ON HASH",
        "(a INT PATH '$.b', PRIMARY KEY (A))",
    ] {
        let created = table(&format!("CREATE TABLE T {written}"));
        assert_eq!(created.columns[1].kind.name(), "integer", "{written}");
        assert_eq!(Table::parse_stored(&created.definition()).unwrap(), created);
    }
    // The forms that releases 0.3.0 to 0.5.0 have stored.
    for (stored, kind) in [
        ("INTEGER) ON JSON PREFIX 't/'", "integer-strict"),
        ("FLOAT) ON HASH PREFIX 'it''s'", "float-strict"),
        ("TEXT) ON JSON PREFIX 't/' /* v2 */", "text"),
        ("INTEGER) PREFIX 't/'", "integer"),
        ("INTEGER, \"b\" BOOLEAN) ON HASH PREFIX 't/'", "integer"),
        ("INTEGER NOT NULL) ON HASH PREFIX 't/'", "integer"),
        ("INTEGER PRIMARY KEY) ON HASH PREFIX 't/'", "integer"),
    ] {
        let read = Table::parse_stored(&format!("CREATE TABLE \"t\" (\"a\" {stored}")).unwrap();
        assert_eq!(read.columns[1].stored().unwrap().kind.name(), kind, "{stored}");
        assert_eq!(Table::parse_stored(&read.definition()).unwrap(), read);
    }
    // Keywords remain valid as names.
    let old =
        "CREATE TABLE t (primary INT, unique INT, glob INT, current_date INT) ON JSON PREFIX ''";
    assert_eq!(table(old).columns[1].name, "primary");
}

#[test]
fn prompt_waits_for_a_semicolon_outside_of_quotes_and_comments() {
    assert!(["", "a;", "a; -- b", "a ‘"].into_iter().all(is_complete));
    assert!(!["a", "a; b", "a ';", "a -- ;", "a; /* ;"].into_iter().any(is_complete));
}

/// Mixes valid and wrong statements word by word and character by character. Runs for `KV_FUZZ_SECONDS` if that is set.
#[test]
#[expect(clippy::disallowed_methods, reason = "the time only ends the test")]
fn generated_text_never_panics() {
    let seconds: u64 = std::env::var("KV_FUZZ_SECONDS").map_or(0, |text| text.parse().unwrap());
    let valid = [
        USERS,
        "INSERT INTO users ( key , age ) VALUES ( 'user/1' , unixepoch ( 'now' , '-1 day' ) ) ON CONFLICT ( key ) DO \
            UPDATE SET age = excluded.age WHERE unreadable ( age ) NOTNULL RETURNING * , current_date",
        "DELETE FROM users WHERE name GLOB '[^a-ä]*?' OR name = ? OR key = 'user/1' ORDER BY name LIMIT 2 ; \
            SELECT min ( key ) , max ( key ) FROM users",
        "SELECT DISTINCT name || ? AS a , round ( score , 2 ) FROM users u WHERE u.key LIKE 'user/ä%' AND NOT age IS \
            NULL ORDER BY a DESC NULLS FIRST LIMIT 3 OFFSET ?",
        "EXPLAIN ANALYZE SELECT age % 2 , count ( DISTINCT name ) FROM users WHERE key BETWEEN 'u' AND 'z' GROUP BY \
            1 HAVING sum ( age ) > -9223372036854775808",
        "UPDATE users SET age = CASE age WHEN 1 THEN - age ELSE CAST ( name AS INT ) END WHERE key IN ( 'user/1' , \
            ?1 ) OR 'a' < key ;",
        "INSERT INTO users VALUES ( 'user/1' , trim ( substr ( 'äb' , -9 , 1e300 ) , 'ä' ) , 7 / 0 , .5e-3 ) ; \
            DELETE FROM users WHERE name NOT LIKE '%!_' ESCAPE '!'",
    ];
    let samples: Vec<String> =
        valid.into_iter().chain(MISTAKES.map(|it| it.0)).map(|it| it.replace('^', "")).collect();
    let words: Vec<&str> = samples
        .iter()
        .flat_map(|it| it.split(' '))
        .chain(["\r", "\n", "\0", "--", "\u{feff}", "`", "😀"])
        .collect();
    let (users, mut rng, began) =
        (Arc::new(table(USERS)), Rng::fork(seconds, "sql"), Instant::now());
    let keyed = "CREATE TABLE users (name TEXT PRIMARY KEY, age INT, score BOOL) ON HASH";
    let tables: [Arc<Table>; 2] = [users, table(keyed).into()];
    let mut draw = |count: usize| rng.below(count as u64) as usize;
    let (mut text_count, mut bound_count): (u64, u64) = (0, 0);
    while text_count < 20_000 || began.elapsed() < Duration::from_secs(seconds) {
        let among: usize = [valid.len(), samples.len()][draw(2)];
        let mut parts: Vec<String> = samples[draw(among)].split(' ').map(str::to_owned).collect();
        for _ in 0..=draw(4) {
            let (place, word): (usize, &str) = (draw(parts.len()), words[draw(words.len())]);
            match draw(6) {
                0 => parts[place].clear(),
                1 => parts[place].push_str(word),
                2 => {
                    parts[place] = parts[place]
                        .chars()
                        .skip(draw(3))
                        .chain(char::from_u32(draw(0x2100) as u32))
                        .collect()
                }
                3 => parts.insert(
                    place,
                    parts[place..]
                        .iter()
                        .take(4)
                        .fold(String::new(), |all, it| all + it + " ")
                        .repeat(draw(40)),
                ),
                _ => parts[place] = word.to_owned(),
            }
        }
        let text: String = parts.join(" ");
        is_complete(&text);
        for statement in statements(&text) {
            match statement.and_then(|statement| prepare(&statement, &tables[draw(2)])) {
                Ok(()) => bound_count += 1,
                Err(Mistake { excerpt, .. }) => {
                    assert_eq!(excerpt.matches(char::is_control).count(), 1, "{text:?}")
                }
            }
        }
        text_count += 1;
    }
    println!("{text_count} texts, {bound_count} statements without a mistake");
    assert!(bound_count > text_count / 100);
}
