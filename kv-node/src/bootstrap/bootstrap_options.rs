//! Options that only apply when a cluster is created, and the warnings when they no longer match it.
//!
//! A mismatch must not stop the node: its command line usually stays the same while the cluster changes.

use clap::ArgMatches;
use clap::parser::ValueSource;
use kv_types::cluster::Identity;

/// The values that the operator has set. Defaults are left out, because they ask for nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BootstrapOptions {
    shards: Option<u32>,
    replicas: Option<u32>,
    level: Option<u32>,
}

impl BootstrapOptions {
    /// Takes them from the options of `start`.
    pub(crate) fn of(matches: &ArgMatches) -> Self {
        let given = |name: &str| {
            let is_given: bool = matches.value_source(name) != Some(ValueSource::DefaultValue);
            matches.get_one::<u32>(name).copied().filter(|_| is_given)
        };
        Self { shards: given("shards"), replicas: given("replicas"), level: given("level") }
    }

    /// Logs each option that differs from the cluster recorded in the data directory.
    pub(crate) fn warn_if_ignored(self, identity: &Identity) {
        let Some(record) = &identity.cluster else { return };
        let replicas: u32 =
            identity.map.as_ref().map_or(record.replica_count, |map| map.replica_count);
        for (name, given, actual, remedy) in [
            (
                "shards",
                self.shards,
                record.shard_count,
                "restore a backup into a new cluster to change it",
            ),
            ("replicas", self.replicas, replicas, "change it with 'kv cluster set-replicas'"),
            (
                "level",
                self.level,
                identity.lock.0,
                "it can only be raised, with 'kv cluster upgrade'",
            ),
        ] {
            if let Some(given) = given.filter(|given| *given != actual) {
                tracing::warn!(
                    "--{name} {given} is ignored: it only applies to a new cluster, and the value in this data \
                     directory is {actual}; {remedy}"
                );
            }
        }
    }
}
