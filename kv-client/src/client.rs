//! The async client: connecting, single keys, and the settings of a handle.
//!
//! All decisions, such as which node to ask and when to retry, are made by [`kv_router::Router`], the code that the
//! simulator tests. A background task drives it, and a [`Client`] is a handle to that task.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, TxnHandle, TxnOp, parse_endpoints};
use kv_task::answer;
use kv_types::access::Caller;
use kv_types::id::{Address, KeyspaceId, Timestamp};
use kv_types::observe::TraceParent;
use kv_types::op::{Expect, Found, Key, Value, WriteOp};
use kv_types::wire::{Context, Priority};
use tokio::sync::{OnceCell, Semaphore, mpsc, oneshot};

use crate::access::Options;
use crate::driver::{self, CasResult, Driver, Patience, Reply, Request};
use crate::error::{ClientError, ConnectError};
use crate::leases::guard::Guard;
use crate::runtime;

/// The default timeout of a call, which is long enough for several leader elections.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// The questions of watches that nodes hold at a time: half of the requests that a connection may have open, so other
/// calls never wait for them. Further watches take turns.
const HOLDS_MAX: usize = 512;

/// An async client of a cluster. The [crate documentation](crate) shows how to use it.
///
/// Clones are cheap, and share their connections. The background task ends when you drop the last clone.
///
/// A client stays with the first cluster that it reaches, and ignores nodes of any other. To use a cluster that has
/// replaced it at the same addresses, connect a new client.
///
/// Dropping the future of a call does not cancel the call, so a write may still take effect.
#[derive(Clone, Debug)]
pub struct Client {
    requests: mpsc::Sender<Request>,
    /// Transactions that their users have dropped. The queue is unbounded, since a drop cannot
    /// wait. Each transaction was begun through `requests`, which limits their number.
    dropped: mpsc::UnboundedSender<TxnHandle>,
    deadline: Duration,
    pub(crate) context: Arc<Context>,
    patience: Option<Patience>,
    /// True if calls as a store wait for a rate limit instead of failing.
    pub(crate) waits_for_limits: bool,
    /// The keyspace of all keys that calls name.
    pub(crate) keyspace: KeyspaceId,
    /// For eventual keyspaces: W and R, and the node to ask first.
    pub(crate) quorum: Option<u32>,
    pub(crate) near: Option<Arc<str>>,
    /// The lock that fences all writes.
    pub(crate) guard: Option<Arc<Guard>>,
    pub(crate) shared: Arc<Shared>,
}

/// The state that all clones of a client have in common beside their task.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The right to have a question of a watch held by a node.
    pub(crate) holds: Semaphore,
    /// The id of `kv.system`, and the number of shards.
    pub(crate) leases: OnceCell<(KeyspaceId, u32)>,
}

/// # Connecting, reading and writing
impl Client {
    /// Creates a client for the cluster at `endpoints`, and spawns its background task on the current runtime.
    ///
    /// Each endpoint is a `HOST:PORT`, or a comma-separated list of them (see [`parse_endpoints`]). The client connects
    /// on the first call, so a wrong or unreachable address is reported there. To check it at startup, call
    /// [`Client::map`].
    ///
    /// # Errors
    /// [`ConnectError::NoEndpoints`] if the list is empty.
    ///
    /// # Panics
    /// If called outside of a tokio runtime.
    #[doc(alias = "new", alias = "open")]
    pub fn connect(endpoints: Vec<String>) -> Result<Self, ConnectError> {
        Self::connect_with(endpoints, Options::default())
    }

    /// Like [`Client::connect`], with TLS or credentials; see [`access`](crate::access) for an example.
    ///
    /// # Errors
    /// Those of [`Client::connect`]. Wrong credentials are reported by the first call.
    ///
    /// # Panics
    /// If called outside of a tokio runtime.
    pub fn connect_with(endpoints: Vec<String>, options: Options) -> Result<Self, ConnectError> {
        runtime::refuse_simulation();
        let (client, driver) = Self::unstarted(endpoints, options)?;
        tokio::spawn(driver.run());
        Ok(client)
    }

