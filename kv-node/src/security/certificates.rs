//! The certificates of a node, and the handshakes of those who connect to it.
//!
//! A thread of its own does the handshakes, because a signature takes as long as many requests. It also reads the files
//! every second and compares their content, which notices any way of replacing them. New ones serve new connections;
//! those that are open go on.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use kv_client::tls::{Material, Stream, Tls, TlsError, TlsFiles, cause, provider};
use rustls::ServerConfig;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;

use super::Origin;
use crate::error::NodeError;
use crate::frames::linger;

/// The time between two looks at the files.
const INTERVAL: Duration = Duration::from_secs(1);

/// The certificates in use.
#[derive(Debug)]
pub(crate) struct Certificates {
    pub(super) dialer: Tls,
    node_name: ServerName<'static>,
    /// With the second in which the first of them expires.
    config: watch::Sender<(Arc<ServerConfig>, u64)>,
    thread: Handle,
}

impl Certificates {
    /// Reads the files, and goes on watching them.
    ///
    /// # Errors
    /// If the other nodes would refuse them. *Nothing was changed.*
    pub(crate) fn open(files: TlsFiles, allows_plain: bool) -> Result<Arc<Self>, NodeError> {
        let (material, runtime) = (files.read()?, crate::run::runtime()?);
        let this = Arc::new(Self {
            config: watch::Sender::new(checked(&files, &material)?),
            node_name: files.server_name()?,
            dialer: Tls::new(files.clone())?.of_node(allows_plain),
            thread: runtime.handle().clone(),
        });
        let weak: Weak<Self> = Arc::downgrade(&this);
        let spawned = thread::Builder::new()
            .name("tls".into())
            .spawn(move || runtime.block_on(renew(weak, files, material)));
        spawned.map(|_| this).map_err(|source| NodeError::System { what: "start a thread", source })
    }

    /// The second since 1970 in which the first of them expires.
    pub(super) fn expires(&self) -> u64 {
        self.config.borrow().1
    }

    /// Shakes hands. An error has the cause, unless the other side has just gone.
    pub(super) async fn accept(
        &self,
        stream: impl Stream + 'static,
        mut origin: Origin,
    ) -> Result<(Box<dyn Stream>, Origin), Option<String>> {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.config.borrow().0));
        // The set ends its task when the caller gives up.
        let mut task = JoinSet::new();
        task.spawn_on(acceptor.accept(stream).into_fallible(), &self.thread);
        let stream = match task.join_next().await.and_then(Result::ok).ok_or(None)? {
            Ok(stream) => stream,
            Err((error, stream)) => {
                tokio::spawn(linger(stream));
                return Err(cause(&error));
            }
        };
        origin.has_tls = true;
        if let Some(shown) = stream.get_ref().1.peer_certificates().and_then(<[_]>::first) {
            origin.is_node = ParsedCertificate::try_from(shown)
                .and_then(|it| verify_server_name(&it, &self.node_name))
                .is_ok();
            origin.name = common_name(shown).filter(|_| !origin.is_node);
        }
        Ok((Box::new(stream), origin))
    }
}

/// Takes new files for as long as the node runs.
async fn renew(certificates: Weak<Certificates>, files: TlsFiles, mut in_use: Material) {
    let mut failed_count: u32 = 0;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(certificates) = certificates.upgrade() else { return };
        let renewed = files.read().and_then(|material| {
            if material != in_use {
                let config = checked(&files, &material)?;
                certificates.dialer.renew(&material)?;
                certificates.config.send_replace(config);
                tracing::info!("new certificates are in use");
                in_use = material;
            }
            Ok(())
        });
        failed_count = if renewed.is_ok() { 0 } else { failed_count + 1 };
        // Files are replaced one by one, so a single look may find them unfit.
        if let (Err(error), 2) = (renewed, failed_count % 3_600) {
            tracing::error!(
                "the certificates stay as they were, because new files cannot be used: {error}"
            );
        }
    }
}

/// The settings of a server with its expiry, if other nodes would take the certificate, as a server's and as a
/// client's.
pub(super) fn checked(
    files: &TlsFiles,
    material: &Material,
) -> Result<(Arc<ServerConfig>, u64), TlsError> {
    let ((chain, key), (path, key_path)) =
        material.identity.as_ref().zip(files.identity.as_ref()).expect("a node has both");
    let (roots, now) = (files.roots(material)?, UnixTime::now());
    let no_authority = |error| TlsError::of(&files.authority, error);
    let of_servers = WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), provider())
        .build()
        .map_err(no_authority)?;
    let of_clients = WebPkiClientVerifier::builder_with_provider(roots, provider())
        .allow_unauthenticated()
        .build()
        .map_err(no_authority)?;
    let as_server =
        of_servers.verify_server_cert(&chain[0], &chain[1..], &files.server_name()?, &[], now);
    as_server.and_then(|_| of_clients.verify_client_cert(&chain[0], &chain[1..], now)).map_err(|error| {
        let (name, authority) = (&files.node_name, files.authority.display());
        let needs = format!("be valid now, from {authority}, for servers and clients, and for the DNS name {name}");
        TlsError::of(path, format!("{error}. The certificate of a node must {needs} (see --tls-node-name)"))
    })?;
    let versions =
        ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let mut config: ServerConfig = versions
        .expect("ring has them")
        .with_client_cert_verifier(of_clients)
        .with_single_cert(chain.clone(), key.clone_key())
        .map_err(|error| {
            TlsError::of(key_path, format!("the key does not fit its certificate ({error})"))
        })?;
    // A resumed session would pass over a certificate that has expired since.
    (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
    // While an authority is replaced, the file has the old one beside the new.
    let of_authority: Option<u64> = material.authorities.iter().filter_map(expiry).max();
    Ok((config.into(), chain.iter().filter_map(expiry).chain(of_authority).min().unwrap_or(0)))
}

fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    Some(
        Certificate::from_der(certificate)
            .ok()?
            .tbs_certificate
            .validity
            .not_after
            .to_unix_duration()
            .as_secs(),
    )
}

/// The common name of the subject, if there is exactly one.
fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let subject = Certificate::from_der(certificate).ok()?.tbs_certificate.subject;
    let mut names =
        subject.0.iter().flat_map(|part| part.0.iter()).filter(|it| it.oid == COMMON_NAME);
    let name = names.next().filter(|_| names.next().is_none())?;
    String::from_utf8(name.value.value().to_vec()).ok()
}
