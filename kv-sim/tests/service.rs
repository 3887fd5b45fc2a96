//! Service metrics, goals, regions and timelines, through the command line and with the real store.

use std::ffi::OsString;
use std::fs;

use kv_sim::Exit;
use kv_sim::kv::KvProtocol;
use serde_json::Value;

/// Five lines, so that a test's own text starts at line 6.
const BASE: &str = "cluster = { nodes = 3, shards = 1 }\nrun.safety_seconds = 12\nnetwork.transport = 'connections'\n\
                    workload.clients = 2\nworkload.operation_timeout_ms = 1000\n";
const PACED: &str = "workload.rate_per_client = 10\n";

fn kv_sim(arguments: &[&str], text: &str) -> (Exit, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("{BASE}{text}")).unwrap();
    let words = ["kv-sim"].iter().chain(arguments).map(OsString::from).chain([file.path().into()]);
    let (mut out, mut err): (Vec<u8>, Vec<u8>) = Default::default();
    let exit: Exit = kv_sim::cli::run(&KvProtocol, words, &mut out, &mut err);
    (exit, String::from_utf8([out, err].concat()).unwrap())
}

fn report(text: &str) -> Value {
    let (_, printed) = kv_sim(&["--seed", "1", "--json"], text);
    serde_json::from_str(&printed).unwrap_or_else(|_| panic!("{printed}"))
}

/// The verdict and the detail of a check.
fn check<'a>(report: &'a Value, name: &str) -> [&'a str; 2] {
    let check: &Value =
        report["checks"].as_array().unwrap().iter().find(|check| check["name"] == name).unwrap();
    ["verdict", "detail"].map(|key| check[key].as_str().unwrap())
}

const OUTAGE: &str = "timeline = [
    { start_seconds = 5, duration_seconds = 1, fault = 'delay', target = 'follower', delay_ms = 1 },
    { start_seconds = 8, fault = 'partition', target = 'clients' },
]\n";

#[test]
fn an_outage_misses_every_goal_of_its_window_with_each_kind_of_client() {
    let limits: &str =
        "throughput_min = 1\nthroughput_ratio_min = 0.2\np50_max_ms = 200\nstall_max_ms = 900";
    for (kind, pace) in [("register", PACED), ("bank", PACED), ("index", PACED), ("redis", "")] {
        let report: Value = report(&format!(
            "workload.kind = '{kind}'\n{pace}{OUTAGE}[goals]\nbaseline = {{ from_seconds = 4, to_seconds = 6 }}\n\
             [[goals.window]]\nfrom_seconds = 6\nto_seconds = 8\n{limits}\n\
             [[goals.window]]\nfrom_seconds = 9\n{limits}\np99_max_ms = 9000\nfailed_max = 0"
        ));
        let [verdict, detail] = check(&report, "goals");
        assert_eq!((verdict, detail.matches("9 to 12 s").count()), ("fail", 6), "{kind}: {detail}");
        assert!(!detail.contains("6 to 8 s"), "{kind}: {detail}");
        assert!(
            (3_500.0..4_500.0).contains(&report["service"]["stall_ms"].as_f64().unwrap()),
            "{report}"
        );
    }
}

#[test]
fn a_baseline_without_successes_cannot_be_evaluated() {
    let goals: &str = "goals = { baseline.from_seconds = 9, throughput_ratio_min = 0.8 }";
    assert_eq!(check(&report(&format!("{PACED}{OUTAGE}{goals}")), "goals")[0], "invalid");
}

#[test]
fn a_stall_in_a_window_shorter_than_its_limit_cannot_be_evaluated() {
    let goals: &str =
        "goals.window = [{ from_seconds = 7, to_seconds = 9.5, stall_max_ms = 3000 }]";
    assert_eq!(check(&report(&format!("{PACED}{OUTAGE}{goals}")), "goals")[0], "invalid");
}

#[test]
fn a_sync_fails_on_each_of_several_targets() {
    let step: &str = "timeline = [{ start_seconds = 5, duration_seconds = 2, fault = 'failed-sync', target = 'all' }]";
    let (_, printed) = kv_sim(&["--seed", "1"], &format!("{PACED}{step}"));
    assert!(printed.contains("failed-sync 3"), "{printed}");
}

#[test]
fn a_random_fault_that_a_script_overrides_is_reported() {
    let script: &str = "faults.partition = {}\nfaults.membership = {}\nscript = { check = 'durability', faults = [] }";
    let (_, printed) = kv_sim(&["--seed", "1"], &format!("{PACED}{script}"));
    assert!(printed.contains("warning: `faults.partition`"), "{printed}");
    assert!(!printed.contains("warning: `faults.membership`"), "{printed}");
}