    /// A client and its driver, which the caller has to run.
    pub(crate) fn unstarted(
        endpoints: Vec<String>,
        options: Options,
    ) -> Result<(Self, Driver), ConnectError> {
        let endpoints = endpoints.into_iter().flat_map(addresses).collect();
        let (requests, dropped, driver) = Driver::new(endpoints, options)?;
        Ok((
            Self {
                requests,
                dropped,
                deadline: DEADLINE_DEFAULT,
                context: Arc::default(),
                patience: None,
                waits_for_limits: false,
                keyspace: KeyspaceId::DEFAULT,
                quorum: None,
                near: None,
                guard: None,
                shared: Shared { holds: Semaphore::new(HOLDS_MAX), leases: OnceCell::new() }.into(),
            },
            driver,
        ))
    }

    /// Reads the value and version of a key. Returns `None` if the key does not exist. The read is linearizable.
    ///
    /// # Errors
    /// [`ErrorKind::WrongType`](crate::ErrorKind::WrongType) if the key holds a [collection](crate::values).
    /// Also fails if the cluster is unavailable or the read is not permitted.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError> {
        self.call(Call::Get { key: Key::new(key) }).await.map(answer::found)
    }

    /// Writes a value to a key, replacing any value and TTL that it had. Returns the new version.
    ///
    /// The write is durable on a majority of replicas when this returns.
    /// To set a TTL, use [`set_expiring`](crate::values::Text::set_expiring).
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`].
    #[doc(alias = "SET", alias = "insert")]
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Timestamp, ClientError> {
        let op = WriteOp::Put { key: Key::new(key), value: Value::string(value) };
        self.call(Call::Write(op)).await.map(answer::put)
    }

    /// Deletes a key of any type. Returns whether it existed.
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`].
    #[doc(alias = "DEL", alias = "remove")]
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool, ClientError> {
        self.call(Call::Write(WriteOp::Delete { key: Key::new(key) })).await.map(answer::deleted)
    }

    /// Compare-and-swap: writes a value only if the key has the expected value or version, or is absent.
    ///
    /// A mismatch is not an error, so check [`CasResult::applied`].
    ///
    /// ```no_run
    /// use kv_client::Expect;
    ///
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let result = client.cas("username/ann", Expect::Absent, "user/7").await?;
    /// if !result.applied {
    ///     println!("that name is taken");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`].
    #[doc(alias = "compare_and_swap", alias = "SETNX")]
    pub async fn cas(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        value: impl Into<Bytes>,
    ) -> Result<CasResult, ClientError> {
        let op = WriteOp::Cas { key: Key::new(key), expect, value: Value::string(value) };
        self.call(Call::Write(op)).await.map(driver::cas)
    }
}

/// # Timeouts, priority and tracing
///
/// These methods return a handle with one setting changed. It shares the connections of the original.
impl Client {
    /// Sets the timeout of each call, including its retries. The default is [`DEADLINE_DEFAULT`].
    #[doc(alias = "timeout", alias = "with_timeout")]
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// Sets the priority that calls have at an overloaded node.
    #[must_use]
    pub fn with_priority(&self, priority: Priority) -> Self {
        self.with_context(|context| context.priority = priority)
    }

    /// Sets an ID that nodes include when they log these requests, at the `debug` level.
    #[must_use]
    pub fn with_trace_id(&self, id: u128) -> Self {
        self.with_context(|context| context.trace_id = Some(id))
    }

    /// Makes calls part of an OpenTelemetry trace. If it is sampled, nodes with `--otlp` export child spans of
    /// `parent`.
    #[must_use]
    pub fn with_trace_parent(&self, parent: TraceParent) -> Self {
        self.with_context(|context| {
            context.trace_id = Some(parent.trace_id);
            context.span_id = parent.is_sampled.then_some(parent.span_id);
        })
    }

