//! The ways in: TLS on all ports, logins, and the audit.
//!
//! This part finds out who is on a connection. The core decides what they may do ([`kv_types::access`]).
//!
//! - [`certificates`]: the node's own, and their renewal. [`authority`]: `kv-node tls`, which makes some.
//! - [`loaded`]: their validation. [`trust`]: the certificates of open connections. [`x509`]: parsing.
//! - [`visitor`]: the login of a connection. [`passwords`]: their check, and the brake on guessing.
//! - [`audit`]: the file of acts and refusals.
//!
//! The first byte of a connection tells TLS from plain text, so both can share a port while a cluster migrates.

mod audit;
pub(crate) mod authority;
mod certificates;
mod loaded;
mod passwords;
mod trust;
mod visitor;
mod x509;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_client::access::Options;
use kv_client::links::SharedPin;
use kv_client::tls::{NODE_NAME_DEFAULT, Stream, Tls, TlsFiles};
use kv_core::observe::Ports;
use kv_router::ClusterPin;
use kv_types::access::{Access, Meters, UserId};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

pub(crate) use audit::Audit;
pub(crate) use certificates::Certificates;
use passwords::Passwords;
pub(crate) use visitor::{CHALLENGE, Visitor, credentials_in};

use crate::net::frames::linger;

/// The first byte of a handshake of TLS, and of no request of any port.
pub(crate) const TLS_FIRST_BYTE: u8 = 0x16;
/// Time limit of a handshake of TLS.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// The reason for which plain text is refused.
pub(crate) const NEEDS_TLS: &str =
    "this port accepts only TLS: give the client ca.crt, or start with --allow-plain-clients";

/// The options of TLS and of the audit.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Security")]
#[command(group(clap::ArgGroup::new("certificates").args(["tls", "tls_cert"])))]
pub(crate) struct SecurityArgs {
    /// Require TLS on all ports, using ca.crt, tls.crt and tls.key in this directory, as written by 'kv-node
    /// tls' or cert-manager. Changed files are reloaded. A new cluster starts with authentication enabled:
    /// use a node certificate to create its first user.
    #[arg(long, value_name = "DIR")]
    tls: Option<PathBuf>,
    /// The node's certificate chain, as an alternative to --tls.
    #[arg(long, value_name = "FILE", requires_all = ["tls_key", "tls_ca"])]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert, in PKCS#1, PKCS#8 or SEC1 format.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// CA certificates that verify nodes and clients, for use with --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// DNS name that identifies node certificates. Every node certificate must have it, and no other may.
    /// Default: kv-node.
    #[arg(long, value_name = "NAME", requires = "certificates")]
    tls_node_name: Option<String>,
    /// Accept certificates that match the node name only by a wildcard as nodes. Implied if this node starts with one.
    #[arg(long, requires = "certificates")]
    tls_allow_wildcard: bool,
    /// A separate certificate chain for the Redis, HTTP, etcd and admin ports, such as a server-only one from a
    /// public CA. It is reloaded when it changes.
    #[arg(long, value_name = "FILE", requires_all = ["certificates", "tls_public_key"])]
    tls_public_cert: Option<PathBuf>,
    /// Private key for --tls-public-cert.
    #[arg(long, value_name = "FILE", requires = "tls_public_cert")]
    tls_public_key: Option<PathBuf>,
    /// Also accept peers without TLS, while you migrate a cluster to TLS. Anyone who can connect can
    /// impersonate a node.
    #[arg(long, requires = "certificates")]
    pub(crate) allow_plain: bool,
    /// Also accept clients without TLS. They act as the user 'anonymous'.
    #[arg(long, requires = "certificates")]
    allow_plain_clients: bool,
    /// Audit log of administrative actions, failed logins and denied requests, as JSON lines. Default:
    /// audit.log in the data directory with TLS, otherwise disabled.
    #[arg(long, value_name = "FILE")]
    pub(crate) audit: Option<PathBuf>,
}

