//! Listings, removal of many keys, export, import, and `kv bench`.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use kv_client::values::{Kind, Only};
use kv_client::{Bytes, KeyInfo, PageLimit, Value};
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::Printed;
use kv_tests::scaled;

#[test]
fn a_listing_and_a_scan_of_one_snapshot_keep_their_rows_apart() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    client.put("a", "1").unwrap();
    client.put("b", "22").unwrap();
    client.list("c").push_back(vec!["xy"; 5_000]).unwrap();
    let snapshot = client.begin_read_only().unwrap();
    client.delete("c").unwrap();
    let mut scan = snapshot.scan(..).with_limit(PageLimit { rows: 1, ..PageLimit::MAX });
    scan.next_page().unwrap();
    let keys: Vec<KeyInfo> = snapshot.keys("b"..).next_page().unwrap().unwrap();
    let facts: Vec<(Kind, u64)> = keys.iter().map(|info| (info.kind, info.bytes)).collect();
    assert_eq!(facts, [(Kind::String, 3), (Kind::List, 50_001)]);
    assert_eq!(scan.next_page().unwrap().unwrap()[0].found.value, Value::string("22"));
}

#[test]
fn a_wrong_file_changes_nothing_and_a_prefix_is_deleted_only_when_confirmed() {
    let cluster = Cluster::start(1);
    let rows: String = (0..12_000).map(|number| format!("k/{number},v\n")).collect();
    cluster.kv("import -").input(format!("key,value\n{rows}x")).exits(2).says("line 12002");
    assert_eq!(cluster.kv("count").succeeds().all(), "0\n");
    cluster.kv("import -").input(format!("key,value\n{rows}k0,v")).succeeds();
    assert_eq!(cluster.kv("delete k/1 k/1 k/2 none").succeeds().all(), "deleted 2 keys\n");
    cluster.kv("delete --prefix k/").exits(2);
    assert_eq!(cluster.kv("delete --prefix k/ --yes").succeeds().all(), "deleted 11998 keys\n");
    assert_eq!(cluster.kv("keys").succeeds().all(), "k0\n");
}

#[test]
#[ignore = "slow"]
fn all_types_and_expiries_arrive_in_another_keyspace() {
    let cluster = Cluster::start(1);
    let (client, end) = (cluster.client(), UNIX_EPOCH + Duration::from_millis(9_000_000_000_123));
    let names = || (0..2_500).map(|number| format!("={number}"));
    let large = Bytes::from(vec![b'x'; 7 << 20]);
    client.string("large").set_expiring(large.clone(), end).unwrap();
    client.list("list").push_back(names()).unwrap();
    for _ in 0..2 {
        client.list("list").push_front([large.clone()]).unwrap();
    }
    client.set("set").add(names()).unwrap();
    client.key("set").expire(end).unwrap();
    client.sorted_set("sorted").add(names().map(|name| (name, -0.1))).unwrap();
    client.hash("hash").set_many(names().zip(names()), Only::Always).unwrap();
    client.hash("small").set_many([("", "a"), ("b", "")], Only::Always).unwrap();
    client.hash("small").expire("b", end).unwrap();
    let expected = cluster.kv("export").succeeds().all();
    assert_eq!(expected.lines().count(), 10_005);
    assert_eq!(expected.matches("2255-03-14T16:00:00.123Z").count(), 2_502);
    for format in ["csv", "jsonl"] {
        let path = cluster.path(&format!("all.{format}"));
        let file = path.to_str().unwrap();
        cluster.kv(&format!("export {file}")).succeeds();
        cluster.kv(&format!("export {file} --limit 1")).exits(2).says("--force");
        client.create_keyspace(format, &[]).unwrap();
        // The obstacle comes after the check, and stops the import in a round in which the list is written, too.
        let other = client.keyspace(format).unwrap();
        let mut obstacle = other.begin().unwrap();
        obstacle.get_for_update("set").unwrap();
        obstacle.put("set", "in the way").unwrap();
        let stopped: String = std::thread::scope(|scope| {
            let import = scope
                .spawn(|| cluster.kv(&format!("--keyspace {format} import {file}")).exits(4).all());
            let count = || cluster.kv(&format!("--keyspace {format} count")).succeeds().all();
            kv_tests::wait::until("the first keys", || (count() != "0\n").then_some(()));
            obstacle.commit().unwrap();
            import.join().unwrap()
        });
        assert!(stopped.contains("key \"set\": the key holds a string"), "{stopped}");
        other.delete("set").unwrap();
        cluster.kv(&format!("import {file} --resume")).exits(2).says("another keyspace");
        cluster.kv(&format!("--keyspace {format} import {file} --resume")).succeeds();
        assert!(
            cluster.kv(&format!("--keyspace {format} export")).succeeds().all() == expected,
            "{format}"
        );
    }
}

