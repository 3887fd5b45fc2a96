//! The `Lease` service. The shard keeps the leases and expires them, except for [legacy](crate::legacy) ones.

use std::collections::BTreeSet;
use std::time::Duration;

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
use crate::session::Session;
use crate::span::{self, Span};
use crate::status::{Result, Status};

/// The shortest TTL in seconds. Like etcd with its default timing, we extend a shorter one.
const TTL_MIN: i64 = 2;

fn seconds(time: Duration) -> i64 {
    time.as_secs().cast_signed()
}

impl<S: Store + 'static> Session<S> {
    /// Runs an operation on a lease. Returns none if the lease can only be a native one.
    async fn on_lease(&self, op: Op) -> Result<Option<Applied>> {
        self.etcd.await_upgrade_check().await?;
        if self.etcd.is_legacy() {
            return Ok(None);
        }
        match self.submit(op).await? {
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
        planted!(EtcdLeaseExpiresEarly, ttl_ms -= 1_000);
        self.etcd.await_upgrade_check().await?;
        let is_chosen: bool = request.id != 0;
        loop {
            let id: i64 = if is_chosen { request.id } else { self.etcd.new_lease_id() };
            match self.try_grant(id, ttl_ms, is_chosen).await? {
                Some(revision) => {
                    return Ok(LeaseResponse { header: self.etcd.header(revision), id, ttl });
                }
                None if is_chosen => return Err(Status::LEASE_EXISTS),
                None => {}
            }
        }
    }

    /// Returns the revision, or none if the id is taken.
    async fn try_grant(&self, id: i64, ttl_ms: u64, is_chosen: bool) -> Result<Option<i64>> {
        if self.etcd.is_legacy() {
            return Box::pin(self.grant_native(id, ttl_ms, is_chosen)).await;
        } else if is_chosen && !Box::pin(self.etcd.namesakes(id)).await?.is_empty() {
            return Ok(None);
        }
        match self.submit(Op::Grant { id, ttl_ms, replaces: false }).await? {
            Err(Failure::LeaseExists) => Ok(None),
            result => Ok(Some(result.map_err(Status::of_failure)?.revision)),
        }
    }

    /// Creates or replaces a lease that another etcd server has granted.
    pub async fn import_lease(&self, id: i64, ttl: i64) -> Result {
        self.etcd.await_upgrade_check().await?;
        let is_native: bool = self.etcd.is_legacy();
        // An earlier import may have made another native lease. Its keys go too, and are then copied again.
        for other in self
            .etcd
            .namesakes(id)
            .await?
            .into_iter()
            .filter(|it| !is_native || it.user != self.user)
        {
            self.etcd.native_leases(&self.store).revoke(other).await?;
        }
        let ttl_ms: u64 = ttl.clamp(TTL_MIN, TTL_MAX).cast_unsigned() * 1_000;
        match is_native {
            true => self.import_native(id, ttl_ms).await,
            false => self.on_lease(Op::Grant { id, ttl_ms, replaces: true }).await.map(drop),
        }
    }

    /// `Lease.LeaseRevoke`.
    pub async fn lease_revoke(&self, Lease { id }: Lease) -> Result<HeaderResponse> {
        let revision: i64 = match self.on_lease(Op::Revoke(id)).await? {
            Some(applied) => applied.revision,
            None => Box::pin(self.revoke_native(id)).await?,
        };
        Ok(HeaderResponse { header: self.etcd.header(revision) })
    }

    /// One message of `Lease.LeaseKeepAlive`. An unknown lease has a TTL of 0.
    pub async fn lease_keep_alive(&self, Lease { id }: Lease) -> Result<LeaseResponse> {
        let (revision, ttl): (i64, Duration) = match self.on_lease(Op::Renew(id)).await? {
            Some(applied) => (applied.revision, Duration::from_millis(applied.ttl_ms)),
            // The client counts the TTL from the response, so nothing that can wait may follow the renewal.
            None => (self.etcd.current().await?, Box::pin(self.renew_native(id)).await?),
        };
        Ok(LeaseResponse { header: self.etcd.header(revision), id, ttl: seconds(ttl) })
    }

    /// `Lease.LeaseTimeToLive`. An unknown lease has a TTL of -1.
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        let id: i64 = request.id;
        let (revision, times): (i64, Option<[Duration; 2]>) =
            match self.on_lease(Op::TimeToLive(id)).await? {
                Some(it) => (it.revision, Some([it.left_ms, it.ttl_ms].map(Duration::from_millis))),
                None => (self.etcd.current().await?, Box::pin(self.native_ttl(id)).await?),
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
        if self.etcd.is_legacy() {
            return Box::pin(self.native_keys(id)).await;
        }
        let query = |from: Bytes| Query::Attached(Some(id), from);
        let attached: Vec<Attached> =
            self.etcd.home.list(&self.etcd.store, Timestamp::MAX, query).await?;
        Ok(attached.into_iter().map(|(key, _)| key).collect())
    }

    /// `Lease.LeaseLeases`.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse> {
        self.etcd.await_upgrade_check().await?;
        let mut ids: BTreeSet<i64> = self.own_native_ids().await?;
        if !self.etcd.is_legacy() {
            let all: Vec<(i64, bool)> =
                self.etcd.home.list(&self.etcd.store, Timestamp::MAX, Query::Leases).await?;
            ids.extend(all.into_iter().map(|(id, _)| id));
        }
        self.reserved.add(ids.len() * size_of::<Lease>())?;
        let leases: Vec<Lease> = ids.into_iter().map(|id| Lease { id }).collect();
        Ok(LeaseLeasesResponse { header: self.etcd.current_header().await?, leases })
    }
}
