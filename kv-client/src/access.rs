//! Logins, users and roles.
//!
//! ```no_run
//! use kv_client::access::{AccessChange, Credentials, Options, Tls, TlsFiles, hash_password};
//! use kv_client::Client;
//!
//! # async fn demo(password: String, other: &str) -> Result<(), Box<dyn std::error::Error>> {
//! let mut options = Options::default();
//! options.tls = Some(Tls::new(TlsFiles::of_authority("ca.crt"))?);
//! options.credentials = Some(Credentials::password("root", password));
//! let client = Client::connect_with(vec!["kv1.example.org:7101".into()], options)?;
//! let hash = hash_password(other)?;
//! client.change_access(AccessChange::AddUser("ann".into(), vec!["reader".into()], Some(hash))).await?;
//! # Ok(())
//! # }
//! ```

use std::fmt::Write as _;
use std::io;
use std::time::Duration;

use argon2::{Algorithm, Argon2, Params, Version};
use kv_router::Call;
use kv_task::answer;
pub use kv_types::access::{
    ALL_KEYSPACES, ANONYMOUS, Access, AccessChange, AccessView, Credentials, Grant, PasswordHash,
    Right, User, UserLimits,
};
use kv_types::id::NodeId;
use kv_types::keyspace::KeyspaceChange;
use tokio::time::Instant;

use crate::runtime::sleep;
pub use crate::tls::{Tls, TlsError, TlsFiles};
use crate::{Client, ClientError, driver, random};

/// The costs of a password: the least that OWASP's Password Storage Cheat Sheet names for two passes.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
/// The shortest password, in bytes.
const PASSWORD_BYTES_MIN: usize = 8;
/// The time for which a change waits for all members, and the pause between two questions.
const SPREAD_TIME: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(25);

/// The way in which a client connects, for [`Client::connect_with`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The certificates; none connects in plain text. A certificate of the client logs it in.
    pub tls: Option<Tls>,
    /// The login, which counts before a certificate. Without TLS it is sent only to this machine.
    pub credentials: Option<Credentials>,
    /// True for the ports of a node, which make calls on behalf of their users.
    #[doc(hidden)]
    pub is_node: bool,
    /// The cluster of the node that the client is part of. Other clients keep the first cluster that they reach.
    #[doc(hidden)]
    pub cluster: Option<crate::links::SharedPin>,
}

/// Hashes a new password with a random salt, which takes some 30 ms. Only the hash leaves the program.
///
/// # Errors
/// If the password is not allowed, or the system gives no randomness.
pub fn hash_password(password: &str) -> io::Result<PasswordHash> {
    let is_fit: bool =
        (PASSWORD_BYTES_MIN..=Credentials::SECRET_BYTES_MAX).contains(&password.len());
    if !is_fit || password.starts_with(Credentials::TOKEN_PREFIX) {
        let text = "a password must be 8 to 1,024 bytes long and must not start with the token prefix 'kvt_'";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(hash_with_salt(password, random::bytes()?))
}

/// The hash of a password with a given salt.
#[doc(hidden)]
pub fn hash_with_salt(password: &str, salt: [u8; 16]) -> PasswordHash {
    let params = Params::new(MEMORY_KIB, PASSES, 1, None).expect("these costs are allowed");
    let mut digest: [u8; 32] = [0; 32];
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(password.as_bytes(), &salt, &mut digest)
        .expect("salt and digest have allowed lengths");
    PasswordHash { salt, digest }
}

/// A new token, and its digest for [`AccessChange::AddToken`].
///
/// # Errors
/// If the system gives no randomness.
pub fn new_token() -> io::Result<(String, [u8; 32])> {
    let mut token: String = Credentials::TOKEN_PREFIX.to_owned();
    random::bytes::<24>()?.iter().for_each(|byte| _ = write!(token, "{byte:02x}"));
    let digest: [u8; 32] = digest_of(token.as_bytes());
    Ok((token, digest))
}

/// SHA-256. A token is too long to be guessed, so it needs no slow hash.
#[doc(hidden)]
pub fn digest_of(bytes: &[u8]) -> [u8; 32] {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().try_into().expect("it has 256 bits")
}

impl Client {
    /// The users and roles, as far as the caller may see them.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn access(&self) -> Result<AccessView, ClientError> {
        self.send(Call::Access).await.map(answer::access)
    }

    /// Changes users or roles, and waits up to 3 s until all members have stored that. Returns those that have not:
    /// they go by the old rights until they hear of the others again.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn change_access(&self, change: AccessChange) -> Result<Vec<NodeId>, ClientError> {
        // The change may take the right to ask for them.
        let mut behind: Vec<NodeId> =
            self.map().await?.map.members.iter().map(|member| member.id).collect();
        let change = KeyspaceChange::Access { change: change.into(), was_open: false };
        driver::done(self.send(Call::ChangeKeyspace(change)).await?)?;
        let until: Instant = Instant::now() + SPREAD_TIME;
        while !behind.is_empty() && Instant::now() < until {
            sleep(PAUSE).await;
            behind = self
                .with_deadline(until - Instant::now())
                .access()
                .await
                .map_or(behind, |view| view.behind);
        }
        Ok(behind)
    }
}