    /// Sets the name of an end user, up to 256 bytes, that nodes log with these requests. It grants no permissions.
    #[must_use]
    pub fn on_behalf_of(&self, user: &str) -> Self {
        self.with_context(|context| context.user = Some(user.to_owned()))
    }

    /// For proxies: stops waiting for a shard's leader after `time`, or once `has_left` returns true.
    ///
    /// The call then ends as if it had timed out. Use `has_left` to report that your own client has disconnected,
    /// because it may send its request again elsewhere.
    #[must_use]
    pub fn with_leader_wait(
        &self,
        time: Duration,
        has_left: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { patience: Some(Patience { time, has_left: Arc::new(has_left) }), ..self.clone() }
    }

    /// For a frontend that shuts down: settles the writes in flight of all handles, and fails later ones.
    #[doc(hidden)]
    pub async fn stop_writing(&self) {
        // A task that has ended has no writes.
        _ = self.ask(|reply| Request::StopWriting { reply }).await;
    }

    /// The same client of a node's port, for the calls of one of its users.
    #[doc(hidden)]
    #[must_use]
    pub fn calling_as(&self, caller: Caller) -> Self {
        self.with_context(|context| context.caller = Some(caller))
    }

    /// For a frontend: the same client, with [`Context::origin`] set.
    #[doc(hidden)]
    #[must_use]
    pub fn with_origin(&self, origin: Option<Arc<str>>) -> Self {
        self.with_context(|context| context.origin = origin)
    }

    /// The same client with the keyspace and the caller of another one.
    #[doc(hidden)]
    #[must_use]
    pub fn acting_like(&self, other: &Self) -> Self {
        Self {
            keyspace: other.keyspace,
            ..self.with_context(|context| {
                context.caller = other.context.caller;
                context.origin.clone_from(&other.context.origin);
            })
        }
    }

    fn with_context(&self, change: impl FnOnce(&mut Context)) -> Self {
        let mut client = self.clone();
        change(Arc::make_mut(&mut client.context));
        client
    }

    /// The time limit per call.
    pub(crate) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Rolls back a transaction that its user has dropped.
    pub(crate) fn drop_transaction(&self, handle: TxnHandle) {
        // Without the task there is no transaction either.
        let _ = self.dropped.send(handle);
    }

    pub(crate) fn roll_back_if_cancelled(&self, handle: TxnHandle) -> RollbackOnDrop<'_> {
        RollbackOnDrop { client: self, handle }
    }

    /// Carries out a call.
    pub(crate) async fn call(&self, mut call: Call) -> Reply {
        if self.keyspace != KeyspaceId::DEFAULT {
            confine(&mut call, self.keyspace);
        }
        // The box keeps the futures of all other calls small.
        if self.is_eventual() {
            Box::pin(self.call_eventual(call)).await
        } else {
            self.send(call).await
        }
    }

    /// Makes a call as it is.
    pub(crate) async fn send(&self, call: Call) -> Reply {
        if let Some(guard) = &self.guard {
            return guard.send(self, call).await;
        }
        let (time_limit, context) = (self.deadline, Arc::clone(&self.context));
        let patience = self.patience.clone();
        // A transaction must not commit an effect that its caller never saw. After a commit or rollback has begun, the
        // caller no longer rolls back, but may be cancelled while the queue is full.
        let (mut until_sent, mut until_answered) = (None, None);
        match &call {
            Call::Txn { txn, op: TxnOp::Commit | TxnOp::Rollback } => {
                until_sent = Some(self.roll_back_if_cancelled(*txn));
            }
            Call::Txn { txn, .. } => until_answered = Some(self.roll_back_if_cancelled(*txn)),
            _ => {}
        }
        let request = |reply| {
            until_sent.into_iter().for_each(RollbackOnDrop::disarm);
            Request::Call { call, time_limit, context, patience, reply }
        };
        let reply = self.ask(request).await;
        until_answered.into_iter().for_each(RollbackOnDrop::disarm);
        reply?
    }

    /// Sends a request to the task, and returns its reply.
    pub(crate) async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, ClientError> {
        let (reply, receiver) = oneshot::channel();
        let slot = self.requests.reserve().await.map_err(|_| ClientError::Closed)?;
        slot.send(request(reply));
        receiver.await.map_err(|_| ClientError::Closed)
    }
}

