//! Serves the leases of release 0.4.0 from their native leases, until they are [converted](crate::conversion).

use kv_task::Store;
use kv_types::etcd::{Applied, Failure, Op};
use kv_types::lease::LeaseId;
use kv_watch::{LeaseInfo, Leases};

use crate::conversion::unlink;
use crate::session::Session;
use crate::status::{Result, Status};

impl<S: Store + 'static> Session<S> {
    /// Runs `Renew`, `TimeToLive` or `Revoke` on a linked lease.
    pub(crate) async fn on_linked_lease(
        &self,
        id: i64,
        op: Op,
    ) -> Result<std::result::Result<Applied, Failure>> {
        // The client counts the TTL from the response, so nothing that can wait may follow a renewal.
        let revision: i64 = self.etcd.current().await?;
        let mut is_revoked: bool = false;
        if let Some((native, LeaseInfo { lifetime, left, .. })) = self.find_native(id).await? {
            let (ttl_ms, left_ms) = (lifetime.as_millis() as u64, left.as_millis() as u64);
            let alive = Applied { revision, ttl_ms, left_ms, ..Applied::default() };
            // The store checks that the user owns the lease, or is an administrator.
            let leases: Leases<S> = self.native_leases(&self.store);
            match op {
                Op::Revoke(_) => is_revoked = leases.revoke(native).await?,
                Op::Renew(_) => match leases.renew(native).await.map_err(Status::from) {
                    Err(status) if status == Status::LEASE_NOT_FOUND => {}
                    result => return result.map(|_| Ok(alive)),
                },
                _ => return Ok(Ok(alive)),
            }
        }
        // The native lease has ended. Either the linked one ends with it, or it was converted meanwhile.
        let rest = async {
            unlink(&self.etcd.store, self.etcd.home, id).await?;
            Ok(match self.submit(op).await? {
                Err(Failure::NoLease(_)) if is_revoked => {
                    Ok(Applied { revision: self.etcd.current().await?, ..Applied::default() })
                }
                result => result,
            })
        };
        // Any other error would tell the client that nothing was changed.
        rest.await.map_err(|status| if is_revoked { Status::TIMED_OUT } else { status })
    }

    fn native_leases(&self, store: &S) -> Leases<S> {
        let (system, shard_count) = (self.etcd.system, self.etcd.home.shard_count);
        Leases { store: store.clone(), system, shard_count }
    }

    /// The native lease with this number, which is usually the user's own.
    async fn find_native(&self, id: i64) -> Result<Option<(LeaseId, LeaseInfo)>> {
        let leases: Leases<S> = self.native_leases(&self.etcd.store);
        let own = LeaseId { user: self.user, number: id.cast_unsigned() };
        if let Some(info) = inspect(&leases, own).await? {
            return Ok(Some((own, info)));
        }
        let other = leases.list().await?.into_iter().find(|lease| lease.id.number == own.number);
        let Some(other) = other else { return Ok(None) };
        Ok(inspect(&leases, other.id).await?.map(|info| (other.id, info)))
    }
}

async fn inspect<S: Store + 'static>(leases: &Leases<S>, id: LeaseId) -> Result<Option<LeaseInfo>> {
    match leases.inspect(id).await.map_err(Status::from) {
        Err(status) if status == Status::LEASE_NOT_FOUND => Ok(None),
        result => result.map(Some),
    }
}
