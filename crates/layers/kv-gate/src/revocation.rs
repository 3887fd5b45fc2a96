//! Ends what relied on a permission or credential that is gone.
//!
//! An ordinary command is checked when it runs. Subscribers, monitors and caches only wait, and would go stale without
//! noticing. Their connections are closed, which every client library understands.

use bytes::Bytes;
use kv_task::TaskId;
use kv_types::access::{Access, Grant, Login, Right};

use crate::api::{ClientId, Output};
use crate::resp::Reply;
use crate::state::{State, channels};
use crate::topics::{By, may_match_notifications, shard_name};

impl State {
    /// Reviews all clients after a change of users or roles.
    pub(crate) fn review_clients(&mut self, before: &Access) {
        let logins: Vec<(ClientId, Login)> =
            self.clients.iter().map(|(id, client)| (*id, client.login)).collect();
        for (id, login) in logins {
            self.review_client(id, before, login);
        }
        self.unblock_denied();
    }

    /// Closes a connection if it relies on something that `old` could do `before`, and its login no longer can.
    pub(crate) fn review_client(&mut self, id: ClientId, before: &Access, old: Login) {
        let Some(client) = self.clients.get(&id) else { return };
        let (access, login): (&Access, Login) = (&self.access, client.login);
        let reads_less = || {
            let is_kept = |old: &Grant| {
                access
                    .grants(login)
                    .any(|new| new.includes(Right::Read, old.keyspace_name(), &old.prefix))
            };
            !before.grants(old).all(is_kept)
        };
        let is_lost = |by: By, name: &Bytes| {
            let prefix: Bytes =
                channels::literal_prefix(&shard_name(name).unwrap_or_else(|| name.clone()), by);
            !channels::may_subscribe(access, login, &prefix)
                || (may_match_notifications(name, by) && reads_less())
        };
        let mut topics = [By::Name, By::Pattern].into_iter().zip(&client.session.topics);
        let receives_invalidations =
            || self.tracking.trackers.values().any(|tracker| tracker.redirect == Some(id));
        if topics.any(|(by, names)| names.iter().any(|name| is_lost(by, name)))
            || (self.monitors.contains(&id) && !access.is_admin(login))
            || (reads_less()
                && (self.tracking.trackers.contains_key(&id) || receives_invalidations()))
        {
            self.close_revoked(id);
        }
    }

    fn close_revoked(&mut self, id: ClientId) {
        let Some(is_idle) = self.clients.get(&id).map(|client| !client.is_served) else { return };
        // The cache may belong to a pool that outlives this connection.
        self.invalidate_now(id);
        let reason: Reply = self.refuse(id, "a permission that this connection relied on").into();
        // During a command the error would be taken for its reply, although the command may still take effect.
        if is_idle {
            self.push(id, &reason);
        }
        self.flush(id);
        self.remove_client(id);
        self.outputs.push_back(Output::Close(id));
        let redirected =
            self.tracking.trackers.iter().filter(|(_, tracker)| tracker.redirect == Some(id));
        for other in redirected.map(|(other, _)| *other).collect::<Vec<ClientId>>() {
            self.close_revoked(other);
        }
    }

    /// Fails the blocked commands that may no longer take what they wait for.
    fn unblock_denied(&mut self) {
        let mut denied: Vec<(ClientId, Right)> = Vec::new();
        for (line, queue) in &self.wait_queues {
            for (.., id) in &queue.waiters {
                let Some(client) = self.clients.get(id) else { continue };
                let right: Right =
                    if client.last_command == "xread" { Right::Read } else { Right::Write };
                denied.extend(
                    (!self.access.allows(client.login, right, &line.key)).then_some((*id, right)),
                );
            }
        }
        for (id, right) in denied {
            let reply: Reply =
                self.refuse(id, &format!("{right} access to a key that it waits for")).into();
            if let Some(blocked) =
                self.clients.get_mut(&id).and_then(|client| client.blocked.as_mut())
            {
                blocked.release = Some(reply);
            }
            self.runner.wake(TaskId(id.0));
        }
    }
}
