//! Changes of users and roles, as the meta group applies them.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    ALL_KEYSPACES, ANONYMOUS, Access, Extras, FIXED_ROLES, Grant, Login, PasswordHash, Right, User,
    UserId, UserLimits,
};
use crate::codec;
use crate::id::KeyspaceId;
use crate::keyspace::{Catalog, DEFAULT_NAME};
use crate::op::KEY_BYTES_MAX;
use crate::values::{ErrorKind, ValueError};

/// The most bytes of all users and roles: every node stores them at each change.
const ACCESS_BYTES_MAX: usize = 1024 * 1024;
/// The most tokens of a user, who may make them without an administrator.
const TOKENS_MAX: usize = 64;
/// The TTLs that a token may have: one second to a hundred years.
const TOKEN_TTL_MS: core::ops::RangeInclusive<u64> = 1_000..=36_525 * 86_400_000;
/// The longest name.
const NAME_BYTES_MAX: usize = 64;

/// A change to users or roles. The first field of each variant is the name of the user or role to change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AccessChange {
    /// Creates a user with the given roles. A user without a password logs in with a token or certificate.
    AddUser(String, Vec<String>, Option<PasswordHash>),
    /// Removes a user.
    RemoveUser(String),
    /// Sets a user's password, or removes it with `None`.
    SetPassword(String, Option<PasswordHash>),
    /// Assigns a role (second field) to a user.
    Assign(String, String),
    /// Removes a role (second field) from a user.
    Unassign(String, String),
    /// Adds a token to a user, given the token's name and SHA-256 digest. The token does not expire.
    AddToken(String, String, [u8; 32]),
    /// Revokes the user's token with the given name.
    RemoveToken(String, String),
    /// Replaces all rate and connection limits of a user.
    SetLimits(String, UserLimits),
    /// Creates a role with no permissions.
    AddRole(String),
    /// Deletes a role and removes it from all users.
    RemoveRole(String),
    /// Grants a role a permission, or revokes it with `None`. The fields are the role, the permission, the keyspace
    /// name (or [`ALL_KEYSPACES`]) and the key prefix.
    SetRight(String, Option<Right>, String, Bytes),
    /// Restores the users and roles from a backup, skipping those whose names are taken.
    Adopt(Box<Access>),
    /// Adds a token with a TTL to a user, and removes the user's expired tokens.
    AddExpiringToken {
        /// The name of the user.
        user: String,
        /// The name of the token.
        name: String,
        /// The SHA-256 digest of the token.
        digest: [u8; 32],
        /// Its TTL, in milliseconds.
        ttl_ms: u64,
        /// Pass 0. The leader fills in its own time, so the client's clock does not matter.
        issued_ms: u64,
    },
    /// Grants or revokes the backup permission of a role.
    SetBackup(String, bool),
    /// Like [`Self::Adopt`], but also restores token expiry times and backup permissions.
    AdoptWith(Box<Access>, Extras),
}

impl AccessChange {}

/// The change in words, without hashes.
impl fmt::Display for AccessChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddUser(user, roles, _) => {
                write!(f, "add user {user} with roles [{}]", roles.join(", "))
            }
            Self::RemoveUser(user) => write!(f, "remove user {user}"),
            Self::SetPassword(user, Some(_)) => write!(f, "set the password of {user}"),
            Self::SetPassword(user, None) => write!(f, "remove the password of {user}"),
            Self::Assign(user, role) => write!(f, "give role {role} to {user}"),
            Self::Unassign(user, role) => write!(f, "take role {role} from {user}"),
            Self::AddToken(user, name, _) => write!(f, "add token {name} of {user}"),
            Self::RemoveToken(user, name) => write!(f, "remove token {name} of {user}"),
            Self::SetLimits(user, UserLimits { requests, bytes, connections }) => {
                let [requests, bytes, connections] = [requests, bytes, connections].map(|limit| {
                    limit.map_or_else(|| "unlimited".into(), |count| format!("{count}"))
                });
                write!(
                    f,
                    "limit {user} to {requests} requests/s, {bytes} bytes/s and {connections} connections"
                )
            }
            Self::AddRole(role) => write!(f, "add role {role}"),
            Self::RemoveRole(role) => write!(f, "remove role {role}"),
            Self::SetRight(role, right, keyspace, prefix) => {
                match right {
                    Some(right) => write!(f, "grant role {role} {right}")?,
                    None => write!(f, "revoke the right of role {role}")?,
                }
                write!(f, " on prefix '{}' in keyspace {keyspace}", prefix.escape_ascii())
            }
            Self::Adopt(_) | Self::AdoptWith(..) => f.write_str("restore users and roles"),
            Self::AddExpiringToken { user, name, ttl_ms, .. } => {
                write!(f, "add token {name} of {user} with a TTL of {} s", ttl_ms / 1_000)
            }
            Self::SetBackup(role, true) => write!(f, "grant role {role} the backup permission"),
            Self::SetBackup(role, false) => {
                write!(f, "revoke the backup permission of role {role}")
            }
        }
    }
}

