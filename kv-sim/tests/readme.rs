//! The README shows the real output of its first command.

use std::process::{Command, Output};
use std::{env, fs};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const ARGUMENTS: &str = "--seed 1 sim-scenarios/demo.toml";

/// The lines of a report without the CPU time and the trace hash.
fn stable_lines(report: &str) -> Vec<String> {
    let without_cpu_time = |line: &str| -> Option<String> {
        let (before, rest) = line.split_once(" simulated seconds in ")?;
        Some(format!("{before}{}", rest.split_once(')')?.1))
    };
    report
        .lines()
        .filter(|line| !line.starts_with("trace hash"))
        .map(|line| without_cpu_time(line).unwrap_or_else(|| line.to_owned()))
        .collect()
}

#[test]
fn the_readme_shows_the_report_of_the_demo() {
    let output: Output = Command::new(env!("CARGO_BIN_EXE_kv-sim"))
        .args(ARGUMENTS.split(' '))
        .current_dir(ROOT)
        .output()
        .unwrap();
    let printed: String = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{printed}");
    // The last line suggests a command, which depends on how the binary was started.
    let (report, _) = printed.rsplit_once("\nnext ").unwrap();
    let injected: &str = report.lines().find(|line| line.starts_with("injected")).unwrap();
    for fault in [" crash ", " partition ", " loss "] {
        assert!(injected.contains(fault), "{injected}");
    }

    let path: String = format!("{ROOT}/README.md");
    let readme: String = fs::read_to_string(&path).unwrap();
    assert!(readme.contains(ARGUMENTS), "the README does not run {ARGUMENTS}");
    let (before, rest) = readme.split_once("```text\n").unwrap();
    let (shown, after) = rest.split_once("```").unwrap();
    if env::var_os("KV_UPDATE_DOCS").is_some() {
        fs::write(path, format!("{before}```text\n{report}\n```{after}")).unwrap();
        return;
    }
    assert_eq!(
        stable_lines(shown),
        stable_lines(report),
        "run `KV_UPDATE_DOCS=1 cargo test -p kv-sim readme` to update the README"
    );
}
