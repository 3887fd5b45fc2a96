//! The dispatchers: the only code that names several parts.
//!
//! [`requests`], [`frames`] and [`stored`] hand the requests of clients, the messages of peers and the answers of the
//! store to their parts. [`settle`] handles timeouts and ends each step. [`stamps`] brings timestamps to the work that
//! waits for them, [`membership`] tells all parts when replicas or the node itself begin and end, and [`reports`]
//! collects their figures.

mod frames;
mod membership;
mod reports;
mod requests;
mod settle;
mod stamps;
mod stored;
