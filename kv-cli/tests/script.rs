//! Errors in scripts.
//!
//! What would go wrong: somebody looks for a mistake in a long script, and the error does not say
//! where it is. All lines here are wrong as typed, so no node is asked.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::Write as _;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use serde_json::Value as Json;

/// Wrong lines, each with the part of its error that comes behind the number.
const LINES: [(&str, &str); 4] = [
    ("putt a 1", "error: unrecognized subcommand 'putt'"),
    ("get 'a", "a quote is not closed"),
    ("commit", "there is no transaction"),
    ("\u{1b}[32mput a 1", "the line begins with control characters"),
];

/// Standard error of a script with all lines, and remarks between them.
fn errors(args: &[&str]) -> String {
    let unasked = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv"));
    command.env_clear();
    command.args(["--endpoints", &unasked.local_addr().unwrap().to_string()]).args(args);
    command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let script: String = LINES.map(|(line, _)| format!("# a remark\n{line}\n")).concat();
    child.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn errors_name_the_line_of_the_script() {
    let said = errors(&[]);
    for (number, (_, error)) in (2..).step_by(2).zip(LINES) {
        assert!(said.contains(&format!("line {number}: {error}")), "{said}");
    }
    let said = errors(&["--output", "json"]);
    let lines: Vec<_> = said
        .lines()
        .map(|line| serde_json::from_str::<Json>(line).unwrap()["line"].clone())
        .collect();
    assert_eq!(lines, [2, 4, 6, 8], "{said}");
}
