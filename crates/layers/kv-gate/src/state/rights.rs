//! The users of the connections.

use bytes::Bytes;
use kv_types::access::{Caller, Login, Right, UserId};
use kv_types::op::Key;

use super::State;
use crate::api::ClientId;
use crate::error::{Error, words_of_denial};
use crate::topics::shard_name;

impl State {
    /// The login of a client; one of no user, if the client has gone.
    pub(crate) fn login_of(&self, id: ClientId) -> Login {
        self.clients
            .get(&id)
            .map_or(Login { user: UserId(u32::MAX), credential: 0 }, |client| client.login)
    }

    /// The caller for whom the present task works. Only the tasks of clients, of feeds and of the census have one.
    pub(crate) fn caller(&self) -> Caller {
        let task = self.runner.current();
        if self.followers.tasks.contains(&task) || self.census.task == Some(task) {
            return Caller::Upkeep;
        }
        self.clients
            .get(&ClientId(task.0))
            .map_or(Caller::Nobody, |client| Caller::Port(client.login, self.access.version))
    }

    /// Returns whether a client may see the connections and the slow commands of a user.
    pub(crate) fn sees(&self, id: ClientId, user: UserId) -> bool {
        self.login_of(id).user == user || self.access.is_admin(self.login_of(id))
    }

    /// Returns whether a client may know of a channel.
    pub(crate) fn hears(&self, id: ClientId, channel: &Bytes) -> bool {
        self.access.allows(
            self.login_of(id),
            Right::Read,
            &Key::new(shard_name(channel).unwrap_or_else(|| channel.clone())),
        )
    }

    /// The error for a client that lacks something.
    pub(crate) fn refuse(&mut self, id: ClientId, lacking: &str) -> Error {
        let refusal = self.access.refusal(self.login_of(id), lacking);
        self.audit_refusal(id, &refusal);
        Error::Command(words_of_denial(&refusal))
    }
}
