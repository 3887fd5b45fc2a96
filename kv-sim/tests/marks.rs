//! Faults that marks set off, and the count of marks, with the real store.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Runs a short scenario with these faults, and returns the exit code, all that was printed, and the trace.
fn run(name: &str, faults: &str, arguments: &[&str]) -> (i32, String, String) {
    let base = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("marks-{name}"));
    let (scenario, trace) = (base.with_extension("toml"), base.with_extension("trace"));
    let sizes: &str = "cluster.nodes = 3\nrun.safety_seconds = 5\nworkload.rate_per_client = 1";
    fs::write(&scenario, format!("{sizes}\n{faults}")).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv-sim"));
    if arguments.is_empty() {
        command.args(["--seed", "1", "--trace"]).arg(&trace);
    }
    let output = command.args(arguments).arg(scenario).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), printed, fs::read_to_string(trace).unwrap_or_default())
}

#[test]
fn a_server_crashes_at_the_mark_and_the_short_run_is_valid() {
    let (code, printed, trace) =
        run("crash", r#"faults.triggered = { marks = ["voted"], effects = ["crash"] }"#, &[]);
    assert_eq!(code, 0, "{printed}");
    let (before, after) = trace.split_once(" crashes at voted").expect("it struck");
    let victim: &str = before.rsplit(' ').next().unwrap();
    let request = before.lines().rfind(|line| line.contains(" deliver ")).unwrap();
    assert!(
        request.contains(&format!(" {victim} deliver ")) && request.contains("Vote"),
        "{request}"
    );
    assert!(after.contains(&format!(" {victim} start life 2")));
}

#[test]
fn a_short_run_is_invalid_unless_it_is_struck_at_a_mark_that_it_names() {
    for (faults, expected, told) in [
        (
            "faults.triggered = {}\nrun.validity = 'strict'",
            4,
            "a safety phase of 5 s is below 60 s",
        ),
        (
            r#"faults.triggered.marks = ["quarantined"]"#,
            4,
            "triggered is declared but was never injected",
        ),
        (
            r#"faults.triggered.marks = ["vote"]"#,
            2,
            r#"has "vote", which is not one of campaigned, voted,"#,
        ),
    ] {
        let (code, printed, _) = run("invalid", faults, &[]);
        assert!(code == expected && printed.contains(told), "{faults}: {code}, {printed}");
    }
}

#[test]
fn a_sweep_names_the_marks_that_no_run_reached() {
    let (faults, sweep) =
        (r#"faults.triggered.marks = ["voted"]"#, ["sweep", "--seeds", "1..3", "--check-marks"]);
    assert_eq!(run("sweep", faults, &sweep[..3]).0, 0);
    let (code, printed, _) = run("sweep", faults, &sweep);
    let unreached: &str = printed.lines().find(|line| line.starts_with("unreached")).unwrap();
    assert!(
        code == 1 && unreached.contains("quarantined") && !unreached.contains("voted"),
        "{printed}"
    );
}

#[test]
fn a_sweep_fails_if_it_misses_a_failpoint_that_the_scenario_exists_for() {
    let keys = |marks: &str| {
        format!("run.validity = \"sample\"\nrun.reach = [{marks}]\ncluster.shards = 1")
    };
    let sweep = ["sweep", "--seeds", "0..20"];
    let (code, printed, _) = run("reach", &keys(r#""voted", "quarantined""#), &sweep);
    assert!(code == 1 && printed.contains("never reached quarantined\n"), "{printed}");
    let (code, printed, _) = run("reach", &keys(r#""vote""#), &sweep);
    assert!(code == 2 && printed.contains(r#"`run.reach` has "vote""#), "{printed}");
}

#[test]
fn a_fixed_workload_is_taken_by_every_seed_and_named_in_the_next_command() {
    let choice: &str = r#"run.validity = "sample"
        choice = [{ chance = 0.1, options = [{ workload.kind = "kv" }, { workload.kind = "bank" }] }]"#;
    for seed in ["1", "2"] {
        let (_, printed, _) = run("fixed", choice, &["--seed", seed, "--workload", "bank"]);
        assert!(printed.contains("constant-sum"), "{printed}");
        assert!(printed.contains("marks-fixed.toml --workload bank"), "{printed}");
    }
    let (code, printed, _) = run("fixed", choice, &["--seed", "1", "--workload", "sql"]);
    assert!(code == 2 && printed.contains("its workloads are [bank, kv]"), "{printed}");
}
