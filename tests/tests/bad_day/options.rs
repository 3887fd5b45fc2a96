//! Options that cannot do what their user expects.

use std::fs;

use kv_tests::cluster::Cluster;
use kv_tests::run::Run;
use kv_tests::{build, wait};

use super::log;

#[test]
fn remote_locations_are_rejected_wherever_a_path_is_expected() {
    let (cluster, directory) = (Cluster::start(1), tempfile::tempdir().unwrap());
    let of_kv: &str = "backup,backup verify,restore,export,import,man-pages,bench --plot,put k --file,\
                       txn --file,sql --file,watch k --cursor-file,get k --tls,--secret-file";
    let of_node: &str = "monitoring,man-pages,tls init a --dir,doctor --data-dir,salvage --work-dir,\
                         start --data-dir,start --log-file,start --audit,start --config";
    for target in ["gs://bucket/kv", "user@host:/dir"] {
        let clients = of_kv.split(',').map(|line| cluster.kv(line));
        let nodes = of_node.split(',').map(|line| Run::new(build::kv_node()).line(line));
        for run in clients.chain(nodes) {
            run.arg(target).current_dir(&directory).exits(2).says("remote");
        }
        cluster.kv("").input(format!("restore {target}\n")).exits(2).says("remote");
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn changed_bootstrap_options_draw_a_warning() {
    let mut cluster = Cluster::builder(3).prepare();
    let founders: String = cluster.endpoints();
    let start = |cluster: &mut Cluster, at: usize, options: &str| {
        let mut command = cluster.waiting_command(at);
        command.args(["--founders", &founders]).args(options.split_whitespace());
        cluster.start_with(at, command);
    };
    (0..3).for_each(|at| start(&mut cluster, at, "--shards 2"));
    cluster.wait_until_ready();
    for options in ["", "--shards 2 --replicas 3", "--shards 16 --replicas 1 --level 1"] {
        cluster.stop(0);
        assert!(!log(&cluster, 0).contains("is ignored"));
        start(&mut cluster, 0, options);
        wait::until("the node", || cluster.status(0));
    }
    cluster.stop(0);
    for option in ["--shards 16", "--replicas 1", "--level 1"] {
        assert!(log(&cluster, 0).contains(&format!("{option} is ignored")), "{option}");
    }
}
