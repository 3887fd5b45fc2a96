//! The maker of a request, and the owner of a session.

use alloc::string::String;
use core::fmt;

use serde::{Deserialize, Serialize};

use crate::id::SessionId;

/// The bits of a nonce that its client draws. Above them are 20 for the owner, and 16 for [`OWNED`].
const DRAWN_BITS: u32 = 28;
/// The mark of a session that has an owner.
const OWNED: u64 = 0xacce;

/// The number of a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UserId(pub u32);

impl UserId {
    /// The user of all who do not log in.
    pub const ANONYMOUS: Self = Self(0);
    /// The owner of the sessions of nodes, above all users.
    pub(super) const NODES: Self = Self((1 << 20) - 1);
}

/// A user who has shown a credential. The login ends with the credential, also on connections that are open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Login {
    /// The user.
    pub user: UserId,
    /// The number of its password or token, or [`Login::NO_SECRET`].
    pub credential: u32,
}

impl Login {
    /// The credential of a certificate.
    pub const NO_SECRET: u32 = 0;
    /// The login of all who have none.
    pub const ANONYMOUS: Self = Self { user: UserId::ANONYMOUS, credential: Self::NO_SECRET };
}

/// The maker of a request, as the driver of the node has found out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// A node that has named nobody. It gets nothing, so a lost name widens no right.
    #[default]
    Nobody,
    /// A user on a connection of its own.
    User(Login),
    /// A user at a port for Redis or HTTP, with the version of the [`Access`](super::Access) that the port has.
    Port(Login, u64),
    /// A node for itself, or a person with its certificate. It may administer the cluster, and reaches no key.
    Node,
    /// A node at work for all its users: it ends their leases, or follows a feed and checks their rights itself. It may
    /// do everything, as a node could by naming an administrator.
    Upkeep,
}

impl Caller {
    /// The caller of a request without a context.
    pub const ANONYMOUS: Self = Self::User(Login::ANONYMOUS);

    /// The login, if the caller is a user.
    pub fn login(self) -> Option<Login> {
        match self {
            Self::User(login) | Self::Port(login, _) => Some(login),
            Self::Nobody | Self::Node | Self::Upkeep => None,
        }
    }

    /// The nonce of a new session, with the caller as its owner. Those of `anonymous` have no mark, like all sessions
    /// from before there were users.
    pub fn own(self, nonce: u64) -> u64 {
        match self.login().map_or(UserId::NODES, |login| login.user) {
            UserId::ANONYMOUS => nonce ^ u64::from(nonce >> 48 == OWNED) << 63,
            UserId(id) => {
                OWNED << 48 | u64::from(id) << DRAWN_BITS | nonce & ((1 << DRAWN_BITS) - 1)
            }
        }
    }

    /// Returns whether the caller may use a session. A port has one for all its users, none of whom can name it.
    pub(super) fn owns(self, session: SessionId) -> bool {
        !matches!(self, Self::User(_)) || self.own(session.nonce) == session.nonce
    }
}

/// A password or token for authentication. It is sent only over TLS or within one machine, and is never stored or
/// displayed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The user name. Not required for a token.
    pub user: String,
    /// The password or the token.
    pub secret: String,
}

impl Credentials {
    /// The prefix of every token. No password may start with it, so a token works wherever a password does.
    pub const TOKEN_PREFIX: &str = "kvt_";
    /// The maximum length of a secret, in bytes.
    pub const SECRET_BYTES_MAX: usize = 1_024;

    /// Creates credentials from a user name and password.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self { user: user.into(), secret: password.into() }
    }

    /// Creates credentials from a token.
    pub fn token(token: impl Into<String>) -> Self {
        Self::password("", token)
    }

    /// Returns whether the secret is a token.
    pub fn is_token(&self) -> bool {
        self.secret.starts_with(Self::TOKEN_PREFIX)
    }
}

// People type their password for their name, too.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}
