//! Scheduled backups after rollbacks, restores, manual backups and damage.

use std::fs;
use std::path::{Path, PathBuf};

use kv_tests::cluster::Cluster;
use kv_tests::run::Printed;
use kv_tests::wait;

use super::{await_restore_point, await_status, export, script};

fn scheduled(directory: &Path, options: &[&str]) -> Cluster {
    let destination = ["--backup-to", directory.to_str().unwrap(), "--shards", "2"];
    Cluster::builder(1).options(&destination).options(options).start()
}

fn files(directory: &Path, end: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut paths: Vec<PathBuf> =
        paths.filter(|path| path.to_str().unwrap().ends_with(end)).collect();
    paths.sort();
    paths
}

fn corrupt(path: &Path, from_end: bool) {
    let mut content: Vec<u8> = fs::read(path).unwrap();
    let place: usize = if from_end { content.len() - 1 } else { 30 };
    content[place] ^= 1;
    fs::write(path, content).unwrap();
}

/// The default keyspace of the newest restore point.
#[track_caller]
fn restored(directory: &Path) -> String {
    let target = Cluster::builder(1).options(&["--shards", "1"]).start();
    target.kv("restore").arg(directory).succeeds();
    export(&target, "")
}

#[test]
#[ignore = "slow"]
fn backups_do_not_mix_two_histories_after_a_rollback_of_the_disks() {
    let backups = tempfile::tempdir().unwrap();
    let mut source = scheduled(backups.path(), &["--backup-continuous"]);
    script(&source, "put keep 1\nput account 100\n");
    await_restore_point(&source);
    source.stop(0);
    let data: String = source.data_dir(0).display().to_string();
    source.shell(&format!("cp -a {data} copy")).succeeds();
    source.restart(0);
    script(&source, "delete keep\nput account BAD\nput junk 1\n");
    await_restore_point(&source);
    source.stop(0);
    source.shell(&format!("rm -r {data} copy/RUNS; mv copy {data}")).succeeds();
    source.restart(0);
    script(&source, "put after 1\n");
    await_restore_point(&source);
    script(&source, "put later 1\n");
    await_restore_point(&source);
    assert_eq!(restored(backups.path()), export(&source, ""));
}

#[test]
fn a_restored_cluster_backs_up_its_data_at_once() {
    let (source, backups) = (Cluster::start(1), tempfile::tempdir().unwrap());
    script(&source, "put a 1\nbackup all.kvb\n");
    let target = scheduled(backups.path(), &[]);
    wait::until("the empty cluster is backed up", || files(backups.path(), ".kvb").pop());
    target.kv("restore").arg(source.path("all.kvb")).succeeds();
    wait::until("the data is backed up", || {
        target.kv("backup verify").arg(backups.path()).succeeds().stdout.find(": 1 key")
    });
    assert_eq!(restored(backups.path()), export(&source, ""));
}

#[test]
#[ignore = "slow"]
fn retention_neither_counts_nor_deletes_manual_backups() {
    let backups = tempfile::tempdir().unwrap();
    let source = scheduled(backups.path(), &["--backup-every", "2s", "--backup-keep", "2"]);
    let own = || files(backups.path(), "-scheduled-full.kvb");
    wait::until("there is a backup", || own().pop());
    source.kv("backup").arg(backups.path().join("before-upgrade.kvb")).succeeds();
    for options in ["", "--full", "--full"] {
        source.kv("backup").arg(backups.path()).line(options).succeeds();
    }
    let mut manual: Vec<PathBuf> = files(backups.path(), ".kvb");
    manual.retain(|path| !path.to_str().unwrap().contains("scheduled"));
    let last: PathBuf =
        wait::until("a later one exists", || own().pop().filter(|last| *last > manual[2]));
    wait::until("that one is pruned", || (!last.exists()).then_some(()));
    drop(source);
    assert!(manual.len() == 4 && manual.iter().all(|path| path.exists()), "{manual:?}");
    assert!((2..=4).contains(&own().len()), "{:?}", own());
    Cluster::start(1).kv("backup verify").arg(backups.path()).succeeds();
}

#[test]
fn a_new_schedule_keeps_the_manual_backups_that_it_finds() {
    let backups = tempfile::tempdir().unwrap();
    let mut source = Cluster::start(1);
    source.kv("backup").arg(backups.path()).succeeds();
    let manual = files(backups.path(), ".kvb").pop().unwrap();
    source.stop(0);
    let mut command = source.command(0);
    command.args(["--backup-every", "1s", "--backup-keep", "1", "--backup-to"]).arg(backups.path());
    source.start_with(0, command);
    let first = wait::until("a backup", || files(backups.path(), "-scheduled-full.kvb").pop());
    wait::until("that one is pruned", || (!first.exists()).then_some(()));
    assert!(manual.exists());
}

