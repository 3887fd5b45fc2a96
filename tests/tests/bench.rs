//! The bank transfers of `kv bench`.

use std::thread;

use kv_client::KeyRange;
use kv_tests::cluster::Cluster;
use kv_tests::run::Printed;
use kv_tests::wait;

#[test]
fn transfers_preserve_the_total_and_leave_other_keys_alone() {
    let cluster = Cluster::start(1);
    cluster.client().put("kv-bench/0", "mine").unwrap();
    let line = "--timeout 60 --output json bench --accounts 2 --clients 4 --time 1s";
    // Two transfers conflict whenever they overlap, but a busy machine may run them one after another.
    let report = wait::until("a transfer is aborted", || {
        let report = cluster.kv(line).succeeds().json();
        (report["aborts"].as_u64().unwrap() > 0).then_some(report)
    });
    assert_eq!([&report["total"], &report["expected_total"]], [2_000, 2_000], "{report}");
    let commit_count = report["transfer"]["count"].as_u64().unwrap();
    assert!(report["fewest_commits"].as_u64().unwrap() <= commit_count / 4, "{report}");
    assert!(report["transfer"]["latency_ms"]["p99"].is_number(), "{report}");
    assert_eq!(cluster.kv("scan").succeeds().all(), "kv-bench/0\tmine\n");

    cluster
        .kv("--timeout 60 bench --accounts 10 --clients 1 --time 1s")
        .succeeds()
        .says("1 client in a closed loop for 1s, transfers between 10 accounts")
        .says("aborted attempts: 0 (latencies include retries)")
        .says("fewest commits of one client: ")
        .says("total balance: 10000, as expected");
}

#[test]
fn a_changed_total_fails_the_benchmark() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let add_account = || {
        let mut accounts = client.begin_read_only().unwrap().scan(KeyRange::prefix("kv-bench/"));
        let rows = accounts.next_page().unwrap().unwrap_or_default();
        for row in rows.iter().filter(|row| row.key.bytes.ends_with(b"/0")) {
            client.put([&row.key.bytes[..], b"-extra"].concat(), "7").unwrap();
        }
    };
    // On a busy machine, a run may end before the extra account exists.
    let output = wait::until("a run fails", || {
        let bench = cluster.kv("--timeout 60 bench --accounts 2 --clients 1 --time 1s");
        let bench = thread::spawn(|| bench.output());
        while !bench.is_finished() {
            add_account();
        }
        Some(bench.join().unwrap()).filter(|output| !output.status.success())
    });
    assert_eq!(output.status.code(), Some(1));
    Printed::from(&output).says("total balance: 2007, but it should be 2000");
}

#[test]
#[ignore = "slow"]
fn each_of_many_clients_commits_transfers_between_few_accounts() {
    let cluster = Cluster::start(3);
    let line = "--timeout 60 --output json bench --accounts 10 --clients 64 --time 3s";
    let report = cluster.kv(line).succeeds().json();
    assert!(report["fewest_commits"].as_u64().unwrap() > 0, "{report}");
    assert_eq!(report["total"], 10_000, "{report}");
}

#[test]
fn transfers_that_cannot_run_are_rejected() {
    let cluster = Cluster::start(1);
    cluster.kv("bench --accounts 1").exits(2).says("--accounts");
    cluster.kv("bench --accounts 10 --keys 10").exits(2).says("cannot be used with");
    cluster.kv("keyspace create carts --eventual").succeeds();
    cluster.kv("--keyspace carts bench --accounts 10").exits(2).says("choose another keyspace");
}
