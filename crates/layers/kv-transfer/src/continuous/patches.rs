//! The changed elements of large values, which a change file can hold instead of those values.
//!
//! The shard computes a [`Patch`] from two versions of a key. It must be applied exactly once, so the target commits
//! the number of updates that it has applied together with them.

use std::io::Write;
use std::mem;
use std::ops::Range;
use std::time::Duration;

use kv_router::{CallError, TxnOp};
use kv_task::{Attempts, Handle, StoreError as _, Transaction, transact};
use kv_types::id::{ShardId, Timestamp};
use kv_types::op::{self, Key};
use kv_types::read::Inspection;
use kv_types::values::{ErrorKind, Output, Patch};
use kv_types::wire::Refusal;
use kv_types::{codec, planted};

use crate::Error;
use crate::cluster::Cluster;
use crate::file::{Entry, Writer};
use crate::load::{Fence, patiently};
use crate::mutants::Mutant;
use crate::record::quoted;
use crate::restore::refuse;
use crate::value::Value;

/// A comparison that gives up costs about as much as reading so many bytes of the value.
const ATTEMPT_BYTES: u64 = 8 * 1024 * 1024;

/// Writes the patches that lead from the key at `since` to `value`. Returns false if the whole value must follow, which
/// replaces whatever was written.
///
/// If too much has changed for one patch, the period is halved. That bounds each request without a cursor.
pub(super) async fn write<S: Handle>(
    writer: &mut Writer<impl Write>,
    shard: ShardId,
    value: &Value<'_, S>,
    mut since: Timestamp,
) -> Result<bool, Error<S::Error>> {
    let mut ends: Vec<Timestamp> = vec![value.at];
    let mut cost: u64 = 0;
    while let Some(&end) = ends.last() {
        let inspection = Inspection::Patch { key: value.key.clone(), since };
        match value.cluster.inspect_as::<Patch>(shard, end, inspection).await {
            Ok(None) => return Ok(false),
            Ok(Some(patch)) => {
                cost += codec::encoded_bytes(&patch) as u64;
                if cost <= value.head.bytes && !patch.updates.is_empty() {
                    writer.push(Entry::Patch(value.key.clone(), patch)).map_err(Error::Output)?;
                }
                since = end;
                ends.pop();
            }
            Err(error) if error.kind() == Some(ErrorKind::TooMuchWork) => {
                if since.millis() == end.millis() {
                    return Ok(false);
                }
                cost += ATTEMPT_BYTES;
                ends.push(Timestamp(since.0.midpoint(end.0)));
            }
            Err(error) => {
                let is_too_old = matches!(
                    error.call_error(),
                    Some(CallError::Refused(Refusal::SnapshotTooOld { .. }))
                );
                return if is_too_old { Ok(false) } else { Err(error.into()) };
            }
        }
        if cost > value.head.bytes {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The key that holds the end of the last file with patches, and the number of its updates that were applied.
pub(super) fn counter_key(fence: &Fence) -> Key {
    Key { bytes: [&fence.key.bytes[..], b" patches"].concat().into(), ..fence.key }
}

/// The patches of one file on their way into a cluster. Their updates are numbered through the file.
pub(super) struct Patches {
    /// The end of the file.
    file: Timestamp,
    /// Each with the numbers of its updates.
    waiting: Vec<(Range<usize>, Key, Patch)>,
    count: usize,
    /// The size of those that wait.
    pub(super) bytes: usize,
}

/// The result of one transaction.
enum Applied {
    /// All updates below this number are applied.
    Below(usize),
    Fenced,
    /// This key is not as its patch expects.
    Misfit(Key),
}

impl Patches {
    pub(super) fn new(file: Timestamp) -> Self {
        Self { file, waiting: Vec::new(), count: 0, bytes: 0 }
    }

    pub(super) fn push(&mut self, key: Key, patch: Patch) {
        let first = self.count;
        self.count += patch.updates.len();
        self.bytes += key.bytes.len() + codec::encoded_bytes(&patch);
        self.waiting.push((first..self.count, key, patch));
    }

    /// Applies the updates that wait, except those that an earlier run has applied.
    pub(super) async fn store<S: Handle>(
        &mut self,
        cluster: &Cluster<S>,
        fence: &Fence,
    ) -> Result<(), Error<S::Error>> {
        let store = &cluster.store;
        let mut next = self.waiting.first().map_or(self.count, |(numbers, ..)| numbers.start);
        let mut step = cluster.sizes.write_elements;
        while next < self.count {
            let end = self.count.min(next + step);
            let apply = |txn: Transaction<S>| self.apply(txn, fence, next..end);
            let commit = || transact(store, Attempts::new(store, store.time_limit()), apply);
            match patiently(store, commit).await {
                Ok((Applied::Below(done), _)) => next = done,
                Ok((Applied::Fenced, _)) => return Err(Error::Fenced),
                Ok((Applied::Misfit(key), _)) => {
                    let what = format!(
                        "key {} differs from the value that its patch was made for",
                        quoted(&key.bytes)
                    );
                    return refuse(
                        what,
                        "If a client has written to it, restore into a new cluster.",
                    );
                }
                // The work depends on the values that are there.
                Err(error) if step > 1 && error.kind() == Some(ErrorKind::TooMuchWork) => {
                    step = step.div_ceil(8)
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.waiting.clear();
        self.bytes = 0;
        Ok(())
    }

    async fn apply<S: Handle>(
        &self,
        txn: Transaction<S>,
        fence: &Fence,
        wanted: Range<usize>,
    ) -> Result<Applied, S::Error> {
        if !fence.holds(&txn).await? {
            return Ok(Applied::Fenced);
        }
        let stored = txn.get_for_update(counter_key(fence)).await?;
        let decode = |op::Value::String(value)| codec::decode::<(Timestamp, usize)>(&value).ok();
        let mut next = match stored.and_then(|found| decode(found.value)) {
            Some((file, count)) if file == self.file => count.max(wanted.start),
            _ => wanted.start,
        };
        planted!(Mutant::PatchRepeated, next = wanted.start);
        if next >= wanted.end {
            return Ok(Applied::Below(next));
        }
        let first = self.waiting.partition_point(|(numbers, ..)| numbers.end <= next);
        let last = self.waiting.partition_point(|(numbers, ..)| numbers.start < wanted.end);
        let patches = &self.waiting[first..last];
        let keys = patches.iter().map(|(_, key, _)| key.clone()).collect();
        txn.step(TxnOp::Lock { keys, wall: Duration::ZERO }).await?;
        let mut misfit: Option<Key> = None;
        for (numbers, key, patch) in patches {
            let expected = patch.old_length.filter(|_| next == numbers.start);
            let mut has_expired = false;
            // Counting the fields of a hash would abort the transaction whenever one of them expires.
            if expected.is_some() || patch.may_expire {
                let length = txn.run(key.clone(), vec![patch.length_op()]).await?;
                has_expired = patch.may_expire && length == Output::Int(0);
                if !has_expired && expected.is_some_and(|expected| length != Output::Int(expected))
                {
                    misfit = Some(key.clone());
                    break;
                }
            }
            let start = mem::replace(&mut next, numbers.end.min(wanted.end));
            if !has_expired {
                let updates = &patch.updates[start - numbers.start..next - numbers.start];
                txn.run(key.clone(), updates.to_vec()).await?;
            }
        }
        txn.put(counter_key(fence), op::Value::string(codec::encode(&(self.file, next)))).await?;
        Ok(misfit.map_or(Applied::Below(next), Applied::Misfit))
    }
}
