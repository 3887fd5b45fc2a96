//! The thread that owns the applied state.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use kv_core::storage::StorageRequest;
use kv_storage::UnknownVersion;
use kv_storage::engine::Engine;
use kv_storage::lsm::TreeError;
use kv_storage::scrub::SCRUB_BYTES;

use super::pace::Pace;
use super::reads::{EngineWork, LOOK_INTERVAL, Reads};
use super::{Answers, Replies, SPACE_INTERVAL, answer, stop};
use crate::error::ExitCode;
use crate::replies::Room;

/// Pause between two steps of background work while no requests arrive.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// Number of reads in a row that may delay a step.
const READS_PER_STEP: usize = 256;

/// The rest after a step that could have waited, as a multiple of its length, while clients are active.
const REST_FACTOR: u32 = 12;
/// The longest such rest, and the time for which clients count as active after a request.
const REST_MAX: Duration = Duration::from_millis(100);

/// Runs the engine's thread, which ends when the executor's end is gone.
pub(super) fn run(
    mut engine: Engine,
    mut pace: Pace,
    room: Arc<Room>,
    waiting: &Receiver<Vec<EngineWork>>,
    replies: &Replies,
) {
    engine.scrub_from(pace.position());
    let mut reads = Reads::new(room);
    // True if reads that waited for room can be served at once.
    let mut is_behind = false;
    // Reads since the last step.
    let mut read_count = 0;
    let (mut asked_at, mut rest_until) = (Instant::now(), Instant::now());
    loop {
        // Reads that can be served come first; then a full disk, which must be checked for space;
        // then the engine's own work.
        let patience = if is_behind {
            Duration::ZERO
        } else if engine.is_full() {
            SPACE_INTERVAL.min(pace.patience())
        } else if engine.is_work_due() {
            STEP_PAUSE
        } else {
            pace.patience()
        };
        let patience = if reads.is_empty() { patience } else { patience.min(LOOK_INTERVAL) };
        let work = match waiting.recv_timeout(patience) {
            Ok(work) => work,
            Err(RecvTimeoutError::Timeout) => Vec::new(),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let only_reads = work.iter().all(|work| only_reads(&work.request));
        let mut answers = Answers::default();
        reads.serve(&mut engine, &mut answers);
        work.into_iter().for_each(|work| reads.carry_out(&mut engine, work, &mut answers));
        is_behind = reads.look_for_room();
        if let Some(version) = engine.unknown_version() {
            refuse(version);
        }
        let answer_count = answers.replies.len();
        if answer_count > 0 {
            // An executor that has gone needs no answer.
            let _ = replies.send(answers);
        }
        read_count += answer_count;
        // Clients wait for reads, so these delay a step of background work, but not for ever: what
        // was applied must reach the disk.
        let is_step_put_off = answer_count > 0 && only_reads && read_count < READS_PER_STEP;
        let (now, can_wait) = (Instant::now(), engine.can_work_wait());
        if answer_count > 0 {
            asked_at = now;
        }
        if !(is_step_put_off || can_wait && now < rest_until) {
            read_count = 0;
            answer(replies, engine.work().unwrap_or_else(|error| end(&error)));
            if can_wait && now < asked_at + REST_MAX {
                rest_until = now + (now.elapsed() * REST_FACTOR).min(REST_MAX);
            }
        }
        if pace.patience().is_zero() {
            let reply = pace.note(engine.scrub(SCRUB_BYTES));
            if let Some(version) = engine.unknown_version() {
                refuse(version);
            }
            answer(replies, reply.into_iter().collect());
        }
    }
}

/// Ends the process after a failed step.
fn end(error: &TreeError) -> ! {
    match error {
        TreeError::UnknownVersion(version) => refuse(version),
        error => stop(error),
    }
}

/// Ends the process because of data in a format that this program does not know. The data stay as
/// they are.
fn refuse(version: &UnknownVersion) -> ! {
    tracing::error!(
        "a later version of this program wrote the data, and nothing of them was changed: start the \
         node with that version: {version}"
    );
    std::process::exit(ExitCode::Config as i32)
}

/// Returns true if a request adds nothing that must be brought to the disk.
fn only_reads(request: &StorageRequest) -> bool {
    matches!(
        request,
        StorageRequest::Read(_)
            | StorageRequest::OpenSnapshot { .. }
            | StorageRequest::ReadSnapshot { .. }
            | StorageRequest::CloseSnapshot { .. }
    )
}
