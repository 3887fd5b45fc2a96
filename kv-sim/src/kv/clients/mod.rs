//! The simulated clients and operators, which drive the [workloads](super::workloads).

pub(super) mod caller;
pub(super) mod client;
pub(super) mod completion;
pub(super) mod groups;
pub(super) mod keys;
pub(super) mod operator;
pub(super) mod txn;
pub(super) mod upgrader;
pub(super) mod workload;
