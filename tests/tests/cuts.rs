//! Real processes on hosts whose network is cut for a while.
//!
//! What would go wrong: TCP sends again what a cut swallowed, but waits twice as long each time. So
//! a connection that is kept through a cut stays silent for as long again, and with it every shard
//! that needs it.

use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_core::op::Value;
use kv_core::raft::Role;
use kv_tests::doors::Connection;
use kv_tests::hosts::Hosts;
use kv_tests::process::Process;
use kv_tests::{Scale, build, wait};
use tempfile::TempDir;

use crate::graceful::{request, response};

/// The hosts of the nodes, of which the first three have one each.
const NODES: [usize; 3] = [0, 1, 2];
/// The host of the client.
const CLIENT: usize = 3;
/// Writers at a time, each with a key of its own: enough to need every shard.
const WRITER_COUNT: usize = 48;
/// Between two writes of one of them.
const PACE: Duration = Duration::from_millis(20);
/// How soon writes must go on when a cut is over.
const RECOVERY_MAX: Duration = Duration::from_secs(2);

/// Who is cut off from whom.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Every node from every other one.
    AllNodes,
    /// The node that leads the meta group from the other ones.
    Leader,
    /// One node from everybody, the client included.
    OneNode,
    /// The client from all nodes.
    Client,
}

const CUTS: [Cut; 4] = [Cut::AllNodes, Cut::Leader, Cut::OneNode, Cut::Client];

/// Three nodes and a client, each on a host of its own.
struct Cluster {
    // Ends before its hosts do.
    _nodes: Vec<Process>,
    client: Client,
    hosts: Hosts,
    _dir: TempDir,
}

impl Cluster {
    /// None where no hosts can be made.
    fn start(options: &[&str]) -> Option<Self> {
        let hosts = Hosts::start(NODES.len() + 1)?;
        let dir = tempfile::tempdir().unwrap();
        let peers = NODES.map(|node| format!("{}={}", node + 1, address(&hosts, node))).join(",");
        let start = |node: usize| {
            let mut command = build::kv_node();
            command.args(["start", "--id", &(node + 1).to_string(), "--peers", &peers]);
            // Nobody else reaches these hosts.
            command.args(["--listen", &address(&hosts, node), "--insecure"]);
            command.args(["--disk-reserve", "64"]).args(options);
            command.arg("--data-dir").arg(dir.path().join(format!("node-{node}")));
            let command: Command = hosts.command(node, &command);
            Process::start(command, &dir.path().join(format!("node-{node}.log")))
        };
        let nodes = NODES.map(start).into();
        let endpoints = NODES.map(|node| address(&hosts, node)).to_vec();
        let client = hosts.on(CLIENT, || Client::connect(endpoints).unwrap());
        // A node that is cut off before it has learned of the cluster tests the bootstrap, not the partition.
        for node in NODES {
            wait::until("a node to follow all leaders", || {
                let status = client.status(&address(&hosts, node)).ok()?;
                let follows: bool = status.shards.iter().all(|shard| shard.leader.is_some());
                (status.shards.len() > 1 && follows).then_some(())
            });
        }
        Some(Self { _nodes: nodes, client, hosts, _dir: dir })
    }

    /// The host of the node that leads the meta group.
    fn leader(&self) -> usize {
        let leads = |node: &usize| {
            let status = self.client.status(&address(&self.hosts, *node)).ok()?;
            let meta = status.shards.first()?;
            (meta.role == Role::Leader).then_some(())
        };
        wait::until("a leader", || NODES.into_iter().find(|node| leads(node).is_some()))
    }

    /// The host of the node that leads all shards.
    fn sole_leader(&self) -> usize {
        let leads_all = |node: &usize| {
            self.client.status(&address(&self.hosts, *node)).is_ok_and(|status| {
                status.shards.len() > 1
                    && status.shards.iter().all(|shard| shard.role == Role::Leader)
            })
        };
        wait::until("one node to lead all shards", || NODES.into_iter().find(leads_all))
    }

    fn cut(&self, cut: Cut) {
        let without =
            |one: usize| NODES.into_iter().filter(|node| *node != one).collect::<Vec<_>>();
        match cut {
            Cut::AllNodes => {
                self.hosts.cut(&[0], &[1, 2]);
                self.hosts.cut(&[1], &[2]);
            }
            Cut::Leader => {
                let leader = self.leader();
                self.hosts.cut(&[leader], &without(leader));
            }
            Cut::OneNode => self.hosts.cut(&[1], &[0, 2, CLIENT]),
            Cut::Client => self.hosts.cut(&[CLIENT], &NODES),
        }
    }
}

fn address(hosts: &Hosts, node: usize) -> String {
    format!("{}:7000", hosts.address(node))
}

