//! The audit: administrative acts, failed logins and refused requests, as JSON lines.
//!
//! A thread writes them, so no request waits for the disk. Anybody can cause refusals, and must not push the acts out
//! of the files that are kept: beyond [`REFUSALS_PER_SECOND`] they are only counted, and the next line has their
//! number.

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, thread};

use kv_types::access::Act;
use serde_json::{Value, json};

use super::Origin;
use super::passwords::locked;
use crate::error::NodeError;
use crate::observe::log_file::{LogFile, Rotation};

const ROTATION: Rotation = Rotation {
    bytes_max: 16 * 1024 * 1024,
    age_max: Duration::from_hours(30 * 24),
    kept_count: 12,
};
const REFUSALS_PER_SECOND: u32 = 50;
/// The most lines that wait to be written.
const WAITING_MAX: usize = 4_096;
/// The most characters of a text in a line.
const TEXT_CHARS_MAX: usize = 512;

/// Set by SIGHUP, which like this flag belongs to the whole process.
static MUST_REOPEN: AtomicBool = AtomicBool::new(false);

/// The way into the file.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    lines: Option<SyncSender<String>>,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    second_began: Option<Instant>,
    refusal_count: u32,
    left_out_count: u64,
}

impl Audit {
    /// Opens the file, if there is to be one.
    ///
    /// # Errors
    /// [`NodeError::File`]. *No data was changed.*
    pub(crate) fn open(path: Option<PathBuf>) -> Result<Self, NodeError> {
        let Some(path) = path else { return Ok(Self::default()) };
        let mut file = LogFile::open(path.clone(), ROTATION)
            .map_err(|source| NodeError::File { path, source })?;
        let (sender, lines) = mpsc::sync_channel::<String>(WAITING_MAX);
        let write = move || {
            for line in lines {
                if MUST_REOPEN.swap(false, Ordering::SeqCst)
                    && let Err(error) = file.reopen()
                {
                    tracing::error!(
                        "cannot reopen the audit log, so it continues in the old file: {error}"
                    );
                }
                // A line that the file does not take goes to standard error.
                _ = file.write_all(line.as_bytes());
            }
        };
        let spawned = thread::Builder::new().name("audit".into()).spawn(write);
        spawned.map_err(|source| NodeError::System { what: "start a thread", source })?;
        Ok(Self { lines: Some(sender), ..Self::default() })
    }

    /// Has the file reopened before the next line, because another program may have moved it.
    pub(crate) fn reopen() {
        MUST_REOPEN.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_on(&self) -> bool {
        self.lines.is_some()
    }

    /// Notes an act, or a refused request.
    pub(crate) fn note(&self, origin: &Origin, Act { user, change, is_refused, error }: Act) {
        let event: &str = if is_refused { "refused" } else { "admin" };
        self.write(origin, event, [("user", user), ("act", change), ("error", error)]);
    }

    pub(super) fn refuse_login(
        &self,
        origin: &Origin,
        user: Option<&String>,
        reason: impl fmt::Display,
    ) {
        self.write(
            origin,
            "login_failed",
            [("user", user.cloned()), ("act", None), ("error", Some(reason.to_string()))],
        );
    }

    /// Notes a connection that has no TLS or the wrong one, also in the log: the cause is mostly a mistake of an
    /// operator.
    pub(crate) fn refuse_connection(&self, origin: &Origin, reason: &str) {
        if self.write(
            origin,
            "connection_refused",
            [("user", None), ("act", None), ("error", Some(reason.to_owned()))],
        ) {
            tracing::warn!("a connection from {} was rejected: {reason}", origin.address);
        }
    }

    /// Returns false if the line is only counted.
    fn write(&self, origin: &Origin, event: &str, texts: [(&str, Option<String>); 3]) -> bool {
        let mut counts = locked(&self.counts);
        if counts.second_began.is_none_or(|began| began.elapsed() >= Duration::from_secs(1)) {
            (counts.second_began, counts.refusal_count) = (Some(Instant::now()), 0);
        }
        counts.refusal_count = counts.refusal_count.saturating_add((event != "admin").into());
        if event != "admin" && counts.refusal_count > REFUSALS_PER_SECOND {
            counts.left_out_count += 1;
            return false;
        }
        let Some(lines) = &self.lines else { return true };
        let mut line: Value = json!({
            "time": humantime::format_rfc3339_millis(SystemTime::now().max(SystemTime::UNIX_EPOCH)).to_string(),
            "event": event,
            "port": origin.port.name(),
            "from": origin.address.to_string(),
            "by_node": origin.is_node,
            "left_out": counts.left_out_count,
        });
        for (name, text) in texts {
            line[name] =
                text.map(|text| text.chars().take(TEXT_CHARS_MAX).collect::<String>()).into();
        }
        counts.left_out_count =
            if lines.try_send(format!("{line}\n")).is_ok() { 0 } else { counts.left_out_count + 1 };
        true
    }
}
