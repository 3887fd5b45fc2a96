//! Requests of clients.
//!
//! A write is durable here first, and then pushed to all homes; it is answered when W nodes have it. A
//! read merges the cells of R nodes, and pushes the result to the homes among them that had less. Both
//! turn to the next nodes of the ring if homes are away or slow.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use kv_types::eventual::{
    Action, Body, Cell, Cells, Effect, Holdings, Origin, Placement, Refused, Reply, Request,
    Served, Subject, Sum, Ticket,
};
use kv_types::id::{KeyspaceId, NodeId, RequestHandle, ShardId, Timestamp};
use kv_types::keyspace::{Keyspace, Setting};
use kv_types::machine::{LocalCommand, LocalQuery};
use kv_types::op::{KEY_BYTES_MAX, Key};
use kv_types::time::Instant;
use kv_types::values::{ErrorKind, KeyOp, Op, ValueError};
use kv_types::wire::repair::CorruptRange;
use kv_types::wire::{ClientReply, Refusal, RefusalClass};

use super::Eventual;
use super::log::Purpose;
use super::peer::{Errand, Peer};
use crate::node::shared::Core;
use crate::node::shared::checks::{check_bounds, check_size};
use crate::observe::Stage;

/// The time after which one more node is asked.
const WIDEN_AFTER: Duration = Duration::from_millis(300);
/// The time after which a request is given back to its client.
const PATIENCE: Duration = Duration::from_secs(3);
/// The longest validity of a ticket, for which its attempt is remembered.
const TICKET_MICROS_MAX: u64 = 60_000_000;
/// The most requests at a time.
const WORK_MAX: usize = 16_384;

/// An action that waits for nodes.
#[derive(Debug)]
pub(super) struct Work {
    key: Key,
    state: State,
    quorum: usize,
    /// The nodes that have not been asked, the next one last.
    spare: Vec<NodeId>,
    /// The number of nodes that have been asked.
    asked_count: usize,
    /// The nodes that have done their part.
    nodes: Vec<NodeId>,
    begun_at: Instant,
    widen_at: Instant,
}

#[derive(Debug)]
enum State {
    /// A write that is not applied here yet.
    Logged(WithoutValue),
    Written(Effect, Cells),
    /// A read, with the cell of each of `nodes`, and the earliest round of these.
    Read(Action, Vec<Bytes>, u64),
}

fn elsewhere(text: impl Into<alloc::string::String>) -> Refusal {
    Refusal::Other {
        code: Refusal::TOO_FEW,
        class: RefusalClass::AgainElsewhere,
        text: text.into(),
    }
}

fn unknown(text: impl Into<alloc::string::String>) -> Refusal {
    Refusal::Other { code: Refusal::TOO_FEW, class: RefusalClass::Unknown, text: text.into() }
}

/// The refusal of a request that cannot tell whether its key exists. The client retries if a replica may yet answer.
fn without_replica(may_answer: bool) -> Refusal {
    if may_answer {
        return elsewhere("no replica of the key responded in time");
    }
    Refusal::Other {
        code: Refusal::NO_REPLICA,
        class: RefusalClass::AgainElsewhere,
        text: "no replica of the key is reachable, so it is unknown whether the key exists".into(),
    }
}

/// What an update does on a node that has no value for its key.
#[derive(Debug)]
enum WithoutValue {
    /// It reports the key as missing, and changes nothing.
    Misses,
    /// It reports the key as missing, but leaves a tombstone that deletes it everywhere.
    Deletes,
    Writes,
}

impl WithoutValue {
    fn of(keyspace: &Keyspace, action: &Action) -> Self {
        let Action::Run(Op::Key(op)) = action else { return Self::Writes };
        let is_delete = *op == KeyOp::Delete;
        if is_delete && !keyspace.has_siblings() {
            Self::Deletes
        } else if is_delete || matches!(op, KeyOp::Expire(..) | KeyOp::Persist) {
            Self::Misses
        } else {
            Self::Writes
        }
    }
}

impl Eventual {
    fn ticket(&self, core: &Core) -> Ticket {
        Ticket {
            boot: core.rounds.boot,
            micros: core.now.as_nanos() / 1_000,
            agreed_ms: self.time.is_sure.then(|| self.time_ms(core)),
        }
    }

    fn answer_eventual(&mut self, core: &mut Core, handle: RequestHandle, reply: Reply) {
        core.reply(handle, ClientReply::Eventual(self.ticket(core), reply.into()));
    }

