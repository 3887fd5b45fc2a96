//! Migrations and imports either bring everything or say what they left out, and delete only what they copied.

use std::fs;

use std::thread;
use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::redis::{Connection, Redis};
use kv_tests::run::Run;
use kv_tests::{ports, wait};

/// The two sides of a migration.
struct Sides {
    redis: Redis,
    cluster: Cluster,
}

#[track_caller]
fn run_all(mut connection: Connection, commands: &str) -> String {
    let replies: Vec<String> = commands.split("; ").map(|line| connection.say(line)).collect();
    assert!(!replies.contains(&"ERR".into()), "{commands}: {replies:?}");
    replies.join("; ")
}

fn one_node() -> Cluster {
    Cluster::builder(1).frontends().start()
}

impl Sides {
    /// Starts a Redis server with these options in the directory of the cluster.
    fn new(cluster: Cluster, options: &[&str]) -> Self {
        let sides = Self { redis: Redis::start_with(&cluster.path("redis.log"), options), cluster };
        sides.await_source();
        sides
    }

    fn restart_source(&mut self) {
        self.redis.restart(&self.cluster.path("redis.log"));
        self.await_source();
    }

    fn await_source(&self) {
        wait::until("Redis is ready", || {
            (self.redis.connect().say("PING") == "PONG").then_some(())
        });
    }

    fn source(&self, commands: &str) -> String {
        run_all(self.redis.connect(), commands)
    }

    fn target(&self, commands: &str) -> String {
        run_all(self.cluster.redis(0), commands)
    }

    /// A script in which `$URL` is the Redis server.
    fn shell(&self, script: &str) -> Run {
        self.cluster.shell(script).env("URL", format!("redis://127.0.0.1:{}", self.redis.port))
    }

    #[track_caller]
    fn expect(&self, script: &str, code: i32, part: &str) {
        self.shell(script).exits(code).says(part);
    }

    fn spawn(&self, script: &str) -> Process {
        let log = self.cluster.path("migrate.log");
        _ = fs::remove_file(&log);
        Process::start_with_output(self.shell(script).into_command(), &log)
    }

    fn follow(&self, arguments: &str) -> Process {
        let mut tool: Process = self.spawn(&format!("exec kv migrate {arguments}"));
        wait::until("the migration follows", || {
            assert!(tool.child().try_wait().unwrap().is_none(), "{}", tool.log());
            tool.log().contains("following").then_some(())
        });
        tool
    }

    #[track_caller]
    fn await_target(&self, commands: &str, replies: &str) {
        wait::until(commands, || (self.target(commands) == replies).then_some(()));
    }

    /// Runs `--finish` while the source keeps receiving commands, in which `#` is a counter.
    #[track_caller]
    fn finish_during(&self, commands: &str, options: &str, code: i32, part: &str) {
        let mut tool: Process = self.spawn(&format!("exec kv migrate $URL --finish {options}"));
        let mut count: u32 = 0;
        let status = wait::until("the migration ends", || {
            self.source(&commands.replace('#', &count.to_string()));
            count += 1;
            thread::sleep(Duration::from_millis(50));
            tool.child().try_wait().unwrap()
        });
        assert!(
            status.code() == Some(code) && tool.log().contains(part),
            "{commands}: {}",
            tool.log()
        );
    }
}

fn load_library(mut connection: Connection, name: &str) {
    let code =
        format!("#!lua name={name}\nredis.register_function('{name}', function() return 1 end)");
    assert_eq!(connection.ask(&["FUNCTION", "LOAD", &code]), [name]);
}

#[test]
fn another_cluster_can_be_the_source_of_a_scan() {
    let (source, target) = (one_node(), one_node());
    run_all(source.redis(0), "SET a 1 PXAT 4102444800123; RPUSH list x y");
    let migrate = format!("migrate redis://127.0.0.1:{}", source.ports(0).redis);
    target.kv(&migrate).arg("--scan").succeeds().says("copied 2 keys");
    assert_eq!(run_all(target.redis(0), "PEXPIRETIME a; LRANGE list 0 -1"), "4102444800123; x y");
    target.kv(&migrate).arg("--compare").succeeds();
    run_all(source.redis(0), "DEL list");
    target.kv(&migrate).arg("--compare").exits(1).says("is only here");
}

