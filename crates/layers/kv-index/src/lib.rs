//! The clients' share of [secondary indexes](kv_types::index): seeing a build to its end, lookups, and the comparison
//! of an index with its keys.
//!
//! All of it is written against [`kv_task::Store`], so the library and the simulator run the same code.

mod building;
mod reading;
mod survey;

pub use building::{create, drop, rebuild};
pub use kv_task::catalog::schema;
pub use reading::{Comparison, Hits, Reader, compare, count, find};
pub use survey::{ColumnSurvey, Survey, survey};
