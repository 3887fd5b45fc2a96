//! Whole values that replace their keys, many of them in one transaction. Storing them again does no harm.

use std::mem;
use std::time::Duration;

use bytes::Bytes;
use kv_router::{Answer, Call, TxnOp};
use kv_task::{Attempts, Handle, StoreError as _, Transaction, answer, transact};
use kv_types::op::{Key, Value};
use kv_types::ring;
use kv_types::txn::TxnWrite;
use kv_types::values::{KeyOp, Op};

use crate::cluster::{output, side_by_side};
use crate::record::{Item, Record};
use crate::store::{KEEP_PERSISTENT, updates};
use crate::{Error, moment};

/// The items, and their bytes, at which a transaction ends. Each item may cost a row of work.
const PART_ITEMS: usize = 4_000;
const PART_BYTES: usize = 1024 * 1024;
/// The number of transactions that are under way at a time.
const WRITERS: usize = 4;
/// The most items of one key that are put into their order. Neighbours share a row, which is then written once.
const SORTED_ITEMS: usize = 200_000;
const SORTED_BYTES: usize = 16 * 1024 * 1024;
/// The time for which a transaction is tried again, and the pause before that.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);

/// A key that must hold a string for anything to be stored. Whoever changes it stops all earlier writers.
#[derive(Clone, Debug)]
pub struct Fence {
    /// The key.
    pub key: Key,
    /// The string.
    pub value: Bytes,
}

/// A write of one key, with the items and bytes that it takes of a transaction.
struct Part {
    op: TxnOp,
    size: (usize, usize),
}

/// The key whose items are coming.
struct Open {
    key: Key,
    expires: Option<u64>,
    items: Vec<Item>,
    bytes: usize,
    /// False if some items are stored already.
    is_first: bool,
    /// True if it must not get the default TTL of its keyspace.
    is_persistent: bool,
}

/// Values on their way into strict keyspaces.
#[derive(Default)]
pub struct Load {
    /// The writes of different keys, and behind each of them those of the same key.
    keys: Vec<(Key, Vec<Part>)>,
    size: (usize, usize),
    open: Option<Open>,
}

/// The updates that add items of one type to a key, each within the limits of an operation.
pub fn operations(items: Vec<Item>, expires: Option<u64>) -> Vec<Op> {
    parts(items, expires).into_iter().flat_map(|(ops, _)| ops).collect()
}

fn parts(items: Vec<Item>, expires: Option<u64>) -> Vec<(Vec<Op>, (usize, usize))> {
    let (mut items, expires) = (items.into_iter().peekable(), expires.map(moment::of_millis));
    let mut parts: Vec<(Vec<Op>, (usize, usize))> = Vec::new();
    while items.peek().is_some() {
        let (mut part, mut bytes): (Vec<Record>, usize) = Default::default();
        while let Some(item) = items.next_if(|_| part.len() < PART_ITEMS && bytes < PART_BYTES) {
            bytes += item.size();
            part.push(Record { key: Bytes::new(), item, expires });
        }
        parts.push((updates(&part), (part.len(), bytes)));
    }
    parts
}

impl Load {
    /// Begins the value of a key that is not in the load yet. Without items the key is removed.
    pub fn begin(&mut self, key: Key, expires: Option<u64>) {
        self.seal();
        self.open = Some(Open {
            key,
            expires,
            items: Vec::new(),
            bytes: 0,
            is_first: true,
            is_persistent: false,
        });
    }

    /// Keeps the last key from getting the default TTL of its keyspace.
    pub fn skip_default_ttl(&mut self) {
        if let Some(open) = &mut self.open {
            open.is_persistent = open.expires.is_none();
        }
    }

    /// Adds an item to the last key. Returns true if the load should be stored before the next one.
    pub fn push(&mut self, item: Item) -> bool {
        let Some(open) = &mut self.open else { return false };
        open.bytes += item.size();
        open.items.push(item);
        open.items.len() >= SORTED_ITEMS || open.bytes >= SORTED_BYTES
    }

    /// Takes the last key back, or removes it if some of its items are stored.
    pub fn discard(&mut self) {
        if let Some(Open { key, is_first: false, .. }) = self.open.take() {
            self.begin(key, None);
        }
    }