#[test]
fn regions_and_capacity_limits_add_latency() {
    for (setting, expected) in [
        ("", 1.0..20.0),
        ("cpu.event_ms = 5", 20.0..900.0),
        ("network.megabytes_per_second = 0.008", 20.0..900.0),
        (
            "region = [{ name = 'eu', members = ['n1', 'n2', 'n3'], round_trip_ms.us = 80 },
                       { name = 'us', members = ['c1', 'c2'] }]",
            80.0..100.0,
        ),
    ] {
        let report: Value = report(&format!("{PACED}goals.p50_max_ms = 900\n{setting}"));
        assert!(
            expected.contains(&report["service"]["p50_ms"].as_f64().unwrap()),
            "{setting}: {report}"
        );
        assert_eq!(check(&report, "goals")[0], "pass");
    }
}

#[test]
fn shrinking_keeps_only_the_step_that_breaks_the_goal() {
    let out = tempfile::NamedTempFile::new().unwrap();
    let arguments = ["shrink", "--jobs", "1", "--out", out.path().to_str().unwrap(), "1"];
    let (exit, printed) = kv_sim(&arguments, &format!("{PACED}{OUTAGE}goals.stall_max_ms = 3500"));
    let shrunk: String = fs::read_to_string(out.path()).unwrap();
    assert!(exit == Exit::Holds && printed.contains("shrunk to   1 fault,"), "{printed}");
    assert!(shrunk.contains("\"partition\"") && !shrunk.contains("delay"), "{shrunk}");
}

#[test]
fn a_handwritten_script_must_be_valid_and_its_slow_sync_ends_with_the_healing() {
    let report: Value = report(&format!(
        "{PACED}run.validity = 'strict'\nfaults.slow-disk = {{}}\nscript.faults = ['11 slow-disk: slow n2 40']"
    ));
    let verdicts = ["convergence", "durability", "validity"].map(|name| check(&report, name)[0]);
    assert_eq!(verdicts, ["pass", "pass", "invalid"], "{report}");
}

#[test]
fn settings_that_cannot_take_effect_are_errors() {
    let step = |keys: &str| format!("timeline = [{{ start_seconds = 1, {keys} }}]");
    let crash = |keys: &str| step(&format!("fault = 'crash', target = 'all', {keys}"));
    let script = |line: &str| format!("script.faults = ['{line}']\nfaults.partition = {{}}");
    let regions = |second: &str| {
        format!("region = [{{ name = 'eu', members = ['n1', 'n2'] }}, {{ {second} }}]")
    };
    for (text, expected) in [
        (
            step("target = 'n9', fault = 'crash'"),
            ":6:43: `timeline.target` has \"n9\", but must be",
        ),
        (step("target = 'clients', fault = 'disk-full'"), "this fault needs a node"),
        (step("target = 'n1', fault = 'delay'"), "`timeline.delay_ms` is missing"),
        (step("target = 'c1', peers = 'c2', fault = 'partition'"), "selects no link"),
        (
            step("target = 'leader', shard = 2, fault = 'pause'"),
            "`timeline.shard` must be from 1 to 1",
        ),
        (crash("rate = 0.1"), "does not apply to the fault \"crash\""),
        (
            crash("").replace("= 1", "= 12"),
            ":6:15: `timeline.start_seconds` would inject a fault at 12 s",
        ),
        (crash("stagger_seconds = 6"), "`timeline.stagger_seconds` would inject a fault at 13 s"),
        (
            crash("duration_seconds = 1, every_seconds = 5, count = 4"),
            "would inject a fault at 16 s",
        ),
        (crash("every_seconds = 5"), "needs a shorter `duration_seconds`"),
        (crash("count = 2"), "needs `every_seconds`"),
        ("[goals]".into(), ":6:1: `goals` sets no goal"),
        ("goals.throughput_ratio_min = 0.8".into(), "needs `goals.baseline`"),
        ("goals.window = [{ to_seconds = 13, failed_max = 0 }]".into(), "is outside the run"),
        (regions("name = 'us', members = 'n3'"), "is missing between \"eu\" and \"us\""),
        (regions("name = 'us', members = 'c1'"), "must list n3"),
        (regions("name = 'us', members = 'n1'"), "already in another region"),
        (regions("name = 'leader', members = 'n3'"), "cannot be \"leader\""),
        (script("1 partition: cut n1-n9"), ":6:18: `script.faults` names the link n1-n9"),
        (script("1 partition n1 | n2 n3:"), "does nothing"),
        (script("100 partition: cut n1-n2"), "starts at 100 s"),
        ("faults.triggered = { marks = ['vote'], delay_max_ms = 0 }".into(), "has \"vote\""),
    ] {
        let (exit, printed) = kv_sim(&["explain"], &text);
        assert!(exit == Exit::Usage && printed.contains(expected), "{text}: {printed}");
    }
    let shrunk: String = script("1 partition: cut n1-n9") + "\nscript.check = 'panic'";
    assert_eq!(kv_sim(&["explain"], &shrunk).0, Exit::Holds);
}

