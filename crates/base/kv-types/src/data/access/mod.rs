//! Users, roles and their rights.
//!
//! The meta group keeps the [`Access`], and every node has a copy in a file of its own. A driver finds out who the
//! [`Caller`] of a request is; the node that takes the request then [judges](Access::judge) it.
//!
//! - Apply never checks rights, so replicas with different copies still agree.
//! - A verdict depends on the request and the rights alone, never on stored keys.
//! - Nothing here is a secret: clients send the hashes of passwords and tokens.
//!
//! **What this leaves out:** rights that take something away. A user has the sum of the grants of its roles.

mod audit;
mod caller;
mod change;
mod extras;
mod meters;
mod needs;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use audit::Act;
pub use caller::{Caller, Credentials, Login, UserId};
pub use change::{AccessChange, check_name};
pub use extras::{Extras, login_token_name};
pub use meters::Meters;
pub use needs::receipt_prefix;

use crate::id::{KeyspaceId, NodeId};
use crate::keyspace::SYSTEM_NAMES;
use crate::op::{Key, KeyRange};

/// The name of the user, and of the role, that unauthenticated clients act as.
pub const ANONYMOUS: &str = "anonymous";
/// The wildcard that matches all keyspaces except the system keyspaces.
pub const ALL_KEYSPACES: &str = "*";
/// The roles that every cluster has, and that nobody can change.
const FIXED_ROLES: [(&str, Right); 3] =
    [("admin", Right::Admin), ("reader", Right::Read), ("writer", Right::Write)];

/// A permission. `Admin` includes `Write`, and `Write` includes `Read` because a write can return a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Right {
    /// Allows reading keys, locking them in a transaction, and subscribing.
    Read,
    /// Allows modifying keys and publishing.
    Write,
    /// Allows managing indexes. On a whole keyspace, it also allows managing its tables and settings; on all keyspaces,
    /// it allows everything.
    Admin,
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["read", "write", "admin"][*self as usize])
    }
}

/// A permission on the keys under a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The permission granted.
    pub right: Right,
    /// The ID and current name of the keyspace, or `None` for [all keyspaces](ALL_KEYSPACES). A new keyspace that
    /// reuses the name does not inherit the grant.
    pub keyspace: Option<(KeyspaceId, String)>,
    /// The key prefix. An empty prefix matches all keys.
    pub prefix: Bytes,
}

impl Grant {
    fn of_all(right: Right) -> Self {
        Self { right, keyspace: None, prefix: Bytes::new() }
    }

    /// Returns whether this grant gives `right` on all keys under `prefix` in the named keyspace.
    pub fn includes(&self, right: Right, keyspace: &str, prefix: &[u8]) -> bool {
        let is_there: bool = match &self.keyspace {
            Some((_, own)) => own == keyspace,
            None => !SYSTEM_NAMES.contains(&keyspace) || *self == Self::of_all(Right::Admin),
        };
        is_there && self.right >= right && prefix.starts_with(&self.prefix)
    }

    /// The name of the keyspace, or [`ALL_KEYSPACES`].
    pub fn keyspace_name(&self) -> &str {
        self.keyspace.as_ref().map_or(ALL_KEYSPACES, |(_, name)| name)
    }
}

/// An Argon2id password hash (19 MiB, two passes, one lane). The parameters are fixed so that the duration of a login
/// reveals nothing about the user.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    /// The random salt.
    pub salt: [u8; 16],
    /// The Argon2id output.
    pub digest: [u8; 32],
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash")
    }
}

/// A user's rate and connection limits, which apply per node. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserLimits {
    /// Requests per second.
    pub requests: Option<u64>,
    /// Request and response bytes per second.
    pub bytes: Option<u64>,
    /// Open connections, across all APIs.
    pub connections: Option<u64>,
}

