//! Each rule, crossed with each way to write.
//!
//! Every cell has a keyspace of its own, in which the path writes the JSON string `t/1`. A new rule or path is one more
//! entry in a list.

use std::fs;

use kv_client::values::Ttl;
use kv_tests::cluster::Cluster;
use kv_tests::redis::Connection;
use kv_tests::wait;

use super::grant;
use crate::http::api::Api;

const KEY: &str = "t/1";
/// The TTL that a write asks for, and the default TTL, in seconds.
const TTL: u64 = 5_000;
const DEFAULT_TTL: u64 = 9_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Path {
    Command,
    Redis,
    Pipeline,
    Multi,
    Script,
    Batch,
    Transaction,
    Http,
    Sql,
    Csv,
    JsonLines,
    Table,
    Rdb,
    Restore,
    Undelete,
}

const PATHS: [Path; 15] = {
    use Path::*;
    [
        Command,
        Redis,
        Pipeline,
        Multi,
        Script,
        Batch,
        Transaction,
        Http,
        Sql,
        Csv,
        JsonLines,
        Table,
        Rdb,
        Restore,
        Undelete,
    ]
};

impl Path {
    /// Returns whether it brings back a key as it was, instead of writing a new one.
    fn recovers(self) -> bool {
        matches!(self, Self::Restore | Self::Undelete)
    }
}

/// One write in an empty keyspace.
struct Cell<'a> {
    cluster: &'a Cluster,
    path: Path,
    /// Its Redis database, which is also its keyspace.
    database: usize,
    has_ttl: bool,
    /// The version at which the key existed, for the paths that need that.
    past: String,
}

fn value() -> String {
    format!("{{\"id\":1,\"u\":\"same\",\"pad\":\"{}\"}}", "x".repeat(300))
}

impl<'a> Cell<'a> {
    /// Prepares what the path reads, while no rule applies yet.
    fn new(cluster: &'a Cluster, path: Path, has_ttl: bool) -> Self {
        let database: usize = 1 + PATHS.iter().position(|other| *other == path).unwrap();
        let mut cell = Self { cluster, path, database, has_ttl, past: String::new() };
        cell.run(&format!("keyspace create db{database}"));
        if path.recovers() || path == Path::Rdb {
            cell.kv(&format!("put {KEY} {} {}", value(), cell.ttl("--ttl", "s"))).succeeds();
            cell.past = cluster.client().begin_read_only().unwrap().timestamp().0.to_string();
            if path == Path::Rdb {
                cell.run("export keys.rdb --format rdb");
            } else if path == Path::Restore {
                cluster.kv("backup backups").succeeds();
            }
            cell.run(&format!("delete {KEY}"));
        }
        if matches!(path, Path::Sql | Path::Table) {
            cell.kv("sql")
                .arg("CREATE TABLE t (id INTEGER PRIMARY KEY, u TEXT, pad TEXT)")
                .succeeds();
        }
        cell
    }

    fn kv(&self, line: &str) -> kv_tests::run::Run {
        self.cluster.kv(line).env("KV_KEYSPACE", format!("db{}", self.database))
    }

    #[track_caller]
    fn run(&self, line: &str) {
        self.kv(line).succeeds();
    }

    fn ttl(&self, before: &str, after: &str) -> String {
        if self.has_ttl { format!("{before} {TTL}{after}") } else { String::new() }
    }

