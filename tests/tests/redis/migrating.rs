//! Migrations and imports either bring everything or say what they left out, and delete only what they copied.

use std::fs;
use std::process::Command;
use std::thread;
use std::time::Duration;

use kv_tests::doors::{Connection, Doors, Redis, text};
use kv_tests::process::Process;
use kv_tests::{build, ports, wait};

/// A one-node cluster and a Redis server.
struct Rig {
    redis: Redis,
    doors: Doors,
}

#[track_caller]
fn run_all(mut connection: Connection, commands: &str) -> String {
    let replies: Vec<String> = commands.split("; ").map(|line| connection.say(line)).collect();
    assert!(!replies.contains(&"ERR".into()), "{commands}: {replies:?}");
    replies.join("; ")
}

impl Rig {
    fn start(options: &[&str]) -> Option<Self> {
        let doors = Doors::start(1);
        let redis = Redis::start_with(&doors.cluster.path("redis.log"), options)?;
        wait::until("Redis is ready", || (redis.connect().say("PING") == "PONG").then_some(()));
        Some(Self { redis, doors })
    }

    fn restart_source(&mut self) {
        self.redis.restart(&self.doors.cluster.path("redis.log"));
        wait::until("Redis is ready", || {
            (self.redis.connect().say("PING") == "PONG").then_some(())
        });
    }

    fn source(&self, commands: &str) -> String {
        run_all(self.redis.connect(), commands)
    }

    fn target(&self, commands: &str) -> String {
        run_all(self.doors.connect(0), commands)
    }

    /// A shell in the directory of the Redis server.
    fn shell(&self, script: &str) -> Command {
        let path = format!("{}:{}", build::directory().display(), std::env::var("PATH").unwrap());
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(self.doors.cluster.path("")).env("PATH", path);
        command.env("KV_ENDPOINTS", self.doors.cluster.endpoints());
        command.env("URL", format!("redis://127.0.0.1:{}", self.redis.port));
        command
    }

    #[track_caller]
    fn expect(&self, script: &str, code: i32, part: &str) {
        let output = self.shell(script).output().unwrap();
        let printed: String = text(&output.stdout) + &text(&output.stderr);
        assert!(
            output.status.code() == Some(code) && printed.contains(part),
            "{script}: {output:?}"
        );
    }

