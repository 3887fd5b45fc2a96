//! Both drivers change a node through `Node::step`, and through nothing else.
//!
//! What would go wrong: production takes a way into the node that the simulator does not, so a bug on
//! that way is never found. Clippy knows the types and finds the calls; these tests see to it that
//! clippy knows every other way, and is not silenced.

use std::fs;
use std::path::PathBuf;

use kv_tests::workspace_root;

use crate::files;

const DRIVERS: [&str; 2] = ["kv-node", "kv-sim"];

/// Lints and groups of lints whose lifting would hide a forbidden call.
const LINTS: [&str; 3] = ["disallowed_methods", "clippy::style", "clippy::all"];

/// The Rust files below a folder, each with its code and without its comments.
fn sources(folder: &str) -> Vec<(PathBuf, String)> {
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).unwrap();
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        (path, code.collect::<Vec<&str>>().join("\n"))
    };
    files(&workspace_root().join(folder), "rs").into_iter().map(read).collect()
}

/// The names of the public methods that can change a node.
fn changing_methods() -> Vec<String> {
    let mut names: Vec<String> = vec![];
    for (_, code) in sources("kv-core/src") {
        for block in code.split("impl Node {").skip(1) {
            let block = block.split("\n}").next().unwrap();
            for method in block.replace("pub const fn ", "pub fn ").split("pub fn ").skip(1) {
                let (name, parameters) = method.split_once('(').unwrap();
                if parameters.split([',', ')']).next().unwrap().ends_with("mut self") {
                    names.push(name.split('<').next().unwrap().to_owned());
                }
            }
        }
    }
    names
}

/// Returns true if the method only takes out what steps have left.
fn drains(name: &str) -> bool {
    name.starts_with("poll_") || ["take_runs", "check_touched"].contains(&name)
}

#[test]
fn every_other_way_into_a_node_is_forbidden_to_both_drivers() {
    let methods = changing_methods();
    assert!(methods.iter().any(|name| name == "step"), "the search is blind: {methods:?}");
    for driver in DRIVERS {
        let rules = fs::read_to_string(workspace_root().join(driver).join("clippy.toml")).unwrap();
        let (_, forbidden) = rules.split_once("\ndisallowed-methods = [").unwrap();
        for name in methods.iter().filter(|name| *name != "step" && !drains(name)) {
            let entry = format!("\n    {{ path = \"kv_core::node::Node::{name}\"");
            assert!(forbidden.contains(&entry), "{driver}/clippy.toml must forbid Node::{name}");
        }
    }
}

#[test]
fn no_driver_lifts_that_rule_where_it_could_reach_a_node() {
    for (path, code) in DRIVERS.into_iter().flat_map(sources) {
        // An exception also holds for the modules that its file declares.
        let declares = |line: &str| line.contains("mod ") && line.ends_with(';');
        let could_reach = code.to_lowercase().contains("node()")
            || ["Node", ".node.", "kv_core"].iter().any(|word| code.contains(word))
            || code.lines().any(declares);
        let is_lifted = LINTS.iter().any(|lint| code.contains(lint));
        assert!(!(is_lifted && could_reach), "{} lifts the rule", path.display());
    }
}

#[test]
fn both_drivers_step_their_node_and_let_it_admit_every_request() {
    for driver in DRIVERS {
        let sources = sources(&format!("{driver}/src"));
        let has = |words: &str| sources.iter().any(|(_, code)| code.contains(words));
        for words in ["node.step(", "Arrival::Request {", "Arrival::WallClock("] {
            assert!(has(words), "{driver} lacks {words}");
        }
        assert!(!has("Input::Request"), "{driver} feeds a request without its context");
    }
}
