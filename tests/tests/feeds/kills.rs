//! Nodes, watches and holders of locks are killed while they work: for 5 minutes at the full scale.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::WriteBatch;
use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::{scaled, wait};
use kv_types::rng::Rng;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{json, start, wait_for};

const HOLDER_COUNT: usize = 8;

/// Kills each node in turn, and calls `meanwhile` while it is down and when it is back.
fn kill_nodes(cluster: &mut Cluster, mut meanwhile: impl FnMut(&Cluster)) -> usize {
    let (began, time) = (Instant::now(), Duration::from_secs(scaled(0, 300)));
    let mut rounds =
        (0..).take_while(|round| *round < 3 || began.elapsed() < time).map(|round: usize| {
            cluster.kill(round % 3);
            meanwhile(cluster);
            cluster.restart(round % 3);
            cluster.wait_until_ready();
            meanwhile(cluster);
        });
    rounds.by_ref().count()
}

fn write(client: &Client, rng: &mut Rng) -> bool {
    let (kind, value) = (rng.below(10), rng.next_u64().to_string());
    // Most keys are written seldom, so a lost change stays visible.
    let mut key = || format!("k/{}", [rng.below(20), rng.below(50_000)][rng.below(2) as usize]);
    match kind {
        0 => client.delete(key()).is_ok(),
        1 => client.string(key()).set_expiring(value, Duration::from_millis(300)).is_ok(),
        2..5 => client
            .write_batch(
                WriteBatch::new().put(key(), value.clone()).put(key(), value).delete(key()).clone(),
            )
            .is_ok(),
        _ => client.put(key(), value).is_ok(),
    }
}

#[test]
#[ignore = "slow"]
fn copy_of_a_watch_that_is_killed_equals_the_export() {
    let mut cluster = Cluster::start(3);
    ["put k/first 1", "feed on"].into_iter().for_each(|line| _ = cluster.kv(line).succeeds());
    let line = "--output json watch --prefix k/ --snapshot --cursor-file cursor";
    let mut watches: Vec<Process> = vec![start(&cluster, "watch-0", line, &[])];
    wait::until("the snapshot is out", || cluster.path("cursor").exists().then_some(()));
    let (client, count, is_over) = (cluster.client(), AtomicU64::new(0), AtomicBool::new(false));
    let kill_count: usize = thread::scope(|scope| {
        for seed in 0..4 {
            let (client, count, is_over, mut rng) =
                (&client, &count, &is_over, Rng::fork(seed, "writes"));
            scope.spawn(move || {
                while !is_over.load(Relaxed) {
                    count.fetch_add(write(client, &mut rng).into(), Relaxed);
                    thread::sleep(Duration::from_millis(20));
                }
            });
        }
        let killer = scope.spawn(|| {
            kill_nodes(&mut cluster, |cluster| {
                let before: u64 = count.load(Relaxed);
                wait::until("writes go on", || (count.load(Relaxed) > before + 150).then_some(()));
                watches.last_mut().unwrap().kill();
                watches.push(start(cluster, &format!("watch-{}", watches.len()), line, &[]));
            })
        });
        let ended = killer.join();
        is_over.store(true, Relaxed);
        ended.unwrap()
    });
    cluster.kv("put k/last 1").succeeds();
    // The sweeps tell of the last expiries a little later.
    let key_count: usize = wait::until("the copy equals the export", || {
        let exported = cluster.kv("export - --prefix k/ --format jsonl").succeeds().all();
        let rows = exported.lines().filter(|line| line.starts_with('{')).map(json);
        let exported: BTreeMap<String, Value> =
            rows.map(|row| (row["key"].to_string(), row["value"].clone())).collect();
        (copy(&watches) == exported).then_some(exported.len())
    });
    println!(
        "{count:?} writes, {key_count} keys, {kill_count} nodes and {} watches killed",
        watches.len() - 1
    );
}

