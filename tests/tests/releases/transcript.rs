//! Transcripts: shell commands with their standard output and exit codes. `tests/fixtures/README.md` describes the
//! format.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use kv_tests::cluster::{Cluster, Ports};
use kv_tests::redis::Connection;
use kv_tests::release::fixture;
use kv_tests::run::{Printed, Run};
use kv_tests::{build, http, ports, require, wait};
use serde_json::Value as Json;

/// The words that transcripts have beside the programs. `redis-cli` adds the time of a slow command.
const FUNCTIONS: &str = r#"
    http() { curl --silent --noproxy '*' --write-out '\n%{http_code}\n' "$@" | grep -av '^$'; }
    redis() { redis-cli --no-raw ${KV_TLS_CA:+--tls --cacert "$KV_TLS_CA"} -p "$REDIS" "$@" | grep -v '^([0-9.]*s)$'; }
    kv_as() { KV_TOKEN= KV_PASSWORD="password of $1" kv --user "$@"; }
    member() { grep -o "\"$1\":\"[^\"]*\"" response | head -n 1 | cut -d '"' -f 4; }
"#;

/// As the last expected line of a response: the rest, such as an endless stream, is not read.
const MORE: &str = "...";

/// A command with what is expected of it.
#[derive(Debug, Default)]
struct Step {
    command: String,
    input: String,
    output: Vec<String>,
    code: i32,
}

fn steps(text: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = vec![];
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(command) = line.strip_prefix("$ ") {
            steps.push(Step { command: command.to_owned(), ..Step::default() });
            continue;
        }
        let step = steps.last_mut().unwrap();
        if let Some(line) = line.strip_prefix("< ") {
            step.input += &format!("{line}\n");
        } else if let Some(code) = line.strip_prefix("exit ") {
            step.code = code.parse().unwrap();
        } else {
            step.output.push(line.to_owned());
        }
    }
    steps
}

/// Returns true if a text is as expected, where `#` stands for a number.
fn fits_text(expected: &str, actual: &str) -> bool {
    let Some((before, behind)) = expected.split_once('#') else { return expected == actual };
    actual.strip_prefix(before).is_some_and(|rest| {
        let number = rest.len() - rest.trim_start_matches(|it: char| it.is_ascii_digit()).len();
        number > 0 && fits_text(behind, &rest[number..])
    })
}

/// Returns true if everything expected is there. An object may have more keys.
fn fits_json(expected: &Json, actual: &Json) -> bool {
    match (expected, actual) {
        (Json::String(expected), Json::String(actual)) => fits_text(expected, actual),
        (Json::Array(expected), Json::Array(actual)) => {
            expected.len() == actual.len()
                && expected.iter().zip(actual).all(|(expected, actual)| fits_json(expected, actual))
        }
        (Json::Object(expected), Json::Object(actual)) => expected
            .iter()
            .all(|(key, expected)| actual.get(key).is_some_and(|it| fits_json(expected, it))),
        (expected, actual) => expected == actual,
    }
}

fn fits(expected: &str, actual: &str) -> bool {
    match serde_json::from_str(expected) {
        Ok(expected @ Json::Object(_)) => {
            serde_json::from_str(actual).is_ok_and(|actual| fits_json(&expected, &actual))
        }
        _ => fits_text(expected, actual),
    }
}

/// The last version in an output.
fn version_in(output: &str) -> Option<String> {
    let mut numbers = output.split(|it: char| !it.is_ascii_digit());
    numbers.rfind(|number| number.len() >= 15).map(str::to_owned)
}

/// The state that the steps of one transcript share.
struct Session<'a> {
    cluster: &'a Cluster,
    /// The node whose frontends get the requests.
    at: usize,
    variables: Vec<(&'a str, String)>,
    directory: &'a Path,
    redis: Option<Connection>,
}

impl Session<'_> {
    fn shell(&self, script: &str) -> Run {
        let search_path =
            format!("{}:{}", build::directory().display(), std::env::var("PATH").unwrap());
        let mut command = build::isolated("sh");
        command.arg("-c").arg(format!("{FUNCTIONS}{script}")).current_dir(self.directory);
        command.env("PATH", search_path).env("KV_ENDPOINTS", self.cluster.endpoints());
        command.env("XDG_CONFIG_HOME", self.directory).envs(&self.cluster.kv_env);
        command.envs(self.variables.iter().cloned());
        Run::new(command)
    }

    /// Sends the request of a step that starts with `@`, and returns the lines of the response.
    fn request(&mut self, words: &str, input: &str, lines_max: usize) -> String {
        // The shell does the quoting and the substitutions.
        let expanded = self.shell(&format!("printf '%s\\0' {words}")).succeeds().stdout;
        let words: Vec<&str> = expanded.split_terminator('\0').collect();
        let Ports { http, admin, etcd, .. } = self.cluster.ports(self.at);
        let send = |port, request: String, args| send_http(port, &request, args, input, lines_max);
        let response = match &words[..] {
            ["redis", command @ ..] => {
                let connection = self.redis.get_or_insert_with(|| self.cluster.redis(self.at));
                let reply = connection.ask(command);
                if reply.is_empty() { "(empty)".to_owned() } else { reply.join(" ") }
            }
            ["http", method, path, args @ ..] => send(http, format!("{method} {path}"), args),
            ["admin", method, path, args @ ..] => send(admin, format!("{method} {path}"), args),
            ["etcd", call, args @ ..] => send(etcd, format!("POST /v3/{call}"), args),
            _ => panic!("unknown step: {words:?}"),
        };
        fs::write(self.directory.join("response"), &response).unwrap();
        response
    }
}

