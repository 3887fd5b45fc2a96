//! The commands on single keys.

use std::io::Write;
use std::os::unix::ffi::OsStringExt as _;

use serde_json::json;

use crate::args::{CAS_FORMS, CasArgs, GetArgs, PutArgs};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::format::Format;
use crate::session::Session;
use crate::values::Job;
use crate::{input, output};

/// Sets a key.
pub(crate) fn put(
    session: &Session,
    args: PutArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (options, lease, is_sticky) = (args.options, args.lease, args.sticky);
    let (key, value) = input::entry(args, !session.is_prompt).map_err(Failure::Usage)?;
    if let Some(job) = options.job(&key, &value) {
        return typed(session, job, out);
    }
    let version = match lease {
        Some(lease) => {
            let (_, version) = session.client.transact_with_retries(u32::MAX, |txn| {
                attach(txn, lease, key.clone(), is_sticky)?;
                txn.put(key.clone(), value.clone())
            })?;
            if !is_sticky {
                warn_of_default_ttl(session);
            }
            version.unwrap_or_default()
        }
        None => session.client.put(key.clone(), value)?,
    };
    let answer = json!({ "key": output::bytes(&key), "version": version.to_string() });
    session.style.print(&format!("ok, version {version}"), &answer, out)
}

pub(crate) fn attach(
    txn: &mut kv_client::blocking::Transaction,
    lease: kv_types::lease::LeaseId,
    key: Vec<u8>,
    is_sticky: bool,
) -> Result<(), kv_client::ClientError> {
    if is_sticky { txn.attach(lease, key) } else { txn.attach_until_written(lease, key) }
}

/// Warns that a leased key may expire before its lease does. The write has succeeded, so a failure is ignored.
fn warn_of_default_ttl(session: &Session) {
    let id = session.client.keyspace_id();
    let view = (id != kv_types::id::KeyspaceId::DEFAULT)
        .then(|| session.client.keyspaces().ok())
        .flatten();
    if view
        .and_then(|view| view.catalog.get(id)?.setting(kv_client::Setting::DefaultTtlMs))
        .is_some()
    {
        output::warn(
            session,
            "the key has the keyspace's default TTL, and may expire before its lease, unless it is sticky",
        );
    }
}

/// Prints the content of a key.
pub(crate) fn get(
    session: &Session,
    args: GetArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let key = args.key.into_vec();
    let found = match args.at {
        Some(at) => session.client.begin_read_only_at(at.in_cluster(session)?).get(key.clone())?,
        None => session.client.get_with(key.clone(), args.consistency)?,
    };
    match args.raw {
        true => output::print_raw(found.as_ref(), out),
        false => session.style.print_found(&key, found.as_ref(), out),
    }
}

/// Removes a key.
pub(crate) fn delete(
    session: &Session,
    key: Vec<u8>,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let existed = session.client.delete(key.clone())?;
    match session.style.format {
        Format::Text if !existed => output::say("not found"),
        _ => {
            let answer = json!({ "key": output::bytes(&key), "existed": existed });
            session.style.print("deleted", &answer, out)?;
        }
    }
    Ok(ExitCode::of(existed))
}

/// Sets a key if it is as expected.
pub(crate) fn cas(
    session: &Session,
    args: CasArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let cas = args.parse().ok_or_else(|| Failure::Usage(CAS_FORMS.to_owned()))?;
    let result = session.client.cas(cas.key.clone(), cas.expect, cas.value)?;
    session.style.print_cas(&cas.key, result, out)
}

/// Runs a typed command.
pub(crate) fn typed(session: &Session, job: Job, out: &mut dyn Write) -> Result<ExitCode, Failure> {
    job.shape.print(&session.client.run(job.request)?, session.style, out)
}
