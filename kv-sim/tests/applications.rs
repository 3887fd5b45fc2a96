//! Applications under [`Sim`], as a user's tests run them.
//!
//! What would go wrong: a bug of the application passes, a failure cannot be replayed, or a test that proved nothing is
//! green.
#![cfg(madsim)]

use std::cell::Cell;
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use kv_sim::engine::tasks::{sleep, spawn};
use kv_sim::{Client, Sim, SimFailure};
use tempfile::TempDir;

const SECOND: Duration = Duration::from_secs(1);
const SMALL: &str = "cluster = { nodes = 3, shards = 1 }\nrun.safety_seconds = 15\n\
                     faults.partition = { interval_seconds = 5, duration_seconds = 2 }";

/// One seed on a small cluster, with its files in a directory of their own.
fn sim() -> (Sim, TempDir) {
    let directory: TempDir = tempfile::tempdir().unwrap();
    let file = directory.path().join("small.toml");
    fs::write(&file, SMALL).unwrap();
    (
        Sim::scenario(file)
            .seeds(0..1)
            .shrink_for(Duration::ZERO)
            .output_directory(directory.path()),
        directory,
    )
}

#[track_caller]
fn fails(sim: Sim, part: &str) -> SimFailure {
    let failure: SimFailure = sim.check().unwrap_err();
    assert!(failure.to_string().contains(part), "{failure}");
    failure
}

async fn visit(kv: Client) -> Result<i64, kv_client::ClientError> {
    kv.counter("visits").add(1).await
}

/// Writes two keys without a transaction, so a crash in between leaves them different.
async fn write_both(kv: Client) {
    let [left, right] =
        [kv.counter("left").add(1).await.unwrap(), kv.counter("right").add(1).await.unwrap()];
    assert_eq!(left, right, "the counters differ");
}

#[test]
fn a_crash_between_two_writes_is_found_shrunk_drawn_and_replayed() {
    let with_app = |sim: Sim| {
        sim.app(1, |kv| write_both(kv.with_deadline(60 * SECOND)))
            .crash_every(2 * SECOND)
            .pause_every(None)
    };
    let (sim, directory) = sim();
    let failure: SimFailure =
        fails(with_app(sim.clone()).shrink_for(10 * SECOND), "the counters differ");
    let test: &str = "applications::a_crash_between_two_writes_is_found_shrunk_drawn_and_replayed";
    for part in [
        "KV_SIM_SEED=0 ",
        "shrunk to   0 faults",
        "KV_SIM_SCENARIO=",
        &format!("cargo test -p kv-sim -- --exact '{test}'"),
    ] {
        assert!(
            failure.to_string().contains(part) && !failure.to_string().contains("warning"),
            "{part}: {failure}"
        );
    }
    let shrunk = failure.shrunk.unwrap();
    assert!(
        fs::read_to_string(shrunk.with_extension("html"))
            .unwrap()
            .contains("crashes, and restarts after")
    );
    fails(
        with_app(Sim::scenario(shrunk).output_directory(directory.path())),
        "the counters differ",
    );
    with_app(sim).crash_every(None).run();
}

#[test]
fn the_setup_precedes_the_processes_and_the_final_check_follows_even_endless_ones() {
    thread_local!(static COUNTED: Cell<i64> = const { Cell::new(0) });
    let endless = |kv: Client| async move {
        loop {
            visit(kv.clone())
                .await
                .into_iter()
                .for_each(|count| COUNTED.set(count.max(COUNTED.get())));
            sleep(SECOND / 10).await;
        }
    };
    let check = |kv: Client| async move {
        let count: i64 = visit(kv.clone()).await.unwrap();
        sleep(SECOND).await;
        assert!(
            COUNTED.get() > 1_010 && count > COUNTED.get() && visit(kv).await.unwrap() == count + 1
        );
        Err::<(), &str>("all was as expected")
    };
    let (sim, _directory) = sim();
    let setup = |kv: Client| async move {
        assert_eq!(kv.counter("visits").add(1_000).await.unwrap(), 1_000)
    };
    fails(
        sim.setup(setup).app(2, endless).finally(check),
        "the final check returned an error: all was as expected",
    );
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the application's clock is under test")]
fn the_wall_clock_of_an_application_is_that_of_the_cluster() {
    let (sim, _directory) = sim();
    let check = |kv: Client| async move {
        kv.key("visits").expire(SystemTime::now() + 3 * SECOND).await.unwrap();
        assert!(kv.get("visits").await.unwrap().is_some());
        sleep(4 * SECOND).await;
        assert!(kv.get("visits").await.unwrap().is_none());
    };
    sim.app(1, visit).finally(check).run();
}

#[test]
fn state_that_outlives_a_run_is_reported_with_the_first_difference() {
    static RUNS: AtomicU64 = AtomicU64::new(0);
    let setup = |kv: Client| async move {
        kv.put("run", RUNS.fetch_add(1, Ordering::Relaxed).to_string()).await.unwrap();
        Err::<(), &str>("any failure")
    };
    let (sim, _directory) = sim();
    let sim: Sim = sim.setup(setup).app(1, visit).shrink_for(SECOND);
    let failure: SimFailure = fails(sim, "two runs of the same seed differ");
    let text: String = failure.to_string();
    let line =
        |start: &str| text.lines().find(|line| line.trim_start().starts_with(start)).unwrap();
    assert!(line("one run").contains("b\"2\"") && line("the other").contains("b\"3\""), "{text}");
    assert!(text.contains("a static") && failure.shrunk.is_none(), "{text}");
}

#[test]
fn mistakes_in_the_test_are_explained() {
    let (sim, _directory) = sim();
    fails(sim.clone(), "there is no application to run");
    fails(Sim::scenario("smoke/nothing").app(1, visit), "no such scenario");
    fails(sim.clone().app(1, visit).seeds(3..3), "nothing was run");
    fails(sim.clone().app(1, |_| async {}), "1 of 1 runs were inconclusive");
    fails(
        sim.clone().app(1, |_| async { drop(Client::connect(vec!["n1".into()])) }),
        "use the client that",
    );
    let typo = |kv: Client| async move { kv.keyspace("no-such").await.map(drop) };
    fails(sim.clone().app(1, visit).app(1, typo), "number 2 never succeeded");
    let hangs = |_| std::future::pending::<()>();
    fails(sim.clone().app(1, visit).app(1, hangs).must_return(), "c2: its call has not returned");
    fails(sim.clone().app(1, visit).finally(hangs), "waits for the application's final check");
    let in_background = |_| async { spawn(Box::pin(async { panic!("in a task of its own") })) };
    fails(sim.app(1, in_background), "in a task of its own");
}
