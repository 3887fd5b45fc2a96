//! Contact between nodes: liveness and leadership, confirmed once per pair of nodes.
//!
//! Start with [`link`], the knowledge of one node about another. [`confirm`] asks and answers,
//! [`news`] chooses the groups that a heartbeat looks at, [`silence`] computes the contact of each
//! group from the links, and [`lease`] spares reads a round.

pub(super) mod confirm;
mod echo;
pub(super) mod lease;
pub(super) mod link;
pub(super) mod news;
pub(super) mod silence;
