//! `kv delete` of several keys, and of a prefix.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::ffi::OsStringExt as _;

use kv_client::{Bytes, Key, KeyRange, Timestamp, WriteBatch};
use serde_json::json;

use super::list::{explain_star, walk};
use crate::args::DeleteArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::counted;
use crate::preflight::Permissions;
use crate::session::Session;
use crate::{keys, notation, progress};

/// The number of keys of a prefix that go together, and are locked meanwhile.
const STEP_KEYS: usize = 1_000;

/// Removes the keys that the arguments name.
pub(crate) fn delete(
    session: &Session,
    mut args: DeleteArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let count: Option<u64> = match args.prefix {
        Some(prefix) => Some(delete_prefix(session, &prefix.into_vec(), args.yes)?),
        // The keys are not counted, so that exit code 1 can only mean that the lock is not held.
        None if session.client.store().is_guarded() => {
            let keys: Vec<Bytes> = args.keys.into_iter().map(|key| key.into_vec().into()).collect();
            session.client.write_each(batch_of(&keys)).map(|()| None)?
        }
        None if args.keys.len() == 1 => {
            return keys::delete(session, args.keys.remove(0).into_vec(), out);
        }
        None => delete_named(
            session,
            &args.keys.into_iter().map(|key| key.into_vec().into()).collect(),
        )?,
    };
    let text = count.map_or_else(|| "the keys".to_owned(), |count| counted(count, "key"));
    session.style.print(&format!("deleted {text}"), &json!({ "deleted": count }), out)?;
    Ok(ExitCode::of(count != Some(0)))
}

fn batch_of<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for key in keys {
        batch.delete(key.clone());
    }
    batch
}

/// Returns the number of keys that existed; none if they are gone and cannot be counted.
fn delete_named(session: &Session, keys: &BTreeSet<Bytes>) -> Result<Option<u64>, Failure> {
    if session.client.is_eventual() {
        let partly = |error: kv_client::ClientError| Failure::Partly {
            cause: Box::new(error.into()),
            done: "possibly deleting some of the keys".into(),
            next: "Run the command again.",
        };
        return session.client.write_each(batch_of(keys)).map(|()| None).map_err(partly);
    }
    let Some(Timestamp(version)) = session.client.write_batch(batch_of(keys))? else {
        return Ok(None);
    };
    let before = session.client.begin_read_only_at(Timestamp(version - 1));
    Ok(keys.iter().map(|key| Some(u64::from(before.key(key.clone()).kind().ok()?.is_some()))).sum())
}

fn delete_prefix(session: &Session, prefix: &[u8], is_sure: bool) -> Result<u64, Failure> {
    // One snapshot serves the question and the removal, so no key goes that was not counted.
    let keys = session.snapshot(None)?.keys(KeyRange::prefix(prefix.to_vec()));
    let (permissions, keyspace) = (Permissions::fetch(session)?, session.client.keyspace_id());
    let total = walk(keys.clone(), None, |page| {
        page.iter().try_for_each(|info| {
            permissions.check_write(&Key { keyspace, bytes: info.key.clone() })
        })
    })?;
    explain_star(session, prefix, total);
    if !is_sure && total > 0 {
        confirm(&format!(
            "{} with the prefix '{}'",
            counted(total, "key"),
            notation::shown(prefix)
        ))?;
    }
    let bar = progress::bar(session.style.format, "keys deleted", Some(total));
    let result = walk(keys, None, |page| {
        for step in page.chunks(STEP_KEYS) {
            session.client.write_each(batch_of(step.iter().map(|info| &info.key)))?;
            bar.inc(step.len() as u64);
        }
        Ok(())
    });
    result.map_err(|cause| match bar.position() {
        // In an eventual keyspace, a step that fails may still have deleted some of its keys.
        0 if !session.client.is_eventual() => cause,
        done => Failure::Partly {
            cause: cause.into(),
            done: format!("{done} of {total} keys"),
            next: "Run the command again to delete the rest.",
        },
    })
}

/// Asks at the terminal before something is deleted.
pub(crate) fn confirm(keys: &str) -> Result<(), Failure> {
    confirm_to("Delete", "deletion", keys)
}

/// Asks at the terminal before an action, which is named by a capitalized verb and a noun.
pub(crate) fn confirm_to(action: &str, noun: &str, keys: &str) -> Result<(), Failure> {
    let verb: String = action.to_lowercase();
    let refusal = |what: String| Failure::Mistyped {
        what,
        next: Some(format!("Pass --yes to {verb} without confirmation.")),
    };
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(refusal(format!(
            "this would {verb} {keys}, but there is no terminal to ask for confirmation"
        )));
    }
    crate::paste::note_question();
    let mut answer = String::new();
    let asked = write!(io::stderr(), "{action} {keys}? [y/N] ")
        .and_then(|()| io::stdin().read_line(&mut answer));
    match asked.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        true => Ok(()),
        false => Err(refusal(format!("the {noun} was not confirmed"))),
    }
}
