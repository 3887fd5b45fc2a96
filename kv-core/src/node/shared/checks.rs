//! The checks that a request passes before it begins. Each refusal means that nothing was changed.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use kv_types::id::{Epoch, KeyspaceId, NodeId, RequestHandle, SessionId, ShardId};
use kv_types::keyspace::{Keyspace, Setting, Usage};
use kv_types::level::FormatLevel;
use kv_types::machine::{FEED_BYTES_MAX, Summary};
use kv_types::op::{KEY_BYTES_MAX, Key, KeyRange, VALUE_BYTES_MAX, WriteOp};
use kv_types::ring;
use kv_types::txn::{Part, TxnWrite};
use kv_types::values::ErrorKind;
use kv_types::wire::{ClientReply, ClientRequest, Context, Priority, Refusal};

use super::Core;
use super::replica::Replica;

/// The largest write to a keyspace of the system that a full disk takes.
const NOTE_BYTES_MAX: usize = 512;
/// The number of entries by which a session may be ahead of this node's state of the meta group. A
/// replica is never so far behind while clients can open sessions.
const SESSIONS_AHEAD_MAX: u64 = 65_536;

impl Core {
    /// Begins the time and the span of a request that has `waited` in the driver. Returns true if it is worth handling;
    /// otherwise its refusal is an output.
    pub(crate) fn admit(
        &mut self,
        (handle, body): (RequestHandle, &ClientRequest),
        context: &Context,
        waited: Duration,
    ) -> bool {
        self.begin_timing(handle, body, self.now - waited);
        if let Some(parent) = context.trace_parent() {
            self.begin_span(handle, parent);
        }
        let Err(refusal) = self.check_context(context, waited) else { return true };
        self.reply(handle, ClientReply::Refused(refusal));
        false
    }

    /// Refuses a request that has `waited` beyond its deadline, or is too unimportant for a busy node.
    fn check_context(&self, context: &Context, waited: Duration) -> Result<(), Refusal> {
        if context.time_left.is_some_and(|left| left < waited) && !planted!(LateRequestRun) {
            return Err(Refusal::for_now(
                Refusal::TOO_LATE,
                "the deadline of the request has passed",
            ));
        }
        if context.priority == Priority::Background {
            self.pending_bytes.check(self.config.pending_bytes_max / 2)?;
        }
        Ok(())
    }

    /// Checks that the client and this node agree on the place of the key.
    pub(crate) fn check_placement(
        &self,
        shard: ShardId,
        epoch: Epoch,
        key: &Key,
    ) -> Result<(), Refusal> {
        self.check_place(shard, epoch, key)?;
        self.check_kept(shard, key.keyspace).map_err(|refusal| self.as_leader(shard, refusal))
    }

    /// Checks the same for a read that any replica may answer, and so refuse.
    pub(crate) fn check_replica_read(
        &self,
        shard: ShardId,
        epoch: Epoch,
        key: &Key,
    ) -> Result<(), Refusal> {
        self.check_place(shard, epoch, key)?;
        self.check_kept(shard, key.keyspace)
    }

    /// A refusal by the catalog, which is final, or else the way to the leader. Any other replica may have missed that
    /// the keyspace has come back or got room.
    fn as_leader(&self, shard: ShardId, refusal: Refusal) -> Refusal {
        match self.replicas.get(&shard).filter(|replica| replica.is_leader()) {
            Some(replica) if replica.knows_its_past() => refusal,
            Some(_) => Refusal::Overloaded,
            None => self.refusal(shard),
        }
    }

    /// Checks a write of one key. Apply refuses a keyspace that is full or dropped: only there it is known
    /// whether an earlier copy of the request has run.
    pub(crate) fn check_write(
        &self,
        shard: ShardId,
        epoch: Epoch,
        op: &WriteOp,
    ) -> Result<(), Refusal> {
        self.check_place(shard, epoch, op.key())?;
        self.check_intact(shard, op.key())?;
        match op {
            WriteOp::Put { .. }
            | WriteOp::Delete { .. }
            | WriteOp::Cas { .. }
            | WriteOp::Revise { .. } => check_size("value", op.value_size(), VALUE_BYTES_MAX),
            WriteOp::Etcd { key, .. } if key.bytes != kv_types::etcd::TAG => {
                Err(Refusal::InvalidStep { reason: "an etcd request must name the key {e}".into() })
            }
            WriteOp::Etcd { write, .. } => {
                self.check_level(shard, write.op.level())?;
                check_size("request", op.value_size(), VALUE_BYTES_MAX)
            }
            WriteOp::Update { op, .. } => Ok(op.check()?),
        }
    }

