//! The checks of each answer to a client, against the cells that the disks had while its request was open.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kv_core::tables::SortedMap;
use kv_types::eventual::{Action, Effect, Origin, Reply, Request, Served, Subject, Ticket};
use kv_types::id::{LogIndex, NodeId, RequestHandle, Timestamp};
use kv_types::keyspace::{Keyspace, Setting};
use kv_types::machine::LocalSummary;
use kv_types::op::{Direction, KEY_BYTES_MAX, Key, Page, Row, Value};
use kv_types::ring;
use kv_types::time::Instant;
use kv_types::values::{ErrorKind, Head, KeyOp, Kind, Op, Output};
use kv_types::wire::{ClientReply, Refusal, RefusalClass};

use super::disk::Disk;
use super::observer::Observer;
use super::state::{Part, State, seen_by};
use crate::kv::checks::plain::Plain;

/// The time for which a node waits for the homes before it turns to others.
const PATIENCE: Duration = Duration::from_millis(300);

/// A request without an answer.
#[derive(Debug)]
pub(super) struct Open {
    subject: Subject,
    write: Option<(Origin, Ticket)>,
    /// The clock and the store of the node at the arrival.
    begun: (Instant, LocalSummary),
    /// The hosts that the node certainly reached then and since, and those that had not filled it yet.
    pub(super) reached: Vec<NodeId>,
    fillers: Vec<NodeId>,
    /// The fillers that had taken all keys of the node, so that they can answer a scan that its full disk cannot.
    fuller: Vec<NodeId>,
    /// All states of the key on each disk since then.
    held: SortedMap<NodeId, Vec<Bytes>>,
    /// For a write: its entry, and then its result with the cell.
    pub(super) index: Option<LogIndex>,
    pub(super) written: Option<(Result<Effect, ErrorKind>, State)>,
    pub(super) page_ms: u64,
}

impl std::fmt::Display for Open {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let verb = if self.write.is_some() { "write" } else { "read" };
        write!(
            f,
            "the {verb} of {:?}, which arrived while it reached {:?}",
            self.key().bytes,
            self.reached
        )?;
        match self.fillers.is_empty() {
            true => Ok(()),
            false => write!(f, " and awaited keys from {:?}", self.fillers),
        }
    }
}

impl Open {
    pub(super) fn key(&self) -> &Key {
        self.subject.key()
    }

    pub(super) fn note_held(&mut self, node: NodeId, cell: &[u8]) {
        self.held.entry(node).or_default().push(Bytes::copy_from_slice(cell));
    }

    fn states(&self, node: NodeId) -> impl Iterator<Item = State> {
        self.held.get(&node).into_iter().flatten().map(|cell| State::decode(cell))
    }

    /// Returns true for a write that has done nothing because its node had no value.
    fn has_missed(&self) -> bool {
        let (Subject::Key { key, action: Action::Run(Op::Key(op)), .. }, Some((Ok(effect), state))) =
            (&self.subject, &self.written)
        else {
            return false;
        };
        let has_siblings =
            self.begun.1.catalog.get(key.keyspace).is_some_and(Keyspace::has_siblings);
        (has_siblings || *op != KeyOp::Delete)
            && effect.output == false.into()
            && state.value().kind.is_none()
            && !state.parts.contains_key(&Part::Whole)
    }

    /// Returns true for a delete that has found no value on its node, but has left a tombstone.
    fn is_blind_delete(&self) -> bool {
        let is_delete = matches!(
            self.subject,
            Subject::Key { action: Action::Run(Op::Key(KeyOp::Delete)), .. }
        );
        let has_found_none =
            matches!(&self.written, Some((Ok(effect), _)) if effect.output == false.into());
        is_delete && has_found_none && !self.has_missed()
    }

