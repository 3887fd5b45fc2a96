//! An eventual keyspace during and after cuts of a real network. With `--nocapture` it prints its figures.

use std::time::{Duration, Instant};
use std::{fs, thread};

use kv_client::blocking::Client;
use kv_client::{Setting, WriteBatch};
use kv_tests::hosts::Hosts;
use kv_tests::process::Process;
use kv_tests::{Scale, build, wait};
use tempfile::TempDir;

/// The host of the clients; the nodes have those before.
const OUTSIDE: usize = 3;
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 256;

struct Rig {
    nodes: Vec<Process>,
    hosts: Hosts,
    dir: TempDir,
}

impl Rig {
    fn start() -> Option<Self> {
        let mut rig =
            Self { nodes: Vec::new(), hosts: Hosts::start(4)?, dir: tempfile::tempdir().unwrap() };
        rig.restart();
        let client = rig.client();
        wait::until("the keyspace", || {
            let _ = client.create_keyspace("carts", &[Setting::Replicas(Some(3))]);
            client.keyspace_status("carts").ok().filter(|status| status.is_converged())
        });
        Some(rig)
    }

    fn address(&self, node: usize) -> String {
        format!("{}:7101", self.hosts.address(node))
    }

    fn client(&self) -> Client {
        self.hosts.on(OUTSIDE, || Client::connect(vec![self.address(0)]).unwrap())
    }

    fn restart(&mut self) {
        self.nodes.clear();
        let peers = [0, 1, 2].map(|node| format!("{}={}", node + 1, self.address(node))).join(",");
        for node in 0..3 {
            let (mut command, path) = (build::kv_node(), self.dir.path().join(node.to_string()));
            command.args([
                "start",
                "--id",
                &(node + 1).to_string(),
                "--peers",
                &peers,
                "--insecure",
            ]);
            command
                .args(["--listen", &self.address(node), "--auto-upgrade", "--data-dir"])
                .arg(path.with_extension("data"));
            self.nodes.push(Process::start(self.hosts.command(node, &command), &path));
        }
    }

    /// The bytes that the nodes have sent to each other, with all headers.
    fn sent_bytes(&self) -> u64 {
        let counter = |host: usize, column: usize| -> u64 {
            let text =
                self.hosts.on(host, || fs::read_to_string("/proc/thread-self/net/dev").unwrap());
            text.split_once("eth0:")
                .unwrap()
                .1
                .split_whitespace()
                .nth(column)
                .unwrap()
                .parse()
                .unwrap()
        };
        (0..3).map(|node| counter(node, 8)).sum::<u64>() - counter(OUTSIDE, 0)
    }
}

fn key(number: usize) -> String {
    format!("{number:0KEY_BYTES$}")
}

fn fill(client: &Client, count: usize, byte: u8) {
    let mut batch = WriteBatch::new();
    (0..count).for_each(|number| _ = batch.put(key(number), vec![byte; VALUE_BYTES]));
    client.write_each(batch).unwrap();
}

#[test]
fn one_node_of_three_goes_on_alone_even_after_a_restart() {
    let Some(mut rig) = Rig::start() else { return };
    let carts = rig.client().keyspace("carts").unwrap();
    fill(&carts, 100, 0);
    rig.hosts.cut(&[0, OUTSIDE], &[1, 2]);
    let (mut puts, mut gets): (Vec<Duration>, Vec<Duration>) = Default::default();
    for number in 0..if Scale::from_env() == Scale::Full { 20_000 } else { 500 } {
        let begun = Instant::now();
        let version = carts.put(key(number), vec![1; VALUE_BYTES]).unwrap();
        let written = Instant::now();
        assert_eq!(carts.get(key(number)).unwrap().unwrap().version, version);
        gets.push(written.elapsed());
        puts.push(written - begun);
    }
    for (name, mut times) in [("put", puts), ("get", gets)] {
        times.sort();
        eprintln!(
            "{name}: median, p99 and longest: {:.2?}",
            [50, 99, 100].map(|it| times[(times.len() - 1) * it / 100])
        );
    }
    let status = carts.keyspace_status("carts").unwrap();
    assert!(status.nodes.values().skip(1).all(|it| !it.answers && it.hints >= 500), "{status:?}");

    rig.restart();
    let carts = wait::until("the catalog of the node", || rig.client().keyspace("carts").ok());
    assert_eq!(carts.string(key(7)).get().unwrap().unwrap(), vec![1; VALUE_BYTES]);
    assert_eq!(carts.counter("visits").add(1).unwrap(), 1);
}

#[test]
fn replicas_converge_for_at_most_three_times_the_changed_bytes() {
    let Some(mut rig) = Rig::start() else { return };
    let (count, seconds, cases) =
        if Scale::from_env() == Scale::Full { (100_000, 60, 4) } else { (20_000, 3, 2) };
    let carts = rig.client().with_deadline(Duration::from_secs(30)).keyspace("carts").unwrap();
    let converge = || {
        wait::until("equal replicas", || {
            carts.keyspace_status("carts").ok().filter(|it| it.is_converged())
        })
    };
    fill(&carts, 2 * count, 0);
    // The writes of the lone node must reach two others. A restart takes the hints, and leaves the trees.
    for (byte, (writer, restarts)) in
        (1..=cases).zip([(1, false), (0, false), (1, true), (0, true)])
    {
        converge();
        rig.hosts.cut(&[0], &[1, 2]);
        let ends = Instant::now() + Duration::from_secs(seconds);
        fill(&carts.through(&rig.address(writer)), count, byte);
        if restarts {
            rig.restart();
        }
        thread::sleep(ends.saturating_duration_since(Instant::now()));
        let apart = wait::until("all nodes", || {
            carts.keyspace_status("carts").ok().filter(|it| it.nodes.values().all(|it| it.answers))
        });
        assert!(apart.differing_ranges > 1_000, "{apart:?}");
        let (before, begun) = (rig.sent_bytes(), Instant::now());
        rig.hosts.heal();
        converge();
        let ratio = (rig.sent_bytes() - before) as f64 / (count * (KEY_BYTES + VALUE_BYTES)) as f64;
        eprintln!(
            "written at n{}, restart {restarts}: {:.1?}, {ratio:.2} times the data",
            writer + 1,
            begun.elapsed()
        );
        assert!(ratio <= 3.0, "{ratio}");
        assert_eq!(
            carts.through(&rig.address(1 - writer)).string(key(7)).get().unwrap().unwrap()[0],
            byte
        );
    }
}