    pub(crate) fn on_request(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        request: Request,
    ) -> Result<(), Refusal> {
        let catalog = Arc::clone(&self.stored.catalog);
        let find = |id: KeyspaceId| -> Result<&Keyspace, Refusal> {
            if !id.is_eventual() {
                return Err(ErrorKind::Invalid
                    .because("this operation requires an eventual keyspace")
                    .into());
            }
            catalog.knows(id).then(|| catalog.check_kept(id)).transpose()?;
            catalog
                .get(id)
                .ok_or_else(|| elsewhere("the new keyspace has not reached this node yet"))
        };
        match request {
            Request::Catalog => self.answer_eventual(core, handle, Reply::Catalog(catalog)),
            Request::Holdings(id) => {
                self.read_local(core, LocalQuery::Buckets(find(id)?.id), Purpose::Client(handle))
            }
            Request::Work { epoch, subject, write } => {
                let (keyspace, now) = (find(subject.key().keyspace)?, self.ticket(core));
                let is_valid = |it: Ticket| {
                    it.boot == now.boot && it.micros.wrapping_sub(now.micros) < TICKET_MICROS_MAX
                };
                let write = write.filter(|(_, ticket)| subject.is_update() && is_valid(*ticket));
                if epoch >= catalog.ring.epoch && write.is_some() == subject.is_update() {
                    if let Some((origin, _)) = &write {
                        catalog.check_unsealed_eventual(keyspace, origin.client)?;
                    }
                    return self.begin_work(core, handle, keyspace, subject, write);
                }
                let placement = Placement {
                    ring: catalog.ring.clone(),
                    replica_count: keyspace.count(Setting::Replicas),
                };
                self.answer_eventual(core, handle, Reply::Again(placement));
            }
        }
        Ok(())
    }

    pub(super) fn tell_holdings(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        id: KeyspaceId,
        buckets: BTreeMap<u16, Sum>,
    ) {
        let first = |id: u32| Key { keyspace: KeyspaceId(id), bytes: Bytes::new() };
        let hints = self.peers.iter().map(|(node, it)| {
            let count = it.hints.keys().range(first(id.0)..first(id.0 + 1)).count() as u64;
            // A restart loses the hints, so until a repair pass has ended, the peer may lack any key.
            let may_lack_keys = !it.has_filled && !buckets.is_empty();
            (*node, count.max(may_lack_keys.into()))
        });
        let hints = hints.collect();
        self.answer_eventual(core, handle, Reply::Holdings(Holdings { buckets, hints }));
    }

    /// The reachable hosts that have not been through a pass with this process under this ring, or since it refused
    /// their cells. Until then the node may lack whole ranges, and does not answer alone.
    fn fillers(&self, core: &Core) -> impl Iterator<Item = NodeId> {
        let reachable = self.peers.iter().filter(|(_, peer)| peer.is_reachable(core.now));
        reachable.filter(move |(_, peer)| !self.is_filled_by(core, peer)).map(|it| *it.0)
    }

    pub(super) fn is_filled_by(&self, core: &Core, peer: &Peer) -> bool {
        peer.beacon(self.epoch()).is_some_and(|beacon| beacon.filled == Some(core.rounds.boot))
    }

    /// Returns whether another node should answer the scans of a shard with these homes.
    fn is_behind(&self, core: &Core, homes: &[NodeId]) -> bool {
        // If all homes are full, each lacks cells of the others. Scans must work then, to find keys to delete.
        let has_more = |node: NodeId| homes.contains(&node) && self.peers[&node].has_filled;
        self.fillers(core).any(|node| !core.disk.is_scarce || has_more(node))
    }