/// Cuts the network for each of the times in each of the ways, while many write, and checks how
/// soon all of them get on afterwards.
fn check(cuts: &[Cut], lengths: &[u64]) {
    let Some(cluster) = Cluster::start(&[]) else { return };
    let written = [const { AtomicUsize::new(0) }; WRITER_COUNT];
    let is_over = AtomicBool::new(false);
    let write = |writer: usize| {
        while !is_over.load(Ordering::Relaxed) {
            // What fails is written again: only time is at stake here.
            if cluster.client.put(format!("key-{writer}"), "value").is_ok() {
                written[writer].fetch_add(1, Ordering::Relaxed);
            }
            thread::sleep(PACE);
        }
    };
    let wait_for_all = || {
        let before = written.each_ref().map(|count| count.load(Ordering::Relaxed));
        wait::until("a write of everybody", || {
            let mut counts = written.iter().zip(before);
            counts.all(|(count, before)| count.load(Ordering::Relaxed) > before).then_some(())
        });
    };
    thread::scope(|scope| {
        for writer in 0..WRITER_COUNT {
            scope.spawn(move || write(writer));
        }
        // Whatever fails, the writers must end.
        let slow = catch_unwind(AssertUnwindSafe(|| {
            let cuts = lengths.iter().flat_map(|length| cuts.iter().map(move |cut| (length, cut)));
            let times = cuts.map(|(length, cut)| {
                wait_for_all();
                cluster.cut(*cut);
                thread::sleep(Duration::from_secs(*length));
                cluster.hosts.heal();
                let healed = Instant::now();
                wait_for_all();
                let took = healed.elapsed();
                eprintln!("{cut:?} for {length} s: writes went on after {took:?}");
                (length, cut, took)
            });
            times.filter(|(_, _, took)| *took > RECOVERY_MAX).collect::<Vec<_>>()
        }));
        is_over.store(true, Ordering::Relaxed);
        let slow = slow.unwrap_or_else(|panic| resume_unwind(panic));
        assert!(slow.is_empty(), "writes went on too late after cuts of so many seconds: {slow:?}");
    });
}

#[test]
fn writes_go_on_soon_after_short_cuts() {
    check(&CUTS, &[5]);
}

#[test]
fn writes_go_on_soon_after_long_cuts() {
    match Scale::from_env() {
        Scale::Ci => check(&[Cut::AllNodes], &[30]),
        Scale::Full => check(&CUTS, &[30, 60]),
    }
}

#[test]
fn clients_that_cannot_reach_the_leader_go_through_a_follower() {
    // At this format version the leaders stay on one node. Otherwise, leader placement would rescue the clients.
    let Some(cluster) = Cluster::start(&["--level", "3"]) else { return };
    let endpoints: [String; 3] = NODES.map(|node| address(&cluster.hosts, node));
    let kv = |args: &[&str]| -> Child {
        let mut command: Command = build::kv();
        command.args(["--endpoints", &endpoints.join(","), "--timeout", "30"]).args(args);
        let mut command: Command = cluster.hosts.command(CLIENT, &command);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let client: Client = cluster.client.with_deadline(wait::PATIENCE);
    let leader: usize = cluster.sole_leader();
    let shell: Child = kv(&[]);
    writeln!(shell.stdin.as_ref().unwrap(), "put running before").unwrap();
    wait::until("the shell's first write", || client.get("running").unwrap());

    cluster.hosts.cut(&[CLIENT], &[leader]);
    writeln!(shell.stdin.as_ref().unwrap(), "put running after").unwrap();
    let outputs: [Output; 2] =
        [shell, kv(&["put", "fresh", "after"])].map(|child| child.wait_with_output().unwrap());
    assert!(outputs.iter().all(|output| output.status.success()), "{outputs:?}");
    for key in ["running", "fresh"] {
        assert_eq!(client.get(key).unwrap().unwrap().value, Value::string("after"));
    }
}

#[test]
fn frontends_that_cannot_reach_the_leader_go_through_another_node() {
    let options: [&str; 6] =
        ["--level", "3", "--redis", "127.0.0.1:6379", "--http", "127.0.0.1:8080"];
    let Some(cluster) = Cluster::start(&options) else { return };
    let leader: usize = cluster.sole_leader();
    let follower: usize = (leader + 1) % NODES.len();
    cluster.hosts.cut(&[follower], &[leader]);
    cluster.hosts.on(follower, || {
        let mut redis = Connection::to(6379);
        wait::until("a write through Redis", || {
            (redis.say("SET key relayed") == "OK").then_some(())
        });
        wait::until("a read through HTTP", || {
            response(request(8080, "GET /v1/keys/key")).contains("relayed").then_some(())
        });
    });
    assert_eq!(cluster.sole_leader(), leader);
}

#[test]
fn a_node_that_is_cut_off_from_its_peers_is_no_reserve() {
    let Some(cluster) = Cluster::start(&[]) else { return };
    let says = |args: &[&str], text: &str| {
        let mut command: Command = build::kv();
        command.args(["--endpoints", &address(&cluster.hosts, 0)]).args(args);
        wait::until(text, || {
            let output: Output = cluster.hosts.command(CLIENT, &command).output().unwrap();
            String::from_utf8_lossy(&output.stdout).contains(text).then_some(())
        });
    };
    says(&["cluster", "status"], "at least 1 more node failure");
    cluster.hosts.cut(&[2], &[0, 1]);
    says(&["--output", "json", "cluster", "status"], "\"survives\":0");
    says(&["doctor"], "one more failure stops");
}
