//! The progress bars and warnings of a restore.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use indicatif::ProgressBar;
use kv_transfer::job::{Event, Stage};

use crate::output::warn;
use crate::progress;
use crate::session::Session;

/// A bar reads the clock at each step, which would be a good part of the work on a small record.
const STEP_RECORDS: u64 = 256;

/// How far a restore has come.
#[derive(Default)]
pub(super) struct State {
    pub(super) stage: Option<Stage>,
    /// The records that were sent to the cluster.
    pub(super) loaded_count: u64,
    checked_count: u64,
    count: u64,
    bar: Option<ProgressBar>,
}

#[derive(Default)]
pub(super) struct Stages(Mutex<State>);

impl Stages {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the bar, so that something else can be printed.
    pub(super) fn clear(&self) {
        self.state().bar = None;
    }

    pub(super) fn show(&self, session: &Session, event: Event<'_>) {
        let state: &mut State = &mut self.state();
        match (event, &state.bar) {
            (Event::Begin(stage), _) => state.begin(session, stage),
            (Event::Record, bar) => {
                state.count += 1;
                state.loaded_count += u64::from(state.stage == Some(Stage::Loading));
                state.checked_count += u64::from(state.stage == Some(Stage::Checking));
                if let Some(bar) = bar.as_ref().filter(|_| state.count % STEP_RECORDS == 1) {
                    bar.set_position(state.count);
                }
            }
            (Event::Indexed(build), Some(bar)) => {
                bar.set_length(build.key_count);
                bar.set_position(build.keys_done);
            }
            (Event::Warning(text), Some(bar)) => bar.suspend(|| warn(session, text)),
            (Event::Warning(text), None) => warn(session, text),
            _ => {}
        }
    }
}

impl State {
    fn begin(&mut self, session: &Session, stage: Stage) {
        self.stage = Some(stage);
        self.bar = None;
        self.count = 0;
        let (label, total) = match stage {
            Stage::Waiting => return session.remark("waiting for the source's last changes"),
            Stage::Checking => ("records checked", None),
            Stage::Comparing => ("records compared with the existing keys", None),
            Stage::Loading => (
                "records",
                Some(std::mem::take(&mut self.checked_count)).filter(|count| *count > 0),
            ),
            Stage::Counting => ("records left, counting the keys", None),
            Stage::Indexing => ("keys indexed", Some(0)),
            _ => return,
        };
        let bar = progress::bar(session.style.format, label, total);
        if !bar.is_hidden() {
            bar.enable_steady_tick(Duration::from_secs(1));
        }
        self.bar = Some(bar);
    }
}
