//! A Redis server, as the command line describes it.

use std::time::Duration;

use kv_gate::DATABASE_COUNT;
use percent_encoding::percent_decode_str;

use super::transport::Tls;
use crate::args::SourceTls;
use crate::failure::Failure;

/// Redis pings its replicas every 10 s.
const SILENCE_MAX: Duration = Duration::from_secs(70);

/// A server and its credentials. It is not `Debug`, so that no message can contain the password.
pub(super) struct Url {
    /// Host and port.
    pub(super) address: String,
    /// The arguments of `AUTH`.
    pub(super) login: Vec<Vec<u8>>,
    pub(super) tls: Option<Tls>,
    /// The only database to migrate, if one was chosen.
    pub(super) database: Option<u64>,
    /// The silence after which a connection counts as lost.
    pub(super) silence_max: Duration,
}

fn malformed(what: &str) -> Failure {
    Failure::Usage(format!(
        "the server's address {what}; expected redis://[USER:PASSWORD@]HOST[:PORT], or rediss:// for TLS"
    ))
}

impl Url {
    pub(super) fn parse(
        text: &str,
        args: &SourceTls,
        only_database: Option<u64>,
    ) -> Result<Self, Failure> {
        let (has_tls, rest): (bool, &str) = match text.split_once("://") {
            Some(("redis" | "valkey", rest)) => (false, rest),
            Some(("rediss" | "valkeys", rest)) => (true, rest),
            _ => return Err(malformed("is not a Redis URL, nor one that starts with etcd://")),
        };
        if !has_tls && (args.source_ca.is_some() || args.source_cert.is_some()) {
            return Err(Failure::Usage(
                "--source-ca and --source-cert need a rediss:// URL".into(),
            ));
        }
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (place, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) =
            place.rsplit_once(':').filter(|_| !place.ends_with(']')).unwrap_or((place, "6379"));
        if host.is_empty() || host.contains(['?', ' ']) || port.parse::<u16>().is_err() {
            return Err(malformed("needs a host and a numeric port"));
        }
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let [user, mut password]: [Vec<u8>; 2] =
            [user, password].map(|text| percent_decode_str(text).collect());
        if password.is_empty() {
            password = std::env::var_os("REDISCLI_AUTH").unwrap_or_default().into_encoded_bytes();
        }
        Ok(Self {
            address: format!("{host}:{port}"),
            login: [user, password].into_iter().filter(|word| !word.is_empty()).collect(),
            database: database(path, only_database)?,
            silence_max: SILENCE_MAX,
            tls: has_tls.then(|| Tls::new(host, args)).transpose()?,
        })
    }
}

fn database(path: &str, option: Option<u64>) -> Result<Option<u64>, Failure> {
    let chosen: Option<u64> = match (path, path.parse::<u64>()) {
        // Many URLs end with /0 by habit, and existing scripts rely on it to copy all databases.
        ("" | "0", _) => option,
        (_, Ok(number)) if option.is_none_or(|other| other == number) => Some(number),
        (_, Ok(_)) => return Err(malformed("names a different database than --database")),
        (_, Err(_)) => return Err(malformed("has a path that is not a database number")),
    };
    if chosen.is_some_and(|number| number >= DATABASE_COUNT.cast_unsigned()) {
        let last: i64 = DATABASE_COUNT - 1;
        return Err(Failure::Usage(format!("only the databases 0 to {last} are supported")));
    }
    Ok(chosen)
}
