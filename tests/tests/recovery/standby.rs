//! A standby that follows a directory through restarts and changes of keyspaces.

use std::time::{Duration, Instant};
use std::{fs, thread};

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::wait;

use super::{await_restore_point, command, export, kv, script, start, with};

#[test]
fn a_promoted_standby_has_the_last_write_and_a_gap_is_never_skipped() {
    let backups = tempfile::tempdir().unwrap();
    let directory: &str = backups.path().to_str().unwrap();
    let options: String = format!("--shards 2 --backup-continuous --backup-to {directory}");
    let mut source: Cluster = start(1, |_, it| with(it, &options));
    let standby: Cluster = start(1, |_, it| with(it, "--shards 4"));
    let restore = |options: &str| format!("restore {directory} {options}");
    await_restore_point(&source);
    script(
        &source,
        "put gone 1\nlist push-back typed a\nkeyspace create again\nkeyspace create back\n",
    );
    script(&source, "use again\nput old 1\nuse back\nput kept 1\n");
    script(&source, "keyspace create lost\nuse lost\nput found 1\n");
    let (first, at): (String, u64) = (export(&source, ""), await_restore_point(&source));
    assert!(kv(&standby, &restore("--promote"), 2).contains("not a standby"));
    let follow = |log: &str| {
        let process =
            Process::start_with_output(command(&standby, &restore("--follow")), &standby.path(log));
        wait::until("the standby has caught up", || {
            process.log().contains("standby is at").then_some(())
        });
        process
    };
    let stale = tempfile::tempdir().unwrap();
    kv(&source, &format!("backup {}", stale.path().display()), 0);
    script(&source, "keyspace create redis.system\nuse redis.system\nput newer 1\n");
    await_restore_point(&source);
    follow("first.log").kill();
    let promote: String = format!("restore {} --promote --source-lost", stale.path().display());
    assert!(kv(&standby, &promote, 2).contains("these backups end at"));
    assert!(kv(&standby, "cluster status", 0).contains("is a standby"));
    assert!(
        String::from_utf8_lossy(&standby.kv(&["doctor"], "").stdout)
            .contains("standby: the data is")
    );
    // The next follower must notice that this is no longer its copy.
    script(&standby, "keyspace drop lost --purge\nkeyspace create lost\n");
    follow("reloading.log").kill();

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
    kv(&standby, &restore("--promote"), 0);
    assert!(follower.wait().success(), "{}", follower.log());
    for keyspace in ["default", "again", "back", "lost"].map(|name| format!("--keyspace {name}")) {
        assert_eq!(export(&standby, &keyspace), export(&source, &keyspace));
    }
    // A supervisor that restarts the follower must not touch the promoted cluster.
    assert!(kv(&standby, &restore("--follow --resume"), 2).contains("not empty"));

    kv(&standby, &restore(&format!("--at {at} --only default --into earlier")), 0);
    assert_eq!(export(&standby, "--keyspace earlier"), first);
    kv(&standby, &format!("backup verify {directory}"), 0);
    source.kill(0);
    let changes = fs::read_dir(backups.path().join("changes")).unwrap();
    fs::remove_file(changes.map(|entry| entry.unwrap().path()).min().unwrap()).unwrap();
    assert!(kv(&standby, &restore("--only default --into gap"), 2).contains("are missing"));
    assert!(kv(&standby, &format!("backup verify {directory}"), 1).contains("are missing"));

    // The source repairs the gap with a new full backup, long before one is due.
    source.start_with(0, with(source.command(0), &options));
    let repaired = || command(&standby, &restore("--only lost --into gap")).output().ok();
    wait::until("the newest point can be restored", || repaired().filter(|it| it.status.success()));
    assert_eq!(export(&standby, "--keyspace gap"), export(&source, "--keyspace lost"));
}

#[test]
fn a_restore_to_a_time_after_an_outage_has_no_later_writes() {
    let backups = tempfile::tempdir().unwrap();
    let options: String =
        format!("--shards 1 --backup-continuous --backup-to {}", backups.path().display());
    let mut source: Cluster = start(1, |_, it| with(it, &options));
    script(&source, "put key good\n");
    await_restore_point(&source);
    source.kill(0);
    // Cluster time must still lag when the next restore points are taken.
    thread::sleep(Duration::from_secs(25));
    source.start_with(0, with(source.command(0), &options));
    let (before, since): (String, Instant) = (export(&source, ""), Instant::now());
    script(&source, "put key bad\n");
    await_restore_point(&source);
    let age: u64 = since.elapsed().as_secs() + 3;
    kv(
        &source,
        &format!("restore {} --at {age}s --only default --into past", backups.path().display()),
        0,
    );
    assert_eq!(export(&source, "--keyspace past"), before);
}