fn ensure(holds: bool, text: impl FnOnce() -> String) -> Result<(), ValueError> {
    if holds { Ok(()) } else { Err(ErrorKind::Invalid.because(text())) }
}

/// Checks the name of a user, role or token. It has no ':', which would end it in the logins of HTTP.
///
/// # Errors
/// If it is not allowed.
pub fn check_name(name: &str) -> Result<(), ValueError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    ensure(name.bytes().all(is_plain) && (1..=NAME_BYTES_MAX).contains(&name.len()), || {
        "a name must be 1 to 64 letters a to z, digits, '-', '_', '.' or '@'".into()
    })
}

fn missing(kind: &str, name: &str) -> ValueError {
    let name: String = name.escape_debug().take(NAME_BYTES_MAX).collect();
    ErrorKind::Invalid.because(format!("there is no {kind} '{name}'"))
}

impl User {
    fn next_credential(&mut self) -> u32 {
        self.last_credential = self.last_credential.wrapping_add(1).max(1);
        self.last_credential
    }
}

impl Access {
    /// Returns the state after applying a change. The first change also creates the system keyspaces in `catalog`.
    ///
    /// # Errors
    /// Fails if the change is invalid. The caller must then discard `catalog`.
    pub fn changed(&self, change: AccessChange, catalog: &mut Catalog) -> Result<Self, ValueError> {
        let mut next =
            Self { version: self.version + 1, system: catalog.make_system()?, ..self.clone() };
        next.change(change, catalog)?;
        next.prune_extras();
        ensure(next.has_admin() || !self.has_admin(), || {
            "this would leave the cluster without an administrator; first add a user with the role admin"
                .into()
        })?;
        ensure(codec::encoded_bytes(&next) <= ACCESS_BYTES_MAX, || {
            "all users and roles together may take at most 1 MiB; remove some".into()
        })?;
        Ok(next)
    }

    /// The state after a change of the catalog, if that renames or purges the keyspace of a grant, or if it has
    /// `replaced` the keyspace of that name.
    pub(crate) fn following(&self, catalog: &Catalog, replaced: Option<&str>) -> Option<Self> {
        let mut next: Self = self.clone();
        for grants in next.roles.values_mut() {
            grants.retain_mut(|grant| match &mut grant.keyspace {
                Some((KeyspaceId::DEFAULT, _)) | None => true,
                Some((id, name)) if replaced == Some(name) => {
                    planted!(ReplaceDropsGrants, return false);
                    catalog.named(name).map(|successor| *id = successor.id).is_ok()
                }
                Some((id, name)) => {
                    catalog.get(*id).map(|now| name.clone_from(&now.name)).is_some()
                }
            });
        }
        (next != *self).then(|| Self { version: self.version + 1, ..next })
    }

    fn has_admin(&self) -> bool {
        self.users.keys().any(|&user| self.is_admin(Login { user, credential: Login::NO_SECRET }))
    }

