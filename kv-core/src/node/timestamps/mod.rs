//! Timestamps: [`oracle`] issues them at the leader of the meta group, and [`asking`] requests them for the work of
//! this node.
//!
//! **May touch:** the requests for timestamps; the log of the meta group; the hint about its leader.

pub(super) mod asking;
pub(super) mod oracle;
mod stepping;