impl SecurityArgs {
    /// The files of TLS, if the node has it.
    pub(crate) fn files(&self) -> Option<TlsFiles> {
        let file = |own: &Option<PathBuf>, name: &str| {
            own.clone().or_else(|| Some(self.tls.as_ref()?.join(name)))
        };
        let mut files = TlsFiles::of_authority(file(&self.tls_ca, "ca.crt")?);
        files.identity = Some((file(&self.tls_cert, "tls.crt")?, file(&self.tls_key, "tls.key")?));
        files.node_name = self.tls_node_name.as_deref().unwrap_or(NODE_NAME_DEFAULT).to_owned();
        Some(files)
    }

    /// Returns whether the node takes only TLS.
    pub(crate) fn is_strict(&self) -> bool {
        self.files().is_some() && !self.allow_plain && !self.allow_plain_clients
    }
}

/// A port of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    /// For peers, and for the library.
    Main,
    Redis,
    Http,
    Admin,
    Etcd,
}

impl Port {
    /// The name in the audit log.
    fn name(self) -> &'static str {
        ["main", "redis", "http", "admin", "etcd"][self as usize]
    }
}

/// The other side of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(crate) address: SocketAddr,
    pub(crate) port: Port,
    pub(crate) has_tls: bool,
    /// True if it has shown the certificate of a node.
    pub(crate) is_node: bool,
    /// The common names of any other certificate.
    pub(crate) names: Vec<String>,
}

impl Origin {
    /// One that has shown nothing.
    pub(crate) fn plain(address: SocketAddr, port: Port) -> Self {
        Self { address, port, has_tls: false, is_node: false, names: Vec::new() }
    }

    /// The client of a frontend, from its [`Security::label`].
    pub(crate) fn labelled(label: &str) -> Option<Self> {
        let (name, address) = label.split_once(' ')?;
        let port: Port =
            [Port::Redis, Port::Http, Port::Etcd].into_iter().find(|port| port.name() == name)?;
        Some(Self::plain(address.parse().ok()?, port))
    }

    #[cfg(test)]
    pub(crate) fn local() -> Self {
        Self::plain(([127, 0, 0, 1], 1).into(), Port::Main)
    }
}

/// The state that all ports share.
#[derive(Debug)]
pub(crate) struct Security {
    args: SecurityArgs,
    /// True if other machines can connect.
    is_public: bool,
    certificates: Option<Arc<Certificates>>,
    /// The core's copy of the users and roles; none while it has none.
    pub(crate) access: watch::Sender<Option<Arc<Access>>>,
    pub(crate) audit: Audit,
    /// The node's cluster, which is the only one that its own clients may talk to.
    pub(crate) cluster: SharedPin,
    passwords: Passwords,
    /// A count of each user's connections: each has a clone.
    connections: Mutex<BTreeMap<UserId, Arc<()>>>,
    /// The rate limits of all ports but the main one, and the origin of their time.
    pub(crate) meters: Arc<Mutex<Meters>>,
    pub(crate) started: Instant,
}

impl Security {
    /// Until the core has spoken, a node with TLS knows no users, and any other is open.
    pub(crate) fn new(
        args: SecurityArgs,
        is_public: bool,
        certificates: Option<Arc<Certificates>>,
        audit: Audit,
    ) -> Self {
        let access = watch::Sender::new((!args.is_strict()).then(|| Access::first(true).into()));
        let (passwords, connections, meters) = Default::default();
        Self {
            args,
            is_public,
            certificates,
            access,
            audit,
            cluster: SharedPin::new(ClusterPin::Pending),
            passwords,
            connections,
            meters,
            started: Instant::now(),
        }
    }

    /// Gives the core's copy of the users and roles to the ports, if it is a new one.
    pub(crate) fn publish(&self, access: &Arc<Access>) {
        if self.access.borrow().as_ref().is_some_and(|old| Arc::ptr_eq(old, access)) {
            return;
        }
        let old: Option<Arc<Access>> = self.access.send_replace(Some(Arc::clone(access)));
        if self.certificates.is_some() && access.is_open() && old.is_none_or(|old| !old.is_open()) {
            tracing::warn!(
                "TLS is on, but authentication is not: anybody who can connect may do everything. Add an \
                 administrator with 'kv user add', then run 'kv role revoke anonymous'"
            );
        }
    }

    /// Names a frontend's client for the audit log of the node that gets its request. Without an audit log here, the
    /// requests are spared these bytes.
    pub(crate) fn label(
        &self,
        port: Port,
        address: impl FnOnce() -> Option<String>,
    ) -> Option<Arc<str>> {
        let address: String = self.audit.is_on().then(address)??;
        Some(format!("{} {address}", port.name()).into())
    }

