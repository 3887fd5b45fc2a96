//! Batches, and transactions with conditions, in one call.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kv_router::{Call, TxnOp, check_operations};
use kv_task::answer;
use kv_types::id::Timestamp;
use kv_types::op::{Expect, Found, Key, Value, WriteOp};
use kv_types::txn::TxnWrite;
use kv_types::values::{ErrorKind, Output};

use crate::client::Client;
use crate::driver;
use crate::error::ClientError;
use crate::transaction::{self, Transaction};
use crate::values::{Request, Task};

/// A list of writes for [`Client::write_batch`], which applies them atomically. The last write to a key wins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    writes: Vec<Op>,
}

impl WriteBatch {
    /// An empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> &mut Self {
        self.writes.push(Op::put(key, value));
        self
    }

    /// Removes `key`.
    pub fn delete(&mut self, key: impl Into<Bytes>) -> &mut Self {
        self.writes.push(Op::delete(key));
        self
    }

    /// Adds a typed update, such as an increment, from [`Plan`](crate::values::Plan). If it fails, the whole batch
    /// fails.
    /// A batch with updates needs one request for each of their keys.
    pub fn update(&mut self, request: Request) -> &mut Self {
        self.writes.push(Op::update(request));
        self
    }

    /// Returns the number of writes.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns true if there are no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }
}

/// A condition of [`Client::txn`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The key.
    key: Bytes,
    /// Expected state of the key.
    expect: Expect,
}

impl Compare {
    /// The key exists and holds this value.
    pub fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { key: key.into(), expect: Expect::Value(Value::string(value)) }
    }

    /// The key exists at this version.
    pub fn version(key: impl Into<Bytes>, version: Timestamp) -> Self {
        Self { key: key.into(), expect: Expect::Version(version) }
    }

    /// The key does not exist.
    pub fn absent(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), expect: Expect::Absent }
    }
}

/// One operation in a branch of [`Client::txn`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Op(Action);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Action {
    Step(TxnOp),
    /// A typed operation on several keys.
    Several(Request),
    /// A typed operation whose result is wanted.
    Separate(Request),
}

impl Action {
    fn step(&self) -> Option<&TxnOp> {
        let Self::Step(op) = self else { return None };
        Some(op)
    }
}

impl Op {
    /// [`Op::update`] in a request of its own, so that [`Client::txn_with_outputs`] can return its result.
    #[doc(hidden)]
    pub fn separate(request: Request) -> Self {
        Self(Action::Separate(request))
    }

    /// Reads a key. The read sees what the branch wrote before it.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self(Action::Step(TxnOp::Get { key: Key::new(key) }))
    }

    /// Sets a key.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self(Action::Step(transaction::put_op(key, value)))
    }

    /// Removes a key.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self(Action::Step(TxnOp::Delete { key: Key::new(key) }))
    }

    /// Runs a typed update from [`Plan`](crate::values::Plan). If it fails, the whole transaction fails.
    pub fn update(request: Request) -> Self {
        Self(match request.0 {
            Task::One(key, op) => Action::Step(TxnOp::Run { key, ops: vec![op] }),
            Task::Several(_) => Action::Several(request),
        })
    }

    /// The write, if the operation is a put or a delete.
    fn plain_write(&self) -> Option<TxnWrite> {
        match self.0.step()? {
            TxnOp::Put { key, value } => {
                Some(TxnWrite { key: key.clone(), value: Some(value.clone()) })
            }
            TxnOp::Delete { key } => Some(TxnWrite { key: key.clone(), value: None }),
            _ => None,
        }
    }
}

/// Result of [`Client::txn`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResult {
    /// Whether all conditions held. If so, the `then` branch ran, and otherwise the `otherwise` branch.
    pub is_met: bool,
    /// Results of the gets in that branch, in their order. A value that the branch itself wrote has
    /// the version [`VERSION_BUFFERED`](kv_types::txn::VERSION_BUFFERED).
    pub found: Vec<Option<Found>>,
    /// The version of the writes, or `None` if there were none.
    pub version: Option<Timestamp>,
}

