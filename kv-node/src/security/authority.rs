//! `kv-node tls`: an authority and its certificates, for people who have none.
//!
//! ```text
//! DIR/ca.crt                  the authority, for all clients
//! DIR/ca.key                  its key, which no node needs
//! DIR/HOST/, DIR/USER.user/   ca.crt, tls.crt and tls.key, for --tls
//! ```

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_client::access::digest_of;
use kv_client::tls::{NODE_NAME_DEFAULT, TlsError};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};

use crate::error::NodeError;
use crate::runtime::clock::{DAY, unix_time};

const AUTHORITY_DAYS: u32 = 3_650;
/// A certificate is valid from a little earlier, because clocks differ.
const EARLIER: Duration = Duration::from_secs(3_600);

/// A command about certificates.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum TlsCommand {
    /// Create a CA and a certificate directory for each node.
    #[command(
        after_help = "Example: kv-node tls init kv1.example.org kv2.example.org,10.0.0.2 kv3.example.org"
    )]
    Init(Wanted),
    /// Issue or renew certificates. Running nodes reload changed files automatically.
    #[command(after_help = "Example: kv-node tls issue --user ann")]
    Issue(Wanted),
}

/// The certificates to make.
#[derive(Debug, clap::Args)]
pub(crate) struct Wanted {
    /// Host names and IP addresses that clients use, one comma-separated list per node. localhost is always
    /// included.
    #[arg(value_name = "HOST,...", required_unless_present = "user")]
    hosts: Vec<String>,
    /// Issue a client certificate for this user.
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// Directory of the CA.
    #[arg(long, value_name = "DIR", default_value = "certs")]
    dir: PathBuf,
    /// Validity period of the certificates, in days.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3_650))]
    days: u32,
}

fn mistake(text: String) -> NodeError {
    NodeError::Config { mistakes: vec![text] }
}

/// Carries out a command.
///
/// # Errors
/// [`NodeError`]. *After a mistake in the command, nothing was changed.*
pub(crate) fn run(command: &TlsCommand) -> Result<(), NodeError> {
    let (TlsCommand::Init(wanted) | TlsCommand::Issue(wanted)) = command;
    let nodes = wanted.hosts.iter().map(|hosts| of_node(hosts, wanted.days));
    let all = nodes
        .chain(wanted.user.iter().map(|name| of_user(name, wanted.days)))
        .collect::<Result<Vec<_>, _>>()?;
    let [certificate_path, key_path] = ["ca.crt", "ca.key"].map(|name| wanted.dir.join(name));
    let failed = |error: rcgen::Error| NodeError::from(TlsError::of(&key_path, error));
    if let TlsCommand::Init(_) = command {
        if certificate_path.exists() || key_path.exists() {
            return Err(mistake(format!(
                "{} already contains a CA; use 'tls issue'",
                wanted.dir.display()
            )));
        }
        let key: KeyPair = KeyPair::generate().map_err(failed)?;
        write(&key_path, &key.serialize_pem())?;
        write(&certificate_path, &of_authority(&key).self_signed(&key).map_err(failed)?.pem())?;
    }
    let read = |path: &Path| {
        fs::read_to_string(path)
            .map_err(|it| TlsError::of(path, format!("{it}; create it with 'tls init'")))
    };
    let (authority, key) =
        (read(&certificate_path)?, KeyPair::from_pem(&read(&key_path)?).map_err(failed)?);
    let is_own = |found: CertificateDer<'_>| {
        found.windows(name_of(&key).len()).any(|it| it == name_of(&key).as_bytes())
    };
    if !CertificateDer::pem_slice_iter(authority.as_bytes()).flatten().any(is_own) {
        return Err(TlsError::of(
            &certificate_path,
            "this CA was not created by 'tls init' with this key; use the tool that created it",
        )
        .into());
    }
    let issuer = Issuer::new(of_authority(&key), key);
    for (name, params) in all {
        let (directory, key) = (wanted.dir.join(name), KeyPair::generate().map_err(failed)?);
        let certificate: String = params.signed_by(&key, &issuer).map_err(failed)?.pem();
        for (name, text) in
            [("ca.crt", &authority), ("tls.key", &key.serialize_pem()), ("tls.crt", &certificate)]
        {
            write(&directory.join(name), text)?;
        }
        // A closed standard output changes nothing about the files.
        _ = writeln!(
            io::stdout(),
            "{}: certificate directory for --tls, valid for {} days",
            directory.display(),
            wanted.days
        );
    }
    _ = writeln!(
        io::stdout(),
        "Clients need {}. Keep {} away from nodes.",
        certificate_path.display(),
        key_path.display()
    );
    Ok(())
}

fn params(common_name: &str, days: u32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = rcgen::date_time_ymd(1970, 1, 1) + unix_time();
    (params.not_before, params.not_after) = (now - EARLIER, now + DAY * days);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    (params.is_ca, params.use_authority_key_identifier_extension) = (IsCa::ExplicitNoCa, true);
    params
}

/// The name of an authority follows from its key. So no two have the same, and the key is enough to issue certificates.
fn name_of(key: &KeyPair) -> String {
    let [a, b, c, d, ..] = digest_of(key.public_key_raw());
    format!("kv authority {:08x}", u32::from_be_bytes([a, b, c, d]))
}

fn of_authority(key: &KeyPair) -> CertificateParams {
    let mut params: CertificateParams = params(&name_of(key), AUTHORITY_DAYS);
    (params.is_ca, params.extended_key_usages) =
        (IsCa::Ca(BasicConstraints::Constrained(0)), Vec::new());
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// The directory and the content of a node's certificate.
fn of_node(hosts: &str, days: u32) -> Result<(String, CertificateParams), NodeError> {
    let names: Vec<&str> = hosts
        .split(',')
        .map(str::trim)
        .chain([NODE_NAME_DEFAULT, "localhost", "127.0.0.1", "::1"])
        .collect();
    let wrong = || {
        mistake(format!(
            "{hosts:?} is not a list of host names and addresses; omit ports and schemes"
        ))
    };
    names.iter().try_for_each(|name| ServerName::try_from(*name).map(drop)).map_err(|_| wrong())?;
    let mut params: CertificateParams = params(names[0], days);
    let all =
        CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<String>>());
    params.subject_alt_names = all.map_err(|_| wrong())?.subject_alt_names;
    params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    Ok((names[0].to_owned(), params))
}

fn of_user(name: &str, days: u32) -> Result<(String, CertificateParams), NodeError> {
    kv_types::access::check_name(name).map_err(|error| mistake(format!("--user: {error}")))?;
    Ok((format!("{name}.user"), params(name, days)))
}

/// Replaces a file at once, so that a running node never reads a part of it. Only its owner can read a key.
fn write(path: &Path, text: &str) -> Result<(), NodeError> {
    let write = || -> io::Result<()> {
        let directory: &Path = path.parent().unwrap_or(path);
        fs::create_dir_all(directory)?;
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        if path.extension().is_some_and(|it| it == "crt") {
            file.as_file().set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
        }
        file.write_all(text.as_bytes()).and_then(|()| file.as_file().sync_all())?;
        Ok(file.persist(path).map(drop)?)
    };
    write().map_err(|source| NodeError::File { path: path.into(), source })
}
