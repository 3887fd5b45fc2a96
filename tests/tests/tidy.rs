//! House rules that a machine can check.
//!
//! They keep files readable and promises findable. Where a rule makes code worse, the rule is
//! changed here, for all.

mod ci;
mod drivers;
mod layers;
mod workspace;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_tests::run::Run;
use kv_tests::workspace_root;

const FILE_LINES_MAX: usize = 1_000;
const ROOT_LINES_MAX: usize = 100;
const LINE_CHARS_MAX: usize = 120;

/// Folders that hold nothing of ours.
const FOREIGN: [&str; 2] = ["target", ".git"];

/// All files below `dir` with the extension, in order.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = vec![];
    let mut entries: Vec<_> =
        fs::read_dir(dir).expect("a readable folder").map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    for path in entries {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() && !FOREIGN.contains(&name.as_str()) {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|actual| actual == extension) {
            found.push(path);
        }
    }
    found
}

/// Fails with all complaints about all Rust files at once.
#[track_caller]
fn check_rust_files(complain: impl Fn(&Path, &str) -> Vec<String>) {
    let root = workspace_root();
    let all = files(&root, "rs");
    assert!(all.len() > 50, "the workspace is found");
    let complaints: Vec<_> = all
        .iter()
        .flat_map(|path| {
            let text = fs::read_to_string(path).expect("source is UTF-8");
            let shown = path.strip_prefix(&root).unwrap_or(path).to_owned();
            complain(path, &text).into_iter().map(move |what| format!("{}{what}", shown.display()))
        })
        .collect();
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n"));
}

/// Complaints about single lines.
fn lines(text: &str, is_bad: impl Fn(&str) -> bool, what: &str) -> Vec<String> {
    let bad = text.lines().enumerate().filter(|(_, line)| is_bad(line));
    bad.map(|(at, _)| format!(":{}: {what}", at + 1)).collect()
}

#[test]
fn files_are_short_enough_to_be_read() {
    check_rust_files(|path, text| {
        let is_root = path.ends_with("src/lib.rs") || path.ends_with("src/main.rs");
        let (count, max) =
            (text.lines().count(), if is_root { ROOT_LINES_MAX } else { FILE_LINES_MAX });
        if count < max { vec![] } else { vec![format!(": {count} lines, at most {max}")] }
    });
}

#[test]
fn lines_are_short_enough_to_be_read() {
    let is_long = |line: &str| line.chars().count() > LINE_CHARS_MAX;
    check_rust_files(|_, text| lines(text, is_long, "a line of more than 120 characters"));
}

#[test]
fn what_is_left_to_do_has_a_number() {
    let marks = [concat!("TO", "DO"), concat!("FIX", "ME")];
    let is_bad = |line: &str| {
        marks.iter().any(|mark| match line.split_once(mark) {
            Some((_, after)) => !after.trim_start_matches(['(', ' ']).starts_with('#'),
            None => false,
        })
    };
    assert!(is_bad(marks[0]) && !is_bad(&format!("{}(#12): x", marks[1])), "the check checks");
    check_rust_files(|_, text| lines(text, is_bad, "left to do, but without a number"));
}

/// A node runs only at the format version of the last release and newer, so a branch for an older one is dead code.
#[test]
fn only_the_old_apply_rules_name_an_unsupported_format_version() {
    let forms = ["Level(N)", "level.0 < N", "level.0 >= N", "level.0 == N", "level.0 > N"];
    let versions = 0..kv_types::level::FormatLevel::OLDEST.0;
    let names: Vec<String> = versions
        .flat_map(|version| forms.map(|form| form.replace('N', &version.to_string())))
        .collect();
    check_rust_files(|path, text| {
        let is_source =
            path.iter().any(|part| part == "src") && !path.ends_with("machine/old_rules.rs");
        // A constant in an `impl` would be another way to name one.
        let is_constant =
            |line: &str| line.contains(": Self = Self(") && text.contains("impl FormatLevel");
        let is_old = |line: &str| {
            let line =
                if is_constant(line) { line.replace("Self(", "Level(") } else { line.to_owned() };
            is_source && names.iter().any(|name| line.contains(name))
        };
        lines(text, is_old, "an old format version outside of machine/old_rules.rs")
    });
}

