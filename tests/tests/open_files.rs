//! A node with many more tables than the process may have open files.
//!
//! What would go wrong: a node that grows until it stops, cannot start again, and takes want of
//! open files for a disk that fails.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use kv_storage::lsm::TreeOptions;
use kv_storage::vfs::OsVfs;
use kv_storage::{OpenOptions, Opened};
use kv_tests::cluster::Cluster;
use kv_tests::process::after;
use kv_types::id::{Incarnation, NodeId};
use kv_types::op::Value;

/// How many files the process may have open.
const LIMIT: usize = 64;
/// Keys with a value of 1 KiB, each of which fills a table.
const KEYS: usize = 300;

/// Brings what the log of a stopped node holds into tables, as its engine would, but into tiny
/// ones. Returns how many.
fn scatter(dir: &Path) -> usize {
    let tree =
        TreeOptions { memtable_bytes: 16 << 10, table_bytes: 1 << 10, ..TreeOptions::new(0) };
    let options = OpenOptions::new("kv", NodeId(1), Incarnation(0));
    let vfs = Arc::new(OsVfs::new(dir).unwrap());
    let Opened { recovered, mut engine, log, .. } =
        kv_storage::open(vfs, OpenOptions { tree, ..options }).unwrap();
    for (shard, group) in &recovered.groups {
        let applied = engine.applied(*shard).index;
        // Where there is one voter, all that is durable is committed.
        for entry in group.entries.iter().filter(|entry| entry.id.index > applied) {
            engine.apply(*shard, std::slice::from_ref(entry));
            while engine.is_work_due() {
                engine.work().unwrap();
            }
        }
    }
    engine.flush().unwrap();
    drop(log);
    engine.stats().unwrap().level_tables.iter().sum()
}

#[test]
fn a_node_serves_more_tables_than_it_may_have_open_files() {
    let mut cluster = Cluster::start(1);
    let key = |at: usize| format!("key{at:04}");
    // Only tables that overlap are merged, and so written anew as tiny ones.
    for at in (0..KEYS).chain(0..KEYS) {
        cluster.client().put(key(at), vec![at as u8; 1024]).unwrap();
    }
    cluster.stop(0);
    let table_count = scatter(&cluster.data_dir(0));
    assert!(table_count > 2 * LIMIT, "{table_count} tables");
    let command = after(&format!("ulimit -n {LIMIT}"), &cluster.command(0));
    cluster.start_with(0, command);
    cluster.wait_until_ready();
    for at in 0..KEYS {
        let found = cluster.client().get(key(at)).unwrap().unwrap();
        assert_eq!(found.value, Value::string(vec![at as u8; 1024]));
    }
    cluster.client().put("later", "v").unwrap();
    assert_eq!(cluster.status(0).unwrap().damage, None);
}

#[test]
fn a_node_raises_its_limit_as_far_as_it_may() {
    let mut cluster = Cluster::builder(1).prepare();
    let command = after(&format!("ulimit -S -n {LIMIT}"), &cluster.command(0));
    cluster.start_with(0, command);
    cluster.wait_until_ready();
    let limits = format!("/proc/{}/limits", cluster.node(0).child().id());
    let limits = fs::read_to_string(limits).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let numbers: Vec<_> = line.split_whitespace().skip(3).take(2).collect();
    assert_eq!(numbers[0], numbers[1], "soft and hard: {line}");
}