    fn spawn(&self, script: &str) -> Process {
        let log = self.doors.cluster.path("migrate.log");
        _ = fs::remove_file(&log);
        Process::start_with_output(self.shell(script), &log)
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
fn deletions_prevent_finishing_and_expiries_do_not() {
    let Some(rig) = Rig::start(&[]) else { return };
    let script =
        "for i = 0, 1000 do redis.call('hset', 'h', i, i) redis.call('set', 'token' .. i, i) end";
    rig.redis.connect().ask(&["EVAL", script, "0"]);
    for commands in ["GETDEL token#", "HDEL h #", "INCR n"] {
        rig.finish_during(commands, "", 1, "stop its writers");
    }
    let script = "for i = 1, 1000 do redis.call('set', 'token' .. i, i, 'px', 20 * i) end";
    rig.redis.connect().ask(&["EVAL", script, "0"]);
    rig.finish_during("GET token#", "", 0, "the migration is finished");
}

#[test]
fn a_source_that_restarts_empty_deletes_nothing() {
    let Some(mut rig) = Rig::start(&[]) else { return };
    rig.source("DEBUG POPULATE 20");
    let mut tool: Process = rig.follow("$URL");
    rig.target("SET own 1");
    rig.redis.restart(&rig.doors.cluster.path("redis.log"));
    wait::until("the migration stops", || {
        assert_eq!(rig.target("DBSIZE"), "21");
        tool.child().try_wait().unwrap()
    });
    assert!(tool.log().contains("lacks 20 copied keys"), "{}", tool.log());
    rig.expect("kv migrate $URL --finish --again", 4, "--delete-extra");
    rig.expect("kv migrate $URL --scan", 4, "--delete-extra");
    assert_eq!(rig.target("DBSIZE"), "21");
    rig.expect("kv migrate $URL --finish --delete-extra", 0, "deleted 21 extra keys");
}

#[test]
fn a_library_that_the_source_lost_is_kept() {
    let Some(mut rig) = Rig::start(&[]) else { return };
    load_library(rig.redis.connect(), "lost");
    rig.expect("kv migrate $URL --scan", 0, "");
    rig.restart_source();
    rig.expect("kv migrate $URL --finish --again", 4, "lacks the copied library");
    assert_eq!(rig.target("FCALL lost 0"), "1");
    rig.expect("kv migrate $URL --finish --delete-extra", 0, "no difference");
}

#[test]
fn an_older_snapshot_does_not_roll_the_cluster_back() {
    let Some(mut rig) = Rig::start(&[]) else { return };
    rig.source("MSET n 1 revoked 1; SAVE");
    for (write, kept) in [("DEL revoked", "1; 0"), ("INCR n", "2; 1")] {
        rig.source(write);
        rig.expect("kv migrate $URL --scan --again", 0, "");
        rig.restart_source();
        rig.expect("kv migrate $URL --finish", 4, "differs from what was copied");
        assert_eq!(rig.target("GET n; EXISTS revoked"), kept);
    }
    rig.source("INCR n");
    rig.target("SET own 1");
    rig.expect("kv migrate $URL --scan", 0, "copied 2 keys");
}

#[test]
fn a_disconnected_replica_is_rejected() {
    let Some(rig) = Rig::start(&[]) else { return };
    let log = rig.doors.cluster.path("primary.log");
    let primary = Redis::start_with(&log, &["--requirepass", "secret"]).unwrap();
    rig.source(&format!("SET a 1; REPLICAOF 127.0.0.1 {}", primary.port));
    rig.expect("kv migrate $URL --scan --finish", 3, "disconnected from its primary");
    assert_eq!(rig.target("DBSIZE"), "0");
}

#[test]
fn a_library_that_was_replaced_in_the_cluster_is_kept() {
    let Some(rig) = Rig::start(&[]) else { return };
    load_library(rig.redis.connect(), "f");
    rig.expect("kv migrate $URL --scan", 0, "");
    let code = "#!lua name=f\nredis.register_function('f', function() return 2 end)";
    rig.doors.connect(0).ask(&["FUNCTION", "LOAD", "REPLACE", code]);
    rig.source("FUNCTION FLUSH");
    rig.expect("kv migrate $URL --finish", 1, "the functions differ");
    assert_eq!(rig.target("FCALL f 0"), "2");
}

#[test]
fn an_expired_field_does_not_keep_a_deleted_hash() {
    let doors = Doors::start(1);
    let Some(redis) = Redis::start_current("valkey-server", &doors.cluster.path("redis.log"))
    else {
        return;
    };
    let rig = Rig { redis, doors };
    for key in ["copied", "changed"] {
        rig.source(&format!("HSET {key} a 1 b 2 c 3; HEXPIRE {key} 900 FIELDS 2 a b"));
    }
    rig.expect("kv migrate $URL --scan", 0, "");
    // This has the effect of the sweep that removes an expired field, without depending on its timing.
    rig.target("HEXPIRE copied 0 FIELDS 1 a; HSET changed c 4");
    rig.source("DEL copied changed");
    rig.expect("kv migrate $URL --scan", 0, "deleted 1 extra key");
    assert_eq!(rig.target("KEYS *"), "changed");
}

#[test]
fn a_shortened_expiry_is_reported() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("SET a 1 EXAT 253402300799; SAVE");
    rig.expect("kv migrate $URL --scan", 0, "beyond the year 3084");
    rig.expect("kv import dump.rdb", 0, "beyond the year 3084");
}

#[test]
fn a_migration_waits_for_the_level_of_a_new_cluster() {
    let mut doors = Doors::prepare(1);
    let mut command: Command = doors.command(0);
    command.args(["--level", "0"]);
    doors.cluster.start_with(0, command);
    doors.cluster.wait_until_ready();
    let Some(redis) = Redis::start(&doors.cluster.path("redis.log")) else { return };
    let rig = Rig { redis, doors };
    rig.source("SET a 1");
    rig.expect("(sleep 1; kv cluster upgrade) & kv migrate $URL --scan", 0, "copied 1 key");
}

#[test]
fn a_piped_aof_base_is_reported() {
    let Some(rig) = Rig::start(&["--appendonly", "yes"]) else { return };
    rig.source("SET a 1; SAVE");
    rig.expect("cat */*.base.rdb | kv import -", 0, "base of an append-only file");
    rig.expect("kv import - < dump.rdb 2>&1 | grep -c warning", 1, "0");
}

#[test]
fn only_copied_keys_and_functions_are_deleted() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("MSET a 1 b 1 overwritten 1; RPUSH list 1");
    load_library(rig.redis.connect(), "theirs");
    let mut tool: Process = rig.follow("$URL");
    rig.target("MSET own 2 overwritten 2");
    load_library(rig.doors.connect(0), "ours");
    rig.source("DEL a own");
    rig.await_target("EXISTS a", "0");
    tool.kill();
    rig.source("FLUSHALL; FUNCTION FLUSH");
    rig.expect("kv migrate $URL --finish", 1, "\"own\" of database 0 is only here");
    assert_eq!(rig.target("MGET own overwritten; DBSIZE; FCALL ours 0"), "2 2; 2; 1");
    assert_eq!(rig.doors.connect(0).say("FCALL theirs 0"), "ERR");
}

