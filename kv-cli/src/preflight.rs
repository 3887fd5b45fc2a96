//! Checks before the first write of a bulk command, so that it fails as a whole and a dry run fails with it.
//!
//! The nodes still check every write; this only predicts their decision.

use std::sync::Arc;

use kv_client::{ClientError, Key};
use kv_router::CallError;
use kv_transfer::record::quoted;
use kv_types::access::{Access, Login, Right};

use crate::failure::Failure;
use crate::session::Session;

/// The permissions of the logged-in user.
pub(crate) struct Permissions {
    access: Arc<Access>,
    login: Login,
}

impl Permissions {
    pub(crate) fn fetch(session: &Session) -> Result<Self, Failure> {
        let view = match session.client.access() {
            // An eventual keyspace stays writable without the meta group, which has the permissions.
            Err(error) if error.is_retryable() && session.client.is_eventual() => {
                return Ok(Self { access: Access::first(true).into(), login: Login::ANONYMOUS });
            }
            view => view?,
        };
        let user = view.caller.and_then(|name| Some(view.access.named(&name)?.0));
        let login: Login =
            user.map_or(Login::ANONYMOUS, |user| Login { user, credential: Login::NO_SECRET });
        Ok(Self { access: view.access, login })
    }

    pub(crate) fn check_write(&self, key: &Key) -> Result<(), Failure> {
        let is_allowed: bool = self.access.allows(self.login, Right::Write, key);
        self.require(is_allowed, || format!("write access to {}", quoted(&key.bytes)))
    }

    /// Only administrators can create a keyspace.
    pub(crate) fn check_new_keyspace(&self) -> Result<(), Failure> {
        self.require(false, || "admin access to all keyspaces, to create one".into())
    }

    /// For a permission on a whole keyspace. A grant on all keyspaces does not cover those of the system.
    pub(crate) fn check_keyspace(&self, right: Right, name: &str) -> Result<(), Failure> {
        let is_allowed: bool =
            self.access.grants(self.login).any(|grant| grant.includes(right, name, b""));
        self.require(is_allowed, || format!("{right} access to the keyspace '{name}'"))
    }

    /// A write under a unique index is compared with all keys of the index.
    pub(crate) fn check_unique(&self, prefix: &Key) -> Result<(), Failure> {
        let is_allowed: bool = self.access.allows(self.login, Right::Read, prefix);
        self.require(is_allowed, || {
            format!("read access to the prefix {} of a unique index", quoted(&prefix.bytes))
        })
    }

    fn require(&self, is_allowed: bool, lacking: impl FnOnce() -> String) -> Result<(), Failure> {
        if is_allowed || self.access.is_admin(self.login) {
            return Ok(());
        }
        let call = CallError::Refused(self.access.refusal(self.login, &lacking()));
        Err(ClientError::Call { call, connections: Vec::new() }.into())
    }
}