/// The strings by the output of all lives of a watch. Each change must follow the one before it.
fn copy(watches: &[Process]) -> BTreeMap<String, Value> {
    let (mut keys, mut last): (BTreeMap<String, Value>, u64) = Default::default();
    for log in watches.iter().map(Process::log) {
        // A kill may cut the last line.
        for line in log.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(json) {
            let version: Option<u64> =
                line["version"].as_str().map(|version| version.parse().unwrap());
            if line["changes"].is_null() || version.is_some_and(|version| version <= last) {
                continue;
            }
            last = version.unwrap_or(last);
            for change in line["changes"].as_array().unwrap() {
                let old: Value = keys.remove(&change["key"].to_string()).unwrap_or_default();
                assert_eq!(old["version"], change["previous"], "{change}");
                keys.extend(
                    (change["change"] == "put")
                        .then(|| (change["key"].to_string(), change.clone())),
                );
            }
        }
    }
    keys.into_iter().map(|(key, change)| (key, change["value"].clone())).collect()
}

#[test]
#[ignore = "needs setsid"]
fn holders_that_are_stopped_and_killed_append_only_growing_tokens() {
    kv_tests::require("setsid");
    let mut cluster = Cluster::start(3);
    let client: Client = cluster.client();
    // A write can still be in flight when its command is killed.
    let script = r#"for n in 1 2 3; do
        "$KV" put "log/$KV_LOCK_TOKEN-$n" "$KV_LOCK_TOKEN" --guard "$KV_GUARD"; sleep 0.$((n - 1))5; done"#;
    let holder = |cluster: &Cluster, at: usize| {
        start(cluster, &format!("holder-{at}"), "lock job --ttl 5s -- sh -c", &[script])
    };
    let mut holders: Vec<Process> = (0..HOLDER_COUNT).map(|at| holder(&cluster, at)).collect();
    let appended = || -> Option<Vec<(u64, Vec<u8>)>> {
        let rows = client
            .begin_read_only()
            .ok()?
            .page(kv_client::KeyRange::prefix("log/"), kv_client::PageLimit::MAX)
            .ok()?;
        Some(
            rows.rows
                .into_iter()
                .map(|row| (row.found.version.0, row.key.bytes.to_vec()))
                .collect(),
        )
    };
    let mut rng = Rng::fork(1, "holders");
    let kill_count: usize = kill_nodes(&mut cluster, |cluster| {
        let [stopped, killed]: [usize; 2] = [0, 4].map(|first| first + rng.below(4) as usize);
        let signal = |holder: &mut Process, signal: Signal| {
            let is_running: bool = holder.child().try_wait().unwrap().is_none();
            is_running.then(|| kill_process(Pid::from_child(holder.child()), signal));
        };
        signal(&mut holders[stopped], Signal::STOP);
        signal(&mut holders[killed], Signal::KILL);
        let before: usize = wait::until("a read", appended).len();
        wait::until("others hold the lock", || {
            for (at, process) in holders.iter_mut().enumerate() {
                if process.child().try_wait().unwrap().is_some() {
                    *process = holder(cluster, at);
                }
            }
            appended().filter(|log| log.len() >= before + 9)
        });
        signal(&mut holders[stopped], Signal::CONT);
    });
    // One that holds the lock for certain is stopped until another has had it, and writes then.
    // Its command escapes the watchdog in a new session, like a daemon.
    holders.iter_mut().for_each(Process::kill);
    let script = r#"echo held; kill -STOP $0; until "$KV" get next; do sleep 0.2; done 2>&-;
        "$KV" put "log/$KV_LOCK_TOKEN-late" 1 --guard "$KV_GUARD"; kill -CONT $0"#;
    let mut late = start(
        &cluster,
        "late",
        "lock job --ttl 5s -- sh -c",
        &[r#"setsid sh -c "$0" $PPID & wait"#, script],
    );
    wait_for(&late, "held");
    let next = r#""$KV" put "log/$KV_LOCK_TOKEN-next" 1 --guard "$KV_GUARD" && "$KV" put next 1"#;
    assert!(start(&cluster, "next", "lock job -- sh -c", &[next]).wait().success());
    late.wait();
    assert!(late.log().contains("does not hold the lock"), "{}", late.log());

    let mut log: Vec<(u64, Vec<u8>)> = wait::until("a read", appended);
    log.sort();
    assert!(
        log.iter()
            .map(|(_, key)| key)
            .is_sorted_by_key(|key| key.split(|byte| *byte == b'-').next()),
        "{log:?}"
    );
    println!(
        "{} writes, {kill_count} nodes killed, {} holders stopped and as many killed",
        log.len(),
        2 * kill_count
    );
}
