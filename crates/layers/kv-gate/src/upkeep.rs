//! The store with the permissions of the node, for work that a client causes but may not do itself.

use std::time::Duration;

use kv_router::{Call, CallError, TxnHandle, TxnOp, TxnOptions};
use kv_task::{CallResult, Shared, Store};
use kv_types::access::Caller;
use kv_types::time::Instant;
use kv_types::txn::Age;

use crate::state::State;

/// Makes its calls as [`Caller::Upkeep`]. NB: its futures must be awaited to their end, which frees their answers.
#[derive(Clone)]
pub(crate) struct Upkeep(pub(crate) Shared<State>);

impl Store for Upkeep {
    type Error = CallError;

    fn call(&self, call: Call) -> impl Future<Output = CallResult> {
        let start =
            |state: &mut State| state.runner.start_as(call, state.config.timeout, Caller::Upkeep);
        let id = self.0.with(start);
        self.0.until(move |state| state.runner.take(id))
    }

    fn begin(&self, age: Age) -> impl Future<Output = Result<TxnHandle, CallError>> {
        self.0.begin(age)
    }

    fn begin_with(
        &self,
        options: TxnOptions,
    ) -> impl Future<Output = Result<TxnHandle, CallError>> {
        self.0.begin_with(options)
    }

    fn unix_time(&self) -> Duration {
        self.0.unix_time()
    }

    fn abandon(&self, txn: TxnHandle) {
        self.0.with(|state| {
            let rollback = Call::Txn { txn, op: TxnOp::Rollback };
            let id = state.runner.start_as(rollback, state.config.timeout, Caller::Upkeep);
            state.runner.abandon(id);
        });
    }

    fn now(&self) -> Instant {
        self.0.now()
    }

    fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        self.0.sleep(time)
    }
}
