//! TLS configuration for connections to the cluster.
//!
//! The client accepts a node whose certificate is issued by the cluster's CA and has the *node name* among its DNS
//! names. All nodes share this name, because they get their IDs when they join and their addresses can change.
//!
//! With mutual TLS, the common name of the client's certificate is the user name. For passwords and tokens, see
//! [`access`](crate::access).
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use kv_client::tls::{Tls, TlsFiles};
//!
//! let mut files = TlsFiles::of_authority("ca.crt");
//! files.identity = Some(("ann.crt".into(), "ann.key".into()));
//! let mut options = kv_client::access::Options::default();
//! options.tls = Some(Tls::new(files)?);
//! let client = kv_client::Client::connect_with(vec!["kv1.example.org:7101".into()], options)?;
//! # Ok(())
//! # }
//! ```

use std::panic::RefUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, fs, io};

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The DNS name that node certificates contain by default.
pub const NODE_NAME_DEFAULT: &str = "kv-node";
/// The largest file of certificates: a few times the list of all public authorities.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// A byte stream, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A certificate or key file could not be read or is invalid.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct TlsError {
    /// The path of the file.
    pub path: PathBuf,
    /// A description of the problem. It never includes the file's contents.
    pub reason: String,
}

impl TlsError {
    /// Creates an error for the file at `path`.
    pub fn of(path: &Path, reason: impl fmt::Display) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// The paths of the PEM files for TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsFiles {
    /// The file with the trusted CA certificates.
    pub authority: PathBuf,
    /// The client's certificate chain and private key (PKCS#1, PKCS#8 or SEC1), for mutual TLS.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The DNS name that node certificates must contain. Defaults to [`NODE_NAME_DEFAULT`].
    pub node_name: String,
}

/// The content of [`TlsFiles`].
#[doc(hidden)]
#[derive(Debug, PartialEq)]
pub struct Material {
    pub authorities: Vec<CertificateDer<'static>>,
    pub identity: Option<Identity>,
}

/// A certificate chain with its private key.
#[doc(hidden)]
pub type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Reads the files of a certificate and of its key.
#[doc(hidden)]
pub fn read_identity((certificate, key): &(PathBuf, PathBuf)) -> Result<Identity, TlsError> {
    let no_key = "no PEM private key found (PKCS#1, PKCS#8 or SEC1); if the key has a passphrase, decrypt it first";
    let found =
        PrivateKeyDer::from_pem_slice(&text(key)?).map_err(|_| TlsError::of(key, no_key))?;
    Ok((certificates(certificate)?, found))
}

/// Checks that a key is usable and matches its certificate. An error names the file that is at fault.
#[doc(hidden)]
pub fn certified_key(
    (chain, key): &Identity,
    (path, key_path): &(PathBuf, PathBuf),
) -> Result<CertifiedKey, TlsError> {
    const UNSUPPORTED: &str = "unsupported key: use RSA with 2,048 to 4,096 bits, P-256, P-384 or Ed25519. \
                               An EC key must include its public part";
    let key = provider().key_provider.load_private_key(key.clone_key());
    let certified =
        CertifiedKey::new(chain.clone(), key.map_err(|_| TlsError::of(key_path, UNSUPPORTED))?);
    match certified.keys_match() {
        Ok(()) => Ok(certified),
        Err(rustls::Error::InconsistentKeys(_)) => Err(TlsError::of(
            key_path,
            format!("the key does not match the certificate in {}", path.display()),
        )),
        Err(error) => Err(TlsError::of(path, explain(&error))),
    }
}

/// A node's further check of the nodes that it connects to.
#[doc(hidden)]
pub trait PeerCheck: fmt::Debug + Send + Sync + RefUnwindSafe {
    /// Returns the stream to use with a server that has presented this chain.
    fn admit(
        &self,
        chain: Vec<CertificateDer<'static>>,
        stream: Box<dyn Stream>,
    ) -> io::Result<Box<dyn Stream>>;
}

impl TlsFiles {
    /// Trusts the CA certificates in the file `authority`, and uses no client certificate.
    pub fn of_authority(authority: impl Into<PathBuf>) -> Self {
        Self {
            authority: authority.into(),
            identity: None,
            node_name: NODE_NAME_DEFAULT.to_owned(),
        }
    }

