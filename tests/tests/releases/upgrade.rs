//! A cluster of the last release is upgraded node by node while clients of that release and of this one
//! work and run `kv verify`, one node goes back on the way, and the cluster is raised in the end.
//!
//! What would go wrong: old and new nodes do not understand each other, or make different states of
//! the same log; a node cannot read what another release has stored; a write that was acknowledged
//! is lost, or none is taken while the releases differ; the cluster is raised while a node could not
//! follow, or an old node harms data that it cannot read.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use kv_check::Verdict;
use kv_tests::cluster::Cluster;
use kv_tests::process::{Process, wrapped};
use kv_tests::recorder::Recorder;
use kv_tests::release::{LAST, Release};
use kv_tests::{build, content, wait, workspace_root};
use kv_types::level::FormatLevel;
use kv_types::machine::CHECKPOINT_ENTRIES;
use kv_types::op::{Row, Value};

use super::{result_of, secure, transcript};

const NODES: usize = 3;
/// Few, so that each has many entries: replicas compare their states every so many of them.
const SHARDS: u64 = 2;
/// Clients of this release whose operations are checked.
const RECORDED_CLIENTS: usize = 3;
/// Writes of each kind that must be acknowledged before the next step.
const STEP: u64 = 5;
/// Updates that go with each batch. Replicas of both releases apply
/// them and the sweeps that follow, and compare their states.
const TYPED_UPDATES: &str = "counter add pairs\nlist push-back history pair\n\
    sorted-set increment board ann 0.1\nhash set user seen now\nhash expire user seen 300ms\n";

/// What a client of the old release has done.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    /// The last value of `single` that was acknowledged.
    single: AtomicU64,
    /// The last value of `left` and `right` that was.
    pair: AtomicU64,
    /// The number of increments in an eventual keyspace.
    visits: AtomicU64,
}

impl Load {
    /// Runs commands of the old `kv`, each with the next number, until it is told to stop. Each
    /// must succeed: there is always somebody who takes it.
    fn run(&self, done: &AtomicU64, command: impl Fn(u64) -> (Command, String)) {
        while !self.is_over.load(Ordering::Relaxed) {
            let number = done.load(Ordering::Relaxed) + 1;
            let (mut command, input) = command(number);
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
            let mut child = command.spawn().unwrap();
            child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
            let output = child.wait_with_output().unwrap();
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            if !output.status.success() {
                // The others would go on for ever.
                self.is_over.store(true, Ordering::Relaxed);
                panic!("write {number} failed: {said}");
            }
            done.store(number, Ordering::Relaxed);
        }
    }

    /// Runs `kv verify` again and again. Each run must pass.
    fn verify(&self, command: impl Fn() -> Command) {
        while !self.is_over.load(Ordering::Relaxed) {
            let output = command().args(["--clients", "1", "--min-ok", "1"]).output().unwrap();
            if !output.status.success() {
                self.is_over.store(true, Ordering::Relaxed);
                panic!("{output:?}");
            }
        }
    }

    /// Waits until more writes were acknowledged that had not begun yet.
    fn goes_on(&self, step: &str) {
        let count = || [&self.single, &self.pair].map(|it| it.load(Ordering::Relaxed));
        let before = count();
        wait::until(step, || {
            assert!(!self.is_over.load(Ordering::Relaxed), "{step}: a write has failed");
            let now = count();
            before.iter().zip(now).all(|(before, now)| now > before + STEP).then_some(())
        });
    }
}

/// Writes so much that every shard compares its states.
pub(super) fn pour(cluster: &Cluster, round: &str) {
    let client = cluster.client();
    let threads = 32;
    let each = 2 * SHARDS * CHECKPOINT_ENTRIES / threads;
    thread::scope(|scope| {
        for thread in 0..threads {
            let client = client.clone();
            scope.spawn(move || {
                for at in 0..each {
                    client.put(format!("{thread}/{at}"), round.to_owned()).unwrap();
                }
            });
        }
    });
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Security {
    None,
    TlsAndUsers,
}

/// A cluster that was created by an old release.
struct Upgrade<'a> {
    cluster: Cluster,
    old: &'a Release,
    security: Security,
}

impl<'a> Upgrade<'a> {
    fn start(old: &'a Release, security: Security) -> Self {
        let builder = Cluster::builder(NODES).options(&["--shards", &SHARDS.to_string()]);
        let cluster = match security {
            Security::None => builder.frontends().prepare(),
            Security::TlsAndUsers => secure::prepare(builder, Some(old)),
        };
        let mut this = Self { cluster, old, security };
        (0..NODES).for_each(|at| this.cluster.start_with(at, this.old_node(at)));
        match security {
            Security::None => this.cluster.wait_until_ready(),
            Security::TlsAndUsers => secure::add_root(&mut this.cluster, Some(old)),
        }
        this
    }

