//! The async handle.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Call, TxnHandle, TxnOp, parse_endpoints};
use kv_task::answer;
use kv_types::access::Caller;
use kv_types::id::{Address, KeyspaceId, NodeId, Timestamp};
use kv_types::observe::TraceParent;
use kv_types::op::{Expect, Found, Key, Value, WriteOp};
use kv_types::status::Status;
use kv_types::txn::{OutcomeId, TxnOutcome};
use kv_types::wire::{AdminReply, AdminRequest, Context, Levels, MapView, Priority};
use tokio::sync::{OnceCell, Semaphore, mpsc, oneshot};

use crate::access::Options;
use crate::driver::{self, CasResult, Driver, Patience, Reply, Request};
use crate::error::{ClientError, ConnectError};
use crate::leases::guard::Guard;
use crate::runtime;

/// Time limit of a call, unless [`Client::with_deadline`] sets another one: several elections.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// The questions of watches that nodes hold at a time: half of the requests that a connection may have open, so other
/// calls never wait for them. Further watches take turns.
const HOLDS_MAX: usize = 512;

/// A handle to a cluster. Clones share connections, map and session; the background task ends with
/// the last clone.
///
/// A client stays with the first cluster that it reaches, and skips nodes of any other. To use a
/// cluster that has replaced it at the same addresses, connect a new client.
///
/// A call whose future is dropped goes on in the background: a write may still take effect.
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

impl Client {
    /// A client of the cluster that can be found at `endpoints`, with its task on the current
    /// runtime. Nothing is sent before the first call, so this succeeds without a cluster.
    ///
    /// Endpoints are `HOST:PORT`, or lists of them in the notation of [`parse_endpoints`]. An
    /// endpoint that cannot be an address is no error here, but no call can reach a node there.
    ///
    /// # Errors
    /// [`ConnectError`] without endpoints or randomness.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn connect(endpoints: Vec<String>) -> Result<Self, ConnectError> {
        Self::connect_with(endpoints, Options::default())
    }

    /// The same with TLS, or with a login.
    ///
    /// # Errors
    /// As [`Client::connect`]. A wrong login shows at the first call.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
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

    /// The same client with another time limit per call.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// The same client with another rank of its calls at busy nodes.
    #[must_use]
    pub fn with_priority(&self, priority: Priority) -> Self {
        self.with_context(|context| context.priority = priority)
    }

    /// The same client with an id under which nodes log its requests, at the level `debug`.
    #[must_use]
    pub fn with_trace_id(&self, id: u128) -> Self {
        self.with_context(|context| context.trace_id = Some(id))
    }

    /// The same client within a span of the caller. Nodes with `--otlp` record their work below it, if
    /// it is sampled.
    #[must_use]
    pub fn with_trace_parent(&self, parent: TraceParent) -> Self {
        self.with_context(|context| {
            context.trace_id = Some(parent.trace_id);
            context.span_id = parent.is_sampled.then_some(parent.span_id);
        })
    }

    /// The same client with the name of a user, up to 256 bytes, under which nodes log its requests.
    /// The name gives no rights.
    #[must_use]
    pub fn on_behalf_of(&self, user: &str) -> Self {
        self.with_context(|context| context.user = Some(user.to_owned()))
    }

    /// A handle for a server that calls on behalf of others. Its calls end as at their deadline if they wait for a
    /// leader after `time`, or once `has_left` returns true: whoever has given up may send the request again.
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

    /// The value of `key`, with its version; none if the key does not exist. Linearizable.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Found>, ClientError> {
        self.call(Call::Get { key: Key::new(key) }).await.map(answer::found)
    }

    /// Sets `key` to `value`, exactly once, and returns the new version.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Timestamp, ClientError> {
        let op = WriteOp::Put { key: Key::new(key), value: Value::string(value) };
        self.call(Call::Write(op)).await.map(answer::put)
    }

    /// Removes `key`, exactly once, and returns true if the key existed.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`].
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool, ClientError> {
        self.call(Call::Write(WriteOp::Delete { key: Key::new(key) })).await.map(answer::deleted)
    }

    /// Sets `key` to `value` if `expect` holds, decided exactly once.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`]. An expectation that does not hold
    /// is no error.
    pub async fn cas(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        value: impl Into<Bytes>,
    ) -> Result<CasResult, ClientError> {
        let op = WriteOp::Cas { key: Key::new(key), expect, value: Value::string(value) };
        self.call(Call::Write(op)).await.map(driver::cas)
    }

    /// The end of a transaction or batch with an unknown outcome ([`ClientError::outcome_id`]). Any
    /// client may ask, from any process. A transaction that is still undecided is aborted by the
    /// question, so the answer never changes.
    ///
    /// # Errors
    /// [`ClientError`].
    /// [`CallError::OutcomeForgotten`](kv_router::CallError::OutcomeForgotten) means that the
    /// cluster no longer remembers the outcome; after any other error, ask again.
    pub async fn outcome(&self, id: &OutcomeId) -> Result<TxnOutcome, ClientError> {
        self.call(Call::Outcome { id: *id }).await.map(answer::outcome)
    }

    /// Status of the node at `address`, as the node itself sees it.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn status(&self, address: &str) -> Result<Status, ClientError> {
        let address = Address(address.to_owned());
        self.call(Call::Status { address }).await.map(answer::status)
    }

    /// The cluster map, and the leaders as far as the answering node knows them.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.*
    pub async fn map(&self) -> Result<MapView, ClientError> {
        self.call(Call::Map).await.map(answer::map)
    }

    /// Sends an operator's request to the leader of the meta group, to a shard's leader, or to any
    /// node, depending on the request.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`]. Repeating the request does no
    /// harm.
    pub async fn admin(&self, request: AdminRequest) -> Result<AdminReply, ClientError> {
        self.call(Call::Admin(request)).await.map(answer::admin)
    }

    /// The level of the cluster's stored forms, and what its members know.
    ///
    /// # Errors
    /// [`ClientError`]. *Nothing was changed.* A cluster of the first release refuses the request.
    pub async fn levels(&self) -> Result<Levels, ClientError> {
        self.call(Call::Levels).await.map(answer::levels)
    }

    /// Makes the node at `address`, which waits and belongs to no cluster, join the cluster that
    /// can be found at `seeds`. Returns when the node is a member, durably.
    ///
    /// # Errors
    /// [`ClientError`]; see [`ClientError::is_outcome_unknown`]. Repeating the request does no
    /// harm.
    pub async fn join(&self, address: &str, seeds: Vec<String>) -> Result<NodeId, ClientError> {
        let seeds = seeds.into_iter().map(Address).collect();
        let call = Call::Join { address: Address(address.to_owned()), seeds };
        self.call(call).await.map(answer::joined)
    }

    /// Rolls back a transaction that its user has dropped.
    pub(crate) fn drop_transaction(&self, handle: TxnHandle) {
        // Without the task there is no transaction either.
        let _ = self.dropped.send(handle);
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
        self.ask(|reply| Request::Call { call, time_limit, context, patience, reply }).await?
    }

    /// Sends a request to the task, and returns its reply.
    pub(crate) async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> Request,
    ) -> Result<T, ClientError> {
        let (reply, receiver) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| ClientError::Closed)?;
        receiver.await.map_err(|_| ClientError::Closed)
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
