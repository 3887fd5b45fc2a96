//! The login of one connection, on any port.

use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kv_client::access::digest_of;
use kv_types::access::{ANONYMOUS, Access, Act, Credentials, Login};
use kv_types::wire::Refusal;
use tokio::time::Instant;

use super::passwords::{locked, wrong};
use super::{Origin, Port, Security};

/// The time for which a failure answers the same credentials: a client has many requests on their way.
const FAILURE_KEPT: Duration = Duration::from_secs(1);

/// The header by which HTTP asks for a login. A browser shows its own dialog for it.
pub(crate) const CHALLENGE: &str = "Basic realm=\"kv\", charset=\"UTF-8\"";

/// A login with its credentials, and with its place among the connections of the user.
type Known = (Option<Credentials>, Login, Arc<()>);

/// The other side of a connection, with its last login.
#[derive(Debug)]
pub(crate) struct Visitor {
    pub(crate) security: Arc<Security>,
    pub(crate) origin: Origin,
    known: Option<Box<Known>>,
    failed: Option<Box<(Option<Credentials>, Refusal, Instant)>>,
}

impl Visitor {
    pub(crate) fn new(security: Arc<Security>, origin: Origin) -> Self {
        Self { security, origin, known: None, failed: None }
    }

    /// The login by these credentials, else by the certificate, else that of `anonymous`. It is checked once for as
    /// long as it lasts.
    ///
    /// # Errors
    /// The refusal for the requests. [`Refusal::NotReady`] while the node knows no users.
    pub(crate) async fn log_in(
        &mut self,
        credentials: Option<&Credentials>,
    ) -> Result<Login, Refusal> {
        self.log_in_as(credentials, None).await
    }

    /// The same, but if the port has issued the credentials itself, `verified` is the login that they stand for.
    pub(crate) async fn log_in_as(
        &mut self,
        credentials: Option<&Credentials>,
        verified: Option<Login>,
    ) -> Result<Login, Refusal> {
        if credentials.is_none() && self.origin.names.is_empty() {
            return Ok(Login::ANONYMOUS);
        }
        let access: Arc<Access> = self.security.access.borrow().clone().ok_or(Refusal::NotReady)?;
        match (self.known.as_deref(), self.failed.as_deref()) {
            _ if access.ignores_logins() => return Ok(Login::ANONYMOUS),
            (Some((same, login, _)), _)
                if same.as_ref() == credentials && access.user(*login).is_some() =>
            {
                return Ok(*login);
            }
            (_, Some((same, refusal, at)))
                if same.as_ref() == credentials && at.elapsed() < FAILURE_KEPT =>
            {
                return Err(refusal.clone());
            }
            _ => {}
        }
        let checked: Result<Login, Refusal> = match (credentials, &self.origin.names[..]) {
            // On the heap, because there are many quiet connections and a login is soon over.
            (Some(credentials), _) => Box::pin(self.check(&access, credentials, verified)).await,
            // An authority may give certificates to programs that log in by other means, or not at all.
            (None, [name]) => match access.named(name) {
                Some((user, _)) => Ok(Login { user, credential: Login::NO_SECRET }),
                None => return Ok(Login::ANONYMOUS),
            },
            (None, _) => {
                let reason: &str =
                    "a certificate with several common names (CN) identifies no user";
                // A Redis client may still send `AUTH`, and others may need no login.
                if self.origin.port == Port::Redis || access.is_admitted(Login::ANONYMOUS) {
                    self.security.audit.refuse_login(&self.origin, None, reason);
                    self.origin.names.clear();
                    return Ok(Login::ANONYMOUS);
                }
                Err(Refusal::last(Refusal::NO_LOGIN, reason))
            }
        };
        match checked.and_then(|login| Ok((login, self.take_place(&access, login)?))) {
            Ok((login, place)) => {
                Ok(self.known.insert((credentials.cloned(), login, place).into()).1)
            }
            Err(refusal) => {
                // A name that is no user's may be a password in the wrong field.
                let name: Option<&String> =
                    credentials.map(|it| &it.user).or_else(|| self.origin.names.first());
                self.security.audit.refuse_login(
                    &self.origin,
                    name.filter(|it| access.named(it).is_some()),
                    &refusal,
                );
                self.failed = Some((credentials.cloned(), refusal.clone(), Instant::now()).into());
                Err(refusal)
            }
        }
    }

