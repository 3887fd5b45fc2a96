//! The promises of the releases: their data open, their programs compile, their commands answer the
//! same, and their clusters can be upgraded. The evidence is in `tests/fixtures`, and is never changed.

mod data;
#[allow(clippy::all, deprecated, reason = "it stays as it was written")]
#[path = "../../fixtures/r0/client.rs"]
mod first_client;
#[allow(clippy::all, deprecated, reason = "it stays as it was written")]
#[path = "../../fixtures/r3/client.rs"]
mod fourth_client;
mod large_strings;
mod last_binaries;
mod log;
mod older_binaries;
mod script;
#[allow(clippy::all, deprecated, reason = "it stays as it was written")]
#[path = "../../fixtures/r1/client.rs"]
mod second_client;
mod secure;
#[allow(clippy::all, deprecated, reason = "it stays as it was written")]
#[path = "../../fixtures/r2/client.rs"]
mod third_client;
mod transcript;
mod upgrade;

use std::fmt::Debug;
use std::process::Output;

use kv_tests::cluster::{Builder, Cluster};
use kv_tests::release::Release;
use kv_tests::wait;

fn bytes(hex: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(digits).collect()
}

/// Describes a cluster that an old release will create.
fn builder_of(old: &Release, node_count: usize) -> Builder {
    Cluster::builder(node_count).level(old.pinned.initial_level())
}

/// Starts a cluster of an old release, at the highest level that it knows.
fn start_old(old: &Release, node_count: usize) -> Cluster {
    let mut cluster = builder_of(old, node_count).prepare();
    for at in 0..node_count {
        cluster.start_with(at, old.kv_node(&cluster.command(at)));
    }
    cluster.wait_until_ready();
    if old.pinned.initial_level() < old.pinned.level {
        cluster.kv("cluster upgrade").succeeds();
    }
    cluster
}

/// Starts the only node with the frontends of 0.2.0. With `--etcd`, it would create the keyspace `kv.system`, which
/// the transcripts of that release do not list.
fn start_without_etcd(cluster: &mut Cluster) {
    let ports = cluster.ports(0);
    let mut command = cluster.command(0);
    for (option, port) in
        [("--redis", ports.redis), ("--http", ports.http), ("--admin", ports.admin)]
    {
        command.args([option, &format!("127.0.0.1:{port}")]);
    }
    cluster.start_with(0, command);
    cluster.wait_until_ready();
}

/// The standard error of a command, if it has failed.
fn result_of(output: &Output) -> Result<(), String> {
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).into_owned())
}

/// The pinned programs do not repeat a transaction that a change of leader aborts, though leaders move in a new
/// cluster, and after a join. That is a right answer in every release, so they begin again. Other errors count at once.
fn run_undisturbed<E: Debug>(run: impl Fn() -> Result<(), E>) {
    run_despite(&[LEADER_CHANGED], run);
}

const LEADER_CHANGED: &str = "Aborted(LeaderChanged";

/// Begins again after an error that names one of `disturbances`, in at most four clusters.
fn run_despite<E: Debug>(disturbances: &[&str], run: impl Fn() -> Result<(), E>) {
    let is_disturbed = |error: &E| disturbances.iter().any(|it| format!("{error:?}").contains(it));
    (0..3)
        .map(|_| run())
        .find(|it| !it.as_ref().is_err_and(is_disturbed))
        .unwrap_or_else(&run)
        .unwrap();
}

#[test]
fn program_written_for_the_first_release_does_the_same() {
    run_undisturbed(|| {
        let mut cluster = Cluster::start(3);
        let endpoints: Vec<_> = (0..3).map(|at| cluster.address(at)).collect();
        let newcomer = cluster.start_another(false);
        wait::until("the newcomer answers", || cluster.status(newcomer));
        first_client::run(&endpoints, &cluster.address(newcomer))
    });
}

#[test]
fn program_written_for_the_second_release_does_the_same() {
    run_undisturbed(|| {
        let cluster = Cluster::start(3);
        let endpoints: Vec<String> = (0..3).map(|at| cluster.address(at)).collect();
        second_client::run(&endpoints)
    });
}

#[test]
fn program_written_for_the_third_release_does_the_same() {
    run_undisturbed(|| {
        let cluster = secure::start(1, None);
        third_client::run(&[cluster.address(0)], &cluster.path("certs"), secure::ROOT_PASSWORD)
    });
}

#[test]
fn program_written_for_the_fourth_release_does_the_same() {
    run_undisturbed(|| {
        let cluster = Cluster::start(1);
        fourth_client::run(&[cluster.address(0)])
    });
}
