//! Eventual keyspaces: their own calls, and the form that the usual ones take there.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{answer, catalog};
use kv_types::eventual::{Action, Effect, KeyspaceStatus, Reply, Subject, Token};
use kv_types::id::{Address, KeyspaceId, Timestamp};
use kv_types::keyspace::{Catalog, DEFAULT_NAME};
use kv_types::op::{Found, Key, Value, WriteOp, WriteResult};
use kv_types::values::{Done, ErrorKind, KeyOp, Lifetime, Only, Op, Output, StringOp, ValueError};

use crate::runtime::{self, sleep};
use crate::{Client, ClientError, driver};

/// The time for which the majority is waited for, before the catalog of any node will do.
const CATALOG_PATIENCE: Duration = Duration::from_millis(200);
/// The time in which a node must tell its share.
const STATUS_PATIENCE: Duration = Duration::from_secs(2);
/// The bit of a snapshot that stands for the present. The other bits keep snapshots apart.
const PRESENT: u64 = 1 << 63;

/// The concurrently written values of a key, returned by [`Client::siblings`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Siblings {
    /// The distinct values in byte order. Empty if the key does not exist.
    pub values: Vec<Bytes>,
    /// The token to pass to [`Client::resolve`] to replace exactly these values.
    pub token: Token,
}

fn invalid(text: &str) -> ClientError {
    ClientError::of_value(ValueError { kind: ErrorKind::Invalid, text: text.into() })
}

/// # Eventually consistent keyspaces
impl Client {
    /// Returns whether this client's keyspace is eventually consistent.
    ///
    /// A keyspace created with [`Setting::Replicas`](crate::Setting::Replicas) accepts reads and writes without a
    /// majority, and its replicas converge in the background. It rejects transactions, batches, lists and conditional
    /// writes. The last write wins, unless the keyspace keeps [siblings](Client::siblings).
    pub fn is_eventual(&self) -> bool {
        self.keyspace.is_eventual()
    }

    /// Returns a client whose single-key reads and writes need `count` nodes, overriding the R and W of an eventual
    /// keyspace. It has no effect on strict keyspaces.
    #[must_use]
    pub fn with_quorum(&self, count: u32) -> Self {
        let mut client = self.clone();
        client.quorum = Some(count);
        client
    }

    /// Returns a client that sends requests for eventual keyspaces to the node at `address`, such as a nearby one, for
    /// as long as that node responds. It has no effect on strict keyspaces.
    #[must_use]
    pub fn through(&self, address: &str) -> Self {
        let mut client = self.clone();
        client.near = Some(address.into());
        client
    }

    /// Reads all concurrently written values of a key. Merge them, then call [`Client::resolve`].
    ///
    /// ```no_run
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// use kv_client::Setting;
    ///
    /// client.create_keyspace("carts", &[Setting::Replicas(Some(3)), Setting::Siblings]).await?;
    /// let carts = client.keyspace("carts").await?;
    /// carts.put("ann", "milk").await?;
    /// carts.put("ann", "tea").await?;
    /// let seen = carts.siblings("ann").await?;
    /// let merged: Vec<u8> = seen.values.join(&b',');
    /// carts.resolve("ann", seen.token, Some(merged.into())).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the keyspace does not keep siblings, or if the read quorum cannot be reached.
    pub async fn siblings(&self, key: impl Into<Bytes>) -> Result<Siblings, ClientError> {
        match self.act(Key::new(key), Action::Siblings).await? {
            Effect { output: Output::Items(values), token: Some(token), .. } => {
                Ok(Siblings { values, token })
            }
            effect => unreachable!("{effect:?} are no siblings"),
        }
    }

    /// Replaces the siblings that `token` covers with `value`, or deletes them if it is `None`. Later writes are kept.
    ///
    /// # Errors
    /// Fails if the write quorum cannot be reached. If [`ClientError::is_outcome_unknown`] is true, the change may have
    /// been applied.
    pub async fn resolve(
        &self,
        key: impl Into<Bytes>,
        token: Token,
        value: Option<Bytes>,
    ) -> Result<(), ClientError> {
        self.act(Key::new(key), Action::Resolve(token, value)).await.map(drop)
    }

