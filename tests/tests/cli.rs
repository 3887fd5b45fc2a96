//! The command line as scripts see it: standard output, standard error, exit codes.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Stdio;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::Run;
use kv_tests::{build, ports, wait};
use serde_json::{Value as Json, json};

#[test]
fn dev_cluster_explains_how_to_connect_and_removes_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let ports = ports::free(4);
    let options = format!("dev --base-port {} --redis 127.0.0.1:{}", ports[0], ports[3]);
    let mut command = build::kv_node();
    command.args(options.split(' ')).stdout(Stdio::piped());
    let mut dev = Process::start(command, &dir.path().join("log"));
    let stdout = dev.child().stdout.take().unwrap();
    let mut greeting = BufReader::new(stdout).lines().map(Result::unwrap);
    let data = greeting.find_map(|line| {
        let (_, rest) = line.split_once("data: ")?;
        Some(rest.split_once(" (temporary")?.0.to_owned())
    });
    let endpoints = format!("--endpoints 127.0.0.1:{}", ports[0]);
    assert!(greeting.any(|line| line.contains(&format!("{endpoints} put"))));
    assert_eq!(dev.log(), "", "the hints stand alone");

    Run::new(build::kv()).line(&endpoints).line("put k v").succeeds();
    Run::new(build::kv()).line(&endpoints).line("get k").succeeds().prints("v\n");
    assert!(dev.signal("INT").success(), "Ctrl-C ends it well");
    assert!(!Path::new(&data.unwrap()).exists(), "the temporary directory is removed");
}

#[test]
fn commands_answer_by_output_and_exit_code() {
    let cluster = Cluster::start(1);
    let check = |line: &str, code: i32, stdout: &str| {
        let printed = cluster.kv(line).exits(code).prints(stdout);
        assert_eq!(printed.stderr.is_empty(), code == 0, "{line}: {}", printed.stderr);
    };
    let json = |line: &str, code: i32| cluster.kv("--output json").line(line).exits(code).json();
    cluster.kv("put k v").succeeds();
    check("get k", 0, "v\n");
    check("get missing", 1, "");
    check("cas k other w", 1, "");
    check("get k", 0, "v\n");
    cluster.kv("cas k v w").succeeds();
    check("get k", 0, "w\n");
    cluster.kv("cas --absent new 1").succeeds();
    check("cas --absent new 2", 1, "");
    check("get new", 0, "1\n");
    check("delete new", 0, "deleted\n");
    check("delete new", 1, "");
    let said = cluster.kv("put empty").arg("").succeeds().stdout;
    let version = said.strip_prefix("ok, version ").and_then(|it| it.trim_end().parse().ok());
    assert!(version.is_some_and(|version: u64| version > 0), "{said}");
    check("get empty", 0, "\n");

    let found = json("get k", 0);
    let version = version_in(&found);
    assert_eq!(found, json!({ "key": "k", "value": "w", "version": version.to_string() }));
    let cas = format!("cas --version {version} k x");
    let applied = json(&cas, 0);
    assert_eq!(applied["applied"], json!(true));
    assert!(version_in(&applied) > version);
    assert_eq!(json(&cas, 1)["applied"], json!(false));
    let missing = json!({ "key": "missing", "value": null, "version": null });
    assert_eq!(json("get missing", 1), missing);
    assert_eq!(json("delete k", 0), json!({ "key": "k", "existed": true }));
}

/// The version in an answer: text, for many readers of JSON would round the number.
fn version_in(answer: &serde_json::Value) -> u64 {
    answer["version"].as_str().unwrap().parse().unwrap()
}

#[test]
fn bytes_that_are_no_text_go_in_and_out_unchanged() {
    let cluster = Cluster::start(1);
    cluster.kv("put bytes").arg(OsStr::from_bytes(b"\xff\xfe\n")).succeeds();
    assert_eq!(cluster.kv("get bytes").output().stdout, b"\xff\xfe\n\n");
    assert_eq!(
        cluster.kv("--output json get bytes").succeeds().json()["value"],
        json!({ "b64": "//4K" })
    );
}

