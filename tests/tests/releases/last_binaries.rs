//! Tests with the binaries of the last release. When another one is pinned, they move to `older_binaries`.

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::release::{FOURTH, Release};
use kv_tests::run::Run;
use kv_tests::wait;

use super::transcript::{check, check_with};
use super::upgrade::{Security, exchange_under_load};
use super::{result_of, run_undisturbed, start_old};

#[test]
#[ignore = "needs the binaries of release 0.4.0"]
fn nodes_of_the_fourth_release_are_exchanged_one_by_one_under_load() {
    exchange_under_load(FOURTH, Security::None);
}

#[test]
#[ignore = "needs the binaries of release 0.4.0, curl and redis-cli"]
fn nodes_of_the_fourth_release_are_exchanged_one_by_one_with_tls_and_users() {
    exchange_under_load(FOURTH, Security::TlsAndUsers);
}

#[test]
#[ignore = "needs the binaries of release 0.4.0"]
fn program_of_the_fourth_release_works() {
    let old = Release::build(FOURTH);
    run_undisturbed(|| {
        let cluster = Cluster::start(3);
        result_of(&old.program().arg(cluster.endpoints()).output().unwrap())
    });
}

/// The machine that runs a script may get the new `kv` long before the nodes are upgraded.
#[test]
#[ignore = "needs the binaries of release 0.4.0"]
fn commands_give_the_same_output_with_nodes_of_the_fourth_release() {
    let old = Release::build(FOURTH);
    for name in ["kv.txt", "kept.txt", "files/backups.txt"] {
        check(FOURTH, name, &start_old(&old, 1));
    }
}

/// Or long after. The old `kv` has its own logic for SQL, leases and restores.
#[test]
#[ignore = "needs the binaries of release 0.4.0"]
fn kv_of_the_fourth_release_gives_the_same_output_with_new_nodes() {
    let old = Release::build(FOURTH);
    let search_path = format!("{}:{}", old.directory.display(), std::env::var("PATH").unwrap());
    let variables = [("PATH", search_path)];
    for names in [&["kv.txt"][..], &["kept.txt"], &["files/backups.txt", "content.txt"]] {
        let cluster = Cluster::builder(1).frontends().start();
        for name in names {
            check_with(FOURTH, name, &cluster, &variables);
        }
    }
}

/// A source cannot know which release reads its change files.
#[test]
#[ignore = "needs the binaries of release 0.4.0"]
fn standby_of_the_fourth_release_follows_a_new_source() {
    let old = Release::build(FOURTH);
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
#[ignore = "needs the binaries of release 0.4.0"]
fn backups_and_a_running_standby_of_the_fourth_release_last_through_the_upgrade() {
    let old = Release::build(FOURTH);
    let directory = tempfile::tempdir().unwrap();
    let backups = directory.path().to_str().unwrap();
    let options = ["--backup-to", backups, "--backup-continuous", "--shards", "4"];
    let mut source = Cluster::builder(3).level(FOURTH.level).options(&options).prepare();
    (0..3).for_each(|at| source.start_with(at, old.kv_node(&source.command(at))));
    source.wait_until_ready();
    let mut standby = start_old(&old, 1);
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
    // The feed of the old runner gives way to one that only the backup reads.
    source.kv("feed off").succeeds();
    write(&source, &standby, "upgraded");
    assert!(
        String::from_utf8_lossy(&standby.kv("doctor").output().stdout).contains("accepts writes")
    );
    standby.kv("--timeout 60 restore --promote").arg(backups).succeeds();
    assert!(follower.wait().success(), "{}", follower.log());
    standby.kv("--timeout 60 restore --only default --into again").arg(backups).succeeds();
    let expected = source.kv("export -").succeeds().stdout;
    standby.kv("export -").succeeds().prints(&expected);
    standby.kv("export - --keyspace again").succeeds().prints(&expected);
}
