//! The certificates of a node, and the handshakes of those who connect to it.
//!
//! A thread of its own does the handshakes, because a signature takes as long as many requests. It also reads the files
//! every second and compares their content, which notices any way of replacing them. New ones serve new connections;
//! those that are open go on for as long as they are [trusted](super::trust).

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use kv_client::tls::{Material, Stream, Tls, TlsError, TlsFiles, cause, provider, read_identity};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use super::loaded::{Loaded, client_verifier};
use super::trust::{NOT_A_NODE, Trust};
use super::x509::{self, Match};
use super::{Origin, Port, SecurityArgs};
use crate::error::NodeError;
use crate::net::frames::linger;

/// The time between two looks at the files.
const INTERVAL: Duration = Duration::from_secs(1);
/// The log warns once a day during so many days before an expiry, like `kv doctor`.
const WARNING_DAYS: u64 = 14;

/// The certificates in use.
#[derive(Debug)]
pub(crate) struct Certificates {
    pub(crate) dialer: Tls,
    files: TlsFiles,
    public_files: Option<(PathBuf, PathBuf)>,
    trust: Arc<Trust>,
    current: watch::Sender<Current>,
    thread: Handle,
}

#[derive(Clone, Debug)]
struct Current {
    node: Loaded,
    public: Option<Loaded>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Certificates {
    /// Reads the files, and goes on watching them; none for a node without TLS.
    ///
    /// # Errors
    /// If the other nodes would refuse them. *Nothing was changed.*
    pub(crate) fn open(args: &SecurityArgs) -> Result<Option<Arc<Self>>, NodeError> {
        let Some(files) = args.files() else { return Ok(None) };
        let (material, runtime) = (files.read()?, crate::runtime::run::runtime()?);
        let (node, node_name) = (Loaded::of_node(&files, &material)?, files.server_name()?);
        // Decided once, so that a cluster can renew its wildcard certificates with exact ones, node by node.
        let allows_wildcard: bool = args.tls_allow_wildcard
            || x509::name_match(node.leaf(), &node_name) == Some(Match::Wildcard);
        if allows_wildcard {
            tracing::warn!(
                "any wildcard certificate of the CA that matches {} can act as a node. Give all nodes certificates \
                 with exactly that name, then restart them without --tls-allow-wildcard",
                files.node_name
            );
        }
        let public_files = args.tls_public_cert.clone().zip(args.tls_public_key.clone());
        let public = public_files
            .as_ref()
            .map(|paths| Loaded::public(&read_identity(paths)?, paths))
            .transpose()?;
        let trust = Arc::new(Trust::new(node_name, allows_wildcard));
        let this = Arc::new(Self {
            current: watch::Sender::new(Current {
                node,
                public,
                verifier: client_verifier(&files, &material)?,
            }),
            dialer: Tls::new(files.clone())?.of_node(args.allow_plain).checking(trust.clone()),
            files,
            public_files,
            trust,
            thread: runtime.handle().clone(),
        });
        let weak: Weak<Self> = Arc::downgrade(&this);
        let spawned = thread::Builder::new()
            .name("tls".into())
            .spawn(move || runtime.block_on(maintain(weak, material)));
        spawned
            .map(|_| Some(this))
            .map_err(|source| NodeError::System { what: "start a thread", source })
    }

    /// The certificate that expires first.
    pub(super) fn first_to_expire(&self) -> Loaded {
        let Current { node, public, .. } = &*self.current.borrow();
        public.as_ref().filter(|public| public.expires < node.expires).unwrap_or(node).clone()
    }

    /// Shakes hands. An error has the cause, unless the other side has just gone.
    pub(super) async fn accept(
        &self,
        stream: impl Stream + 'static,
        mut origin: Origin,
    ) -> Result<(Box<dyn Stream>, Origin), Option<String>> {
        let choice = Choice {
            current: self.current.borrow().clone(),
            port: origin.port,
            trust: Arc::clone(&self.trust),
        };
        // The set ends its task when the caller gives up.
        let mut task = JoinSet::new();
        task.spawn_on(
            async { choice.acceptor().accept(stream).into_fallible().await },
            &self.thread,
        );
        let stream = match task.join_next().await.and_then(Result::ok).ok_or(None)? {
            Ok(stream) => stream,
            Err((error, stream)) => {
                tokio::spawn(linger(stream));
                return Err(cause(&error));
            }
        };
        origin.has_tls = true;
        let chain: Vec<CertificateDer<'static>> =
            stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let Some(shown) = chain.first() else { return Ok((Box::new(stream), origin)) };
        origin.is_node = self.trust.is_node(shown);
        if !origin.is_node {
            origin.names = x509::common_names(shown);
        }
        Ok((self.trust.watch(chain, Box::new(stream)), origin))
    }

    /// Takes the node's files if they have changed, and returns whether they have.
    fn renew_own(&self, in_use: &mut Material) -> Result<bool, TlsError> {
        let material: Material = self.files.read()?;
        if material == *in_use {
            return Ok(false);
        }
        let (node, verifier) =
            (Loaded::of_node(&self.files, &material)?, client_verifier(&self.files, &material)?);
        if !self.trust.is_node(node.leaf()) {
            return Err(TlsError::of(&node.path, NOT_A_NODE));
        }
        self.dialer.renew(&material)?;
        self.current.send_modify(|current| (current.node, current.verifier) = (node, verifier));
        tracing::info!("new certificates are in use");
        *in_use = material;
        Ok(true)
    }

    fn renew_public(&self) -> Result<(), TlsError> {
        let Some(paths) = &self.public_files else { return Ok(()) };
        let identity = read_identity(paths)?;
        if self.current.borrow().public.as_ref().is_some_and(|public| public.key.cert != identity.0)
        {
            let public = Loaded::public(&identity, paths)?;
            public
                .seconds_left()
                .ok_or_else(|| TlsError::of(&paths.0, "the certificate has expired"))?;
            self.current.send_modify(|current| current.public = Some(public));
            tracing::info!("a new public certificate is in use");
        }
        Ok(())
    }
}

/// Takes new files, closes connections and reports expiry, for as long as the node runs.
async fn maintain(certificates: Weak<Certificates>, mut in_use: Material) {
    let (mut failed_counts, mut last_days): ([u32; 2], Option<u64>) = ([0; 2], Some(u64::MAX));
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(certificates) = certificates.upgrade() else { return };
        // A broken public certificate must not hold up the removal of a CA, so the two are renewed separately.
        let (own, public) = (certificates.renew_own(&mut in_use), certificates.renew_public());
        let verifier = Arc::clone(&certificates.current.borrow().verifier);
        certificates.trust.review(&*verifier, matches!(own, Ok(true)));
        for (error, count) in [own.err(), public.err()].into_iter().zip(&mut failed_counts) {
            *count = if error.is_some() { *count + 1 } else { 0 };
            // Files are replaced one by one, so a single look may find them unfit.
            if let (Some(error), 2) = (error, *count % 3_600) {
                tracing::error!(
                    "keeping the current certificates because the new files cannot be used: {error}"
                );
            }
        }
        let first: Loaded = certificates.first_to_expire();
        let (path, days) =
            (first.path.display(), first.seconds_left().map(|seconds| seconds / 86_400 + 1));
        match days {
            _ if days == last_days => {}
            None => tracing::error!(
                "the certificate {path} or its CA has expired; the node is not ready until you renew it"
            ),
            Some(days @ ..=WARNING_DAYS) => tracing::warn!(
                "the certificate {path} or its CA expires within {days} day(s); renew it"
            ),
            Some(_) => {}
        }
        last_days = days;
    }
}

