//! An operator that changes the members of the cluster while it serves.
//!
//! The operator makes one change at a time: a spare server is ordered to join, a member is removed,
//! or a server joins and then replaces a member. Orders and requests are repeated until the map
//! shows their effect, so that neither a lost message nor a dead leader leaves anything undone. A
//! change is complete when the map has it and every shard is in its place; only then is it counted.
//! A request that the cluster refuses is given up, and counted as refused.
//!
//! Members are changed by the operator alone. So after one of its changes is done, it knows a map
//! that is new enough to tell members from other servers, whose disks may be emptied.
//!
//! A *careless* operator forces changes, begins the next one while shards still move, and empties
//! the disks of members, which it then has to replace. Between its steps it makes [`blunders`].

mod blunders;

use std::time::Duration;

use kv_core::availability::few_copies;
use kv_core::client::{Answer, Call, CallError};
use kv_core::cluster::ClusterMap;
use kv_core::codec;
use kv_core::id::{Incarnation, NodeId};
use kv_core::time::Instant;
use kv_core::wire::{AdminRequest, MapView, Refusal};

use crate::engine::{
    Boot, Draw as _, Input, Kind, Machine, MemberChange, Membership, Outbox, Phase, ProcessId, Rng,
};
use crate::kv::clients::caller::{Caller, Line};
use crate::kv::cluster::replica::server_at;
use crate::kv::cluster::server::Order;
use crate::kv::note::{Note, OperatorEvent};
use crate::scenario::Scenario;
use blunders::Blunder;

/// Interval at which an order is repeated.
const ORDER_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which the map is read during a change.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Time limit of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// An operator.
#[derive(Debug)]
pub(in crate::kv) struct Operator {
    plan: Membership,
    is_careless: bool,
    /// All servers, members or not.
    servers: Vec<ProcessId>,
    line: Line,
    rng: Rng,
    phase: Phase,
    /// The newest map that was seen.
    map: Option<ClusterMap>,
    /// Servers that were members once.
    former: Vec<ProcessId>,
    /// The call that is out.
    call: Option<Purpose>,
    task: Option<Task>,
    /// Beginning of the next task.
    next_at: Instant,
    /// Time to read the map, or to ask, again.
    poll_at: Instant,
    order_count: u32,
    /// Changes that are complete, in order.
    done: Vec<MemberChange>,
    scratch: Vec<u8>,
}

/// The purpose of a call.
#[derive(Debug)]
enum Purpose {
    Map,
    Change,
    Blunder(Blunder),
}

/// A change that is under way.
#[derive(Debug)]
struct Task {
    change: MemberChange,
    joining: Option<Joining>,
    leaving: Option<NodeId>,
    /// True if the leave is decided.
    is_decided: bool,
    /// True if a request for it had no answer.
    is_unsure: bool,
    is_forced: bool,
    /// True if the next change may begin while shards move.
    is_hasty: bool,
}

#[derive(Debug)]
struct Joining {
    server: ProcessId,
    order: Order,
    order_at: Instant,
    /// The id that the server was given.
    id: Option<NodeId>,
    returned: bool,
}