/// Runs `kv` on a file until it ends, or kills it when that `is_due`. Checks its memory meanwhile, and
/// returns true if it has ended by itself.
fn run_watched(cluster: &Cluster, line: &str, file: &Path, is_due: impl Fn() -> bool) -> bool {
    let mut command = cluster.kv(line).line("--timeout 60").arg(file).into_command();
    command.stdout(fs::File::create(cluster.path("kv.out")).unwrap());
    let mut process = Process::start(command, &cluster.path("kv.log"));
    while !is_due() {
        let status = fs::read_to_string(format!("/proc/{}/status", process.child().id()))
            .unwrap_or_default();
        let peak = status.split("VmHWM:").nth(1).and_then(|rest| rest.split_whitespace().next());
        // A child that has not yet become the program shows the memory of the tests.
        let peak: Option<&str> = peak.filter(|_| status.starts_with("Name:\tkv\n"));
        assert!(peak.is_none_or(|kib| kib.parse::<u64>().unwrap() < 64 * 1024), "{peak:?} KiB");
        if let Some(status) = process.child().try_wait().unwrap() {
            assert!(status.success(), "{}", process.log());
            return true;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    process.kill();
    false
}

#[test]
#[ignore = "slow"]
fn an_import_that_is_interrupted_twice_fills_a_new_cluster() {
    let count: u64 = scaled(60_000, 1_000_000);
    let (old, new) = (Cluster::builder(1).on_disk().start(), Cluster::builder(3).on_disk().start());
    let mut records = String::new();
    for number in 0..count {
        let _ = match number.checked_sub(count / 2) {
            None => writeln!(records, r#"{{"key":"k{number:07}","value":"{number:0100}"}}"#),
            Some(at) => writeln!(
                records,
                r#"{{"key":"l","value":"{number}","type":"list","field":"{at}"}}"#
            ),
        };
    }
    let [first, file, bookmark] =
        ["first", "all.csv", "all.csv.kv-import"].map(|name| old.path(name));
    fs::write(&first, &records).unwrap();
    run_watched(&old, "import", &first, || false);
    run_watched(&old, "export", &file, || false);
    let stored =
        || fs::read_to_string(&bookmark).ok()?.split_whitespace().nth(1)?.parse::<u64>().ok();
    for stop in [count / 5, count * 3 / 5] {
        let has_ended = run_watched(&new, "import --resume", &file, || stored() >= Some(stop));
        assert!(!has_ended, "the import is interrupted");
    }
    let earlier = stored().unwrap();
    run_watched(&new, "import --resume", &file, || false);
    let log = fs::read_to_string(new.path("kv.out")).unwrap();
    assert!(log.contains(&format!("after {earlier} of an earlier run")), "{log}");
    assert!(new.kv("export").succeeds().all() == records && !bookmark.exists());
}

#[test]
fn a_measurement_accounts_for_each_operation_and_removes_only_its_keys() {
    let cluster = Cluster::start(1);
    cluster.client().put("kv-bench/0", "mine").unwrap();
    let bench = cluster.kv("--output json bench --rate 100 --time 1s --keys 1500 --plot plot.svg");
    let report = Printed::from(&bench.output()).json();
    let counts = [&report["put"]["count"], &report["get"]["count"], &report["missed"]];
    assert_eq!(counts.iter().filter_map(|it| it.as_u64()).sum::<u64>(), 100, "{report}");
    assert!(fs::read_to_string(cluster.path("plot.svg")).unwrap().contains("<g class='put'>"));
    assert_eq!(cluster.kv("scan").succeeds().all(), "kv-bench/0\tmine\n");
}

#[test]
fn a_backward_walk_is_the_forward_one_reversed_also_over_the_longest_keys() {
    let cluster = Cluster::start(1);
    let client = cluster.client();
    let keys: Vec<String> =
        (0..60).map(|number| format!("{number:02}{}", "x".repeat(number % 2 * 8_190))).collect();
    keys.iter().for_each(|key| _ = client.put(key.clone(), "value").unwrap());
    client.list("585").push_back(["a"]).unwrap();
    let limit = PageLimit { rows: 3, bytes: 1 };
    let mut walk = client.begin_read_only().unwrap().keys("10".."50").with_limit(limit).backward();
    let walked = std::iter::from_fn(|| walk.next_page().unwrap()).flatten().map(|info| info.key);
    assert!(walked.eq(keys[10..50].iter().rev().cloned()));
    let print = |verb: &str| cluster.kv(verb).line("--reverse --to 59 --limit 1").succeeds().stdout;
    assert_eq!([print("keys"), print("scan")], ["585\n", "58\tvalue\n"]);
}

#[test]
fn exports_omit_leased_keys_in_every_format() {
    let cluster = Cluster::start(1);
    let lease: String = cluster.kv("lease grant 10m").succeeds().all();
    for key in ["session", "taken-over"] {
        cluster.kv(&format!("put {key} 1 --lease {lease}")).succeeds();
    }
    cluster.kv("put taken-over 2").succeeds();
    for name in ["all.rdb", "all.csv", "all.jsonl"] {
        cluster
            .kv("export")
            .arg(name)
            .succeeds()
            .says("exported 1 key")
            .says("skipped 1 leased key");
        let records: String = cluster.kv(&format!("import {name} --dry-run")).succeeds().all();
        assert_eq!(records.trim(), r#"{"key":"taken-over","value":"2"}"#);
    }
}
