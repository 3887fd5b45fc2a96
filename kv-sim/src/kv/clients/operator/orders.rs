//! The operator of a timeline, who carries out its steps instead of drawing changes.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use kv_task::join_all;
use kv_types::id::ShardId;

use super::*;
use crate::engine::Operation;

/// How often the operator looks for new orders.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
enum Job {
    Operation(Operation),
    /// The server has lost its disk, and replaces its former self.
    Rejoin,
}

/// The jobs that are not complete, each with its server. Transfers have their own queue, since a move can take long.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Orders([Arc<Mutex<Queue>>; 2]);

type Queue = VecDeque<(Job, ProcessId)>;

impl Orders {
    fn queue(&self, index: usize) -> MutexGuard<'_, VecDeque<(Job, ProcessId)>> {
        self.0[index].lock().expect("a run has one thread")
    }

    pub(in crate::kv) fn add(&self, operation: Operation, server: ProcessId) {
        let is_transfer: bool = matches!(operation, Operation::TransferLeader(_));
        self.queue(is_transfer.into()).push_back((Job::Operation(operation), server));
    }

    pub(in crate::kv) fn add_wiped(&self, server: ProcessId) {
        self.queue(0).push_back((Job::Rejoin, server));
    }

    pub(in crate::kv) fn changes_members(&self) -> bool {
        !self.queue(0).is_empty()
    }

    pub(in crate::kv) fn spawn(&self, scenario: &Scenario, boot: &Boot) -> Box<dyn Caller> {
        Setup::operator(scenario, CALL_TIMEOUT).spawn(scenario, boot, |store| {
            let follow =
                |index| Operator::new(store.clone(), scenario, boot).follow(self.clone(), index);
            let queues = vec![follow(0), follow(1)];
            async move { drop(join_all(queues).await) }
        })
    }
}

impl Operator {
    async fn follow(mut self, orders: Orders, index: usize) {
        loop {
            let next: Option<(Job, ProcessId)> = orders.queue(index).front().copied();
            match next {
                Some((job, server)) => {
                    while !self.read_map().await {}
                    self.obey(job, server).await;
                    orders.queue(index).pop_front();
                }
                None if self.store.is_final() => return,
                None => self.store.sleep(LOOK_INTERVAL).await,
            }
        }
    }

    async fn obey(&mut self, job: Job, server: ProcessId) {
        let map: &ClusterMap = self.map.as_ref().expect("it was just read");
        let members = map.members.iter().filter(|it| server_at(&it.address) == server);
        let member: Option<NodeId> = members.map(|it| it.id).max();
        let spare: Option<ProcessId> = self.free_servers().first().copied();
        let (change, joining, is_forced) = match (job, member) {
            (Job::Operation(Operation::TransferLeader(group)), Some(to)) => {
                return self.transfer(ShardId(group), to).await;
            }
            (Job::Operation(Operation::Add), None) => (MemberChange::Add, Some(server), false),
            (Job::Operation(Operation::Remove { force }), Some(_)) => {
                (MemberChange::Remove, None, force)
            }
            (Job::Operation(Operation::Replace { force }), Some(_)) if spare.is_some() => {
                (MemberChange::Replace, spare, force)
            }
            (Job::Rejoin, Some(_)) => (MemberChange::Replace, Some(server), true),
            _ => return self.note(OperatorEvent::Refused),
        };
        let task = Task {
            change,
            joining: joining.map(|server| self.joining(server)),
            leaving: member,
            is_decided: false,
            is_unsure: false,
            is_forced,
            is_hasty: matches!(job, Job::Operation(_)),
        };
        self.carry_out(task).await;
    }

    /// The target may have to catch up first.
    async fn transfer(&self, shard: ShardId, to: NodeId) {
        let request = || Call::Admin(AdminRequest::TransferLeader { shard, to });
        while !self.store.is_final() && self.store.call(request()).await.is_err() {
            self.store.sleep(POLL_INTERVAL).await;
        }
    }
}