#[test]
#[ignore = "slow"]
fn a_restore_routes_around_files_that_it_does_not_need() {
    let backups = tempfile::tempdir().unwrap();
    let mut source = scheduled(backups.path(), &["--backup-continuous"]);
    script(&source, "put a 1\nkeyspace create shop\nuse shop\nput order 1\n");
    source.kv("backup --full").arg(backups.path()).succeeds();
    let at: u64 = await_restore_point(&source);
    let before_drop: u64 = await_restore_point(&source);
    script(&source, "put a 2\nkeyspace drop shop\n");
    source.kv(&format!("backup --at {at}")).arg(backups.path()).succeeds();
    await_restore_point(&source);
    source
        .kv(&format!("restore --only shop --into back --at {before_drop}"))
        .arg(backups.path())
        .succeeds();
    source.kv("--keyspace back get order").succeeds().prints("1\n");
    source.kv("backup --full").arg(backups.path()).succeeds();
    // The restore has asked for a full backup, which must not be the last restore point.
    wait::until("the schedule has taken it", || {
        let all: Vec<PathBuf> = files(backups.path(), ".kvb");
        (all.iter().filter(|path| path.to_string_lossy().contains("scheduled")).count() > 1)
            .then_some(())
    });
    script(&source, "put a 3\n");
    await_restore_point(&source);
    let expected: String = export(&source, "");
    source.kill(0);
    let all: Vec<PathBuf> = files(backups.path(), ".kvb");
    corrupt(&all[0], false);
    corrupt(all.last().unwrap(), true);
    assert_eq!(restored(backups.path()), expected);
}

#[test]
#[ignore = "slow"]
fn a_corrupt_change_file_and_a_lost_backup_are_noticed_and_repaired() {
    let backups = tempfile::tempdir().unwrap();
    let mut source = scheduled(backups.path(), &["--backup-continuous"]);
    script(&source, "put a 1\n");
    (0..3).for_each(|_| _ = await_restore_point(&source));
    corrupt(&files(&backups.path().join("changes"), ".kvc")[0], true);
    // A new runner starts with an audit.
    source.stop(0);
    source.restart(0);
    wait::until("there is a new full backup", || {
        (files(backups.path(), ".kvb").len() == 2).then_some(())
    });
    assert_eq!(restored(backups.path()), export(&source, ""));

    // What a node with a directory of its own sees.
    source.stop(0);
    fs::remove_dir_all(backups.path()).unwrap();
    source.restart(0);
    await_status(&source, "the loss is reported", |status| {
        status["backups"]["error"].to_string().contains("share")
    });
}

#[test]
#[ignore = "slow"]
fn the_backups_that_follow_restores_do_not_displace_older_ones() {
    let backups = tempfile::tempdir().unwrap();
    let source = scheduled(backups.path(), &["--backup-keep", "1"]);
    let all = || files(backups.path(), ".kvb");
    let first = wait::until("there is a backup", || all().pop());
    let mut later: Vec<PathBuf> = Vec::new();
    for name in ["one", "two"] {
        source.kv(&format!("restore --only default --into {name}")).arg(backups.path()).succeeds();
        let is_new = |path: &PathBuf| *path != first && !later.contains(path);
        later.push(wait::until("a backup follows", || all().pop().filter(is_new)));
    }
    wait::until("the first extra backup is pruned", || (!later[0].exists()).then_some(()));
    assert!(first.exists());
}

#[test]
#[ignore = "slow"]
fn a_clone_that_writes_to_the_same_destination_is_reported_and_never_mixed_in() {
    let backups = tempfile::tempdir().unwrap();
    let mut source = scheduled(backups.path(), &["--backup-continuous"]);
    script(&source, "put order 1\n");
    await_restore_point(&source);
    source.stop(0);
    let options = ["--backup-continuous", "--backup-to", backups.path().to_str().unwrap()];
    let mut clone = Cluster::builder(1).options(&options).prepare();
    let [from, to] = [&source, &clone].map(|cluster| cluster.data_dir(0).display().to_string());
    source.shell(&format!("rm -rf {to}; cp -a {from} {to}; rm {to}/RUNS")).succeeds();
    source.restart(0);
    clone.restart(0);
    script(&source, "put real 1\n");
    script(&clone, "delete order\nput staging 1\n");

    let rejects = |text: &str| {
        let output = source.kv("backup verify").arg(backups.path()).output();
        Printed::from(&output).all().contains(text).then_some(())
    };
    wait::until("verify reports it", || rejects("two copies of one cluster"));
    wait::until("the source reports it", || source.node(0).log().find("two copies of one cluster"));
    Cluster::start(1).kv("restore").arg(backups.path()).exits(2).says("two copies of one cluster");
    let count = files(backups.path(), ".kvb").len();
    clone.kill(0);
    wait::until("there is a new backup", || files(backups.path(), ".kvb").into_iter().nth(count));
    assert_eq!(restored(backups.path()), export(&source, ""));
}

#[test]
fn a_stray_backup_of_another_cluster_does_not_block_restores() {
    let (other, backups) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let _source = scheduled(backups.path(), &[]);
    wait::until("there is a backup", || files(backups.path(), ".kvb").pop());
    other.kv("put other 1").succeeds();
    other.kv("backup").arg(backups.path().join("stray.kvb")).succeeds();
    assert_eq!(restored(backups.path()), "");
    let restore = other.kv("restore --only default --into kv.restore").arg(backups.path());
    restore.exits(2).says("internal keyspace");
}
