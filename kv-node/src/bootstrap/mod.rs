//! Forming a cluster, joining one, and diagnosing why neither works.

pub(crate) mod bootstrap_options;
pub(crate) mod discovery;
pub(crate) mod foreign_peers;
pub(crate) mod founders;
pub(crate) mod join;
pub(crate) mod place;
pub(crate) mod rivals;
