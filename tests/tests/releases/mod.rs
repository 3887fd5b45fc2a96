//! The promises of the releases: their data open, their programs compile, their commands answer the
//! same, and their clusters can be upgraded. The evidence is in `tests/fixtures`, and is never changed.

mod data;
#[allow(clippy::all, deprecated, reason = "it stays as it was written")]
#[path = "../../fixtures/r0/client.rs"]
mod first_client;
mod log;
mod script;
#[allow(clippy::all, deprecated, reason = "it stays as it was written")]
#[path = "../../fixtures/r1/client.rs"]
mod second_client;
mod transcript;
mod upgrade;

use std::fmt::Debug;

use kv_tests::cluster::Cluster;
use kv_tests::wait;

fn bytes(hex: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(digits).collect()
}

/// The pinned programs do not repeat a transaction that a change of leader aborts, though leaders move in a new
/// cluster, and after a join. That is a right answer in every release, so they begin again. Other errors count at once.
fn run_undisturbed<E: Debug>(run: impl Fn() -> Result<(), E>) {
    for _ in 0..4 {
        match run() {
            Err(error) if format!("{error:?}").contains("Aborted(LeaderChanged") => {}
            result => return result.unwrap(),
        }
    }
    panic!("a change of leader aborted a transaction in each of four clusters");
}

#[test]
fn program_written_for_the_first_release_does_the_same() {
    run_undisturbed(|| {
        let mut cluster = Cluster::ready();
        let endpoints: Vec<_> = (0..3).map(|at| cluster.address(at)).collect();
        let newcomer = cluster.start_another(false);
        wait::until("the newcomer answers", || cluster.status(newcomer));
        first_client::run(&endpoints, &cluster.address(newcomer))
    });
}

#[test]
fn program_written_for_the_second_release_does_the_same() {
    run_undisturbed(|| {
        let cluster = Cluster::raised(3);
        let endpoints: Vec<String> = (0..3).map(|at| cluster.address(at)).collect();
        second_client::run(&endpoints)
    });
}
