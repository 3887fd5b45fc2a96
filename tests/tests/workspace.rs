//! The shape of the workspace.
//!
//! The architecture is a statement about what knows what. A dependency in the wrong direction breaks it: a core that
//! knows its store, a checker that shares code with what it checks, a production program with the simulator in it.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use kv_tests::{build, workspace_root};
use serde_json::Value;

/// A crate may depend only on crates of earlier rows.
const RANKS: [&[&str]; 9] = [
    &["kv-features"],
    &["kv-types", "kv-text"],
    &["kv-router", "kv-storage", "kv-check"],
    &["kv-core", "kv-task", "kv-testbed"],
    &["kv-index", "kv-watch"],
    &["kv-sql", "kv-etcd"],
    &["kv-client", "kv-transfer"],
    &["kv-gate", "kv-bucket"],
    &["kv-node", "kv-cli", "kv-sim", "kv-tests"],
];

/// Crates, and what they must not build even indirectly, although the ranks would allow it.
const FORBIDDEN: [(&[&str], &[&str]); 4] = [
    // The checker and the testbed judge the store, so they share no code with it.
    (&["kv-check", "kv-testbed"], &["kv-types"]),
    (&["kv-core"], &["kv-storage"]),
    // Layers are ordinary clients, and an edit of Raft must not rebuild them.
    (&["kv-gate", "kv-etcd", "kv-bucket", "kv-client"], &["kv-core", "kv-storage"]),
    (&["kv-node", "kv-cli", "kv-client"], &["kv-testbed"]),
];

fn packages() -> Vec<Value> {
    let output = build::cargo()
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut metadata: Value = serde_json::from_slice(&output.stdout).expect("metadata is JSON");
    let Value::Array(packages) = metadata["packages"].take() else { panic!("no packages") };
    packages
}

fn name(value: &Value) -> String {
    value["name"].as_str().expect("everything has a name").to_owned()
}

/// Every dependency of every package of the workspace.
fn dependencies() -> BTreeSet<(String, String)> {
    let of = |package: &Value| {
        let from = name(package);
        let all = package["dependencies"].as_array().expect("a list").clone();
        all.into_iter().map(move |dependency| (from.clone(), name(&dependency)))
    };
    packages().iter().flat_map(of).collect()
}

#[test]
fn crates_depend_on_each_other_as_designed_and_not_otherwise() {
    let rank = |name: &str| RANKS.iter().position(|row| row.contains(&name));
    for (from, to) in dependencies().iter().filter(|(_, to)| to.starts_with("kv-")) {
        assert!(rank(to).is_some() && rank(to) < rank(from), "{from} must not depend on {to}");
    }
    for (users, forbidden) in FORBIDDEN {
        for user in users {
            let tree = variants(&["--package", user]);
            let built: Vec<&str> =
                tree.iter().filter_map(|(_, used)| used.split(' ').next()).collect();
            assert!(built.contains(&"kv-features"), "the tree of {user} is understood");
            let found = forbidden.iter().find(|name| built.contains(name));
            assert_eq!(found, None, "{user} builds a crate that it must not know");
        }
    }
}

/// The dependencies of a build, with the features of both ends. A list of crates would not do: one that
/// is built for build scripts as well is there twice, and either variant would pass for the other.
fn variants(selection: &[&str]) -> BTreeSet<(String, String)> {
    let mut command = build::cargo();
    command
        .args(["tree", "--offline", "--prefix", "depth", "--format", " {p} {f}"])
        .args(selection);
    // These would replace the switches of `.cargo/config.toml`.
    let output = command.env_remove("RUSTFLAGS").output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("cargo prints text");
    let mut path: Vec<&str> = Vec::new();
    let mut edges: BTreeSet<(String, String)> = BTreeSet::new();
    for (depth, variant) in text.lines().filter_map(|line| line.split_once(' ')) {
        let variant = variant.trim_end_matches("(*)").trim_end();
        path.truncate(depth.parse().expect("a line begins with its depth"));
        edges.extend(path.last().map(|user| ((*user).to_owned(), variant.to_owned())));
        path.push(variant);
    }
    edges
}

/// What would go wrong: two commands each build kv-core and all that follows it, for minutes.
#[test]
fn every_command_builds_the_same_variant_of_each_crate() {
    let all = variants(&["--workspace"]);
    for package in packages() {
        let name = name(&package);
        let targets = package["targets"].as_array().expect("a list");
        let is_program = targets.iter().any(|target| target["kind"][0] == "bin");
        let edges = if is_program { "normal,build" } else { "normal,build,dev" };
        let own = variants(&["--package", &name, "--edges", edges]);
        let other: Vec<&(String, String)> = own.difference(&all).collect();
        assert!(
            other.is_empty(),
            "{name} builds these with fewer features than the workspace; add them to kv-features: {other:#?}"
        );
    }
}

