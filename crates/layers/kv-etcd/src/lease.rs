//! The `Lease` service. The shard keeps the leases and expires them.

use bytes::Bytes;
use kv_task::Store;
use kv_types::access::Right;
use kv_types::etcd::{Applied, Attached, Failure, Op, Query, TTL_MAX};
use kv_types::id::Timestamp;
use kv_types::planted;

use crate::messages::{
    HeaderResponse, Lease, LeaseGrantRequest, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::mutants::Mutant;
use crate::session::Session;
use crate::span::{self, Span};
use crate::status::{Result, Status};

/// The shortest TTL in seconds. Like etcd with its default timing, we extend a shorter one.
const TTL_MIN: i64 = 2;

fn seconds(ms: u64) -> i64 {
    (ms / 1_000).cast_signed()
}

impl<S: Store + 'static> Session<S> {
    /// Runs an operation on a lease. Returns none if there is no such lease.
    pub(crate) async fn on_lease(&self, id: i64, op: fn(i64) -> Op) -> Result<Option<Applied>> {
        let mut result = self.submit(op(id)).await?;
        if result == Err(Failure::Linked) {
            result = Box::pin(self.on_linked_lease(id, op(id))).await?;
        }
        match result {
            Err(Failure::NoLease(_) | Failure::Linked) => Ok(None),
            result => result.map(Some).map_err(Status::of_failure),
        }
    }

    /// `Lease.LeaseGrant`.
    pub async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseResponse> {
        let ttl: i64 = Some(request.ttl.max(TTL_MIN))
            .filter(|ttl| *ttl <= TTL_MAX)
            .ok_or(Status::TTL_TOO_LARGE)?;
        let mut ttl_ms: u64 = ttl.cast_unsigned() * 1_000;
        planted!(Mutant::EtcdLeaseExpiresEarly, ttl_ms -= 1_000);
        let is_chosen: bool = request.id != 0;
        loop {
            let id: i64 = if is_chosen { request.id } else { self.etcd.new_lease_id() };
            match self.submit(Op::Grant { id, ttl_ms, replaces: false }).await? {
                Ok(Applied { revision, .. }) => {
                    return Ok(LeaseResponse { header: self.etcd.header(revision), id, ttl });
                }
                Err(Failure::LeaseExists) if !is_chosen => {}
                Err(failure) => return Err(Status::of_failure(failure)),
            }
        }
    }

    /// Creates or replaces a lease that another etcd server has granted.
    pub async fn import_lease(&self, id: i64, ttl: i64) -> Result {
        let ttl_ms: u64 = ttl.clamp(TTL_MIN, TTL_MAX).cast_unsigned() * 1_000;
        // Its native lease would delete its keys later. They go now instead, and the import copies them again.
        if self.submit(Op::TimeToLive(id)).await? == Err(Failure::Linked) {
            self.on_lease(id, Op::Revoke).await?;
        }
        self.submit(Op::Grant { id, ttl_ms, replaces: true }).await?.map_err(Status::of_failure)?;
        Ok(())
    }

    /// `Lease.LeaseRevoke`.
    pub async fn lease_revoke(&self, Lease { id }: Lease) -> Result<HeaderResponse> {
        let Applied { revision, .. } =
            self.on_lease(id, Op::Revoke).await?.ok_or(Status::LEASE_NOT_FOUND)?;
        Ok(HeaderResponse { header: self.etcd.header(revision) })
    }

    /// One message of `Lease.LeaseKeepAlive`. An unknown lease has a TTL of 0.
    pub async fn lease_keep_alive(&self, Lease { id }: Lease) -> Result<LeaseResponse> {
        let (revision, ttl): (i64, i64) = match self.on_lease(id, Op::Renew).await? {
            Some(applied) => (applied.revision, seconds(applied.ttl_ms)),
            None => (self.etcd.current().await?, 0),
        };
        Ok(LeaseResponse { header: self.etcd.header(revision), id, ttl })
    }

    /// `Lease.LeaseTimeToLive`. An unknown lease has a TTL of -1.
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        let id: i64 = request.id;
        let (revision, times): (i64, Option<[u64; 2]>) =
            match self.on_lease(id, Op::TimeToLive).await? {
                Some(it) => (it.revision, Some([it.left_ms, it.ttl_ms])),
                None => (self.etcd.current().await?, None),
            };
        let [ttl, granted_ttl] = times.map_or([-1, 0], |times| times.map(seconds));
        let mut keys: Vec<Bytes> = Vec::new();
        if request.keys && times.is_some() {
            for key in self.attached_keys(id).await?.iter().map(span::visible) {
                self.authorize(Right::Read, &Span::single(&key))?;
                self.reserved.add(size_of::<Bytes>() + key.len())?;
                keys.push(key);
            }
        }
        Ok(LeaseTimeToLiveResponse {
            header: self.etcd.header(revision),
            id,
            ttl,
            granted_ttl,
            keys,
        })
    }

    async fn attached_keys(&self, id: i64) -> Result<Vec<Bytes>> {
        let query = |from: Bytes| Query::Attached(Some(id), from);
        let attached: Vec<Attached> =
            self.etcd.home.list(&self.etcd.store, Timestamp::MAX, query).await?;
        Ok(attached.into_iter().map(|(key, _)| key).collect())
    }

    /// `Lease.LeaseLeases`.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse> {
        let all: Vec<(i64, bool)> =
            self.etcd.home.list(&self.etcd.store, Timestamp::MAX, Query::Leases).await?;
        self.reserved.add(all.len() * size_of::<Lease>())?;
        let leases: Vec<Lease> = all.into_iter().map(|(id, _)| Lease { id }).collect();
        Ok(LeaseLeasesResponse { header: self.etcd.current_header().await?, leases })
    }
}
