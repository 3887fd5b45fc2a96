//! A client whose writes are all fenced by a lock.
//!
//! The guard applies where calls leave the client, so no kind of write can forget it. A transaction checks the token
//! before it commits, any other write of keys becomes a transaction, and changes that cannot be one are rejected.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use kv_router::{Answer, Call, TxnOp};
use kv_task::answer;
use kv_types::eventual::Subject;
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::keyspace::KeyspaceChange;
use kv_types::op::{Found, Key, WriteOp, WriteResult};
use kv_types::txn::TxnWrite;
use kv_types::values::{ErrorKind, KeyOp, Op, Output};
use kv_types::wire::AdminRequest;

use crate::driver::{self, Reply};
use crate::transaction::Attempts;
use crate::{Client, ClientError, Transaction};

/// Locks, each with a fencing token that must hold it.
#[derive(Debug)]
pub(crate) struct Guard(BTreeSet<(Key, Timestamp)>);

/// # Fenced writes
impl Client {
    /// Returns a handle whose writes commit only while the fencing token `token` holds `lock`, a
    /// [qualified](Client::qualified) name. Otherwise they fail with [`ErrorKind::NotHolder`].
    ///
    /// Guards for different locks add up, and a new token for the same lock replaces the old one.
    /// Writes to eventual keyspaces and administrative changes cannot be fenced, so this handle rejects them.
    /// A [lease](Client::lease) that you create through it is fenced too, and so is lost with the lock.
    #[doc(alias = "fence")]
    #[must_use]
    pub fn with_guard(&self, lock: Key, token: Timestamp) -> Self {
        let mut tokens = self.tokens();
        tokens.retain(|(other, _)| *other != lock);
        tokens.insert((lock, token));
        let mut client: Self = self.clone();
        client.guard = Some(Arc::new(Guard(tokens)));
        client
    }

    /// Replaces no token, because a transaction may already have written under it.
    pub(crate) fn add_guard(&mut self, more: &Guard) {
        let tokens = &self.tokens() | &more.0;
        self.guard = Some(Arc::new(Guard(tokens)));
    }

    fn tokens(&self) -> BTreeSet<(Key, Timestamp)> {
        self.guard.as_ref().map(|guard| guard.0.clone()).unwrap_or_default()
    }

    /// Returns whether this handle comes from [`Client::with_guard`].
    pub fn is_guarded(&self) -> bool {
        self.guard.is_some()
    }
}

impl Guard {
    /// Makes a call of a guarded client. The future is boxed because it makes further calls.
    pub(crate) fn send(
        &self,
        client: &Client,
        call: Call,
    ) -> Pin<Box<dyn Future<Output = Reply> + Send + '_>> {
        // The keys of the call already name their keyspaces, which a client of the default one leaves alone.
        let mut plain: Client = client.clone();
        (plain.guard, plain.keyspace) = (None, KeyspaceId::DEFAULT);
        Box::pin(self.dispatch(plain, call))
    }

    async fn dispatch(&self, client: Client, call: Call) -> Reply {
        match &call {
            Call::Txn { txn, op: TxnOp::Commit } => {
                let rollback = client.roll_back_if_cancelled(*txn);
                let checked = async {
                    for (lock, token) in &self.0 {
                        client.leases().await?.guard(*txn, lock, *token).await?;
                    }
                    Ok(())
                };
                let result = checked.await;
                rollback.disarm();
                if let Err(error) = result {
                    _ = client.send(Call::Txn { txn: *txn, op: TxnOp::Rollback }).await;
                    return Err(error);
                }
            }
            Call::Write(op) => {
                let attempt =
                    |mut txn: Transaction| async { (write(&mut txn, op.clone()).await, txn) };
                return self.transact(&client, attempt).await.map(Answer::Written);
            }
            Call::Run { key, op, at: None } if op.is_update() => {
                let attempt =
                    |mut txn: Transaction| async { (update(&mut txn, key.clone(), op).await, txn) };
                return self.transact(&client, attempt).await;
            }
            Call::WriteBatch { writes, .. } => {
                let attempt =
                    |mut txn: Transaction| async { (write_batch(&mut txn, writes).await, txn) };
                return self.transact(&client, attempt).await;
            }
            Call::Eventual(subject, _) => {
                if matches!(&**subject, Subject::Key { action, .. } if action.is_update()) {
                    return Err(unsupported("writes to an eventual keyspace"));
                }
            }
            // These belong to reads.
            Call::ChangeKeyspace(KeyspaceChange::Hold(_) | KeyspaceChange::Release(_))
            | Call::Admin(AdminRequest::Plan { .. }) => {}
            Call::ChangeKeyspace(_)
            | Call::Admin(_)
            | Call::AddMember { .. }
            | Call::Compact { .. }
            | Call::Join { .. } => {
                return Err(unsupported("changes to keyspaces, indexes, feeds, users or nodes"));
            }
            // No wildcard, so that a new kind of write does not compile until it is guarded.
            Call::Get { .. }
            | Call::GetReplica { .. }
            | Call::GetAt { .. }
            | Call::Run { .. }
            | Call::Txn { .. }
            | Call::ScanAt { .. }
            | Call::ScanTagged(..)
            | Call::GetMany(_)
            | Call::Inspect(..)
            | Call::InspectReplica(..)
            | Call::MapOf(_)
            | Call::ListAt { .. }
            | Call::Select(_)
            | Call::SelectOn(..)
            | Call::Changes(..)
            | Call::Timestamp
            | Call::Outcome { .. }
            | Call::Status { .. }
            | Call::Report { .. }
            | Call::Map
            | Call::Levels
            | Call::Keyspaces
            | Call::LocalCatalog
            | Call::Holdings(..)
            | Call::Meeting(_)
            | Call::Schema
            | Call::Time
            | Call::Access => {}
        }
        client.send(call).await
    }

    /// Runs `attempt` in a guarded transaction until it is not aborted. The attempt must commit it.
    async fn transact<T, F: Future<Output = (Result<T, ClientError>, Transaction)>>(
        &self,
        client: &Client,
        attempt: impl Fn(Transaction) -> F,
    ) -> Result<T, ClientError> {
        let mut guarded: Client = client.clone();
        guarded.add_guard(self);
        let mut attempts = Attempts::new(client, u32::MAX);
        loop {
            let (result, txn) = attempt(guarded.attempt(&attempts).await?).await;
            if let Some(result) = attempts.settle(txn, result).await? {
                return Ok(result);
            }
        }
    }
}