impl Operator {
    pub(in crate::kv) fn new(scenario: &Scenario, plan: &Membership, boot: Boot) -> Self {
        let count = scenario.cluster.nodes + scenario.cluster.spares;
        let servers: Vec<_> = (0..count).map(ProcessId::Server).collect();
        let mut rng = Rng::fork(boot.seed, "operator", 0);
        let first = rng.around(plan.interval);
        Self {
            plan: plan.clone(),
            is_careless: scenario.is_operator_careless,
            servers,
            line: Line::new(count, Duration::from_millis(500), boot.seed),
            rng,
            phase: Phase::Safety,
            map: None,
            former: Vec::new(),
            call: None,
            task: None,
            next_at: Instant::from_nanos(boot.now + first),
            poll_at: Instant::ZERO,
            order_count: 0,
            done: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// Returns true if another change is to be made.
    fn wants_more(&self) -> bool {
        let is_enough = self.plan.changes.is_some_and(|most| self.done.len() >= most as usize);
        self.phase == Phase::Safety && !is_enough
    }

    /// Does the work that is due.
    fn advance(&mut self, now: Instant, out: &mut Outbox<Note>) {
        if self.call.is_some() {
            return;
        }
        let Some(task) = &mut self.task else {
            if self.wants_more() && self.next_at <= now {
                self.ask(now, Call::Map, Purpose::Map, out);
            }
            return;
        };
        if let Some(Joining { server, order, order_at, id: None, .. }) = &mut task.joining
            && *order_at <= now
        {
            out.send(*server, order.encode());
            *order_at = now + ORDER_INTERVAL;
        }
        if self.poll_at > now {
            return;
        }
        self.poll_at = now + POLL_INTERVAL;
        let blunders: bool =
            self.is_careless && self.phase == Phase::Safety && self.rng.chance(400_000);
        match (self.map.as_ref().filter(|_| blunders), task.request()) {
            (Some(map), _) => {
                let blunder = Blunder::draw(map, &mut self.rng);
                self.ask(now, Call::Admin(blunder.request.clone()), Purpose::Blunder(blunder), out);
            }
            (None, Some(request)) => self.ask(now, Call::Admin(request), Purpose::Change, out),
            (None, None) => self.ask(now, Call::Map, Purpose::Map, out),
        }
    }

    fn ask(&mut self, now: Instant, call: Call, purpose: Purpose, out: &mut Outbox<Note>) {
        if let Call::Admin(request) = &call {
            self.scratch.clear();
            codec::encode_into(request, &mut self.scratch);
            out.record(Kind::Call, &self.scratch, || format!("{request:?}"));
        }
        self.line.router.call(now, call, now + CALL_TIMEOUT);
        self.call = Some(purpose);
    }

    fn drain(&mut self, now: Instant, out: &mut Outbox<Note>) {
        while let Some((_, result)) = self.line.next_done(out) {
            match (self.call.take(), result) {
                (_, Ok(Answer::Map(view))) => self.on_map(now, view, out),
                (Some(Purpose::Change), result) => self.on_answer(&result, out),
                (Some(Purpose::Blunder(blunder)), Ok(_)) => {
                    if let Err(violation) = blunder.on_accepted() {
                        out.note(Note::Client(Box::new(violation)));
                    }
                }
                _ => {}
            }
        }
    }

    /// Handles the result of a request to remove or to replace a member.
    fn on_answer(&mut self, result: &Result<Answer, CallError>, out: &mut Outbox<Note>) {
        let words = format!("{result:?}");
        out.record(Kind::Reply, words.as_bytes(), || words.clone());
        let Some(task) = &mut self.task else { return };
        match result {
            Ok(_) => task.is_decided = true,
            // The effect of an earlier attempt shows in the map.
            Err(CallError::Refused(Refusal::Meta(_))) if task.is_unsure || task.is_forced => {
                task.is_decided = true
            }
            Err(CallError::Refused(_)) if !task.is_unsure && !task.is_forced => {
                out.note(Note::Operator(OperatorEvent::Refused));
                task.leaving = None;
                match task.change {
                    MemberChange::Replace => task.change = MemberChange::Add,
                    MemberChange::Add | MemberChange::Remove => self.task = None,
                }
            }
            Err(CallError::Refused(_) | CallError::Unavailable { .. }) => {}
            Err(CallError::AdminUnknown | CallError::UnknownOutcome { .. }) => {
                task.is_unsure = true;
            }
            Err(
                CallError::Aborted(_)
                | CallError::OutcomeForgotten { .. }
                | CallError::NoTransaction
                | CallError::TxnTooLarge { .. }
                | CallError::WrongOutcomeId { .. },
            ) => unreachable!("an operator asks for no transactions"),
        }
    }

    fn on_map(&mut self, now: Instant, view: MapView, out: &mut Outbox<Note>) {
        if self.map.as_ref().is_none_or(|map| map.version < view.map.version) {
            self.map = Some(view.map);
        }
        let Some(map) = &self.map else { return };
        for member in &map.members {
            let server = server_at(&member.address);
            if !self.former.contains(&server) {
                self.former.push(server);
            }
        }
        let Some(task) = &mut self.task else {
            if self.wants_more() && self.next_at <= now {
                self.task = self.choose(now);
                self.next_at = now + self.pause();
            }
            return;
        };
        task.look_for(map);
        if task.is_complete(map) {
            let returned = task.joining.as_ref().is_some_and(|joining| joining.returned);
            let change = task.change;
            out.note(Note::Operator(OperatorEvent::Changed { change, returned }));
            self.done.push(change);
            self.task = None;
            self.next_at = now + self.pause();
        }
    }

    fn pause(&mut self) -> Duration {
        Duration::from_nanos(self.rng.around(self.plan.interval))
    }

    /// Draws a possible change: first a kind that was never done, then any.
    fn choose(&mut self, now: Instant) -> Option<Task> {
        let map = self.map.as_ref()?;
        let is_free =
            |server: &&ProcessId| !map.members.iter().any(|it| server_at(&it.address) == **server);
        let free: Vec<ProcessId> = self.servers.iter().filter(is_free).copied().collect();
        let active: Vec<NodeId> = map.active().collect();
        let (nodes_min, nodes_max) = (self.plan.nodes_min.into(), self.plan.nodes_max.into());
        let can_be = |change: &MemberChange| match change {
            MemberChange::Add => active.len() < nodes_max && !free.is_empty(),
            MemberChange::Remove => active.len() > nodes_min,
            MemberChange::Replace => !free.is_empty(),
        };
        let possible: Vec<_> = self.plan.kinds.iter().copied().filter(can_be).collect();
        let is_new = |change: &MemberChange| !self.done.contains(change);
        let new: Vec<_> = possible.iter().copied().filter(is_new).collect();
        let choices: Vec<MemberChange> = match (active.len() > nodes_max, new.is_empty()) {
            // A refused replacement has left one member too many, perhaps on the only spare server.
            (true, _) => vec![MemberChange::Remove],
            (false, true) => possible,
            (false, false) => new,
        };
        if choices.is_empty() {
            return None;
        }
        let change = choices[self.rng.index(choices.len())];
        let joins = change != MemberChange::Remove;
        let leaves = change != MemberChange::Add;
        let mut server = joins.then(|| free[self.rng.index(free.len())]);
        let leaving = leaves.then(|| active[self.rng.index(active.len())]);
        let is_forced: bool = self.is_careless && self.rng.chance(700_000);
        // The cluster promises to survive one lost disk, so the next change waits for this one.
        let loses_disk: bool =
            is_forced && joins && leaves && !map.is_moving() && few_copies(map).is_none();
        if loses_disk {
            server = leaving.and_then(|id| map.address(id)).map(server_at);
        }
        let is_hasty: bool = self.is_careless && !loses_disk && self.rng.chance(500_000);
        let joining = server.map(|server| self.joining(now, server));
        Some(Task {
            change,
            joining,
            leaving,
            is_decided: false,
            is_unsure: false,
            is_forced,
            is_hasty,
        })
    }

    fn joining(&mut self, now: Instant, server: ProcessId) -> Joining {
        self.order_count += 1;
        let order = Order::new(self.order_count, self.rng.next_u64() as u32);
        let returned = self.former.contains(&server);
        Joining { server, order, order_at: now, id: None, returned }
    }
}

impl Task {
    /// The next request to the cluster; none if only the map can tell the next step.
    fn request(&self) -> Option<AdminRequest> {
        let leaving = self.leaving.filter(|_| !self.is_decided)?;
        match &self.joining {
            None => Some(AdminRequest::RemoveNode { id: leaving, force: self.is_forced }),
            Some(Joining { id: Some(new), .. }) => {
                Some(AdminRequest::ReplaceNode { old: leaving, new: *new, force: self.is_forced })
            }
            Some(Joining { id: None, .. }) => None,
        }
    }

    /// Checks whether the joining server has its id.
    fn look_for(&mut self, map: &ClusterMap) {
        if let Some(joining) = &mut self.joining {
            let Order { incarnation } = joining.order;
            let is_it = |it: Incarnation| it == incarnation;
            let member = map.members.iter().find(|member| is_it(member.incarnation));
            joining.id = member.map(|member| member.id).or(joining.id);
        }
    }

    fn is_complete(&self, map: &ClusterMap) -> bool {
        let has_joined = self.joining.as_ref().is_none_or(|joining| joining.id.is_some());
        if self.is_hasty {
            return has_joined && self.leaving.is_none_or(|id| !map.is_active(id));
        }
        let has_left = self.leaving.is_none_or(|id| map.member(id).is_none());
        has_joined && has_left && !map.is_moving()
    }
}

impl Caller for Operator {
    fn is_done(&self) -> bool {
        self.phase == Phase::Liveness && self.task.is_none()
    }
}

impl Machine for Operator {
    type Note = Note;

    fn handle(&mut self, now: u64, input: Input, out: &mut Outbox<Note>) {
        let now = Instant::from_nanos(now);
        match input {
            Input::Link { .. } => {}
            Input::Phase(phase) => self.phase = phase,
            input => self.line.handle(now, &input),
        }
        self.drain(now, out);
        self.advance(now, out);
        self.drain(now, out);
    }

    fn deadline(&self) -> Option<u64> {
        let due = match &self.task {
            _ if self.call.is_some() => None,
            None => self.wants_more().then_some(self.next_at),
            Some(Task { joining: Some(Joining { order_at, id: None, .. }), .. }) => {
                Some(self.poll_at.min(*order_at))
            }
            Some(_) => Some(self.poll_at),
        };
        self.line.router.poll_timeout().into_iter().chain(due).min().map(Instant::as_nanos)
    }
}
