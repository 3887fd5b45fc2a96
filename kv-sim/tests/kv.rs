//! The store in the simulator: equal seeds make equal runs, and the least change shows.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::AtomicU64;
use std::thread;

use kv_sim::engine::{self, Probes, Tracer};
use kv_sim::kv::KvProtocol;
use kv_sim::protocol::Protocol as _;
use kv_sim::scenario::{Cluster, Memory, Scenario};

const SMOKE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sim-scenarios/smoke");
const SEED: u64 = 3;

fn scenario_path(name: &str) -> String {
    format!("{SMOKE}/{name}.toml")
}

/// The trace hashes that a command prints, one per run.
fn hashes(command: &mut Command) -> Vec<String> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    let report = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap();
    lines.lines().map(|line| report(line)["trace_hash"].as_str().unwrap().to_owned()).collect()
}

fn kv_sim(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-sim"));
    command.args(arguments);
    command
}

#[test]
#[ignore = "slow"]
fn equal_seeds_make_equal_runs_in_every_process() {
    let path = scenario_path("crash-restart");
    let seed = SEED.to_string();
    let alone = hashes(&mut kv_sim(&["--seed", &seed, &path, "--json"]));
    let sweep =
        |jobs| hashes(&mut kv_sim(&["sweep", "--seeds", "1..4", &path, "--jobs", jobs, "--json"]));
    let (one, two) = (sweep("1"), sweep("2"));
    assert_eq!(one.len(), 3);
    assert_eq!(one, two, "one after the other, and two at a time");
    assert_eq!(alone[0], one[2], "alone, and third in a process");
    let elsewhere = tempfile::tempdir().unwrap();
    let mut command = kv_sim(&["--seed", &seed, &path, "--json"]);
    command
        .current_dir(elsewhere.path())
        .env_clear()
        .env("SOME_VARIABLE", "1")
        .env("TZ", "Asia/Tokyo");
    assert_eq!(hashes(&mut command), alone, "in another directory and environment");
    assert_ne!(one[0], one[1], "another seed makes another run");
}

/// The hash of a run, with small changes.
fn run(name: &str, probes: Probes) -> u64 {
    let path = scenario_path(name);
    let text = std::fs::read_to_string(Path::new(&path)).unwrap();
    let scenario = Scenario::parse(&text, name, &KvProtocol.workloads()).unwrap();
    let body = move || {
        let system = KvProtocol.system(&scenario, SEED, None).unwrap();
        let config = engine::RunConfig { probes, ..scenario.run_config(SEED) };
        let finished = engine::run(&config, system, Tracer::new(None), &AtomicU64::new(0));
        finished.outcome.trace_hash
    };
    thread::spawn(body).join().unwrap()
}

#[test]
fn one_changed_byte_or_one_left_out_fault_changes_the_hash() {
    let unchanged = run("partition", Probes::default());
    assert_eq!(unchanged, run("partition", Probes::default()));
    // Before the first partition no message is lost.
    let corrupted = Probes { corrupt_message: Some(100), ..Probes::default() };
    assert_ne!(unchanged, run("partition", corrupted), "one payload byte");
    let skipped = Probes { skip_strike: Some(2), ..Probes::default() };
    assert_ne!(unchanged, run("partition", skipped), "one fault");
}

#[test]
fn the_program_runs_the_sizes_that_the_seed_draws() {
    let folder = tempfile::tempdir().unwrap();
    let hash = |seed: u64, cluster: &str| {
        let path = folder.path().join("sizes.toml");
        let workload = "{ kind = \"kv\", clients = 2, rate_per_client = 10, value_bytes = 1000 }";
        std::fs::write(&path, format!("workload = {workload}\n[cluster]\n{cluster}")).unwrap();
        hashes(&mut kv_sim(&["--seed", &seed.to_string(), path.to_str().unwrap(), "--json"]))
    };
    let either = "fewer_nodes = 3\nmemory = \"either\"";
    let scenario =
        Scenario::parse(&format!("[cluster]\n{either}"), "x", &KvProtocol.workloads()).unwrap();
    let is_wanted = |cluster: Cluster| (cluster.nodes, cluster.memory) == (3, Memory::Large);
    let seed = (0..100).find(|seed| is_wanted(scenario.drawn(*seed).cluster)).unwrap();
    let drawn = hash(seed, either);
    assert_eq!(drawn, hash(seed, "nodes = 3\nmemory = \"large\""));
    assert_ne!(drawn, hash(seed, "nodes = 3"), "small memtables are flushed at other times");
}

