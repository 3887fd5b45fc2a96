//! The workloads. Another one is a module here and a line in [`ALL`].

mod access;
mod backup;
mod bank;
mod bulk;
mod causal_reverse;
mod client_library;
mod contention;
mod deadlock;
mod etcd;
mod eventual;
mod features;
mod feed;
mod filling;
mod hot_keys;
mod index;
mod invalid_calls;
mod keyspaces;
mod large_strings;
mod list_append;
mod locks;
mod long_fork;
mod ordered;
mod overload;
mod phantom;
mod redis;
mod rw_register;
mod sessions;
mod shortcuts;
mod single;
mod sql;
mod status;
mod steps;
#[cfg(test)]
mod tests;
pub(super) mod time;
mod transcript;
mod transfer;
mod values;
mod write_skew;
mod zones;

use crate::kv::clients::application::Supplied;
use crate::kv::clients::tasks;
use crate::kv::clients::workload::Workload;
use crate::scenario::Scenario;

/// All workloads, the default first.
pub(super) const ALL: [&dyn Workload; 72] = [
    &single::REGISTER,
    &single::KV,
    &bank::Bank,
    &list_append::ListAppend,
    &rw_register::RwRegister,
    &write_skew::WriteSkew,
    &long_fork::LongFork,
    &causal_reverse::CausalReverse,
    &phantom::Phantom,
    &deadlock::Deadlock,
    &ordered::Ordered,
    &hot_keys::HotKeys,
    &sessions::Sessions,
    &values::LISTS,
    &values::SETS,
    &values::SORTED_SETS,
    &values::HASHES,
    &values::COUNTERS,
    &values::MIXED_VALUES,
    &values::EXPIRY,
    &backup::Backup,
    &transfer::Transfer::Manual,
    &index::Indexes,
    &index::Forms,
    &sql::Sql,
    &sql::Transcripts,
    &sql::Writers,
    &sql::Upserts,
    &sql::Deletes,
    &access::Access,
    &access::Tenants,
    &access::Tokens,
    &eventual::Eventual,
    &eventual::Mixed,
    &keyspaces::Keyspaces,
    &overload::Overload::Rates,
    &overload::Overload::Admission,
    &redis::Appends::Few,
    &redis::Appends::Crowds,
    &redis::Queue,
    &redis::Commands,
    &redis::Topics,
    &redis::Caches,
    &redis::Sharing,
    &redis::Failover,
    &redis::Transcripts,
    &redis::Expiry,
    &feed::Feeds,
    &locks::Locks,
    &features::Features,
    &steps::Steps,
    &invalid_calls::InvalidCalls,
    &status::Status,
    &bulk::Bulk::Strict,
    &bulk::Bulk::Eventual,
    &client_library::ClientLibrary,
    &large_strings::LargeStrings,
    &shortcuts::Shortcut::Counts,
    &shortcuts::Shortcut::Batches,
    &zones::Zones,
    &transfer::Transfer::Recovery,
    &etcd::Etcd::Mixed,
    &etcd::Etcd::Bursts,
    &etcd::Etcd::Migration,
    &contention::NATIVE,
    &contention::REDIS,
    &contention::SQL,
    &contention::MIXED,
    &time::Time,
    &redis::Settings,
    &transfer::Transfer::Etcd,
    &filling::Filling,
];

/// The workload of a scenario.
pub(super) fn of(scenario: &Scenario) -> Option<&'static dyn Workload> {
    ALL.into_iter()
        .chain([&Supplied as &dyn Workload])
        .find(|workload| workload.kind().name == scenario.workload.kind)
}
