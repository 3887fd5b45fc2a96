//! The ways in which the operation of a handle is carried out.

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use kv_router::{Call, TxnHandle, TxnOp};
use kv_types::id::Timestamp;
use kv_types::op::Key;
use kv_types::values::{Compound, Next, Op, Output};

use super::answers::FromOutput;
use crate::transaction::Attempts;
use crate::{Client, ClientError, Snapshot, Transaction, driver};

/// A typed operation that has not been executed yet. Build one with [`Plan`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a request does nothing until it is run, or added to a batch"]
pub struct Request(pub(crate) Task);

/// The content of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    One(Key, Op),
    Several(Box<Compound>),
}

impl Request {
    /// Returns the approximate size of the request's values in bytes, or 0 for an operation on several keys.
    pub fn size(&self) -> usize {
        let Task::One(_, op) = &self.0 else { return 0 };
        kv_types::codec::encoded_bytes(op)
    }

    /// Returns whether the request may modify a key.
    pub fn is_update(&self) -> bool {
        match &self.0 {
            Task::One(_, op) => op.is_update(),
            Task::Several(compound) => compound.is_update(),
        }
    }
}

/// Determines how a handle executes operations and what its methods return.
///
/// A method declared to return `R::Reply<T>` returns a future of `Result<T, ClientError>` with [`Async`], that `Result`
/// itself with [`Blocking`], and a [`Request`] with [`Plan`].
pub trait Runner {
    /// The return type of a method whose result is `T`.
    type Reply<T: 'static>;

    /// Starts a request. `convert` turns its output into the result of the method.
    fn start<T: 'static>(&self, request: Request, convert: fn(Output) -> T) -> Self::Reply<T>;
}

/// The runner of the async client: methods return a future of a `Result`.
#[derive(Clone, Debug)]
pub struct Async<'a> {
    client: Client,
    scope: Scope,
    /// A handle of a transaction borrows it, because a transaction takes one step at a time.
    borrow: PhantomData<&'a mut ()>,
}

/// The runner of the blocking client: methods block and return a `Result`.
#[derive(Clone, Debug)]
pub struct Blocking<'a>(pub(crate) Async<'a>, pub(crate) tokio::runtime::Handle);

/// Builds a [`Request`] for a batch without executing it, as in `Plan.list("jobs").push_back(["mail"])`.
#[derive(Clone, Copy, Debug)]
pub struct Plan;

/// The state that operations see.
#[derive(Clone, Debug)]
enum Scope {
    /// The newest one.
    Alone,
    /// That of a timestamp.
    At(Timestamp),
    /// That of a transaction, with its mark of an abort and the keys that it has updated.
    Txn(TxnHandle, Arc<AtomicBool>, Arc<Mutex<BTreeSet<Bytes>>>),
}

impl Async<'_> {
    fn new(client: Client, scope: Scope) -> Self {
        Self { client, scope, borrow: PhantomData }
    }

    async fn carry_out(self, task: Task) -> Result<Output, ClientError> {
        match (task, &self.scope) {
            (Task::One(key, op), _) => self.step(key, vec![op]).await,
            (Task::Several(compound), Scope::At(_) | Scope::Txn(..)) => self.steps(*compound).await,
            (Task::Several(compound), Scope::Alone) if !compound.is_update() => {
                self.client.begin_read_only().await?.runner().steps(*compound).await
            }
            (Task::Several(compound), Scope::Alone) => {
                let mut attempts = Attempts::new(&self.client, u32::MAX);
                loop {
                    let mut txn = self.client.attempt(&attempts).await?;
                    let result = match txn.runner().steps(Compound::clone(&compound)).await {
                        Ok(output) => txn.commit_once().await.map(|_| output),
                        Err(error) => Err(error),
                    };
                    if let Some(output) = attempts.settle(txn, result).await? {
                        return Ok(output);
                    }
                }
            }
        }
    }

    async fn steps(&self, mut compound: Compound) -> Result<Output, ClientError> {
        let mut last = Output::None;
        loop {
            match compound.next(last).map_err(ClientError::of_value)? {
                Next::Run(key, ops) => last = self.step(key, ops).await?,
                Next::Done(output) => return Ok(output),
            }
        }
    }

    /// Runs operations on a key. Only transactions take several at a time; those of a compound begin
    /// with an update, which a snapshot refuses.
    pub(crate) async fn step(&self, key: Key, mut ops: Vec<Op>) -> Result<Output, ClientError> {
        ops.iter().try_for_each(Op::check).map_err(ClientError::of_value)?;
        let call = match &self.scope {
            Scope::Alone => Call::Run { key, op: ops.swap_remove(0).into(), at: None },
            Scope::At(at) => Call::Run { key, op: ops.swap_remove(0).into(), at: Some(*at) },
            Scope::Txn(txn, _, updated) => {
                if ops.iter().any(Op::is_update) {
                    updated
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .insert(key.bytes.clone());
                }
                Call::Txn { txn: *txn, op: TxnOp::Run { key, ops } }
            }
        };
        let reply = self.client.call(call).await;
        if let (Scope::Txn(_, is_aborted, _), Err(error)) = (&self.scope, &reply) {
            is_aborted.fetch_or(error.is_aborted(), Ordering::Relaxed);
        }
        driver::done(reply?)
    }
}

impl Runner for Async<'_> {
    type Reply<T: 'static> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send>>;

    fn start<T: 'static>(&self, request: Request, convert: fn(Output) -> T) -> Self::Reply<T> {
        let runner: Async<'static> = Async::new(self.client.clone(), self.scope.clone());
        Box::pin(async move { runner.carry_out(request.0).await.map(convert) })
    }
}

impl Runner for Blocking<'_> {
    type Reply<T: 'static> = Result<T, ClientError>;

    fn start<T: 'static>(&self, request: Request, convert: fn(Output) -> T) -> Self::Reply<T> {
        self.1.block_on(self.0.start(request, convert))
    }
}

impl Client {
    pub(crate) fn runner(&self) -> Async<'static> {
        Async::new(self.clone(), Scope::Alone)
    }
}

impl Snapshot {
    pub(crate) fn runner(&self) -> Async<'static> {
        Async::new(self.client.clone(), Scope::At(self.timestamp()))
    }
}

impl Transaction {
    pub(crate) fn runner(&mut self) -> Async<'_> {
        Async::new(
            self.client.clone(),
            Scope::Txn(self.handle, Arc::clone(&self.is_aborted), Arc::clone(&self.updated)),
        )
    }
}

impl Plan {
    pub(super) fn runner(self) -> Self {
        self
    }
}

impl Runner for Plan {
    type Reply<T: 'static> = Request;

    fn start<T: 'static>(&self, request: Request, _: fn(Output) -> T) -> Request {
        request
    }
}

/// A key with a runner.
#[derive(Clone, Debug)]
pub(crate) struct Handle<R> {
    runner: R,
    key: Key,
}

impl<R: Runner> Handle<R> {
    pub(crate) fn new(runner: R, key: impl Into<Bytes>) -> Self {
        Self { runner, key: Key::new(key) }
    }

    pub(super) fn one<T: FromOutput>(&self, op: Op) -> R::Reply<T> {
        self.runner.start(Request(Task::One(self.key.clone(), op)), T::from_output)
    }

    /// Runs the compound that `make` returns for this key.
    pub(super) fn several<T: FromOutput>(&self, make: impl FnOnce(Key) -> Compound) -> R::Reply<T> {
        self.runner.start(Request(Task::Several(make(self.key.clone()).into())), T::from_output)
    }
}