#[test]
#[ignore = "needs redis-server"]
fn deletions_prevent_finishing_and_expiries_do_not() {
    let sides = Sides::new(one_node(), &[]);
    let script =
        "for i = 0, 1000 do redis.call('hset', 'h', i, i) redis.call('set', 'token' .. i, i) end";
    sides.redis.connect().ask(&["EVAL", script, "0"]);
    for commands in ["GETDEL token#", "HDEL h #", "INCR n"] {
        sides.finish_during(commands, "", 1, "stop its writers");
    }
    let script = "for i = 1, 1000 do redis.call('set', 'token' .. i, i, 'px', 20 * i) end";
    sides.redis.connect().ask(&["EVAL", script, "0"]);
    sides.finish_during("GET token#", "", 0, "the migration is finished");
}

#[test]
#[ignore = "needs redis-server"]
fn a_source_that_restarts_empty_deletes_nothing() {
    let mut sides = Sides::new(one_node(), &[]);
    sides.source("DEBUG POPULATE 20");
    let mut tool: Process = sides.follow("$URL");
    sides.target("SET own 1");
    sides.redis.restart(&sides.cluster.path("redis.log"));
    wait::until("the migration stops", || {
        assert_eq!(sides.target("DBSIZE"), "21");
        tool.child().try_wait().unwrap()
    });
    assert!(tool.log().contains("lacks 20 copied keys"), "{}", tool.log());
    sides.expect("kv migrate $URL --finish --again", 4, "--delete-extra");
    sides.expect("kv migrate $URL --scan", 4, "--delete-extra");
    assert_eq!(sides.target("DBSIZE"), "21");
    sides.expect("kv migrate $URL --finish --delete-extra", 0, "deleted 21 extra keys");
}

#[test]
#[ignore = "needs redis-server"]
fn a_library_that_the_source_lost_is_kept() {
    let mut sides = Sides::new(one_node(), &[]);
    load_library(sides.redis.connect(), "lost");
    sides.expect("kv migrate $URL --scan", 0, "");
    sides.restart_source();
    sides.expect("kv migrate $URL --finish --again", 4, "lacks the copied library");
    assert_eq!(sides.target("FCALL lost 0"), "1");
    sides.expect("kv migrate $URL --finish --delete-extra", 0, "no difference");
}

#[test]
#[ignore = "needs redis-server"]
fn an_older_snapshot_does_not_roll_the_cluster_back() {
    let mut sides = Sides::new(one_node(), &[]);
    sides.source("MSET n 1 revoked 1; SAVE");
    for (write, kept) in [("DEL revoked", "1; 0"), ("INCR n", "2; 1")] {
        sides.source(write);
        sides.expect("kv migrate $URL --scan --again", 0, "");
        sides.restart_source();
        sides.expect("kv migrate $URL --finish", 4, "differs from what was copied");
        assert_eq!(sides.target("GET n; EXISTS revoked"), kept);
    }
    sides.source("INCR n");
    sides.target("SET own 1");
    sides.expect("kv migrate $URL --scan", 0, "copied 2 keys");
}

#[test]
#[ignore = "needs redis-server"]
fn a_disconnected_replica_is_rejected() {
    let sides = Sides::new(one_node(), &[]);
    let log = sides.cluster.path("primary.log");
    let primary = Redis::start_with(&log, &["--requirepass", "secret"]);
    sides.source(&format!("SET a 1; REPLICAOF 127.0.0.1 {}", primary.port));
    sides.expect("kv migrate $URL --scan --finish", 3, "disconnected from its primary");
    assert_eq!(sides.target("DBSIZE"), "0");
}

