//! Outages of days. The first life of a node runs with a clock in the past, so the second has the real time.

use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv_tests::cluster::Cluster;
use kv_tests::release::{Release, UNSUPPORTED};
use kv_tests::run::{Printed, Run};
use kv_tests::wait;

use super::sql;

const LARGE_BYTES: usize = 200_000;

fn faketime_library() -> String {
    let printed =
        Run::new(Command::new("faketime")).line("-m -f +0 printenv LD_PRELOAD").succeeds();
    printed.stdout.trim().to_owned()
}

/// Starts a node with a clock that is `offset` from the real one.
fn start_one(cluster: &mut Cluster, at: usize, offset: &str, mut command: Command) {
    command
        .env("LD_PRELOAD", faketime_library())
        .env("FAKETIME", offset)
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    cluster.start_with(at, command);
}

/// The same for all nodes.
fn start_at(cluster: &mut Cluster, offset: &str, command: impl Fn(Command) -> Command) {
    for at in 0..cluster.size() {
        start_one(cluster, at, offset, command(cluster.command(at)));
    }
    cluster.wait_until_ready();
}

fn seconds_left(cluster: &Cluster, key: &str) -> u64 {
    let answer = cluster.kv(&format!("ttl {key} --output json")).succeeds().json();
    answer["result"].as_u64().unwrap() / 1_000
}

fn restart_all(cluster: &mut Cluster) {
    (0..cluster.size()).for_each(|at| cluster.kill(at));
    (0..cluster.size()).for_each(|at| cluster.restart(at));
}

/// The seconds by which the version of a write is behind the real time.
fn lag_of_a_write(cluster: &Cluster) -> u64 {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let (before, version) = (now(), cluster.client().put("probe", "1").unwrap().millis() / 1_000);
    assert!(version <= now() + 5, "cluster time is ahead");
    before.saturating_sub(version)
}

/// A restore into a new cluster must have a key that was just given a TTL, with that TTL.
fn check_new_ttl_survives_a_restore(cluster: &Cluster) {
    cluster.kv("put session 1 --ttl 630s").succeeds();
    cluster.kv("backup manual").succeeds();
    let target = Cluster::start(1);
    target.kv("restore").arg(cluster.path("manual")).succeeds();
    let left: u64 = seconds_left(&target, "session");
    assert!((500..=640).contains(&left), "{left}");
}

#[test]
#[ignore = "needs faketime"]
fn a_cluster_that_was_off_for_a_weekend_has_the_right_time() {
    let backups = tempfile::tempdir().unwrap();
    let options =
        ["--backup-continuous", "--backup-to", backups.path().to_str().unwrap(), "--shards", "4"];
    let mut cluster = Cluster::builder(3).frontends().options(&options).prepare();
    start_at(&mut cluster, "-63h", |command| command);
    let restore_point = |cluster: &Cluster| {
        let now: u64 = cluster.client().begin_read_only().unwrap().timestamp().millis();
        wait::until("there is a new restore point", || {
            std::thread::sleep(Duration::from_millis(300));
            let status = Printed::from(&cluster.kv("cluster status --output json").output());
            let status: serde_json::Value = status.stdout.parse().ok()?;
            (status["backups"]["newest_ms"].as_u64() > Some(now)).then_some(())
        });
    };
    cluster.kv("feed on").succeeds();
    let lease: String = cluster.kv("lease grant 10m").succeeds().stdout.trim().to_owned();
    let script = format!(
        "put login 1 --ttl 5m\nput month 1 --ttl 30d\nput leased 1 --lease {lease}\nput gone 1\n"
    );
    cluster.kv("").input(script).succeeds();
    // Random bytes, so that a copy of them shows in the size of the change files.
    cluster.shell(&format!("head -c {LARGE_BYTES} /dev/urandom | kv put large --stdin")).succeeds();
    // The second point makes sure that no file with that value is still being written.
    (0..2).for_each(|_| restore_point(&cluster));
    let change_bytes =
        || kv_tests::content(&backups.path().join("changes")).values().map(Vec::len).sum::<usize>();
    let bytes_before: usize = change_bytes();
    let friday = cluster.client().put("w/first", "1").unwrap();
    cluster.kv("").input("put w/second 1\ndelete gone\n").succeeds();
    cluster.kv("cluster time").succeeds();

    restart_all(&mut cluster);
    assert!(lag_of_a_write(&cluster) <= 5);
    cluster.check_values(&[("login", None), ("month", Some("1")), ("leased", Some("1"))]);
    cluster.kv("ttl month").succeeds().says("27");
    cluster.kv("cluster time").succeeds();
    cluster.kv("put w/third 1").succeeds();
    cluster
        .kv(&format!("watch --prefix w/ --after {} --count 2", friday.0))
        .succeeds()
        .says("w/second")
        .says("w/third");
    cluster.kv(&format!("undelete --prefix gone --at {} --yes", friday.0)).succeeds();
    let mut redis = cluster.redis(0);
    let seconds: u64 = redis.ask(&["TIME"])[0].parse().unwrap();
    redis.say(&format!("XADD s MINID {}000 * a 1", seconds - 600));
    assert_eq!(redis.say("XLEN s"), "1");
    sql(&cluster, &format!("SELECT unixepoch() + 5 >= {seconds} AS right_time"))
        .succeeds()
        .prints("right_time\n1\n");
    check_new_ttl_survives_a_restore(&cluster);

    restore_point(&cluster);
    let target = Cluster::start(1);
    target.kv("restore").arg(backups.path()).succeeds();
    target.check_values(&[
        ("w/second", Some("1")),
        ("w/third", Some("1")),
        ("gone", Some("1")),
        ("login", None),
    ]);
    assert!(
        change_bytes() - bytes_before < LARGE_BYTES,
        "the backup has lost its feed, and copied the keyspace"
    );
}

