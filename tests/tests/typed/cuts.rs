//! An eventual keyspace during and after cuts of a real network. With `--nocapture` it prints its figures.

use std::time::{Duration, Instant};
use std::{fs, thread};

use kv_client::blocking::Client;
use kv_client::{Setting, WriteBatch};
use kv_tests::cluster::Cluster;
use kv_tests::{scaled, wait};

/// The host of the clients; the nodes have those before.
const OUTSIDE: usize = 3;
const KEY_BYTES: usize = 16;
const VALUE_BYTES: usize = 256;

/// A client that knows only of the first node.
fn client_of_first(cluster: &Cluster) -> Client {
    cluster.hosts().on(OUTSIDE, || Client::connect(vec![cluster.address(0)]).unwrap())
}

fn create_carts(cluster: &Cluster) -> Client {
    let client = client_of_first(cluster).with_deadline(Duration::from_secs(30));
    client.create_keyspace("carts", &[Setting::Replicas(Some(3))]).unwrap();
    let carts = client.keyspace("carts").unwrap();
    converge(&carts);
    carts
}

fn converge(carts: &Client) {
    wait::until("equal replicas", || {
        carts.keyspace_status("carts").ok().filter(|it| it.is_converged())
    });
}

fn restart_all(cluster: &mut Cluster) {
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.restart(at));
}

/// The bytes that the nodes have sent to each other, with all headers.
fn sent_bytes(cluster: &Cluster) -> u64 {
    let counter = |host: usize, column: usize| -> u64 {
        let text =
            cluster.hosts().on(host, || fs::read_to_string("/proc/thread-self/net/dev").unwrap());
        let (_, counters) = text.split_once("eth0:").unwrap();
        counters.split_whitespace().nth(column).unwrap().parse().unwrap()
    };
    (0..3).map(|node| counter(node, 8)).sum::<u64>() - counter(OUTSIDE, 0)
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
#[ignore = "needs root, ip and nft"]
fn one_node_of_three_goes_on_alone_even_after_a_restart() {
    let mut cluster = Cluster::builder(3).namespaces().start();
    let carts = create_carts(&cluster);
    fill(&carts, 100, 0);
    cluster.hosts().cut(&[0, OUTSIDE], &[1, 2]);
    let (mut puts, mut gets): (Vec<Duration>, Vec<Duration>) = Default::default();
    for number in 0..scaled(500, 20_000) {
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

    restart_all(&mut cluster);
    let carts =
        wait::until("the catalog of the node", || client_of_first(&cluster).keyspace("carts").ok());
    assert_eq!(carts.string(key(7)).get().unwrap().unwrap(), vec![1; VALUE_BYTES]);
    assert_eq!(carts.counter("visits").add(1).unwrap(), 1);
}

#[test]
#[ignore = "needs root, ip and nft"]
fn replicas_converge_for_at_most_three_times_the_changed_bytes() {
    let mut cluster = Cluster::builder(3).namespaces().start();
    let (count, seconds, cases) = scaled((20_000, 3, 2), (100_000, 60, 4));
    let carts = create_carts(&cluster);
    fill(&carts, 2 * count, 0);
    // The writes of the lone node must reach two others. A restart takes the hints, and leaves the trees.
    for (byte, (writer, restarts)) in
        (1..=cases).zip([(1, false), (0, false), (1, true), (0, true)])
    {
        converge(&carts);
        cluster.hosts().cut(&[0], &[1, 2]);
        let ends = Instant::now() + Duration::from_secs(seconds);
        // Until it has noticed the partition, a node queues up to 4 MiB for each peer, which a surviving connection
        // delivers in addition to the hints. That does not grow with the data, but would distort a small run.
        thread::sleep(Duration::from_secs(2));
        fill(&carts.through(&cluster.address(writer)), count, byte);
        if restarts {
            restart_all(&mut cluster);
        }
        thread::sleep(ends.saturating_duration_since(Instant::now()));
        let apart = wait::until("all nodes", || {
            carts.keyspace_status("carts").ok().filter(|it| it.nodes.values().all(|it| it.answers))
        });
        assert!(apart.differing_ranges > 1_000, "{apart:?}");
        let (before, begun) = (sent_bytes(&cluster), Instant::now());
        cluster.hosts().heal();
        converge(&carts);
        let ratio =
            (sent_bytes(&cluster) - before) as f64 / (count * (KEY_BYTES + VALUE_BYTES)) as f64;
        eprintln!(
            "written at n{}, restart {restarts}: {:.1?}, {ratio:.2} times the data",
            writer + 1,
            begun.elapsed()
        );
        assert!(ratio <= 3.0, "{ratio}");
        assert_eq!(
            carts.through(&cluster.address(1 - writer)).string(key(7)).get().unwrap().unwrap()[0],
            byte
        );
    }
}
