//! Authentication, users and role-based access control (RBAC).
//!
//! # Connecting with TLS and logging in
//!
//! Authenticate with a password, a [token](Credentials::token) or a [client certificate](crate::tls).
//!
//! ```no_run
//! # async fn example(password: String) -> Result<(), Box<dyn std::error::Error>> {
//! use kv_client::access::{Credentials, Options, Tls, TlsFiles};
//!
//! let mut options = Options::default();
//! options.tls = Some(Tls::new(TlsFiles::of_authority("ca.crt"))?);
//! options.credentials = Some(Credentials::password("root", password));
//! let client = kv_client::Client::connect_with(vec!["kv1.example.org:7101".into()], options)?;
//! # Ok(())
//! # }
//! ```
//!
//! # Creating users and tokens
//!
//! Users have roles, and roles grant permissions on key prefixes. The built-in roles `reader`, `writer` and `admin`
//! apply to all keys. The cluster stores only hashes of passwords and tokens.
//!
//! ```no_run
//! # async fn example(client: kv_client::Client, password: &str) -> Result<(), Box<dyn std::error::Error>> {
//! use kv_client::access::{AccessChange, Right, hash_password, new_token};
//!
//! client.change_access(AccessChange::AddRole("shop".into())).await?;
//! let grant = AccessChange::SetRight("shop".into(), Some(Right::Write), "default".into(), "order/".into());
//! client.change_access(grant).await?;
//!
//! let hash = hash_password(password)?;
//! client.change_access(AccessChange::AddUser("ann".into(), vec!["shop".into()], Some(hash))).await?;
//!
//! let (token, digest) = new_token()?; // Give `token` to the user.
//! client.change_access(AccessChange::AddToken("ann".into(), "laptop".into(), digest)).await?;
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

/// TLS and authentication options for [`Client::connect_with`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// The TLS configuration, or `None` (the default) for plaintext. A client certificate also authenticates the user.
    pub tls: Option<Tls>,
    /// A password or token, which takes precedence over a certificate. Without TLS it is sent only to this machine.
    pub credentials: Option<Credentials>,
    /// True for the ports of a node, which make calls on behalf of their users.
    #[doc(hidden)]
    pub is_node: bool,
    /// The cluster of the node that the client is part of. Other clients keep the first cluster that they reach.
    #[doc(hidden)]
    pub cluster: Option<crate::links::SharedPin>,
}

/// Hashes a new password with Argon2id and a random salt. This blocks for about 30 ms.
///
/// # Errors
/// Fails if the password is not 8 to 1,024 bytes long or starts with `kvt_`, or if the OS provides no randomness.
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

/// Generates a token and its digest. Register the digest with [`AccessChange::AddToken`], and keep the token secret.
///
/// # Errors
/// Fails if the OS provides no randomness.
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

/// # Users and permissions
impl Client {
    /// Returns all users and roles to an administrator, and only their own user and roles to anyone else.
    ///
    /// # Errors
    /// Fails if the cluster is unavailable or denies access.
    pub async fn access(&self) -> Result<AccessView, ClientError> {
        self.send(Call::Access).await.map(answer::access)
    }

    /// Changes users or roles, and waits up to 3 s for every node to store the change.
    ///
    /// Returns the nodes that have not confirmed it. They enforce the old permissions until they reconnect.
    ///
    /// # Errors
    /// Fails if the change is invalid or not permitted. If [`ClientError::is_outcome_unknown`] is true, the change may
    /// have been applied.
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