    /// The number of nodes that must take part, or the reason for which the request must be refused.
    fn quorum(&self) -> Result<usize, ErrorKind> {
        let keyspace = self
            .begun
            .1
            .catalog
            .get(self.key().keyspace)
            .filter(|keyspace| keyspace.retired().is_none());
        let keyspace = keyspace.ok_or(ErrorKind::NoKeyspace)?;
        let Subject::Key { key, action, quorum } = &self.subject else { return Ok(1) };
        let usual: Option<u64> =
            keyspace.setting(if self.write.is_some() { Setting::Write } else { Setting::Read });
        let quorum: u64 = quorum.map(u64::from).or(usual).unwrap_or(1);
        let fits: bool = keyspace.has_siblings() || matches!(action, Action::Run(_));
        match quorum > 0 && Some(quorum) <= keyspace.setting(Setting::Replicas) && fits {
            _ if key.bytes.len() > KEY_BYTES_MAX => Err(ErrorKind::TooLarge),
            true => Ok(quorum as usize),
            false => Err(ErrorKind::Invalid),
        }
    }

    /// Returns whether `all`, joined with some state of each node, is right.
    fn any_join(
        &self,
        nodes: &[NodeId],
        (all, horizon): (&State, u64),
        is_right: &dyn Fn(&State) -> bool,
    ) -> bool {
        let Some((node, rest)) = nodes.split_first() else { return is_right(all) };
        self.states(*node)
            .any(|state| self.any_join(rest, (&all.join(&state, horizon), horizon), is_right))
    }
}

/// Returns whether a read of a state has this result.
fn reads_as(state: &State, action: &Action, effect: &Effect) -> bool {
    let siblings: Vec<Bytes> = state.sibling_values().into_iter().collect();
    effect.version == state.newest()
        && match action {
            Action::Run(Op::String(_)) if siblings.len() > 1 => false,
            Action::Run(op) => {
                state.value().run(op, Timestamp(0).into(), None).0.as_ref() == Ok(&effect.output)
            }
            _ => {
                effect.output == Output::Items(siblings)
                    && effect.token.as_ref().map(seen_by) == Some(state.token())
            }
        }
}

impl Observer {
    pub(super) fn on_request(&mut self, handle: RequestHandle, request: Request) {
        let Request::Work { subject, write, .. } = request else { return };
        let summary: LocalSummary = self.disks[&self.me].summary.clone();
        let reached: Vec<NodeId> =
            summary.catalog.ring.hosts().filter(|host| self.reaches(*host)).collect();
        let must_fill = |host: &NodeId| {
            self.links
                .get(&(self.me, *host))
                .is_some_and(|link| link.filled_epoch < summary.catalog.ring.epoch)
        };
        // A node that has taken over the address of a leaving one gets its own beacons, but never fills itself.
        let others = reached.iter().copied().filter(|host| *host != self.me);
        let fillers: Vec<NodeId> = others.filter(must_fill).collect();
        let is_fuller = |host: &NodeId| self.links[&(self.me, *host)].has_taken_all();
        let fuller: Vec<NodeId> = fillers.iter().copied().filter(is_fuller).collect();
        let (begun, held) = ((self.clock, summary), SortedMap::new());
        let mut open = Open {
            subject,
            write,
            begun,
            reached,
            fillers,
            fuller,
            held,
            index: None,
            written: None,
            page_ms: 0,
        };
        self.disks.iter().for_each(|(node, disk)| open.note_held(*node, disk.bytes(open.key())));
        self.open.insert((self.me, handle), open);
    }

    /// An attempt enters the log once, and only while its client waits for it.
    pub(super) fn on_logged(&mut self, origin: &Origin, index: LogIndex) {
        let me: NodeId = self.me;
        let mut fresh =
            self.open.iter_mut().filter(|((node, _), open)| *node == me && open.index.is_none());
        let end: Option<u64> = fresh.find_map(|(_, open)| {
            let (_, ticket) = open.write.as_ref().filter(|(own, _)| own == origin)?;
            open.index = Some(index);
            Some(ticket.micros)
        });
        let is_valid = |end: u64| {
            end >= self.clock.as_nanos() / 1_000
                && self.attempts.insert((me, end, origin.client, origin.sequence))
        };
        self.verdicts.judge("eventual-writes", end.is_some_and(is_valid), || {
            format!("{me} accepts {origin:?} late or twice")
        });
    }

