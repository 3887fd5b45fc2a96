//! The client as the [`Store`] of features that also run in the simulator.

use std::any::Any;
use std::time::{Duration, SystemTime};

use kv_router::{Answer, Call, CallError, TxnHandle, TxnOptions};
use kv_task::{Handle, Store, StoreError, race};
use kv_types::access::Caller;
use kv_types::time::Instant;
use kv_types::txn::Age;
use tokio::sync::oneshot;

use crate::client::Client;
use crate::driver::Request;
use crate::error::ClientError;
use crate::runtime;

impl Client {
    /// The same client for bulk work: as a [`Store`], it slows down under a rate limit instead of failing.
    #[doc(hidden)]
    #[must_use]
    pub fn paced(&self) -> Self {
        let mut client: Self = self.clone();
        client.waits_for_limits = true;
        client
    }
}

impl Store for Client {
    type Error = ClientError;

    async fn call(&self, call: Call) -> Result<Answer, ClientError> {
        if matches!(&call, Call::Changes(_, question) if question.until.is_none()) {
            // A task of its own, so that a watch which is not being read keeps no turn.
            let client: Self = self.clone();
            let held =
                async move { (client.shared.holds.acquire().await, client.send(call).await).1 };
            return runtime::spawn(held).await.map_err(|_| ClientError::Closed)?;
        }
        // A scheduled backup must save all users, and every release shows them to a node but not to its upkeep.
        if matches!(call, Call::Access) && self.context.caller == Some(Caller::Upkeep) {
            return self.calling_as(Caller::Node).send(call).await;
        }
        // A rejected step ends its transaction, and the router paces those itself.
        if !self.waits_for_limits || matches!(call, Call::Txn { .. }) {
            // The keyspace of the handle does not apply, so that a call means the same in every store.
            return self.send(call).await;
        }
        loop {
            let result: Result<Answer, ClientError> = self.send(call.clone()).await;
            match result.as_ref().err().and_then(ClientError::retry_after) {
                Some(wait) => runtime::sleep(wait).await,
                None => return result,
            }
        }
    }

    async fn begin(&self, age: Age) -> Result<TxnHandle, ClientError> {
        self.begin_with(TxnOptions::new(age)).await
    }

    async fn begin_with(&self, options: TxnOptions) -> Result<TxnHandle, ClientError> {
        self.ask(|reply| Request::Begin { options, reply }).await
    }

    fn unix_time(&self) -> Duration {
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    fn abandon(&self, txn: TxnHandle) {
        self.drop_transaction(txn);
    }

    fn now(&self) -> Instant {
        Instant::ZERO + runtime::uptime()
    }

    async fn sleep(&self, time: Duration) {
        runtime::sleep(time).await;
    }
}

impl Handle for Client {
    fn time_limit(&self) -> Duration {
        self.deadline()
    }

    fn with_time_limit(&self, time_limit: Duration) -> Self {
        self.with_deadline(time_limit)
    }

    fn quorum(&self) -> Option<u32> {
        self.quorum
    }

    fn draw(&self) -> u64 {
        runtime::draw()
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Box<dyn Any + Send + Sync> {
        let (owner, dropped) = oneshot::channel::<()>();
        runtime::Spawner::current().spawn(race(async { _ = dropped.await }, work));
        Box::new(owner)
    }
}

impl StoreError for ClientError {
    fn call_error(&self) -> Option<&CallError> {
        if let Self::Call { call, .. } = self { Some(call) } else { None }
    }

    /// `AdminUnknown` says "may have taken effect, and is safe to repeat". If the
    /// cause persists, the repeated operation reports it.
    fn after_change(self) -> Self {
        match self {
            // An error with a kind, such as a duplicate or an ended lease, means that the change is gone again.
            Self::Call { connections, .. } if self.kind().is_none() => {
                Self::Call { call: CallError::AdminUnknown, connections }
            }
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_router::TxnOp;

    use super::*;

    /// Knows only the trait. A transaction without steps needs no node.
    async fn use_store(store: &impl Store) {
        let (began_at, pause) = (store.now(), Duration::from_millis(5));
        store.sleep(pause).await;
        assert!(store.now() >= began_at + pause);
        let txn: TxnHandle = store.begin(Age(1)).await.expect("the store runs");
        let roll_back = || store.call(Call::Txn { txn, op: TxnOp::Rollback });
        assert_eq!(roll_back().await.expect("the transaction is open"), Answer::RolledBack);
        let error = roll_back().await.expect_err("the transaction has ended");
        assert_eq!(error.call_error(), Some(&CallError::NoTransaction));
    }

    #[tokio::test]
    async fn a_client_is_a_store() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let endpoint: String = silent.local_addr().expect("it is bound").to_string();
        use_store(&Client::connect(vec![endpoint]).expect("there is an endpoint")).await;
    }
}