#[test]
#[ignore = "needs redis-server"]
fn a_library_that_was_replaced_in_the_cluster_is_kept() {
    let sides = Sides::new(one_node(), &[]);
    load_library(sides.redis.connect(), "f");
    sides.expect("kv migrate $URL --scan", 0, "");
    let code = "#!lua name=f\nredis.register_function('f', function() return 2 end)";
    sides.cluster.redis(0).ask(&["FUNCTION", "LOAD", "REPLACE", code]);
    sides.source("FUNCTION FLUSH");
    sides.expect("kv migrate $URL --finish", 1, "the functions differ");
    assert_eq!(sides.target("FCALL f 0"), "2");
}

#[test]
#[ignore = "needs .ci/servers"]
fn an_expired_field_does_not_keep_a_deleted_hash() {
    let cluster = one_node();
    let redis = Redis::start_current("valkey-server", &cluster.path("redis.log"));
    let sides = Sides { redis, cluster };
    for key in ["copied", "changed"] {
        sides.source(&format!("HSET {key} a 1 b 2 c 3; HEXPIRE {key} 900 FIELDS 2 a b"));
    }
    sides.expect("kv migrate $URL --scan", 0, "");
    // This has the effect of the sweep that removes an expired field, without depending on its timing.
    sides.target("HEXPIRE copied 0 FIELDS 1 a; HSET changed c 4");
    sides.source("DEL copied changed");
    sides.expect("kv migrate $URL --scan", 0, "deleted 1 extra key");
    assert_eq!(sides.target("KEYS *"), "changed");
}

#[test]
#[ignore = "needs redis-server"]
fn a_shortened_expiry_is_reported() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("SET a 1 EXAT 253402300799; SAVE");
    sides.expect("kv migrate $URL --scan", 0, "beyond the year 3084");
    sides.expect("kv import dump.rdb", 0, "beyond the year 3084");
}

#[test]
#[ignore = "needs redis-server"]
fn a_piped_aof_base_is_reported() {
    let sides = Sides::new(one_node(), &["--appendonly", "yes"]);
    sides.source("SET a 1; SAVE");
    sides.expect("cat */*.base.rdb | kv import -", 0, "base of an append-only file");
    sides.expect("kv import - < dump.rdb 2>&1 | grep -c warning", 1, "0");
}

#[test]
#[ignore = "needs redis-server"]
fn only_copied_keys_and_functions_are_deleted() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("MSET a 1 b 1 overwritten 1; RPUSH list 1");
    load_library(sides.redis.connect(), "theirs");
    let mut tool: Process = sides.follow("$URL");
    sides.target("MSET own 2 overwritten 2");
    load_library(sides.cluster.redis(0), "ours");
    sides.source("DEL a own");
    sides.await_target("EXISTS a", "0");
    tool.kill();
    sides.source("FLUSHALL; FUNCTION FLUSH");
    sides.expect("kv migrate $URL --finish", 1, "\"own\" of database 0 is only here");
    assert_eq!(sides.target("MGET own overwritten; DBSIZE; FCALL ours 0"), "2 2; 2; 1");
    assert_eq!(sides.cluster.redis(0).say("FCALL theirs 0"), "ERR");
}

#[test]
#[ignore = "needs redis-server"]
fn a_key_that_stops_fitting_leaves_no_stale_copy() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("SET grows 1");
    sides.follow("$URL").kill();
    sides.source("SETBIT grows 70000000 1");
    sides.expect("kv migrate $URL --finish --skip-unfit", 0, "finished; skipped 1 unfit key");
    assert_eq!(sides.target("DBSIZE"), "0");
}

