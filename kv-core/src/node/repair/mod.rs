//! Damaged data.
//!
//! [`ranges`] repairs corrupt blocks of SSTables, and [`thawing`] lets a shard go on if no replica has their rows.
//! [`damage`] handles other damage that a request has met, [`latent`] damage that the store found early, and
//! [`divergence`] replicas whose states differ.
//!
//! **May touch:** the hashes of replicas, whether they apply, and the identity. The dispatchers give up what is
//! damaged.

pub(super) mod damage;
pub(super) mod divergence;
pub(super) mod latent;
pub(super) mod ranges;
pub(super) mod thawing;
