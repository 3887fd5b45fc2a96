//! Both drivers change a node through `Node::step`, and through nothing else.
//!
//! What would go wrong: production takes a way into the node that the simulator does not, so a bug on
//! that way is never found.

use std::fs;
use std::path::PathBuf;

use kv_tests::workspace_root;

use crate::files;

const DRIVERS: [&str; 2] = ["kv-node", "kv-sim"];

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
fn a_step_is_the_only_way_into_a_node() {
    let mut methods = changing_methods();
    methods.retain(|name| !drains(name));
    assert_eq!(methods, ["step"]);
}

#[test]
fn both_drivers_step_their_node_and_let_it_admit_every_request() {
    for driver in DRIVERS {
        let sources = sources(&format!("{driver}/src"));
        let has = |words: &str| sources.iter().any(|(_, code)| code.contains(words));
        for words in ["node.step(", "Arrival::Request {", "Arrival::WallClock("] {
            assert!(has(words), "{driver} lacks {words}");
        }
    }
}
