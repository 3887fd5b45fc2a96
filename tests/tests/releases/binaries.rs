//! Tests with the binaries of the last release.

use std::process::Command;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::release::{LAST, Release, fixture};
use kv_tests::run::Run;
use kv_tests::{build, wait};
use kv_types::id::{NodeId, ShardId};
use kv_types::level::FormatLevel;

use super::data::unpack;
use super::transcript::{check, check_with};
use super::upgrade::{Security, exchange_under_load};
use super::{large_strings, program, result_of, run_program, start_old};

#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn nodes_of_the_last_release_are_exchanged_one_by_one_under_load() {
    exchange_under_load(Security::None);
}

#[test]
#[ignore = "needs the binaries of release 0.5.0, curl and redis-cli"]
fn nodes_of_the_last_release_are_exchanged_one_by_one_with_tls_and_users() {
    exchange_under_load(Security::TlsAndUsers);
}

/// A node of this release relies on the format version of the last one, also while an old node leads.
#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn the_first_new_node_finalizes_an_unfinished_upgrade_to_the_last_release() {
    let (old, mut cluster) = (Release::build(LAST), Cluster::builder(3).prepare());
    unpack("r3/crashed/nodes.tar.gz", &cluster);
    (0..3).for_each(|at| cluster.start_with(at, old.kv_node(&cluster.command(at))));
    cluster.wait_until_ready();
    assert_eq!(cluster.client().levels().unwrap().level.0, 3);
    let leaders = cluster.client().map().unwrap().leaders;
    let follower =
        (0..3).find(|at| !leaders.contains(&(ShardId::META, NodeId(*at as u64 + 1)))).unwrap();

    // The third member is down, so a raise that waits for all members would never end.
    let third =
        (0..3).rfind(|at| !leaders.contains(&(ShardId::META, NodeId(*at as u64 + 1)))).unwrap();
    cluster.stop(third);
    cluster.stop(follower);
    cluster.restart(follower);
    wait::until("the raise", || {
        let levels = cluster.client().levels().ok()?;
        let mut members = levels.members.iter().filter_map(|(_, member)| member.as_ref());
        (levels.level == FormatLevel::OLDEST && members.all(|it| it.behind_count == 0))
            .then_some(())
    });
    cluster.shell("kv put sticky 1 --lease $(kv lease grant 1m)").succeeds();
    cluster.start_with(third, old.kv_node(&cluster.command(third)));
    cluster.wait_until_ready();
}

/// The meta leader remembers for a moment what a member's previous binary has answered.
#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn finalizing_sees_a_restart_that_has_just_happened() {
    let old = Release::build(LAST);
    let mut cluster = Cluster::builder(3).options(&["--level", "4"]).start();
    let leaders = cluster.client().map().unwrap().leaders;
    let follower =
        (0..3).find(|at| !leaders.contains(&(ShardId::META, NodeId(*at as u64 + 1)))).unwrap();
    cluster.kv("cluster upgrade --check").succeeds();

    cluster.kill(follower);
    cluster.start_with(follower, old.kv_node(&cluster.command(follower)));
    cluster.kv("cluster upgrade").exits(2).says("blocked by");
    cluster.kill(follower);
    cluster.restart(follower);
    cluster.wait_until_ready();
    cluster.kv("cluster upgrade").succeeds();
}

#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn program_of_the_last_release_works() {
    let old = Release::build(LAST);
    for part in program::PARTS {
        run_program(part, |args| result_of(&old.program().args(args).output().unwrap()));
    }
}

/// The machine that runs a script may get the new `kv` long before the nodes are upgraded.
#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn commands_give_the_same_output_with_nodes_of_the_last_release() {
    let old = Release::build(LAST);
    for path in ["r4/scripts/queries.txt", "r4/files/backups.txt"] {
        check(path, &start_old(&old, 1));
    }
    check("r4/scripts/values.txt", &start_old(&old, 3));
}

/// Or long after. The old `kv` has its own logic for SQL, leases and restores.
#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn kv_of_the_last_release_gives_the_same_output_with_new_nodes() {
    let old = Release::build(LAST);
    let (old_kv, others) = (old.directory.display(), build::directory().display());
    let search_path = format!("{old_kv}:{others}:{}", std::env::var("PATH").unwrap());
    let variables = [("PATH", search_path)];
    for names in [&["r4/scripts/queries.txt"][..], &["r4/files/backups.txt", "r4/content.txt"]] {
        let cluster = Cluster::builder(1).frontends().start();
        for name in names {
            check_with(name, &cluster, &variables);
        }
    }
    check_with("r4/scripts/values.txt", &Cluster::start(3), &variables);
    large_strings::check(|| old.kv());
}