    /// Uses `ca.crt` in `directory`, plus `tls.crt` and `tls.key` if `tls.crt` exists. `kv-node tls` and cert-manager
    /// write this layout.
    pub fn in_directory(directory: &Path) -> Self {
        let identity = Some((directory.join("tls.crt"), directory.join("tls.key")));
        Self {
            identity: identity.filter(|it| it.0.exists()),
            ..Self::of_authority(directory.join("ca.crt"))
        }
    }

    /// Reads the files.
    #[doc(hidden)]
    pub fn read(&self) -> Result<Material, TlsError> {
        let authorities = certificates(&self.authority)?;
        Ok(Material {
            authorities,
            identity: self.identity.as_ref().map(read_identity).transpose()?,
        })
    }

    /// The authorities, for rustls.
    #[doc(hidden)]
    pub fn roots(&self, material: &Material) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        let added = material.authorities.iter().try_for_each(|it| roots.add(it.clone()));
        added.map(|()| roots.into()).map_err(|error| TlsError::of(&self.authority, explain(&error)))
    }

    /// The node name, for rustls.
    #[doc(hidden)]
    pub fn server_name(&self) -> Result<ServerName<'static>, TlsError> {
        let wrong =
            |_| TlsError::of(self.node_name.as_ref(), "the node name must be a valid DNS name");
        self.node_name.clone().try_into().map_err(wrong)
    }

    fn config(&self, material: &Material) -> Result<Arc<ClientConfig>, TlsError> {
        let versions =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder =
            versions.expect("ring has them").with_root_certificates(self.roots(material)?);
        let mut config: ClientConfig = match (&material.identity, &self.identity) {
            (Some(identity), Some(paths)) => builder.with_client_cert_resolver(Arc::new(
                SingleCertAndKey::from(certified_key(identity, paths)?),
            )),
            _ => builder.with_no_client_auth(),
        };
        // A resumed session would pass over a certificate that has expired since.
        config.resumption = Resumption::disabled();
        Ok(config.into())
    }
}

/// The cryptography of all connections. It is not installed as that of the process, which belongs to the program.
#[doc(hidden)]
#[allow(
    deprecated,
    reason = "the other providers of rustls are much larger to build; this one lacks post-quantum keys"
)]
pub fn provider() -> Arc<CryptoProvider> {
    rustls::crypto::ring::default_provider().into()
}

/// The content of a file, without the byte order mark of an editor.
fn text(path: &Path) -> Result<Vec<u8>, TlsError> {
    let mut bytes: Vec<u8> = Vec::new();
    let read = |file: fs::File| {
        io::Read::read_to_end(&mut io::Read::take(file, FILE_BYTES_MAX), &mut bytes)
    };
    fs::File::open(path).and_then(read).map_err(|error| TlsError::of(path, error))?;
    Ok(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes).to_vec())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let all = CertificateDer::pem_slice_iter(&text(path)?).collect::<Result<Vec<_>, _>>();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| TlsError::of(path, "no complete PEM certificate found"))
}

/// The TLS configuration of a client. Each new connection rereads the files, so you can rotate them at any time.
#[derive(Clone, Debug)]
pub struct Tls {
    files: Arc<TlsFiles>,
    name: ServerName<'static>,
    /// Made of the last files that were whole.
    config: Arc<Mutex<Arc<ClientConfig>>>,
    /// For a node, which checks new files itself: true if it also takes peers without TLS.
    allows_plain: Option<bool>,
    peer_check: Option<Arc<dyn PeerCheck>>,
}

impl Tls {
    /// Loads and validates the certificate files.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, or if the private key does not match the certificate.
    pub fn new(files: TlsFiles) -> Result<Self, TlsError> {
        let (name, config) = (files.server_name()?, files.config(&files.read()?)?);
        Ok(Self {
            files: files.into(),
            name,
            config: Mutex::new(config).into(),
            allows_plain: None,
            peer_check: None,
        })
    }

    /// The same for a node, which renews it by [`Tls::renew`].
    #[doc(hidden)]
    #[must_use]
    pub fn of_node(self, allows_plain: bool) -> Self {
        Self { allows_plain: Some(allows_plain), ..self }
    }

