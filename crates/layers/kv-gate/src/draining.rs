//! Closes connections so that their clients move to another node, because this one is stopping or isolated.
//!
//! Client libraries look for another node only after a disconnect, and many then resend their unanswered commands. So a
//! connection is closed only after every command that has started has its reply, and the others are safe to resend.

use std::collections::BTreeSet;
use std::time::Duration;

use kv_task::TaskId;
use kv_types::time::Instant;

use crate::api::{ClientId, Output};
use crate::state::State;

/// How often an isolated node closes the connections that have been opened, or have subscribed, in the meantime.
/// Closing them at once would make their libraries reconnect in a tight loop.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// The reasons for which a gate sends its clients away.
#[derive(Debug, Default)]
pub(crate) struct Draining {
    pub(crate) is_stopping: bool,
    /// The time of the next eviction, as long as the node is isolated.
    pub(crate) evict_at: Option<Instant>,
}

impl State {
    /// Closes each connection once the commands that have arrived are answered. Cutting a pipeline short instead would
    /// make some libraries resend all of it.
    pub(crate) fn drain(&mut self) {
        self.draining.is_stopping = true;
        self.close_after_replies(&self.clients.keys().copied().collect());
    }

    /// Drops the commands that have not started, and fails those that wait for a leader.
    pub(crate) fn cancel_waiting(&mut self, ids: &BTreeSet<ClientId>) {
        self.close_after_replies(ids);
        for id in ids {
            if let Some(client) = self.clients.get_mut(id) {
                client.quit();
                self.on_hung_up(*id);
                // The current command may outlast the process, and earlier replies must not be lost with it.
                self.flush(*id);
            }
        }
    }

    pub(crate) fn evict_if_due(&mut self) {
        if self.draining.evict_at.is_none_or(|at| self.runner.now < at) {
            return;
        }
        self.draining.evict_at = Some(self.runner.now + EVICTION_INTERVAL);
        let trackers = &self.tracking.trackers;
        let redirects: BTreeSet<ClientId> =
            trackers.values().filter_map(|tracker| tracker.redirect).collect();
        // A client that sends commands learns of the outage from their errors, and without Sentinel it may have nowhere
        // else to go. One that only listens would never notice.
        let evicted = self.clients.iter().filter(|(id, client)| {
            self.sentinel.is_some()
                || client.session.topic_count() > 0
                || self.monitors.contains(id)
                || trackers.contains_key(id)
                || redirects.contains(id)
        });
        let evicted: BTreeSet<ClientId> = evicted.map(|(id, _)| *id).collect();
        self.cancel_waiting(&evicted);
    }

    fn close_after_replies(&mut self, ids: &BTreeSet<ClientId>) {
        // A cache may outlive its connection. Flush all of them first, because a flush may be redirected to another
        // connection that is about to close.
        ids.iter().for_each(|id| self.invalidate_now(*id));
        for id in ids {
            let Some(client) = self.clients.get_mut(id) else { continue };
            if client.is_served {
                (client.is_ended, client.is_draining) = (true, true);
                self.runner.wake(TaskId(id.0));
            } else {
                self.remove_client(*id);
                self.outputs.push_back(Output::Close(*id));
            }
        }
    }
}