    pub(super) fn on_reply(&mut self, handle: RequestHandle, reply: ClientReply) {
        let me: NodeId = self.me;
        let Some(open) = self.open.remove(&(me, handle)) else { return };
        match reply {
            ClientReply::Page(page) => self.judge_page(&open, &page),
            ClientReply::Eventual(ticket, reply) => {
                let Reply::Served(served) = *reply else { return };
                self.judge_quorum(&open, &served.nodes);
                match open.write {
                    Some(_) => self.judge_write(&open, &served),
                    None => self.judge_read(&open, &served, ticket.agreed_ms),
                }
            }
            ClientReply::Refused(refusal) => self.judge_refusal(&open, &refusal),
            _ => {}
        }
    }

    fn judge_refusal(&mut self, open: &Open, refusal: &Refusal) {
        if open.has_missed() {
            self.forgive_debts(open.key());
        }
        let kind: Option<ErrorKind> = match refusal {
            Refusal::Other { class: RefusalClass::Unknown, .. }
            | Refusal::Damaged { .. }
            | Refusal::Removed { .. } => {
                if open.write.is_some() {
                    self.forgive_debts(open.key());
                }
                return;
            }
            Refusal::Other { code: Refusal::NO_REPLICA, .. } => return self.judge_isolation(open),
            Refusal::Other { code: Refusal::TOO_FEW, .. } if open.has_missed() => return,
            Refusal::Other { code, .. } => ErrorKind::from_code(*code),
            Refusal::TooLarge { .. } => Some(ErrorKind::TooLarge),
            _ => None,
        };
        let states = || open.held.keys().flat_map(|node| open.states(*node));
        let is_right: bool = match (kind, &open.written) {
            (Some(kind), Some((result, _))) => *result == Err(kind),
            // The client is told that nothing was changed.
            _ if open.index.is_some() => false,
            (Some(ErrorKind::Conflict), _) => {
                states().flat_map(|state| state.sibling_values()).collect::<BTreeSet<Bytes>>().len()
                    > 1
            }
            (Some(ErrorKind::WrongType), _) => states().any(|state| state.value().kind.is_some()),
            (Some(ErrorKind::NoKeyspace), _)
                if !open.begun.1.catalog.knows(open.key().keyspace) =>
            {
                false
            }
            (Some(kind), _) => open.quorum() == Err(kind),
            // No run has so much work that a node has no room for more.
            (None, _) if *refusal == Refusal::Overloaded => {
                open.write.is_none() && open.begun.1.progress.round < self.progress.round
            }
            (None, _) => true,
        };
        let check: &str = if open.write.is_some() { "eventual-writes" } else { "eventual-reads" };
        self.verdicts
            .judge(check, is_right, || format!("{} rejects {open} with {refusal:?}", self.me));
    }

    /// A request may fail for lack of a replica only if it has changed nothing, and if as many hosts are out of reach
    /// or removed as may have been all replicas.
    fn judge_isolation(&mut self, open: &Open) {
        let ring = &open.begun.1.catalog.ring;
        let has_moved: bool = *ring != self.disks[&self.me].summary.catalog.ring;
        let is_far = |host: &NodeId| !open.reached.contains(host) || !self.reaches(*host);
        let is_unfilled = |host: &NodeId| *host != self.me && !self.is_filled_by(*host);
        let far_count = ring.hosts().filter(|host| is_far(host) || is_unfilled(host)).count();
        let gone_count =
            self.disks.keys().filter(|node| ring.hosts().all(|it| it != **node)).count();
        // New replicas that wait for their keys count as missing copies in all keyspaces.
        let shortfall = self.disks[&self.me].summary.progress.shortfall();
        let gone_count =
            gone_count.max(if self.has_raised_replicas { shortfall as usize } else { 0 });
        let least_count = self.least_replicas[&open.key().keyspace] as usize;
        let is_isolated: bool = has_moved
            || open.begun.1.catalog.homes_of(open.key()).iter().all(is_far)
            || (far_count > 0 && far_count + gone_count >= least_count);
        let is_harmless: bool = open.write.is_none() || open.has_missed();
        self.verdicts.judge("eventual-quorums", is_harmless && is_isolated, || {
            format!("{} finds no replica for {open}", self.me)
        });
    }

    fn is_filled_by(&self, host: NodeId) -> bool {
        let epoch: u64 = self.disks[&self.me].summary.catalog.ring.epoch;
        self.links.get(&(self.me, host)).is_some_and(|link| link.filled_epoch >= epoch)
    }

