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
mod orders;

use std::time::Duration;

use kv_router::{Answer, Call, CallError};
use kv_task::{CallResult, Store as _};
use kv_types::availability::few_copies;
use kv_types::cluster::ClusterMap;
use kv_types::id::{Incarnation, NodeId};
use kv_types::time::Instant;
use kv_types::wire::{AdminRequest, Refusal};

use crate::engine::{Boot, Draw as _, MemberChange, Membership, ProcessId, Rng};
use crate::kv::clients::caller::Caller;
use crate::kv::clients::process::Setup;
use crate::kv::clients::tasks::{self, Store};
use crate::kv::cluster::replica::server_at;
use crate::kv::cluster::server::Order;
use crate::kv::note::{Note, OperatorEvent};
use crate::scenario::Scenario;
use blunders::Blunder;
pub(in crate::kv) use orders::Orders;

/// Interval at which orders and requests are repeated, and the map is read, during a change.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Time limit of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// An operator.
struct Operator {
    store: Store,
    is_careless: bool,
    /// All servers, members or not.
    servers: Vec<ProcessId>,
    rng: Rng,
    /// The newest map that was seen.
    map: Option<ClusterMap>,
    /// Servers that were members once.
    former: Vec<ProcessId>,
    order_count: u32,
    /// Changes that are complete, in order.
    done: Vec<MemberChange>,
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
    /// The id that the server was given.
    id: Option<NodeId>,
    returned: bool,
}

pub(in crate::kv) fn spawn(scenario: &Scenario, plan: &Membership, boot: &Boot) -> Box<dyn Caller> {
    Setup::operator(scenario, CALL_TIMEOUT).spawn(scenario, boot, |store| {
        let is_careless: bool = scenario.is_operator_careless;
        Operator { is_careless, ..Operator::new(store, scenario, boot) }.run(plan.clone())
    })
}

impl Operator {
    fn new(store: Store, scenario: &Scenario, boot: &Boot) -> Self {
        let count: u16 = scenario.cluster.nodes + scenario.cluster.spares;
        Self {
            store,
            is_careless: false,
            servers: (0..count).map(ProcessId::Server).collect(),
            rng: Rng::fork(boot.seed, "operator", 0),
            map: None,
            former: Vec::new(),
            order_count: 0,
            done: Vec::new(),
        }
    }

    async fn run(mut self, plan: Membership) {
        while plan.changes.is_none_or(|most| self.done.len() < most as usize)
            && self.store.next_operation(self.rng.around(plan.interval), &mut self.rng).await
        {
            while !self.read_map().await && !self.store.is_final() {}
            if let Some(task) = self.choose(&plan).filter(|_| !self.store.is_final()) {
                self.carry_out(task).await;
            }
        }
    }

    /// Returns when the change is complete or refused.
    async fn carry_out(&mut self, mut task: Task) {
        if let Some(node) = task.leaving.filter(|_| task.is_forced) {
            self.note(OperatorEvent::Forced(node));
        }
        loop {
            let next_poll: Instant = self.store.now() + POLL_INTERVAL;
            if let Some(Joining { server, order, id: None, .. }) = &task.joining {
                self.store.with(|process| process.out.send(*server, order.encode()));
            }
            if self.is_careless && !self.store.is_final() && self.rng.chance(400_000) {
                self.blunder().await;
            } else if let Some(request) = task.request() {
                if task.is_refused(&self.store.call(Call::Admin(request)).await) {
                    self.note(OperatorEvent::Refused);
                    // The node that has joined stays.
                    if task.change != MemberChange::Replace {
                        return;
                    }
                    (task.change, task.leaving) = (MemberChange::Add, None);
                }
            } else if self.read_map().await
                && let Some(map) = &self.map
            {
                task.look_for(map);
                // A node that has died while leaving needs the command again, as the manual says.
                let address = task.leaving.and_then(|id| map.address(id));
                let is_wiped = address.map(server_at) == task.joining.as_ref().map(|it| it.server);
                task.is_decided &= address.is_none() || !is_wiped || map.is_moving();
                if task.is_complete(map) {
                    let returned: bool = task.joining.is_some_and(|joining| joining.returned);
                    self.note(OperatorEvent::Changed { change: task.change, returned });
                    return self.done.push(task.change);
                }
            }
            self.store.sleep(next_poll.saturating_since(self.store.now())).await;
        }
    }

    fn note(&self, event: OperatorEvent) {
        self.store.with(|process| process.out.note(Note::Operator(event)));
    }

    async fn blunder(&mut self) {
        let blunder =
            Blunder::draw(self.map.as_ref().expect("a change needs a map"), &mut self.rng);
        if self.store.call(Call::Admin(blunder.request.clone())).await.is_ok()
            && let Err(violation) = blunder.on_accepted()
        {
            tasks::tell(&self.store, violation);
        }
    }

    /// Returns true if a node has answered.
    async fn read_map(&mut self) -> bool {
        let Ok(Answer::Map(view)) = self.store.call(Call::Map).await else { return false };
        if self.map.as_ref().is_none_or(|map| map.version < view.map.version) {
            for server in view.map.members.iter().map(|member| server_at(&member.address)) {
                if !self.former.contains(&server) {
                    self.former.push(server);
                }
            }
            self.map = Some(view.map);
        }
        true
    }

    /// The servers that are not members.
    fn free_servers(&self) -> Vec<ProcessId> {
        let members = || self.map.iter().flat_map(|map| &map.members);
        let is_free = |server: &ProcessId| !members().any(|it| server_at(&it.address) == *server);
        self.servers.iter().copied().filter(is_free).collect()
    }

    /// Draws a possible change: first a kind that was never done, then any.
    fn choose(&mut self, plan: &Membership) -> Option<Task> {
        let (map, free): (&ClusterMap, Vec<ProcessId>) = (self.map.as_ref()?, self.free_servers());
        let active: Vec<NodeId> = map.active().collect();
        let (nodes_min, nodes_max) = (plan.nodes_min.into(), plan.nodes_max.into());
        let can_be = |change: &MemberChange| match change {
            MemberChange::Add => active.len() < nodes_max && !free.is_empty(),
            MemberChange::Remove => active.len() > nodes_min,
            MemberChange::Replace => !free.is_empty(),
        };
        let possible: Vec<_> = plan.kinds.iter().copied().filter(can_be).collect();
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
        let joining = server.map(|server| self.joining(server));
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

    fn joining(&mut self, server: ProcessId) -> Joining {
        self.order_count += 1;
        let order = Order::new(self.order_count, self.rng.next_u64() as u32);
        let returned = self.former.contains(&server);
        Joining { server, order, id: None, returned }
    }
}

impl Task {
    /// Takes the result of a request to remove or to replace a member. Returns true if it must be given up.
    fn is_refused(&mut self, result: &CallResult) -> bool {
        match result {
            Ok(_) => self.is_decided = true,
            // The effect of an earlier attempt shows in the map.
            Err(CallError::Refused(Refusal::Meta(_))) if self.is_unsure || self.is_forced => {
                self.is_decided = true
            }
            Err(CallError::Refused(_)) => return !self.is_unsure && !self.is_forced,
            Err(CallError::Unavailable { .. }) => {}
            Err(CallError::AdminUnknown | CallError::UnknownOutcome { .. }) => {
                self.is_unsure = true
            }
            Err(error) => unreachable!("an operator runs no transactions, but got {error:?}"),
        }
        false
    }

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
