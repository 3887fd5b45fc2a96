//! Contact between nodes: liveness and leadership, confirmed once per pair of nodes.
//!
//! Start with a [`Link`](super::shared::link::Link), the knowledge of one node about another. [`confirm`] asks and
//! answers, and [`silence`] computes the contact of each group from the links.
//!
//! **May touch:** links, rounds and deadlines; the knowledge of groups about their leaders and followers.

pub(super) mod confirm;
pub(super) mod silence;
