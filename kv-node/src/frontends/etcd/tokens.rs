//! The tokens that `Authenticate` returns.
//!
//! A token is random, and `kv.system` holds only its hash, so every node can check it and no stored value reveals it.
//! It expires after a day without use rather than at a fixed time, because some clients log in only once.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kv_client::Client;
use kv_client::access::{digest_of, new_token};
use kv_etcd::{Code, Result, Status};
use kv_router::Call;
use kv_task::{Attempts, Store as _, Transaction, answer, catalog, transact};
use kv_types::access::{Access, Credentials, Login, UserId};
use kv_types::op::{Key, Value};
use kv_types::revision::STATE_PREFIX;
use kv_types::values::{Expiry, Lifetime, Only, Op, StringOp};
use tokio::time::Instant;

/// The prefix of a token.
const PREFIX: &str = "kvt_etcd_";
/// How often a node extends a token that is in use, and issues a new one for the same login.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(3_600);
/// The lifetime of a record: a day after the last use, which may have been just before a renewal was due.
const TTL: Duration = Duration::from_hours(25);
/// For how long a write that conflicts with the same one of another node is retried.
const WRITE_TIME: Duration = Duration::from_secs(3);
/// The pause after a renewal that has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// The tokens that one node has issued or seen.
pub(super) struct Tokens {
    /// A client with all permissions.
    client: Client,
    /// By the hash of the token, so that the time of a lookup reveals nothing about others.
    known: Mutex<BTreeMap<String, Known>>,
    /// Some clients log in for each request or stream. Sharing a token bounds the number of records.
    issued: Mutex<BTreeMap<(UserId, u32), (String, Instant)>>,
}

struct Known {
    login: Login,
    record: String,
    expires_at: Instant,
    renew_at: Instant,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn hash(bytes: &[u8]) -> String {
    digest_of(bytes).iter().fold(String::new(), |mut text, byte| {
        _ = write!(text, "{byte:02x}");
        text
    })
}

/// The stored text: the login, and a hash of the token with the stored hash of the login's secret. Permission to write
/// `kv.system` is thus not enough to forge a token. None if the password or token of the login no longer exists.
fn record(token: &str, login: Login, access: &Access) -> Option<String> {
    let user = access.user(login)?;
    let password = user.password.map(|(number, hash)| (number, hash.digest));
    let mut secrets = password.into_iter().chain(user.tokens.values().copied());
    let (_, secret) = secrets.find(|(number, _)| *number == login.credential)?;
    Some(format!(
        "{} {} {}",
        login.user.0,
        login.credential,
        hash(&[&secret, token.as_bytes()].concat())
    ))
}

fn login_in(record: &str) -> Option<Login> {
    let mut words = record.split(' ');
    Some(Login {
        user: UserId(words.next()?.parse().ok()?),
        credential: words.next()?.parse().ok()?,
    })
}

/// Returns whether a token has the form of those that [`Tokens::issue`] draws.
pub(super) fn is_random(token: &str) -> bool {
    token.starts_with(PREFIX)
}

impl Tokens {
    pub(super) fn new(client: Client) -> Arc<Self> {
        Self { client, known: Mutex::default(), issued: Mutex::default() }.into()
    }

    /// A token for a login whose credentials were just checked.
    pub(super) async fn issue(&self, login: Login, access: &Access) -> Result<String> {
        let id: (UserId, u32) = (login.user, login.credential);
        let recent = locked(&self.issued)
            .get(&id)
            .filter(|(_, at)| at.elapsed() < RENEWAL_INTERVAL)
            .cloned();
        if let Some((token, _)) = recent {
            return Ok(token);
        }
        let (random, _) =
            new_token().map_err(|error| Status::new(Code::UNAVAILABLE, error.to_string()))?;
        let token: String = random.replace(Credentials::TOKEN_PREFIX, PREFIX);
        let record: String = record(&token, login, access).ok_or(Status::LOGIN_FAILED)?;
        self.store(hash(token.as_bytes()), login, record).await?;
        let mut issued = locked(&self.issued);
        issued.retain(|_, (_, at)| at.elapsed() < RENEWAL_INTERVAL);
        issued.insert(id, (token.clone(), Instant::now()));
        Ok(token)
    }

    /// The login of a random token, if it is valid. This counts as a use.
    pub(super) async fn check(
        self: &Arc<Self>,
        token: &str,
        access: &Access,
    ) -> Result<Option<Login>> {
        let (name, now): (String, Instant) = (hash(token.as_bytes()), Instant::now());
        let is_cached: bool = locked(&self.known).get(&name).is_some_and(|it| now < it.expires_at);
        if !is_cached {
            let get = Call::Get { key: self.key(&name).await? };
            let Some(found) = answer::found(self.client.call(get).await?) else { return Ok(None) };
            let Value::String(bytes) = found.value;
            let record: String = String::from_utf8_lossy(&bytes).into_owned();
            let Some(login) = login_in(&record) else { return Ok(None) };
            self.remember(
                name.clone(),
                Known { login, record, expires_at: now + TTL, renew_at: now },
            );
        }
        let mut all = locked(&self.known);
        let is_valid =
            |it: &&mut Known| record(token, it.login, access).as_ref() == Some(&it.record);
        let Some(known) = all.get_mut(&name).filter(is_valid) else { return Ok(None) };
        if now >= known.renew_at {
            known.renew_at = now + RETRY_PAUSE;
            // The request does not wait, so that a known token works without a quorum.
            let (this, login, record) = (Arc::clone(self), known.login, known.record.clone());
            tokio::spawn(async move { this.store(name, login, record).await });
        }
        Ok(Some(known.login))
    }

    fn remember(&self, name: String, known: Known) {
        let (mut all, now) = (locked(&self.known), Instant::now());
        all.retain(|_, other| now < other.expires_at);
        all.insert(name, known);
    }

    async fn key(&self, name: &str) -> Result<Key> {
        let catalog = catalog::keyspaces(&self.client).await?.catalog;
        let keyspace = catalog.named(kv_types::lease::KEYSPACE).or(Err(Status::INVALID_TOKEN))?.id;
        Ok(Key { keyspace, bytes: format!("{STATE_PREFIX}token/{name}").into() })
    }

    /// Writes a record with a new TTL. A full disk takes it only in a transaction, and users must be able to log in to
    /// free space.
    async fn store(&self, name: String, login: Login, record: String) -> Result {
        let (key, began): (Key, Instant) = (self.key(&name).await?, Instant::now());
        let lifetime = Lifetime::Until(Expiry::After(TTL.as_millis() as u64));
        let set = Op::String(StringOp::Set(Bytes::from(record.clone()), Only::Always, lifetime));
        let write = |open: Transaction<Client>| {
            let (key, ops) = (key.clone(), vec![set.clone()]);
            async move { Ok::<_, Status>(open.run(key, ops).await?) }
        };
        transact(&self.client, Attempts::new(&self.client, WRITE_TIME), write).await?;
        self.remember(
            name,
            Known { login, record, expires_at: began + TTL, renew_at: began + RENEWAL_INTERVAL },
        );
        Ok(())
    }
}
