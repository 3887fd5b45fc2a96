//! A real Prometheus with the generated rules and the queries of the boards.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::Run;
use kv_tests::{build, ports, scaled, wait, workspace_root};
use serde_json::{Value, json};

use super::{get, put, repeat};

const ALERT_TESTS: &str = include_str!("alerts_test.yml");

fn promtool(line: &str) -> Run {
    Run::new(Command::new("promtool")).line(line)
}

/// Writes the files, and returns the rules.
fn generate(dir: &Path) -> String {
    Run::new(build::kv_node()).arg("monitoring").arg(dir).succeeds();
    fs::read_to_string(dir.join("alerts.yml")).unwrap()
}

/// The rows of the tables in the manual that begin with one of these.
fn documented(beginnings: &[&str]) -> BTreeSet<String> {
    let page = fs::read_to_string(workspace_root().join("docs/monitoring.md")).unwrap();
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
    rows.filter(|row| beginnings.iter().any(|it| row.starts_with(it))).map(String::from).collect()
}

#[test]
fn each_alert_has_advice_and_a_test() {
    let dir = tempfile::tempdir().unwrap();
    let rules = generate(dir.path());
    let names: BTreeSet<&str> =
        rules.lines().filter_map(|it| it.strip_prefix("  - alert: ")).collect();
    assert_eq!(names, documented(&["Kv"]).iter().filter_map(|row| row.split('`').next()).collect());
    assert_eq!(
        names,
        ALERT_TESTS.split("alertname=\"").skip(1).filter_map(|it| it.split('"').next()).collect()
    );
}

#[test]
#[ignore = "needs promtool"]
fn each_alert_fires_in_its_test() {
    let dir = tempfile::tempdir().unwrap();
    generate(dir.path());
    fs::write(dir.path().join("tests.yml"), ALERT_TESTS).unwrap();
    promtool("test rules tests.yml").current_dir(&dir).succeeds();
}

#[test]
#[ignore = "needs promtool"]
fn the_scrape_configuration_in_the_manual_is_valid() {
    let page: String = fs::read_to_string(workspace_root().join("docs/monitoring.md")).unwrap();
    let example: &str = page.split("```").find_map(|block| block.strip_prefix("yaml\n")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    generate(&dir.path().join("monitoring"));
    for (name, content) in [("prometheus.yml", example), ("ca.crt", ""), ("token", "")] {
        fs::write(dir.path().join(name), content).unwrap();
    }
    promtool("check config prometheus.yml").current_dir(&dir).succeeds();
}

/// The rows that the manual must have for these metrics.
fn rows(metrics: &str) -> BTreeSet<String> {
    let row = |family: &str| {
        let mut lines = family.lines();
        let ((name, help), kind) =
            (lines.next()?.split_once(' ')?, lines.next()?.rsplit(' ').next()?);
        let labels = lines.next()?.split(['{', ',']).filter_map(|it| Some(it.split_once('=')?.0));
        let labels: Vec<&str> = labels.filter(|label| *label != "le").collect();
        Some(format!("{name}` | {kind} | {} | {help} |", labels.join(", ")))
    };
    metrics.split("# HELP ").filter_map(row).collect()
}

fn start_prometheus(dir: &Path, address: &str, targets: &[String]) -> Process {
    // The unit tests of the rules cover their times.
    let time = scaled("for: 1s", "for: 1m");
    fs::write(dir.join("alerts.yml"), generate(dir).replace("for: 1m", time)).unwrap();
    let config = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "rule_files": ["alerts.yml"],
        "scrape_configs": [{ "job_name": "shop", "static_configs": [{ "targets": targets }] }],
    });
    fs::write(dir.join("config.yml"), config.to_string()).unwrap();
    let mut command = Command::new("prometheus");
    command.args([
        "--config.file=config.yml",
        "--storage.tsdb.path=data",
        "--web.listen-address",
        address,
    ]);
    command.current_dir(dir);
    Process::start(command, &dir.join("log"))
}

/// Waits until a query has a result that is a number.
#[track_caller]
fn wait_for(prometheus: &str, query: &str) {
    let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
    wait::until(query, || {
        let answer: Value =
            get(prometheus, &format!("/api/v1/query?query={encoded}"))?.parse().ok()?;
        answer["data"]["result"].as_array()?.iter().any(|it| it["value"][1] != "NaN").then_some(())
    });
}

#[test]
fn the_metrics_are_those_of_the_manual_and_no_label_grows() {
    let cluster = Cluster::builder(3).frontends().start();
    let admin = format!("127.0.0.1:{}", cluster.ports(0).admin);
    let idle = get(&admin, "/metrics").unwrap();
    // Some are only on the meta leader.
    let scrape = |at| get(&format!("127.0.0.1:{}", cluster.ports(at).admin), "/metrics").unwrap();
    let all: BTreeSet<String> = (0..3).flat_map(|at| rows(&scrape(at))).collect();
    assert_eq!(all, documented(&["kv_", "process_"]));
    for number in 0..50 {
        let client = cluster.client().on_behalf_of(&format!("user-{number}"));
        client.get(format!("key-{number}")).unwrap();
        put(&client, number);
    }
    assert_eq!(get(&admin, "/metrics").unwrap().lines().count(), idle.lines().count());
}

#[test]
#[ignore = "needs prometheus and promtool"]
fn three_nodes_are_scraped_all_panels_find_data_and_a_death_is_an_alert() {
    let mut cluster = Cluster::builder(3).frontends().start();
    let admins = [0, 1, 2].map(|at| format!("127.0.0.1:{}", cluster.ports(at).admin));
    let prometheus = &format!("127.0.0.1:{}", ports::free(1)[0]);
    let dir = cluster.path("prometheus");
    let _server = start_prometheus(&dir, prometheus, &admins);
    promtool("check metrics").input(get(&admins[0], "/metrics").unwrap()).succeeds();
    for number in 0..50 {
        cluster.client().get(format!("key-{number}")).unwrap();
    }
    let _load = repeat(&cluster.client(), put);
    wait_for(prometheus, r#"sum(up) == 3 and sum(kv_requests_total{op="get", result="ok"}) >= 50"#);
    for board in ["overview.json", "detail.json"] {
        let board: Value = fs::read_to_string(dir.join(board)).unwrap().parse().unwrap();
        for panel in board["panels"].as_array().unwrap() {
            let query =
                panel["targets"][0]["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
            wait_for(
                prometheus,
                &query.replace("$job", "shop").replace("$instance", ".*").replace("$shard", ".*"),
            );
        }
    }
    wait_for(prometheus, r#"absent(ALERTS{alertstate="firing"})"#);
    cluster.kill(2);
    let down = format!(r#""KvNodeDown", instance="{}""#, admins[2]);
    let alerts = [&down, r#""KvPeerUnreachable", peer="n3""#, r#""KvNoReserve""#];
    if scaled(false, true) {
        wait_for(prometheus, "count_over_time(ALERTS{alertname=\"KvNodeDown\"}[1m]) > 30");
    }
    for alert in alerts {
        wait_for(prometheus, &format!(r#"ALERTS{{alertstate="firing", alertname={alert}}}"#));
    }
}
