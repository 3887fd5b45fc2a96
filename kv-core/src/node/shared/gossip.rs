//! The state of a member's [gossip](crate::node::members::gossip).

use crate::gossip::Gossip;
use crate::time::Instant;

/// The gossip of a member, and the use that the node makes of it.
#[derive(Debug)]
pub(in crate::node) struct Hints {
    pub(in crate::node) gossip: Gossip,
    /// The timeout of `gossip`. Drivers ask for it after every step, and few steps change it.
    pub(in crate::node) due_at: Option<Instant>,
    /// The time from which the node may ask for a newer map.
    pub(in crate::node) ask_at: Instant,
    /// True if a member has moved and its new address is not durable.
    pub(in crate::node) has_moved: bool,
    /// The time up to which the writes of addresses so far have used up their share
    /// ([`ADDRESSES_PAUSE`] each).
    pub(in crate::node) stored_until: Instant,
}