/// A user account with its roles, credentials and limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user name, which is also the common name in the user's client certificates.
    pub name: String,
    /// The names of its roles.
    pub roles: BTreeSet<String>,
    /// The password hash, with the number that identifies it in a [`Login`].
    pub password: Option<(u32, PasswordHash)>,
    /// The user's tokens by name, each with its credential number and SHA-256 digest.
    pub tokens: BTreeMap<String, (u32, [u8; 32])>,
    /// The user's rate and connection limits.
    pub limits: UserLimits,
    /// The highest number of a password or token so far.
    last_credential: u32,
}

/// All users and roles of a cluster.
///
/// - The [`ANONYMOUS`] user and role always exist, as does every role that is assigned to a user.
/// - Once `version` is at least 1, the system keyspaces exist, so a wildcard grant can never come to cover one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// The number of changes so far.
    pub version: u64,
    /// The users by ID. IDs are never reused.
    pub users: BTreeMap<UserId, User>,
    /// The grants of each role.
    pub roles: BTreeMap<String, Vec<Grant>>,
    last_user: UserId,
    /// The ids of the keyspaces of the system, in the order of their names.
    system: Vec<KeyspaceId>,
    #[serde(skip)]
    extras: Extras,
    /// The time against which tokens expire, in milliseconds since 1970. It is zero in the replicated state.
    #[serde(skip)]
    clock_ms: u64,
}

/// The users and roles that the caller may see, as reported by the meta leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessView {
    /// All users and roles for an administrator. Other callers see only their own user, without hashes, and its roles.
    pub access: Arc<Access>,
    /// The caller's user name, or `None` for a node or a login that is no longer valid.
    pub caller: Option<String>,
    /// The nodes that have not confirmed this version, and may still honor permissions that it revokes.
    pub behind: Vec<NodeId>,
}

impl Access {
    /// Returns the initial state, in which `anonymous` has all permissions if `is_open` is true, and none otherwise.
    pub fn first(is_open: bool) -> Self {
        let fixed =
            FIXED_ROLES.map(|(name, right)| (name.into(), alloc::vec![Grant::of_all(right)]));
        let mut roles: BTreeMap<String, Vec<Grant>> = BTreeMap::new();
        roles.extend(fixed);
        roles
            .insert(ANONYMOUS.into(), Vec::from_iter(is_open.then(|| Grant::of_all(Right::Admin))));
        let anonymous =
            User { name: ANONYMOUS.into(), roles: [ANONYMOUS.into()].into(), ..User::default() };
        let mut users = BTreeMap::new();
        users.insert(UserId::ANONYMOUS, anonymous);
        Self {
            version: 0,
            users,
            roles,
            last_user: UserId::ANONYMOUS,
            system: Vec::new(),
            extras: Extras::default(),
            clock_ms: 0,
        }
    }

    /// Returns whether unauthenticated clients have all permissions.
    pub fn is_open(&self) -> bool {
        self.is_admin(Login::ANONYMOUS)
    }

    /// Returns whether credentials are ignored, because there are no users and no authentication is required.
    pub fn ignores_logins(&self) -> bool {
        self.users.len() == 1 && self.is_open()
    }

    /// Looks up a user by name.
    pub fn named(&self, name: &str) -> Option<(UserId, &User)> {
        self.users.iter().find(|(_, user)| user.name == name).map(|(id, user)| (*id, user))
    }

    /// Returns the user of a login, or `None` if the user or the credential was removed or has expired.
    pub fn user(&self, Login { user, credential }: Login) -> Option<&User> {
        if self.expiry_ms(Login { user, credential }).is_some_and(|at| at <= self.clock_ms) {
            return None;
        }
        self.users.get(&user).filter(|user| {
            credential == Login::NO_SECRET
                || user.password.is_some_and(|(number, _)| number == credential)
                || user.tokens.values().any(|(number, _)| *number == credential)
                || user.password.is_some() && planted!(LoginOutlivesPassword)
        })
    }

    /// Returns whether a user was removed. An outdated copy never reports this for a user created after it.
    pub fn is_removed(&self, user: UserId) -> bool {
        user <= self.last_user && !self.users.contains_key(&user)
    }