/// Conditions, and the operations of both branches.
#[derive(Debug)]
struct Conditional {
    /// True if a compared key may be no string.
    has_other_types: bool,
    compares: Vec<Compare>,
    then: Vec<Action>,
    otherwise: Vec<Action>,
}

impl Conditional {
    /// Checks that neither branch is too large.
    fn new(compares: Vec<Compare>, then: Vec<Op>, otherwise: Vec<Op>) -> Result<Self, ClientError> {
        let branch = |ops: Vec<Op>| {
            let ops: Vec<_> = ops.into_iter().map(|op| op.0).collect();
            gathered(for_update(ops))
        };
        let this = Self {
            compares,
            then: branch(then),
            otherwise: branch(otherwise),
            has_other_types: false,
        };
        let locks = this.locks();
        for branch in [&this.then, &this.otherwise] {
            check_operations(locks.iter().chain(branch).filter_map(Action::step))
                .map_err(|call| ClientError::Call { call, connections: vec![] })?;
        }
        Ok(this)
    }

    /// Reads of the compared keys, in the order of the keys, so that two transactions of the same
    /// kind do not deadlock. A key that a branch may write is locked for writing at once.
    fn locks(&self) -> Vec<Action> {
        let written: BTreeSet<_> =
            self.then.iter().chain(&self.otherwise).filter_map(written_key).collect();
        let compared: BTreeSet<_> =
            self.compares.iter().map(|it| Key::new(it.key.clone())).collect();
        let lock = |key: Key| match written.contains(&key) {
            true => TxnOp::GetForUpdate { key },
            false => TxnOp::Get { key },
        };
        compared.into_iter().map(lock).map(Action::Step).collect()
    }

    /// Returns true if all conditions hold for the results of those reads.
    fn is_met(&self, found: Vec<Option<Found>>) -> bool {
        let keys = self.compares.iter().map(|compare| &compare.key).collect::<BTreeSet<_>>();
        let found: BTreeMap<_, _> = keys.into_iter().zip(found).collect();
        self.compares.iter().all(|compare| {
            let found = found.get(&compare.key).and_then(Option::as_ref);
            compare.expect.is_met(found)
        })
    }

    /// The operations to do.
    fn branch(&self, is_met: bool) -> &[Action] {
        if is_met { &self.then } else { &self.otherwise }
    }

    async fn run(
        &self,
        txn: &mut Transaction,
        outputs: &mut Vec<Output>,
    ) -> Result<(bool, Vec<Option<Found>>), ClientError> {
        let locks = self.locks();
        // A prefetch locks exclusively, which would block other readers of a key that is only compared.
        let keys: Option<Vec<Key>> = locks.iter().map(exclusively_locked_key).collect();
        if let Some(keys) = keys.filter(|keys| keys.len() > 1) {
            txn.call(TxnOp::Prefetch { keys }).await?;
        }
        let mut compared = Vec::new();
        for lock in locks.iter().filter_map(Action::step) {
            let (TxnOp::Get { key } | TxnOp::GetForUpdate { key }) = lock else { continue };
            let needs_value = |compare: &Compare| {
                compare.key == key.bytes && matches!(compare.expect, Expect::Value(_))
            };
            compared.push(if self.has_other_types && !self.compares.iter().any(needs_value) {
                txn.describe(key.bytes.clone(), matches!(lock, TxnOp::GetForUpdate { .. })).await?
            } else {
                answer::found(txn.call(lock.clone()).await?)
            });
        }
        let is_met = self.is_met(compared);
        let found = Self::run_all(txn, self.branch(is_met), outputs).await?;
        Ok((is_met, found))
    }

