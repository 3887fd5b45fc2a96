//! Requests of clients: the checks before they begin, and the files that handle them.

use alloc::boxed::Box;
use alloc::string::String;
use core::time::Duration;

use super::waiting::{Asker, LeaderQuery, TxnPlace};
use super::{Node, Output};
use crate::id::{Epoch, KeyspaceId, NodeId, RequestHandle, SessionId, ShardId, Timestamp};
use crate::keyspace::Usage;
use crate::level::Level;
use crate::machine::{Query, Run};
use crate::op::{KEY_BYTES_MAX, Key, KeyRange, VALUE_BYTES_MAX, WriteOp};
use crate::ring;
use crate::txn::Part;
use crate::values::{ErrorKind, Moment, Op, Script};
use crate::wire::{
    ClientReply, ClientRequest, Context, ForwardMessage, MapView, NodeRequest, PeerMessage,
    Priority, Refusal,
};

/// The number of entries by which a session may be ahead of this node's state of the meta group. A
/// replica is never so far behind while clients can open sessions.
const SESSIONS_AHEAD_MAX: u64 = 65_536;

impl Node {
    /// Decides by its context whether a request that has `waited` in the driver is worth handling.
    ///
    /// # Errors
    /// The refusal with which the driver answers instead. *Nothing was changed.*
    pub fn admit(&self, context: &Context, waited: Duration) -> Result<(), Refusal> {
        if context.time_left.is_some_and(|left| left < waited) {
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

    pub(super) fn on_request(&mut self, handle: RequestHandle, body: ClientRequest) {
        let result = match body {
            ClientRequest::Status => Err(ClientReply::Status(self.status())),
            ClientRequest::Report => Err(self.report_reply()),
            ClientRequest::Eventual(request) => {
                self.on_eventual_request(handle, *request).map_err(ClientReply::Refused)
            }
            ClientRequest::Meeting { shard, epoch, request } => {
                self.on_meeting(handle, (shard, epoch), *request).map_err(ClientReply::Refused)
            }
            ClientRequest::Map => Err(self.map_view()),
            ClientRequest::Admin(request) if request.is_for_meta_leader() => {
                return self.on_node_request(handle, NodeRequest::Admin(request));
            }
            ClientRequest::Admin(request) => {
                self.on_admin(handle.into(), request).map_or(Ok(()), Err)
            }
            ClientRequest::AddMember { incarnation, address, newest } => {
                let request = NodeRequest::AddMember { incarnation, address, newest };
                return self.on_node_request(handle, request);
            }
            ClientRequest::Levels => return self.on_node_request(handle, NodeRequest::Levels),
            ClientRequest::OpenSession { nonce } => {
                return self.on_node_request(handle, NodeRequest::OpenSession { nonce });
            }
            ClientRequest::Read { shard, epoch, key } => self
                .check_placement(shard, epoch, &key)
                .and_then(|()| {
                    self.start_read(shard, LeaderQuery::newest(handle, Query::Get { key }, None))
                })
                .map_err(ClientReply::Refused),
            ClientRequest::Timestamp => self.want_timestamp(handle).map_err(ClientReply::Refused),
            ClientRequest::ReadAt { shard, epoch, at, key } => self
                .check_placement(shard, epoch, &key)
                .and_then(|()| self.start_read_at(shard, handle, Query::Get { key }, at))
                .map_err(ClientReply::Refused),
            ClientRequest::ScanAt { shard, epoch, at, range, limit } => self
                .check_range(shard, epoch, &range)
                .map(|()| Query::Scan { range: range.closed(), limit: limit.clamped() })
                .and_then(|subject| self.start_read_at(shard, handle, subject, at))
                .map_err(ClientReply::Refused),
            ClientRequest::ListAt {
                shard,
                epoch,
                at,
                range,
                limit,
                string_bytes_max,
                direction,
            } => self
                .check_range(shard, epoch, &range)
                .map(|()| Query::List {
                    range: range.closed(),
                    limit: limit.clamped(),
                    string_bytes_max,
                    direction,
                })
                .and_then(|subject| self.start_read_at(shard, handle, subject, at))
                .map_err(ClientReply::Refused),
            ClientRequest::ReadReplica { shard, epoch, key, level } => self
                .check_placement(shard, epoch, &key)
                .and_then(|()| self.start_replica_read(shard, handle, key, level))
                .map_err(ClientReply::Refused),
            ClientRequest::Txn { shard, epoch, txn, age, grant, step } => {
                return self.on_txn(
                    handle,
                    TxnPlace { shard, epoch, txn, age, grant, until: None },
                    step,
                );
            }
            ClientRequest::TxnUntil { shard, epoch, txn, age, grant, step, until } => {
                let place = TxnPlace { shard, epoch, txn, age, grant, until: Some(until) };
                return self.on_txn(handle, place, *step);
            }
            ClientRequest::Run { shard, epoch, at, key, op } => self
                .check_placement(shard, epoch, &key)
                .and_then(|()| typed_read(key, *op, at))
                .and_then(|query| match at {
                    Some(at) => self.start_read_at(shard, handle, query, at),
                    None => self.start_read(shard, LeaderQuery::newest(handle, query, None)),
                })
                .map_err(ClientReply::Refused),
            ClientRequest::Keyspaces => {
                let nothing = LeaderQuery::newest(handle, Query::Get { key: Key::new("") }, None);
                self.start_read(ShardId::META, nothing).map_err(ClientReply::Refused)
            }
            ClientRequest::ChangeKeyspace { request, change } => {
                self.change_keyspace(handle, request, change).map_err(ClientReply::Refused)
            }
            ClientRequest::Outcome { epoch, anchor, txn, sequence } => self
                .settle_outcome(handle, anchor, epoch, txn, sequence)
                .map_err(ClientReply::Refused),
            ClientRequest::Write { shard, epoch, request, op } => self
                .check_write(shard, epoch, &op)
                .and_then(|()| self.check_session(request.session))
                .and_then(|()| self.check_space(shard, &op))
                .and_then(|()| self.register(shard, handle.into(), request, op))
                .map_err(ClientReply::Refused),
        };
        if let Err(reply) = result {
            self.reply(handle, reply);
        }
    }

    pub(super) fn reply(&mut self, asker: impl Into<Asker>, body: ClientReply) {
        match asker.into() {
            Asker::Client(handle) => {
                self.end_timing(handle, &body);
                self.outbox.push(Output::Reply { handle, body });
            }
            Asker::Nobody => {}
            Asker::Node { node, boot, number } => {
                let message = ForwardMessage::Reply { boot, number, body };
                self.outbox.send(node, PeerMessage::Forward(message));
            }
        }
    }

    fn map_view(&self) -> ClientReply {
        let Some(mut map) = self.map.clone() else {
            return ClientReply::Refused(Refusal::NotReady);
        };
        for member in &mut map.members {
            member.address = self.address(member.id).unwrap_or_default();
        }
        let leader = |shard: ShardId| match self.replicas.get(&shard) {
            Some(replica) => replica.group.leader(),
            None => self.hinted_leader(shard),
        };
        let shards = map.shards.iter().map(|entry| entry.shard);
        let leaders = shards.filter_map(|shard| Some((shard, leader(shard)?))).collect();
        ClientReply::Map(MapView { map, leaders })
    }

    /// Checks that the client and this node agree on the place of the key.
    pub(super) fn check_placement(
        &self,
        shard: ShardId,
        epoch: Epoch,
        key: &Key,
    ) -> Result<(), Refusal> {
        self.check_place(shard, epoch, key)?;
        self.check_kept(shard, key.keyspace)
    }

    /// Checks a write of one key. Apply refuses a keyspace that is full or dropped: only there it is known
    /// whether an earlier copy of the request has run.
    fn check_write(&self, shard: ShardId, epoch: Epoch, op: &WriteOp) -> Result<(), Refusal> {
        self.check_place(shard, epoch, op.key())?;
        let WriteOp::Update { op, .. } = op else {
            return check_size("value", op.value_size(), VALUE_BYTES_MAX);
        };
        op.check()?;
        self.check_level(shard, Level::VALUES)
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
    pub(super) fn check_range(
        &self,
        shard: ShardId,
        epoch: Epoch,
        range: &KeyRange,
    ) -> Result<(), Refusal> {
        check_bounds(range)?;
        self.check_keyspace(shard, range.start.keyspace)?;
        self.check_kept(shard, range.start.keyspace)?;
        self.check_span(shard, range)?;
        self.check_epoch(shard, epoch)
    }

    /// Checks that the shard and the range can hold keys.
    pub(super) fn check_span(&self, shard: ShardId, range: &KeyRange) -> Result<(), Refusal> {
        let map = self.map.as_ref().ok_or(Refusal::NotReady)?;
        if shard == ShardId::META || shard.0 > map.shard_count() {
            return Err(Refusal::InvalidStep { reason: alloc::format!("{shard} holds no keys") });
        }
        if range.is_empty() {
            return Err(Refusal::InvalidStep { reason: "the range ends before it begins".into() });
        }
        Ok(())
    }

    pub(super) fn check_epoch(&self, shard: ShardId, epoch: Epoch) -> Result<(), Refusal> {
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
    pub(super) fn check_session(&self, session: SessionId) -> Result<(), Refusal> {
        let Some(meta) = self.replicas.get(&ShardId::META) else { return Ok(()) };
        let latest = meta.store_applied.0.saturating_add(SESSIONS_AHEAD_MAX);
        if session.opened_ts.0 > latest { Err(Refusal::SessionExpired) } else { Ok(()) }
    }

    /// As leader: refuses writes that take space while the disk of this node is full. It also
    /// refuses them if so many followers are full that the others, without the silent ones, are no
    /// majority. Space is checked here and never when entries are applied, because committed
    /// entries must be applied everywhere.
    fn check_space(&self, shard: ShardId, op: &WriteOp) -> Result<(), Refusal> {
        let makes_room = matches!(op, WriteOp::Delete { .. })
            || matches!(op, WriteOp::Update { op, .. } if op.needs_no_room());
        if makes_room { Ok(()) } else { self.check_room(shard) }
    }

    /// Checks the same for the writes of a transaction.
    pub(super) fn check_txn_space(&self, shard: ShardId, part: &Part) -> Result<(), Refusal> {
        let (mut makes_room, mut added) = (true, Usage::new());
        for write in part.writes.iter().filter(|it| !it.needs_no_room() && !self.is_note(shard, it))
        {
            makes_room = false;
            if write.key.keyspace != KeyspaceId::DEFAULT {
                *added.entry(write.target().keyspace).or_default() += write.size() as u64;
            }
        }
        added.into_iter().try_for_each(|(id, bytes)| self.check_limit(shard, id, bytes))?;
        if makes_room { Ok(()) } else { self.check_room(shard) }
    }

    fn check_room(&self, shard: ShardId) -> Result<(), Refusal> {
        let Some(replica) = self.replicas.get(&shard).filter(|replica| replica.is_leader()) else {
            return Ok(());
        };
        if self.disk.is_full {
            return Err(match self.heir(shard) {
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

    /// The reason for which this node cannot serve `shard`.
    pub(super) fn refusal(&self, shard: ShardId) -> Refusal {
        if let Some(refusal) = self.refusal_of_suspect(shard) {
            return refusal;
        }
        let entry = self.map.as_ref().and_then(|map| map.entry(shard));
        match (self.replicas.get(&shard), entry) {
            (Some(replica), _) => Refusal::NotLeader { shard, hint: replica.group.leader() },
            (None, Some(entry)) => Refusal::WrongEpoch { entry: Box::new(entry.clone()) },
            (None, None) => Refusal::NotReady,
        }
    }
}

/// The query for a typed read outside of a transaction.
fn typed_read(key: Key, op: Op, at: Option<Timestamp>) -> Result<Query, Refusal> {
    op.check()?;
    if op.is_update() {
        return Err(ErrorKind::Invalid.because("a snapshot can only be read").into());
    }
    let (earlier, ops, moment) = (Script::default(), alloc::vec![op], at.map(Moment::from));
    Ok(Query::Run(Box::new(Run { key, earlier, ops, moment })))
}

pub(super) fn check_size(what: &str, bytes: usize, bytes_max: usize) -> Result<(), Refusal> {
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
pub(super) fn check_bounds(range: &KeyRange) -> Result<(), Refusal> {
    // A range that ends with the longest key has a zero behind that as its end.
    let end = range.end.iter().map(|end| end.bytes.strip_suffix(&[0]).unwrap_or(&end.bytes));
    for key in [&range.start.bytes[..]].into_iter().chain(end) {
        check_size("key", key.len(), KEY_BYTES_MAX)?;
    }
    if !range.is_of_one_keyspace() {
        return Err(Refusal::InvalidStep { reason: "the range leaves its keyspace".into() });
    }
    Ok(())
}
