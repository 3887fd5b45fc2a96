//! No tool of this release or of the last one can tell that a string is stored in chunks.

use std::process::{Command, Output};

use kv_tests::build;
use kv_tests::cluster::Cluster;

#[test]
fn tools_read_chunked_strings() {
    check(build::kv);
}

pub(super) fn check(program: impl Fn() -> Command) {
    let cluster = Cluster::start(1);
    let kv = |line: &str| -> String {
        let mut command: Command = program();
        command.current_dir(cluster.path("")).args(["--endpoints", &cluster.endpoints()]);
        let output: Output = command.args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line:.60}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    // The padding differs from chunk to chunk, and needs no quoting in any format.
    let padding: String = (0..12_000).map(|number: u32| format!("{number:05}")).collect();
    kv("feed on");
    kv("index create by-name --prefix doc/ --path $.name:text");
    kv(&format!("put doc/1 {{\"padding\":\"{padding}\",\"name\":\"old\"}}"));
    let before: serde_json::Value = serde_json::from_str(&kv("--output json get doc/1")).unwrap();
    kv("string set-range doc/1 12 first");
    kv(&format!("string set-range doc/1 {} new", 22 + padding.len()));
    let padding: String = format!("first{}", &padding[5..]);
    assert!(kv("get doc/1") == format!("{{\"padding\":\"{padding}\",\"name\":\"new\"}}\n"));
    assert_eq!([kv("index find by-name new"), kv("index find by-name")], ["doc/1\n"; 2]);
    kv("index create later --prefix doc/ --path $.name:text");
    assert_eq!(kv("index find later new"), "doc/1\n");

    kv("backup all.kvb");
    kv("restore all.kvb --only default --into copy");
    let version: String = before["version"].to_string().replace('"', "");
    for line in [
        "scan --prefix doc/",
        "export",
        "--keyspace copy get doc/1",
        &format!("watch doc/1 --after {version} --count 1"),
    ] {
        assert!(kv(line).contains(&padding), "{line}");
    }

    // An import locks the keys of collections, and so fetches what they replace.
    kv("keyspace create lists");
    kv("--keyspace lists list push-back doc/1 element");
    kv("--keyspace lists export lists.jsonl");
    kv("import lists.jsonl");
    assert_eq!(kv("type doc/1"), "list\n");
}