    fn change(&mut self, change: AccessChange, catalog: &Catalog) -> Result<(), ValueError> {
        match change {
            AccessChange::AddUser(name, roles, hash) => {
                let (roles, password) = (BTreeSet::from_iter(roles), hash.map(|hash| (1, hash)));
                self.add_user(User {
                    name,
                    roles,
                    password,
                    last_credential: 1,
                    ..User::default()
                })?;
            }
            AccessChange::RemoveUser(name) => {
                self.own_user(&name)?;
                self.users.retain(|_, user| user.name != name);
            }
            AccessChange::SetPassword(name, hash) => {
                let user: &mut User = self.own_user(&name)?;
                user.password = hash.map(|hash| (user.next_credential(), hash));
            }
            AccessChange::Assign(name, role) => {
                self.roles.get(&role).ok_or_else(|| missing("role", &role))?;
                self.own_user(&name)?.roles.insert(role);
            }
            AccessChange::Unassign(name, role) => {
                // A mistyped revocation must not look like one that is done.
                let is_taken: bool = self.own_user(&name)?.roles.remove(&role);
                ensure(is_taken, || format!("user '{name}' has no such role"))?;
            }
            AccessChange::AddToken(name, token, digest) => {
                check_name(&token)?;
                let user: &mut User = self.own_user(&name)?;
                ensure(!user.tokens.contains_key(&token), || {
                    format!("token '{token}' exists already")
                })?;
                ensure(user.tokens.len() < TOKENS_MAX, || {
                    format!("a user has at most {TOKENS_MAX} tokens")
                })?;
                let number: u32 = user.next_credential();
                user.tokens.insert(token, (number, digest));
            }
            AccessChange::RemoveToken(name, token) => {
                self.own_user(&name)?
                    .tokens
                    .remove(&token)
                    .ok_or_else(|| missing("token", &token))?;
            }
            AccessChange::SetLimits(name, limits) => {
                let UserLimits { requests, bytes, connections } = limits;
                ensure(![requests, bytes, connections].contains(&Some(0)), || {
                    "a limit must be at least 1".into()
                })?;
                ensure(name != ANONYMOUS || connections.is_none(), || {
                    "the user anonymous cannot have a connection limit: every connection starts as it"
                        .into()
                })?;
                self.any_user(&name)?.limits = limits;
            }
            AccessChange::AddRole(name) => {
                check_name(&name)?;
                ensure(!self.roles.contains_key(&name), || {
                    format!("role '{name}' exists already")
                })?;
                self.roles.insert(name, Vec::new());
            }
            AccessChange::RemoveRole(name) => {
                self.own_role(&name)?;
                ensure(name != ANONYMOUS, || {
                    "the role anonymous cannot be removed; revoke its permissions instead".into()
                })?;
                self.roles.remove(&name);
                self.users.values_mut().for_each(|user| _ = user.roles.remove(&name));
            }
            AccessChange::SetRight(role, right, keyspace, prefix) => {
                self.set_right(&role, right, (&keyspace, prefix), catalog)?
            }
            AccessChange::Adopt(other) => self.adopt(*other, catalog)?,
            AccessChange::AdoptWith(other, extras) => {
                self.adopt(Self { extras, ..*other }, catalog)?
            }
            AccessChange::AddExpiringToken { user: owner, name, digest, ttl_ms, issued_ms } => {
                ensure(TOKEN_TTL_MS.contains(&ttl_ms), || {
                    "the TTL of a token must be between 1 second and 100 years".into()
                })?;
                let user: UserId = self.named(&owner).ok_or_else(|| missing("user", &owner))?.0;
                // Short-lived tokens would otherwise use up the user's names and quota.
                let current: Self = self.at(issued_ms);
                self.own_user(&owner)?.tokens.retain(|_, &mut (credential, _)| {
                    current.user(Login { user, credential }).is_some()
                });
                self.change(AccessChange::AddToken(owner.clone(), name, digest), catalog)?;
                let login = Login { user, credential: self.own_user(&owner)?.last_credential };
                self.extras.expiries.insert(login, issued_ms.saturating_add(ttl_ms));
            }
            AccessChange::SetBackup(role, true) => {
                self.own_role(&role)?;
                ensure(role != ANONYMOUS, || {
                    "backups contain password hashes, so they require a login".into()
                })?;
                self.extras.backup_roles.insert(role);
            }
            AccessChange::SetBackup(role, false) => {
                self.own_role(&role)?;
                ensure(self.extras.backup_roles.remove(&role), || {
                    format!("role '{role}' does not have the backup permission")
                })?;
            }
        }
        Ok(())
    }

