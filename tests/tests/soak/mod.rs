//! The soak test: a production-like cluster under load, kills and network partitions, for two hours at full size.
//!
//! What would go wrong: a write is lost, a resource leaks slowly, or the backup differs from the cluster.

mod load;
mod usage;

use std::fs;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::access::{Credentials, Options, Tls, TlsFiles};
use kv_tests::cluster::Cluster;
use kv_tests::{scaled, wait};

use crate::verify::{report, under_faults};
use load::Ledger;
use usage::Usage;

const USER: &str = "root";
const PASSWORD: &str = "soak-password";
const NODE_COUNT: usize = 3;
/// A restart would hide a leak, so this node is partitioned but never killed.
const SURVIVOR: usize = 0;
const FAULT_TIME: Duration = Duration::from_secs(8);
const HEALTHY_TIME: Duration = Duration::from_secs(20);

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_a_cluster_under_faults_loses_nothing_and_its_resource_use_levels_off() {
    let is_full = scaled(false, true);
    let duration = Duration::from_secs(if is_full { 7_200 } else { 150 });
    let mut cluster = start();
    load::prepare(&cluster);

    let frontend_checks = [
        verify_frontend(&cluster, "rediss", duration),
        verify_frontend(&cluster, "etcds", duration),
    ];
    let frontend_load = load::start_on_frontends(&cluster);
    let (client, is_over) = (cluster.client(), AtomicBool::new(false));
    let mut usage = Usage::default();
    let (native_check, ledger) = thread::scope(|scope| {
        let writer = scope.spawn(|| Ledger::write_until(&client, &is_over));
        let _stop_writer = StopOnDrop(&is_over);
        let (directory, began) = (cluster.path(""), Instant::now());
        let output = under_faults(verify(&cluster, duration), &directory, |round| {
            inject_fault(&mut cluster, round);
            usage.sample(&mut cluster, began.elapsed());
        });
        is_over.store(true, Ordering::Relaxed);
        (output, writer.join().unwrap())
    });
    frontend_load.finish(&cluster);

    println!("native: {}", report(&native_check, 0));
    for check in frontend_checks {
        println!("frontend: {}", report(&check.wait_with_output().unwrap(), 0));
    }
    ledger.check(&client);
    compare_with_restore(&cluster, &ledger);
    // Old versions and the backup feed are kept for up to an hour, so a short run is still growing.
    if is_full {
        assert_eq!(usage.growing(), Vec::<String>::new(), "these did not level off");
    }
}

/// Ends the writer also if the test panics, which would otherwise wait for it forever.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn start() -> Cluster {
    let mut cluster =
        Cluster::builder(NODE_COUNT).namespaces().tls().frontends().on_disk().prepare();
    (0..NODE_COUNT).for_each(|at| start_node(&mut cluster, at));
    cluster.wait_until_ready();
    log_in(&mut cluster);
    cluster
}

/// Creates an administrator, whom `kv` and the cluster's client then use.
fn log_in(cluster: &mut Cluster) {
    fs::write(cluster.path("password"), PASSWORD).unwrap();
    let add_user =
        format!("user add {USER} --role admin --password-file password --tls certs/node");
    cluster.kv(&add_user).succeeds();
    cluster.kv_env.insert("KV_USER", USER.to_owned());
    cluster.kv_env.insert("KV_SECRET_FILE", "password".to_owned());
    let mut options = Options::default();
    options.tls = Some(Tls::new(TlsFiles::of_authority(cluster.path("certs/ca.crt"))).unwrap());
    options.credentials = Some(Credentials::password(USER, PASSWORD));
    cluster.connect_with(options);
}

fn start_node(cluster: &mut Cluster, at: usize) {
    let mut command = cluster.command(at);
    command.args(["--memory", "512MiB", "--backup-every", "10m", "--backup-keep", "2"]);
    command.args(["--backup-continuous", "--backup-to"]).arg(cluster.path("backups"));
    cluster.start_with(at, command);
}

fn verify(cluster: &Cluster, duration: Duration) -> Command {
    let run = cluster.kv(&format!("--output json verify --seconds {}", duration.as_secs()));
    let mut command = run.into_command();
    // Nobody reads a pipe before the end, and the progress messages of two hours would fill it.
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

fn verify_frontend(cluster: &Cluster, scheme: &str, duration: Duration) -> Child {
    let address = |at: usize| {
        let ports = cluster.ports(at);
        format!("{}:{}", cluster.ip(at), if scheme == "rediss" { ports.redis } else { ports.etcd })
    };
    let addresses: Vec<String> = (0..NODE_COUNT).map(address).collect();
    let mut command = verify(cluster, duration);
    command
        .arg(format!("{scheme}://{USER}:{PASSWORD}@{}", addresses.join(",")))
        .arg("--source-ca")
        .arg(cluster.path("certs/ca.crt"));
    command.spawn().unwrap()
}

/// Alternates between killing a node and isolating one, and then lets the cluster run without a fault.
fn inject_fault(cluster: &mut Cluster, round: usize) {
    if round.is_multiple_of(2) {
        let victim = (SURVIVOR + 1 + round / 2 % (NODE_COUNT - 1)) % NODE_COUNT;
        cluster.kill(victim);
        thread::sleep(FAULT_TIME);
        start_node(cluster, victim);
    } else {
        let isolated = round / 2 % NODE_COUNT;
        let others: Vec<usize> = (0..NODE_COUNT).filter(|at| *at != isolated).collect();
        cluster.hosts().cut(&[isolated], &others);
        thread::sleep(FAULT_TIME);
        cluster.hosts().heal();
    }
    thread::sleep(HEALTHY_TIME);
    cluster.wait_until_ready();
}

fn compare_with_restore(source: &Cluster, ledger: &Ledger) {
    // Otherwise keys would expire between the two exports.
    thread::sleep(load::SHORT_TTL * 2);
    let last = source.client().put("last", "write").unwrap();
    let backups = source.path("backups");
    let restored = wait::until("a restore point with the last write", || {
        let mut target = Cluster::builder(1).tls().on_disk().start();
        log_in(&mut target);
        target.kv("restore").arg(&backups).succeeds();
        target.client().get("last").unwrap().is_some().then_some(target)
    });
    ledger.check(&restored.client());
    for keyspace in load::KEYSPACES {
        let export = |cluster: &Cluster| {
            cluster.kv(&format!("export --keyspace {keyspace}")).succeeds().json_lines()
        };
        let (expected, actual) = (export(source), export(&restored));
        assert!(!expected.is_empty(), "the load did not reach the keyspace {keyspace}");
        assert_eq!(actual.len(), expected.len(), "keys in {keyspace}");
        for (actual, expected) in actual.iter().zip(&expected) {
            assert_eq!(actual, expected, "in {keyspace}");
        }
        println!("{} keys of {keyspace} are restored as of version {last}", actual.len());
    }
}
