//! Measurements of nodes, and the conclusions that follow from them.
//!
//! A request passes through [`Stage`]s, and is in exactly one of them at any time. The node notes each
//! change with the time of its step, so the stages add up to the whole. The times go into [`Totals`]
//! for metrics, into a short history, and for slow requests into a log with their cause.
//!
//! A [`Report`] is one node's account of all that. An [`Overview`] joins the reports of all members,
//! and has the [`Finding`]s that the command line and the dashboard show.
//!
//! - **Invariant:** no decision of a node depends on a measurement of this module.
//! - **Invariant:** no value is recorded, and nothing grows with keys, users or clients.
//!
//! **What this leaves out:** the time that a step itself takes, which counts for the stage that follows
//! it; and the time of a client between two attempts, each of which is a request of its own here.

mod findings;
mod histogram;
mod kinds;
mod overview;
mod recovery;
mod report;
mod sightings;
pub mod status;
mod totals;
mod trace;
mod words;

pub use findings::{Finding, Severity, Topic};
pub use histogram::Histogram;
pub use kinds::{Ending, Operation, Stage};
pub use overview::{Activity, Health, NodeView, Overview, ShardView};
pub use recovery::ZoneView;
pub(crate) use report::as_json;
pub use report::{
    BackupStatus, Demotion, ForeignPeer, Holdup, Host, HotLock, IndexReport, PeerContact, Ports,
    Report, Second, SlowOperation,
};
pub use sightings::{Sighting, Sightings};
pub use totals::Totals;
pub use trace::{Span, TraceParent, TraceParentError};
pub use words::{listed, time};
#[doc(hidden)]
pub use {report::RECENT_SECONDS, words::key as shown_key};