    fn any_user(&mut self, name: &str) -> Result<&mut User, ValueError> {
        self.users.values_mut().find(|user| user.name == name).ok_or_else(|| missing("user", name))
    }

    /// A user that an operator has made.
    fn own_user(&mut self, name: &str) -> Result<&mut User, ValueError> {
        ensure(name != ANONYMOUS, || "the user anonymous is built in; change its role".into())?;
        self.any_user(name)
    }

    /// A role that can be changed.
    fn own_role(&mut self, name: &str) -> Result<&mut Vec<Grant>, ValueError> {
        let is_fixed: bool = FIXED_ROLES.iter().any(|(fixed, _)| *fixed == name);
        ensure(!is_fixed, || {
            format!("role '{name}' is built in and cannot be changed; add another role")
        })?;
        self.roles.get_mut(name).ok_or_else(|| missing("role", name))
    }

    fn add_user(&mut self, user: User) -> Result<(), ValueError> {
        check_name(&user.name)?;
        ensure(self.named(&user.name).is_none(), || {
            format!("user '{}' exists already", user.name)
        })?;
        if let Some(role) = user.roles.iter().find(|role| !self.roles.contains_key(*role)) {
            return Err(missing("role", role));
        }
        self.last_user.0 += 1;
        ensure(self.last_user < UserId::NODES, || {
            "the cluster has used up its million user ids".into()
        })?;
        self.users.insert(self.last_user, user);
        Ok(())
    }

    fn set_right(
        &mut self,
        role: &str,
        right: Option<Right>,
        (name, prefix): (&str, Bytes),
        catalog: &Catalog,
    ) -> Result<(), ValueError> {
        ensure(prefix.len() <= KEY_BYTES_MAX, || "a prefix has at most 8 KiB".into())?;
        let grants: &mut Vec<Grant> = self.own_role(role)?;
        let count: usize =
            grants.extract_if(.., |it| it.keyspace_name() == name && it.prefix == prefix).count();
        let Some(right) = right else {
            return ensure(count > 0, || {
                format!("role '{role}' has no grant on this keyspace and prefix")
            });
        };
        let id: Option<KeyspaceId> = match name {
            ALL_KEYSPACES => None,
            DEFAULT_NAME => Some(KeyspaceId::DEFAULT),
            _ => Some(catalog.named(name)?.id),
        };
        grants.push(Grant { right, keyspace: id.map(|id| (id, name.into())), prefix });
        Ok(())
    }

    fn adopt(&mut self, other: Self, catalog: &Catalog) -> Result<(), ValueError> {
        for (role, grants) in other.roles {
            if self.roles.contains_key(&role) {
                continue;
            }
            self.change(AccessChange::AddRole(role.clone()), catalog)?;
            self.extras.backup_roles.extend(other.extras.backup_roles.get(&role).cloned());
            for grant in &grants {
                // A backup has no keyspace that was dropped, and so its grants end here.
                _ = self.set_right(
                    &role,
                    Some(grant.right),
                    (grant.keyspace_name(), grant.prefix.clone()),
                    catalog,
                );
            }
        }
        for (old_id, user) in other.users {
            if self.named(&user.name).is_none() {
                self.add_user(user)?;
                let login = |credential: u32| Login { user: old_id, credential };
                for (token, at) in other.extras.expiries.range(login(0)..=login(u32::MAX)) {
                    self.extras.expiries.insert(Login { user: self.last_user, ..*token }, *at);
                }
            }
        }
        Ok(())
    }
}
