//! The port for Redis' clients, on real nodes.

mod bad_input;
mod blocking;
mod differential;
mod features;
pub(crate) mod grammar;
mod isolation;
mod large_strings;
mod leaving;
mod libraries;
mod migrating;
mod moving;
mod newer;
mod random_picks;
mod scripts;
mod sharing;
mod sizes;

use kv_tests::cluster::Cluster;

/// Three nodes whose commands wait for a leader as long as they can. On a busy machine, an election can outlast the
/// default, and so can a wait for a lock that ends in a change of leader.
fn patient_cluster() -> Cluster {
    Cluster::builder(3).frontends().options(&["--leader-wait", "20"]).start()
}
