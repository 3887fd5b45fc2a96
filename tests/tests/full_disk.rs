//! Real nodes, one of which has no room on its disk.
//!
//! What would go wrong: the node keeps what it leads, or is elected again, and refuses every write
//! of those shards, although the two others have room, until a person moves them by hand.

use std::path::Path;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_core::id::ShardId;
use kv_core::node::Status;
use kv_core::raft::Role;
use kv_core::ring;
use kv_tests::disks::Disks;
use kv_tests::process::Process;
use kv_tests::{build, ports, wait};

const NODE_COUNT: usize = 3;
const SHARD_COUNT: u32 = 16;
/// How often a disk fills up.
const ROUND_COUNT: usize = 10;
/// How soon every shard takes writes again.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long one question may take whose failure is an answer, too.
const SHORT: Duration = Duration::from_millis(500);

/// A cluster, each node of which has a disk of its own.
struct Cluster {
    ports: Vec<u16>,
    nodes: Vec<Option<Process>>,
    client: Client,
    disks: Disks,
}

impl Cluster {
    fn start(disks: Disks) -> Self {
        let ports = ports::free(NODE_COUNT as u16);
        let endpoints = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let client = Client::connect(endpoints).unwrap().with_deadline(SHORT);
        let nodes = (0..NODE_COUNT).map(|_| None).collect();
        let mut cluster = Self { ports, nodes, client, disks };
        (0..NODE_COUNT).for_each(|at| cluster.start_node(at));
        cluster.wait_until_led();
        cluster
    }

    fn start_node(&mut self, at: usize) {
        let addresses = (0..NODE_COUNT).map(|at| format!("{}={}", at + 1, self.address(at)));
        let mut command = build::kv_node();
        command.args(["start", "--id", &(at + 1).to_string(), "--listen", &self.address(at)]);
        command.args(["--peers", &addresses.collect::<Vec<_>>().join(",")]);
        command.args(["--shards", &SHARD_COUNT.to_string(), "--disk-reserve", "64"]);
        command.arg("--data-dir").arg(self.disks.path(at).join("data"));
        let log = Path::new(self.disks.dir.path()).join(format!("node-{at}.log"));
        self.nodes[at] = Some(Process::start(self.disks.command(&command), &log));
    }

    fn address(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.ports[at])
    }

    fn status(&self, at: usize) -> Option<Status> {
        self.client.status(&self.address(at)).ok()
    }

    /// How many shards a node leads; none if it does not say.
    fn led_by(&self, at: usize) -> Option<usize> {
        let shards = self.status(at)?.shards;
        Some(shards.iter().filter(|shard| shard.role == Role::Leader).count())
    }

    fn wait_until_led(&self) {
        wait::until("a leader of every shard", || {
            let led: usize = (0..NODE_COUNT).filter_map(|at| self.led_by(at)).sum();
            (led == SHARD_COUNT as usize + 1).then_some(())
        });
    }

    fn wait_until_leads_nothing(&self, at: usize) {
        wait::until("a node that leads nothing", || (self.led_by(at)? == 0).then_some(()));
    }

    /// Writes to every shard, and says how long that took.
    fn write_everywhere(&self, value: &str) -> Duration {
        let begun = Instant::now();
        for shard in (1..=SHARD_COUNT).map(ShardId) {
            wait::until("a write", || self.client.put(key_of(shard), value.to_owned()).ok());
        }
        begun.elapsed()
    }

    /// Waits until a node has room, and everything that the others have.
    fn wait_until_recovered(&self, at: usize) {
        wait::until("a node that has caught up", || {
            let statuses: Option<Vec<_>> = (0..NODE_COUNT).map(|at| self.status(at)).collect();
            let statuses = statuses?;
            let applied = |node: &Status| -> Vec<_> {
                node.shards.iter().map(|shard| shard.applied_index).collect()
            };
            let is_equal = statuses.iter().all(|node| applied(node) == applied(&statuses[at]));
            (!statuses[at].is_full && is_equal).then_some(())
        });
    }
}

/// A key of a shard.
fn key_of(shard: ShardId) -> String {
    let mut keys = (0..).map(|number| format!("key-{number}"));
    let is_there = |key: &String| {
        ring::shard_of(&kv_core::op::Key::new(key.clone().into_bytes()), SHARD_COUNT) == shard
    };
    keys.find(is_there).unwrap()
}

#[test]
fn one_full_disk_of_three_stops_no_writes() {
    let Some(disks) = Disks::mount(NODE_COUNT) else { return };
    let mut cluster = Cluster::start(disks);
    for round in 0..ROUND_COUNT {
        let leads_most = (0..NODE_COUNT).max_by_key(|at| cluster.led_by(*at)).unwrap();
        let full = if round % 2 == 0 { leads_most } else { round / 2 % NODE_COUNT };
        cluster.disks.fill(full);
        let pause = cluster.write_everywhere(&format!("round {round}"));
        assert!(pause < PAUSE_MAX, "in round {round} writes went on after {pause:?}");
        cluster.wait_until_leads_nothing(full);
        if round % 3 == 2 {
            // Somebody has to lead meanwhile, and the full node is to be the last choice.
            let other = (full + 1) % NODE_COUNT;
            let ended = cluster.nodes[other].take().unwrap().signal("TERM");
            assert!(ended.success(), "{ended}");
            cluster.start_node(other);
            cluster.wait_until_led();
            cluster.wait_until_leads_nothing(full);
            cluster.write_everywhere(&format!("round {round}, restarted"));
        }
        cluster.disks.make_room(full);
        cluster.wait_until_recovered(full);
    }
}
