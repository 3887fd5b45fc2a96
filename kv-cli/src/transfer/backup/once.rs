//! `kv restore --once`, for deployment tools that run their jobs at every sync.
//!
//! The presence of keys cannot decide this: an interrupted restore would pass for a finished one, and a cluster that
//! was emptied on purpose would be filled again. So a marker key records the finished restore. Its value is the
//! cluster id, because later backups carry the marker into other clusters.

use std::io::Write;

use kv_client::blocking::Client;
use kv_client::values::ErrorKind;
use kv_client::{ClientError, Value};
use kv_types::lease::KEYSPACE as SYSTEM;
use serde_json::json;

use crate::args::RestoreArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::session::Session;

const MARKER: &str = "restored";

/// Restores a backup, unless this cluster has already been restored with `--once`.
pub(crate) fn restore_once(
    session: &Session,
    args: &RestoreArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let cluster: String = session.client.map()?.map.cluster.to_string();
    if is_marked(&session.client, &cluster)? {
        let text: &str = "this cluster has already been restored; there is nothing to do";
        return session.style.print(text, &json!({ "skipped": true }), out);
    }
    // The answer is held back, so that success is only reported once the marker is stored.
    let mut answer: Vec<u8> = Vec::new();
    let code: ExitCode = super::restore(session, args, &mut answer)?;
    mark(&session.client, cluster).map_err(|error| Failure::Partly {
        cause: Box::new(error.into()),
        done: "the whole restore".into(),
        next: "Its completion could not be recorded. Keep clients disconnected, and run the \
               command again with --resume.",
    })?;
    out.write_all(&answer)?;
    Ok(code)
}

fn is_marked(client: &Client, cluster: &str) -> Result<bool, ClientError> {
    match client.keyspace(SYSTEM).and_then(|system| system.get(MARKER)) {
        Err(error) if error.kind() == Some(ErrorKind::NoKeyspace) => Ok(false),
        found => Ok(found?.is_some_and(|found| found.value == Value::string(cluster.to_owned()))),
    }
}

fn mark(client: &Client, cluster: String) -> Result<(), ClientError> {
    match client.create_keyspace(SYSTEM, &[]) {
        Err(error) if error.kind() != Some(ErrorKind::KeyspaceExists) => Err(error),
        _ => client.keyspace(SYSTEM)?.put(MARKER, cluster).map(drop),
    }
}
