//! The clients' share of [secondary indexes](kv_types::index): seeing a build to its end, lookups, and the comparison
//! of an index with its keys.
//!
//! All of it is written against [`Store`], so the library and the simulator run the same code.

mod building;
mod reading;

pub use building::{create, drop, rebuild, schema};
pub use reading::{Comparison, Hits, Reader, compare, count, find};

use kv_router::{Answer, Call};
use kv_task::Store;
use kv_types::id::Timestamp;

async fn timestamp<S: Store>(store: &S) -> Result<Timestamp, S::Error> {
    let Answer::Timestamp(at) = store.call(Call::Timestamp).await? else { mismatch() };
    Ok(at)
}

fn mismatch() -> ! {
    unreachable!("the router answers each call in kind")
}