#[test]
fn a_key_that_stops_fitting_leaves_no_stale_copy() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("SET grows 1");
    rig.follow("$URL").kill();
    rig.source("SETBIT grows 70000000 1");
    rig.expect("kv migrate $URL --finish --skip-unfit", 0, "finished; skipped 1 unfit key");
    assert_eq!(rig.target("DBSIZE"), "0");
}

#[test]
fn a_source_without_replication_is_scanned() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("DEBUG POPULATE 1500; SELECT 2; HSET h a 1; PEXPIREAT h 4102444800123");
    load_library(rig.redis.connect(), "theirs");
    rig.source("ACL SETUSER default -psync -dump");
    rig.expect("kv migrate $URL", 2, "dump");
    rig.source("ACL SETUSER default +dump -replconf");
    rig.expect("kv migrate $URL", 0, "later writes are not followed");
    rig.finish_during("DEL key:#", "", 1, "stop its writers");
    rig.expect("kv migrate $URL --finish", 0, "the migration is finished");
    let questions = "DBSIZE; GET key:0; GET key:1499; FCALL theirs 0; SELECT 2; PEXPIRETIME h";
    assert_eq!(rig.target(questions), rig.source(questions));
}

#[test]
fn one_database_moves_while_the_others_are_in_use() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("SET zero 0; SELECT 3; SET three 3");
    rig.target("SET own 1");
    rig.expect("kv migrate $URL/0", 2, "the cluster has keys");
    let _tool: Process = rig.follow("$URL/3");
    rig.expect("kv migrate $URL --database 0", 2, "the cluster has keys");
    rig.source("MOVE zero 3");
    rig.finish_during("FLUSHDB; SET other #", "--database 3", 0, "the migration is finished");
    assert_eq!(rig.target("KEYS *; SELECT 3; MGET zero three"), "own; OK; 0 3");
}

#[test]
fn the_source_may_have_fewer_databases() {
    let Some(rig) = Rig::start(&["--databases", "1"]) else { return };
    rig.source("SET a 1");
    rig.expect("kv keyspace create db3 && kv migrate $URL --finish", 0, "no difference");
    rig.expect("kv migrate $URL/3", 2, "has no database 3");
    rig.target("SELECT 3; SET b 1");
    rig.expect("kv migrate $URL --compare", 1, "database 3 is only here");
}

#[test]
fn finishing_twice_says_so() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("SET a 1");
    rig.expect("kv migrate $URL --finish && kv migrate $URL --finish", 2, "already finished");
}

#[test]
fn a_redis_cluster_is_rejected() {
    let bus: String = ports::free(1)[0].to_string();
    let Some(rig) = Rig::start(&["--cluster-enabled", "yes", "--cluster-port", &bus]) else {
        return;
    };
    rig.expect("kv migrate $URL --finish", 2, "Redis Cluster");
    rig.expect("kv migrate $URL --compare", 2, "Redis Cluster");
}

#[test]
fn a_tls_source_is_verified_and_followed() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.expect("kv-node tls init redis && kv-node tls init --dir other redis", 0, "");
    let port: u16 = ports::free(1)[0];
    rig.source(&format!(
        "SET a 1; CONFIG SET tls-cert-file certs/redis/tls.crt tls-key-file certs/redis/tls.key \
         tls-ca-cert-file certs/redis/ca.crt tls-port {port}"
    ));
    let url = format!("rediss://localhost:{port}");
    let client =
        format!("{url} --source-cert certs/redis/tls.crt --source-key certs/redis/tls.key");
    let _tool: Process = rig.follow(&format!("{client} --source-ca certs/redis/ca.crt"));
    rig.expect(
        &format!("kv migrate {client} --compare --source-ca other/redis/ca.crt"),
        2,
        "untrusted",
    );
    assert_eq!(rig.source("SET b 2; WAIT 1 60000; CONFIG SET tls-auth-clients no"), "OK; 1; OK");
    assert_eq!(rig.target("MGET a b"), "1 2");
    rig.expect(
        &format!("SSL_CERT_FILE=certs/redis/ca.crt kv migrate {url} --compare"),
        0,
        "no difference",
    );
}