#[test]
fn the_status_names_every_node_and_shard() {
    let mut cluster = Cluster::start(3);
    let ask =
        |cluster: &Cluster| cluster.kv_via(&[0], "--output json cluster status").succeeds().json();
    let leads = |node: &Json| node["leads"].as_array().unwrap().len();
    // A new cluster is still moving its leaders to one node.
    let status = wait::until("one leader of each group", || {
        let status = ask(&cluster);
        let led_count: usize = status["nodes"].as_array().unwrap().iter().map(leads).sum();
        (led_count == 17 && status["shards_without_leader"] == json!([])).then_some(status)
    });
    assert_eq!(status["shard_count"], json!(16));
    cluster.kill(2);
    let status = ask(&cluster);
    let reachable: Vec<_> =
        status["nodes"].as_array().unwrap().iter().map(|node| node["reachable"].clone()).collect();
    assert_eq!(reachable, [json!(true), json!(true), json!(false)]);
}

#[test]
fn mistakes_and_missing_clusters_change_nothing() {
    let cluster = Cluster::builder(1).prepare();
    for (line, code) in [
        ("nonsense", 2),
        ("put only-a-key", 2),
        ("cas k new", 2),
        ("cas --absent --version 1 k new", 2),
        ("--endpoints no:port get k", 2),
        ("--timeout 1 put k v", 3),
        ("--timeout 1 get k", 3),
        ("--timeout 1 cluster status", 3),
    ] {
        let printed = cluster.kv(line).exits(code).prints("");
        assert!(!printed.stderr.is_empty(), "{line}");
    }
}

#[test]
fn a_closed_pipe_is_no_reason_to_panic() {
    let mut command = build::kv();
    command.arg("--help").stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut help = command.spawn().unwrap();
    drop(help.stdout.take());
    let output = help.wait_with_output().unwrap();
    assert!(!String::from_utf8_lossy(&output.stderr).contains("panic"));

    let cluster = Cluster::start(1);
    cluster.client().put("k", "v".repeat(1_000_000)).unwrap();
    let mut command = cluster.kv("get k").into_command();
    let mut get = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut first = [0; 10];
    get.stdout.take().unwrap().read_exact(&mut first).unwrap();
    let output = get.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.stderr.is_empty());
}

#[test]
fn a_write_without_an_answer_has_an_unknown_outcome() {
    let mut cluster = Cluster::start(1);
    let mut command = cluster.kv("--timeout 4").into_command();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut prompt = command.spawn().unwrap();
    let mut stdin = prompt.stdin.take().unwrap();
    let mut lines = BufReader::new(prompt.stdout.take().unwrap()).lines();
    writeln!(stdin, "put k one").unwrap();
    assert!(lines.next().unwrap().unwrap().starts_with("ok, version "));
    cluster.node(0).pause();
    writeln!(stdin, "put k two").unwrap();
    drop(stdin);
    let output = prompt.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{stderr}");
    assert!(stderr.contains("outcome unknown: request "), "{stderr}");
    assert!(stderr.contains("Retrying this put is safe"), "{stderr}");
}

#[test]
fn the_help_of_the_health_check_omits_server_options() {
    let help = Run::new(build::kv_node()).line("health --help").succeeds().stdout;
    assert!(help.contains("--live") && help.contains("--tls <DIR>"), "{help}");
    assert!(!help.contains("--audit") && !help.contains("--allow-plain"), "{help}");
}

#[test]
fn a_strict_keyspace_ignores_the_quorum_as_the_help_says() {
    let cluster = Cluster::start(1);
    cluster.kv("--quorum 3 put k v").succeeds();
    let help = cluster.kv("--help").succeeds().stdout;
    assert!(single_spaced(&help).contains("Ignored for strict keyspaces"), "{help}");
}

#[test]
fn the_role_list_quotes_a_prefix_only_where_needed() {
    let cluster = Cluster::start(1);
    let script: &str = "role add shop\nrole grant shop write default --prefix order/\n\
                        role grant shop read default --prefix 'a '\nrole list\n";
    let list = cluster.kv("").input(script).succeeds().stdout;
    for row in ["ROLE PERMISSION KEYSPACE", "shop write default order/", "shop read default $'a '"]
    {
        assert!(single_spaced(&list).contains(row), "{list}");
    }
}

fn single_spaced(text: &str) -> String {
    text.split_whitespace().collect::<Vec<&str>>().join(" ")
}
