//! `kv-node health`: the probe of an image that has no other program for it.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use kv_client::dial;
use kv_client::tls::{Stream, provider};
use kv_types::id::Address;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::config::args::HealthArgs;
use crate::error::NodeError;

const DEADLINE: Duration = Duration::from_secs(3);
const POLL_PAUSE: Duration = Duration::from_millis(100);
const ANSWER_BYTES_MAX: u64 = 4_096;

/// Prints the answer of the node. Code 1 is the only failure that Docker knows.
///
/// # Errors
/// [`NodeError`] for an invalid node name.
pub(crate) fn run(args: &HealthArgs) -> Result<ExitCode, NodeError> {
    let tls = args.security.files().map(|files| files.server_name()).transpose()?;
    let runtime = crate::runtime::run::runtime()?;
    let started: Instant = Instant::now();
    let answer: String = loop {
        let answer = runtime.block_on(async { timeout(DEADLINE, ask(args, tls.clone())).await? });
        let answer: String =
            answer.unwrap_or_else(|error| format!("{} does not respond: {error}", args.admin));
        if is_success(&answer) || started.elapsed() >= args.wait {
            break answer;
        }
        thread::sleep(POLL_PAUSE);
    };
    runtime.shutdown_background();
    _ = io::Write::write_all(
        &mut io::stdout(),
        format!("{}\n", answer.trim().lines().last().unwrap_or_default()).as_bytes(),
    );
    Ok(if is_success(&answer) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn is_success(answer: &str) -> bool {
    answer.starts_with("HTTP/") && answer.get(9..12) == Some("200")
}

async fn ask(args: &HealthArgs, tls: Option<ServerName<'static>>) -> io::Result<String> {
    let host: &str = if args.admin.starts_with(':') { "127.0.0.1" } else { "" };
    let (address, mut answer) = (Address(format!("{host}{}", args.admin)), String::new());
    let mut stream: Box<dyn Stream> = match tls {
        Some(name) => {
            Box::new(AnyServer::connector().connect(name, dial::connect(&address).await?).await?)
        }
        None => Box::new(dial::connect(&address).await?),
    };
    let ready: String = format!("/readyz?verbose&exclude={}", args.exclude.join(","));
    let path: &str = if args.live { "/livez" } else { &ready };
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    stream.flush().await?;
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer).await.map(|_| answer)
}

/// Accepts any certificate, as the probes of Kubernetes do. The probe sends no secret, and must get its answer even if
/// the certificate has expired or comes from a public CA.
#[derive(Debug)]
struct AnyServer;

impl AnyServer {
    fn connector() -> TlsConnector {
        let versions =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = versions.expect("ring has them").dangerous();
        Arc::new(builder.with_custom_certificate_verifier(Arc::new(Self)).with_no_client_auth())
            .into()
    }
}

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
