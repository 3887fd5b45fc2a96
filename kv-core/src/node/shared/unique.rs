//! The checks that keep unchecked writes out of [unique indexes](kv_types::index).

use alloc::string::String;
use alloc::sync::Arc;

use kv_types::id::{Epoch, ShardId};
use kv_types::index::{Schema, Select, Selection};
use kv_types::txn::TxnWrite;
use kv_types::wire::{ClientReply, Refusal};

use super::Core;

impl Core {
    /// The schema that a replica has applied; none if there has never been one.
    pub(crate) fn applied_schema(&self, shard: ShardId) -> Option<&Arc<Schema>> {
        Some(&self.summary(shard)?.derived.as_ref()?.schema)
    }

    /// As a leader that knows its past: a schema that is at least as new as the last one in the shard's log.
    fn newest_schema(&self, shard: ShardId) -> &Arc<Schema> {
        let applied: Option<&Arc<Schema>> = self.applied_schema(shard);
        applied.filter(|schema| schema.version > self.schema.version).unwrap_or(&self.schema)
    }

    /// The answer to a writer that must check an index first.
    pub(crate) fn unchecked(&self, shard: ShardId, index: String) -> ClientReply {
        ClientReply::Unchecked { schema: Arc::clone(self.newest_schema(shard)), index }
    }

    /// The refusal of writes that are about to be proposed, if a unique index is missing from the schema that their
    /// transaction has checked. Apply cannot refuse a transaction, so this is the last chance.
    pub(crate) fn refuse_unchecked(
        &self,
        shard: ShardId,
        writes: &[TxnWrite],
        checked: u64,
    ) -> Option<ClientReply> {
        let schema: &Schema = self.newest_schema(shard);
        if schema.enforced().next().is_none() || planted!(CommitUnchecked) {
            return None;
        }
        writes.iter().find_map(|write| {
            let index =
                schema.unchecked(&write.target(), checked).filter(|_| !write.needs_no_room())?;
            Some(self.unchecked(shard, index.name.clone()))
        })
    }

    /// Checks a read of an index. Returns the answer if the reader's schema is outdated.
    pub(crate) fn check_select(
        &self,
        shard: ShardId,
        epoch: Epoch,
        select: &Select,
    ) -> Result<Option<ClientReply>, Refusal> {
        select.check()?;
        self.check_range(shard, epoch, &select.shape.keys())?;
        self.check_leader(shard)?;
        let Selection::Holders { version, .. } = select.what else { return Ok(None) };
        let applied: u64 = self.applied_schema(shard).map_or(0, |schema| schema.version);
        if applied < version {
            return Err(Refusal::for_now(
                Refusal::NEW_KEYSPACE,
                "the new index has not reached this shard yet",
            ));
        }
        Ok((applied > version).then(|| self.unchecked(shard, String::new())))
    }
}
