//! The fields of a certificate that rustls does not expose.

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// How a certificate matches a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Match {
    Exact,
    Wildcard,
}

pub(super) fn name_match(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Option<Match> {
    verify_server_name(&ParsedCertificate::try_from(certificate).ok()?, name).ok()?;
    let ServerName::DnsName(name) = name else { return Some(Match::Exact) };
    let name: &str = name.as_ref().trim_end_matches('.');
    let is_exact = |listed: &GeneralName| match listed {
        GeneralName::DnsName(own) => own.as_str().eq_ignore_ascii_case(name),
        _ => false,
    };
    let names = Certificate::from_der(certificate)
        .ok()
        .and_then(|parsed| parsed.tbs_certificate().get_extension::<SubjectAltName>().ok()?);
    Some(if names.is_some_and(|(_, names)| names.0.iter().any(is_exact)) {
        Match::Exact
    } else {
        Match::Wildcard
    })
}

/// The last second in which a certificate is valid, counted from 1970.
pub(super) fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    let parsed = Certificate::from_der(certificate).ok()?;
    Some(parsed.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
}

/// Returns whether a certificate's validity period has not begun.
pub(super) fn is_premature(certificate: &CertificateDer<'_>) -> bool {
    Certificate::from_der(certificate).is_ok_and(|parsed| {
        parsed.tbs_certificate().validity().not_before.to_unix_duration().as_secs()
            > UnixTime::now().as_secs()
    })
}

/// The common names of the subject.
pub(super) fn common_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(parsed) = Certificate::from_der(certificate) else { return Vec::new() };
    let parts = parsed.tbs_certificate().subject().iter();
    parts
        .filter(|part| part.oid == COMMON_NAME)
        .map(|name| String::from_utf8_lossy(name.value.value()).into_owned())
        .collect()
}
