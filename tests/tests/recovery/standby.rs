//! A standby that follows a directory through restarts and changes of keyspaces.

use std::time::Duration;
use std::{fs, thread};

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::Printed;
use kv_tests::wait;

use super::{await_restore_point, export, script};

#[test]
#[ignore = "slow"]
fn a_promoted_standby_has_the_last_write_and_a_gap_is_never_skipped() {
    let backups = tempfile::tempdir().unwrap();
    let directory: &str = backups.path().to_str().unwrap();
    let mut source =
        Cluster::builder(1).options(&["--backup-continuous", "--backup-to", directory]).start();
    // A standby need not have as many shards as its source.
    let standby = Cluster::builder(1).options(&["--shards", "4"]).start();
    let restore = |options: &str| format!("--timeout 60 restore {directory} {options}");
    await_restore_point(&source);
    script(
        &source,
        "put gone 1\nlist push-back typed a\nkeyspace create again\nkeyspace create back\n",
    );
    script(&source, "use again\nput old 1\nuse back\nput kept 1\n");
    script(&source, "keyspace create lost\nuse lost\nput found 1\n");
    let (first, at): (String, u64) = (export(&source, ""), await_restore_point(&source));
    standby.kv(&restore("--promote")).exits(2).says("not a standby");
    let follow = |log: &str| {
        let command = standby.kv(&restore("--follow")).into_command();
        let process = Process::start_with_output(command, &standby.path(log));
        wait::until("the standby has caught up", || {
            process.log().contains("standby is at").then_some(())
        });
        process
    };
    let stale = tempfile::tempdir().unwrap();
    source.kv(&format!("backup {}", stale.path().display())).succeeds();
    script(&source, "keyspace create redis.system\nuse redis.system\nput newer 1\n");
    await_restore_point(&source);
    follow("first.log").kill();
    let promote: String = format!("restore {} --promote --source-lost", stale.path().display());
    standby.kv(&promote).exits(2).says("these backups end at");
    standby.kv("cluster status").succeeds().says("is a standby");
    Printed::from(&standby.kv("doctor").output()).says("standby: the data is");
    standby.kv("keyspace drop lost --purge").exits(2).says("read-only");

    script(
        &source,
        "delete gone\nput typed string\nkeyspace drop back\nkeyspace drop again --purge\n",
    );
    script(&source, "keyspace create again --default-ttl 1h\nuse again\nput new 1\n");
    await_restore_point(&source);
    let mut follower: Process = follow("second.log");
    // Two keyspaces swap their names within one change file.
    script(
        &source,
        "keyspace drop lost\nkeyspace drop again\n\
         keyspace undrop lost --as again\nkeyspace undrop again --as lost\n",
    );
    script(&source, "keyspace undrop back\nput last write\n");
    standby.kv(&restore("--promote")).succeeds();
    assert!(follower.wait().success(), "{}", follower.log());
    for keyspace in ["default", "again", "back", "lost"].map(|name| format!("--keyspace {name}")) {
        assert_eq!(export(&standby, &keyspace), export(&source, &keyspace));
    }
    // A supervisor that restarts the follower must not touch the promoted cluster.
    standby.kv(&restore("--follow --resume")).exits(2).says("not empty");

    standby.kv(&restore(&format!("--at {at} --only default --into earlier"))).succeeds();
    assert_eq!(export(&standby, "--keyspace earlier"), first);
    standby.kv(&format!("backup verify {directory}")).succeeds();
    source.kill(0);
    let changes = fs::read_dir(backups.path().join("changes")).unwrap();
    fs::remove_file(changes.map(|entry| entry.unwrap().path()).min().unwrap()).unwrap();
    standby.kv(&restore("--only default --into gap")).exits(2).says("are missing");
    standby.kv(&format!("backup verify {directory}")).exits(1).says("are missing");

    // The source repairs the gap with a new full backup, long before one is due.
    source.restart(0);
    let repair = restore("--only lost --into gap");
    wait::until("the newest point can be restored", || {
        standby.kv(&repair).output().status.success().then_some(())
    });
    assert_eq!(export(&standby, "--keyspace gap"), export(&source, "--keyspace lost"));
}

#[test]
#[ignore = "slow"]
fn a_restore_to_a_time_after_an_outage_has_no_later_writes() {
    let backups = tempfile::tempdir().unwrap();
    let directory: &str = backups.path().to_str().unwrap();
    let mut source =
        Cluster::builder(1).options(&["--backup-continuous", "--backup-to", directory]).start();
    script(&source, "put key good\n");
    await_restore_point(&source);
    source.kill(0);
    // Cluster time must still lag when the next restore points are taken.
    thread::sleep(Duration::from_secs(25));
    let time = source.shell("date -u -d '2 seconds ago' +%FT%TZ").succeeds().stdout;
    source.restart(0);
    source.wait_until_ready();
    let before = export(&source, "");
    script(&source, "put key bad\n");
    await_restore_point(&source);
    source
        .kv(&format!("--timeout 60 restore {directory} --at {time} --only default --into past"))
        .succeeds();
    assert_eq!(export(&source, "--keyspace past"), before);
}