    /// The grants of all roles of a login.
    pub fn grants(&self, login: Login) -> impl Iterator<Item = &Grant> {
        let roles = self.user(login).into_iter().flat_map(|user| &user.roles);
        roles.filter_map(|role| self.roles.get(role)).flatten()
    }

    /// Returns whether a login may see the cluster's topology: it is authenticated, or `anonymous` has a permission.
    pub fn is_admitted(&self, login: Login) -> bool {
        match login == Login::ANONYMOUS {
            true => self.grants(login).next().is_some(),
            false => self.user(login).is_some(),
        }
    }

    /// Returns whether a login has a permission on all keys of all keyspaces.
    pub fn has_everywhere(&self, login: Login, right: Right) -> bool {
        self.grants(login)
            .any(|it| it.right >= right && it.keyspace.is_none() && it.prefix.is_empty())
    }

    /// Returns whether a login has all permissions.
    pub fn is_admin(&self, login: Login) -> bool {
        self.has_everywhere(login, Right::Admin)
    }

    /// The prefixes in a keyspace on which a login has a right.
    fn prefixes(&self, login: Login, right: Right, id: KeyspaceId) -> impl Iterator<Item = &Bytes> {
        let is_there = move |grant: &Grant| match &grant.keyspace {
            Some((own, _)) => *own == id,
            None => id.is_of_clients() && !self.system.contains(&id),
        };
        self.grants(login).filter(move |it| it.right >= right && is_there(it)).map(|it| &it.prefix)
    }

    /// Returns whether a login has a permission on a key, and therefore on all keys that have it as a prefix.
    pub fn allows(&self, login: Login, right: Right, key: &Key) -> bool {
        self.prefixes(login, right, key.keyspace).any(|prefix| key.bytes.starts_with(prefix))
    }

    /// Returns whether a login has a permission on at least one key of a keyspace.
    pub fn allows_some(&self, login: Login, right: Right, keyspace: KeyspaceId) -> bool {
        self.prefixes(login, right, keyspace).next().is_some()
    }

    /// Returns the shortest prefix of `key` on which a login has a permission.
    #[doc(hidden)]
    pub fn widest(&self, login: Login, right: Right, key: &Key) -> Option<Key> {
        let prefixes = self
            .prefixes(login, right, key.keyspace)
            .filter(|prefix| key.bytes.starts_with(prefix));
        Some(Key { keyspace: key.keyspace, bytes: prefixes.min()?.clone() })
    }

    /// Returns whether a single grant gives a permission on an entire range.
    #[doc(hidden)]
    pub fn covers(&self, login: Login, right: Right, range: &KeyRange) -> bool {
        let mut prefixes = self.prefixes(login, right, range.start.keyspace);
        prefixes.any(|prefix| is_within(range, prefix, range.start.keyspace))
    }

    /// Returns the subset that a user may see: their own account and roles.
    #[must_use]
    pub fn seen_by(&self, login: Login) -> Self {
        let mut own: Option<User> = self.user(login).cloned();
        for user in own.iter_mut() {
            user.password.iter_mut().for_each(|(_, hash)| *hash = PasswordHash::default());
            user.tokens.values_mut().for_each(|(_, digest)| *digest = [0; 32]);
        }
        let names = own.iter().flat_map(|user| &user.roles);
        let mut roles = BTreeMap::new();
        roles.extend(names.filter_map(|name| Some((name.clone(), self.roles.get(name)?.clone()))));
        let mut users = BTreeMap::new();
        users.extend(own.into_iter().map(|user| (login.user, user)));
        let mut seen = Self {
            users,
            roles,
            last_user: login.user,
            system: Vec::new(),
            extras: self.extras.clone(),
            ..*self
        };
        seen.prune_extras();
        seen
    }
}

/// Returns whether all keys of a range lie in a keyspace, and begin with a prefix.
fn is_within(range: &KeyRange, prefix: &Bytes, keyspace: KeyspaceId) -> bool {
    let all: KeyRange = KeyRange::prefix(prefix.clone()).within(keyspace);
    all.contains(&range.start)
        && (range.clone().closed().end <= all.end || planted!(RangeEndUnchecked))
}
