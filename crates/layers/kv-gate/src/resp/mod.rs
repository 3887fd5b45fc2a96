//! The bytes of Redis' protocol, in versions 2 and 3.

mod reply;
mod request;

pub use reply::Reply;
pub(crate) use reply::score_text;
pub(crate) use request::{Parser, size_of_words};
