//! Requests of clients, each checked and handed to its part.

use alloc::boxed::Box;

use kv_types::access::Caller;
use kv_types::etcd::{self, Freshness};
use kv_types::id::{Epoch, RequestHandle, ShardId, Timestamp};
use kv_types::machine::{Command, MetaCommand, Query};
use kv_types::op::{Key, KeyRange};
use kv_types::read::{Inspection, Run};
use kv_types::values::{ErrorKind, KeyOp, Moment, Op, Script};
use kv_types::wire::{AdminRequest, ClientReply, ClientRequest, NodeRequest, Refusal};

use crate::node::members::{admin, forward, map};
use crate::node::reads::at_replica;
use crate::node::shared::batches::{BatchQuery, Subject};
use crate::node::shared::phase::Phase;
use crate::node::shared::waiting::{LeaderQuery, ReplyTo, TxnPlace};
use crate::node::txn::outcome;
use crate::node::{Node, keyspaces, writes};

impl Node {
    /// Takes a request as far as the rights of its caller and the phase of the node allow.
    pub(crate) fn on_request(
        &mut self,
        (handle, caller): (RequestHandle, Caller),
        mut body: ClientRequest,
    ) {
        self.core.begin_timing(handle, &body, self.core.now);
        // An operator must be able to see what is wrong.
        let is_looking: bool = matches!(body, ClientRequest::Status | ClientRequest::Report);
        // A denial is final, and a removed node hears of no further grants.
        let judges: bool = is_looking || !matches!(self.core.phase, Phase::Removed);
        if judges && let Err(refusal) = self.rights.admit(&self.core, (handle, caller), &mut body) {
            return self.core.reply(handle, ClientReply::Refused(refusal));
        }
        let refusal: Option<Refusal> = match &self.core.phase {
            _ if is_looking => None,
            // These need no other node, so a stale copy would serve them.
            Phase::Running
                if matches!(body, ClientRequest::Eventual(_)) && self.copies.keeps_out() =>
            {
                Some(Refusal::NotReady)
            }
            Phase::Running => None,
            Phase::Removed => Some(Refusal::Removed { node: self.core.config.id }),
            Phase::Suspect(damage) => {
                Some(Refusal::Damaged { node: self.core.config.id, damage: damage.clone() })
            }
            Phase::Forming(_) | Phase::Wiped => Some(Refusal::NotReady),
        };
        match refusal.map_or_else(|| self.dispatch_request(handle, body), Err) {
            Ok(None) => {}
            Ok(Some(reply)) => self.core.reply(handle, reply),
            Err(refusal) => self.core.reply(handle, ClientReply::Refused(refusal)),
        }
    }