/// Rolls a transaction back if the future of one of its operations is dropped.
pub(crate) struct RollbackOnDrop<'a> {
    client: &'a Client,
    handle: TxnHandle,
}

impl RollbackOnDrop<'_> {
    pub(crate) fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for RollbackOnDrop<'_> {
    fn drop(&mut self) {
        self.client.drop_transaction(self.handle);
    }
}

/// The addresses in a list. Text that cannot be an address is kept, so that the calls which need it
/// can report the mistake.
fn addresses(list: String) -> Vec<Address> {
    let list = parse_endpoints(&list).unwrap_or_else(|_| vec![list]);
    list.into_iter().map(Address).collect()
}

/// Moves the keys and ranges of a call into a keyspace.
fn confine(call: &mut Call, keyspace: KeyspaceId) {
    match call {
        Call::Get { key }
        | Call::GetReplica { key, .. }
        | Call::GetAt { key, .. }
        | Call::Run { key, .. }
        | Call::Write(WriteOp::Put { key, .. } | WriteOp::Delete { key })
        | Call::Write(
            WriteOp::Cas { key, .. }
            | WriteOp::Update { key, .. }
            | WriteOp::Revise { key, .. }
            | WriteOp::Etcd { key, .. },
        )
        | Call::Txn { op: TxnOp::Get { key } | TxnOp::GetForUpdate { key }, .. }
        | Call::Txn { op: TxnOp::Put { key, .. } | TxnOp::Delete { key }, .. }
        | Call::Txn { op: TxnOp::Run { key, .. } | TxnOp::Remove { key }, .. } => {
            key.keyspace = keyspace
        }
        Call::ScanAt { range, .. }
        | Call::ListAt { range, .. }
        | Call::Txn { op: TxnOp::Scan { range, .. }, .. } => {
            *range = range.clone().within(keyspace)
        }
        Call::GetMany(keys) | Call::Txn { op: TxnOp::Prefetch { keys }, .. } => {
            keys.iter_mut().for_each(|key| key.keyspace = keyspace)
        }
        Call::WriteBatch { writes, .. } => {
            writes.iter_mut().for_each(|write| write.key.keyspace = keyspace)
        }
        Call::Txn {
            op:
                TxnOp::Discard
                | TxnOp::Commit
                | TxnOp::Rollback
                | TxnOp::Select(_)
                | TxnOp::Lock { .. }
                | TxnOp::WriteAll(_)
                | TxnOp::IgnoreExpiry(_),
            ..
        }
        | Call::Timestamp
        | Call::Outcome { .. }
        | Call::Status { .. }
        | Call::Report { .. }
        | Call::Map
        | Call::Admin(_)
        | Call::AddMember { .. }
        | Call::Levels
        | Call::Join { .. }
        | Call::Compact { .. }
        | Call::Eventual(..)
        | Call::LocalCatalog
        | Call::Holdings(..)
        | Call::Meeting(_)
        | Call::Keyspaces
        | Call::Schema
        | Call::Time
        | Call::Access
        | Call::Select(_)
        | Call::SelectOn(..)
        | Call::Changes(..)
        | Call::ScanTagged(..)
        | Call::Inspect(..)
        | Call::InspectReplica(..)
        | Call::MapOf(_)
        | Call::ChangeKeyspace(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_be_lists_as_people_write_them() {
        let check = |list: &str, expected: &[&str]| {
            let expected: Vec<_> = expected.iter().map(|it| Address((*it).to_owned())).collect();
            assert_eq!(addresses(list.to_owned()), expected);
        };
        check("a:1, http://b:2/", &["a:1", "b:2"]);
        check("c", &["c"]);
        check("", &[]);
    }
}
