//! Token expiry, login tokens and the backup permission.
//!
//! The encoding of [`Access`] is frozen, so its [`Extras`] are stored and sent next to it, and only when there are any.
//!
//! Apply has no clock, so expiry is not part of the replicated state: each node sets the time of its own copy with
//! [`Access::at`]. A token therefore also expires on a node that is cut off from the others.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use core::ops::Range;

use serde::{Deserialize, Serialize};

use super::{Access, Login, User};

/// The facts about users and roles that were added at level 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// The expiry times of tokens, in milliseconds since 1970.
    pub(super) expiries: BTreeMap<Login, u64>,
    /// The roles that may take backups.
    pub(super) backup_roles: BTreeSet<String>,
}

/// The name that `kv login` gives to the token with this digest. It marks the token as standing in for a password.
pub fn login_token_name(digest: &[u8; 32]) -> String {
    format!("login-{:02x}{:02x}{:02x}{:02x}", digest[0], digest[1], digest[2], digest[3])
}

impl Access {
    /// Returns the separately encoded additions, such as token expiry times, or `None` if there are none.
    pub fn extras(&self) -> Option<&Extras> {
        (self.extras != Extras::default()).then_some(&self.extras)
    }

    /// Returns a copy of a decoded value with its extras attached.
    #[must_use]
    pub fn with_extras(&self, extras: Extras) -> Self {
        Self { extras, ..self.clone() }
    }

    /// Returns when the token of a login expires, as Unix time in milliseconds.
    pub fn expiry_ms(&self, login: Login) -> Option<u64> {
        self.extras.expiries.get(&login).copied()
    }

    /// Returns a copy in which the tokens that have expired by `unix_ms` are no longer valid.
    #[must_use]
    pub fn at(&self, unix_ms: u64) -> Self {
        Self { clock_ms: unix_ms, ..self.clone() }
    }

    /// Returns the time range during which the set of valid tokens is the same as in this copy.
    pub fn valid_during(&self) -> Range<u64> {
        let expiries = || self.extras.expiries.values().copied();
        let start: Option<u64> = expiries().filter(|at| *at <= self.clock_ms).max();
        let end: Option<u64> = expiries().filter(|at| *at > self.clock_ms).min();
        start.unwrap_or(0)..end.unwrap_or(u64::MAX)
    }

    /// Returns whether a role has the backup permission.
    pub fn is_backup_role(&self, role: &str) -> bool {
        self.extras.backup_roles.contains(role)
    }

    /// Returns whether one of a login's roles has the backup permission.
    pub fn has_backup_role(&self, login: Login) -> bool {
        self.user(login).is_some_and(|user| !user.roles.is_disjoint(&self.extras.backup_roles))
    }

    /// Drops the extras of removed tokens and roles, so that a new role of the same name inherits nothing.
    pub(super) fn prune_extras(&mut self) {
        self.extras.backup_roles.retain(|role| self.roles.contains_key(role));
        self.extras.expiries.retain(|login, _| {
            let has_token =
                |user: &User| user.tokens.values().any(|(number, _)| *number == login.credential);
            self.users.get(&login.user).is_some_and(has_token)
        });
    }

    /// Revokes the login tokens of users whose password has changed: whoever knew the old one may hold such a token.
    pub(crate) fn revoke_stale_login_tokens(&mut self, before: &Self) {
        planted!(LoginTokenKept, return);
        for (id, user) in &mut self.users {
            if before.users.get(id).is_some_and(|old| old.password != user.password) {
                user.tokens.retain(|name, (_, digest)| *name != login_token_name(digest));
            }
        }
        self.prune_extras();
    }
}
