//! Real nodes whose disks are full.
//!
//! What would go wrong with one such node: it keeps what it leads, or is elected again, and refuses every write
//! of those shards, although the two others have room, until a person moves them by hand.
//! The scenarios `storage/one-full-disk` and `gray/full-leader` bound how long writes pause.

use std::assert_matches;
use std::process::Command;
use std::time::Duration;

use kv_client::blocking::Client;
use kv_client::{CallError, ClientError, Refusal};
use kv_core::node::Status;
use kv_tests::cluster::Cluster;
use kv_tests::wait;
use kv_types::id::ShardId;
use kv_types::ring;
use kv_types::rng::Rng;

const NODE_COUNT: usize = 3;
const SHARD_COUNT: u32 = 16;
/// How often a disk fills up.
const ROUND_COUNT: usize = 10;

fn wait_until_leads_nothing(cluster: &Cluster, at: usize) {
    wait::until("a node that leads nothing", || (cluster.led_count(at)? == 0).then_some(()));
}

fn write_to_every_shard(cluster: &Cluster, value: &str) {
    let client = cluster.client().with_deadline(Duration::from_secs(2));
    for shard in (1..=SHARD_COUNT).map(ShardId) {
        wait::until("a write", || client.put(key_of(shard), value.to_owned()).ok());
    }
}

/// Waits until a node has room, and everything that the others have.
fn wait_until_recovered(cluster: &Cluster, at: usize) {
    let applied =
        |node: &Status| -> Vec<_> { node.shards.iter().map(|shard| shard.applied_index).collect() };
    wait::until("a node that has caught up", || {
        let statuses: Option<Vec<_>> = (0..NODE_COUNT).map(|at| cluster.status(at)).collect();
        let statuses = statuses?;
        let is_equal = statuses.iter().all(|node| applied(node) == applied(&statuses[at]));
        (!statuses[at].is_full && is_equal).then_some(())
    });
}

/// A key of a shard.
fn key_of(shard: ShardId) -> String {
    let mut keys = (0..).map(|number| format!("key-{number}"));
    let is_there = |key: &String| {
        ring::shard_of(&kv_types::op::Key::new(key.clone().into_bytes()), SHARD_COUNT) == shard
    };
    keys.find(is_there).unwrap()
}

/// 100 kB that do not compress.
fn noise(seed: u64) -> Vec<u8> {
    let mut rng = Rng::fork(seed, "noise");
    (0..12_500).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

/// The size of the first node's SSTables, on a disk that only its namespace sees.
fn table_mib(cluster: &Cluster) -> Option<u64> {
    let mut du = Command::new("du");
    du.arg("-sm").arg(cluster.disks().path(0).join("data/tree"));
    let output = cluster.disks().command(&du).output().unwrap();
    String::from_utf8_lossy(&output.stdout).split_whitespace().next()?.parse().ok()
}

/// Runs `prepare`, writes until the disk of a single node is full, and runs `free`. With a short retention period,
/// the SSTables must then shrink to almost nothing, and the node must accept writes again.
fn assert_recovers(prepare: &str, write: fn(&Client, u64) -> Result<(), ClientError>, free: &str) {
    let options = ["--memory", "512MiB", "--retention", "1"];
    let cluster = Cluster::builder(1).small_disks().options(&options).start();
    let run = |lines: &str| {
        for line in lines.lines() {
            cluster.kv(line).line("--timeout 60").env("KV_KEYSPACE", "data").succeeds();
        }
    };
    cluster.kv("keyspace create data --retention 1h").succeeds();
    run(prepare);
    let client = cluster.client().keyspace("data").unwrap().with_deadline(Duration::from_secs(60));
    let (count, error) =
        (0..10_000).find_map(|number| Some((number, write(&client, number).err()?))).unwrap();
    assert_matches!(
        error,
        ClientError::Call { call: CallError::Refused(Refusal::NoSpace { .. }), .. }
    );
    run(free);
    run("keyspace alter data --retention 1s");
    wait::until("the space is free", || (table_mib(&cluster)? < 20).then_some(()));
    for number in 0..count / 3 {
        wait::until("a write", || client.put(format!("new-{number}"), noise(number)).ok());
    }
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_inserts_have_filled_recovers_after_deletes() {
    let insert =
        |client: &Client, number| client.put(format!("k{number}"), noise(number)).map(drop);
    assert_recovers("", insert, "delete --prefix k --yes");
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_overwrites_have_filled_recovers_with_a_shorter_retention() {
    let overwrite =
        |client: &Client, number| client.put(format!("k{}", number % 20), noise(number)).map(drop);
    assert_recovers("", overwrite, "");
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_a_collection_has_filled_recovers_after_its_delete() {
    let push = |client: &Client, number| client.list("list").push_back([noise(number)]).map(drop);
    assert_recovers("", push, "delete list");
}

#[test]
#[ignore = "needs root"]
fn a_disk_that_a_feed_has_filled_recovers_without_it() {
    let overwrite =
        |client: &Client, number| client.put(format!("k{}", number % 20), noise(number)).map(drop);
    let prepare = "keyspace alter data --retention 1s\nfeed on --retention 1h";
    assert_recovers(prepare, overwrite, "feed off");
}

#[test]
#[ignore = "needs root, unshare, nsenter and mount"]
fn one_full_disk_of_three_stops_no_writes() {
    let mut cluster = Cluster::builder(NODE_COUNT).small_disks().start();
    for round in 0..ROUND_COUNT {
        let leads_most = (0..NODE_COUNT).max_by_key(|at| cluster.led_count(*at)).unwrap();
        let full = if round % 2 == 0 { leads_most } else { round / 2 % NODE_COUNT };
        cluster.disks().fill(full);
        write_to_every_shard(&cluster, &format!("round {round}"));
        wait_until_leads_nothing(&cluster, full);
        if round % 3 == 2 {
            // Somebody has to lead meanwhile, and the full node is to be the last choice.
            let other = (full + 1) % NODE_COUNT;
            cluster.stop(other);
            cluster.restart(other);
            cluster.wait_until_ready();
            wait_until_leads_nothing(&cluster, full);
            write_to_every_shard(&cluster, &format!("round {round}, restarted"));
        }
        cluster.disks().make_room(full);
        wait_until_recovered(&cluster, full);
    }
}

#[test]
#[ignore = "needs root"]
fn a_full_node_takes_a_snapshot_that_fits_when_the_quorum_needs_it() {
    let options = ["--shards", "1", "--memory", "512MiB"];
    let mut cluster = Cluster::builder(NODE_COUNT).small_disks().options(&options).start();
    cluster.stop(2);
    // Far more than the log that the others keep for it.
    let client = cluster.client().with_deadline(Duration::from_secs(60));
    for number in 0..600 {
        client.put(number.to_string(), noise(number)).unwrap();
    }
    // The disk is smaller than this reserve, but more than half of it is free.
    cluster.restart_with_reserve(2, 330);
    wait::until("a full disk", || cluster.status(2).filter(|status| status.is_full));
    cluster.kill(0);
    cluster.kv("delete 0 --timeout 60").succeeds();
    cluster.kv("count --timeout 60").succeeds().prints("599\n");
}