    /// Writes the key, and returns whether that was accepted, with all that the path has said.
    fn write(&self) -> (bool, String) {
        let (value, pad) = (value(), "x".repeat(300));
        let put: String = format!("put {KEY} '{value}' {}\n", self.ttl("--ttl", "s"));
        let set: String = format!("SET {KEY} {value} {}", self.ttl("EX", "")).trim().to_owned();
        let now = std::time::SystemTime::now() + std::time::Duration::from_secs(TTL);
        let expires: Option<String> =
            self.has_ttl.then(|| humantime::format_rfc3339_millis(now).to_string());
        let import = |name: &str, content: String, options: &str| {
            fs::write(self.cluster.path(name), content).unwrap();
            self.kv(&format!("import {name} {options}"))
        };
        let run = match self.path {
            Path::Command => self.kv("").input(put),
            Path::Batch => self.kv("batch").input(format!("{put}put other 1\ndelete other\n")),
            Path::Transaction => self.kv("txn --file -").input(put),
            Path::Redis => return self.redis(&[&set]),
            Path::Pipeline => return self.redis(&["GET other", &set, &set]),
            Path::Multi => return self.redis(&["MULTI", &set, "EXEC"]),
            Path::Script => return self.redis(&[&format!("EVAL return(redis.call(unpack(ARGV))) 0 {set}")]),
            Path::Http => {
                let ttl: String = if self.has_ttl { format!("&ttl_ms={TTL}000") } else { String::new() };
                let request: String = format!("PUT /v1/keys/{KEY}?keyspace=db{}{ttl}", self.database);
                let answer = Api::at(self.cluster.ports(0).http).ask(&request, &[], value.as_bytes());
                return (answer.status == 200, String::from_utf8(answer.body).unwrap());
            }
            Path::Sql => self.kv("sql").arg(format!(
                "INSERT INTO t VALUES (1, 'same', '{pad}') ON CONFLICT (id) DO UPDATE SET u = 'same', pad = '{pad}'"
            )),
            Path::Csv => {
                let (cell, expires) = (value.replace('"', "\"\""), expires.unwrap_or_default());
                import("keys.csv", format!("key,value,expires\n{KEY},\"{cell}\",{expires}\n"), "")
            }
            Path::JsonLines => {
                let record = serde_json::json!({ "key": KEY, "value": value, "expires": expires });
                import("keys.jsonl", record.to_string(), "")
            }
            Path::Table => import("rows.csv", format!("id,u,pad\n1,same,{pad}\n"), "--table t"),
            Path::Rdb => self.kv("import keys.rdb"),
            Path::Restore => self.cluster.kv(&format!("restore backups --only db{}", self.database)),
            Path::Undelete => self.kv(&format!("undelete --prefix {KEY} --at {} --yes", self.past)),
        };
        let output = run.output();
        (output.status.success(), kv_tests::run::Printed::from(&output).all())
    }

    fn redis(&self, commands: &[&str]) -> (bool, String) {
        let mut connection: Connection = self.cluster.redis(0);
        connection.say(&format!("SELECT {}", self.database));
        connection.send(
            &commands.iter().map(|line| line.split(' ').collect()).collect::<Vec<Vec<&str>>>(),
        );
        let replies: Vec<_> = commands.iter().map(|_| connection.next_reply().unwrap()).collect();
        (kv_tests::redis::words(replies.last().unwrap()) == ["OK"], format!("{replies:?}"))
    }

    fn set_default_ttl(&self) {
        self.run(&format!("keyspace alter db{} --default-ttl {DEFAULT_TTL}s", self.database));
        // A restore needs a keyspace with the settings of the backup.
        if self.path == Path::Restore {
            self.run(&format!("undelete --prefix {KEY} --at {} --yes", self.past));
            self.cluster.kv("backup backups").succeeds();
            self.run(&format!("delete {KEY}"));
        }
    }

    #[track_caller]
    fn is_accepted(&self) {
        let (is_accepted, said) = self.write();
        assert!(is_accepted, "{:?}: {said}", self.path);
    }

    /// The write must fail with one of these words, and leave nothing behind.
    #[track_caller]
    fn is_rejected(&self, reasons: &[&str]) {
        let (is_accepted, said) = self.write();
        assert!(
            !is_accepted && reasons.iter().any(|reason| said.contains(reason)),
            "{:?}: {said}",
            self.path
        );
        assert_eq!(self.ttl_seconds(), None, "{:?}", self.path);
    }

    /// None if the key does not exist, and `u64::MAX` if it has no TTL.
    fn ttl_seconds(&self) -> Option<u64> {
        let client = self.cluster.client().keyspace(&format!("db{}", self.database)).unwrap();
        match client.key(KEY).ttl().unwrap() {
            Ttl::Missing => None,
            Ttl::Forever => Some(u64::MAX),
            Ttl::Left(left) => Some(left.as_secs().next_multiple_of(1_000)),
        }
    }
}