    /// Returns whether the load should be stored before another key begins.
    pub fn is_full(&self) -> bool {
        self.size.0 >= WRITERS * PART_ITEMS || self.size.1 >= WRITERS * PART_BYTES
    }

    /// Turns the items of the last key into writes.
    fn seal(&mut self) {
        let Some(Open { key, expires, items, is_first, is_persistent, .. }) = &mut self.open else {
            return;
        };
        let (mut items, is_first) = (mem::take(items), mem::take(is_first));
        items.sort_by(|one, other| match (one, other) {
            (Item::Member(one), Item::Member(other))
            | (Item::Field { name: one, .. }, Item::Field { name: other, .. }) => one.cmp(other),
            _ => std::cmp::Ordering::Equal,
        });
        let whole = |op: TxnOp, bytes: usize| vec![Part { op, size: (1, bytes) }];
        let mut all: Vec<Part> = match (&items[..], &expires) {
            ([], _) if !is_first => return,
            ([], _) => whole(TxnOp::Delete { key: key.clone() }, 0),
            ([Item::String(value)], None) if !*is_persistent => whole(
                TxnOp::Put { key: key.clone(), value: Value::String(value.clone()) },
                value.len(),
            ),
            _ => {
                let mut all = parts(items, *expires);
                if is_first {
                    all[0].0.insert(0, Op::Key(KeyOp::Delete));
                    all[0].0.extend(KEEP_PERSISTENT.into_iter().filter(|_| *is_persistent));
                }
                all.into_iter()
                    .map(|(ops, size)| Part { op: TxnOp::Run { key: key.clone(), ops }, size })
                    .collect()
            }
        };
        for Part { size, .. } in &mut all {
            size.1 += key.bytes.len();
            self.size = (self.size.0 + size.0, self.size.1 + size.1);
        }
        self.keys.push((key.clone(), all));
        self.open.iter_mut().for_each(|open| open.bytes = 0);
    }

    /// Stores all that was added. Further items may follow for the last key.
    ///
    /// # Errors
    /// After a refusal, or a minute without a commit. *Some keys may be stored, and one of them in part.*
    pub async fn store<S: Handle>(
        &mut self,
        store: &S,
        fence: Option<&Fence>,
    ) -> Result<(), Error<S::Error>> {
        self.store_marked(store, fence, None).await.map(drop)
    }

    /// Like [`Load::store`], and returns the number of transactions. Each of them also writes a key that consists of
    /// the prefix `markers` and its index. That key's version is the commit timestamp, even if the caller crashes.
    ///
    /// # Errors
    /// As [`Load::store`].
    pub async fn store_marked<S: Handle>(
        &mut self,
        store: &S,
        fence: Option<&Fence>,
        markers: Option<&Key>,
    ) -> Result<usize, Error<S::Error>> {
        self.seal();
        let (mut keys, mut chains) = (mem::take(&mut self.keys), Vec::<Vec<Vec<TxnOp>>>::new());
        self.size = (0, 0);
        let view = answer::map(patiently(store, || store.call(Call::Map)).await?);
        // A transaction costs entries on each of its shards, so each gets few of them.
        keys.sort_by_cached_key(|(key, _)| ring::shard_of(key, view.map.shard_count()));
        let (mut shared, mut size): (Vec<TxnOp>, (usize, usize)) = Default::default();
        for (_, mut parts) in keys {
            match parts.pop().map(|last| (last, parts.is_empty())) {
                Some((part, true)) => {
                    size = (size.0 + part.size.0, size.1 + part.size.1);
                    shared.push(part.op);
                }
                last => chains.push(
                    parts.into_iter().chain(last.map(|it| it.0)).map(|it| vec![it.op]).collect(),
                ),
            }
            if size.0 >= PART_ITEMS || size.1 >= PART_BYTES {
                chains.push(vec![mem::take(&mut shared)]);
                size = (0, 0);
            }
        }
        chains.extend((!shared.is_empty()).then(|| vec![shared]));
        if let Some(prefix) = markers {
            for (index, ops) in chains.iter_mut().flatten().enumerate() {
                let bytes: Bytes = [&prefix.bytes, index.to_string().as_bytes()].concat().into();
                let key = Key { keyspace: prefix.keyspace, bytes };
                ops.push(TxnOp::Put { key, value: Value::String(Bytes::new()) });
            }
        }
        let count: usize = chains.iter().map(Vec::len).sum();
        let write = |chain: Vec<Vec<TxnOp>>| async move {
            for ops in chain.into_iter().map(gathered) {
                fence_error(patiently(store, || commit(store, fence, &ops)).await?)?;
            }
            Ok(())
        };
        side_by_side(chains, WRITERS, write).await.map(|()| count)
    }
}

