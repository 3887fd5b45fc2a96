//! Rate limits for commands.
//!
//! The nodes count requests to shards, but many commands make none: `PUBLISH`, or a script without keys. So the gate
//! counts commands too, against the same limits in separate meters.

use std::sync::{MutexGuard, PoisonError};

use kv_types::access::{Meters, UserId};

use crate::api::ClientId;
use crate::args::Args;
use crate::commands::{self, Flag};
use crate::error::{Error, Result};
use crate::state::{Multi, State};

/// Returns whether a command only changes the state of its connection. If one were rejected, the rest of its pipeline
/// would run as another user, in another database or outside its transaction.
fn is_exempt(name: &str, args: &Args) -> bool {
    let action: String = args.clone().option().unwrap_or_default();
    matches!(
        name,
        "auth" | "hello" | "reset" | "quit" | "select" | "multi" | "discard" | "watch" | "unwatch"
    ) || name.ends_with("unsubscribe")
        || (name == "client" && !matches!(&*action, "list" | "kill" | "unblock"))
}

impl State {
    fn meters(&self) -> MutexGuard<'_, Meters> {
        self.meters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Admits the next request of a client. Returns how many commands may run together with it, itself included; none
    /// if it is not to be counted.
    pub(crate) fn admit(&mut self, id: ClientId, args: &Args) -> Result<Option<usize>> {
        let Some(client) = self.clients.get(&id) else { return Ok(None) };
        let Some(user) = self.access.user(client.login).filter(|user| user.is_rate_limited())
        else {
            return Ok(None);
        };
        let Ok(command) = commands::check(args) else { return Ok(None) };
        let multi: &Multi = &client.session.multi;
        // A transaction is counted as a whole at its `EXEC`, or one larger than the limit could never run.
        if is_exempt(command.name, args) || (multi.is_open() && !command.has(Flag::Immediate)) {
            return Ok(None);
        }
        let allowance = self.meters().allowance(self.runner.now, (client.login.user, user));
        match allowance {
            Ok(count) => {
                self.charge_requests(id, multi.queued.iter().flatten());
                Ok(Some(count))
            }
            Err(refusal) => {
                if let Some(client) = self.clients.get_mut(&id) {
                    client.last_command = command.name;
                    if command.name == "exec" {
                        client.session.multi = Multi::default();
                    }
                }
                self.audit_refusal(id, &refusal);
                Err(Error::Command(format!("LIMITED {refusal}; nothing was changed")))
            }
        }
    }

    /// Counts commands with their bytes.
    pub(crate) fn charge_requests<'a>(
        &self,
        id: ClientId,
        requests: impl IntoIterator<Item = &'a Args>,
    ) {
        for args in requests {
            self.charge(id, 1, args.words.iter().map(|word| word.len()).sum());
        }
    }

    pub(crate) fn charge(&self, id: ClientId, request_count: usize, byte_count: usize) {
        let user: UserId = self.login_of(id).user;
        if self.access.users.get(&user).is_some_and(|user| user.is_rate_limited()) {
            self.meters().charge(user, request_count, byte_count);
        }
    }
}
