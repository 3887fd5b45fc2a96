//! The commands that lead from a failing seed to its cause, and those that help with scenario files; with the toy.

use std::fs;

use kv_sim::Exit;
use serde_json::Value;
use tempfile::TempDir;

use crate::cli::{Typed, json, kv_sim, path};

/// Writes a file, and returns its path.
fn file(folder: &TempDir, name: &str, text: &str) -> String {
    let path = folder.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[track_caller]
fn check(typed: &Typed, exit: Exit, words: &[&str]) {
    let all: String = format!("{}{}", typed.out, typed.err);
    assert!(
        typed.exit == exit && words.iter().all(|it| all.contains(it)),
        "{:?}: {all}",
        typed.exit
    );
}

#[test]
fn a_failure_is_shrunk_to_a_scenario_that_fails_only_with_its_bug() {
    let (folder, crash) = (TempDir::new().unwrap(), path("crash.toml"));
    let (out, page) = (file(&folder, "small.toml", ""), file(&folder, "run.html", ""));
    let fails = |seed: &String| {
        kv_sim(&["--seed", seed, &crash, "--mutant", "early-answer"]).exit == Exit::Violated
    };
    let seed: String = (0..50).map(|seed: u32| seed.to_string()).find(fails).unwrap();

    check(
        &kv_sim(&["shrink", &seed, &crash, "--out", &out]),
        Exit::NoVerdict,
        &["fails no check; nothing was written"],
    );
    let shrink = |more: &[&str]| {
        kv_sim(&[&["shrink", &seed, &crash, "--mutant", "early-answer"], more].concat())
    };
    check(
        &shrink(&["--out", &out, "--check", "panic"]),
        Exit::NoVerdict,
        &["does not fail panic, but durability"],
    );
    assert_eq!(fs::read_to_string(&out).unwrap(), "");
    check(&shrink(&["--out", &crash]), Exit::Usage, &["would overwrite the scenario"]);
    check(&shrink(&["--out", &format!("{out}/below")]), Exit::Io, &["cannot be written"]);

    check(
        &shrink(&["--out", &out]),
        Exit::Holds,
        &["shrunk to   1 fault, ", "1 server, ", "--report run.html"],
    );
    let with_bug = kv_sim(&[&out, "--mutant", "early-answer", "--report", &page]);
    check(&with_bug, Exit::Violated, &["fail    durability", "injected    crash 1,"]);
    assert!(fs::read_to_string(&page).unwrap().contains(r#""name":"durability""#));
    check(&kv_sim(&[&out]), Exit::Holds, &["verdict     pass"]);
    check(&kv_sim(&["explain", &out]), Exit::Holds, &["  step 1 ", ": crash "]);
}

#[test]
fn mistakes_in_a_script_have_their_places() {
    let text: &str = "faults.crash = {}\n[script]\nfaults = [\n '1 crash: crash n9',\n '1 pause: pause n1',\n \
                      '1 crash: crush n1',\n]\noperations = ['1 c11 0']";
    let folder = TempDir::new().unwrap();
    let told = [
        "s.toml:4:2: `script.faults` needs `faults.crash`, and may name only n1 to n5",
        "s.toml:5:2: `script.faults` needs `faults.pause`",
        "s.toml:6:2: `script.faults` has a mistake: \"crush\" is not an action",
        "s.toml:8:15: `script.operations` may name only c1 to c10",
    ];
    check(&kv_sim(&[&file(&folder, "s.toml", text)]), Exit::Usage, &told);
}

#[test]
fn diff_shows_where_two_traces_part() {
    let folder = TempDir::new().unwrap();
    let trace = |name: &str, faults: &str| {
        let scenario: String =
            file(&folder, "s.toml", &format!("run.safety_seconds = 3\n{faults}"));
        let trace: String = file(&folder, name, "");
        kv_sim(&["--seed", "1", &scenario, "--trace", &trace]);
        trace
    };
    let (calm, paused) = (trace("calm", ""), trace("paused", "faults.pause.interval_seconds = 1"));
    check(&kv_sim(&["diff", &calm, &trace("again", "")]), Exit::Holds, &["equal "]);
    let parted: Typed = kv_sim(&["diff", &calm, &paused]);
    check(&parted, Exit::Violated, &["parted      after "]);
    assert!(
        parted
            .out
            .lines()
            .find(|line| line.starts_with('>'))
            .unwrap()
            .contains("fault pause begins")
    );
    let cut: String = file(&folder, "cut", "0.000000000 n1 start life 1\n");
    check(
        &kv_sim(&["diff", &cut, &calm]),
        Exit::Violated,
        &["after 1 equal events", "cut ends there"],
    );
    check(&kv_sim(&["diff", &calm, &path("happy.toml")]), Exit::Usage, &["is not a trace"]);
    check(&kv_sim(&["diff", &calm, &path("none")]), Exit::Io, &["cannot be read"]);
}

#[test]
fn a_sweep_has_parts_a_time_limit_causes_and_junit() {
    let folder = TempDir::new().unwrap();
    let short: String = file(
        &folder,
        "s.toml",
        "name = \"<a & \\u0001>\"\nrun.safety_seconds = 1\nrun.validity = 'strict'",
    );
    let seeds = |more: &[&str]| -> Vec<u64> {
        let typed: Typed = kv_sim(&[&["sweep", "--json", &short], more].concat());
        typed.out.lines().map(|line| json(line)["seed"].as_u64().unwrap()).collect()
    };
    let parts: [Vec<u64>; 3] =
        ["1/3", "2/3", "3/3"].map(|part| seeds(&["--seeds", "5..12", "--part", part]));
    assert_eq!(parts, [vec![5, 6], vec![7, 8], vec![9, 10, 11]]);
    assert_eq!(seeds(&["--minutes", "1e-9", "--part", "2/2"]), [1 << 52]);
    for wrong in [
        ["--part", "0/3"],
        ["--part", "4/3"],
        ["--part", "1/9"],
        ["--minutes", "0"],
        ["--minutes", "nan"],
    ] {
        assert_eq!(
            kv_sim(&["sweep", "--seeds", "0..4", &short, wrong[0], wrong[1]]).exit,
            Exit::Usage,
            "{wrong:?}"
        );
    }

    let junit: String = file(&folder, "junit.xml", "");
    let typed: Typed =
        kv_sim(&["sweep", "--seeds", "0..6", &short, &path("happy.toml"), "--junit", &junit]);
    check(&typed, Exit::NoVerdict, &["  3 like seed 0 <a &"]);
    let xml: String = fs::read_to_string(junit).unwrap();
    for piece in [
        r#"tests="4" failures="0" errors="3""#,
        r#"<testcase classname="&#60;a &#38; \u{1}&#62;" name="seed 4" "#,
        "<system-out>3 pass</system-out>",
    ] {
        assert!(xml.contains(piece), "{xml}");
    }
}

#[test]
fn a_file_is_laid_over_those_that_it_includes() {
    let folder = TempDir::new().unwrap();
    file(&folder, "parts/small.toml", "cluster = { nodes = 3, shards = 2 }");
    file(
        &folder,
        "parts/base.toml",
        "name = 'base'\ninclude = ['small.toml']\n[faults.crash]\n[faults.loss]",
    );
    let explain = |text: &str| kv_sim(&["explain", &file(&folder, "top.toml", text)]);
    let top: Typed =
        explain("include = ['parts/base.toml']\ncluster.shards = 4\nfaults.loss = false");
    check(
        &top,
        Exit::Holds,
        &["scenario    top\n", "3 hold 4 shards", "every 8 s a server crashes for 2 s"],
    );
    assert!(!top.out.contains("lost"), "{}", top.out);

    file(&folder, "parts/five.toml", "include = ['small.toml']\ncluster.nodes = 5");
    check(
        &explain("include = ['parts/five.toml', 'parts/base.toml']"),
        Exit::Holds,
        &["5 hold 2 shards"],
    );
    let step = "timeline = [{ start_seconds = 1, fault = 'crash', target = 'n1' }]";
    file(&folder, "parts/step.toml", &format!("include = ['small.toml']\n{step}"));
    let warned: Typed =
        explain(&format!("include = ['parts/step.toml']\nfaults.crsh = false\n{step}"));
    for warning in ["replaces the included list", "removes nothing"] {
        assert!(warned.err.contains(warning), "{}", warned.err);
    }

    let with = |text: &str| {
        file(&folder, "part.toml", text);
        explain("include = ['part.toml']\ncluster.nodes = 3")
    };
    check(
        &with("\ncluster.shard = 1"),
        Exit::Usage,
        &["part.toml:2:9: unknown key `cluster.shard`"],
    );
    check(&with("\ncluster.shards ="), Exit::Usage, &["part.toml:2:", "has no value"]);
    check(
        &with("cluster.shards = 99999999999999999999999999999999999999999"),
        Exit::Usage,
        &["part.toml:1:18"],
    );
    check(
        &with("cluster.replicas = 5"),
        Exit::Usage,
        &["top.toml:1:1: `cluster.replicas`", "included files"],
    );
    check(
        &with("include = ['top.toml']"),
        Exit::Usage,
        &["part.toml:1:1: `include` has \"top.toml\", which includes this file"],
    );
    check(&with("include = ['parts/smal.toml']"), Exit::Usage, &["no such scenario; did you mean"]);
}

#[test]
fn the_schema_has_the_keys_with_their_ranges() {
    let schema: Value = json(&kv_sim(&["schema"]).out);
    let of = |path: &str| {
        schema.pointer(&path.replace('.', "/properties/")).unwrap_or_else(|| panic!("{path}"))
    };
    let nodes: Value =
        serde_json::json!({ "type": "integer", "minimum": 1, "maximum": 100, "default": 5 });
    assert_eq!(of(".cluster.nodes"), &nodes);
    assert_eq!(of(".faults.crash.target/enum"), &serde_json::json!(["any", "leader"]));
    assert_eq!(of(".faults.partition.kinds/items/enum/0"), "one");
    assert_eq!(of(".network.link/items.from/type"), "string");
    assert_eq!(of(".choice/items.options/items/type"), "object");
    assert_eq!(of(".faults/additionalProperties"), false);
}
