//! Identifiers, time, randomness, encoding and format versions.

pub mod codec;
pub(crate) mod damage;
pub mod id;
pub mod level;
pub mod rng;
pub mod time;
