//! The byte stream to a Redis server: TCP or TLS, with an optional heartbeat.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_client::tls::{self, TlsError, TlsFiles};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::url::Url;
use crate::args::SourceTls;
use crate::failure::Failure;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The CA bundles of Debian, Red Hat, SUSE, and Alpine or macOS.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The TLS settings for one server.
pub(crate) struct Tls {
    pub(crate) config: Arc<ClientConfig>,
    pub(crate) name: ServerName<'static>,
}

impl Tls {
    pub(crate) fn new(host: &str, args: &SourceTls) -> Result<Self, Failure> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
            .map_err(|_| Failure::Usage("the source's host name is not valid for TLS".into()))?;
        let bundle: PathBuf = args.source_ca.clone().or_else(system_bundle).ok_or_else(|| {
            Failure::Usage("this system has no CA certificates; pass --source-ca FILE".into())
        })?;
        let identity = args.source_cert.clone().zip(args.source_key.clone());
        let config = config(bundle, identity).map_err(|error| Failure::Usage(error.to_string()))?;
        Ok(Self { config: config.into(), name })
    }

    fn handshake(&self, mut socket: TcpStream) -> io::Result<Box<dyn Stream>> {
        let mut connection = ClientConnection::new(Arc::clone(&self.config), self.name.clone())
            .map_err(io::Error::other)?;
        socket.set_read_timeout(Some(CONNECT_TIME_MAX))?;
        while connection.is_handshaking() {
            connection.complete_io(&mut socket).map_err(|error| match error.kind() {
                ErrorKind::WouldBlock => {
                    io::Error::other("no TLS handshake; use redis:// if the port has no TLS")
                }
                _ => explained(error),
            })?;
        }
        Ok(Box::new(StreamOwned::new(connection, socket)))
    }
}

fn system_bundle() -> Option<PathBuf> {
    let installed = || SYSTEM_BUNDLES.into_iter().map(PathBuf::from).find(|path| path.exists());
    std::env::var_os("SSL_CERT_FILE").map(PathBuf::from).or_else(installed)
}

fn config(bundle: PathBuf, identity: Option<(PathBuf, PathBuf)>) -> Result<ClientConfig, TlsError> {
    let mut roots = RootCertStore::empty();
    // One outdated certificate in a system bundle must not make the others unusable.
    roots.add_parsable_certificates(TlsFiles::of_authority(bundle).read()?.authorities);
    let builder = ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_root_certificates(roots);
    let Some(paths) = identity else { return Ok(builder.with_no_client_auth()) };
    let key = tls::certified_key(&tls::read_identity(&paths)?, &paths)?;
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))))
}

/// Adds advice to a TLS error.
pub(crate) fn explained(error: io::Error) -> io::Error {
    let what: String = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(cause @ rustls::Error::InvalidCertificate(_)) => format!(
            "has an untrusted certificate ({}); check the host name and --source-ca",
            tls::explain(cause)
        ),
        Some(cause @ rustls::Error::AlertReceived(_)) => {
            format!("rejected the connection ({cause}); check --source-cert and --source-key")
        }
        Some(cause) => format!("cannot be reached over TLS ({cause})"),
        None => return error,
    };
    io::Error::new(ErrorKind::InvalidData, what)
}

trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// An open connection.
pub(super) struct Transport {
    stream: Box<dyn Stream>,
    pub(super) socket: TcpStream,
    /// Builds a message to send periodically. Reads send it, because two threads cannot share a TLS stream.
    pub(super) heartbeat: Option<Box<dyn Fn() -> Vec<u8> + Send>>,
    next_heartbeat: Instant,
    silence_max: Duration,
}

impl Transport {
    pub(super) fn connect(Url { address, tls, silence_max, .. }: &Url) -> io::Result<Self> {
        let mut attempts = address.to_socket_addrs()?.map(|resolved| {
            TcpStream::connect_timeout(&resolved, CONNECT_TIME_MAX.min(*silence_max))
        });
        let first = attempts.next().unwrap_or_else(|| Err(ErrorKind::NotFound.into()));
        let socket: TcpStream =
            first.or_else(|error| attempts.find_map(Result::ok).ok_or(error))?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match tls {
            Some(tls) => tls.handshake(socket.try_clone()?)?,
            None => Box::new(socket.try_clone()?),
        };
        socket.set_read_timeout(Some(HEARTBEAT_INTERVAL))?;
        Ok(Self {
            stream,
            socket,
            heartbeat: None,
            next_heartbeat: Instant::now(),
            silence_max: *silence_max,
        })
    }

    pub(super) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).and_then(|()| self.stream.flush()).map_err(explained)
    }
}

impl Read for Transport {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let began = Instant::now();
        while began.elapsed() < self.silence_max {
            if let Some(message) = &self.heartbeat
                && Instant::now() >= self.next_heartbeat
            {
                self.send(&message())?;
                self.next_heartbeat = Instant::now() + HEARTBEAT_INTERVAL;
            }
            match self.stream.read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // A close without TLS's notification is an ordinary end: RESP detects truncation itself.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                result => return result.map_err(explained),
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}