/// The name by which `.ci/run` leaves a test to `.ci/release`.
const RELEASE_ONLY: &str = "fn release_only_";

#[test]
fn every_ignored_test_says_why() {
    let attribute = concat!("#[ig", "nore");
    // The example has tests that fail on purpose, and `.ci/example` runs them.
    let examples = workspace_root().join("examples");
    check_rust_files(|path, text| {
        let mut complaints = vec![];
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for (at, pair) in lines.windows(2).enumerate().filter(|_| !path.starts_with(&examples)) {
            let reason = pair[0].strip_prefix(attribute);
            let allowed: &[&str] = if pair[1].starts_with(RELEASE_ONLY) {
                &[r#" = "runs in .ci/release"#]
            } else if reason.is_some() {
                &[r#" = "slow""#, r#" = "needs "#]
            } else {
                continue;
            };
            if !reason.is_some_and(|reason| allowed.iter().any(|start| reason.starts_with(start))) {
                complaints.push(format!(":{}: write {attribute}{}", at + 1, allowed.join(" or ")));
            }
        }
        complaints
    });
}

/// Tests that behave differently in CI tend to return early everywhere else, and then report "ok".
#[test]
fn no_test_asks_whether_it_runs_in_ci() {
    let variable = concat!("(\"C", "I\")");
    check_rust_files(|_, text| {
        lines(text, |line| line.contains(variable), "ignore the test with a reason instead")
    });
}

#[test]
fn every_scenario_is_in_a_sweep() {
    let root = workspace_root();
    let listed = Run::new(Command::new(root.join(".ci/sweep"))).arg("list").succeeds().stdout;
    let swept: BTreeSet<PathBuf> = listed.lines().map(|path| root.join(path)).collect();
    let mut scenarios = files(&root.join("sim-scenarios"), "toml");
    let fixtures = files(&root.join("tests/fixtures"), "toml");
    // Not `scenarios/parsed`, whose goals hold only with the timing of their release.
    let is_scenario = |path: &PathBuf| path.parent().unwrap().ends_with("scenarios");
    scenarios.extend(fixtures.into_iter().filter(is_scenario));
    assert!(scenarios.len() > 250, "the scenarios are found");
    let missing: Vec<_> = scenarios.iter().filter(|path| !swept.contains(*path)).collect();
    assert!(missing.is_empty(), "add these to .ci/sweeps.txt: {missing:#?}");
}

/// Cargo finds Rust tests by itself, but a script runs only if one of the two entry points names it.
#[test]
fn every_script_that_tests_an_example_is_run() {
    let root = workspace_root();
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    let entry_points = read(".ci/run") + &read(".ci/release");
    let deploy_parts: BTreeSet<&str> = entry_points
        .lines()
        .filter_map(|line| line.split_once("deploy/test "))
        .flat_map(|(_, parts)| parts.split(' '))
        .collect();
    let mut count = 0;
    for page in files(&root, "md") {
        for rest in fs::read_to_string(&page).unwrap().split("<!-- tested by ").skip(1) {
            let test = rest.split(' ').next().unwrap();
            let is_run = match test.strip_prefix("deploy/tests/") {
                Some(part) => deploy_parts.contains(part),
                None if test.starts_with("tests/clients/") => {
                    entry_points.contains("tests/clients/run")
                }
                None => test.ends_with(".rs") || entry_points.contains(test),
            };
            assert!(is_run, "{}: neither .ci/run nor .ci/release runs {test}", page.display());
            count += 1;
        }
    }
    assert!(count > 20, "the examples are found");
}

#[test]
fn the_architecture_names_every_folder() {
    let root = workspace_root();
    let text =
        fs::read_to_string(root.join("ARCHITECTURE.md")).expect("there is an ARCHITECTURE.md");
    let folders: BTreeSet<_> = fs::read_dir(&root)
        .expect("a readable folder")
        .map(|entry| entry.unwrap())
        .filter(|entry| entry.path().is_dir())
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| !name.starts_with('.') && name != "target")
        .collect();
    assert!(folders.contains("kv-core"), "the workspace is found");
    let missing: Vec<_> = folders.iter().filter(|name| !text.contains(name.as_str())).collect();
    assert!(missing.is_empty(), "ARCHITECTURE.md does not name {missing:?}");
}

/// The anchors that GitHub gives the headings of a page.
fn anchors(page: &Path) -> BTreeSet<String> {
    let anchor = |heading: &str| -> String {
        let title: String = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
    };
    fs::read_to_string(page)
        .unwrap()
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(anchor)
        .collect()
}

#[test]
fn every_link_of_the_docs_leads_to_a_file_and_a_heading() {
    let (mut count, mut broken): (usize, Vec<String>) = Default::default();
    for page in files(&workspace_root(), "md") {
        for rest in fs::read_to_string(&page).unwrap().split("](").skip(1) {
            let link: &str = rest.split(')').next().unwrap();
            let (file, anchor): (&str, &str) = link.split_once('#').unwrap_or((link, ""));
            let target: PathBuf =
                if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let resolves: bool =
                target.exists() && (anchor.is_empty() || anchors(&target).contains(anchor));
            if !resolves && !link.contains("://") {
                broken.push(format!("{} links to {link}", page.display()));
            }
            count += 1;
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
    assert!(count > 200, "the links are found");
}

/// Cargo does not find these files by itself, so one that is not declared would never run.
#[test]
fn every_file_of_tests_is_part_of_a_program() {
    let mut count: usize = 0;
    let parents = ["", "crates/base", "crates/layers"].map(|parent| workspace_root().join(parent));
    for package in parents.iter().flat_map(|parent| fs::read_dir(parent).unwrap()) {
        let folder = package.unwrap().path().join("tests");
        let read = |name: &str| fs::read_to_string(folder.join(name)).unwrap_or_default();
        if !read("../Cargo.toml").contains("autotests = false") {
            continue;
        }
        let roots = ["main", "tidy"];
        let declared = roots.map(|root| read(&format!("{root}.rs"))).concat();
        for path in fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()) {
            let name = path.file_stem().unwrap().to_str().unwrap();
            let is_module =
                path.extension().is_some_and(|end| end == "rs") || path.join("mod.rs").exists();
            let is_declared = roots.contains(&name) || declared.contains(&format!("mod {name};"));
            assert!(!is_module || is_declared, "add `mod {name};` to {}/main.rs", folder.display());
            count += usize::from(is_module);
        }
    }
    assert!(count > 50, "the tests are found");
}

/// A reader of Raft or two-phase commit can skip every hook and is left with the algorithm.
#[test]
fn mutant_hooks_stay_out_of_the_rules_of_raft_and_two_phase_commit() {
    let protocols: [PathBuf; 7] = [
        "kv-core/src/raft",
        "kv-core/src/node/replication.rs",
        "kv-core/src/node/shared/locking.rs",
        "kv-core/src/node/txn",
        "crates/base/kv-router/src",
        "crates/base/kv-types/src/machine/transactions.rs",
        "crates/base/kv-types/src/topology/group",
    ]
    .map(|path| workspace_root().join(path));
    assert!(protocols.iter().all(|path| path.exists()), "{protocols:?}");
    let is_bad = |line: &str| {
        line.split_once("planted!(").is_some_and(|(before, after)| {
            let is_condition: bool =
                after.trim_start_matches(char::is_alphanumeric).starts_with(')');
            is_condition || !before.trim().is_empty()
        })
    };
    assert!(is_bad("planted!(Bug) && rule") && !is_bad("planted!(Bug, return);"));
    check_rust_files(|path, text| {
        if !protocols.iter().any(|protocol| path.starts_with(protocol)) {
            return vec![];
        }
        lines(text, is_bad, "write the hook as `planted!(Name, statement);` on its own line")
    });
}