#[test]
#[ignore = "needs redis-server"]
fn a_source_without_replication_is_scanned() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("DEBUG POPULATE 1500; SELECT 2; HSET h a 1; PEXPIREAT h 4102444800123");
    load_library(sides.redis.connect(), "theirs");
    sides.source("ACL SETUSER default -psync -dump");
    sides.expect("kv migrate $URL", 2, "dump");
    sides.source("ACL SETUSER default +dump -replconf");
    sides.expect("kv migrate $URL", 0, "later writes are not followed");
    sides.finish_during("DEL key:#", "", 1, "stop its writers");
    sides.expect("kv migrate $URL --finish", 0, "the migration is finished");
    let questions = "DBSIZE; GET key:0; GET key:1499; FCALL theirs 0; SELECT 2; PEXPIRETIME h";
    assert_eq!(sides.target(questions), sides.source(questions));
}

#[test]
#[ignore = "needs redis-server"]
fn one_database_moves_while_the_others_are_in_use() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("SET zero 0; SELECT 3; SET three 3");
    sides.target("SET own 1");
    sides.expect("kv migrate $URL/0", 2, "the cluster has keys");
    let _tool: Process = sides.follow("$URL/3");
    sides.expect("kv migrate $URL --database 0", 2, "the cluster has keys");
    sides.source("MOVE zero 3");
    sides.finish_during("FLUSHDB; SET other #", "--database 3", 0, "the migration is finished");
    assert_eq!(sides.target("KEYS *; SELECT 3; MGET zero three"), "own; OK; 0 3");
}

#[test]
#[ignore = "needs redis-server"]
fn the_source_may_have_fewer_databases() {
    let sides = Sides::new(one_node(), &["--databases", "1"]);
    sides.source("SET a 1");
    sides.expect("kv keyspace create db3 && kv migrate $URL --finish", 0, "no difference");
    sides.expect("kv migrate $URL/3", 2, "has no database 3");
    sides.target("SELECT 3; SET b 1");
    sides.expect("kv migrate $URL --compare", 1, "database 3 is only here");
}

#[test]
#[ignore = "needs redis-server"]
fn finishing_twice_says_so() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("SET a 1");
    sides.expect("kv migrate $URL --finish && kv migrate $URL --finish", 2, "already finished");
}

#[test]
#[ignore = "needs redis-server"]
fn a_redis_cluster_is_rejected() {
    let bus: String = ports::free(1)[0].to_string();
    let sides = Sides::new(one_node(), &["--cluster-enabled", "yes", "--cluster-port", &bus]);
    sides.expect("kv migrate $URL --finish", 2, "Redis Cluster");
    sides.expect("kv migrate $URL --compare", 2, "Redis Cluster");
}

#[test]
#[ignore = "needs redis-server"]
fn a_tls_source_is_verified_and_followed() {
    let sides = Sides::new(one_node(), &[]);
    sides.expect("kv-node tls init redis && kv-node tls init --dir other redis", 0, "");
    let port: u16 = ports::free(1)[0];
    sides.source(&format!(
        "SET a 1; CONFIG SET tls-cert-file certs/redis/tls.crt tls-key-file certs/redis/tls.key \
         tls-ca-cert-file certs/redis/ca.crt tls-port {port}"
    ));
    let url = format!("rediss://localhost:{port}");
    let client =
        format!("{url} --source-cert certs/redis/tls.crt --source-key certs/redis/tls.key");
    let _tool: Process = sides.follow(&format!("{client} --source-ca certs/redis/ca.crt"));
    sides.expect(
        &format!("kv migrate {client} --compare --source-ca other/redis/ca.crt"),
        2,
        "untrusted",
    );
    assert_eq!(sides.source("SET b 2; WAIT 1 60000; CONFIG SET tls-auth-clients no"), "OK; 1; OK");
    assert_eq!(sides.target("MGET a b"), "1 2");
    sides.expect(
        &format!("SSL_CERT_FILE=certs/redis/ca.crt kv migrate {url} --compare"),
        0,
        "no difference",
    );
}

#[test]
#[ignore = "needs redis-server"]
fn counting_as_a_replica_is_reported() {
    let sides = Sides::new(one_node(), &["--min-replicas-to-write", "1"]);
    assert!(sides.follow("$URL").log().contains("min-replicas-to-write"));
}