/// The writes of different keys, with all puts and deletes in one step: a step costs more than a small write.
fn gathered(ops: Vec<TxnOp>) -> Vec<TxnOp> {
    let mut steps: Vec<TxnOp> = Vec::new();
    let mut plain: Vec<TxnWrite> = Vec::with_capacity(ops.len());
    for op in ops {
        match op {
            TxnOp::Put { key, value } => plain.push(TxnWrite { key, value: Some(value) }),
            TxnOp::Delete { key } => plain.push(TxnWrite { key, value: None }),
            op => steps.push(op),
        }
    }
    if !plain.is_empty() {
        steps.push(TxnOp::WriteAll(plain.into()));
    }
    steps
}

fn fence_error<E>(has_passed: bool) -> Result<(), Error<E>> {
    has_passed.then_some(()).ok_or(Error::Fenced)
}

impl Fence {
    /// Locks the key, and returns whether it still holds the string.
    pub(crate) async fn holds<S: Handle>(&self, txn: &Transaction<S>) -> Result<bool, S::Error> {
        let found = txn.get(self.key.clone()).await?;
        Ok(found.is_some_and(|found| found.value == Value::String(self.value.clone())))
    }

    /// Sets or removes the key, if it still holds the string.
    ///
    /// # Errors
    /// As [`Load::store`].
    pub async fn replace<S: Handle>(
        &mut self,
        store: &S,
        value: Option<Bytes>,
    ) -> Result<(), Error<S::Error>> {
        let key: Key = self.key.clone();
        let op: TxnOp = match value.clone() {
            Some(value) => TxnOp::Put { key, value: Value::String(value) },
            None => TxnOp::Delete { key },
        };
        let ops: [TxnOp; 1] = [op];
        if !patiently(store, || commit(store, Some(self), &ops)).await? {
            // An attempt without an answer may have made the change.
            let found = answer::found(
                patiently(store, || store.call(Call::Get { key: self.key.clone() })).await?,
            );
            fence_error(found.map(|found| found.value) == value.clone().map(Value::String))?;
        }
        self.value = value.unwrap_or_default();
        Ok(())
    }
}

/// Repeats work that does no harm twice, while its failures may pass.
pub async fn patiently<S: Handle, T, F: Future<Output = Result<T, S::Error>>>(
    store: &S,
    work: impl Fn() -> F,
) -> Result<T, S::Error> {
    let began = store.now();
    let has_time = || store.now() < began + PATIENCE.min(6 * store.time_limit());
    loop {
        match work().await {
            Err(error) if error.may_pass() && has_time() => store.sleep(PAUSE).await,
            result => return result,
        }
    }
}

/// Commits writes. Returns false if the fence has stopped them.
pub(crate) async fn commit<S: Handle>(
    store: &S,
    fence: Option<&Fence>,
    ops: &[TxnOp],
) -> Result<bool, S::Error> {
    let write = |txn: Transaction<S>| async move {
        if let Some(fence) = fence
            && !fence.holds(&txn).await?
        {
            return Ok(false);
        }
        let typed = ops.iter().filter_map(|op| {
            if let TxnOp::Run { key, .. } = op { Some(key.clone()) } else { None }
        });
        // All expiries are times, so no lifetime has to be stretched.
        txn.step(TxnOp::Lock { keys: typed.collect(), wall: Duration::ZERO }).await?;
        for op in ops {
            if let answer @ Answer::Done(_) = txn.step(op.clone()).await? {
                output::<S::Error>(answer)?;
            }
        }
        Ok::<_, S::Error>(true)
    };
    let (is_written, _) = transact(store, Attempts::new(store, store.time_limit()), write).await?;
    Ok(is_written)
}