#[test]
#[ignore = "needs faketime"]
fn an_outage_beyond_the_limit_is_reported_and_left_to_the_operator() {
    let mut cluster = Cluster::builder(1).prepare();
    start_at(&mut cluster, "-30d", |command| command);
    cluster.kv("put login 1 --ttl 1h").succeeds();
    cluster.kv("backup chain").succeeds();
    restart_all(&mut cluster);
    assert!(lag_of_a_write(&cluster) > 29 * 86_400);
    cluster.check_values(&[("login", Some("1"))]);
    cluster.kv("cluster time").exits(1).says("kv cluster time --step");
    wait::until("doctor says so", || {
        Printed::from(&cluster.kv("doctor").output()).stdout.find("kv cluster time")
    });
    wait::until("the log says so", || cluster.node(0).log().find("kv cluster time --step"));
    check_new_ttl_survives_a_restore(&cluster);
    // The key is still there, so an incremental backup must bring it back like a full one.
    cluster.kv("backup chain").succeeds().says("incremental").says("that much later");
    cluster.kv("restore chain --only default --into chained").succeeds();
    cluster.kv("--keyspace chained get login").succeeds();
    cluster.kv("backup past --at 1d").succeeds();
    cluster.kv("restore past --at 12h --only default --into past").succeeds();
    let yesterday = humantime::format_rfc3339(SystemTime::now() - Duration::from_secs(86_400));
    let record = format!(r#"{{"key":"login","value":"old","expires":"{yesterday}"}}"#);
    cluster.kv("import - --format jsonl").input(record).succeeds().says("expired");
    let source = Cluster::start(1);
    source.kv("").input("put brief 1 --ttl 3s\nput long 1 --ttl 1h\n").succeeds();
    source.kv("backup b.kvb").succeeds();
    wait::until("it has expired", || source.client().get("brief").unwrap().is_none().then_some(()));
    let restore = cluster.kv("restore --only default --into copy").arg(source.path("b.kvb"));
    restore.succeeds().says("expire late");
    cluster.kv("--keyspace copy count").succeeds().prints("1\n");
    cluster.check_values(&[("login", Some("1"))]);

    let whole = cluster.kv("restore --resume --overwrite").arg(source.path("b.kvb"));
    whole.exits(2).says("shortens the TTLs");
    cluster.check_values(&[("login", Some("1"))]);

    cluster.kv("cluster time --step --yes").succeeds();
    assert!(lag_of_a_write(&cluster) <= 5);
    cluster.check_values(&[("login", None)]);
    cluster.kv("cluster time").succeeds();
}

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_a_lagging_cluster_of_0_4_upgrades_without_losing_a_key() {
    let old = Release::build(UNSUPPORTED);
    let mut cluster = Cluster::builder(3).options(&["--shards", "4"]).prepare();
    start_at(&mut cluster, "-2h", |command| old.kv_node(&command));
    cluster.kv("put before 1").succeeds();
    (0..3).for_each(|at| cluster.kill(at));
    start_at(&mut cluster, "+0", |command| old.kv_node(&command));
    let old_kv =
        |line: &str| Run::new(old.kv()).arg("--endpoints").arg(cluster.endpoints()).line(line);
    let lease: String = old_kv("lease grant 20m").succeeds().stdout.trim().to_owned();
    old_kv("").input(format!("put leased 1 --lease {lease}\nput session 1 --ttl 20m\n")).succeeds();
    old_kv("sql")
        .arg("CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)")
        .succeeds();

    restart_all(&mut cluster);
    cluster.kv("cluster upgrade").succeeds();
    restart_all(&mut cluster);
    assert!(lag_of_a_write(&cluster) > 6_000);
    cluster.check_values(&[("before", Some("1")), ("leased", Some("1")), ("session", Some("1"))]);
    sql(&cluster, "SELECT id FROM t").succeeds().prints("id\n1\n");
    // Not even a step ends the lease.
    wait::until("the step is made", || {
        cluster.kv("cluster time --step --yes").output().status.success().then_some(())
    });
    restart_all(&mut cluster);
    cluster.kv(&format!("lease show {lease}")).succeeds().says("leased");
    cluster.kv(&format!("lease revoke {lease}")).succeeds();
    cluster.check_values(&[("leased", None)]);
}

#[test]
#[ignore = "needs faketime"]
fn one_wrong_clock_changes_no_time_even_while_another_node_is_down() {
    let mut cluster = Cluster::builder(3).frontends().options(&["--shards", "4"]).prepare();
    start_at(&mut cluster, "+0", |command| command);
    let keys: Vec<String> = (0..12).map(|number| format!("k{number}")).collect();
    cluster.kv("put before 1").succeeds();
    (0..3).for_each(|at| cluster.kill(at));
    let command: Command = cluster.command(0);
    start_one(&mut cluster, 0, "+3d", command);
    cluster.restart(1);
    for key in &keys {
        let put = || cluster.kv(&format!("put {key} 1 --ttl 1h")).output();
        wait::until("the put succeeds", || put().status.success().then_some(()));
    }
    let seconds: u64 = cluster.redis(0).ask(&["TIME"])[0].parse().unwrap();
    assert!(seconds.abs_diff(UNIX_EPOCH.elapsed().unwrap().as_secs()) < 60);
    cluster.restart(2);
    cluster.wait_until_ready();
    for key in &keys {
        let left: u64 = seconds_left(&cluster, key);
        assert!((3_400..=3_610).contains(&left), "{key}: {left}");
    }
}

#[test]
#[ignore = "needs faketime"]
fn backups_that_are_dated_in_the_future_still_age() {
    let backups = tempfile::tempdir().unwrap();
    let options = ["--backup-to", backups.path().to_str().unwrap(), "--shards", "2"];
    let mut cluster = Cluster::builder(1).options(&options).prepare();
    let newest_ms = |cluster: &Cluster| {
        wait::until("a backup is known", || {
            let status = Printed::from(&cluster.kv("cluster status --output json").output());
            status.stdout.parse::<serde_json::Value>().ok()?["backups"]["newest_ms"].as_u64()
        })
    };
    start_at(&mut cluster, "+3d", |command| command);
    newest_ms(&cluster);
    restart_all(&mut cluster);
    assert!(u128::from(newest_ms(&cluster)) <= UNIX_EPOCH.elapsed().unwrap().as_millis());
    for command in ["export -", "backup manual.kvb"] {
        cluster.kv(command).succeeds().says("ahead of the clocks");
    }
    let target = Cluster::start(1);
    target.kv("restore --at 3s").arg(backups.path()).exits(2).says("in the future");
}

#[test]
#[ignore = "needs faketime"]
fn the_only_voter_does_not_step_by_its_own_wrong_clock() {
    let mut cluster =
        Cluster::builder(2).frontends().options(&["--replicas", "1", "--shards", "8"]).start();
    cluster.kv("put login 1 --ttl 1d").succeeds();
    for (at, offset) in [(0, "+3d"), (1, "+3d"), (0, "-3d"), (1, "-3d")] {
        cluster.kill(at);
        let command = cluster.command(at);
        start_one(&mut cluster, at, offset, command);
        cluster.wait_until_ready();
        assert!(lag_of_a_write(&cluster) <= 60);
        cluster.check_values(&[("login", Some("1"))]);
        cluster.kill(at);
        cluster.restart(at);
        cluster.wait_until_ready();
    }
}

#[test]
#[ignore = "needs faketime"]
fn a_time_from_when_cluster_time_was_ahead_draws_a_warning_even_after_a_step() {
    let mut cluster = Cluster::builder(1).prepare();
    for offset in ["-47h", "-48h", "+0"] {
        start_at(&mut cluster, offset, |command| command);
        cluster.kv("put key 1").succeeds();
        cluster.kill(0);
    }
    cluster.restart(0);
    assert!(
        Printed::from(&cluster.kv("export --at 47h30m").output())
            .all()
            .contains("may select an earlier moment")
    );
    assert!(!cluster.kv("export --at 1s").succeeds().all().contains("earlier moment"));
}

#[test]
#[ignore = "needs faketime"]
fn a_jump_of_both_clocks_of_the_leader_expires_nothing() {
    let mut cluster = Cluster::builder(3).options(&["--shards", "2"]).prepare();
    let offset_file = |cluster: &Cluster, at: usize| cluster.path(&format!("offset-{at}"));
    for at in 0..cluster.size() {
        std::fs::write(offset_file(&cluster, at), "+0").unwrap();
        let mut command = cluster.command(at);
        command
            .env("LD_PRELOAD", faketime_library())
            .env("FAKETIME_TIMESTAMP_FILE", offset_file(&cluster, at));
        command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "0");
        cluster.start_with(at, command);
    }
    cluster.wait_until_ready();
    cluster.kv("put session 1 --ttl 6h").succeeds();
    let leaders = cluster.client().map().unwrap().leaders;
    let (_, leader) = leaders.iter().find(|(shard, _)| *shard == kv_client::ShardId::META).unwrap();
    let leader = leader.0 as usize - 1;
    std::fs::write(cluster.path("offset"), "+1d").unwrap();
    std::fs::rename(cluster.path("offset"), offset_file(&cluster, leader)).unwrap();
    let began = std::time::Instant::now();
    while began.elapsed() < Duration::from_secs(4) {
        lag_of_a_write(&cluster);
    }
    assert!(seconds_left(&cluster, "session") > 5 * 3_600);
}
