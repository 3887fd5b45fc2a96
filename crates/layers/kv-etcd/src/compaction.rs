//! Compaction. The shard also compacts by itself, once the history is both large and old.

use kv_task::Store;
use kv_types::access::Right;
use kv_types::etcd::Op;
use kv_types::planted;

use crate::messages::{CompactionRequest, HeaderResponse};
use crate::mutants::Mutant;
use crate::session::{Etcd, Session};
use crate::span::Span;
use crate::status::{Result, Status};

impl<S: Store + 'static> Etcd<S> {
    /// The oldest revision after `position` from which a watch can be served. Clients resume from it without listing
    /// their keys again, so a later one would make them skip events that still exist.
    pub(crate) async fn oldest_watchable(&self, position: i64) -> Result<i64> {
        let (current, compacted) = self.revisions().await?;
        planted!(Mutant::EtcdCompactedAtPresent, return Ok(current));
        Ok(compacted.max(position.max(self.history_from) + 1))
    }
}

impl<S: Store + 'static> Session<S> {
    /// `KV.Compact`. It affects all readers, so it needs write permission on all etcd keys.
    pub async fn compact(
        &self,
        CompactionRequest { revision }: CompactionRequest,
    ) -> Result<HeaderResponse> {
        self.authorize(Right::Write, &Span::ALL)?;
        let applied = self.submit(Op::Compact(revision)).await?.map_err(Status::of_failure)?;
        Ok(HeaderResponse { header: self.etcd.header(applied.revision) })
    }
}