    async fn run_all(
        txn: &mut Transaction,
        ops: &[Action],
        outputs: &mut Vec<Output>,
    ) -> Result<Vec<Option<Found>>, ClientError> {
        let mut found = vec![];
        for op in ops {
            match op.clone() {
                Action::Several(request) => drop(txn.run(request).await?),
                Action::Separate(request) => outputs.push(txn.run(request).await?),
                Action::Step(TxnOp::Run { key, ops }) => drop(txn.runner().step(key, ops).await?),
                Action::Step(op) => found.extend(driver::found_if_any(txn.call(op).await?)),
            }
        }
        Ok(found)
    }
}

fn exclusively_locked_key(op: &Action) -> Option<Key> {
    let TxnOp::GetForUpdate { key } = op.step()? else { return None };
    Some(key.clone())
}

/// The key that an operation writes.
fn written_key(op: &Action) -> Option<&Key> {
    match op.step()? {
        TxnOp::Run { key, .. }
        | TxnOp::Put { key, .. }
        | TxnOp::Delete { key }
        | TxnOp::Remove { key } => Some(key),
        TxnOp::Get { .. }
        | TxnOp::GetForUpdate { .. }
        | TxnOp::Scan { .. }
        | TxnOp::Select(_)
        | TxnOp::Lock { .. }
        | TxnOp::Prefetch { .. }
        | TxnOp::WriteAll(_)
        | TxnOp::IgnoreExpiry(_)
        | TxnOp::Commit
        | TxnOp::Discard
        | TxnOp::Rollback => None,
    }
}

/// The same operations, with reads of keys that the branch also writes turned into reads for
/// update.
fn for_update(ops: Vec<Action>) -> Vec<Action> {
    let written: BTreeSet<_> = ops.iter().filter_map(written_key).cloned().collect();
    let lock = |op| match op {
        Action::Step(TxnOp::Get { key }) if written.contains(&key) => {
            Action::Step(TxnOp::GetForUpdate { key })
        }
        other => other,
    };
    ops.into_iter().map(lock).collect()
}

/// The same operations, with the typed updates of a key in one step as long as nothing else comes
/// between them that may touch the key.
fn gathered(actions: Vec<Action>) -> Vec<Action> {
    let mut steps: Vec<Action> = Vec::new();
    let mut open: BTreeMap<Key, usize> = BTreeMap::new();
    for mut action in actions {
        match &mut action {
            Action::Step(TxnOp::Run { key, ops }) => {
                let at = *open.entry(key.clone()).or_insert(steps.len());
                if let Some(Action::Step(TxnOp::Run { ops: earlier, .. })) = steps.get_mut(at) {
                    earlier.append(ops);
                    continue;
                }
            }
            Action::Step(TxnOp::Put { key, .. } | TxnOp::Delete { key }) => drop(open.remove(key)),
            Action::Step(_) | Action::Several(_) | Action::Separate(_) => open.clear(),
        }
        steps.push(action);
    }
    steps
}

/// The most keys that [`Client::write_each`] works on at a time.
const WRITERS_MAX: usize = 128;

/// # Batches and conditional writes
impl Client {
    /// Applies a batch of writes atomically, on any shards. Returns their version, or `None` if the batch is empty.
    ///
    /// This is the fastest way to write several keys. A batch that is aborted is retried until the timeout.
    ///
    /// ```no_run
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let mut batch = kv_client::WriteBatch::new();
    /// batch.put("order/7", "tea").put("last-order", "7").delete("draft/7");
    /// client.write_batch(batch).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`]; in that case, call [`Client::outcome`].
    #[doc(alias = "MSET", alias = "pipeline")]
    pub async fn write_batch(&self, batch: WriteBatch) -> Result<Option<Timestamp>, ClientError> {
        let Some(writes) = batch.writes.iter().map(Op::plain_write).collect() else {
            return Ok(self.txn(vec![], batch.writes, vec![]).await?.version);
        };
        let call = Call::WriteBatch { age: kv_task::Handle::age(self), writes };
        self.call(call).await.map(answer::committed)
    }

