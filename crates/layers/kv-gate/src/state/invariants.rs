//! The promises that span all clients and tasks. They take too long to check at each step of a real node.

use std::collections::BTreeMap;

use kv_task::{TaskId, Tasks};

use super::State;
use crate::api::ClientId;

impl State {
    /// Checks all of them, while all tasks wait.
    pub(crate) fn check_invariants(&self, tasks: &Tasks) {
        tasks.check_invariants(&self.runner);
        for (id, client) in &self.clients {
            assert_eq!(
                client.is_served,
                tasks.contains(TaskId(id.0)),
                "a served client has a task"
            );
            client.check_invariants();
        }
        // The task of a client that has gone still ends its command, so it may wait for the store.
        if self.clients.is_empty() && self.runner.is_idle() {
            assert_eq!(tasks.count(), 0, "no task waits for a client that has gone");
            assert!(self.groups.is_empty(), "lanes end with their members");
        }
        let counted: usize = self.clients.values().map(|client| client.counted_bytes).sum();
        assert_eq!(
            self.client_bytes, counted,
            "the memory of all clients is the sum of their shares"
        );
        assert!(self.client_bytes <= self.config.bytes_max, "clients keep to their memory");
        self.check_wait_queues(tasks);
        self.check_topics(tasks);
    }

    fn check_wait_queues(&self, tasks: &Tasks) {
        let mut unregistered_counts: BTreeMap<ClientId, usize> = BTreeMap::new();
        for queue in self.wait_queues.values() {
            assert!(tasks.contains(queue.task), "a wait queue has a task");
            for (.., id) in &queue.waiters {
                assert!(tasks.contains(TaskId(id.0)), "a task leaves its queues before it ends");
                *unregistered_counts.entry(*id).or_default() += usize::from(!queue.is_registered);
            }
        }
        for (id, client) in &self.clients {
            let own: Option<usize> =
                client.blocked.as_ref().map(|blocked| blocked.unregistered_count);
            assert_eq!(
                own,
                unregistered_counts.get(id).copied(),
                "blocked clients and queues agree"
            );
        }
    }
}
