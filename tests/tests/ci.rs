//! The step runner and the build cache of `.ci/run` and `.ci/release`, with toy steps.
//!
//! What would go wrong: CI passes although a step failed, or it tests the files of an earlier run.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_tests::process::Process;
use kv_tests::run::Run;
use kv_tests::{build, wait, workspace_root};
use tempfile::TempDir;

/// Each step fails halfway if the checkout has a file of its name.
const SCRIPT: &str = r#"#!/usr/bin/env bash
set -euo pipefail
cd "$(dirname "$0")/.."
source .ci/steps.sh
check() {
    test ! -e "$1"
    echo "ran $1"
}
start_server() {
    sleep 600 &
    echo $! >"$1.pid"
    test ! -e hang || wait
}
show_settings() { echo "ran ${KV_BUILT-}${INSTA_FORCE_PASS-}:${CARGO_BUILD_TARGET-}:$CARGO_BUILD_TARGET_DIR"; }
if [[ -e servers ]]; then
    for lane in front back; do step $lane $lane 'Leaks a process' start_server $lane; done
else
    for lane in front back last extra; do step $lane $lane 'A toy step' check $lane; done
    step extra settings 'Prints its environment' show_settings
fi
main "$@"
"#;

/// A directory with the checkout `name`, which has the real runner and the toy script.
fn checkout(dir: &TempDir, name: &str) -> PathBuf {
    let root = dir.path().join(name);
    for file in [".ci/steps.sh", ".ci/cached", "deploy/tools.sh"] {
        fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
        // In another process: a file that this one has open for writing cannot be executed (ETXTBSY).
        Run::new(Command::new("cp"))
            .arg(workspace_root().join(file))
            .arg(root.join(file))
            .succeeds();
    }
    Run::new(Command::new("tee")).arg(root.join(".ci/toy")).input(SCRIPT).succeeds();
    fs::set_permissions(root.join(".ci/toy"), fs::Permissions::from_mode(0o755)).unwrap();
    root
}

fn toy(root: &Path, line: &str) -> Run {
    Run::new(Command::new(root.join(".ci/toy"))).line(line).env("KV_CI_CACHE", "off")
}

/// Runs the toy script, and returns the steps that reached their end.
#[track_caller]
fn completed(run: Run, code: i32) -> Vec<String> {
    let stdout = run.exits(code).stdout;
    stdout.lines().filter_map(|line| line.strip_prefix("ran ")).map(str::to_owned).collect()
}

#[test]
fn a_failed_step_fails_the_run_and_is_the_only_one_resumed() {
    let dir = tempfile::tempdir().unwrap();
    let root = checkout(&dir, "clone");
    for failing in ["front", "back", "last"] {
        fs::write(root.join(failing), "").unwrap();
        let mut others = vec!["front", "back", "last"];
        others.retain(|name| *name != failing);
        assert_eq!(completed(toy(&root, ""), 1), others);
        assert!(completed(toy(&root, "--resume"), 1).is_empty());
        fs::remove_file(root.join(failing)).unwrap();
        assert_eq!(completed(toy(&root, "--resume"), 0), [failing]);
    }
    assert_eq!(completed(toy(&root, "extra last"), 0), ["extra", "last"]);
    assert!(completed(toy(&root, "front typo"), 2).is_empty());
}

#[test]
fn the_settings_of_the_caller_reach_no_step() {
    let dir = tempfile::tempdir().unwrap();
    let mut run = toy(&checkout(&dir, "clone"), "settings");
    for name in ["KV_BUILT", "INSTA_FORCE_PASS", "CARGO_BUILD_TARGET", "CARGO_BUILD_TARGET_DIR"] {
        run = run.env(name, "elsewhere");
    }
    assert_eq!(completed(run, 0), ["::target"]);
}

#[test]
fn what_a_step_starts_ends_with_the_step_or_with_the_run() {
    for signal in [None, Some("TERM"), Some("KILL")] {
        let dir = tempfile::tempdir().unwrap();
        let root = checkout(&dir, "clone");
        fs::write(root.join("servers"), "").unwrap();
        if signal.is_some() {
            fs::write(root.join("hang"), "").unwrap();
        }
        let mut run = Process::start_with_output(toy(&root, "").into_command(), &root.join("log"));
        let servers: [u32; 2] = ["front.pid", "back.pid"].map(|file| {
            wait::until(file, || fs::read_to_string(root.join(file)).ok()?.trim().parse().ok())
        });
        let status = match signal {
            Some(signal) => run.signal(signal),
            None => run.wait(),
        };
        assert_eq!(status.success(), signal.is_none());
        for server in servers {
            // A zombie has no working directory either.
            let cwd = format!("/proc/{server}/cwd");
            wait::until("the server to end", || fs::read_link(&cwd).err());
        }
    }
}

/// Runs itself in a second process, which has the environment of a careless caller.
#[test]
fn programs_under_test_inherit_no_settings() {
    const SETTING: &str = "KV_NODE_BACKUP_TO";
    if std::env::var_os(SETTING).is_some() {
        let printed = Run::new(build::isolated("env")).succeeds().stdout;
        assert!(!printed.lines().any(|line| line.starts_with("KV_")), "a setting is inherited");
    } else {
        let again =
            Run::new(Command::new(std::env::current_exe().unwrap())).env(SETTING, "backups");
        again.arg("programs_under_test_inherit_no_settings").succeeds().says("1 passed");
    }
}

#[test]
#[ignore = "needs rsync"]
fn the_cache_keeps_builds_but_neither_results_nor_files_of_another_clone() {
    kv_tests::require("rsync");
    let dir = tempfile::tempdir().unwrap();
    let cache = dir.path().join("cache");
    let (first, second) = (checkout(&dir, "first"), checkout(&dir, "second"));
    let modified = |file: &str| cache.join("checkout").join(file).metadata().unwrap().modified();
    fs::write(first.join("front"), "").unwrap();
    fs::write(first.join("source"), "new").unwrap();
    fs::write(second.join("source"), "old").unwrap();
    assert_eq!(completed(toy(&first, "").env("KV_CI_CACHE", &cache), 1), ["back", "last"]);
    fs::create_dir_all(cache.join("checkout/target/build")).unwrap();
    let unchanged = modified(".ci/toy").unwrap();

    let resumed = toy(&second, "--resume").env("KV_CI_CACHE", &cache);
    assert_eq!(completed(resumed, 0), ["front", "back", "last"]);
    assert_eq!(modified(".ci/toy").unwrap(), unchanged);
    assert!(modified("source").unwrap() > modified("target/build").unwrap());

    let mode = cache.join("checkout").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "other users cannot read the copy");

    // A directory with other content is never taken over.
    assert!(completed(toy(&first, "").env("KV_CI_CACHE", &second), 1).is_empty());
    assert!(!second.join("checkout").exists());
}