/// It reads such a table by the strict rules, and its `ALTER TABLE` stores a strict definition.
#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn kv_of_the_last_release_respects_a_new_table_of_hashes() {
    let (old, cluster) = (Release::build(LAST), Cluster::start(1));
    let sql = |text: &str| cluster.kv("sql --format csv").arg(text);
    let old_sql = |text: &str| {
        Run::new(old.kv()).arg("--endpoints").arg(cluster.endpoints()).args(["sql", text])
    };
    cluster.kv("hash set t/1 n 7.0").succeeds();
    sql("CREATE TABLE t (n INTEGER) ON HASH PREFIX 't/'").succeeds();

    old_sql("CREATE TABLE view (n TEXT) ON HASH PREFIX 't/'").succeeds();
    old_sql("DROP TABLE view WITH DATA").exits(2).says("shares keys with table 't'");
    old_sql("ALTER TABLE t ADD COLUMN m TEXT").succeeds();
    sql("SELECT n, m FROM t").succeeds().prints("n,m\n7,\n");

    let file = cluster.path("all.kvb");
    cluster.kv("backup").arg(&file).succeeds();
    let restored = cluster.kv("restore --only default --into copy").arg(&file).succeeds();
    assert!(restored.stdout.contains("2 SQL tables"), "{}", restored.stdout);
    sql("SELECT n FROM t").args(["--keyspace", "copy"]).succeeds().prints("n\n7\n");

    // The next table of that name has the types that its creator expects.
    sql("DROP TABLE t").succeeds();
    old_sql("CREATE TABLE t (n INTEGER) ON HASH PREFIX 't/'").succeeds();
    sql("SELECT key FROM t WHERE n IS NULL").succeeds().prints("key\nt/1\n");
    old_sql("DROP TABLE IF EXISTS t").succeeds();
    sql("SELECT n FROM t").exits(2).says("no table");
}

#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn a_restore_keeps_the_types_of_tables_that_the_last_release_has_changed() {
    let (old, cluster) = (Release::build(LAST), Cluster::start(1));
    let new_sql = |keyspace: &str, text: &str| {
        cluster.kv("sql --format csv").args(["--keyspace", keyspace, text]).succeeds()
    };
    let old_sql = |keyspace: &str, text: &str| {
        let kv = Run::new(old.kv()).arg("--endpoints").arg(cluster.endpoints());
        kv.args(["sql", "--keyspace", keyspace, text]).succeeds()
    };
    let file = cluster.path("all.kvb");
    let restore = |from: &str, into: &str| {
        cluster.kv("restore").arg(&file).args(["--only", from, "--into", into])
    };
    for name in ["strict", "altered", "dropped", "same", "other"] {
        cluster.kv("keyspace create").arg(name).succeeds();
    }
    let create = "CREATE TABLE t (n INTEGER, m TEXT) ON HASH PREFIX 't/'";
    cluster.kv("hash set t/1 n 7.0 --keyspace strict").succeeds();
    old_sql("strict", create);
    new_sql("altered", "CREATE TABLE t (n INTEGER) ON HASH PREFIX 't/'");
    old_sql("altered", "ALTER TABLE t ADD COLUMN m TEXT");
    cluster.kv("backup").arg(&file).succeeds();

    new_sql("dropped", create);
    old_sql("dropped", "DROP TABLE t");
    restore("strict", "dropped").succeeds();
    new_sql("dropped", "SELECT key FROM t WHERE n IS NULL").prints("key\nt/1\n");

    // The types count, not the text of the definitions.
    new_sql("same", create);
    restore("altered", "same").succeeds();
    old_sql("other", create);
    restore("altered", "other").exits(2).says("differs");
}

/// Any other lease without keys may be one that the etcd API of 0.4.0 has granted, and would outlast its user.
#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn a_lease_that_holds_a_lock_is_not_taken_for_an_etcd_lease() {
    let (old, mut cluster) = (Release::build(LAST), Cluster::builder(1).frontends().prepare());
    unpack("r4/data/upgraded.tar.gz", &cluster);
    cluster.start_with(0, old.kv_node(&cluster.command(0)));
    cluster.wait_until_ready();
    // The holder is killed, so the lock stays.
    let mut holder = old.kv();
    holder.arg("--endpoints").arg(cluster.endpoints());
    holder.args(["lock", "job", "--ttl", "1h", "--", "sh", "-c", "kill -KILL $PPID"]);
    holder.status().unwrap();

    cluster.stop(0);
    cluster.restart(0);
    cluster.wait_until_ready();
    check("r4/data/lock.txt", &cluster);
}