    /// Runs an if-then-else transaction, like `Txn` in etcd: `then` if all conditions hold, and `otherwise` if not.
    ///
    /// It is atomic, and retried after an abort until the timeout. A false condition is not an error, so check
    /// [`TxnResult::is_met`]. To compute writes from the values that you read, use [`Client::transact`].
    ///
    /// ```no_run
    /// use kv_client::{Compare, Op};
    ///
    /// # async fn example(client: kv_client::Client) -> Result<(), kv_client::ClientError> {
    /// let result = client
    ///     .txn(
    ///         vec![Compare::absent("owner"), Compare::value("state", "idle")],
    ///         vec![Op::put("owner", "me"), Op::put("state", "busy")],
    ///         vec![Op::get("owner")],
    ///     )
    ///     .await?;
    /// if !result.is_met {
    ///     println!("owned by {:?}", result.found[0]);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Nothing was changed unless [`ClientError::is_outcome_unknown`]; in that case, call [`Client::outcome`].
    pub async fn txn(
        &self,
        compares: Vec<Compare>,
        then: Vec<Op>,
        otherwise: Vec<Op>,
    ) -> Result<TxnResult, ClientError> {
        self.txn_with_outputs(compares, then, otherwise).await.map(|(result, _)| result)
    }

    /// Applies a batch without atomicity, which an eventual keyspace cannot provide. Writes to the same key keep their
    /// order. In a strict keyspace, this is [`Client::write_batch`].
    ///
    /// # Errors
    /// Returns the first error. **Any of the other writes may have taken effect.**
    pub async fn write_each(&self, batch: WriteBatch) -> Result<(), ClientError> {
        if !self.is_eventual() {
            return self.write_batch(batch).await.map(drop);
        }
        let mut keys: BTreeMap<Key, Vec<Call>> = BTreeMap::new();
        for Op(action) in batch.writes {
            let (key, call) = match action {
                Action::Step(TxnOp::Put { key, value }) => {
                    (key.clone(), Call::Write(WriteOp::Put { key, value }))
                }
                Action::Step(TxnOp::Delete { key }) => {
                    (key.clone(), Call::Write(WriteOp::Delete { key }))
                }
                Action::Step(TxnOp::Run { key, mut ops }) => {
                    (key.clone(), Call::Run { key, op: ops.swap_remove(0).into(), at: None })
                }
                Action::Step(_) | Action::Several(_) | Action::Separate(_) => {
                    return Err(ClientError::of_value(kv_types::eventual::Action::cannot_merge()));
                }
            };
            keys.entry(key).or_default().push(call);
        }
        let (mut keys, mut writers) = (keys.into_values(), FuturesUnordered::new());
        loop {
            for calls in keys.by_ref().take(WRITERS_MAX - writers.len()) {
                writers.push(async move {
                    for call in calls {
                        self.call(call).await?;
                    }
                    Ok::<(), ClientError>(())
                });
            }
            let Some(ended) = writers.next().await else { return Ok(()) };
            ended?;
        }
    }

