//! Watches of [feeds](kv_types::feed), and the leases and locks that are built on them.
//!
//! All of it is written against [`Store`], so the library, the ports and the simulator run the same code.
//!
//! - [`watch`]: the merge of the shards' changes. [`cursor`]: its place as text.
//! - [`lease`]: leases and their keys. [`reaper`]: their end. [`lock`]: locks, elections and guards.
//! - [`recent`]: the changes that the watchers of a port share.
//! - [`dropped`]: leased keys in dropped keyspaces. [`listing`]: lists of leases and locks.

mod cursor;
mod dropped;
mod lease;
mod listing;
mod lock;
#[doc(hidden)]
pub mod mutants;
mod reaper;
mod recent;
mod watch;

use std::time::Duration;

pub use cursor::Cursor;
pub use kv_task::catalog::schema;
pub use lease::{LEASE_KEYS_MAX, LEASED_KEY_BYTES_MAX, LeaseInfo, Leases, time_left};
pub use listing::{LeaseSummary, LockSummary};
pub use lock::Place;
pub use recent::Recent;
pub use watch::{Commit, Event, Start, Subject, Watch, deferred_value};

use kv_router::Call;
use kv_task::{Store, answer};
use kv_types::feed::Feed;
use kv_types::id::KeyspaceId;
use kv_types::index::SchemaChange;
use kv_types::keyspace::KeyspaceChange;
use kv_types::time::Instant;

/// The pause before a question is repeated.
const PAUSE: Duration = Duration::from_millis(50);
/// The time for which a change of a feed waits for the shards.
const FOLLOW_TIME: Duration = Duration::from_secs(10);

/// Turns the feed of a keyspace on or off, or changes it. Returns true when all shards follow, and false if some do not
/// within 10 s: they follow as soon as they can.
///
/// # Errors
/// Those of the store. The call can be repeated.
pub async fn set_feed<S: Store>(
    store: &S,
    keyspace: KeyspaceId,
    feed: Option<Feed>,
) -> Result<bool, S::Error> {
    change_feed(store, SchemaChange::Feed(keyspace, feed)).await
}

/// [`set_feed`] for any change of a feed.
#[doc(hidden)]
pub async fn change_feed<S: Store>(store: &S, change: SchemaChange) -> Result<bool, S::Error> {
    change.check()?;
    answer::done(store.call(Call::ChangeKeyspace(KeyspaceChange::Schema(change))).await?).result?;
    let until: Instant = store.now() + FOLLOW_TIME;
    while store.now() < until {
        if schema(store).await.is_ok_and(|view| view.followed >= view.schema.version) {
            return Ok(true);
        }
        store.sleep(PAUSE).await;
    }
    Ok(false)
}