fn unsupported(what: &str) -> ClientError {
    ErrorKind::Invalid
        .because(format!(
            "{what} are not transactional, so a fencing token cannot guard them; omit the guard"
        ))
        .into()
}

async fn write(txn: &mut Transaction, op: WriteOp) -> Result<WriteResult, ClientError> {
    Ok(match op {
        WriteOp::Put { key, value } => {
            txn.call(TxnOp::Put { key, value }).await?;
            WriteResult::Put { version: txn.commit_once().await?.unwrap_or_default() }
        }
        WriteOp::Delete { key } => {
            let count: Output = driver::done(update(txn, key, &Op::Key(KeyOp::Delete)).await?)?;
            WriteResult::Delete { existed: count != Output::Int(0) }
        }
        WriteOp::Cas { key, expect, value } => {
            let found: Option<Found> =
                answer::found(txn.call(TxnOp::GetForUpdate { key: key.clone() }).await?);
            let applied: bool = expect.is_met(found.as_ref());
            if applied {
                txn.call(TxnOp::Put { key, value }).await?;
            }
            let committed: Option<Timestamp> = txn.commit_once().await?;
            WriteResult::Cas {
                applied,
                version: if applied { committed } else { found.map(|old| old.version) },
            }
        }
        WriteOp::Revise { .. } | WriteOp::Etcd { .. } => {
            return Err(unsupported("writes of the etcd API"));
        }
        WriteOp::Update { key, op } => {
            let done = answer::done(update(txn, key, &op).await?);
            done.result.as_ref().map_err(Clone::clone)?;
            WriteResult::Done(done.into())
        }
    })
}

async fn update(txn: &mut Transaction, key: Key, op: &Op) -> Reply {
    let done: Answer = txn.call(TxnOp::Run { key, ops: vec![op.clone()] }).await?;
    txn.commit_once().await.map(|_| done)
}

async fn write_batch(txn: &mut Transaction, writes: &[TxnWrite]) -> Reply {
    for write in writes {
        let key: Key = write.target();
        let step: TxnOp = match (write.script(), write.value.clone()) {
            (Some(script), _) => {
                TxnOp::Run { key, ops: script.steps.into_iter().map(|(_, op)| op).collect() }
            }
            (None, Some(value)) => TxnOp::Put { key, value },
            (None, None) => TxnOp::Delete { key },
        };
        if let Answer::Done(done) = txn.call(step).await? {
            done.result?;
        }
    }
    Ok(Answer::Committed { commit_ts: txn.commit_once().await? })
}