    /// Reports how far the replicas of an eventual keyspace have converged. This works without a majority.
    ///
    /// # Errors
    /// Fails if the keyspace does not exist or is strict.
    pub async fn keyspace_status(&self, name: &str) -> Result<KeyspaceStatus, ClientError> {
        let catalog = self.catalog_with(name).await?;
        let id = match name {
            DEFAULT_NAME => KeyspaceId::DEFAULT,
            _ => catalog.named(name).map_err(ClientError::of_value)?.id,
        };
        if !id.is_eventual() {
            return Err(invalid("the keyspace is strict, so its replicas never differ"));
        }
        let members = self.map().await?.map.members;
        let answers = catalog::holdings(&self.with_deadline(STATUS_PATIENCE), &members, id).await;
        Ok(KeyspaceStatus::new(&catalog, id, &answers))
    }

    /// The newest catalog; without a majority that of any node, if it has this eventual keyspace.
    pub(crate) async fn catalog_with(&self, name: &str) -> Result<Arc<Catalog>, ClientError> {
        let local = async {
            sleep(CATALOG_PATIENCE).await;
            let Reply::Catalog(catalog) =
                answer::eventual(self.send(Call::LocalCatalog).await.ok()?)
            else {
                return None;
            };
            catalog.named(name).is_ok_and(|it| it.id.is_eventual()).then_some(catalog)
        };
        tokio::select! {
            biased;
            newest = self.keyspaces() => Ok(newest?.catalog.into()),
            Some(catalog) = local => Ok(catalog),
        }
    }

    /// The timestamp of a snapshot that reads whatever is there at the time of each read.
    pub(crate) fn present() -> Timestamp {
        Timestamp(PRESENT | runtime::draw())
    }

    async fn act(&self, key: Key, action: Action) -> Result<Effect, ClientError> {
        let subject = Subject::Key {
            key: Key { keyspace: self.keyspace, ..key },
            action,
            quorum: self.quorum,
        };
        let call =
            Call::Eventual(subject.into(), self.near.as_deref().map(|it| Address(it.into())));
        match answer::eventual(self.send(call).await?) {
            Reply::Served(served) => Ok(served.effect),
            reply => unreachable!("{reply:?} answers no action"),
        }
    }

    /// Sets a string with a TTL in an eventual keyspace, and returns its version.
    #[doc(hidden)]
    pub async fn put_eventual_expiring(
        &self,
        key: Bytes,
        value: Bytes,
        expiry: kv_types::values::Expiry,
    ) -> Result<Timestamp, ClientError> {
        let put = Op::String(StringOp::Set(value, Only::Always, Lifetime::Until(expiry)));
        Ok(self.act(Key::new(key), Action::Run(put)).await?.version)
    }

    /// Carries out a call in an eventual keyspace, and answers as a strict one would.
    pub(crate) async fn call_eventual(&self, call: Call) -> driver::Reply {
        let run = |key: Key, op: Op| self.act(key, Action::Run(op));
        Ok(match call {
            Call::GetAt { at, .. }
            | Call::ScanAt { at, .. }
            | Call::ListAt { at, .. }
            | Call::Run { at: Some(at), .. }
                if at.0 < PRESENT =>
            {
                return Err(invalid("an eventual keyspace does not keep earlier versions"));
            }
            Call::Get { key } | Call::GetReplica { key, .. } | Call::GetAt { key, .. } => {
                match run(key, Op::String(StringOp::Get)).await? {
                    Effect { output: Output::Bytes(value), version, .. } => {
                        Answer::Got(Some(Found { version, value: Value::String(value) }))
                    }
                    _ => Answer::Got(None),
                }
            }
            Call::Write(WriteOp::Put { key, value: Value::String(value) }) => {
                let put = Op::String(StringOp::Set(value, Only::Always, Lifetime::Default));
                Answer::Written(WriteResult::Put { version: run(key, put).await?.version })
            }
            Call::Write(WriteOp::Delete { key }) => Answer::Written(WriteResult::Delete {
                existed: run(key, Op::Key(KeyOp::Delete)).await?.output == true.into(),
            }),
            Call::Write(_) => return Err(ClientError::of_value(Action::cannot_merge())),
            Call::Run { op, at: Some(_), .. } if op.is_update() => {
                return Err(invalid("a snapshot is read-only"));
            }
            Call::Run { key, op, .. } => {
                Answer::Done(Done { moment: None, result: Ok(run(key, *op).await?.output) }.into())
            }
            // The nodes refuse a transaction with such a key, and so end all of it.
            other => self.send(other).await?,
        })
    }
}
