//! Reads, at the leader of a shard and at its other replicas.
//!
//! [`at_leader`] serves reads of the newest versions and reads at a timestamp. [`at_replica`] serves reads at any
//! replica, up to the [`safe_time`] that the leader gives out. [`batched`] serves many keys in one request.
//!
//! **May touch:** the reads and questions that wait at replicas; reads of the store. No log.

pub(super) mod at_leader;
pub(super) mod at_replica;
pub(super) mod batched;
pub(super) mod safe_time;