#[test]
#[ignore = "needs redis-server"]
fn a_full_temporary_file_is_not_retried() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("DEBUG POPULATE 5000");
    let mut tool: Process = sides.spawn("trap '' XFSZ; ulimit -f 16; exec kv migrate $URL");
    let status = wait::until("the migration stops", || {
        assert!(!tool.log().contains("trying again"), "{}", tool.log());
        tool.child().try_wait().unwrap()
    });
    assert!(status.code() == Some(2) && tool.log().contains("TMPDIR"), "{}", tool.log());
}

#[test]
#[ignore = "needs redis-server and redis-cli"]
fn no_temporary_directory_is_needed() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("SET a 1");
    sides.expect("TMPDIR=missing kv migrate $URL --finish", 0, "copied 1 key");
    sides.expect("redis-cli -u $URL --rdb - | TMPDIR=missing kv import -", 0, "imported 1 key");
}

#[test]
#[ignore = "needs redis-server"]
fn the_source_is_read_while_the_cluster_stalls() {
    let mut sides = Sides::new(one_node(), &[]);
    let _tool: Process = sides.follow("$URL");
    let node: u32 = sides.cluster.node(0).child().id();
    sides.expect(&format!("kill -STOP {node}"), 0, "");
    sides.source("SET stalls 1");
    wait::until("the key is read", || {
        sides.source("INFO commandstats").contains("_dump").then_some(())
    });
    sides.source("SET spilled 1");
    // 100 MB of names. They are too long for keys, which saves the cluster from looking them up.
    let script = "local tail = ('x'):rep(8200) \
                  for i = 1, 12000 do redis.call('set', 'k', 1) redis.call('del', 'k', i .. tail) end";
    sides.redis.connect().ask(&["EVAL", script, "0"]);
    wait::until("the source's output buffer drains", || {
        let client: String = sides.source("CLIENT LIST TYPE replica");
        let bytes: u64 =
            client.split(' ').find_map(|field| field.strip_prefix("omem="))?.parse().ok()?;
        (bytes < 1_000_000).then_some(())
    });
    sides.expect(&format!("kill -CONT {node}"), 0, "");
    sides.await_target("MGET stalls spilled", "1 1");
}

#[test]
#[ignore = "needs redis-server"]
fn append_only_files_are_rejected() {
    let sides = Sides::new(one_node(), &["--appendonly", "yes", "--appendfsync", "always"]);
    sides.source("SET a new");
    sides.expect("cat appendonlydir/*.base.rdb appendonlydir/*.incr.aof > joined.aof", 0, "");
    for file in ["joined.aof", "*/*.base.rdb", "*/*.incr.aof", "*/*.aof.manifest"] {
        sides.expect(&format!("kv import {file}"), 2, "redis-cli SAVE");
    }
    assert_eq!(sides.target("DBSIZE"), "0");
}

#[test]
#[ignore = "needs redis-server"]
fn an_import_leaves_existing_keys_alone_where_it_skips() {
    let sides = Sides::new(one_node(), &[]);
    sides.source("DEBUG SET-ACTIVE-EXPIRE 0; SET live 1; SET expired 1 PX 1");
    // The list turns out to be unfit only after more than one batch of its elements.
    let script = "for i = 6, 9 do redis.call('rpush', 'list', ('x'):rep(i * 1e6)) end";
    sides.redis.connect().ask(&["EVAL", script, "0"]);
    sides.source("SAVE");
    sides.target("MSET expired own list own; SET clock 1 PX 1");
    sides.await_target("EXISTS clock", "0");
    let summary = "imported 1 key and 0 functions; skipped 1 expired key; skipped 1 unfit value";
    sides.expect("kv import dump.rdb --skip-unfit", 0, summary);
    assert_eq!(sides.target("MGET live expired list"), "1 own own");
}