#[test]
fn counting_as_a_replica_is_reported() {
    let Some(rig) = Rig::start(&["--min-replicas-to-write", "1"]) else { return };
    assert!(rig.follow("$URL").log().contains("min-replicas-to-write"));
}

#[test]
fn a_full_temporary_file_is_not_retried() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("DEBUG POPULATE 5000");
    let mut tool: Process = rig.spawn("trap '' XFSZ; ulimit -f 16; exec kv migrate $URL");
    let status = wait::until("the migration stops", || {
        assert!(!tool.log().contains("trying again"), "{}", tool.log());
        tool.child().try_wait().unwrap()
    });
    assert!(status.code() == Some(2) && tool.log().contains("TMPDIR"), "{}", tool.log());
}

#[test]
fn no_temporary_directory_is_needed() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("SET a 1");
    rig.expect("TMPDIR=missing kv migrate $URL --finish", 0, "copied 1 key");
    rig.expect("redis-cli -u $URL --rdb - | TMPDIR=missing kv import -", 0, "imported 1 key");
}

#[test]
fn the_source_is_read_while_the_cluster_stalls() {
    let Some(mut rig) = Rig::start(&[]) else { return };
    let _tool: Process = rig.follow("$URL");
    let node: u32 = rig.doors.cluster.node(0).child().id();
    rig.expect(&format!("kill -STOP {node}"), 0, "");
    rig.source("SET stalls 1");
    wait::until("the key is read", || {
        rig.source("INFO commandstats").contains("_dump").then_some(())
    });
    rig.source("SET spilled 1");
    // 100 MB of names. They are too long for keys, which saves the cluster from looking them up.
    let script = "local tail = ('x'):rep(8200) \
                  for i = 1, 12000 do redis.call('set', 'k', 1) redis.call('del', 'k', i .. tail) end";
    rig.redis.connect().ask(&["EVAL", script, "0"]);
    wait::until("the source's output buffer drains", || {
        let client: String = rig.source("CLIENT LIST TYPE replica");
        let bytes: u64 =
            client.split(' ').find_map(|field| field.strip_prefix("omem="))?.parse().ok()?;
        (bytes < 1_000_000).then_some(())
    });
    rig.expect(&format!("kill -CONT {node}"), 0, "");
    rig.await_target("MGET stalls spilled", "1 1");
}

#[test]
fn append_only_files_are_rejected() {
    let Some(rig) = Rig::start(&["--appendonly", "yes", "--appendfsync", "always"]) else { return };
    rig.source("SET a new");
    rig.expect("cat appendonlydir/*.base.rdb appendonlydir/*.incr.aof > joined.aof", 0, "");
    for file in ["joined.aof", "*/*.base.rdb", "*/*.incr.aof", "*/*.aof.manifest"] {
        rig.expect(&format!("kv import {file}"), 2, "redis-cli SAVE");
    }
    assert_eq!(rig.target("DBSIZE"), "0");
}

#[test]
fn an_import_leaves_existing_keys_alone_where_it_skips() {
    let Some(rig) = Rig::start(&[]) else { return };
    rig.source("DEBUG SET-ACTIVE-EXPIRE 0; SET live 1; SET expired 1 PX 1");
    // The list turns out to be unfit only after more than one batch of its elements.
    let script = "for i = 6, 9 do redis.call('rpush', 'list', ('x'):rep(i * 1e6)) end";
    rig.redis.connect().ask(&["EVAL", script, "0"]);
    rig.source("SAVE");
    rig.target("MSET expired own list own; SET clock 1 PX 1");
    rig.await_target("EXISTS clock", "0");
    let summary = "imported 1 key and 0 functions; skipped 1 expired key; skipped 1 unfit value";
    rig.expect("kv import dump.rdb --skip-unfit", 0, summary);
    assert_eq!(rig.target("MGET live expired list"), "1 own own");
}