/// Chooses the certificate for one handshake.
#[derive(Debug)]
struct Choice {
    current: Current,
    port: Port,
    trust: Arc<Trust>,
}

impl Choice {
    fn acceptor(self) -> TlsAcceptor {
        // gRPC clients insist on negotiating HTTP/2.
        let protocols: Vec<Vec<u8>> =
            if self.port == Port::Etcd { vec!["h2".into(), "http/1.1".into()] } else { Vec::new() };
        let versions =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let mut config: ServerConfig = versions
            .expect("ring has them")
            .with_client_cert_verifier(Arc::clone(&self.current.verifier))
            .with_cert_resolver(Arc::new(self));
        // A resumed session would pass over a certificate that has expired since.
        (config.session_storage, config.send_tls13_tickets) =
            (Arc::new(NoServerSessionStorage {}), 0);
        config.alpn_protocols = protocols;
        Arc::new(config).into()
    }
}

impl ResolvesServerCert for Choice {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let asked = hello.server_name().and_then(|name| ServerName::try_from(name).ok());
        let is_node_name: bool = asked
            .as_ref()
            .is_some_and(|name| name.to_str().eq_ignore_ascii_case(&self.trust.node_name.to_str()));
        let public = self.current.public.as_ref().filter(|public| {
            let fits = |own: &Loaded| {
                asked.as_ref().is_some_and(|name| x509::name_match(own.leaf(), name).is_some())
            };
            match self.port {
                // Nodes and clients share this port, and only the name that they ask for tells them apart.
                Port::Main => fits(public) && !is_node_name,
                // Internal clients, such as Prometheus, keep working under the names of the node's own certificate.
                Port::Redis | Port::Http | Port::Etcd | Port::Admin => {
                    fits(public) || !fits(&self.current.node)
                }
            }
        });
        Some(Arc::clone(&public.unwrap_or(&self.current.node).key))
    }
}