    fn begin_work(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        keyspace: &Keyspace,
        subject: Subject,
        write: Option<(Origin, Ticket)>,
    ) -> Result<(), Refusal> {
        let (me, stored) = (core.config.id, &self.stored);
        let shard = subject.shard(stored.catalog.ring.shard_count);
        let mut order = stored.catalog.ring.preference(shard);
        let place = order.iter().position(|node| *node == me).filter(|_| stored.progress.round > 0);
        let place = place.ok_or_else(|| elsewhere(format!("{me} joins or leaves")))?;
        let home_count = order.len().min(keyspace.count(Setting::Replicas) as usize);
        let is_home = place < home_count;
        if let Subject::Page { shard, range, .. } = &subject {
            check_bounds(range)?;
            core.check_span(*shard, range)?;
        }
        let Subject::Key { key, action, quorum } = subject else {
            if !is_home
                || self.is_behind(core, &order[..home_count])
                || self.is_stranded(core, (keyspace.id, shard), &self.reachable_hosts(core))
            {
                return Err(elsewhere(format!("{me} does not have all keys of the shard")));
            }
            self.read_local(
                core,
                LocalQuery::Page(subject, self.time_ms(core)),
                Purpose::Client(handle),
            );
            return Ok(());
        };
        if let Some((origin, ticket)) = &write
            && !self.attempts.insert((ticket.micros, origin.client, origin.sequence))
        {
            return Err(unknown("the request was received twice"));
        }
        if is_home || planted!(StandInBeforeHome) {
            order[..=place].rotate_right(1);
        }
        order.retain(|node| self.peers.get(node).is_none_or(|peer| peer.is_reachable(core.now)));
        order.reverse();
        check_size("key", key.bytes.len(), KEY_BYTES_MAX)?;
        let quorum = self.check_work(core, keyspace, &action, quorum, order.len())?;
        let is_short: bool =
            if write.is_some() { planted!(WriteQuorumShort) } else { planted!(ReadQuorumShort) };
        let quorum: usize = if is_short { (quorum - 1).max(1) } else { quorum };
        let (begun_at, widen_at, nodes) = (core.now, core.now + WIDEN_AFTER, Vec::new());
        let mut work = Work {
            key,
            state: State::Logged(WithoutValue::of(keyspace, &action)),
            quorum,
            spare: order,
            asked_count: 0,
            nodes,
            begun_at,
            widen_at,
        };
        if let Some((origin, ticket)) = write {
            let least = ticket
                .agreed_ms
                .filter(|ms| !self.time.is_sure && *ms < Timestamp::MAX.millis() / 2);
            let command = LocalCommand::Update(
                work.key.clone(),
                action,
                origin,
                self.time_ms(core).max(least.unwrap_or(0)),
            );
            self.propose(command, Purpose::Work(handle));
            core.recorder.enter(core.now, handle, Stage::Sync);
        } else {
            work.state = State::Read(action, Vec::new(), u64::MAX);
            self.widen(core, handle, &mut work, quorum);
            let is_asked = |node: &NodeId| {
                !work.spare.contains(node) && self.stored.catalog.ring.active.contains(node)
            };
            for node in self.fillers(core).filter(|node| !is_asked(node)).collect::<Vec<NodeId>>() {
                self.involve(core, handle, &mut work, node);
            }
        }
        self.work.insert(handle, work);
        Ok(())
    }

    /// Returns the quorum of an action that can begin.
    fn check_work(
        &self,
        core: &Core,
        keyspace: &Keyspace,
        action: &Action,
        quorum: Option<u32>,
        reachable: usize,
    ) -> Result<usize, Refusal> {
        let quorum = quorum.filter(|_| !planted!(OwnQuorumIgnored)).unwrap_or_else(|| {
            keyspace.count(if action.is_update() { Setting::Write } else { Setting::Read })
        });
        let replicas = keyspace.count(Setting::Replicas);
        action.check()?;
        Err(if !(1..=replicas).contains(&quorum) {
            ErrorKind::Invalid
                .because(format!(
                    "W and R must be from 1 to {replicas} (the replication factor), not {quorum}"
                ))
                .into()
        } else if !matches!(action, Action::Run(_)) && !keyspace.has_siblings() {
            ErrorKind::Invalid
                .because(format!("keyspace '{}' was created without siblings", keyspace.name))
                .into()
        } else if reachable < quorum as usize {
            elsewhere(format!(
                "the quorum is {quorum} nodes, but {} reaches only {reachable}",
                core.config.id
            ))
        } else if action.is_update() && core.disk.is_full && !action.needs_no_room() {
            Refusal::NoSpace { node: core.config.id }
        } else if action.is_update()
            && let Some(range) =
                core.corruption.ranges.iter().find(|it| it.rows.shard == ShardId::LOCAL)
            && self.log.is_stalled
        {
            core.corrupt(range, RefusalClass::AgainElsewhere)
        } else if self.work.len() >= WORK_MAX || (action.is_update() && !self.log.has_room()) {
            Refusal::Overloaded
        } else {
            return Ok(quorum as usize);
        })
    }

