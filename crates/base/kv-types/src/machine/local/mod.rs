//! The cells of one node, for all [eventual](crate::eventual) keyspaces.
//!
//! They are the state of a log that no other node has, `ShardId::LOCAL`: an entry counts as soon as it
//! is durable. So cells share syncs, flushes, recovery and the search for damage with the shards. Ring
//! and rounds are part of this state, and each entry is judged by them as they are at its place.

mod answer;
mod apply;
mod refill;
mod rows;
mod state;
pub(crate) mod work;

pub(super) use refill::Refill;
pub use refill::RefillStep;
pub(super) use state::Local;
pub use work::{LocalCommand, LocalOutcome, LocalQuery, LocalSummary};
