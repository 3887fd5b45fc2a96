//! Four faults, each of which `kv why-slow`, `kv doctor` and the dashboard must name.

use std::fs;
use std::process::Command;
use std::thread;
use std::time::Duration;

use kv_client::blocking::Client;
use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::run::{Printed, Run};
use kv_tests::{require, wait};

use super::{get, put, repeat};

/// The dashboard of a node, within its own network namespace.
const DASHBOARD: &str = "127.0.0.1:7100";
/// A key that would be markup in a page, and would clear a terminal.
const HOT: &str = "<u>hot\x1b[2J";

fn wait_until_healthy(cluster: &Cluster) {
    wait::until("no warning", || {
        cluster.kv_via(&[0], "doctor").output().status.success().then_some(())
    });
}

/// Waits until `kv why-slow`, `kv doctor` and the dashboard's `overview` all name the cause.
fn wait_until_named(cluster: &Cluster, cause: &str, overview: impl Fn() -> Option<String> + Sync) {
    let why_slow = || Some(Printed::from(&cluster.kv_via(&[0], "why-slow").output()).stdout);
    let doctor = || {
        let output = cluster.kv_via(&[0], "doctor").output();
        (!output.status.success()).then(|| Printed::from(&output).stdout)
    };
    let views: [&(dyn Fn() -> Option<String> + Sync); 3] = [&why_slow, &doctor, &overview];
    thread::scope(|scope| {
        for view in views {
            scope.spawn(|| wait::until(cause, || view()?.find(cause)));
        }
    });
}

/// The same for a cluster in network namespaces. Returns the page once it shows the cause too.
fn page_that_names(cluster: &Cluster, cause: &str) -> String {
    wait_until_named(cluster, cause, || cluster.hosts().on(0, || get(DASHBOARD, "/overview")));
    wait::until("the page", || Some(page(cluster)).filter(|page| page.contains(cause)))
}

/// The dashboard as Chromium has made it.
fn page(cluster: &Cluster) -> String {
    let mut command = Command::new("chromium");
    command.args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]);
    command.args(["--enable-logging=stderr", "--virtual-time-budget=900", "--dump-dom"]);
    command.arg(format!("--user-data-dir={}", cluster.path("profile").display()));
    command.arg(format!("http://{DASHBOARD}/"));
    let printed = Printed::from(&Run::new(cluster.hosts().command(0, &command)).output());
    assert!(!printed.stderr.contains("CONSOLE"), "{}", printed.stderr);
    printed.stdout
}

/// Delays each sync of a node's log, for as long as the result is kept.
fn slow_down(cluster: &mut Cluster, at: usize) -> Process {
    let tasks = format!("/proc/{}/task", cluster.node(at).child().id());
    let mut threads = fs::read_dir(tasks).unwrap().flatten();
    let is_log = |it: &fs::DirEntry| {
        fs::read_to_string(it.path().join("comm")).is_ok_and(|it| it.starts_with("log"))
    };
    let mut command = Command::new("strace");
    command.args(["-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_exit=200000", "-p"]);
    command.arg(threads.find(is_log).unwrap().file_name());
    Process::start(command, &cluster.path("strace"))
}

fn hold_lock(client: &Client, _: u64) {
    if let Ok(mut txn) = client.begin()
        && txn.get_for_update(HOT).is_ok()
    {
        thread::sleep(Duration::from_millis(150));
    }
}

#[test]
fn a_hot_key_is_named_without_its_control_characters() {
    let cluster = Cluster::builder(1).frontends().start();
    let admin = format!("127.0.0.1:{}", cluster.ports(0).admin);
    let _lockers = [(); 3].map(|()| repeat(&cluster.client(), hold_lock));
    wait_until_named(&cluster, "is hot", || get(&admin, "/overview"));
    let top = cluster.kv("top").succeeds().says("the lock of transaction").says("<u>hot");
    assert!(!top.stdout.contains('\x1b'), "{top:?}");
}

#[test]
#[ignore = "needs root, ip, nft, strace and chromium"]
fn each_fault_is_named_and_its_finding_goes_with_it() {
    require("chromium");
    require("strace");
    let builder = Cluster::builder(3).namespaces().small_disks();
    let mut cluster = builder.options(&["--admin", "0.0.0.0:7100"]).start();
    let client = cluster.client();
    let _load = repeat(&client, put);
    wait_until_healthy(&cluster);
    for node in 1..=3 {
        let transfer = format!("cluster transfer-leader {node} {node}");
        wait::until("a shard for each node", || {
            cluster.kv(&transfer).output().status.success().then_some(())
        });
    }

    let lockers = [(); 3].map(|()| repeat(&client, hold_lock));
    let page = page_that_names(&cluster, "is hot");
    assert!(page.contains(r"&lt;u&gt;hot\u{1b}[2J</code>"), "{page}");
    let (_, figure) = page.split_once(r#"<span class="figure">"#).unwrap();
    let (_, caption) = figure.split_once("</span>").unwrap();
    assert!(caption.starts_with(' '), "a figure runs into its caption: {page}");
    let admin = format!("{}:7100", cluster.ip(0));
    let remote = cluster.hosts().on(cluster.client_host(), || get(&admin, "/overview")).unwrap();
    assert!(remote.contains("the lock of a key") && !remote.contains("<u>"), "{remote}");
    drop(lockers);
    wait_until_healthy(&cluster);

    let mut delay = slow_down(&mut cluster, 1);
    page_that_names(&cluster, "the disk of n2 is slow");
    assert!(client.overview().unwrap().slow.iter().any(|it| it.waited_for == "the disk of n2"));
    delay.signal("TERM");
    wait_until_healthy(&cluster);

    cluster.hosts().cut(&[0], &[2]);
    let page = page_that_names(&cluster, "the link between n1 and n3 is down");
    assert!(page.contains("<line class=\"broken\""), "{page}");
    cluster.hosts().heal();
    wait_until_healthy(&cluster);

    cluster.disks().fill(2);
    page_that_names(&cluster, "the disk of n3 is full");

    // Looking needs no majority.
    (1..3).for_each(|at| cluster.kill(at));
    page_that_names(&cluster, "quorum is lost for s0");
}
