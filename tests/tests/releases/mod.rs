//! The promises of the releases: the data of all of them opens, and the programs, scripts and clusters of the last one
//! keep working. The evidence is in `tests/fixtures`.

mod binaries;
mod crashed;
mod data;
mod downgrade;
mod large_strings;
mod log;
#[allow(clippy::all, reason = "it stays as it was written")]
#[path = "../../fixtures/r4/program/parts.rs"]
mod program;
mod script;
mod secure;
mod transcript;
mod unsupported;
mod upgrade;

use std::fmt::Debug;
use std::process::Output;

use kv_tests::cluster::Cluster;
use kv_tests::release::Release;
use kv_tests::wait;

fn bytes(hex: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(digits).collect()
}

/// Starts a cluster of an old release.
fn start_old(old: &Release, node_count: usize) -> Cluster {
    let mut cluster = Cluster::builder(node_count).prepare();
    for at in 0..node_count {
        cluster.start_with(at, old.kv_node(&cluster.command(at)));
    }
    cluster.wait_until_ready();
    cluster
}

/// Starts the only node with all frontends but `--etcd`. That would create the keyspace `kv.system`, which some
/// transcripts do not list.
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

/// The pinned program does not retry a transaction that a change of leader aborts, though leaders move in a new
/// cluster, and after a join. That is a right answer, so it begins again, in at most four clusters.
fn run_undisturbed<E: Debug>(run: impl Fn() -> Result<(), E>) {
    let is_disturbed = |error: &E| format!("{error:?}").contains("Aborted(LeaderChanged");
    (0..3)
        .map(|_| run())
        .find(|it| !it.as_ref().is_err_and(is_disturbed))
        .unwrap_or_else(&run)
        .unwrap();
}

/// Runs a part of the pinned program against a new cluster. `run` gets the arguments of its `main`.
fn run_program<E: Debug>(part: &str, run: impl Fn(&[String]) -> Result<(), E>) {
    run_undisturbed(|| {
        let mut cluster = match part {
            "secure" => secure::start(1, None),
            "keys" | "values" => Cluster::start(3),
            _ => Cluster::start(1),
        };
        let mut args = vec![part.to_owned(), cluster.endpoints()];
        if part == "keys" {
            let newcomer = cluster.start_another(false);
            wait::until("the newcomer answers", || cluster.status(newcomer));
            args.push(cluster.address(newcomer));
        } else if part == "secure" {
            args.push(cluster.path("certs").display().to_string());
            args.push(secure::ROOT_PASSWORD.to_owned());
        }
        run(&args)
    });
}

#[test]
fn a_program_of_the_last_release_compiles_and_does_the_same() {
    for part in program::PARTS {
        run_program(part, program::run);
    }
}
