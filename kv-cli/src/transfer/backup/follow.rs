//! `kv restore --follow`, once the standby has caught up.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use kv_client::values::ErrorKind;
use kv_client::{Client, ClientError, Timestamp};
use kv_task::StoreError as _;
use kv_transfer::job::{Job, POLL_INTERVAL, SILENCE_MAX};
use kv_transfer::{Error, Flaw};
use serde_json::json;

use super::stages::Stages;
use crate::args::RestoreArgs;
use crate::at;
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::output::{text_of, warn};
use crate::session::Session;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const BUCKET_PAUSE: Duration = Duration::from_secs(4);

/// Applies new files until another run takes over. It outlasts outages of the bucket and of the standby.
pub(super) fn follow(
    session: &Session,
    args: &RestoreArgs,
    (mut job, stages): (Job<'_, Client>, &Stages),
    out: &mut dyn Write,
) -> Result<Result<ExitCode, Error<ClientError>>, Failure> {
    let (mut printed, mut printed_at): (Timestamp, Instant) = (Timestamp(0), Instant::now());
    loop {
        stages.clear();
        let position: Timestamp = job.position().unwrap_or_default();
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
        let problem: String = match session.client.wait(job.catch_up()) {
            Ok(()) => {
                // The next file is seconds away, and each listing of a bucket costs money.
                let has_moved: bool = job.position() > Some(position);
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
            Err(Error::Store(error) | Error::Key(_, error))
                if error.kind() == Some(ErrorKind::ReadOnly) =>
            {
                thread::sleep(POLL_INTERVAL);
                continue;
            }
            Err(Error::Store(error) | Error::Key(_, error)) if error.may_pass() => {
                error.to_string()
            }
            Err(Error::NotFollowed) => "some shards are unavailable".into(),
            Err(error) => return Ok(Err(error)),
        };
        warn(session, &format!("retrying: {problem}"));
        thread::sleep(RETRY_INTERVAL);
    }
}
