//! Four faults, each of which `kv why-slow`, `kv doctor` and the dashboard must name.

use std::fs;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::blocking::Client;
use kv_tests::disks::Disks;
use kv_tests::hosts::Hosts;
use kv_tests::process::Process;
use kv_tests::{build, wait};
use tempfile::TempDir;

use super::{get, has, put, repeat};

/// The host of the clients; the nodes have those before.
const OUTSIDE: usize = 3;
const DASHBOARD: &str = "127.0.0.1:7100";
/// A key that would be markup in a page, and would clear a terminal.
const HOT: &str = "<u>hot\x1b[2J";

struct Rig {
    nodes: [Process; 3],
    hosts: Hosts,
    disks: Disks,
    dir: TempDir,
}

fn address(hosts: &Hosts, node: usize) -> String {
    format!("{}:7101", hosts.address(node))
}

impl Rig {
    fn start() -> Option<Self> {
        let (hosts, disks, dir) =
            (Hosts::start(4)?, Disks::mount(3)?, tempfile::tempdir().unwrap());
        let peers =
            [0, 1, 2].map(|node| format!("{}={}", node + 1, address(&hosts, node))).join(",");
        let nodes = [0, 1, 2].map(|node| {
            let mut command = build::kv_node();
            command.args([
                "start",
                "--id",
                &(node + 1).to_string(),
                "--peers",
                &peers,
                "--insecure",
            ]);
            command.args(["--listen", &address(&hosts, node), "--admin", "0.0.0.0:7100"]);
            command.args(["--disk-reserve", "64", "--data-dir"]).arg(disks.path(node).join("data"));
            Process::start(
                hosts.command(node, &disks.command(&command)),
                &dir.path().join(node.to_string()),
            )
        });
        Some(Self { nodes, hosts, disks, dir })
    }

    /// The answer of `kv`, and whether it is a yes.
    fn kv(&self, args: &[&str]) -> (String, bool) {
        let mut command = build::kv();
        command.args(["--endpoints", &address(&self.hosts, 0)]).args(args);
        let output = self.hosts.command(OUTSIDE, &command).output().unwrap();
        (String::from_utf8(output.stdout).unwrap(), output.status.success())
    }

    fn wait_until_healthy(&self) {
        wait::until("no warning", || self.kv(&["doctor"]).1.then_some(()));
    }

    /// Waits until all three name the cause, and returns the page.
    fn expect(&self, cause: &str) -> String {
        let begun = Instant::now();
        let overview = || self.hosts.on(0, || get(DASHBOARD, "/overview")).unwrap_or_default();
        let doctor = || Some(self.kv(&["doctor"])).filter(|it| !it.1).unwrap_or_default().0;
        let views: [&(dyn Fn() -> String + Sync); 3] =
            [&|| self.kv(&["why-slow"]).0, &doctor, &overview];
        thread::scope(|scope| {
            for view in views {
                scope.spawn(|| wait::until(cause, || view().contains(cause).then_some(())));
            }
        });
        eprintln!("'{cause}' was named after {:?}", begun.elapsed());
        wait::until("the page", || Some(self.page()).filter(|page| page.contains(cause)))
    }

    /// The dashboard as Chromium has made it.
    fn page(&self) -> String {
        let mut command = Command::new("chromium");
        command.args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]);
        command.args(["--enable-logging=stderr", "--virtual-time-budget=900", "--dump-dom"]);
        command.arg(format!("--user-data-dir={}/profile", self.dir.path().display()));
        let output =
            self.hosts.command(0, command.arg(format!("http://{DASHBOARD}/"))).output().unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(!log.contains("CONSOLE"), "{log}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Delays each sync of a node's log, for as long as the result is kept.
    fn slow_down(&mut self, node: usize) -> Process {
        let mut threads = fs::read_dir(format!("/proc/{}/task", self.nodes[node].child().id()))
            .unwrap()
            .flatten();
        let is_log = |it: &fs::DirEntry| {
            fs::read_to_string(it.path().join("comm")).is_ok_and(|it| it.starts_with("log"))
        };
        let mut command = Command::new("strace");
        command.args(["-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_exit=200000", "-p"]);
        command.arg(threads.find(is_log).unwrap().file_name());
        Process::start(command, &self.dir.path().join("strace"))
    }
}

fn hold_lock(client: &Client, _: u64) {
    if let Ok(mut txn) = client.begin()
        && txn.get_for_update(HOT).is_ok()
    {
        thread::sleep(Duration::from_millis(150));
    }
}

#[test]
fn each_fault_is_named_and_its_finding_goes_with_it() {
    let Some(mut rig) = (has("chromium") && has("strace")).then(Rig::start).flatten() else {
        return;
    };
    let client = rig.hosts.on(OUTSIDE, || Client::connect(vec![address(&rig.hosts, 0)]).unwrap());
    let _load = repeat(&client, put);
    rig.wait_until_healthy();
    for node in ["1", "2", "3"] {
        wait::until("a shard for each node", || {
            rig.kv(&["cluster", "transfer-leader", node, node]).1.then_some(())
        });
    }

    let lockers = [(); 3].map(|()| repeat(&client, hold_lock));
    let page = rig.expect("is hot");
    assert!(page.contains(r"&lt;u&gt;hot\u{1b}[2J</code>"), "{page}");
    let (_, figure) = page.split_once(r#"<span class="figure">"#).unwrap();
    let (_, caption) = figure.split_once("</span>").unwrap();
    assert!(caption.starts_with(' '), "a figure runs into its caption: {page}");
    let (top, _) = rig.kv(&["top"]);
    assert!(
        top.contains("the lock of transaction") && top.contains("<u>hot") && !top.contains('\x1b'),
        "{top}"
    );
    let remote = rig
        .hosts
        .on(OUTSIDE, || get(&format!("{}:7100", rig.hosts.address(0)), "/overview"))
        .unwrap();
    assert!(remote.contains("the lock of a key") && !remote.contains("<u>"), "{remote}");
    drop(lockers);
    rig.wait_until_healthy();

    let mut delay = rig.slow_down(1);
    rig.expect("the disk of n2 is slow");
    assert!(client.overview().unwrap().slow.iter().any(|it| it.waited_for == "the disk of n2"));
    delay.signal("TERM");
    rig.wait_until_healthy();

    rig.hosts.cut(&[0], &[2]);
    assert!(rig.expect("the link between n1 and n3 is down").contains("<line class=\"broken\""));
    rig.hosts.heal();
    rig.wait_until_healthy();

    rig.disks.fill(2);
    rig.expect("the disk of n3 is full");

    // Looking needs no majority.
    rig.nodes[1..].iter_mut().for_each(Process::kill);
    rig.expect("quorum is lost for s0");
}