    fn new_node(&self, at: usize) -> Command {
        self.cluster.command(at)
    }

    fn old_node(&self, at: usize) -> Command {
        self.old.kv_node(&self.new_node(at))
    }

    /// Stops a node, and starts it by `command`.
    fn exchange(&mut self, at: usize, command: Command) {
        self.cluster.stop(at);
        self.cluster.start_with(at, command);
        self.cluster.wait_until_ready();
    }

    /// Checks what the load does not use, through each node in turn.
    fn check_each_node(&self) {
        let name = match self.security {
            Security::TlsAndUsers => "logins.txt",
            Security::None => "frontends.txt",
        };
        let path = workspace_root().join("tests/tests/releases").join(name);
        let variables = [("OLD_KV", self.old.kv().get_program().display().to_string())];
        (0..NODES).for_each(|at| transcript::check_at_node(&path, &self.cluster, at, &variables));
    }

    fn exchange_all(&mut self, load: &Load) {
        load.goes_on("writes to the old release");
        for at in 0..NODES {
            self.exchange(at, self.new_node(at));
            load.goes_on("writes while the releases differ");
            self.check_each_node();
            if at == 0 {
                pour(&self.cluster, "one new node");
                self.exchange(at, self.old_node(at));
                load.goes_on("writes after one node went back");
                self.check_each_node();
                self.exchange(at, self.new_node(at));
            } else if at == 1 {
                pour(&self.cluster, "one old node");
                let said = ask_for_upgrade(&self.cluster, &[], 2);
                assert!(said.contains("n3") && said.contains(self.old.pinned.version), "{said}");
            }
        }
        load.goes_on("writes to the new release");
    }

    fn raise(&self, load: &Load) {
        let cluster: &Cluster = &self.cluster;
        let said = ask_for_upgrade(cluster, &["--check"], 0);
        assert!(said.contains("every member is ready"), "{said}");
        let said = ask_for_upgrade(cluster, &[], 0);
        assert!(
            said.contains(&format!("the cluster is at format {}", FormatLevel::NEWEST)),
            "{said}"
        );
        load.goes_on("writes after the raise");
        self.check_each_node();
        pour(cluster, "raised");
        let said = ask_for_upgrade(cluster, &[], 0);
        assert!(said.contains("nothing to do"), "{said}");
    }

    /// After the raise an old node refuses to start, and changes nothing.
    fn try_downgrade(&mut self, load: &Load) {
        self.cluster.stop(0);
        let dir = self.cluster.data_dir(0);
        let before = content(&dir);
        let output = self.old_node(0).stdin(Stdio::null()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        let reason: String = FormatLevel::NEWEST.to_string();
        assert!(!output.status.success() && said.contains(&reason), "{said}");
        assert!(content(&dir) == before, "it has changed the data");
        let mut doctor = build::kv_node();
        doctor.args(["doctor", "--skip-probe", "--data-dir"]).arg(dir);
        assert!(doctor.output().unwrap().status.success(), "nothing is wrong");
        self.cluster.start_with(0, self.new_node(0));
        self.cluster.wait_until_ready();
        load.goes_on("writes after a refused start");
    }
}

pub(super) fn exchange_under_load(security: Security) {
    if security == Security::TlsAndUsers {
        transcript::require_tools();
    }
    let old = Release::build(LAST);
    let mut upgrade = Upgrade::start(&old, security);
    let cluster: &Cluster = &upgrade.cluster;
    let (endpoints, kv_env) = (cluster.endpoints(), cluster.kv_env.clone());
    let kv = |args: &[&str]| {
        let mut command = old.kv();
        command.args(["--timeout", "30", "--endpoints", &endpoints]).args(args).envs(&kv_env);
        command
    };
    let set_up = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        result_of(&kv(&words).current_dir(cluster.path("")).output().unwrap()).expect(line);
    };
    set_up("keyspace create visits --eventual");
    if security == Security::TlsAndUsers {
        std::fs::write(cluster.path("password"), "password of ann").unwrap();
        set_up("role add shop");
        set_up("role grant shop write default --prefix cart/");
        set_up("user add ann --role shop --password-file password");
    }
    (1..=NODES).for_each(|id| set_up(&format!("cluster set-zone n{id} zone-{id}")));
    set_up("cluster prefer-zone zone-2");
    set_up("index create by-number --prefix left --path $:integer");
    set_up("feed on");
    let start: String = cluster.client().put("single", "0").unwrap().0.to_string();
    let watch = kv(&["watch", "single", "--after", &start]);
    let watch = Process::start_with_output(watch, &cluster.path("watch.log"));
    let (load, recorder) = (Load::default(), Recorder::default());
    thread::scope(|scope| {
        for _ in 0..RECORDED_CLIENTS {
            let client = upgrade.cluster.client();
            let (load, recorder) = (&load, &recorder);
            scope.spawn(move || recorder.run(&client, &["x", "y", "z"], &load.is_over));
        }
        scope.spawn(|| {
            load.run(&load.single, |number| {
                (kv(&["put", "single", &number.to_string()]), String::new())
            });
        });
        scope.spawn(|| {
            load.run(&load.pair, |number| {
                (kv(&["batch"]), format!("put left {number}\nput right {number}\n{TYPED_UPDATES}"))
            });
        });
        let add = ["--keyspace", "visits", "--quorum", "2", "counter", "add", "today"];
        let (load, kv) = (&load, &kv);
        scope.spawn(move || load.run(&load.visits, |_| (kv(&add), String::new())));
        // This is costly, so only one test does it. The runs differ in length, so that their pauses do not coincide.
        if security == Security::None {
            scope.spawn(move || load.verify(|| kv(&["verify", "--seconds", "5"])));
            let new_kv = upgrade.cluster.kv("verify --seconds 7").into_command();
            scope.spawn(move || load.verify(|| wrapped(Command::new("env"), &new_kv)));
        }
        let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            upgrade.exchange_all(load);
            upgrade.raise(load);
            upgrade.try_downgrade(load);
        }));
        load.is_over.store(true, Ordering::Relaxed);
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    let cluster: &mut Cluster = &mut upgrade.cluster;
    check(cluster, &load);
    check_typed(cluster, &load);
    check_index_and_watch(cluster, &load, &watch);
    assert_eq!(recorder.failed_count(), 0, "a restart costs time and no operation");
    let report = kv_check::check(&recorder.into_history());
    assert_eq!(report.verdict, Verdict::Holds, "{report:?}");
}

