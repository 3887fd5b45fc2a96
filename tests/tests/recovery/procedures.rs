//! The procedures of the disaster recovery page. After each one the cluster is lost again, and its own backups must
//! have all data.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::Command;

use kv_tests::cluster::{Builder, Cluster};
use kv_tests::process::Process;
use kv_tests::run::Run;
use kv_tests::{build, ports, wait};
use tempfile::TempDir;

use super::{await_restore_point, await_status, export, follow, script};

/// A cluster with continuous backup to a directory of its own.
struct Site {
    cluster: Cluster,
    backups: TempDir,
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl Site {
    fn prepare(builder: Builder) -> Self {
        let backups = tempfile::tempdir().unwrap();
        let options = ["--backup-continuous", "--backup-to", backups.path().to_str().unwrap()];
        Self { cluster: builder.options(&options).prepare(), backups }
    }

    fn start(node_count: usize) -> Self {
        let mut site = Self::prepare(Cluster::builder(node_count));
        site.start_all();
        site
    }

    fn start_all(&mut self) {
        (0..self.size()).for_each(|at| self.restart(at));
        self.wait_until_ready();
    }

    /// Writes keys of several types, and returns all data.
    fn write(&self, label: &str) -> String {
        let lines = format!(
            "put {label} 1 --ttl 9d\nlist push-back log {label}\nhash set last label {label}\n"
        );
        script(self, &lines);
        export(self, "")
    }

    /// Checks the result of a procedure, and that of a restore after a second loss.
    #[track_caller]
    fn check_and_lose(&self, expected: &str) -> Self {
        assert_eq!(export(self, "--timeout 60"), expected);
        let expected = self.write("after");
        await_restore_point(self);
        let next = Self::start(1);
        next.kv("restore --timeout 60").arg(self.backups.path()).succeeds();
        assert_eq!(export(&next, ""), expected);
        next
    }

    fn replace(&mut self, lost: usize, options: &[&str]) {
        self.wipe(lost);
        let mut command = self.waiting_command(lost);
        command.args(["--join", &self.address((lost + 1) % 3)]).args(options);
        self.start_with(lost, command);
        wait::until("the new member replaces the lost one", || {
            let replace = self.kv(&format!("cluster replace-node {} 4", lost + 1));
            replace.output().status.success().then_some(())
        });
        self.wait_until_settled(3);
    }
}

#[test]
#[ignore = "slow"]
fn undoing_a_delete_and_losing_the_whole_cluster_with_and_without_a_standby() {
    let site = Site::start(1);
    let data = site.write("first");
    let before = await_restore_point(&site);
    site.kv("delete --prefix= --yes").succeeds();
    site.kv(&format!("undelete --prefix= --at {before} --yes")).succeeds();
    let mut restored = site.check_and_lose(&data);
    drop(site);

    let standby = Site::start(1);
    await_restore_point(&restored);
    let _follower = follow(&standby, restored.backups.path());
    let data = restored.write("second");
    await_restore_point(&restored);
    restored.kill(0);
    standby.kv("restore --promote --source-lost").arg(restored.backups.path()).succeeds();
    standby.check_and_lose(&data);
}

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_losing_a_zone_or_a_disk() {
    let mut site = Site::prepare(Cluster::builder(3));
    for (at, zone) in ["a", "b", "c"].into_iter().enumerate() {
        let mut command = site.command(at);
        command.args(["--zone", zone]);
        site.start_with(at, command);
    }
    site.wait_until_ready();
    let data = site.write("first");
    site.replace(2, &["--zone", "d"]);
    site.kill(0);
    site.check_and_lose(&data);
}

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_a_bootstrap_node_that_lost_its_data() {
    let mut site = Site::start(3);
    let data = site.write("first");
    site.replace(0, &[]);
    site.kill(1);
    site.check_and_lose(&data);
}

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_a_full_disk() {
    let mut site = Site::prepare(Cluster::builder(1).small_disks());
    site.start_all();
    site.write("first");
    site.disks().fill(0);
    wait::until("writes are rejected", || site.client().put("probe", "1").err());
    site.disks().make_room(0);
    wait::until("writes are accepted", || site.client().put("probe", "1").ok());
    site.check_values(&[("first", Some("1"))]);
    site.check_and_lose(&site.write("second"));
}

fn kv_node(words: &str, data_dir: &Path) -> Command {
    Run::new(build::kv_node()).line(words).arg("--data-dir").arg(data_dir).into_command()
}

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_data_corruption_and_then_the_loss_of_the_quorum() {
    let mut site = Site::start(3);
    let data = site.write("first");
    site.kill(2);
    for (name, mut content) in kv_tests::content(&site.data_dir(2)) {
        if name.to_string_lossy().contains("wal-") {
            content[200] ^= 1;
            fs::write(site.data_dir(2).join(name), content).unwrap();
        }
    }
    assert!(!kv_node("doctor --skip-probe", &site.data_dir(2)).output().unwrap().status.success());
    site.restart(2);
    site.wait_until_ready();
    await_status(&site, "the node is repaired", |_| {
        site.kv("cluster status").output().status.success()
    });
    site.kill(0);
    site.check_and_lose(&data);

    let data = export(&site, "");
    (1..3).for_each(|at| site.kill(at));
    let port = ports::free(1)[0];
    let salvage = kv_node(&format!("salvage --port {port}"), &site.data_dir(2));
    let _salvage = Process::start_with_output(salvage, &site.path("salvage.log"));
    let backup = format!("kv backup salvaged.kvb --endpoints 127.0.0.1:{port} --timeout 60");
    site.shell(&backup).succeeds();
    let restored = Site::start(1);
    restored.kv("restore").arg(site.path("salvaged.kvb")).succeeds();
    restored.check_and_lose(&data);
}

#[test]
#[ignore = "runs in .ci/release"]
fn release_only_a_stale_copy_and_a_rollback_of_all_nodes() {
    let mut site = Site::start(3);
    let data = site.write("first");
    await_restore_point(&site);
    let shell = |site: &Site, at: usize, script: &str| {
        site.shell(&format!("d={}; {script}", site.data_dir(at).display())).succeeds();
    };
    (0..3).for_each(|at| site.kill(at));
    (0..3).for_each(|at| shell(&site, at, "cp -a $d $d.copy"));
    site.start_all();
    let later = site.write("abandoned");
    await_restore_point(&site);

    site.kill(2);
    shell(&site, 2, "mv $d $d.last; cp -a $d.copy $d");
    site.restart(2);
    assert_eq!(site.node(2).wait().code(), Some(2));
    site.kill(2);
    shell(&site, 2, "rm -r $d; mv $d.last $d");
    site.restart(2);
    site.check_and_lose(&later);

    (0..3).for_each(|at| site.kill(at));
    (0..3).for_each(|at| shell(&site, at, "rm -r $d $d.copy/RUNS; mv $d.copy $d"));
    site.start_all();
    site.check_and_lose(&data);
}