    /// The last login that succeeded on this connection. It may have ended since.
    pub(crate) fn last_login(&self) -> Option<Login> {
        self.known.as_ref().map(|known| known.1)
    }

    /// Counts an HTTP request against its user's rate limits. The nodes count only the requests that reach a shard.
    pub(crate) fn count_request(&self, access: &Access, login: Login) -> Result<(), Refusal> {
        let Some(user) = access.user(login).filter(|user| user.is_rate_limited()) else {
            return Ok(());
        };
        let now = kv_types::time::Instant::ZERO + self.security.started.elapsed();
        let mut meters = locked(&self.security.meters);
        meters
            .allowance(now, (login.user, user))
            .map_err(|refusal| self.audited(&user.name, refusal))?;
        meters.charge(login.user, 1, 0);
        Ok(())
    }

    fn audited(&self, user: &str, refusal: Refusal) -> Refusal {
        let (user, error) = (Some(user.to_owned()), Some(refusal.to_string()));
        self.security.audit.note(&self.origin, Act { user, change: None, is_refused: true, error });
        refusal
    }

    /// The refusal of a request without a login that reaches no node.
    pub(crate) fn refuse_stranger(&self) -> Refusal {
        let refusal = Refusal::last(
            Refusal::NO_LOGIN,
            "not logged in: this request needs a password, token or certificate",
        );
        self.audited(ANONYMOUS, refusal)
    }

    async fn check(
        &self,
        access: &Access,
        given: &Credentials,
        verified: Option<Login>,
    ) -> Result<Login, Refusal> {
        let from = self.origin.address.ip().to_canonical();
        if !self.origin.has_tls && !from.is_loopback() {
            return Err(Refusal::last(
                Refusal::NO_LOGIN,
                "a password or token from another machine is accepted only with TLS",
            ));
        } else if let Some(login) = verified {
            return Ok(login);
        } else if given.secret.len() > Credentials::SECRET_BYTES_MAX {
            return Err(wrong());
        } else if !given.is_token() {
            return self.security.passwords.check(access, given, from).await;
        }
        let digest: [u8; 32] = digest_of(given.secret.as_bytes());
        let mut tokens = access
            .users
            .iter()
            .flat_map(|(id, user)| user.tokens.values().map(move |it| (*id, it)));
        let found = tokens.find(|(_, (_, known))| *known == digest);
        let login: Login = found
            .map(|(user, (credential, _))| Login { user, credential: *credential })
            .ok_or_else(wrong)?;
        access
            .user(login)
            .map(|_| login)
            .ok_or_else(|| Refusal::last(Refusal::NO_LOGIN, "the token has expired"))
    }

    /// Counts the connection as the user's.
    fn take_place(&self, access: &Access, login: Login) -> Result<Arc<()>, Refusal> {
        if let Some((_, _, place)) =
            self.known.as_deref().filter(|known| known.1.user == login.user)
        {
            return Ok(Arc::clone(place));
        }
        let mut all = locked(&self.security.connections);
        let count: &Arc<()> = all.entry(login.user).or_default();
        match access.user(login).and_then(|user| Some((&user.name, user.limits.connections?))) {
            // The count includes the clone that lies there.
            Some((name, max)) if Arc::strong_count(count) as u64 > max => Err(Refusal::limited(
                &format!("user '{name}' is limited to {max} connections"),
                FAILURE_KEPT,
            )),
            _ => Ok(Arc::clone(count)),
        }
    }
}

/// The credentials in a request of HTTP. A header that cannot be read gives some that are wrong.
pub(crate) fn credentials_in(headers: &HeaderMap) -> Option<Credentials> {
    let header = String::from_utf8_lossy(headers.get(AUTHORIZATION)?.as_bytes());
    let (scheme, rest) = header.split_once(' ').unwrap_or_default();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Credentials::token(rest.trim()));
    }
    let decoded =
        STANDARD.decode(rest.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"));
    let text: String = decoded.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
    let (user, password) = text.split_once(':').unwrap_or_default();
    Some(Credentials::password(user, password))
}