    /// Hands a request to its part. Returns the reply if it is known at once; otherwise the part gives it later.
    fn dispatch_request(
        &mut self,
        handle: RequestHandle,
        body: ClientRequest,
    ) -> Result<Option<ClientReply>, Refusal> {
        match body {
            ClientRequest::Write { shard, epoch, request, op } => {
                self.core.check_write(shard, epoch, &op)?;
                self.core.check_session(request.session)?;
                self.core.check_space(shard, &op)?;
                writes::begin(&mut self.core, shard, handle.into(), request, op)?;
            }
            ClientRequest::Read { shard, epoch, key } => {
                self.core.check_placement(shard, epoch, &key)?;
                self.core
                    .start_read(shard, LeaderQuery::newest(handle, Query::Get { key }, None))?;
            }
            ClientRequest::ReadAt { shard, epoch, at, key } => {
                self.core.check_placement(shard, epoch, &key)?;
                self.core.start_read_at(shard, handle, Query::Get { key }, at)?;
            }
            ClientRequest::ReadMany { keys, time } => {
                self.core.start_batch(BatchQuery { handle, subject: Subject::Keys(keys), time })?
            }
            ClientRequest::SelectMany { shards, select, is_issued } => {
                return self.core.start_index_batch(handle, shards, select, is_issued);
            }
            ClientRequest::Inspect { shard, epoch, at: Timestamp::MAX, inspection }
                if is_etcd_read_at_leader(&inspection) =>
            {
                self.read_etcd(handle, (shard, epoch), inspection)?;
            }
            ClientRequest::Inspect { shard, at, inspection, .. } if inspection.is_for_replica() => {
                at_replica::inspect(&mut self.core, shard, handle, at, inspection)?;
            }
            ClientRequest::Inspect { shard, epoch, at, inspection } => {
                let keys: KeyRange = inspection.keys();
                if let Inspection::RandomFields { key, .. } | Inspection::Patch { key, .. } =
                    &*inspection
                {
                    self.core.check_placement(shard, epoch, key)?;
                } else {
                    self.core.check_range(shard, epoch, &keys)?;
                }
                self.core.start_read_at(
                    shard,
                    handle,
                    Query::Inspect(inspection, keys.into()),
                    at,
                )?;
            }
            ClientRequest::Run { shard, epoch, at, key, op } => {
                self.core.check_placement(shard, epoch, &key)?;
                // The end of a lease waits for this read, so it holds up as much as a write.
                if matches!(*op, Op::Key(KeyOp::DescribeAttachment)) {
                    self.core.check_intact(shard, &key)?;
                }
                let query: Query = typed_read(key, *op, at)?;
                match at {
                    Some(at) => self.core.start_read_at(shard, handle, query, at)?,
                    None => {
                        self.core.start_read(shard, LeaderQuery::newest(handle, query, None))?
                    }
                }
            }
            ClientRequest::ScanAt { shard, epoch, at, range, limit } => {
                self.core.check_range(shard, epoch, &range)?;
                let query = Query::Scan { range: range.closed(), limit: limit.clamped() };
                self.core.start_read_at(shard, handle, query, at)?;
            }
            ClientRequest::ListAt {
                shard,
                epoch,
                at,
                range,
                limit,
                string_bytes_max,
                direction,
            } => {
                self.core.check_range(shard, epoch, &range)?;
                let (range, limit) = (range.closed(), limit.clamped());
                self.core.start_read_at(
                    shard,
                    handle,
                    Query::List { range, limit, string_bytes_max, direction },
                    at,
                )?;
            }
            ClientRequest::ReadReplica { shard, epoch, key, level } => {
                self.core.check_replica_read(shard, epoch, &key)?;
                self.replica_reads.start(&mut self.core, shard, handle, key, level)?;
            }
            ClientRequest::Timestamp => self.core.want_timestamp(handle)?,
            ClientRequest::Txn { .. }
            | ClientRequest::TxnUntil { .. }
            | ClientRequest::TxnChecked { .. } => {
                unreachable!("requests are normalized on arrival")
            }
            ClientRequest::TxnWith(with) => {
                let place = TxnPlace::from(&*with);
                self.transactions.on_step(&mut self.core, handle, place, with.step);
            }
            ClientRequest::Select { shard, epoch, select, is_issued } => {
                match (self.core.check_select(shard, epoch, &select)?, select.at) {
                    (Some(reply), _) => return Ok(Some(reply)),
                    (None, Some(at)) if is_issued => {
                        self.core.start_issued_read(shard, handle, select.into(), at)?
                    }
                    (None, Some(at)) => {
                        self.core.start_read_at(shard, handle, select.into(), at)?
                    }
                    (None, None) => self
                        .core
                        .start_read(shard, LeaderQuery::newest(handle, select.into(), None))?,
                }
            }
            ClientRequest::Outcome { epoch, anchor, txn, sequence } => {
                outcome::settle(&mut self.core, handle, anchor, epoch, txn, sequence)?;
            }
            ClientRequest::Eventual(request) => {
                self.eventual.on_request(&mut self.core, handle, *request)?
            }
            ClientRequest::Meeting { shard, epoch, request } => {
                self.blocking.on_request(&mut self.core, handle, (shard, epoch), *request)?
            }
            ClientRequest::Changes { shard, epoch, question } => {
                self.blocking.on_question(&mut self.core, handle, (shard, epoch), question)?
            }
            ClientRequest::Keyspaces => self.read_meta(handle, "")?,
            ClientRequest::Schema => self.read_meta(handle, "schema")?,
            ClientRequest::Time => self.read_meta(handle, "time")?,
            ClientRequest::Access => self.read_meta(handle, "access")?,
            ClientRequest::ChangeKeyspace { request, change } => {
                keyspaces::change_keyspace(&mut self.core, handle, request, change)?
            }
            ClientRequest::OpenSession { nonce } => {
                self.on_meta_request(handle, NodeRequest::OpenSession { nonce })
            }
            ClientRequest::Levels => self.on_meta_request(handle, NodeRequest::Levels),
            ClientRequest::AddMember { incarnation, address, newest } => {
                self.on_meta_request(
                    handle,
                    NodeRequest::AddMember { incarnation, address, newest },
                );
            }
            ClientRequest::Admin(request) if request.is_for_meta_leader() => {
                self.on_meta_request(handle, NodeRequest::Admin(request));
            }
            ClientRequest::Admin(request) => {
                return Ok(admin::on_request(
                    &mut self.core,
                    &mut self.upgrade,
                    handle.into(),
                    request,
                ));
            }
            ClientRequest::Map => return Ok(Some(map::view(&self.core))),
            ClientRequest::Status => return Ok(Some(ClientReply::Status(self.status()))),
            ClientRequest::Report => return Ok(Some(self.report_reply())),
        }
        Ok(None)
    }

