//! The wait for clients that are about to send their next pipelines.
//!
//! Clients that are answered together come back one by one. The first would get a transaction of its own, with all its
//! syncs, while the others wait behind it. So the next transaction waits a moment for as many clients as the last one
//! had. Clients that send at their own pace have come meanwhile, and so have those that did not fit.

use std::time::Duration;

use kv_task::{Runner, TaskId};
use kv_types::planted;
use kv_types::time::Instant;

use crate::mutants::Mutant;
use crate::state::{Shared, State};

/// The fewest clients that are waited for. The transaction of fewer takes hardly longer than the tick of a timer.
const CLIENTS_MIN: usize = 8;
/// The longest wait, also after a transaction that was held up.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// The clients that the next transaction expects.
#[derive(Debug, Default)]
pub(crate) struct Crowd {
    missing: usize,
    until: Instant,
    waiter: Option<TaskId>,
}

impl Crowd {
    /// The crowd after a transaction that has `answered` clients now, while others are `waiting` already.
    pub(crate) fn after(answered: usize, waiting: usize, began_at: Instant, now: Instant) -> Self {
        let missing: usize =
            if answered < CLIENTS_MIN { 0 } else { answered.saturating_sub(waiting) };
        // A wait in vain must cost much less than the transaction that it was to save.
        let wait: Duration = WAIT_MAX.min(now.saturating_since(began_at) / 3);
        Self { missing, until: now + wait, waiter: None }
    }

    pub(crate) fn count_arrival(&mut self, runner: &mut Runner) {
        self.missing = self.missing.saturating_sub(1);
        if let Some(task) = self.waiter.take_if(|_| self.missing == 0) {
            runner.wake(task);
        }
    }
}

/// Waits until a crowd has come, or its time is over. Only the first caller waits: a second serves another user.
pub(crate) async fn gather(shared: &Shared, crowd: fn(&mut State) -> &mut Crowd) {
    let (me, until): (TaskId, Instant) =
        shared.with(|state| (state.runner.current(), crowd(state).until));
    let look = |state: &mut State| {
        let Crowd { missing, waiter, .. } = crowd(state);
        (*missing == 0 || *waiter.get_or_insert(me) != me).then_some(())
    };
    shared.until_at((!planted!(Mutant::CrowdAwaitedForEver)).then_some(until), look).await;
    shared.with(|state| crowd(state).waiter.take_if(|task| *task == me));
}
