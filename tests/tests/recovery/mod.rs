//! The loss of a zone, the loss of a whole cluster, and a wrong delete, with real processes.

mod bucket;
mod standby;
mod undelete;
mod zones;

use std::process::{Command, Output};
use std::thread;
use std::time::Duration;

use kv_tests::cluster::Cluster;
use kv_tests::{build, wait};
use serde_json::Value;

/// Starts a cluster at the newest format version. `configure` completes the command of each node.
fn start(count: u16, configure: impl Fn(usize, Command) -> Command) -> Cluster {
    let mut cluster = Cluster::prepare(count);
    for at in 0..usize::from(count) {
        let mut command: Command = configure(at, cluster.command(at));
        command.env_remove("KV_NODE_LEVEL");
        cluster.start_with(at, command);
    }
    cluster.wait_until_ready();
    kv(&cluster, "cluster upgrade", 0);
    cluster
}

fn with(mut command: Command, words: &str) -> Command {
    command.args(words.split(' '));
    command
}

fn command(cluster: &Cluster, words: &str) -> Command {
    with(build::kv(), &format!("--endpoints {} --timeout 60 {words}", cluster.endpoints()))
}

/// Checks the exit code, and returns all output.
#[track_caller]
fn run(mut command: Command, code: i32) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let text: String = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert_eq!(status.code(), Some(code), "{:?}: {text}", command.get_args());
    text
}

#[track_caller]
fn kv(cluster: &Cluster, words: &str, code: i32) -> String {
    run(command(cluster, words), code)
}

#[track_caller]
fn script(cluster: &Cluster, lines: &str) {
    let output: Output = cluster.kv(&["--timeout", "60"], lines);
    assert!(output.status.success(), "{output:?}");
}

/// The keys of a keyspace, as text.
#[track_caller]
fn export(cluster: &Cluster, options: &str) -> String {
    let output: Output =
        command(cluster, format!("export - {options}").trim_end()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn await_status(cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    wait::until(what, || {
        thread::sleep(Duration::from_millis(300));
        let output: Output = cluster.kv(&["cluster", "status", "--output", "json"], "");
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
