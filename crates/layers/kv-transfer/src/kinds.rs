//! The check that each record of an import finds its key with a type that it can add to.
//!
//! Strings and lists replace their keys, so only the keys of other collections are remembered.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use kv_task::Handle;
use kv_types::id::KeyspaceId;
use kv_types::op::Key;
use kv_types::planted;
use kv_types::values::{KeyOp, Kind, Output};

use crate::cluster::{Cluster, side_by_side};
use crate::mutants::Mutant;
use crate::record::{Record, quoted};

/// The number of keys that are asked for at a time.
const READERS_MAX: usize = 32;

/// The keys that records add to, each with its type so far.
#[derive(Default)]
pub struct Kinds(BTreeMap<Bytes, Option<Kind>>);

fn adds(record: &Record) -> bool {
    !matches!(record.item.kind(), Kind::String | Kind::List)
}

impl Kinds {
    /// Notes a record of the first pass.
    pub fn note(&mut self, record: &Record) {
        if adds(record) && !self.0.contains_key(&record.key) {
            self.0.insert(Bytes::copy_from_slice(&record.key), None);
        }
    }

    /// Returns true if no record adds to its key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Learns the types that the keys have in the store.
    pub async fn fetch<S: Handle>(
        &mut self,
        cluster: &Cluster<S>,
        keyspace: KeyspaceId,
    ) -> Result<(), S::Error> {
        let keys: Vec<Bytes> = self.0.keys().cloned().collect();
        let kinds = &Mutex::new(&mut self.0);
        let read = |bytes: Bytes| async move {
            let key = Key { keyspace, bytes };
            if let Output::Kind(kind) = cluster.peek(&key, KeyOp::Kind).await?
                && !planted!(Mutant::StoredKindsIgnored)
            {
                kinds.lock().unwrap_or_else(PoisonError::into_inner).insert(key.bytes, Some(kind));
            }
            Ok(())
        };
        side_by_side(keys, READERS_MAX, read).await
    }

    /// Follows a record of a further pass, or returns its mistake.
    pub fn follow(&mut self, record: &Record, is_eventual: bool) -> Result<(), String> {
        let (key, kind) = (&record.key, record.item.kind());
        if is_eventual && matches!(kind, Kind::List | Kind::Stream) {
            return Err(format!(
                "key {} is a {kind}, which an eventual keyspace cannot hold",
                quoted(key)
            ));
        }
        match self.0.get_mut(key).and_then(|known| known.replace(kind)) {
            Some(before) if before != kind && adds(record) => Err(format!(
                "key {} is already a {before} at this point, so a {kind} element cannot be added",
                quoted(key)
            )),
            Some(_) | None => Ok(()),
        }
    }
}
