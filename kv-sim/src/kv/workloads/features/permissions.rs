//! The tenant's user: its grants, their changes, and what they allow.

use std::collections::BTreeMap;
use std::fmt;

use kv_router::Call;
use kv_task::{Store as _, answer};
use kv_types::access::{AccessChange, Caller, Login, Right, UserId};
use kv_types::keyspace::KeyspaceChange;
use kv_types::lease::LeaseId;

use super::connection::Connection;
use super::{PAUSE, Result, Stop, Tenant, ensure_eq, is_denial, pick};
use crate::engine::{Draw as _, Rng};

/// The prefix whose grant is for all keyspaces. The others are for the tenant's keyspace.
pub(super) const WILDCARD_PREFIX: &str = "j";
/// The whole keyspace, a table, and a single row.
const PREFIXES: [&str; 5] = ["", "", "h/", "h/1", WILDCARD_PREFIX];

type Grants = BTreeMap<&'static str, Right>;

/// A user with one role of the same name.
#[derive(Default)]
pub(super) struct User {
    name: String,
    id: UserId,
    has_role: bool,
    pub(super) grants: Grants,
    /// The version of the permissions that all members have stored.
    version: u64,
}

/// The one who runs an operation.
pub(super) struct Actor {
    pub(super) connection: Connection,
    /// None for the administrator.
    grants: Option<Grants>,
}

impl Actor {
    /// Returns whether the actor has a permission on all keys with a prefix.
    pub(super) fn has(&self, right: Right, prefix: &[u8]) -> bool {
        let covers = |(own, granted): (&&str, &Right)| {
            *granted >= right && prefix.starts_with(own.as_bytes())
        };
        self.grants.as_ref().is_none_or(|grants| grants.iter().any(covers))
    }

    pub(super) fn may_write(&self) -> bool {
        PREFIXES.iter().any(|prefix| self.has(Right::Write, prefix.as_bytes()))
    }

    pub(super) fn may_use(&self, lease: LeaseId) -> bool {
        let is_owner: bool =
            self.connection.caller.login().is_some_and(|login| login.user == lease.user);
        self.grants.is_none() || (is_owner && self.may_write())
    }

    /// Checks that a request was denied if and only if a permission is missing. Returns its result if it was allowed.
    pub(super) fn check<T>(
        &self,
        what: &str,
        (right, prefix): (Right, &str),
        result: Result<T>,
    ) -> Result<Option<T>> {
        let output: Option<T> = match result {
            Err(Stop::Failed(error)) if is_denial(&error) => None,
            result => Some(result?),
        };
        let what: String = format!("whether {self} may {what}");
        ensure_eq(&what, output.is_some(), self.has(right, prefix.as_bytes())).map(|()| output)
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.grants {
            Some(grants) => write!(f, "a user with {grants:?}"),
            None => f.write_str("the administrator"),
        }
    }
}

impl Tenant {
    pub(super) fn administrator(&self) -> Actor {
        Actor { connection: self.admin.clone(), grants: None }
    }

    pub(super) fn user(&self) -> Actor {
        let User { id, has_role, grants, version, .. } = &self.user;
        let caller = Caller::Port(Login { user: *id, credential: Login::NO_SECRET }, *version);
        let grants: Grants = if *has_role { grants.clone() } else { Grants::new() };
        Actor { connection: Connection::of(&self.admin.store, caller), grants: Some(grants) }
    }

    /// The user or the administrator, for an operation that needs `right`.
    pub(super) fn draw_actor(&self, rng: &mut Rng, right: Right) -> Actor {
        let user: Actor = self.user();
        // A late duplicate of a denied write would take effect after a grant; see `control/denied-copy`.
        let is_safe: bool = !self.has_duplicates || right == Right::Read || user.has(right, b"");
        if rng.chance(350_000) && is_safe { user } else { self.administrator() }
    }

    pub(super) async fn create_user(&mut self) -> Result {
        let name: String = self.new_name();
        (self.user.name, self.user.has_role) = (name.clone(), true);
        self.change_access(AccessChange::AddRole(name.clone())).await?;
        self.change_access(AccessChange::AddUser(name.clone(), vec![name], None)).await?;
        self.set_grant("h/", Some(Right::Write)).await
    }

    pub(super) async fn change_permission(&mut self, rng: &mut Rng) -> Result {
        let (name, prefix): (String, &str) = (self.user.name.clone(), pick(rng, &PREFIXES));
        if self.user.has_role && rng.chance(900_000) {
            let right =
                pick(rng, &[None, None, Some(Right::Read), Some(Right::Write), Some(Right::Admin)]);
            // Revoking a grant that does not exist is an error.
            let right =
                right.or_else(|| (!self.user.grants.contains_key(prefix)).then_some(Right::Read));
            return self.set_grant(prefix, right).await;
        }
        self.user.has_role ^= true;
        let change = if self.user.has_role { AccessChange::Assign } else { AccessChange::Unassign };
        self.change_access(change(name.clone(), name)).await?;
        self.wait_for_permissions().await
    }

    async fn set_grant(&mut self, prefix: &'static str, right: Option<Right>) -> Result {
        let keyspace: &str = if prefix == WILDCARD_PREFIX { "*" } else { &self.name };
        let role: String = self.user.name.clone();
        self.change_access(AccessChange::SetRight(role, right, keyspace.into(), prefix.into()))
            .await?;
        self.user.grants.remove(prefix);
        self.user.grants.extend(right.map(|right| (prefix, right)));
        self.wait_for_permissions().await
    }

    async fn change_access(&self, change: AccessChange) -> Result {
        let change = KeyspaceChange::Access { change: change.into(), was_open: true };
        let done = answer::done(self.admin.call(Call::ChangeKeyspace(change)).await?);
        done.result.map(drop).map_err(|error| Stop::Failed(error.into()))
    }

    /// A change of permissions is complete when every member has stored it.
    pub(super) async fn wait_for_permissions(&mut self) -> Result {
        loop {
            let view = answer::access(self.admin.call(Call::Access).await?);
            if view.behind.is_empty() {
                let user = view.access.named(&self.user.name);
                self.user.id = user.ok_or_else(|| Stop::Violation("a user has vanished".into()))?.0;
                self.user.version = view.access.version;
                return Ok(());
            }
            self.admin.sleep(PAUSE).await;
        }
    }
}
