//! The native protocol over TCP: connections of peers and clients, and their limits.

pub(crate) mod clients;
pub(crate) mod connection_limit;
pub(crate) mod frames;
pub(crate) mod limits;
pub(crate) mod links;
pub(crate) mod listener;
pub(crate) mod relay;
pub(crate) mod replies;
pub(crate) mod sockets;