    /// Counts the bytes of an HTTP request or response. Streamed bodies come from the shards, and are counted there.
    pub(crate) fn count_bytes(&self, user: UserId, count: u64) {
        passwords::locked(&self.meters).charge(user, 0, count as usize);
    }

    /// Returns false once a certificate that the node presents has expired.
    pub(crate) fn has_valid_certificate(&self) -> bool {
        self.certificates.as_ref().is_none_or(|all| all.first_to_expire().seconds_left().is_some())
    }

    /// The users and roles, once the node has them.
    pub(crate) async fn known_access(&self) -> Arc<Access> {
        let mut receiver = self.access.subscribe();
        let known = receiver.wait_for(Option::is_some).await.ok().and_then(|access| access.clone());
        known.expect("the sender is here")
    }

    /// The means to connect to other nodes.
    pub(crate) fn dialer(&self) -> Option<&Tls> {
        self.certificates.as_ref().map(|certificates| &certificates.dialer)
    }

    /// The same for the clients behind the ports for Redis and HTTP.
    pub(crate) fn client_options(&self) -> Options {
        let mut options = Options::default();
        (options.tls, options.is_node) = (self.dialer().cloned(), true);
        options.cluster = Some(self.cluster.clone());
        options
    }

    /// The state of the ports, for reports.
    pub(crate) fn ports(&self) -> Ports {
        Ports {
            certificate_expires: self
                .certificates
                .as_ref()
                .map(|certificates| certificates.first_to_expire().expires),
            has_plain_peers: self.args.allow_plain
                || (self.is_public && self.certificates.is_none()),
            has_plain_clients: self.args.allow_plain_clients,
        }
    }

    /// Decides about a connection that says that it is a node, or that it is a client.
    pub(crate) fn check(&self, origin: &Origin, claims_node: bool) -> Result<(), &'static str> {
        let reason: &str = match (origin.has_tls, claims_node) {
            _ if self.certificates.is_none() => return Ok(()),
            (true, true) if !origin.is_node => trust::NOT_A_NODE,
            (false, true) if !self.args.allow_plain => {
                "this node accepts peers only with TLS: start them with --tls, or this one with --allow-plain"
            }
            (false, false) if !self.args.allow_plain_clients => NEEDS_TLS,
            _ => return Ok(()),
        };
        self.audit.refuse_connection(origin, reason);
        Err(reason)
    }

    /// Shakes hands if a connection begins with TLS; none if it is refused. The stream is made of the socket by `wrap`.
    pub(crate) async fn accept<S: Stream + 'static>(
        &self,
        socket: TcpStream,
        origin: Origin,
        wrap: impl FnOnce(TcpStream) -> S,
    ) -> Option<(Box<dyn Stream>, Origin)> {
        let Some(certificates) = &self.certificates else {
            return Some((Box::new(wrap(socket)), origin));
        };
        // The pools of programs open connections long before they use them.
        let patience: Duration =
            if self.args.allow_plain_clients { Duration::MAX } else { HANDSHAKE_DEADLINE };
        let mut first: [u8; 1] = [0];
        timeout(patience, socket.peek(&mut first)).await.ok()?.ok().filter(|count| *count > 0)?;
        let mut stream: S = wrap(socket);
        if first == [TLS_FIRST_BYTE] {
            return match timeout(HANDSHAKE_DEADLINE, certificates.accept(stream, origin.clone()))
                .await
                .ok()?
            {
                Ok(accepted) => Some(accepted),
                Err(cause) => {
                    cause.and_then(|cause| (self.audit.refuse_connection(&origin, &cause), None).1)
                }
            };
        }
        // The main port decides when it has read whether a peer or a client speaks.
        if origin.port == Port::Main || self.check(&origin, false).is_ok() {
            return Some((Box::new(stream), origin));
        }
        let refusal: String = match origin.port {
            Port::Redis => format!("-ERR {NEEDS_TLS}\r\n"),
            _ => format!("HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n{NEEDS_TLS}\n"),
        };
        stream.write_all(refusal.as_bytes()).await.ok()?;
        linger(stream).await;
        None
    }
}