    fn check_place(&self, shard: ShardId, epoch: Epoch, key: &Key) -> Result<(), Refusal> {
        check_size("key", key.bytes.len(), KEY_BYTES_MAX)?;
        self.check_keyspace(shard, key.keyspace)?;
        let map = self.map.as_ref().ok_or(Refusal::NotReady)?;
        let expected = ring::shard_of(key, map.shard_count());
        if shard != expected {
            return Err(Refusal::WrongShard { expected, named: shard });
        }
        self.check_epoch(shard, epoch)
    }

    /// Checks the same for a range of keys, each of which may be in any shard.
    pub(crate) fn check_range(
        &self,
        shard: ShardId,
        epoch: Epoch,
        range: &KeyRange,
    ) -> Result<(), Refusal> {
        check_bounds(range)?;
        self.check_keyspace(shard, range.start.keyspace)?;
        self.check_kept(shard, range.start.keyspace)
            .map_err(|refusal| self.as_leader(shard, refusal))?;
        self.check_span(shard, range)?;
        self.check_epoch(shard, epoch)
    }

    /// Checks the same for a scan of this node's replica, which needs no placement.
    pub(crate) fn check_replica_range(
        &self,
        shard: ShardId,
        range: &KeyRange,
    ) -> Result<(), Refusal> {
        check_bounds(range)?;
        self.check_keyspace(shard, range.start.keyspace)?;
        self.check_kept(shard, range.start.keyspace)?;
        self.check_span(shard, range)
    }

    /// Checks that the shard and the range can hold keys.
    pub(crate) fn check_span(&self, shard: ShardId, range: &KeyRange) -> Result<(), Refusal> {
        let map = self.map.as_ref().ok_or(Refusal::NotReady)?;
        if shard == ShardId::META || shard.0 > map.shard_count() {
            return Err(Refusal::InvalidStep { reason: alloc::format!("{shard} holds no keys") });
        }
        if range.is_empty() {
            return Err(Refusal::InvalidStep { reason: "the range ends before it begins".into() });
        }
        Ok(())
    }

    pub(crate) fn check_epoch(&self, shard: ShardId, epoch: Epoch) -> Result<(), Refusal> {
        let map = self.map.as_ref().ok_or(Refusal::NotReady)?;
        if self.replicas.contains_key(&shard) {
            // The log of the replica names its members. The map may be behind, here or at the
            // client.
            return Ok(());
        }
        let entry = map.entry(shard).ok_or(Refusal::NotReady)?;
        if epoch > entry.epoch {
            return Err(Refusal::NotReady);
        }
        if epoch < entry.epoch {
            return Err(Refusal::WrongEpoch { entry: Box::new(entry.clone()) });
        }
        Ok(())
    }

    /// Refuses sessions that cannot exist yet as far as this node can tell. They are forged or
    /// belong to another cluster, and would displace real sessions from the table for good.
    pub(crate) fn check_session(&self, session: SessionId) -> Result<(), Refusal> {
        let Some(meta) = self.replicas.get(&ShardId::META) else { return Ok(()) };
        let latest = meta.store_applied.0.saturating_add(SESSIONS_AHEAD_MAX);
        if session.opened_ts.0 > latest { Err(Refusal::SessionExpired) } else { Ok(()) }
    }

    /// As leader: refuses writes that take space while the disk of this node is full. It also
    /// refuses them if so many followers are full that the others, without the silent ones, are no
    /// majority. Space is checked here and never when entries are applied, because committed
    /// entries must be applied everywhere.
    pub(crate) fn check_space(&self, shard: ShardId, op: &WriteOp) -> Result<(), Refusal> {
        let makes_room = matches!(op, WriteOp::Delete { .. } | WriteOp::Revise { value: None, .. })
            || matches!(op, WriteOp::Update { op, .. } if op.needs_no_room())
            || matches!(op, WriteOp::Etcd { write, .. } if !write.op.needs_room());
        if makes_room { Ok(()) } else { self.check_room(shard) }
    }

