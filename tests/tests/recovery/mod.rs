//! The loss of a zone, the loss of a whole cluster, and a wrong delete, with real processes.

mod bucket;
mod history;
mod patches;
mod procedures;
mod restores;
mod s3_dialects;
mod s3_faults;
mod standby;
mod undelete;
mod zones;

use std::path::Path;
use std::thread;
use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::wait;
use serde_json::Value;

/// Runs one command for each line.
#[track_caller]
fn script(cluster: &Cluster, lines: &str) {
    cluster.kv("--timeout 60").input(lines).succeeds();
}

/// The keys of a keyspace, as text.
#[track_caller]
fn export(cluster: &Cluster, options: &str) -> String {
    cluster.kv("export -").line(options).succeeds().stdout
}

#[track_caller]
fn await_status(cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    wait::until(what, || {
        thread::sleep(Duration::from_millis(300));
        let output = cluster.kv("cluster status --output json").output();
        serde_json::from_slice(&output.stdout).ok().filter(&holds)
    })
}

/// Waits until all earlier writes are backed up, and returns a version for `kv restore --at`.
#[track_caller]
fn await_restore_point(cluster: &Cluster) -> u64 {
    let now = || cluster.client().begin_read_only().unwrap().timestamp();
    let start_ms: u64 = now().millis();
    await_status(cluster, "there is a new restore point", |it| {
        it["backups"]["newest_ms"].as_u64() > Some(start_ms)
    });
    now().0
}

/// Makes a cluster a standby, and returns its follower once that has caught up.
#[track_caller]
fn follow(standby: &Cluster, backups: &Path) -> Process {
    let command = standby.kv("--timeout 60 restore --follow").arg(backups).into_command();
    let follower = Process::start_with_output(command, &standby.path("follow.log"));
    wait::until("the standby has caught up", || follower.log().find("standby is at"));
    follower
}
