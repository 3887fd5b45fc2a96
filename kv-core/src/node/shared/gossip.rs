//! The state of a member's [gossip](crate::node::members::gossip).

use kv_types::time::Instant;

use crate::gossip::Gossip;

/// The gossip of a member, and the use that the node makes of it.
#[derive(Debug)]
pub(crate) struct Gossiping {
    pub(crate) gossip: Gossip,
    /// The timeout of `gossip`. Drivers ask for it after every step, and few steps change it.
    pub(crate) due_at: Option<Instant>,
    /// The time from which the node may ask for a newer map.
    pub(crate) ask_at: Instant,
    /// True if a member has moved and its new address is not durable.
    pub(crate) has_moved: bool,
    /// The time up to which the writes of addresses so far have used up their share
    /// (`ADDRESSES_PAUSE` each).
    pub(crate) stored_until: Instant,
}
