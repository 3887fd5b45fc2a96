//! The simulated clients and operators, which drive the [workloads](super::workloads).
//!
//! There is one kind of client: a [`process`] that runs an async program. The program uses the API in [`tasks`], and
//! so gets crashes, shrinking, service metrics and a [`journal`] of its calls without any code of its own. Only an
//! [`application`] is different, because it runs the real client library.

pub(super) mod application;
pub(super) mod caller;
pub(super) mod client;
pub(super) mod completion;
pub(super) mod groups;
pub(super) mod history_file;
pub(super) mod journal;
pub(super) mod keys;
pub(super) mod line;
pub(super) mod operator;
pub(super) mod process;
mod recorder;
pub(super) mod tasks;
pub(super) mod txn;
pub(super) mod upgrader;
pub(super) mod workload;