#[test]
fn history_of_a_run_is_what_the_checker_reads() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("history.jsonl");
    let file = file.to_str().unwrap();
    let path = scenario_path("lossy-network");
    let output = kv_sim(&["--seed", "5", &path, "--history", file, "--json"]).output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let history = kv_check::History::parse(&std::fs::read_to_string(file).unwrap()).unwrap();
    let checked = kv_check::check(&history);
    assert_eq!(checked.verdict, kv_check::Verdict::Holds);
    assert_eq!(report["operations"]["ok"].as_u64(), Some(checked.operations.ok as u64));
    assert!(checked.faults > 0, "the delay spikes stand in the history");
}

/// Runs a workload briefly, and returns the history that it writes to a file of this name.
fn history_of(kind: &str, name: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let [scenario, file] = ["short.toml", name].map(|name| folder.path().join(name));
    let text: String = format!(
        "cluster = {{ nodes = 1, shards = 2 }}\nrun.safety_seconds = 4\n\
         workload = {{ kind = \"{kind}\", clients = 2, rate_per_client = 10 }}"
    );
    std::fs::write(&scenario, text).unwrap();
    let output = kv_sim(&["--seed", "1", "--history"]).args([&file, &scenario]).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    std::fs::read_to_string(file).unwrap()
}

#[test]
fn every_history_is_json_lines_that_the_checker_checks_or_names() {
    let checked = ["kv", "bank", "list-append", "rw-register", "sorted-sets", "redis"];
    for kind in checked.into_iter().chain(["sql", "sessions", "expiry", "redis-topics"]) {
        let history: String = history_of(kind, "history.jsonl");
        assert!(history.lines().count() > 20, "{kind}: {history}");
        for line in history.lines() {
            assert!(serde_json::from_str::<serde_json::Value>(line).is_ok(), "{kind}: {line}");
        }
        match kv_check::Reading::default().text(&history) {
            Ok(recording) if checked.contains(&kind) => {
                let verdict = recording.check(&kv_check::Options::default()).verdict();
                assert_eq!(verdict, kv_check::Verdict::Holds, "{kind}");
            }
            Err(error) if !checked.contains(&kind) => {
                assert!(error.to_string().contains(&format!("no model \"{kind}\"")), "{error}");
            }
            other => panic!("{kind}: {other:?}"),
        }
    }
}

#[test]
fn a_history_file_named_edn_stays_in_the_format_of_jepsen() {
    assert!(history_of("list-append", "history.edn").starts_with("{:process "));
}

#[test]
#[cfg(not(feature = "mutants"))]
fn mutants_need_their_build() {
    let happy = scenario_path("happy");
    for arguments in [&["zoo"][..], &["zoo", "--list"], &["--mutant", "unconfirmed-read", &happy]] {
        let output = kv_sim(arguments).output().unwrap();
        let told = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{told}");
        assert!(told.contains("--features mutants"), "{told}");
    }
}

/// The checks that fail in a run of this scenario, which may only be those for stale reads.
fn failed_checks(path: &Path, seed: u64) -> Vec<String> {
    let path = path.to_str().unwrap();
    let output = kv_sim(&["--seed", &seed.to_string(), path, "--json"]).output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let failed = |check: &&serde_json::Value| check["verdict"] == "fail";
    let failed: Vec<_> = report["checks"].as_array().unwrap().iter().filter(failed).collect();
    assert_eq!(output.status.code(), Some(i32::from(!failed.is_empty())), "{report}");
    let names: Vec<String> =
        failed.iter().map(|check| check["name"].as_str().unwrap().to_owned()).collect();
    let is_expected = |name: &String| name == "linearizability" || name == "fresh-answers";
    assert!(names.iter().all(is_expected), "{failed:?}");
    names
}

/// The negative control of the check of rights, and the reason why no other scenario has users and duplicates.
#[test]
fn a_late_copy_of_a_denied_write_is_found() {
    let output = kv_sim(&["--seed", "1", "control/denied-copy"]).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let is_found = |line: &str| line.split_whitespace().take(2).eq(["fail", "rights"]);
    assert!(printed.lines().any(is_found), "{printed}");
}

/// The negative control of the promise of leases. Within the bound of drift no seed may fail, which
/// sweeps see to; beyond it some must, or the faults of that scenario show nothing.
#[test]
#[ignore = "slow"]
fn stale_reads_by_leases_are_found_on_clocks_that_are_worse_than_allowed() {
    let control =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../sim-scenarios/control/lease-beyond-bound.toml");
    let seed = (0..100).find(|seed| {
        failed_checks(Path::new(control), *seed) == ["fresh-answers", "linearizability"]
    });
    let seed = seed.expect("100 seeds are enough");
    let text = std::fs::read_to_string(control).unwrap();
    let (beyond, within) = ("lease_drift_max_ppm = 10000\n", "lease_drift_max_ppm = 500000\n");
    assert!(text.contains(beyond));
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("lease-within-bound.toml");
    std::fs::write(&path, text.replace(beyond, within)).unwrap();
    for seed in 0..=seed {
        assert!(failed_checks(&path, seed).is_empty(), "only the bound differs");
    }
}
