//! Lists of all leases and locks. They need read access to `kv.system`.

use std::time::Duration;

use kv_router::Call;
use kv_task::{Store, answer, catalog};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::lease::{self, LeaseId};
use kv_types::op::{KeyRange, PageLimit, Row, Value};

use crate::lease::{Leases, lease_of, running_time_left, ttl_of};
use crate::lock::Place;

/// An entry of [`Leases::list`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseSummary {
    /// The lease.
    pub id: LeaseId,
    /// Its TTL, which restarts at each renewal.
    pub lifetime: Duration,
    /// The remaining TTL. An outage of the whole cluster does not count.
    pub left: Duration,
}

/// An entry of [`Leases::locks`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockSummary {
    /// The holder, which includes the name of the lock.
    pub holder: Place,
    /// The waiters, in the order in which they will acquire the lock.
    pub waiting: Vec<Place>,
}

impl<S: Store + 'static> Leases<S> {
    /// The leases of all users. Requires read access to `kv.system`.
    pub async fn list(&self) -> Result<Vec<LeaseSummary>, S::Error> {
        let at: Timestamp = catalog::timestamp(&self.store).await?;
        let time = catalog::time(&self.store).await?;
        let summarize = |Row { key, found }: Row| {
            let Value::String(value) = found.value;
            let (id, lifetime): (LeaseId, Duration) = (lease_of(&key.bytes)?, ttl_of(&value));
            Some(LeaseSummary {
                id,
                lifetime,
                left: running_time_left(found.version, lifetime, at, &time),
            })
        };
        Ok(self
            .scan_all_shards(lease::LEASES, at)
            .await?
            .into_iter()
            .filter_map(summarize)
            .collect())
    }

    /// The held locks and elections of a keyspace, ordered by name. Requires read access to `kv.system`.
    pub async fn locks(&self, keyspace: KeyspaceId) -> Result<Vec<LockSummary>, S::Error> {
        let at: Timestamp = catalog::timestamp(&self.store).await?;
        let rows: Vec<Row> = self.scan_all_shards(lease::LOCKS, at).await?;
        let mut places: Vec<Place> = rows.into_iter().filter_map(Place::from_row).collect();
        places.retain(|place| place.name.keyspace == keyspace);
        places.sort_by(|one, other| (&one.name, one.token).cmp(&(&other.name, other.token)));
        Ok(places
            .chunk_by(|one, other| one.name == other.name)
            .map(|queue| LockSummary { holder: queue[0].clone(), waiting: queue[1..].to_vec() })
            .collect())
    }

    /// The keys of `kv.system` under a prefix that has no hash tag.
    pub(crate) async fn scan_all_shards(
        &self,
        prefix: &'static str,
        at: Timestamp,
    ) -> Result<Vec<Row>, S::Error> {
        let mut rows: Vec<Row> = Vec::new();
        let mut rest: Option<KeyRange> = Some(KeyRange::prefix(prefix).within(self.system));
        while let Some(range) = rest {
            let scan = Call::ScanAt { range: range.clone(), at, limit: PageLimit::MAX };
            let page = answer::page(self.store.call(scan).await?);
            rows.extend(page.rows);
            rest = page.next.map(|start| KeyRange { start, ..range });
        }
        Ok(rows)
    }
}
