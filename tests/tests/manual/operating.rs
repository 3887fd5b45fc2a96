//! The examples for operators.

use super::{run_page, run_page_with_cluster};

/// Leaves a stopped node with one key in `data`.
const STOPPED_NODE: &str = "
kv-node start --founders 127.0.0.1:7102 --listen 127.0.0.1:7102 --data-dir data &
kv put greeting hello --endpoints 127.0.0.1:7102 --timeout 60
kill $!
wait $!
";

#[test]
fn a_cluster_starts_and_grows() {
    run_page("docs/operating/cluster.md", "");
}

#[test]
fn a_secure_cluster_enforces_permissions() {
    run_page("docs/operating/security.md", "");
}

#[test]
fn a_backup_is_restored_into_a_new_cluster() {
    run_page("docs/operating/backup.md", "");
}

#[test]
fn a_standby_follows_and_is_promoted() {
    run_page("docs/operating/continuous-backup.md", "");
}

#[test]
fn zones_are_assigned_and_preferred() {
    run_page_with_cluster("docs/operating/zones.md", "");
}

#[test]
fn cluster_time_is_shown() {
    run_page_with_cluster("docs/operating/time.md", "");
}

#[test]
fn a_stopped_node_is_verified_and_salvaged() {
    run_page_with_cluster("docs/operating/disaster-recovery.md", STOPPED_NODE);
}

#[test]
fn an_upgrade_is_checked_and_finalized() {
    run_page_with_cluster("docs/operating/upgrades.md", "");
}

#[test]
fn the_doctor_warns_about_a_single_node() {
    run_page_with_cluster("docs/operating/troubleshooting.md", "");
}

#[test]
fn a_running_cluster_is_verified() {
    run_page_with_cluster("docs/operating/verification.md", "");
}

#[test]
fn alerts_and_dashboards_are_generated() {
    run_page("docs/monitoring.md", "");
}