/// What would go wrong: the same. Cargo builds a crate that only macros and build scripts use with another profile.
#[test]
fn a_crate_that_macros_share_with_one_program_is_shared_with_all() {
    let crates = |selection: &str, edges: &str| -> BTreeSet<String> {
        let tree = variants(&[selection, "--edges", edges]);
        tree.into_iter().map(|(_, used)| used).collect()
    };
    let linked_anywhere = crates("--workspace", "normal,no-proc-macro");
    for program in ["kv-sim", "kv-node", "kv-cli", "kv-check"] {
        let selection = format!("--package={program}");
        let built = crates(&selection, "normal,build");
        let linked = crates(&selection, "normal,no-proc-macro");
        let missing: Vec<_> =
            built.difference(&linked).filter(|name| linked_anywhere.contains(*name)).collect();
        assert!(missing.is_empty(), "{program}: add these to kv-features: {missing:#?}");
    }
}

/// What would go wrong: a decision depends on a clock, a file or the order of a hash map.
#[test]
fn the_crates_that_decide_have_no_standard_library() {
    for package in ["crates/base/kv-types", "crates/base/kv-router", "kv-core"] {
        let path = workspace_root().join(package).join("src/lib.rs");
        let root = fs::read_to_string(path).expect("the crate has a root");
        assert!(root.contains("\n#![no_std]\n") && !root.contains("extern crate std"), "{package}");
    }
}

#[test]
fn only_the_simulator_knows_madsim() {
    let users: Vec<_> =
        dependencies().into_iter().filter(|(_, to)| to.starts_with("madsim")).collect();
    assert!(users.iter().all(|(from, _)| from == "kv-testbed"), "{users:?}");
}

#[test]
fn nobody_but_the_simulator_can_turn_the_planted_bugs_on() {
    for package in packages() {
        let features = &package["features"];
        let holds = features.get("mutants").is_some();
        let allowed =
            ["kv-types", "kv-core", "kv-storage", "kv-sim"].contains(&name(&package).as_str());
        assert!(!holds || allowed, "{} has a feature `mutants`", name(&package));
        let default = features["default"].as_array().cloned().unwrap_or_default();
        assert!(default.is_empty(), "{} turns on {default:?} by default", name(&package));
    }
}

/// Returns the Rust files in `dir` and its subdirectories.
fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).expect("the directory is readable") {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

fn has_unit_test(source: &str) -> bool {
    let attributes = ["#[test]", "::test]", "::test(", "cfg(test)"];
    attributes.iter().any(|attribute| source.contains(attribute))
}

/// Counts every code block that is not marked as `text`, and every included page.
fn has_doctest(source: &str) -> bool {
    let mut is_in_text = false;
    let mut previous = "";
    for line in source.lines().map(str::trim_start) {
        let doc = line.strip_prefix("///").or_else(|| line.strip_prefix("//!")).unwrap_or("");
        let is_fence = doc.contains("```") || doc.contains("~~~");
        let is_indented_block = previous.is_empty() && doc.starts_with("     ");
        if is_in_text {
            is_in_text = !is_fence;
        } else if doc.trim() == "```text" {
            is_in_text = true;
        } else if is_fence || is_indented_block || line.contains("doc = include_str!") {
            return true;
        }
        previous = doc;
    }
    false
}

/// Some libraries turn off unit tests or doctests to save a compilation. Cargo would silently skip any that are added.
#[test]
fn no_library_has_tests_that_its_manifest_turns_off() {
    assert!(has_unit_test("#[tokio::test]\nasync fn connects() {}"));
    assert!(has_doctest("/// ```text\n/// ```\n/// ```\n/// connect();\n/// ```"));
    for package in packages() {
        let targets = package["targets"].as_array().expect("a list");
        let Some(library) = targets.iter().find(|target| target["kind"][0] == "lib") else {
            continue;
        };
        let root = Path::new(library["src_path"].as_str().expect("a path"));
        for path in rust_files(root.parent().expect("the root is in a directory")) {
            let source = fs::read_to_string(&path).expect("the source is readable");
            assert!(
                library["test"] == true || !has_unit_test(&source),
                "{}: move the test to an integration test, or remove `test = false` from Cargo.toml",
                path.display()
            );
            assert!(
                library["doctest"] == true || !has_doctest(&source),
                "{}: mark the code block as `text`, or remove `doctest = false` from Cargo.toml",
                path.display()
            );
        }
    }
}

/// Others can use them only with the versions of all that they depend on.
#[test]
fn every_crate_can_be_packaged() {
    let target = tempfile::tempdir().expect("there is room for packages");
    let mut command = build::cargo();
    command.args(["package", "--workspace", "--no-verify", "--allow-dirty", "--offline"]);
    let output = command.arg("--target-dir").arg(target.path()).output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