/// Release 0.5.0 has made it read-only, but has kept what clients had written before.
#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn a_standby_of_0_4_that_the_last_release_has_followed_is_reloaded_once() {
    let (old, mut standby) = (Release::build(LAST), Cluster::builder(1).frontends().prepare());
    unpack("r3/data/standby.tar.gz", &standby);
    standby.start_with(0, old.kv_node(&standby.command(0)));
    standby.wait_until_ready();
    let restore = |standby: &Cluster, kv: Command, mode: &str| {
        let kv = Run::new(kv).arg("--endpoints").arg(standby.endpoints());
        kv.args(["restore", mode, "--allow-wider-access"]).arg(fixture("r3/files/backups"))
    };
    let follow = |standby: &Cluster, kv: Command, log: &str| {
        let command = restore(standby, kv, "--follow").into_command();
        let follower = Process::start_with_output(command, &standby.path(log));
        wait::until("the standby follows", || {
            Some(follower.log()).filter(|log| log.contains("standby is at"))
        })
    };
    for command in ["put stray 1", "delete chunked", "cluster upgrade"] {
        let kv = Run::new(old.kv()).arg("--endpoints").arg(standby.endpoints());
        kv.args(command.split(' ')).succeeds();
    }
    follow(&standby, old.kv(), "old.log");
    standby.stop(0);
    standby.restart(0);
    standby.wait_until_ready();
    standby
        .kv("restore --promote --source-lost --allow-wider-access")
        .exits(2)
        .says("--allow-stray-writes");
    standby.kv("get stray").succeeds();

    let kv = || Command::new(build::directory().join("kv"));
    assert!(follow(&standby, kv(), "first.log").contains("reloading"));
    standby.kv("get stray").exits(1);
    assert!(!follow(&standby, kv(), "second.log").contains("reloading"));
    restore(&standby, kv(), "--promote").arg("--source-lost").succeeds();
    check("r3/content.txt", &standby);
}

/// A source cannot know which release reads its change files.
#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn standby_of_the_last_release_follows_a_new_source() {
    let old = Release::build(LAST);
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().to_str().unwrap();
    let source =
        Cluster::builder(1).options(&["--backup-to", backups, "--backup-continuous"]).start();
    let standby = start_old(&old, 1);
    let restore = |mode: &str| {
        let kv = Run::new(old.kv()).arg("--endpoints").arg(standby.endpoints());
        kv.args(["--timeout", "60", "restore", backups, mode])
    };
    source.kv("put first 1").succeeds();
    wait::until("a change file", || directory.path().join("changes").exists().then_some(()));
    let _follower =
        Process::start_with_output(restore("--follow").into_command(), &standby.path("follow.log"));
    wait::until("the standby has the key", || standby.client().get("first").unwrap());

    source.kv("").input("delete first\nput second 2 --ttl 1h\nhash set hash field 3\n").succeeds();
    restore("--promote").succeeds();
    standby.check_values(&[("first", None), ("second", Some("2"))]);
    assert_eq!(standby.kv("hash get hash field").succeeds().stdout, "3\n");
}

#[test]
#[ignore = "needs the binaries of release 0.5.0"]
fn backups_and_a_running_standby_of_the_last_release_last_through_the_upgrade() {
    let old = Release::build(LAST);
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().to_str().unwrap();
    let options = ["--backup-to", backups, "--backup-continuous", "--shards", "4"];
    let mut source = Cluster::builder(3).options(&options).prepare();
    (0..3).for_each(|at| source.start_with(at, old.kv_node(&source.command(at))));
    source.wait_until_ready();
    // The etcd port creates `kv.system` before the seal, as a follower of 0.4.0 did.
    let mut standby = Cluster::builder(1).frontends().prepare();
    standby.start_with(0, old.kv_node(&standby.command(0)));
    standby.wait_until_ready();
    wait::until("kv.system", || {
        standby.kv("keyspace list").succeeds().stdout.contains("kv.system").then_some(())
    });
    wait::until("a change file", || directory.path().join("changes").exists().then_some(()));
    let old_kv = Run::new(old.kv()).arg("--endpoints").arg(standby.endpoints());
    let follow = old_kv.args(["--timeout", "60", "restore", backups, "--follow"]).into_command();
    let mut follower = Process::start_with_output(follow, &standby.path("follow.log"));
    let write = |source: &Cluster, standby: &Cluster, key: &str| {
        let lines = format!("list push-back log {key}\nhash set h {key} 1\nput {key} 1\n");
        source.kv("--timeout 60").input(lines).succeeds();
        wait::until("the standby has the key", || {
            standby.client().get(key.to_owned()).ok().flatten()
        });
    };
    for at in 0..3 {
        write(&source, &standby, &format!("before-{at}"));
        source.stop(at);
        source.restart(at);
        source.wait_until_ready();
    }
    standby.stop(0);
    standby.restart(0);
    for cluster in [&source, &standby] {
        cluster.kv("cluster upgrade --timeout 60").succeeds();
    }
    write(&source, &standby, "upgraded");
    standby.kv("put stray 1").exits(2);

    let promoted = standby.kv("--timeout 60 restore --promote").arg(backups).succeeds();
    assert!(!promoted.stderr.contains("reloading"), "{}", promoted.stderr);
    assert!(follower.wait().success(), "{}", follower.log());
    standby.kv("--timeout 60 restore --only default --into again").arg(backups).succeeds();
    let expected = source.kv("export -").succeeds().stdout;
    standby.kv("export -").succeeds().prints(&expected);
    standby.kv("export - --keyspace again").succeeds().prints(&expected);
}
