//! The port for Redis' clients, on real nodes.

mod bad_input;
mod blocking;
mod differential;
mod features;
pub(crate) mod grammar;
mod isolation;
mod large_strings;
mod leaving;
mod libraries;
mod migrating;
mod moving;
mod newer;
mod random_picks;
mod scripts;
mod sharing;
mod sizes;
