//! The command line, with a toy protocol.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;

use crate::common::ToyProtocol;
use kv_sim::Exit;

pub(crate) struct Typed {
    pub(crate) exit: Exit,
    pub(crate) out: String,
    pub(crate) err: String,
}

pub(crate) fn path(name: &str) -> String {
    format!("{}/tests/scenarios/{name}", env!("CARGO_MANIFEST_DIR"))
}

pub(crate) fn kv_sim(arguments: &[&str]) -> Typed {
    let mut out = Vec::new();
    let (exit, err) = kv_sim_into(&mut out, arguments);
    Typed { exit, out: String::from_utf8(out).unwrap(), err }
}

fn kv_sim_into(out: &mut dyn Write, arguments: &[&str]) -> (Exit, String) {
    let mut err = Vec::new();
    let words = std::iter::once("kv-sim").chain(arguments.iter().copied()).map(OsString::from);
    let exit = kv_sim::cli::run(&ToyProtocol, words, out, &mut err);
    (exit, String::from_utf8(err).unwrap())
}

pub(crate) fn json(line: &str) -> serde_json::Value {
    serde_json::from_str(line).unwrap()
}

#[test]
fn a_run_passes_and_says_so() {
    let typed = kv_sim(&["--seed", "3", &path("happy.toml")]);
    assert_eq!(typed.exit, Exit::Holds, "{}{}", typed.out, typed.err);
    assert!(typed.out.lines().count() <= 25, "{}", typed.out);
    assert!(typed.out.contains("verdict     pass"), "{}", typed.out);
    assert!(typed.out.contains("3 servers, 10 clients; 60.1 simulated seconds"), "{}", typed.out);
}

#[test]
fn a_seed_that_is_left_out_is_drawn_and_printed_first() {
    let typed = kv_sim(&[&path("happy.toml")]);
    let seed = typed.out.lines().next().unwrap().strip_prefix("seed        ").unwrap();
    assert!(typed.out.contains(&format!("(seed {seed})")), "{}", typed.out);
    let typed = kv_sim(&["--json", &path("happy.toml")]);
    assert_eq!(typed.out.lines().count(), 1);
    assert!(typed.err.starts_with("seed        "), "{}", typed.err);
}

#[test]
fn json_is_one_object_and_repeats() {
    let one = json(&kv_sim(&["--json", "--seed", "9", &path("crash.toml")]).out);
    let again = json(&kv_sim(&["--json", "--seed", "9", &path("crash.toml")]).out);
    assert_eq!(one["verdict"], "pass", "{one}");
    assert_eq!(one["trace_hash"], again["trace_hash"]);
    assert_eq!(one["trace_hash"].as_str().unwrap().len(), 16);
    assert!(one["faults"]["leader-crash"].as_u64() > Some(0), "{one}");
    assert!(one["cpu_seconds"].as_f64() > Some(0.0), "{one}");
    let reproduce = one["reproduce"].as_str().unwrap();
    assert!(reproduce.starts_with("kv-sim --seed 9 /"), "{reproduce}");
}

#[test]
fn a_sweep_spreads_the_seeds_and_equals_single_runs() {
    let (happy, crash) = (path("happy.toml"), path("crash.toml"));
    let typed = kv_sim(&["sweep", "--seeds", "4..9", &happy, &crash, "--jobs", "2", "--json"]);
    assert_eq!(typed.exit, Exit::Holds, "{}{}", typed.out, typed.err);
    let runs: Vec<_> = typed.out.lines().map(json).collect();
    let what: Vec<String> = runs
        .iter()
        .map(|run| format!("{} {}", run["seed"], run["scenario"].as_str().unwrap()))
        .collect();
    assert_eq!(what, ["4 toy-happy", "5 toy-crash", "6 toy-happy", "7 toy-crash", "8 toy-happy"]);
    let alone = json(&kv_sim(&["--json", "--seed", "7", &crash]).out);
    assert_eq!(alone["trace_hash"], runs[3]["trace_hash"]);
    let text = kv_sim(&["sweep", "--seeds", "4..9", &happy, &crash]).out;
    assert!(text.lines().count() <= 25 && text.contains("verdict     pass"), "{text}");
}

#[test]
fn a_violation_exits_1_and_ends_with_the_rerun() {
    let failing = (0..50).map(|seed: u32| {
        kv_sim(&["--mutant", "early-answer", "--seed", &seed.to_string(), &path("crash.toml")])
    });
    let typed = failing.into_iter().find(|typed| typed.exit != Exit::Holds).unwrap();
    assert_eq!(typed.exit, Exit::Violated, "{}", typed.out);
    let last = typed.out.lines().last().unwrap();
    assert!(last.starts_with("rerun       kv-sim --seed "), "{last}");
    assert!(last.ends_with("--mutant early-answer"), "{last}");
}