/// Runs a check for each path that `applies`.
fn for_each_path(has_ttl: bool, applies: impl Fn(Path) -> bool, check: impl Fn(&Cell<'_>)) {
    let cluster: Cluster = Cluster::builder(1).frontends().options(&["--shards", "1"]).start();
    PATHS
        .into_iter()
        .filter(|path| applies(*path))
        .for_each(|path| check(&Cell::new(&cluster, path, has_ttl)));
}

#[test]
fn a_ttl_wins_over_the_default_on_every_path() {
    // Rows have no syntax for a TTL.
    for_each_path(
        true,
        |path| !matches!(path, Path::Sql | Path::Table),
        |cell| {
            cell.set_default_ttl();
            cell.is_accepted();
            assert_eq!(cell.ttl_seconds(), Some(TTL), "{:?}", cell.path);
        },
    );
}

#[test]
fn the_default_ttl_applies_to_new_keys_on_every_path() {
    for_each_path(
        false,
        |_| true,
        |cell| {
            cell.set_default_ttl();
            cell.is_accepted();
            let expected: u64 = if cell.path.recovers() { u64::MAX } else { DEFAULT_TTL };
            assert_eq!(cell.ttl_seconds(), Some(expected), "{:?}", cell.path);
        },
    );
}

#[test]
fn a_replaced_key_leaves_its_lease_and_an_updated_one_stays_on_every_path() {
    // These two never touch an existing key.
    for_each_path(
        false,
        |path| !path.recovers(),
        |cell| {
            let lease: String = grant(cell.cluster);
            cell.run(&format!("put {KEY} {{}} --lease {lease} --sticky"));
            cell.is_accepted();
            cell.run(&format!("lease revoke {lease}"));
            assert_eq!(cell.ttl_seconds().is_none(), cell.path == Path::Sql, "{:?}", cell.path);
        },
    );
}

#[test]
fn a_quota_rejects_a_write_on_every_path() {
    // A restore brings the settings of its backup.
    for_each_path(
        false,
        |path| path != Path::Restore,
        |cell| {
            cell.run(&format!("keyspace alter db{} --size-limit 200", cell.database));
            cell.is_rejected(&["limit", "full", "OOM"]);
        },
    );
}

#[test]
fn a_unique_index_rejects_a_duplicate_on_every_path() {
    // A restore needs an empty keyspace.
    for_each_path(
        false,
        |path| path != Path::Restore,
        |cell| {
            cell.run("index create one --prefix t/ --path $.u:text --unique");
            cell.run("put t/2 {\"u\":\"same\"}");
            cell.is_rejected(&["unique index"]);
        },
    );
}

#[test]
fn a_feed_reports_the_write_of_every_path() {
    for_each_path(
        false,
        |_| true,
        |cell| {
            cell.run("feed on");
            let before = cell.cluster.client().begin_read_only().unwrap().timestamp();
            cell.is_accepted();
            cell.kv(&format!("watch --prefix t/ --after {} --count 1", before.0))
                .succeeds()
                .says(KEY);
        },
    );
}

#[test]
fn a_missing_permission_rejects_a_write_on_every_path() {
    let cluster: Cluster = Cluster::builder(1).frontends().options(&["--shards", "1"]).start();
    let cells: Vec<Cell<'_>> = PATHS.map(|path| Cell::new(&cluster, path, false)).into();
    cluster.kv("user add root --role admin --no-password").succeeds();
    let token: String = cluster.kv("user add-token root test").succeeds().stdout;
    fs::write(cluster.path("root.token"), token).unwrap();
    for change in ["revoke anonymous", "grant anonymous read *"] {
        cluster.kv(&format!("--secret-file root.token role {change}")).succeeds();
    }
    wait::until("anyone may read", || cluster.client().get("any").ok());
    cells.iter().for_each(|cell| {
        cell.is_rejected(&[
            "needs write access",
            "needs admin access",
            "NOAUTH",
            "NOPERM",
            "not logged in",
        ])
    });
}