/// Runs `kv cluster upgrade`, and returns what it says.
#[track_caller]
fn ask_for_upgrade(cluster: &Cluster, args: &[&str], code: i32) -> String {
    cluster.kv("cluster upgrade").args(args).exits(code).all()
}

/// Everything that was acknowledged is there, and no node has found anything wrong.
fn check(cluster: &mut Cluster, load: &Load) {
    let client = cluster.client();
    let value = |key: &str| client.get(key.to_owned()).unwrap().unwrap();
    let last = |count: &AtomicU64| Value::string(count.load(Ordering::Relaxed).to_string());
    assert_eq!(value("single").value, last(&load.single));
    assert_eq!(value("left").value, last(&load.pair));
    assert_eq!(value("right"), value("left"), "a batch has one version");
    let mut scan = client.begin_read_only().unwrap().scan(..);
    let mut poured = 0;
    while let Some(rows) = scan.next_page().unwrap() {
        let is_poured = |row: &&Row| row.found.value == Value::string("raised");
        poured += rows.iter().filter(is_poured).count() as u64;
    }
    assert_eq!(poured, 2 * SHARDS * CHECKPOINT_ENTRIES);
    for at in 0..NODES {
        let log = cluster.node(at).log();
        let errors: Vec<_> = log.lines().filter(|line| line.contains("ERROR")).collect();
        assert!(errors.is_empty(), "{errors:#?}");
        assert!(cluster.status(at).unwrap().damage.is_none());
    }
}

/// Each update that was acknowledged counts once.
fn check_typed(cluster: &Cluster, load: &Load) {
    let client = cluster.client();
    let text = |count: &AtomicU64| Some(count.load(Ordering::Relaxed).to_string().into());
    assert_eq!(client.string("pairs").get().unwrap(), text(&load.pair));
    assert_eq!(client.list("history").len().unwrap(), load.pair.load(Ordering::Relaxed));
    let visits = client.keyspace("visits").unwrap().with_quorum(3);
    assert_eq!(visits.string("today").get().unwrap(), text(&load.visits));
}

/// The index has only the last value, and a watch that ran throughout saw every write once, in order.
fn check_index_and_watch(cluster: &Cluster, load: &Load, watch: &Process) {
    let last: u64 = load.pair.load(Ordering::Relaxed);
    let lookups = format!("index find by-number\nindex find by-number {last}\n");
    assert_eq!(cluster.kv("").input(lookups).succeeds().stdout, "left\nleft\n");
    let last: u64 = load.single.load(Ordering::Relaxed);
    let seen: Vec<u64> = wait::until("the watch reaches the last write", || {
        let value = |line: &str| line.split_once("\tput\tsingle\t")?.1.parse().ok();
        let seen: Vec<u64> = watch.log().lines().filter_map(value).collect();
        seen.contains(&last).then_some(seen)
    });
    assert_eq!(seen, Vec::from_iter(1..=last));
}
