//! Addresses as people write them.

use alloc::borrow::ToOwned as _;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv6Addr;

/// An endpoint is not a valid `HOST:PORT` address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not HOST:PORT: {reason}")]
pub struct InvalidEndpoint {
    /// The address as it was written.
    text: String,
    /// The reason, with what to write instead.
    reason: String,
}

/// Parses a list of addresses, each as `HOST:PORT`, with commas or white space between them. A
/// leading `http://` and a trailing slash are ignored, and so are empty parts.
///
/// ```
/// let endpoints = kv_router::parse_endpoints("a:7101, http://b:7101/,")?;
/// assert_eq!(endpoints, ["a:7101", "b:7101"]);
/// # Ok::<(), kv_router::InvalidEndpoint>(())
/// ```
///
/// # Errors
/// [`InvalidEndpoint`] for the first one that cannot be an address.
pub fn parse_endpoints(list: &str) -> Result<Vec<String>, InvalidEndpoint> {
    let parts = list.split(|char: char| char == ',' || char.is_whitespace());
    parts.filter(|part| !part.is_empty()).map(parse).collect()
}

fn parse(text: &str) -> Result<String, InvalidEndpoint> {
    if let Some((_, address)) = text.rsplit_once('@') {
        let reason = "remove the user and password; credentials are configured separately".into();
        return Err(InvalidEndpoint { text: format!("***@{address}"), reason });
    }
    let refused = |reason: String| InvalidEndpoint { text: text.to_owned(), reason };
    let rest = match text.split_once("://") {
        None => text,
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("https") => {
            return Err(refused(
                "remove https://; TLS is configured separately from the address".into(),
            ));
        }
        Some((scheme, _)) => return Err(refused(format!("remove {scheme}://"))),
    };
    let address = rest.strip_suffix('/').unwrap_or(rest);
    let (host, port) = split(address).map_err(refused)?;
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    match port.parse::<u16>() {
        Ok(1..) if is_number => Ok(format!("{host}:{port}")),
        _ => Err(refused(format!("the port must be a number from 1 to 65535, not {port:?}"))),
    }
}

/// Splits an address into host and port, or returns the fault.
fn split(address: &str) -> Result<(&str, &str), String> {
    let bare =
        "put an IPv6 address in brackets, as in [::1]:7101, and separate addresses with commas";
    if address.parse::<Ipv6Addr>().is_ok() {
        return Err(bare.to_owned());
    }
    if address.is_empty() || address.starts_with(':') {
        return Err("the host is missing".to_owned());
    }
    let Some((host, port)) = address.rsplit_once(':').filter(|_| !address.ends_with(']')) else {
        return Err(format!("the port is missing; add one, as in {address}:7101"));
    };
    if let Some(inner) = host.strip_circumfix('[', ']') {
        // A zone may follow the address.
        let (ip, _) = inner.split_once('%').unwrap_or((inner, ""));
        return match ip.parse::<Ipv6Addr>() {
            Ok(_) => Ok((host, port)),
            Err(_) => Err(format!("{inner:?} is not an IPv6 address")),
        };
    }
    let is_of_a_name = |char: char| char.is_alphanumeric() || matches!(char, '.' | '-' | '_');
    match host.chars().find(|char| !is_of_a_name(*char)) {
        None => Ok((host, port)),
        Some(':') => Err(bare.to_owned()),
        Some(char) => Err(format!("a host name cannot contain {char:?}")),
    }
}
