//! Every command of `kv` honours or reports the global options that choose its data.
//!
//! The commands come from the reference page, which is generated from their definitions.

use std::collections::BTreeSet;

use kv_tests::build;
use kv_tests::cluster::Cluster;
use kv_tests::run::{Printed, Run};

const REFERENCE: &str = include_str!("../../docs/reference/cli.md");

/// A valid command line for each command.
fn command_lines(sibling_token: &str) -> Vec<String> {
    let usages = REFERENCE.lines().filter_map(|line| line.strip_prefix("Usage: kv "));
    let leaves = usages.filter(|usage| !usage.ends_with("<COMMAND>") && !usage.starts_with('['));
    let lines: Vec<String> = leaves.map(|usage| command_line(usage, sibling_token)).collect();
    assert!(lines.len() > 140);
    lines
}

fn command_line(usage: &str, sibling_token: &str) -> String {
    let usage = usage.replace("<--field <FIELD:TYPE>|--path <PATH:TYPE>>", "--field f:text");
    let usage = usage.replace("<KEY|--prefix <PREFIX>>", "<KEY>").replace("[-- <COMMAND>...]", "");
    let words = usage.split_whitespace().map(|word| match word.trim_end_matches("...") {
        "<ID>" if usage.starts_with("lease") => "0-9f86d081884c7d65",
        "<ID>" if usage.starts_with("outcome") => "s3-17-00000000deadbeef-4-9-2dde84a8",
        "<TOKEN>" if usage.starts_with("siblings") => sibling_token,
        "<LOGIC>" => "and",
        "<PERMISSION>" => "read",
        "<SHELL>" => "bash",
        "<END>" | "<TIME>" | "<WHEN>" => "10s",
        "<HOST:PORT>" => "127.0.0.1:1",
        "<URL>" => "redis://127.0.0.1:1",
        "<COMMAND>" => "true",
        "<NAME>" => "name",
        "[DIR|FILE|URL]" | "[KEY]" | "[ZONE]" | "[VALUE]" => "1",
        word if word.starts_with('[') => "",
        word if word.contains(['<', '>']) => "1",
        word => word,
    });
    words.collect::<Vec<&str>>().join(" ")
}

#[test]
#[ignore = "slow"]
fn no_command_silently_ignores_the_keyspace_or_a_fencing_token() {
    let cluster = Cluster::builder(1).options(&["--shards", "1"]).start();
    let help = cluster.kv("whoami --help").succeeds().stdout;
    let first_words =
        help.lines().filter_map(|line| line.strip_prefix("      --")?.split(' ').next());
    let mut global: BTreeSet<&str> = first_words.filter(|name| !name.starts_with("tls")).collect();
    // These choose the cluster, the user, the consistency or the form of the output.
    for name in
        ["endpoints", "profile", "user", "secret-file", "token", "quorum", "timeout", "output"]
    {
        global.remove(name);
    }
    assert_eq!(global, ["guard", "keyspace"].into(), "a new option needs a case here");

    let run = |option: &str, line: &str| {
        // Some commands would run for ever.
        let limit = if line.starts_with("top") { "--count 1" } else { "" };
        let script = format!(
            "HOME=$PWD XDG_CONFIG_HOME=$PWD timeout 20 kv {option} {line} {limit} </dev/null"
        );
        Printed::from(&cluster.shell(&script).output()).all()
    };
    cluster
        .kv("")
        .input("keyspace create carts --eventual --replicas 1 --siblings\nuse carts\nput a 1\n")
        .succeeds();
    let siblings = cluster.kv("--keyspace carts siblings get a --output json").succeeds().json();
    let token = siblings["token"].as_str().unwrap();
    let mut ignored: Vec<String> = Vec::new();
    cluster.kv("lock job -- true").succeeds();
    let state = || {
        let lines =
            "keys\nkeyspace list\nindex list\nfeed status\nuser list\nrole list\nlease list\n";
        Printed::from(&cluster.kv("").input(lines).output()).stdout
    };
    let before = state();
    for line in command_lines(token).iter().filter(|line| {
        !["watch", "bench", "verify", "elect"].iter().any(|endless| line.starts_with(endless))
    }) {
        let output = run("--guard job:1", line);
        assert_eq!(state(), before, "{line}: {output}");
    }
    for line in command_lines(token) {
        let output = run("--keyspace nowhere", &line);
        if !output.contains("nowhere") {
            ignored.push(format!("{line}: {output}"));
        }
    }
    assert!(ignored.is_empty(), "{}", ignored.join("\n"));
}

#[test]
fn the_server_does_not_echo_the_credentials_in_a_mistyped_destination() {
    let directory = tempfile::tempdir().unwrap();
    for words in [
        "--backup-to s3:/key:hunter2@bucket/p",
        "--backup-to u:hunter2@127.0.0.1:/dir",
        "s3://key:hunter2@bucket",
    ] {
        let start = Run::new(build::kv_node())
            .line("start --data-dir data --listen 127.0.0.1:0")
            .line(words);
        let printed = start.current_dir(&directory).exits(2).all();
        assert!(printed.contains("***@") && !printed.contains("hunter2"), "{printed}");
    }
}