    /// Returns true if members have just changed, and no replica that a key had before is among `nodes` or has sent its
    /// keys to this node.
    fn is_stranded(&self, key: &Key, nodes: &[NodeId]) -> bool {
        let Some(former) = self.former.get(&self.me) else { return false };
        let catalog = &self.disks[&self.me].summary.catalog;
        let Some(keyspace) = catalog.get(key.keyspace) else { return false };
        let is_missing = |home: &NodeId| {
            catalog.ring.hosts().any(|host| host == *home)
                && *home != self.me
                && !nodes.contains(home)
                && !self.is_filled_by(*home)
        };
        let homes: Vec<NodeId> = former.homes_of(key);
        former.ring.leaving.is_empty()
            && homes.len() == keyspace.count(Setting::Replicas) as usize
            && homes.iter().all(is_missing)
    }

    /// Quorums overlap because they consist of homes while these are within reach.
    fn judge_quorum(&mut self, open: &Open, nodes: &[NodeId]) {
        let (begun_at, LocalSummary { catalog, .. }) = &open.begun;
        let quorum: usize = open.quorum().unwrap_or(usize::MAX);
        let mut holds: bool = BTreeSet::from_iter(nodes).len() >= quorum;
        if self.clock < *begun_at + PATIENCE
            && catalog.ring == self.disks[&self.me].summary.catalog.ring
        {
            let homes: Vec<NodeId> = catalog.homes_of(open.key());
            let near_count: usize = homes
                .iter()
                .filter(|home| open.reached.contains(home) && self.reaches(**home))
                .count();
            holds &=
                homes.iter().filter(|home| nodes.contains(home)).count() >= quorum.min(near_count);
            // A new home may lack whole ranges.
            let is_heard = |filler: &NodeId| nodes.contains(filler) || !self.reaches(*filler);
            holds &= open.write.is_some() || open.fillers.iter().all(is_heard);
        }
        // A key that only other nodes lack may well exist.
        let homes: Vec<NodeId> = self.disks[&self.me].summary.catalog.homes_of(open.key());
        let has_cell =
            |node: &NodeId| open.held.get(node).into_iter().flatten().any(|cell| !cell.is_empty());
        let asked: &[NodeId] = if open.write.is_some() { &[self.me] } else { nodes };
        // With a slow disk, an answer can leave after the apply of a newer ring than the one by which it was made.
        let has_moved: bool = catalog.ring != self.disks[&self.me].summary.catalog.ring;
        if open.has_missed() || (open.write.is_none() && !nodes.iter().any(has_cell)) {
            holds &= has_moved || asked.iter().any(|node| homes.contains(node));
            holds &= has_moved || !self.is_stranded(open.key(), asked);
        }
        self.verdicts.judge("eventual-quorums", holds, || {
            format!("{} accepts {nodes:?} as a quorum for {open}", self.me)
        });
    }

    /// Only a replica may report that a delete has found nothing, and it must do so once keys have stopped moving.
    fn judge_blind_delete(&mut self, open: &Open, served: &Served) {
        let states = [&open.begun.1, &self.disks[&self.me].summary];
        let is_home = |it: &LocalSummary| it.catalog.homes_of(open.key()).contains(&self.me);
        let is_sure = |it: &LocalSummary| is_home(it) && it.progress.dirty < it.progress.round;
        let holds: bool = if served.effect.output == false.into() {
            states.into_iter().any(is_home)
        } else {
            !states.into_iter().all(is_sure)
        };
        self.verdicts.judge("eventual-quorums", holds, || {
            format!("{} responds with {served:?} to {open}", self.me)
        });
    }

    fn judge_write(&mut self, open: &Open, served: &Served) {
        let mut applied: Effect = served.effect.clone();
        if open.is_blind_delete() {
            self.judge_blind_delete(open, served);
            applied.output = false.into();
        }
        let is_held = |(result, written): &(Result<Effect, ErrorKind>, State)| {
            let has_it = |node: &NodeId| {
                open.states(*node).any(|state| {
                    (open.begun.1.progress.horizon..=self.progress.horizon)
                        .any(|horizon| state.covers(written, horizon))
                })
            };
            result.as_ref() == Ok(&applied) && served.nodes.iter().all(has_it)
        };
        let holds: bool = open.written.as_ref().is_some_and(is_held);
        self.verdicts.judge("eventual-durable", holds, || {
            format!(
                "{} responds with {served:?} before it is durable on those nodes: {open}",
                self.me
            )
        });
    }

