//! Gray failures: a node that is up, but slow or far behind.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_core::node::ShardStatus;
use kv_tests::cluster::{Builder, Cluster};
use kv_tests::wait;
use kv_types::id::LogIndex;

use crate::graceful::{request, response};

const WRITER_COUNT: usize = 6;
/// Each writer's pace, which makes 3 MB/s in total with large values.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
const LARGE_VALUE_BYTES: usize = 100_000;
/// The pause between two polls that start a process.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A node's replica of the first shard that holds keys.
fn replica(cluster: &Cluster, at: usize) -> ShardStatus {
    wait::until("a node's status", || cluster.status(at)?.shards.get(1).cloned())
}

fn stdout_of(cluster: &Cluster, line: &str) -> String {
    String::from_utf8(cluster.kv(line).output().stdout).unwrap()
}

fn wait_for_output(cluster: &Cluster, line: &str, expected: &str) -> String {
    wait::until(expected, || {
        thread::sleep(POLL_INTERVAL);
        Some(stdout_of(cluster, line)).filter(|output| output.contains(expected))
    })
}

fn readiness(cluster: &Cluster, at: usize) -> String {
    response(request(cluster.ports(at).admin, "GET /readyz?verbose"))
}

/// Runs `test` under paced writes, all of which must succeed.
fn under_load(client: &Client, value_bytes: usize, test: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    let write = |writer: usize| {
        while !is_over.load(Relaxed) {
            let start = Instant::now();
            client.put(format!("key-{writer}"), vec![b'x'; value_bytes]).unwrap();
            thread::sleep(WRITE_INTERVAL.saturating_sub(start.elapsed()));
        }
    };
    thread::scope(|scope| {
        for writer in 0..WRITER_COUNT {
            scope.spawn(move || write(writer));
        }
        let outcome = catch_unwind(AssertUnwindSafe(test));
        is_over.store(true, Relaxed);
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
    });
}

#[test]
#[ignore = "slow"]
fn leadership_leaves_a_node_with_slow_links() {
    let cluster = Cluster::builder(3).proxies().options(&["--shards", "2"]).start();
    under_load(&cluster.client(), 100, || {
        let slow: usize = wait::until("one node to lead all groups", || {
            thread::sleep(POLL_INTERVAL);
            (0..3).find(|at| cluster.led_count(*at) == Some(3))
        });
        cluster.proxies().set_delay(slow, Duration::from_millis(300));
        wait::until("the other nodes to lead all groups", || {
            thread::sleep(POLL_INTERVAL);
            let others = (0..3).filter(|at| *at != slow).map(|at| cluster.led_count(at));
            (others.sum::<Option<usize>>()? == 3 && cluster.led_count(slow)? == 0).then_some(())
        });
        let moved: String = format!("s2 moved away from n{}", slow + 1);
        let findings: String = wait_for_output(&cluster, "doctor", &moved);
        eprintln!("{findings}");
        for expected in ["the leadership of s0, s1", "to reach a quorum", "It is still slow"] {
            assert!(findings.contains(expected), "{expected}");
        }

        cluster.proxies().set_delay(slow, Duration::ZERO);
        wait_for_output(&cluster, "doctor", "It has recovered");
    });
}

/// Restarts a follower that has missed `shard_bytes`, and checks how it is reported while it catches up under writes
/// of `value_bytes` each. Returns whether it was ever seen behind.
fn check_catch_up(cluster: &mut Cluster, shard_bytes: usize, value_bytes: usize) -> bool {
    let round_trip = Duration::from_millis(20);
    let client: Client = cluster.client();
    let follower: usize =
        wait::until("a follower", || (0..3).find(|at| cluster.led_count(*at) == Some(0)));
    let peer: usize = (follower + 1) % 3;
    cluster.kill(follower);
    for key in 0..shard_bytes / LARGE_VALUE_BYTES {
        client.put(format!("key-{key}"), vec![b'x'; LARGE_VALUE_BYTES]).unwrap();
    }
    let missed: LogIndex = replica(cluster, peer).commit_index;
    (0..3).for_each(|at| cluster.proxies().set_delay(at, round_trip / 2));
    // Until the first sample, a slower link keeps the follower from catching up unobserved.
    cluster.proxies().set_delay(follower, Duration::from_millis(200));

    let mut samples: Vec<(String, String)> = Vec::new();
    under_load(&client, value_bytes, || {
        cluster.restart(follower);
        wait::until("the follower to find its leader", || replica(cluster, follower).leader);
        wait::until("the follower to catch up", || {
            let committed: LogIndex = replica(cluster, peer).commit_index;
            let sample = (readiness(cluster, follower), stdout_of(cluster, "cluster status"));
            // Checked afterwards, so the follower was behind throughout the sample.
            if replica(cluster, follower).last.index < missed {
                samples.push(sample);
            }
            cluster.proxies().set_delay(follower, round_trip / 2);
            thread::sleep(POLL_INTERVAL);
            (replica(cluster, follower).applied_index >= committed).then_some(())
        });
        for (number, (readiness, status)) in samples.iter().enumerate() {
            assert!(readiness.contains(" 503 "), "sample {number}: {readiness}");
            // On an overloaded machine the follower may also lose sight of its leader.
            let fails = |check: &str| readiness.contains(&format!("\"{check}\":false"));
            assert!(
                fails("is_caught_up") || fails("knows_leaders"),
                "sample {number}: {readiness}"
            );
            assert!(
                status.contains("cannot tolerate another node failure"),
                "sample {number}: {status}"
            );
        }
        wait::until("readiness", || readiness(cluster, follower).contains(" 200 ").then_some(()));
        wait_for_output(cluster, "cluster status", "every shard can tolerate");
    });
    !samples.is_empty()
}

fn one_small_shard() -> Builder {
    Cluster::builder(3).proxies().frontends().options(&["--shards", "1", "--memory", "512MiB"])
}

/// The scenario `gray/catch-up` shows that it catches up under heavy load.
#[test]
fn follower_is_not_ready_until_it_has_caught_up() {
    // On a busy machine, a follower that has missed little may catch up before the first sample.
    let is_seen_behind =
        |megabytes: usize| check_catch_up(&mut one_small_shard().start(), megabytes << 20, 100);
    assert!([12, 36, 108].into_iter().any(is_seen_behind), "the follower was never seen behind");
}

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_catch_up_of_a_large_shard_under_load() {
    let mut cluster = one_small_shard().on_disk().start();
    let is_seen_behind = check_catch_up(&mut cluster, 200_000_000, LARGE_VALUE_BYTES);
    assert!(is_seen_behind, "the follower was never seen behind");
}