#[test]
fn each_fault_of_a_timeline_is_injected_and_survived() {
    let lasting = [
        ("failed-sync", "failed-sync", "target = 'leader'"),
        ("wipe", "wipe", "target = 'n2'"),
        ("pause", "pause", "target = 'c1'"),
        ("crash", "crash", "target = 'clients'"),
        ("crash", "crash", "target = 'reached', at_failpoint = 'bound-proposed'"),
        ("wrong-clock", "wrong-clock", "target = 'leader', ahead_seconds = -3600"),
        ("clock-drift", "clock-drift", "target = 'n1', drift = 0.3"),
        ("clock-freeze", "clock-freeze", "target = 'leader'"),
    ];
    for (fault, kind, rest) in lasting {
        let step = format!("start_seconds = 4, duration_seconds = 2, fault = '{fault}', {rest}");
        let report: Value = report(&format!("{PACED}timeline = [{{ {step} }}]"));
        assert_eq!(report["verdict"], "pass", "{step}: {report}");
        assert!(report["faults"][kind].as_u64() > Some(0), "{step}: {report}");
    }
}

#[test]
fn an_operator_follows_the_timeline() {
    let report: Value = report(&format!(
        "{PACED}timeline = [{{ start_seconds = 3, fault = 'replace-node', target = 'n1' }}]"
    ));
    assert_eq!(report["verdict"], "pass", "{report}");
    assert!(check(&report, "changes")[1].contains("replace 1"), "{report}");
}

#[test]
fn a_short_run_is_invalid_only_under_the_strict_rules() {
    assert_eq!(kv_sim(&["--seed", "1"], PACED).0, Exit::Holds);
    assert_eq!(kv_sim(&["--seed", "1", "--strict"], PACED).0, Exit::NoVerdict);
}

#[test]
fn a_combination_that_cannot_be_judged_is_rejected_with_its_reason() {
    let (exit, printed) =
        kv_sim(&["--seed", "1"], "workload.kind = 'tokens'\nfaults.clock-jump = {}");
    assert!(exit == Exit::Usage && printed.contains("needs clocks that agree"), "{printed}");
    for (step, reason) in [
        ("fault = 'wipe', target = 'followers'", "several disks"),
        ("fault = 'bit-rot', target = ['n1', 'leader']", "corrupt a majority"),
    ] {
        let (exit, printed) =
            kv_sim(&["explain"], &format!("timeline = [{{ start_seconds = 5, {step} }}]"));
        assert!(exit == Exit::Usage && printed.contains(reason), "{printed}");
    }
    let (exit, printed) = kv_sim(&["explain"], "run.nonsense = 1");
    assert!(exit == Exit::Usage && printed.contains("safety_seconds"), "{printed}");
}

#[test]
fn a_swarm_keeps_the_workload_and_draws_the_rest() {
    let text: String = format!("workload.kind = 'bank'\n{PACED}[goals]\nthroughput_min = 1000");
    let explain = |seed: &str| kv_sim(&["explain", "--swarm", "--seed", seed], &text).1;
    let [one, other] = ["1", "2"].map(explain);
    for drawn in [&one, &other] {
        assert!(drawn.contains("\"bank\"") && drawn.contains("triggered"), "{drawn}");
        assert!(!drawn.contains("throughput"), "{drawn}");
    }
    assert_ne!(one, other);
}

#[test]
fn a_step_that_had_to_wait_is_reported() {
    let report: Value = report(&format!(
        "{PACED}timeline = [{{ start_seconds = 3, duration_seconds = 4, fault = 'crash', target = 'n2' }},
         {{ start_seconds = 5, duration_seconds = 1, fault = 'pause', target = 'n2' }}]"
    ));
    assert!(check(&report, "timeline")[1].contains("step 2 by 2.0"), "{report}");
}
