//! The `Lease` service. An etcd lease is a [lease of the store](kv_watch::Leases) whose number is etcd's id.

use std::time::Duration;

use kv_router::{Answer, Call};
use kv_task::{Store, answer, catalog};
use kv_types::access::Right;
use kv_types::id::Timestamp;
use kv_types::lease::{LEASES, LeaseId};
use kv_types::op::{Expect, Found, Key, KeyRange, PageLimit, Value, WriteOp, WriteResult};
use kv_types::planted;
use kv_watch::Leases;

use crate::messages::{
    HeaderResponse, Lease, LeaseGrantRequest, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::range::Source;
use crate::session::Session;
use crate::span::{Span, TAG};
use crate::status::{Result, Status};

/// The TTLs in seconds. Like etcd with its default timing, we extend a shorter one.
const TTL_MIN: i64 = 2;
pub(crate) const TTL_MAX: i64 = 365 * 86_400;

impl<S: Store + 'static> Session<S> {
    pub(crate) fn leases(&self) -> Leases<S> {
        Leases {
            store: self.store.clone(),
            system: self.etcd.system,
            shard_count: self.etcd.shard_count,
        }
    }

    pub(crate) fn lease_id(&self, id: i64) -> LeaseId {
        LeaseId { user: self.user, number: id.cast_unsigned() }
    }

    pub(crate) fn lease_key(&self, id: i64) -> Key {
        self.etcd.system_key(self.lease_id(id).key())
    }

    /// `Lease.LeaseGrant`.
    pub async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseResponse> {
        let ttl: i64 = Some(request.ttl.max(TTL_MIN))
            .filter(|ttl| *ttl <= TTL_MAX)
            .ok_or(Status::TTL_TOO_LARGE)?;
        let mut ttl_ms: i64 = ttl * 1_000;
        planted!(EtcdLeaseExpiresEarly, ttl_ms -= 1_000);
        loop {
            let id: i64 = if request.id == 0 { self.etcd.new_lease_id() } else { request.id };
            let value = Value::string(ttl_ms.to_string());
            let create = WriteOp::Cas { key: self.lease_key(id), expect: Expect::Absent, value };
            match self.store.call(Call::Write(create)).await? {
                Answer::Written(WriteResult::Cas { applied: true, version: Some(at) }) => {
                    // Lock keys are named after the id alone. Checking after the write lets no two users both succeed.
                    if request.id != 0
                        && !self.namesakes(id).await.or(Err(Status::TIMED_OUT))?.is_empty()
                    {
                        self.leases().revoke(self.lease_id(id)).await.or(Err(Status::TIMED_OUT))?;
                        return Err(Status::LEASE_EXISTS);
                    }
                    return Ok(LeaseResponse { header: self.etcd.header(at), id, ttl });
                }
                _ if request.id != 0 => return Err(Status::LEASE_EXISTS),
                _ => {}
            }
        }
    }

    /// The leases of other users that have this id.
    async fn namesakes(&self, id: i64) -> Result<Vec<LeaseId>> {
        let (access, mut found) =
            (answer::access(self.etcd.store.call(Call::Access).await?).access, Vec::new());
        for &user in access.users.keys() {
            let lease = LeaseId { user, ..self.lease_id(id) };
            let get = Call::Get { key: self.etcd.system_key(lease.key()) };
            if user != self.user && answer::found(self.etcd.store.call(get).await?).is_some() {
                found.push(lease);
            }
        }
        Ok(found)
    }

    /// Creates or replaces a lease that another etcd server has granted.
    pub async fn import_lease(&self, id: i64, ttl: i64) -> Result {
        // An earlier import may have named another owner. Its keys go too, and are then copied again.
        for other in self.namesakes(id).await? {
            self.leases().revoke(other).await?;
        }
        let value = Value::string((ttl.clamp(TTL_MIN, TTL_MAX) * 1_000).to_string());
        self.store.call(Call::Write(WriteOp::Put { key: self.lease_key(id), value })).await?;
        Ok(())
    }

    /// `Lease.LeaseRevoke`.
    pub async fn lease_revoke(&self, Lease { id }: Lease) -> Result<HeaderResponse> {
        let at: Option<Timestamp> = self.leases().revoke_with_version(self.lease_id(id)).await?;
        Ok(HeaderResponse { header: self.etcd.header(at.ok_or(Status::LEASE_NOT_FOUND)?) })
    }

    /// One message of `Lease.LeaseKeepAlive`. An unknown lease has a TTL of 0.
    pub async fn lease_keep_alive(&self, Lease { id }: Lease) -> Result<LeaseResponse> {
        // The client counts the TTL from the response, so nothing that can wait may follow the renewal.
        let header = self.etcd.current_header().await?;
        let ttl: Duration = match self.leases().renew(self.lease_id(id)).await.map_err(Status::from)
        {
            Err(status) if status == Status::LEASE_NOT_FOUND => Duration::ZERO,
            result => result?,
        };
        Ok(LeaseResponse { header, id, ttl: ttl.as_secs().cast_signed() })
    }

    /// `Lease.LeaseTimeToLive`. An unknown lease has a TTL of -1.
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        let (id, at): (i64, Timestamp) = (request.id, catalog::timestamp(&self.store).await?);
        let unknown = LeaseTimeToLiveResponse {
            header: self.etcd.header(at),
            id,
            ttl: -1,
            ..Default::default()
        };
        let found: Option<Found> = self.read(Source::Snapshot(at), self.lease_key(id)).await?;
        let Some(Found { version, value: Value::String(value) }) = found else {
            return Ok(unknown);
        };
        let mut keys: Vec<bytes::Bytes> = Vec::new();
        if request.keys {
            let owned: Vec<Key> =
                match self.leases().inspect(self.lease_id(id)).await.map_err(Status::from) {
                    Err(status) if status == Status::LEASE_NOT_FOUND => return Ok(unknown),
                    result => result?.keys,
                };
            let owned = owned
                .iter()
                .filter(|key| key.keyspace == self.etcd.keyspace && key.bytes.starts_with(TAG));
            keys.extend(owned.map(|key| key.bytes.slice(TAG.len()..)));
            keys.iter().try_for_each(|key| self.authorize(Right::Read, &Span::single(key)))?;
        }
        let granted: Duration = kv_watch::ttl_of(&value);
        let time = catalog::time(&self.leases().store).await?;
        let [ttl, granted_ttl] =
            [kv_watch::running_time_left(version, granted, at, &time), granted]
                .map(|it| it.as_secs().cast_signed());
        Ok(LeaseTimeToLiveResponse { ttl, granted_ttl, keys, ..unknown })
    }

    /// `Lease.LeaseLeases`: the leases of this user.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse> {
        let (at, mut leases): (Timestamp, Vec<Lease>) =
            (catalog::timestamp(&self.store).await?, Vec::new());
        let mut rest =
            Some(KeyRange::prefix(format!("{LEASES}{{{}-", self.user.0)).within(self.etcd.system));
        while let Some(range) = rest {
            let scan = Call::ScanAt { range: range.clone(), at, limit: PageLimit::MAX };
            let page = answer::page(self.etcd.store.call(scan).await?);
            self.reserved.add(page.rows.len() * size_of::<Lease>())?;
            let ids = page.rows.iter().filter_map(|row| LeaseId::of(&row.key.bytes));
            leases.extend(ids.map(|(id, _)| Lease { id: id.number.cast_signed() }));
            rest = page.next.map(|start| KeyRange { start, ..range });
        }
        Ok(LeaseLeasesResponse { header: self.etcd.header(at), leases })
    }
}