    /// Asks further nodes, until so many have been asked.
    fn widen(&mut self, core: &mut Core, handle: RequestHandle, work: &mut Work, count: usize) {
        work.widen_at = core.now + WIDEN_AFTER;
        while let Some(node) = work.spare.pop_if(|_| work.asked_count < count) {
            self.involve(core, handle, work, node);
        }
    }

    fn involve(&mut self, core: &mut Core, handle: RequestHandle, work: &mut Work, node: NodeId) {
        work.spare.retain(|other| *other != node);
        let is_me = node == core.config.id;
        let waiting: Option<RequestHandle> = (work.nodes.len() < work.quorum).then_some(handle);
        match &work.state {
            State::Read(..) if is_me => {
                self.read_local(core, LocalQuery::Cell(work.key.clone()), Purpose::Work(handle))
            }
            State::Read(..) => {
                self.ask_host(core, node, Body::Fetch(work.key.clone()), Errand::Read(handle))
            }
            State::Written(..) if is_me => work.nodes.push(node),
            State::Written(_, cells) if self.push(core, node, cells, waiting) => {}
            State::Written(..) | State::Logged(_) => return,
        }
        work.asked_count += 1;
    }

    pub(super) fn on_updated(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        result: Result<(Effect, Cells), ValueError>,
    ) {
        let Some(mut work) = self.work.remove(&handle) else { return };
        let (mut effect, cells) = match result {
            Ok(written) => written,
            // Another replica may have the cell that is lost here.
            Err(error) if error.kind == ErrorKind::Broken && self.is_replicated(&work.key) => {
                return core.reply(handle, ClientReply::Refused(elsewhere(error.text)));
            }
            Err(error) => return core.reply(handle, ClientReply::Refused(error.into())),
        };
        let (me, quorum) = (core.config.id, work.quorum);
        let is_blank = |cell: &Bytes| Cell::decode(cell, 0).is_some_and(|cell| cell.is_blank());
        let has_missed = matches!(work.state, State::Logged(WithoutValue::Misses))
            && effect.output == false.into()
            && cells.cells.values().all(is_blank);
        if has_missed && !self.can_rule_out(core, &work.key, &[me]) {
            let may_answer = self.can_rule_out(core, &work.key, &self.reachable_hosts(core));
            return core.reply(handle, ClientReply::Refused(without_replica(may_answer)));
        }
        // "Not found" would tell the client that nothing was deleted.
        if matches!(work.state, State::Logged(WithoutValue::Deletes))
            && !self.can_rule_out(core, &work.key, &[me])
        {
            effect.output = true.into();
        }
        work.state = State::Written(effect, cells);
        let homes: Vec<NodeId> = self.stored.catalog.homes_of(&work.key);
        if homes.contains(&me) {
            self.involve(core, handle, &mut work, me);
        } else {
            // Reads ask the homes, so the copy here counts only in place of one that is away or slow.
            work.spare.push(me);
        }
        for node in homes.into_iter().filter(|home| *home != me) {
            self.involve(core, handle, &mut work, node);
        }
        self.widen(core, handle, &mut work, quorum);
        self.go_on(core, handle, work);
    }

    pub(super) fn on_pushed(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        node: NodeId,
        refused: &Refused,
    ) {
        let Some(mut work) = self.work.remove(&handle) else { return };
        let is_taken: bool = !refused.includes(&work.key) || planted!(RefusedPushCounts);
        work.nodes.extend(is_taken.then_some(node));
        self.go_on(core, handle, work);
    }

    pub(super) fn on_fetched(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        node: NodeId,
        mut fetched: Cells,
    ) {
        let Some(mut work) = self.work.remove(&handle) else { return };
        if let (State::Read(_, cells, round), Some(cell)) =
            (&mut work.state, fetched.cells.remove(&work.key))
        {
            *round = if cell.is_empty() { *round } else { fetched.round.min(*round) };
            cells.push(cell);
            work.nodes.push(node);
        }
        self.go_on(core, handle, work);
    }