    /// The same with a further check of each server.
    #[doc(hidden)]
    #[must_use]
    pub fn checking(self, check: Arc<dyn PeerCheck>) -> Self {
        Self { peer_check: Some(check), ..self }
    }

    /// Replaces the certificates of all clones.
    #[doc(hidden)]
    pub fn renew(&self, material: &Material) -> Result<(), TlsError> {
        *self.config.lock().unwrap_or_else(PoisonError::into_inner) =
            self.files.config(material)?;
        Ok(())
    }

    /// A stream to a node over a connection of `dial`.
    #[doc(hidden)]
    pub async fn connect<F>(&self, dial: impl Fn() -> F) -> io::Result<Box<dyn Stream>>
    where
        F: Future<Output = io::Result<TcpStream>>,
    {
        if self.allows_plain.is_none() {
            // Files that are being replaced may not fit each other, and the old ones do for now.
            _ = self.files.read().and_then(|material| self.renew(&material));
        }
        let config = Arc::clone(&self.config.lock().unwrap_or_else(PoisonError::into_inner));
        match TlsConnector::from(config).connect(self.name.clone(), dial().await?).await {
            Ok(stream) => match &self.peer_check {
                Some(check) => check.admit(
                    stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec(),
                    Box::new(stream),
                ),
                None => Ok(Box::new(stream)),
            },
            // Only a node that knows no TLS ends the handshake without a word.
            Err(error) if cause(&error).is_none() && self.allows_plain == Some(true) => {
                Ok(Box::new(dial().await?))
            }
            Err(error) => Err(io::Error::other(cause(&error).unwrap_or_else(|| {
                format!("the node aborted the TLS handshake; was it started with --tls? ({error})")
            }))),
        }
    }
}

/// The reason in words, if TLS has refused a connection on this side or the other.
#[doc(hidden)]
pub fn cause(error: &io::Error) -> Option<String> {
    use rustls::{AlertDescription as Alert, CertificateError as Flaw, Error};
    let error: &Error = error.get_ref()?.downcast_ref()?;
    let words: &str = match error {
        Error::InvalidCertificate(Flaw::UnknownIssuer | Flaw::BadSignature) => {
            "the peer's certificate is from an untrusted CA"
        }
        Error::InvalidCertificate(Flaw::NotValidForNameContext { .. }) => {
            "the peer's certificate is not a node certificate"
        }
        Error::InvalidCertificate(_) => "the peer's certificate was rejected",
        Error::AlertReceived(Alert::CertificateExpired) => {
            "the peer reports that our certificate has expired"
        }
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the peer reports that our certificate is from an untrusted CA"
        }
        Error::AlertReceived(Alert::BadCertificate) => {
            "the peer did not find the expected name in our certificate"
        }
        Error::PeerIncompatible(_) => {
            "the peer does not support TLS 1.2 or 1.3 with a modern cipher suite"
        }
        _ => "TLS error",
    };
    Some(format!("{words} ({})", explain(error)))
}

/// Describes the certificate errors for which rustls prints only an identifier.
#[doc(hidden)]
pub fn explain(error: &rustls::Error) -> String {
    use rustls::CertificateError as Problem;
    let rustls::Error::InvalidCertificate(problem) = error else { return error.to_string() };
    let text: &str = match problem {
        Problem::UnsupportedSignatureAlgorithmContext { .. }
        | Problem::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "unsupported signature: the CA must use RSA, P-256, P-384 or Ed25519, and not SHA-1"
        }
        Problem::UnknownIssuer => {
            "it was not issued by a trusted CA, or an intermediate certificate is missing"
        }
        Problem::BadSignature => "it was not signed by the trusted CA of that name",
        Problem::BadEncoding => "the certificate is malformed",
        Problem::Expired | Problem::ExpiredContext { .. } => {
            "the certificate has expired; renew it"
        }
        Problem::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::UnsupportedCertVersion) => {
                "X.509 v1 certificates are not supported; issue one with extensions (v3)"
            }
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "this is a CA certificate; use it to issue one with CA:FALSE"
            }
            _ => return error.to_string(),
        },
        _ => return error.to_string(),
    };
    text.to_owned()
}