    /// [`Client::txn`], and the results of the operations of its branch that are [separate](Op::separate).
    #[doc(hidden)]
    pub async fn txn_with_outputs(
        &self,
        compares: Vec<Compare>,
        then: Vec<Op>,
        otherwise: Vec<Op>,
    ) -> Result<(TxnResult, Vec<Output>), ClientError> {
        let mut plan = Conditional::new(compares, then, otherwise)?;
        let mut attempts = transaction::Attempts::new(self, u32::MAX);
        loop {
            let mut txn = self.attempt(&attempts).await?;
            let mut outputs = Vec::new();
            let result = match plan.run(&mut txn, &mut outputs).await {
                Ok(answer) => txn.commit_once().await.map(|version| (answer, version)),
                // Gets are faster, and all releases know them. So other types cost a second attempt.
                Err(error)
                    if error.kind() == Some(ErrorKind::WrongType)
                        && !plan.has_other_types
                        && !plan.compares.is_empty() =>
                {
                    plan.has_other_types = true;
                    continue;
                }
                Err(error) => Err(error),
            };
            if let Some(((is_met, found), version)) = attempts.settle(txn, result).await? {
                return Ok((TxnResult { is_met, found, version }, outputs));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_router::CallError;
    use kv_types::op::VALUE_BYTES_MAX;
    use kv_types::txn::{OPERATIONS_MAX, WRITE_BYTES_MAX};

    use super::*;

    fn found(value: &'static str, version: u64) -> Option<Found> {
        Some(Found { version: Timestamp(version), value: Value::string(value) })
    }

    fn plan(compares: Vec<Compare>, then: Vec<Op>, otherwise: Vec<Op>) -> Conditional {
        Conditional::new(compares, then, otherwise).unwrap()
    }

    #[test]
    fn all_conditions_must_hold_also_several_of_one_key() {
        let is_met = |compares: &[Compare]| {
            // In the order of the keys: a, b, c.
            let all = [found("1", 5), None, found("3", 7)];
            let keys = ["a", "b", "c"];
            let is_compared = |key: &str| compares.iter().any(|it| it.key == key);
            let read = keys.iter().zip(all).filter(|(key, _)| is_compared(key));
            let read = read.map(|(_, found)| found).collect();
            plan(compares.to_vec(), vec![], vec![]).is_met(read)
        };
        let [a, b, c] =
            [Compare::value("a", "1"), Compare::absent("b"), Compare::version("c", Timestamp(7))];
        assert!(is_met(&[]));
        assert!(is_met(&[c.clone(), a.clone(), b.clone()]));
        assert!(is_met(&[c.clone(), Compare::value("c", "3")]));
        assert!(!is_met(&[c.clone(), Compare::value("c", "4")]));
        assert!(!is_met(&[a, b, Compare::version("c", Timestamp(8))]));
        assert!(!is_met(&[Compare::absent("c")]));
        assert!(!is_met(&[Compare::value("b", "")]));
    }

    #[test]
    fn compared_keys_are_locked_once_in_order_and_for_what_is_done_with_them() {
        let compares = ["c", "a", "b", "a"].map(Compare::absent).to_vec();
        let then = vec![Op::put("a", "1"), Op::get("a"), Op::get("d")];
        let plan = plan(compares, then, vec![Op::delete("b"), Op::get("a")]);
        let for_update = |key: &'static str| TxnOp::GetForUpdate { key: Key::new(key) };
        let get = |key: &'static str| TxnOp::Get { key: Key::new(key) };
        assert_eq!(plan.locks(), [for_update("a"), for_update("b"), get("c")].map(Action::Step));
        let put = transaction::put_op("a", "1");
        assert_eq!(plan.branch(true), [put, for_update("a"), get("d")].map(Action::Step));
        let delete = TxnOp::Delete { key: Key::new("b") };
        assert_eq!(plan.branch(false), [delete, get("a")].map(Action::Step));
    }

    #[test]
    fn limits_hold_for_each_branch_with_the_conditions() {
        let gets = |count: usize| vec![Op::get("k"); count];
        let is_fine = |compares: usize, then, otherwise| {
            let compares = (0..compares).map(|at| Compare::absent(at.to_string())).collect();
            Conditional::new(compares, then, otherwise).is_ok()
        };
        assert!(is_fine(10, gets(OPERATIONS_MAX - 10), gets(OPERATIONS_MAX - 10)));
        assert!(!is_fine(11, gets(OPERATIONS_MAX - 10), gets(0)));
        assert!(!is_fine(11, gets(0), gets(OPERATIONS_MAX - 10)));
        let put = |key: &'static str| Op::put(key, vec![0; VALUE_BYTES_MAX]);
        assert!(is_fine(0, vec![put("a")], vec![put("b")]));
        let error = Conditional::new(vec![], vec![], vec![put("a"), put("b")]).unwrap_err();
        let too_large = |error: &ClientError| match error {
            ClientError::Call { call: CallError::TxnTooLarge { size, size_max, .. }, .. } => {
                Some((*size, *size_max))
            }
            _ => None,
        };
        let size_max = WRITE_BYTES_MAX as u64;
        assert_eq!(too_large(&error), Some((size_max + 2, size_max)));
    }
}