    /// Reads the current state of the etcd API. Counted revisions need no timestamp for that.
    fn read_etcd(
        &mut self,
        handle: RequestHandle,
        (shard, epoch): (ShardId, Epoch),
        inspection: Box<Inspection>,
    ) -> Result<(), Refusal> {
        let keys: KeyRange = inspection.keys();
        self.core.check_range(shard, epoch, &keys)?;
        if let Inspection::Etcd(etcd::Read { freshness: Freshness::After(seen), .. }) = *inspection
        {
            let query = Query::Inspect(inspection, keys.into());
            return self.blocking.await_revision(&mut self.core, (shard, handle), seen, query);
        }
        self.core.start_read(
            shard,
            LeaderQuery::newest(handle, Query::Inspect(inspection, keys.into()), None),
        )
    }

    /// Makes sure that the state of the meta group is the newest. That group has no keys, so the key only tells
    /// afterwards what was asked: nothing stands for the catalog.
    fn read_meta(&mut self, handle: RequestHandle, subject: &'static str) -> Result<(), Refusal> {
        let query = Query::Get { key: Key::new(subject) };
        self.core.start_read(ShardId::META, LeaderQuery::newest(handle, query, None))
    }

    /// Handles a client's request for the meta leader.
    fn on_meta_request(&mut self, handle: RequestHandle, request: NodeRequest) {
        match forward::meta_leader_to_ask(&self.core) {
            Some(leader) => self.forwards.send_on(&mut self.core, handle, leader, request),
            None => self.execute(handle.into(), request),
        }
    }

    /// As meta leader: carries out a request of a client, or one that another node has sent on.
    pub(super) fn execute(&mut self, reply_to: ReplyTo, request: NodeRequest) {
        let answer = match request {
            NodeRequest::OpenSession { nonce } => {
                let command = Command::Meta(MetaCommand::OpenSession { nonce });
                let proposed = self.core.propose(ShardId::META, reply_to, &command);
                proposed.err().map(ClientReply::Refused)
            }
            NodeRequest::Admin(AdminRequest::StepTime) => {
                let ordered = self.oracle.order_step(&mut self.core, reply_to, None);
                ordered.err().map(ClientReply::Refused)
            }
            NodeRequest::Admin(AdminRequest::AdvanceTime { past, force }) => {
                let ordered = self.oracle.order_step(&mut self.core, reply_to, Some((past, force)));
                ordered.err().map(ClientReply::Refused)
            }
            NodeRequest::Admin(request) => {
                admin::on_request(&mut self.core, &mut self.upgrade, reply_to, request)
            }
            NodeRequest::AddMember { incarnation, address, newest } => {
                let proposed = admin::add_member(
                    &mut self.core,
                    &mut self.upgrade,
                    reply_to,
                    incarnation,
                    address,
                    newest,
                );
                proposed.err().map(ClientReply::Refused)
            }
            NodeRequest::Levels => Some(self.upgrade.view(&mut self.core)),
        };
        if let Some(body) = answer {
            self.core.reply(reply_to, body);
        }
    }
}

fn is_etcd_read_at_leader(inspection: &Inspection) -> bool {
    matches!(inspection, Inspection::Etcd(read) if read.freshness != Freshness::Local)
}

/// The query for a typed read outside of a transaction.
fn typed_read(key: Key, op: Op, at: Option<Timestamp>) -> Result<Query, Refusal> {
    op.check()?;
    if op.is_update() {
        return Err(ErrorKind::Invalid.because("a snapshot is read-only").into());
    }
    let (earlier, ops, moment) = (Script::default(), alloc::vec![op], at.map(Moment::from));
    Ok(Query::Run(Box::new(Run { key, earlier, ops, moment })))
}
