//! Commands that explain a running cluster. All of them show parts of one
//! [`Overview`](kv_types::observe::Overview), as the dashboard does.

mod doctor;
mod parts;
mod top;
mod why_slow;

pub(crate) use doctor::doctor;
pub(crate) use top::top;
pub(crate) use why_slow::why_slow;