#[test]
fn the_zoo_says_what_was_found() {
    let typed = kv_sim(&["zoo", "--only", "early-answer", "--seeds", "0..50"]);
    assert_eq!(typed.exit, Exit::Holds, "{}{}", typed.out, typed.err);
    assert!(typed.out.starts_with("found   early-answer"), "{}", typed.out);
    let typed = kv_sim(&["zoo", "--only", "no-restart", "--seeds", "0..2"]);
    assert_eq!(typed.exit, Exit::Violated);
    assert!(typed.out.starts_with("MISSED  no-restart"), "{}", typed.out);
    assert!(
        typed.out.contains("not by durability in seeds 0..2; another check failed: kv-sim"),
        "{}",
        typed.out
    );
    assert_eq!(kv_sim(&["zoo", "--only", "unicorn"]).exit, Exit::Usage);
}

#[test]
fn the_zoo_is_listed_in_columns() {
    let typed = kv_sim(&["zoo", "--list"]);
    assert_eq!(typed.exit, Exit::Holds, "{}", typed.err);
    let expected = "\
early-answer  kv-sim/tests/scenarios/crash.toml  durability  answers before the write has ended
no-restart    kv-sim/tests/scenarios/crash.toml  durability  cannot start again
";
    assert_eq!(typed.out, expected);
}

/// A pipe whose reader has gone away.
struct Abandoned;

