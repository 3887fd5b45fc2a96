//! `kv undelete`.

use std::io::Write;
use std::os::unix::ffi::OsStringExt as _;

use kv_client::{Client, ClientError, KeyRange, Timestamp};
use kv_router::CallError;
use kv_task::StoreError as _;
use kv_transfer::record::quoted;
use kv_transfer::{Undelete, Undeleted};
use kv_types::wire::Refusal;
use serde_json::json;

use super::delete::confirm_to;
use super::list::explain_star;
use crate::args::UndeleteArgs;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{counted, text_of};
use crate::preflight::Permissions;
use crate::session::Session;
use crate::{at, progress};

/// The number of keys that the preview names.
const PREVIEW_KEYS: u64 = 10;

pub(crate) fn undelete(
    session: &Session,
    args: UndeleteArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    let (cluster, prefix, at) =
        (session.cluster(), args.prefix.into_vec(), args.at.in_cluster(session)?);
    let range: KeyRange = KeyRange::prefix(prefix.clone()).within(session.client.keyspace_id());
    let undelete = session.client.wait(Undelete::begin(&cluster, range, at)).map_err(explain)?;
    let result = preview(session, &undelete, at, args.yes)
        .and_then(|total| Ok((total, write(session, &undelete, total)?)));
    session.client.wait(undelete.end());
    let (total, Undeleted { count, duplicate_count, first_duplicate, .. }) = result?;
    explain_star(session, &prefix, total);
    let mut text: String =
        format!("restored {} as of {}", counted(count, "key"), at::shown_in_cluster(session, at));
    let skipped_count: u64 = total.saturating_sub(count + duplicate_count);
    if skipped_count > 0 {
        text += &format!("; skipped {skipped_count} that had been written again");
    }
    if let Some(key) = first_duplicate {
        text += &format!(
            "; {duplicate_count} not restored because of a unique index, such as {}",
            quoted(&key)
        );
    }
    let answer = json!({
        "restored": count, "skipped": skipped_count, "duplicates": duplicate_count, "version": text_of(at),
    });
    session.style.print(&text, &answer, out)?;
    Ok(ExitCode::of(total > 0 && duplicate_count == 0))
}

/// Describes a failure before the first write in the terms of this command.
fn explain(error: ClientError) -> Failure {
    let (what, next): (String, &str) = match error.call_error() {
        Some(CallError::Refused(Refusal::SnapshotTooOld { oldest, .. })) => (
            format!("versions before {} are no longer retained", at::shown(*oldest)),
            "Choose a later --at, or use a backup with 'kv restore --only NAME --into NEW'.",
        ),
        Some(CallError::Refused(refusal)) if refusal.is_denial() => {
            (refusal.to_string(), "Run 'kv undelete' as an administrator.")
        }
        _ => return error.into(),
    };
    Failure::Mistyped { what, next: Some(next.into()) }
}

/// Counts the keys, checks the permissions, and asks.
fn preview(
    session: &Session,
    undelete: &Undelete<'_, Client>,
    at: Timestamp,
    is_sure: bool,
) -> Result<u64, Failure> {
    let (permissions, mut total, mut denial) =
        (Permissions::fetch(session)?, 0_u64, None::<Failure>);
    let expired_count: u64 = session
        .client
        .wait(undelete.preview(|key| {
            denial = denial.take().or_else(|| permissions.check_write(key).err());
            total += 1;
            if total <= PREVIEW_KEYS && !is_sure {
                session.remark(&format!("  {}", quoted(&key.bytes)));
            }
        }))
        .map_err(explain)?;
    denial.map_or(Ok(()), Err)?;
    if expired_count > 0 {
        let keys: String = counted(expired_count, "key");
        let advice: &str = "if a TTL was extended before the delete, choose a later --at";
        crate::output::warn(
            session,
            &format!("skipping {keys} whose TTL as of that time has run out; {advice}"),
        );
    }
    if total > 0 && !is_sure {
        confirm_to(
            "Restore",
            "restore",
            &format!(
                "{} as of {}",
                counted(total, "deleted key"),
                at::shown_in_cluster(session, at)
            ),
        )?;
    }
    Ok(total)
}

fn write(
    session: &Session,
    undelete: &Undelete<'_, Client>,
    total: u64,
) -> Result<Undeleted, Failure> {
    let (bar, mut done) =
        (progress::bar(session.style.format, "keys restored", Some(total)), Undeleted::default());
    let result = session.client.wait(undelete.run(|progress| {
        bar.set_position(progress.count);
        done.clone_from(progress);
    }));
    result.map_err(|cause| {
        Failure::from(cause).after(
            format!("{} of {total} keys", done.count),
            "Run the command again for the same time to restore the rest.",
        )
    })?;
    Ok(done)
}
