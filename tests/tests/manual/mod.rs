//! Runs the examples of the manual.
//!
//! The `console` blocks of a page form one bash session in a temporary directory. Each `$ command` must print the
//! lines shown below it, counting both standard output and standard error.
//!
//! - A command continues on the next line after a `\`, and to the end of a here-document delimited by `EOF`.
//! - In expected output, `...` matches any text. Long numbers and hashes match each other, and spacing is ignored.
//! - A command may exit with an error only if the page shows output for it.
//! - A program that is not installed fails the test, even in a pipeline or where `...` would match the error.
//! - A command that ends with `&` runs until the session ends, and its output is not checked.
//! - Every literal `127.0.0.1:PORT` is mapped to a free port. So is the default endpoint of `kv`, via `KV_ENDPOINTS`.
//!
//! Every other block, except `text` and `mermaid`, must follow a line `<!-- tested by PATH -->` or
//! `<!-- not run: REASON -->`. Such a line also excludes a `console` block from the session.

mod guide;
mod internals;
mod operating;

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::{build, ports, workspace_root};
use rustix::process::{Pid, Signal, kill_process_group};

const HOST: &str = "127.0.0.1:";
/// Long enough for a simulation on a busy machine.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(240);
/// Numbers with this many digits are versions, tokens or hashes, which differ between runs.
const ID_DIGITS_MIN: usize = 12;
/// How Bash reports a missing program. The session has no locale, so this is never translated.
const NOT_INSTALLED: &str = ": command not found";

/// A fenced code block.
struct Block<'a> {
    language: &'a str,
    /// The HTML comment above the block, if there is one.
    comment: &'a str,
    lines: Vec<&'a str>,
}

impl Block<'_> {
    fn is_in_session(&self) -> bool {
        let is_excluded =
            self.comment.starts_with("tested by ") || self.comment.starts_with("not run: ");
        self.language == "console" && !is_excluded
    }
}

fn blocks(page: &str) -> Vec<Block<'_>> {
    let mut blocks: Vec<Block<'_>> = Vec::new();
    let mut lines = page.lines();
    let mut comment = "";
    while let Some(line) = lines.next() {
        if let Some(language) = line.trim().strip_prefix("```") {
            let indent: &str = &line[..line.len() - line.trim_start().len()];
            let body = lines.by_ref().take_while(|line| line.trim() != "```");
            let body = body.map(|line| line.strip_prefix(indent).unwrap_or(line));
            blocks.push(Block { language, comment, lines: body.collect() });
        }
        if !line.trim().is_empty() {
            comment = line.trim().strip_prefix("<!-- ").unwrap_or("").trim_end_matches(" -->");
        }
    }
    blocks
}

struct Example {
    command: String,
    expected: String,
}

fn examples(page: &str) -> Vec<Example> {
    let is_incomplete = |command: &str| {
        let has_here_document = command.contains("<<EOF") || command.contains("<<'EOF'");
        command.ends_with('\\') || (has_here_document && !command.ends_with("\nEOF"))
    };
    let mut examples: Vec<Example> = Vec::new();
    for line in blocks(page).into_iter().filter(Block::is_in_session).flat_map(|block| block.lines)
    {
        match (examples.last_mut(), line.strip_prefix("$ ")) {
            (Some(last), _) if is_incomplete(&last.command) => last.command.extend(["\n", line]),
            (_, Some(command)) => {
                examples.push(Example { command: command.to_owned(), expected: String::new() })
            }
            (Some(last), None) => last.expected.extend([line, "\n"]),
            (None, None) => panic!("output without a command: {line}"),
        }
    }
    examples
}

fn map_ports(text: &str, mapping: &mut BTreeMap<u16, u16>) -> String {
    let mut parts = text.split(HOST);
    let mut mapped: String = parts.next().unwrap().to_owned();
    for part in parts {
        let rest: &str = part.trim_start_matches(|c: char| c.is_ascii_digit());
        match part[..part.len() - rest.len()].parse::<u16>() {
            Ok(port) => {
                let free: u16 = *mapping.entry(port).or_insert_with(|| ports::free(1)[0]);
                mapped.extend([HOST, &free.to_string(), rest]);
            }
            Err(_) => mapped.extend([HOST, part]),
        }
    }
    mapped
}

/// Collapses white space and replaces long numbers and hashes with `#`.
fn normalize(text: &str) -> String {
    let text: String = text.split_whitespace().collect::<Vec<&str>>().join(" ");
    let mut normalized = String::new();
    for part in text.split_inclusive(|c: char| !c.is_ascii_hexdigit()) {
        let digits: usize = part.chars().take_while(char::is_ascii_hexdigit).count();
        normalized.extend(if digits >= ID_DIGITS_MIN {
            ["#", &part[digits..]]
        } else {
            ["", part]
        });
    }
    normalized
}

fn output_matches(expected: &str, printed: &str) -> bool {
    let [expected, printed] = [expected, printed].map(normalize);
    let pieces: Vec<&str> = expected.split("...").map(str::trim).collect();
    let [first, middle @ .., last] = &pieces[..] else { return expected == printed };
    let Some(rest) = printed.strip_prefix(first) else { return false };
    let rest = middle.iter().try_fold(rest, |rest, piece| Some(rest.split_once(piece)?.1));
    rest.is_some_and(|rest| rest.ends_with(last))
}

/// A shell in its own process group, so that its background jobs end with it.
struct Shell(Process);