    /// Answers if enough nodes have taken part, and else lets the work wait.
    fn go_on(&mut self, core: &mut Core, handle: RequestHandle, work: Work) {
        let has_quorum = work.nodes.len() >= work.quorum;
        let has_all =
            work.nodes.len() == work.asked_count || core.now >= work.begun_at + WIDEN_AFTER;
        let effect = match work.state {
            State::Written(effect, _) if has_quorum => Ok(effect),
            // Tombstones may have gone since such a cell was read.
            State::Read(.., round) if round.saturating_add(2) < self.progress.round => {
                Err(Refusal::Overloaded)
            }
            State::Read(action, cells, round) if has_quorum && has_all => {
                let cell = self.repair_cells(core, &work.key, (&work.nodes, &cells), round);
                if cell.is_blank() && !self.can_rule_out(core, &work.key, &work.nodes) {
                    Err(without_replica(work.nodes.len() < work.asked_count))
                } else {
                    let now = Timestamp::at_millis(self.time_ms(core));
                    cell.read(&work.key, &action, now).map_err(Refusal::from)
                }
            }
            State::Logged(_) | State::Written(..) | State::Read(..) => {
                core.recorder.enter(core.now, handle, Stage::Majority);
                return drop(self.work.insert(handle, work));
            }
        };
        match effect {
            Ok(effect) => self.answer_eventual(
                core,
                handle,
                Reply::Served(Served { effect, nodes: work.nodes }),
            ),
            Err(refusal) => core.reply(handle, ClientReply::Refused(refusal)),
        }
    }

    /// Merges the cells of a read, and gives the result to each home that had less.
    fn repair_cells(
        &mut self,
        core: &mut Core,
        key: &Key,
        (nodes, cells): (&[NodeId], &[Bytes]),
        round: u64,
    ) -> Cell {
        let horizon = self.progress.horizon;
        let decode = |bytes: &Bytes| Cell::decode(bytes, horizon).unwrap_or_default();
        let mut all = cells.first().map(decode).unwrap_or_default();
        if cells.array_windows().all(|[a, b]| a == b) {
            return all;
        }
        mark!(ReadRepaired);
        cells.iter().for_each(|cell| all.merge(decode(cell)));
        if let Some(mut older) =
            cells.iter().filter(|_| planted!(RepairWithOlder)).map(decode).min_by_key(Cell::newest)
        {
            older.renew(all.newest().after(1));
            all.merge(older);
        }
        let (homes, whole) = (
            self.stored.catalog.homes_of(key),
            Cells { round, cells: [(key.clone(), all.encode())].into() },
        );
        for (node, _) in nodes
            .iter()
            .zip(cells)
            .filter(|(node, cell)| homes.contains(node) && decode(cell) != all)
        {
            if *node != core.config.id {
                planted!(ReadRepairsOnlyItself, continue);
                self.push(core, *node, &whole, None);
            } else if self.log.has_room() && !core.disk.is_scarce {
                self.propose(
                    LocalCommand::Merge(whole.clone(), self.time_ms(core)),
                    Purpose::Nothing,
                );
            }
        }
        planted!(ReadAnswersFirstCell, return decode(&cells[0]));
        all
    }

    fn is_replicated(&self, key: &Key) -> bool {
        self.stored.catalog.homes_of(key).len() > 1
    }

    /// Ends a read whose cells are unreadable here.
    pub(super) fn refuse_as_corrupt(
        &mut self,
        core: &mut Core,
        handle: RequestHandle,
        range: &CorruptRange,
    ) {
        self.work.remove(&handle);
        let refusal: Refusal = if core.corruption.lost.contains(range) {
            core.lost(range)
        } else {
            core.corrupt(range, RefusalClass::AgainElsewhere)
        };
        core.reply(handle, ClientReply::Refused(refusal));
    }

    pub(super) fn give_up_work(&mut self, core: &mut Core, handle: RequestHandle) {
        if let Some(Work { nodes, quorum, .. }) = self.work.remove(&handle) {
            let text = format!("{} of {quorum} nodes responded in time", nodes.len());
            core.reply(handle, ClientReply::Refused(unknown(text)));
        }
    }

    pub(super) fn look_at_work(&mut self, core: &mut Core) {
        let (now, micros) = (core.now, self.ticket(core).micros);
        self.attempts = self.attempts.split_off(&(micros, 0, 0));
        let due = self.work.iter().filter(|(_, work)| work.widen_at <= now);
        let due = due
            .map(|(handle, work)| (*handle, work.begun_at, matches!(work.state, State::Logged(_))));
        for (handle, begun_at, is_logged) in due.collect::<Vec<(RequestHandle, Instant, bool)>>() {
            if now >= begun_at + PATIENCE {
                self.give_up_work(core, handle);
            } else if !is_logged && let Some(mut work) = self.work.remove(&handle) {
                let count = work.asked_count + work.quorum.saturating_sub(work.nodes.len());
                self.widen(core, handle, &mut work, count);
                self.go_on(core, handle, work);
            }
        }
    }
}
