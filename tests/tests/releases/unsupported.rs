//! Clients and nodes of the release before the last one.
//!
//! What would go wrong: one of them changes data that it does not understand, or fails without saying what to upgrade;
//! or a node that was upgraded alone by mistake stops the cluster, or cannot go back.

use kv_tests::cluster::Cluster;
use kv_tests::process::Process;
use kv_tests::release::{Release, UNSUPPORTED};
use kv_tests::run::Run;
use kv_tests::wait;

const ADVICE: &str = "upgrade the older side";

fn old_kv(old: &Release, cluster: &Cluster, line: &str) -> Run {
    Run::new(old.kv()).arg("--endpoints").arg(cluster.endpoints()).line(line)
}

#[test]
#[ignore = "runs in .ci/release; needs the binaries of release 0.4.0"]
fn release_only_an_older_client_or_node_is_told_to_upgrade_and_changes_nothing() {
    let (old, cluster) = (Release::build(UNSUPPORTED), Cluster::start(1));
    old_kv(&old, &cluster, "--timeout 2 put key value").exits(3).says(ADVICE);
    cluster.check_values(&[("key", None)]);

    let other = Cluster::builder(1).prepare();
    let mut join = old.kv_node(&other.waiting_command(0));
    join.args(["--join", &cluster.address(0)]);
    let joiner = Process::start(join, &other.path("joiner.log"));
    wait::until("the node says why it cannot join", || joiner.log().contains(ADVICE).then_some(()));
    assert_eq!(cluster.client().map().unwrap().map.members.len(), 1);
}

#[test]
#[ignore = "runs in .ci/release; needs the binaries of release 0.4.0"]
fn release_only_a_node_that_is_upgraded_alone_by_mistake_can_go_back() {
    let (old, mut cluster) = (Release::build(UNSUPPORTED), Cluster::builder(3).prepare());
    (0..3).for_each(|at| cluster.start_with(at, old.kv_node(&cluster.command(at))));
    old_kv(&old, &cluster, "--timeout 60 put before 1").succeeds();
    cluster.kv("--timeout 2 get before").exits(3).says("The nodes are too old");

    cluster.stop(0);
    cluster.restart(0);
    wait::until("the node says why it is alone", || {
        cluster.node(0).log().contains(ADVICE).then_some(())
    });
    old_kv(&old, &cluster, "--timeout 60 put during 2").succeeds();

    cluster.stop(0);
    cluster.start_with(0, old.kv_node(&cluster.command(0)));
    cluster.kill(1);
    old_kv(&old, &cluster, "--timeout 60 get before").succeeds().prints("1\n");
    old_kv(&old, &cluster, "--timeout 60 get during").succeeds().prints("2\n");
}