impl Shell {
    fn start(script: &Path, home: &Path) -> Self {
        let path = format!("{}:{}", build::directory().display(), env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        // Without the developer's environment, no example can pick up the endpoints or credentials of a real cluster.
        bash.arg(script).current_dir(home).process_group(0).env_clear();
        bash.env("PATH", path).env("HOME", home).env("TMPDIR", home);
        bash.env("KV_NODE_BOOTSTRAP_WAIT_MS", "0");
        Self(Process::start_with_output(bash, &script.with_extension("log")))
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The group may already be empty.
        let _ = kill_process_group(Pid::from_child(self.0.child()), Signal::KILL);
    }
}

/// Runs the shell code `setup`, then the examples of the page at `path`, which is relative to the workspace.
fn run_page(path: &str, setup: &str) {
    run_session(path, setup, None);
}

/// Like [`run_page`], with a running one-node cluster in `KV_ENDPOINTS`.
fn run_page_with_cluster(path: &str, setup: &str) {
    run_session(path, setup, Some(&Cluster::start(1)));
}

fn run_session(path: &str, setup: &str, cluster: Option<&Cluster>) {
    let mut mapping: BTreeMap<u16, u16> = BTreeMap::new();
    let page: String = fs::read_to_string(workspace_root().join(path)).unwrap();
    let examples: Vec<Example> = examples(&map_ports(&page, &mut mapping));
    assert!(!examples.is_empty(), "{path} has no examples");
    let endpoints: String =
        cluster.map_or_else(|| map_ports("127.0.0.1:7101", &mut mapping), Cluster::endpoints);

    let (home, results) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let file =
        |index: usize, extension: &str| format!("{}/{index}.{extension}", results.path().display());
    let mut script =
        format!("export KV_ENDPOINTS={endpoints}\n{}\n", map_ports(setup, &mut mapping));
    for (index, Example { command, .. }) in examples.iter().enumerate() {
        let (output, status) = (file(index, "output"), file(index, "status"));
        // Background jobs write to the shell's log, which is shown if the test fails.
        let redirect =
            if command.ends_with('&') { String::new() } else { format!(">'{output}' 2>&1") };
        // The subshell restores `$?` for the next command.
        script += &format!(
            "{{ {command}\n}} {redirect}\n_status=$?; echo $_status >'{status}'; (exit $_status)\n"
        );
    }
    let script_path: PathBuf = results.path().join("session.sh");
    fs::write(&script_path, script).unwrap();
    let mut shell = Shell::start(&script_path, home.path());

    let mut failures = String::new();
    for (index, Example { command, expected }) in examples.iter().enumerate() {
        let status: Option<u8> = wait_for_status(&mut shell, &file(index, "status"));
        let output: Vec<u8> = fs::read(file(index, "output")).unwrap_or_default();
        // Bash reports a killed background job during whichever command happens to run next.
        let printed: String = String::from_utf8_lossy(&output)
            .split_inclusive('\n')
            .filter(|line| !(line.contains("session.sh: ") && line.contains(" Killed ")))
            .collect();
        let is_status_allowed = status.is_some_and(|code| code == 0 || !expected.trim().is_empty());
        let is_output_allowed = command.ends_with('&') || output_matches(expected, &printed);
        if !is_status_allowed || !is_output_allowed || printed.contains(NOT_INSTALLED) {
            failures += &format!(
                "\n$ {command}\nexpected:\n{expected}printed (exit code {status:?}):\n{printed}"
            );
        }
        if status.is_none() {
            break;
        }
    }
    assert!(failures.is_empty(), "{path}:{failures}");
    assert!(
        !shell.0.log().contains(NOT_INSTALLED),
        "{path}: the setup or a background job lacks a program"
    );
}

/// Returns the exit code in `file`, or `None` if the command hangs or the shell exits first.
fn wait_for_status(shell: &mut Shell, file: &str) -> Option<u8> {
    let deadline: Instant = Instant::now() + COMMAND_TIMEOUT;
    loop {
        let has_exited: bool = shell.0.child().try_wait().unwrap().is_some();
        let status: Option<u8> = fs::read_to_string(file).unwrap_or_default().trim().parse().ok();
        if status.is_some() || has_exited || Instant::now() > deadline {
            return status;
        }
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn every_example_is_run_or_says_why_not() {
    let root: PathBuf = workspace_root();
    let tests = concat!(
        include_str!("guide.rs"),
        include_str!("internals.rs"),
        include_str!("operating.rs")
    );
    let top_level = fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().path());
    let files = top_level.chain(kv_tests::content(&root.join("docs")).into_keys());
    let mut uncovered: Vec<String> = Vec::new();
    for file in files.filter(|file| file.extension().is_some_and(|extension| extension == "md")) {
        let path: &str = file.strip_prefix(&root).unwrap().to_str().unwrap();
        for block in blocks(&fs::read_to_string(&file).unwrap()) {
            let is_covered: bool = if block.is_in_session() {
                tests.contains(&format!("\"{path}\""))
            } else if let Some(test) = block.comment.strip_prefix("tested by ") {
                root.join(test).exists()
            } else {
                matches!(block.language, "text" | "mermaid")
                    || block.comment.starts_with("not run: ")
            };
            if !is_covered {
                uncovered.push(format!("{path}: {}", block.lines.first().unwrap_or(&"")));
            }
        }
    }
    assert!(uncovered.is_empty(), "no test runs these examples:\n{}", uncovered.join("\n"));
}

#[test]
fn only_elisions_ids_and_spacing_may_differ() {
    assert!(output_matches("ok, version 471298447643246592\n", "ok,  version 471298447643246593"));
    assert!(output_matches("a\n...\nc ... e\n", "a\nc d e\n"));
    for (expected, printed) in
        [("70", "71"), ("", "error"), ("a", "a b"), ("a ... a", "a"), ("... b ... a", "a b")]
    {
        assert!(!output_matches(expected, printed), "{expected:?} matches {printed:?}");
    }
}
