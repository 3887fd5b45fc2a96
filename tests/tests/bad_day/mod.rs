//! Mistakes of operators, and bad days of their machines, with real processes.

mod commands;
mod copies;
mod process;
mod salvage;

use kv_tests::cluster::Cluster;

/// Runs `kv` with words and an input, expects an exit code, and returns all that it has said.
#[track_caller]
fn kv(cluster: &Cluster, line: &str, input: &str, code: i32) -> String {
    let output = cluster.kv(&line.split_terminator(' ').collect::<Vec<&str>>(), input);
    let said: String = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into();
    assert_eq!(output.status.code(), Some(code), "{line}: {said}");
    said
}

/// The log of the node at a place, over all its starts.
fn log(cluster: &Cluster, at: usize) -> String {
    std::fs::read_to_string(cluster.path(&format!("node-{}.log", at + 1))).unwrap()
}
