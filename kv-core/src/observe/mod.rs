//! Measurements of nodes: the types of [`kv_types::observe`], and the recorder that fills them.

mod recorder;
mod stopwatch;

pub use kv_types::observe::*;
pub(crate) use recorder::Recorder;
pub(crate) use stopwatch::{Obstacle, Stopwatch};
