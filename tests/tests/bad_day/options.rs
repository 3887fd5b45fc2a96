//! Options that cannot do what their user expects.

use std::fs;

use kv_tests::cluster::Cluster;
use kv_tests::{build, wait};

use super::{kv, log};

#[test]
fn remote_locations_are_rejected_wherever_a_path_is_expected() {
    let (cluster, directory) = (Cluster::raised(1), tempfile::tempdir().unwrap());
    let of_kv: &str = "backup,backup verify,restore,export,import,man-pages,bench --plot,put k --file,\
                       txn --file,sql --file,watch k --cursor-file,get k --tls,--secret-file";
    let of_node: &str = "monitoring,man-pages,tls init a --dir,doctor --data-dir,salvage --work-dir,\
                         start --data-dir,start --log-file,start --audit,start --config";
    for target in ["gs://bucket/kv", "user@host:/dir"] {
        let lines = of_kv.split(',').map(|line| (build::kv(), line));
        for (mut command, line) in
            lines.chain(of_node.split(',').map(|line| (build::kv_node(), line)))
        {
            command.args(line.split(' ')).arg(target).env("KV_ENDPOINTS", cluster.endpoints());
            let output = command.current_dir(&directory).output().unwrap();
            assert_eq!(output.status.code(), Some(2), "{line}: {output:?}");
            assert!(
                String::from_utf8_lossy(&output.stderr).contains("remote"),
                "{line}: {output:?}"
            );
        }
        assert!(kv(&cluster, "", &format!("restore {target}\n"), 2).contains("remote"));
    }
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn changed_bootstrap_options_draw_a_warning() {
    let mut cluster = Cluster::prepare(3);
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