    /// Checks the same for the writes of a transaction.
    pub(crate) fn check_txn_space(&self, shard: ShardId, part: &Part) -> Result<(), Refusal> {
        let makes_room = part.writes.iter().all(|it| it.needs_no_room() || self.is_note(shard, it));
        if makes_room { Ok(()) } else { self.check_room(shard) }
    }

    /// Refuses a transaction that writes to a keyspace which another session is restoring. Apply cannot, so a restore
    /// waits for the transactions that were admitted before its seal.
    pub(crate) fn check_unsealed(
        &self,
        shard: ShardId,
        part: &Part,
        session: SessionId,
    ) -> Result<(), Refusal> {
        planted!(SealIgnoresTransactions, return Ok(()));
        let Some(Summary { catalog, .. }) = self.summary(shard) else { return Ok(()) };
        if catalog.keyspaces.iter().all(|keyspace| !keyspace.is_sealed()) {
            return Ok(());
        }
        let checked = part
            .writes
            .iter()
            .try_for_each(|write| catalog.check_unsealed(&write.target(), session));
        checked.map_err(|error| self.as_leader(shard, error.into()))
    }

    /// The writes of a transaction that may exceed the size limit of their keyspace, or copy too much into its feed.
    /// Apply cannot refuse them, so the store has to try them first.
    pub(crate) fn writes_near_limits(&self, shard: ShardId, part: &Part) -> Vec<TxnWrite> {
        let Some(Summary { catalog, usage, derived, .. }) = self.summary(shard) else {
            return Vec::new();
        };
        let keyspace_of =
            |write: &TxnWrite| write.key.keyspace.scripted().unwrap_or(write.key.keyspace);
        let may_be_copied = |write: &&TxnWrite| {
            derived.as_ref().is_some_and(|it| it.has_feed_with_values(keyspace_of(write)))
                && write.script().is_some_and(|script| script.may_keep_string())
        };
        let copied_count_max = FEED_BYTES_MAX as usize / VALUE_BYTES_MAX;
        if part.writes.len() > copied_count_max
            && part.writes.iter().filter(may_be_copied).count() > copied_count_max
        {
            return part.writes.clone();
        }
        let mut sizes = Usage::new();
        for write in &part.writes {
            let id = keyspace_of(write);
            let has_limit =
                catalog.get(id).is_some_and(|it| it.setting(Setting::BytesMax).is_some());
            if has_limit && !write.needs_no_room() && !self.is_note(shard, write) {
                let size = sizes.entry(id).or_insert_with(|| usage.get(&id).copied().unwrap_or(0));
                *size = size.saturating_add(write.growth_max());
            }
        }
        sizes.retain(|id, size| catalog.get(*id).is_some_and(|it| it.check_room(*size).is_err()));
        part.writes
            .iter()
            .filter(|write| sizes.contains_key(&keyspace_of(write)))
            .cloned()
            .collect()
    }

    fn check_room(&self, shard: ShardId) -> Result<(), Refusal> {
        let Some(replica) = self.replicas.get(&shard).filter(|replica| replica.is_leader()) else {
            return Ok(());
        };
        if self.disk.is_full {
            return Err(match self.transfer_target(shard) {
                hint @ Some(_) => Refusal::NotLeader { shard, hint },
                None => Refusal::NoSpace { node: self.config.id },
            });
        }
        let is_full = |voter: NodeId| self.links.get(&voter).is_some_and(|link| link.is_full);
        if replica.group.is_quorum(|voter| !is_full(voter) && !self.is_out_of_reach(voter)) {
            return Ok(());
        }
        match replica.group.configuration().all_voters().find(|voter| is_full(*voter)) {
            Some(node) => Err(Refusal::NoSpace { node }),
            None => Ok(()),
        }
    }

    pub(crate) fn summary(&self, shard: ShardId) -> Option<&Summary> {
        self.replicas.get(&shard)?.summary.as_ref()
    }

