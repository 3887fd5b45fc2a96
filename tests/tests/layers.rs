//! The layers of a node: the shared core, the parts, and the dispatchers.
//!
//! What would go wrong: parts reach into each other until any method can change anything.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use kv_tests::workspace_root;

use crate::files;

/// The modules of `node` that are no parts.
const OTHERS: [&str; 7] = ["mod", "io", "config", "shared", "dispatch", "released", "invariants"];

/// Each file of `node`: its module there, its depth below that, and its text.
fn sources() -> Vec<(String, usize, String)> {
    let folder: PathBuf = workspace_root().join("kv-core/src/node");
    let read = |path: PathBuf| {
        let below: PathBuf = path.strip_prefix(&folder).unwrap().with_extension("");
        let module: &str = below.iter().next().unwrap().to_str().unwrap();
        let depth: usize = below.iter().filter(|name| *name != Path::new("mod")).count();
        (module.to_owned(), depth, fs::read_to_string(path).unwrap())
    };
    files(&folder, "rs").into_iter().map(read).collect()
}

/// The names that a file takes from `node` itself.
fn names_from_node(depth: usize, text: &str) -> BTreeSet<String> {
    let code: String = text.lines().filter(|line| !line.trim().starts_with("//")).collect();
    let code = code.replace(&"super::".repeat(depth), "crate::node::");
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    let mut names: BTreeSet<String> = BTreeSet::new();
    for path in code.split("crate::node::").skip(1) {
        let list: &str = path.strip_prefix('{').map_or(path, |it| it.split('}').next().unwrap());
        for item in list.split(',').take(if path.starts_with('{') { usize::MAX } else { 1 }) {
            names.insert(item.trim().chars().take_while(|c| is_name(*c)).collect());
        }
    }
    names
}

#[test]
fn only_the_dispatchers_name_two_parts() {
    let sources = sources();
    let modules = sources.iter().map(|(module, ..)| module.as_str());
    let parts: BTreeSet<&str> = modules.filter(|module| !OTHERS.contains(module)).collect();
    let mut named_by_dispatchers: BTreeSet<String> = BTreeSet::new();
    for (module, depth, text) in sources.iter().filter(|(_, depth, _)| *depth > 0) {
        let mut named: BTreeSet<String> = names_from_node(*depth, text);
        named.retain(|name| name != module && (parts.contains(name.as_str()) || name == "Node"));
        if ["dispatch", "released", "invariants"].contains(&module.as_str()) {
            named_by_dispatchers.extend(named);
        } else {
            assert!(named.is_empty(), "{module} names {named:?}");
        }
    }
    assert!(named_by_dispatchers.contains("writes"), "the search is blind");
}