    /// A node tells its time only if it is sure of it.
    fn judge_read(&mut self, open: &Open, Served { effect, nodes }: &Served, now_ms: Option<u64>) {
        let Subject::Key { key, action, .. } = &open.subject else { return };
        let is_right = |all: &State| {
            let fits = |now_ms: u64| reads_as(&all.clone().expired(now_ms, 0), action, effect);
            now_ms.map_or_else(|| all.ends().flatten().chain([0]).any(fits), fits)
        };
        let (first, last): (u64, u64) = (open.begun.1.progress.horizon, self.progress.horizon);
        let holds: bool = (first..=last)
            .any(|horizon| open.any_join(nodes, (&State::default(), horizon), &is_right));
        self.verdicts.judge("eventual-reads", holds, || {
            format!("{} reads {effect:?} from {nodes:?} for {open}", self.me)
        });

        // The cells that were read are known only if none has changed meanwhile.
        let states: Vec<State> = nodes.iter().flat_map(|node| open.states(*node)).collect();
        if states.len() == nodes.len() && first == last {
            let all: State =
                states.iter().fold(State::default(), |all, state| all.join(state, last));
            let homes: Vec<NodeId> = self.disks[&self.me].summary.catalog.homes_of(key);
            let stale = nodes
                .iter()
                .zip(states)
                .filter(|(node, state)| homes.contains(node) && !state.covers(&all, last));
            self.due
                .extend(stale.map(|(node, _)| ("read-repair", *node, key.clone(), all.clone())));
        }
    }

    /// A page shows a home as it is, which is read in the step of the answer.
    fn judge_page(&mut self, open: &Open, page: &Page) {
        type Line<'a> = (&'a Key, Timestamp, Kind, Option<u64>, Option<Bytes>);
        let Subject::Page { shard, range, limit, direction, heads } = &open.subject else { return };
        let (disk, range): (&Disk, _) = (&self.disks[&self.me], range.clone().closed());
        let catalog = &disk.summary.catalog;
        let keys = disk
            .cells
            .range(&range.start..)
            .map(|(key, _)| key)
            .take_while(|key| range.contains(key));
        let keys = keys.filter(|key| {
            ring::shard_of(key, catalog.ring.shard_count) == *shard
                && page.next.as_ref().is_none_or(|cut| direction.has_passed(cut, key))
        });
        let lines = keys.filter_map(|key| {
            let state: State = disk.state(key).expired(open.page_ms, 0);
            let value: Plain = state.value();
            let string = value.string().filter(|string| {
                state.sibling_values().len() < 2
                    && heads.is_none_or(|max| string.len() <= max as usize)
            });
            (heads.is_some() || string.is_some()).then_some((
                key,
                state.newest(),
                value.kind?,
                heads.and(value.end),
                string.cloned(),
            ))
        });
        let mut expected: Vec<Line<'_>> = lines.collect();
        if *direction == Direction::Backward {
            expected.reverse();
        }
        let told = page.rows.iter().map(|Row { key, found }| {
            match (heads.and_then(|_| Head::from_value(&found.value).ok()), &found.value) {
                (Some(head), _) => (key, found.version, head.kind, head.expires, head.string),
                (None, Value::String(string)) => {
                    (key, found.version, Kind::String, None, Some(string.clone()))
                }
            }
        });
        let told: Vec<Line<'_>> = told.collect();
        let homes = catalog.homes(range.start.keyspace, *shard);
        let is_best: bool = open.fillers.is_empty()
            || (self.has_full_disks && !open.fuller.iter().any(|host| homes.contains(host)));
        let is_whole: bool = open.quorum().is_ok() && is_best && homes.contains(&self.me);
        self.verdicts.judge(
            "eventual-listings",
            is_whole && told == expected && told.len() <= limit.rows as usize,
            || format!("{} lists {told:?} and has {expected:?} for {open}", self.me),
        );
    }
}
