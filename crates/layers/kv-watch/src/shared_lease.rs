//! Attaching keys to a lease that many writers share, as the events of Kubernetes do.
//!
//! [`Leases::attach`] locks the lease's key count until the commit, so its writers take turns. Here the count is
//! incremented outside the transaction. An aborted one leaves it too high, which only brings the next recount closer.

use kv_router::{Call, TxnHandle, TxnOp};
use kv_task::{Store, catalog, mismatch};
use kv_types::lease::LeaseId;
use kv_types::op::{Key, Value};
use kv_types::values::{Op, Output, StringOp};

use crate::lease::{Attachment, LEASE_KEYS_MAX, Leases, check_key, ended, full};

impl<S: Store + 'static> Leases<S> {
    /// Attaches keys to a lease when `txn` commits. The transaction must write them.
    ///
    /// Returns `false` if the lease may be full. The caller must then roll back, call [`Leases::recount`], and retry.
    pub async fn attach_all(
        &self,
        txn: TxnHandle,
        id: LeaseId,
        keys: &[Key],
    ) -> Result<bool, S::Error> {
        keys.iter().try_for_each(check_key)?;
        self.read(txn, TxnOp::Get { key: self.own(id.key()) }).await?.ok_or_else(|| ended(id))?;
        let op: Box<Op> = Op::String(StringOp::Add(keys.len() as i64)).into();
        let Output::Int(count) =
            self.output(Call::Run { key: self.own(id.rows()), op, at: None }).await?
        else {
            mismatch()
        };
        for key in keys {
            self.step(txn, TxnOp::Put { key: self.own(id.row(key)), value: Value::string("") })
                .await?;
        }
        Ok(count <= LEASE_KEYS_MAX as i64)
    }

    /// Removes the keys that a lease no longer owns from its count, and fails if `keys` would still exceed its limit.
    pub async fn recount(&self, id: LeaseId, keys: &[Key]) -> Result<(), S::Error> {
        let attempt = |txn: TxnHandle| async move {
            // This lock keeps all writers out, so no key is attached again while its row is deleted.
            self.read(txn, TxnOp::GetForUpdate { key: self.own(id.key()) })
                .await?
                .ok_or_else(|| ended(id))?;
            let mut count: usize = 0;
            for (row, state) in
                self.attached(id.rows(), catalog::timestamp(&self.store).await?).await?
            {
                match state {
                    Attachment::Detached => {
                        _ = self.step(txn, TxnOp::Delete { key: row.key }).await?
                    }
                    Attachment::Owned(key) if keys.contains(&key) => {}
                    Attachment::Owned(_) | Attachment::Dropped(_) => count += 1,
                }
            }
            if count + keys.len() > LEASE_KEYS_MAX {
                return Err(full().into());
            }
            self.step(
                txn,
                TxnOp::Put { key: self.own(id.rows()), value: Value::string(count.to_string()) },
            )
            .await
        };
        self.transact(attempt).await.map(drop)
    }
}