    /// Refuses a keyspace of which the shard has never heard.
    fn check_keyspace(&self, shard: ShardId, id: KeyspaceId) -> Result<(), Refusal> {
        let leads = || self.replicas.get(&shard).is_some_and(|replica| replica.is_leader());
        if id.is_eventual() {
            Err(ErrorKind::Invalid
                .because("eventual keyspaces do not support transactions and batches")
                .into())
        } else if id == KeyspaceId::DEFAULT
            || self.summary(shard).is_some_and(|it| it.catalog.knows(id))
        {
            Ok(())
        } else if !id.is_of_clients() {
            let reason = alloc::format!("there is no keyspace number {}; nothing was done", id.0);
            Err(Refusal::InvalidStep { reason })
        } else if leads() {
            Err(Refusal::for_now(
                Refusal::NEW_KEYSPACE,
                "the new keyspace has not reached this shard yet",
            ))
        } else {
            Err(self.refusal(shard))
        }
    }

    /// Refuses a keyspace that was dropped.
    fn check_kept(&self, shard: ShardId, id: KeyspaceId) -> Result<(), Refusal> {
        self.summary(shard).map_or(Ok(()), |summary| Ok(summary.catalog.check_kept(id)?))
    }

    /// Returns whether a write is a small note of the store itself, such as the receipt of a delete.
    fn is_note(&self, shard: ShardId, write: &TxnWrite) -> bool {
        let keyspace = || self.summary(shard)?.catalog.get(write.key.keyspace);
        write.size() <= NOTE_BYTES_MAX && keyspace().is_some_and(Keyspace::is_system)
    }

    /// The replica of a shard that this node leads, or else the way to its leader.
    pub(crate) fn check_leader(&self, shard: ShardId) -> Result<&Replica, Refusal> {
        let replica = self.replicas.get(&shard).filter(|replica| replica.is_leader());
        replica.ok_or_else(|| self.refusal(shard))
    }

    /// Refuses a command of a level that the shard has not reached: members of an earlier release
    /// could not read it.
    pub(crate) fn check_level(&self, shard: ShardId, needed: FormatLevel) -> Result<(), Refusal> {
        let level = self.check_leader(shard)?.level;
        if needed <= level {
            return Ok(());
        }
        let text = format!(
            "this requires {needed}, but the cluster is only at {level}: run 'kv cluster upgrade'"
        );
        // The raise may be under way, or in the part of the log that is not applied here yet.
        Err(match self.identity.lock >= needed || self.config.auto_upgrade {
            true => Refusal::for_now(Refusal::NEEDS_LEVEL, text),
            false => Refusal::last(Refusal::NEEDS_LEVEL, text),
        })
    }

    /// As leader: refuses requests for a shard whose right state is unknown, or that applies nothing.
    pub(crate) fn check_states(&self, shard: ShardId) -> Result<(), Refusal> {
        let replica = self.replicas.get(&shard).filter(|replica| replica.is_leader());
        match replica.map(|replica| replica.states.undecided()) {
            Some(Some(index)) => Err(Refusal::Diverged { shard, index }),
            Some(None) => self.check_not_stalled(shard),
            None => Ok(()),
        }
    }
}

pub(crate) fn check_size(what: &str, bytes: usize, bytes_max: usize) -> Result<(), Refusal> {
    if bytes <= bytes_max {
        return Ok(());
    }
    Err(Refusal::TooLarge {
        what: String::from(what),
        bytes: bytes as u64,
        bytes_max: bytes_max as u64,
    })
}

/// Checks the two keys of a range.
pub(crate) fn check_bounds(range: &KeyRange) -> Result<(), Refusal> {
    // A range that ends with the longest key has a zero behind that as its end.
    let end = range.end.iter().map(|end| end.bytes.strip_suffix(&[0]).unwrap_or(&end.bytes));
    for key in [&range.start.bytes[..]].into_iter().chain(end) {
        check_size("key", key.len(), KEY_BYTES_MAX)?;
    }
    if !range.is_of_one_keyspace() {
        return Err(Refusal::InvalidStep {
            reason: "the range extends beyond its keyspace".into(),
        });
    }
    Ok(())
}
