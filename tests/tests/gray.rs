//! Gray failures: a node that is up, but slow or far behind.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_core::id::LogIndex;
use kv_core::node::{ShardStatus, Status};
use kv_core::raft::Role;
use kv_tests::cluster::Cluster;
use kv_tests::proxy::{Proxies, identify_by_hello};
use kv_tests::{Scale, build, ports, wait};

use crate::graceful::{request, response};

const WRITER_COUNT: usize = 6;
/// Each writer's pace, which makes 3 MB/s in total with large values.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
const LARGE_VALUE_BYTES: usize = 100_000;
/// The pause between two polls that start a process.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Three nodes behind proxies.
struct Proxied {
    cluster: Cluster,
    proxies: Proxies,
    listening: Vec<String>,
    admin_ports: Vec<u16>,
    shard_count: usize,
}

impl Proxied {
    fn start(shard_count: usize) -> Self {
        let mut cluster = Cluster::prepare(3);
        // A busy shared disk would be a second gray failure. The data of the full scale may not fit in memory.
        if Scale::from_env() == Scale::Ci {
            cluster.keep_in_memory();
        }
        let advertised: Vec<String> = (0..3).map(|at| cluster.address(at)).collect();
        let listening: Vec<String> =
            ports::free(3).iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let proxies = Proxies::start(&advertised, &listening, identify_by_hello).unwrap();
        let mut nodes =
            Self { cluster, proxies, listening, admin_ports: ports::free(3), shard_count };
        (0..3).for_each(|at| nodes.start_node(at));
        nodes.cluster.wait_until_ready();
        // At the newest format version, one node leads all shards.
        assert!(nodes.cluster.kv(&["cluster", "upgrade"], "").status.success());
        nodes
    }

    fn start_node(&mut self, at: usize) {
        let peers: [String; 3] =
            [0, 1, 2].map(|peer| format!("{}={}", peer + 1, self.cluster.address(peer)));
        let mut command: Command = build::kv_node();
        command.args(["start", "--id", &(at + 1).to_string(), "--peers", &peers.join(",")]);
        command.args(["--listen", &self.listening[at], "--shards", &self.shard_count.to_string()]);
        command.args(["--admin", &format!("127.0.0.1:{}", self.admin_ports[at])]);
        command.args(["--memory", "512MiB", "--disk-reserve", "64", "--data-dir"]);
        command.arg(self.cluster.data_dir(at));
        self.cluster.start_with(at, command);
    }

    /// The number of Raft groups that a node leads, including the meta group.
    fn led_count(&self, at: usize) -> Option<usize> {
        let status: Status = self.cluster.status(at)?;
        Some(status.shards.iter().filter(|shard| shard.role == Role::Leader).count())
    }

    /// A node's replica of the first shard that holds keys.
    fn replica(&self, at: usize) -> ShardStatus {
        wait::until("a node's status", || self.cluster.status(at)?.shards.get(1).cloned())
    }

    fn kv(&self, args: &[&str]) -> String {
        String::from_utf8(self.cluster.kv(args, "").stdout).unwrap()
    }

    fn wait_for_output(&self, args: &[&str], expected: &str) -> String {
        wait::until(expected, || {
            thread::sleep(POLL_INTERVAL);
            Some(self.kv(args)).filter(|output| output.contains(expected))
        })
    }

    fn readiness(&self, at: usize) -> String {
        response(request(self.admin_ports[at], "GET /readyz?verbose"))
    }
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
fn leadership_leaves_a_node_with_slow_links() {
    let nodes = Proxied::start(2);
    under_load(&nodes.cluster.client(), 100, || {
        let slow: usize = wait::until("one node to lead all groups", || {
            thread::sleep(POLL_INTERVAL);
            (0..3).find(|at| nodes.led_count(*at) == Some(3))
        });
        nodes.proxies.set_delay(slow, Duration::from_millis(300));
        wait::until("the other nodes to lead all groups", || {
            thread::sleep(POLL_INTERVAL);
            let others = (0..3).filter(|at| *at != slow).map(|at| nodes.led_count(at));
            (others.sum::<Option<usize>>()? == 3 && nodes.led_count(slow)? == 0).then_some(())
        });
        let moved: String = format!("s2 moved away from n{}", slow + 1);
        let findings: String = nodes.wait_for_output(&["doctor"], &moved);
        eprintln!("{findings}");
        for expected in ["the leadership of s0, s1", "to reach a quorum", "It is still slow"] {
            assert!(findings.contains(expected), "{expected}");
        }

        nodes.proxies.set_delay(slow, Duration::ZERO);
        nodes.wait_for_output(&["doctor"], "It has recovered");
    });
}

#[test]
fn follower_catches_up_under_load_and_is_not_ready_until_then() {
    // What matters is how much is written during a snapshot, so a longer round trip makes up for a smaller shard.
    let (shard_bytes, round_trip): (usize, Duration) = match Scale::from_env() {
        Scale::Ci => (60_000_000, Duration::from_millis(80)),
        Scale::Full => (200_000_000, Duration::from_millis(20)),
    };
    let mut nodes = Proxied::start(1);
    let client: Client = nodes.cluster.client();
    let follower: usize =
        wait::until("a follower", || (0..3).find(|at| nodes.led_count(*at) == Some(0)));
    let peer: usize = (follower + 1) % 3;
    nodes.cluster.kill(follower);
    for key in 0..shard_bytes / LARGE_VALUE_BYTES {
        client.put(format!("key-{key}"), vec![b'x'; LARGE_VALUE_BYTES]).unwrap();
    }
    let missed: LogIndex = nodes.replica(peer).commit_index;
    (0..3).for_each(|at| nodes.proxies.set_delay(at, round_trip / 2));
    // Until the first sample, a slower link keeps the follower from catching up unobserved.
    nodes.proxies.set_delay(follower, Duration::from_millis(200));

    under_load(&client, LARGE_VALUE_BYTES, || {
        nodes.start_node(follower);
        wait::until("the follower to find its leader", || nodes.replica(follower).leader);
        let start = Instant::now();
        let mut samples: Vec<(String, String)> = Vec::new();
        wait::until("the follower to catch up", || {
            let committed: LogIndex = nodes.replica(peer).commit_index;
            let sample = (nodes.readiness(follower), nodes.kv(&["cluster", "status"]));
            // Checked afterwards, so the follower was behind throughout the sample.
            if nodes.replica(follower).last.index < missed {
                samples.push(sample);
            }
            nodes.proxies.set_delay(follower, round_trip / 2);
            thread::sleep(POLL_INTERVAL);
            (nodes.replica(follower).applied_index >= committed).then_some(())
        });
        eprintln!("caught up after {:?} and {} samples", start.elapsed(), samples.len());
        assert!(!samples.is_empty(), "the follower was never seen behind");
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
        wait::until("readiness", || nodes.readiness(follower).contains(" 200 ").then_some(()));
        nodes.wait_for_output(&["cluster", "status"], "every shard can tolerate");
    });
}
