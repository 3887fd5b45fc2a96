//! `kv restore --follow`, once the standby has caught up.

use std::collections::BTreeMap;
use std::io::{Read as _, Write};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::values::ErrorKind;
use kv_client::{Bytes, Client, ClientError, Timestamp};
use kv_task::StoreError as _;
use kv_transfer::{Archive, ChangeFile, Error, Files, Flaw, Header, Plan, Replay};
use kv_types::id::ClusterId;
use serde_json::json;

use super::replay::{POLL_INTERVAL, SILENCE_MAX};
use super::restore::compare_permissions;
use crate::args::RestoreArgs;
use crate::at;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{text_of, warn};
use crate::session::Session;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const BUCKET_PAUSE: Duration = Duration::from_secs(4);
/// A change file up to this size is read only once, so that losing the backups cannot leave it half applied.
const BUFFERED_BYTES: u64 = 64 << 20;

/// Applies new files until another run takes over. It outlasts outages of the bucket and of the standby.
pub(super) fn follow(
    session: &Session,
    (files, args): (&dyn Files, &RestoreArgs),
    (mut replay, source): (Replay<'_, Client>, ClusterId),
    out: &mut dyn Write,
) -> Result<Result<ExitCode, Error<ClientError>>, Failure> {
    let (mut printed, mut printed_at): (Timestamp, Instant) = (Timestamp(0), Instant::now());
    loop {
        let position: Timestamp = replay.position().unwrap_or_default();
        let time: String = at::shown(position);
        if position > printed {
            session.style.print(
                &format!("standby is at {time}"),
                &json!({ "time": time, "version": text_of(position) }),
                out,
            )?;
            out.flush()?;
            (printed, printed_at) = (position, Instant::now());
        } else if printed_at.elapsed() > SILENCE_MAX {
            warn(
                session,
                &format!(
                    "no change file after {time}; is the source running with --backup-continuous?"
                ),
            );
            printed_at = Instant::now();
        }
        let step = catch_up(session, (files, args), (&mut replay, source));
        let problem: String = match session.client.wait(step) {
            Ok(()) => {
                // The next file is seconds away, and each listing of a bucket costs money.
                let has_moved: bool = replay.position() > Some(position);
                thread::sleep(if has_moved && kv_bucket::is_url(args.location()) {
                    BUCKET_PAUSE
                } else {
                    POLL_INTERVAL
                });
                continue;
            }
            Err(Error::Fenced) => {
                let text: &str = "stopped following: the standby was promoted, or another 'kv restore' has taken over";
                return session.style.print(text, &json!({ "stopped": true }), out).map(Ok);
            }
            Err(Error::Flaw(Flaw(what))) => what,
            // Another run has sealed the keyspaces, which the fence will show, or this run's session has expired.
            Err(Error::Store(error)) if error.kind() == Some(ErrorKind::ReadOnly) => {
                thread::sleep(POLL_INTERVAL);
                continue;
            }
            Err(Error::Store(error)) if error.may_pass() => error.to_string(),
            Err(Error::NotFollowed) => "some shards are unavailable".into(),
            Err(error) => return Ok(Err(error)),
        };
        warn(session, &format!("retrying: {problem}"));
        thread::sleep(RETRY_INTERVAL);
    }
}

/// Applies the files behind the position. If one is missing or corrupt, it takes any other route to the newest point.
async fn catch_up(
    session: &Session,
    (files, args): (&dyn Files, &RestoreArgs),
    (replay, source): (&mut Replay<'_, Client>, ClusterId),
) -> Result<(), Error<ClientError>> {
    replay.check_fence().await?;
    // The source may have restricted access since the standby began.
    let check_access = async |header: &Header| match Plan::of::<ClientError>(header, None, None) {
        Ok(plan) => compare_permissions(session, args, header, &plan).await.map(drop),
        Err(_) => Ok(()),
    };
    let mut is_blocked: bool = replay.position().is_none();
    if let Some(position) = replay.position() {
        let run = ChangeFile::between(files, args.location(), position, Timestamp::MAX);
        is_blocked = run.is_err();
        for file in run.unwrap_or_default() {
            let buffer: Option<BTreeMap<PathBuf, Bytes>> = buffered(files, &file);
            let files: &dyn Files = buffer.as_ref().map_or(files, |buffer| buffer);
            // Half of a corrupt file would leave no snapshot to promote.
            let Ok(header) = file.verify(files, source) else {
                is_blocked = true;
                break;
            };
            check_access(&header).await?;
            replay.apply(files, &file, &|| {}).await?;
        }
    }
    if !is_blocked {
        return Ok(());
    }
    let point = Archive::open(files, args.location())?.find(files, Timestamp::MAX)?;
    // The location may have been emptied, or given to another cluster.
    if point.header.cluster != source || replay.position() > Some(point.header.at) {
        return Err(Flaw::of(
            args.location(),
            "it no longer has the backups that this standby follows",
        )
        .into());
    }
    check_access(&point.header).await?;
    replay.advance(files, args.location(), &point, || {}).await
}

fn buffered(files: &dyn Files, file: &ChangeFile) -> Option<BTreeMap<PathBuf, Bytes>> {
    let mut content: Vec<u8> = Vec::new();
    let size: usize =
        files.open(&file.path).ok()?.take(BUFFERED_BYTES).read_to_end(&mut content).ok()?;
    ((size as u64) < BUFFERED_BYTES).then(|| [(file.path.clone(), content.into())].into())
}