/// Returns the status, followed by the lines of the body that are not empty. An argument is the body if it is a JSON
/// object, and otherwise a header.
fn send_http(port: u16, request: &str, args: &[&str], input: &str, lines_max: usize) -> String {
    let (json, headers): (Vec<&str>, Vec<&str>) = args.iter().partition(|arg| arg.starts_with('{'));
    let headers: String = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    let body = json.first().copied().unwrap_or_else(|| input.trim_end_matches('\n'));
    let stream = http::send(("127.0.0.1", port), request, &headers, body.as_bytes()).unwrap();
    stream.set_read_timeout(Some(wait::PATIENCE)).unwrap();

    let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
    let status = lines.next().unwrap().split(' ').nth(1).unwrap().to_owned();
    let body = lines.skip_while(|header| !header.is_empty()).filter(|line| !line.is_empty());
    let response: Vec<String> = [status].into_iter().chain(body).take(lines_max).collect();
    response.join("\n")
}

#[track_caller]
fn run(path: &Path, cluster: &Cluster, at: usize, variables: Vec<(&str, String)>) {
    let steps = steps(&fs::read_to_string(path).unwrap());
    assert!(steps.len() > 3, "the commands are found");
    let nobody = format!("127.0.0.1:{}", ports::free(1)[0]);
    let directory = tempfile::tempdir().unwrap();
    let mut session = Session { cluster, at, variables, directory: directory.path(), redis: None };
    let mut version = String::new();
    for mut step in steps {
        let filled = |text: &str| text.replace("{version}", &version).replace("{nobody}", &nobody);
        let (command, input) = (filled(&step.command), filled(&step.input));
        let printed = if let Some(words) = command.strip_prefix('@') {
            let has_more = step.output.pop_if(|line| line == MORE).is_some();
            let lines_max = if has_more { step.output.len() } else { usize::MAX };
            Printed { stdout: session.request(words, &input, lines_max), stderr: String::new() }
        } else {
            let output = session.shell(&command).input(input).output();
            let printed = Printed::from(&output);
            assert_eq!(output.status.code(), Some(step.code), "{step:?}: {}", printed.all());
            printed
        };
        let lines: Vec<_> = printed.stdout.lines().collect();
        let is_same = lines.len() == step.output.len()
            && step.output.iter().zip(&lines).all(|(expected, line)| fits(expected, line));
        assert!(is_same, "{}: {step:#?} printed\n{}", path.display(), printed.all());
        version = version_in(&printed.stdout).unwrap_or(version);
    }
}

/// Runs a transcript below `tests/fixtures`, with all nodes as the endpoints of `kv`.
#[track_caller]
pub(super) fn check(path: &str, cluster: &Cluster) {
    check_with(path, cluster, &[]);
}

/// Like [`check`], with more environment variables.
#[track_caller]
pub(super) fn check_with(path: &str, cluster: &Cluster, variables: &[(&str, String)]) {
    let mut all = vec![release_folder(path)];
    all.extend_from_slice(variables);
    run(&fixture(path), cluster, 0, all);
}

/// Runs a transcript below `tests/fixtures` that uses `curl` and `redis-cli`, against the first node.
#[track_caller]
pub(super) fn check_with_tools(path: &str, cluster: &Cluster) {
    require_tools();
    check_at_node(&fixture(path), cluster, 0, &[release_folder(path)]);
}

/// The variable by which a transcript finds the other files of its release.
fn release_folder(path: &str) -> (&'static str, String) {
    let (release, _) = path.split_once('/').unwrap();
    ("FIXTURES", fixture(release).display().to_string())
}

/// A missing tool would only show as missing output, because the functions pipe theirs.
#[track_caller]
pub(super) fn require_tools() {
    require("curl");
    require("redis-cli");
}

/// Runs a transcript whose clients all connect to one node.
#[track_caller]
pub(super) fn check_at_node(
    path: &Path,
    cluster: &Cluster,
    at: usize,
    variables: &[(&str, String)],
) {
    let authority = cluster.kv_env.get("KV_TLS_CA");
    let scheme = if authority.is_some() { "https" } else { "http" };
    let Ports { redis, http, admin, .. } = cluster.ports(at);
    let mut all = vec![
        ("KV_ENDPOINTS", cluster.address(at)),
        ("REDIS", redis.to_string()),
        ("KV", format!("{scheme}://127.0.0.1:{http}/v1")),
        ("ADMIN", format!("{scheme}://127.0.0.1:{admin}")),
        ("CERTS", cluster.path("certs").display().to_string()),
    ];
    all.extend(authority.map(|file| ("CURL_CA_BUNDLE", file.clone())));
    all.extend_from_slice(variables);
    run(path, cluster, at, all);
}

#[test]
fn more_keys_fit_and_other_values_do_not() {
    assert!(fits("ok, version #", "ok, version 12") && !fits("ok, version #", "ok, version "));
}
