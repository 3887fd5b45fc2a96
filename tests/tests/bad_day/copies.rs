//! Two data directories with one identity.
//!
//! What would go wrong: the copy forms a majority with a member that has missed the last writes, and these are lost.

use std::fs;
use std::path::Path;
use std::process::Command;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::Run;
use kv_tests::{build, ports, wait};

use super::log;

fn copy(from: &Path, to: &Path) {
    Run::new(Command::new("cp")).arg("-a").args([from, to]).succeeds();
}

fn put_many(cluster: &Cluster) {
    (0..20).for_each(|number| _ = cluster.client().put(format!("k{number}"), "v").unwrap());
}

#[track_caller]
fn check_refused(mut process: Process) {
    assert_eq!(process.wait().code(), Some(2));
    assert!(process.log().contains("this data directory is a stale copy"), "{}", process.log());
}

#[test]
fn copy_beside_its_original_is_refused_for_good_and_named() {
    let mut cluster = Cluster::start(3);
    cluster.stop(2);
    copy(&cluster.data_dir(2), &cluster.path("copy"));
    cluster.restart(2);
    cluster.wait_until_ready();
    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let start = |cluster: &Cluster| {
        let mut command = build::kv_node();
        command
            .args(["start", "--disk-reserve", "64", "--listen", &address, "--data-dir"])
            .arg(cluster.path("copy"));
        Process::start(command, &cluster.path("copy.log"))
    };
    check_refused(start(&cluster));
    let named = format!("a copy of the data directory of n3 was started at {address}");
    cluster.kv("doctor").exits(1).says(&named);
    wait::until("a word in a log", || {
        (log(&cluster, 0) + &log(&cluster, 1)).find("rejected a second process of n3")
    });
    put_many(&cluster);
    (0..3).for_each(|at| cluster.kill(at));
    check_refused(start(&cluster));
    (0..3).for_each(|at| cluster.restart(at));
    assert_eq!(cluster.kv("count").succeeds().all(), "20\n");
}

#[test]
fn snapshot_of_a_running_node_cannot_outvote_the_member_that_knows_better() {
    let mut cluster = Cluster::start(3);
    let data = cluster.data_dir(2);
    cluster.stop(1);
    cluster.node(2).send_signal("STOP");
    copy(&data, &cluster.path("snapshot"));
    cluster.node(2).send_signal("CONT");
    put_many(&cluster);
    cluster.kill(2);
    // The witness must remember it over a restart.
    cluster.stop(0);
    cluster.restart(0);
    wait::until("the witness", || cluster.status(0));
    fs::remove_dir_all(&data).and_then(|()| fs::rename(cluster.path("snapshot"), &data)).unwrap();
    let stale = Process::start(cluster.command(2), &cluster.path("stale.log"));
    cluster.restart(1);
    check_refused(stale);
    assert_eq!(cluster.kv("count").succeeds().all(), "20\n");
}
