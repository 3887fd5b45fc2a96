//! The scenarios of the repository.

use std::path::{Path, PathBuf};

use kv_sim::engine::{FaultSpec, SAFETY_MIN};
use kv_sim::kv::KvProtocol;
use kv_sim::protocol::Protocol as _;
use kv_sim::scenario::load;

fn files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "toml") {
            found.push(path);
        }
    }
}

#[test]
fn every_scenario_loads_and_can_be_valid() {
    let mut found = Vec::new();
    files(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../sim-scenarios")), &mut found);
    assert!(found.len() >= 6, "{found:?}");
    for path in found {
        let scenario =
            load(&path, &KvProtocol.workloads()).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(Some(scenario.name.as_str()), path.file_stem().and_then(|stem| stem.to_str()));
        let is_aimed =
            |fault: &FaultSpec| matches!(fault, FaultSpec::Triggered(it) if !it.marks.is_empty());
        let is_shrunk: bool = scenario.script.as_ref().is_some_and(|script| script.check.is_some());
        assert!(!is_shrunk, "{} would escape the rule of validity", path.display());
        // CI applies the strict rules to all others.
        let is_sample: bool = path.parent().is_some_and(|it| it.ends_with("regression"))
            || std::fs::read_to_string(&path).unwrap().contains("validity = \"sample\"");
        assert!(
            scenario.safety >= SAFETY_MIN || scenario.faults.iter().any(is_aimed) || is_sample,
            "{} would always be invalid",
            path.display()
        );
    }
}