impl Write for Abandoned {
    fn write(&mut self, _: &[u8]) -> io::Result<usize> {
        Err(io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_reader_that_goes_away_is_no_error() {
    let check = |arguments: &[&str], exit| {
        assert_eq!(kv_sim_into(&mut Abandoned, arguments), (exit, String::new()), "{arguments:?}");
    };
    check(&["zoo", "--list"], Exit::Holds);
    check(&["--seed", "3", &path("happy.toml")], Exit::Holds);
    check(&["sweep", "--seeds", "3..4", &path("happy.toml")], Exit::Holds);
    // Without a reader the sweep ends at the first line, and proves nothing.
    check(&["sweep", "--json", "--seeds", "3..9", &path("happy.toml")], Exit::NoVerdict);
}

#[test]
fn bad_command_lines_exit_2() {
    let happy = path("happy.toml");
    for arguments in [
        &[][..],
        &["--seed", "9007199254740992", &happy],
        &["--seed", "-1", &happy],
        &["--mutant", "unicorn", &happy],
        &["sweep", "--seeds", "5..5", &happy],
        &["sweep", "--seeds", "5", &happy],
        &["sweep", "--seeds", "0..5"],
        &["sweep", "--seeds", "0..5", "--jobs", "0", &happy],
        &["zoo", "--list", "--only", "early-answer"],
        &["--sed", "5", &happy],
    ] {
        let typed = kv_sim(arguments);
        assert_eq!(typed.exit, Exit::Usage, "{arguments:?}: {}", typed.out);
        assert!(!typed.err.is_empty(), "{arguments:?}");
    }
    assert_eq!(kv_sim(&["--help"]).exit, Exit::Holds);
}

#[test]
fn bad_scenarios_exit_2_with_all_errors() {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let wrong = file("wrong.toml", "run.safety_second = 5\ncluster.nodes = 0\n");
    let typed = kv_sim(&["--seed", "1", &wrong]);
    assert_eq!(typed.exit, Exit::Usage);
    assert!(
        typed.err.contains("wrong.toml:1:5: unknown key `run.safety_second`: did you mean"),
        "{}",
        typed.err
    );
    assert!(
        typed.err.contains("wrong.toml:2:17: `cluster.nodes` must be from 1 to 100"),
        "{}",
        typed.err
    );
    let typed = kv_sim(&["sweep", "--seeds", "0..4", &wrong, &path("hapy.toml")]);
    assert_eq!(typed.exit, Exit::Usage);
    assert!(
        typed.err.contains("wrong.toml:2:17") && typed.err.contains("happy.toml?"),
        "{}",
        typed.err
    );
    let unsuitable = file("unsuitable.toml", "description = \"unsuitable\"");
    assert_eq!(kv_sim(&["--seed", "1", &unsuitable]).exit, Exit::Usage);
    assert_eq!(kv_sim(&["sweep", "--seeds", "0..3", &unsuitable]).exit, Exit::Usage);
}

#[test]
fn a_run_that_proves_nothing_exits_4() {
    let directory = tempfile::tempdir().unwrap();
    let short = directory.path().join("short.toml");
    std::fs::write(
        &short,
        "run = { safety_seconds = 2, validity = 'strict' }\nworkload.rate_per_client = 5\n",
    )
    .unwrap();
    let short = short.display().to_string();
    let typed = kv_sim(&["--seed", "1", &short]);
    assert_eq!(typed.exit, Exit::NoVerdict, "{}", typed.out);
    assert!(typed.out.contains("invalid validity"), "{}", typed.out);
    assert_eq!(kv_sim(&["sweep", "--seeds", "0..3", &short]).exit, Exit::NoVerdict);
}

#[test]
fn slow_first_writes_are_told_and_fail_a_sweep_that_checks_them() {
    let directory = tempfile::tempdir().unwrap();
    let heals = directory.path().join("heals.toml");
    std::fs::write(&heals, "description = \"heals\"\nworkload.rate_per_client = 5\n").unwrap();
    let heals = heals.display().to_string();
    let plain = kv_sim(&["sweep", "--seeds", "0..2", &heals]);
    assert_eq!(plain.exit, Exit::Holds, "{}{}", plain.out, plain.err);
    let told = "first write after heal: median 1 ms, p99 11 ms (bound 10 = 2 x election_max), 200";
    assert!(plain.out.contains(told), "{}", plain.out);
    let checked = kv_sim(&["sweep", "--seeds", "0..2", &heals, "--check-heals"]);
    assert_eq!(checked.exit, Exit::Violated);
    let verdict = "verdict     FAIL: the first write after a heal takes too long";
    assert!(checked.out.contains(verdict), "{}", checked.out);
    let happy = kv_sim(&["sweep", "--seeds", "0..2", &path("happy.toml"), "--check-heals"]);
    assert_eq!(happy.exit, Exit::Holds, "what was not measured is not too slow: {}", happy.out);
}

#[test]
fn an_output_never_overwrites_the_scenario_or_another_output() {
    let directory = tempfile::tempdir().unwrap();
    let [scenario, same]: [String; 2] =
        ["happy.toml", "same"].map(|name| directory.path().join(name).display().to_string());
    let text: String = std::fs::read_to_string(path("happy.toml")).unwrap();
    std::fs::write(&scenario, &text).unwrap();
    for outputs in
        [["--trace", &same, "--history", &scenario], ["--trace", &same, "--report", &same]]
    {
        let typed = kv_sim(&[&["--seed", "1", &scenario], &outputs[..]].concat());
        assert_eq!(typed.exit, Exit::Usage, "{}", typed.out);
        assert!(typed.err.contains("would overwrite"), "{}", typed.err);
    }
    let included: String = directory.path().join("base.scenario").display().to_string();
    std::fs::write(&included, &text).unwrap();
    assert_eq!(kv_sim(&["--seed", "1", &scenario, "--trace", &included]).exit, Exit::Usage);
    // As in `--report *.toml`.
    let other: String = path("happy.toml");
    for start in [&["--seed", "1", "--report"][..], &["sweep", "--seeds", "0..1", "--junit"]] {
        let typed = kv_sim(&[start, &[&scenario, &other]].concat());
        assert_eq!(typed.exit, Exit::Usage, "{}", typed.out);
    }
    assert_eq!(std::fs::read_to_string(&scenario).unwrap(), text);
    assert!(!Path::new(&same).exists());
}

#[test]
fn trace_and_history_are_written() {
    let directory = tempfile::tempdir().unwrap();
    let (trace, history) = (directory.path().join("trace"), directory.path().join("history"));
    let text = |path: &Path| path.display().to_string();
    let happy = path("happy.toml");
    let typed =
        kv_sim(&["--seed", "1", "--trace", &text(&trace), "--history", &text(&history), &happy]);
    assert_eq!(typed.exit, Exit::Holds);
    let trace = std::fs::read_to_string(trace).unwrap();
    assert!(trace.starts_with("0.000000000 n1 start life 1\n"), "{}", &trace[..200]);
    assert!(trace.contains(" n1 deliver from c3, 64 bytes\n"));
    assert!(std::fs::read_to_string(history).unwrap().trim().parse::<u64>().unwrap() >= 1_000);
    let nowhere = text(&directory.path().join("no/such/directory"));
    let typed = kv_sim(&["--seed", "1", "--trace", &nowhere, &happy]);
    assert_eq!(typed.exit, Exit::Io, "{}", typed.err);
}
