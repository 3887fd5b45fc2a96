//! Leaves leased keys out of an export. Imported without their lease, they would never expire.

use std::collections::BTreeMap;

use kv_client::{ClientError, Key, Timestamp};
use kv_router::CallError;
use kv_types::{lease, revision};

use crate::failure::Failure;
use crate::output::{counted, warn};
use crate::session::Session;

/// The leased keys of a snapshot.
#[derive(Default)]
pub(crate) struct LeasedKeys {
    versions: BTreeMap<Key, Timestamp>,
    skipped_count: u64,
}

impl LeasedKeys {
    pub(crate) fn fetch(session: &Session, at: Timestamp) -> Result<Self, Failure> {
        if session.client.is_eventual() {
            return Ok(Self::default());
        }
        let versions = session.client.keyspaces().and_then(|view| {
            let system = view.catalog.named(lease::KEYSPACE).ok().map(|keyspace| keyspace.id);
            let etcd = view.catalog.named(revision::KEYSPACE).ok().map(|keyspace| keyspace.id);
            let etcd = etcd.filter(|id| *id == session.client.keyspace_id());
            let mut versions =
                session.client.wait(kv_transfer::leased_keys(&session.cluster(), system, at))?;
            versions.extend(session.client.wait(kv_transfer::leased_etcd_keys(
                &session.cluster(),
                etcd,
                at,
            ))?);
            Ok(versions)
        });
        match versions {
            Ok(versions) => Ok(Self { versions, skipped_count: 0 }),
            // A user who may read the keys may export them, even without access to the leases.
            Err(ClientError::Call { call: CallError::Refused(refusal), .. }) => {
                warn(
                    session,
                    &format!("any leased keys are exported as permanent ones: {refusal}"),
                );
                Ok(Self::default())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether a lease owns this version of a key, and counts the key if so.
    pub(crate) fn skip(&mut self, key: &Key, version: Timestamp) -> bool {
        let is_leased: bool = self.versions.get(key) == Some(&version);
        self.skipped_count += u64::from(is_leased);
        is_leased
    }

    /// Tells the user about the skipped keys, and returns their number.
    pub(crate) fn report(self, session: &Session) -> u64 {
        if self.skipped_count > 0 {
            warn(session, &format!("skipped {}", counted(self.skipped_count, "leased key")));
        }
        self.skipped_count
    }
}
