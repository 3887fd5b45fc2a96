//! The rows of [indexes](crate::index) that a key has, and the state of each index in a shard.
//!
//! The rows of a key are a function of what is stored of it, whatever has expired. So a write finds the rows that it
//! must remove without reading the index. This work spends nothing of the write's budget and never fails, because a
//! committed transaction cannot.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use super::changes::FeedState;
use super::gaps::Gaps;
use crate::id::{KeyspaceId, Timestamp};
use crate::index::{Build, Index, Schema, Shape, Source, has_null};
use crate::op::Key;
use crate::values::{Datum, ErrorKind, HashOp, Kind, Moment, Op, Output, Saved, Slot, ValueError};

/// Of so many sweeps, all but one go to indexes while these have work.
const TURN_COUNT: u8 = 4;

/// The source of the nodes of collections.
pub(super) type Nodes<'a> = &'a mut dyn FnMut(&Key) -> Option<Bytes>;

/// The schema of a shard, and the state of its indexes and feeds there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Derived {
    /// The schema that the shard follows.
    pub schema: Arc<Schema>,
    /// One for each index of the schema.
    pub(super) progress: BTreeMap<u32, Progress>,
    /// Dropped indexes that may still have rows, each with a row below which it has none.
    pub(super) dropped: BTreeMap<u32, Bytes>,
    turn: u8,
    /// The feeds, by the keyspaces of their keys.
    ///
    /// A feed that was turned on over a backup feed has a second entry, under its own id. That has no rows, and holds
    /// only the floor for watchers.
    pub(super) feeds: BTreeMap<KeyspaceId, FeedState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) stage: Stage,
    pub(super) build: Build,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// The keys below this one are counted, so that the build can tell its time.
    Counting(Bytes),
    /// The keys below this one have their rows, and no others. The timestamp is that of the first step.
    Filling(Bytes, Timestamp),
    /// All keys have their rows, at this timestamp and later.
    Built(Timestamp),
}

/// The milliseconds in which a row holds. It is the content of the row, which is empty if that is always.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Span {
    from: u64,
    until: u64,
}

impl Span {
    const ALWAYS: Self = Self { from: 0, until: u64::MAX };

    pub(super) fn encode(self) -> Bytes {
        let times = || [self.from, self.until].map(u64::to_be_bytes).concat().into();
        if self == Self::ALWAYS { Bytes::new() } else { times() }
    }

    pub(super) fn decode(content: Datum) -> Self {
        let mut bytes: Bytes = content.into_string().unwrap_or_default();
        let (Ok(from), Ok(until)) = (bytes.try_get_u64(), bytes.try_get_u64()) else {
            return Self::ALWAYS;
        };
        Self { from, until }
    }

    pub(super) fn has(self, at: Timestamp) -> bool {
        (self.from..self.until).contains(&at.millis())
    }

    /// The first millisecond behind `at` in which the row comes or goes.
    pub(super) fn next_change(self, at: Timestamp) -> Option<u64> {
        [self.from, self.until].into_iter().find(|ms| *ms > at.millis() && *ms < u64::MAX)
    }
}

/// The encoded values that a stored key has in the course of time.
pub(super) fn states(shape: &Shape, datum: Option<&Datum>, nodes: Nodes<'_>) -> Vec<(Bytes, Span)> {
    let Some(datum) = datum else { return Vec::new() };
    let end: u64 = datum.end().unwrap_or(u64::MAX);
    match (shape.source, datum.kind()) {
        (Source::Paths, Kind::String) => {
            let whole: Datum = datum.clone().joined(shape.prefix.keyspace, nodes);
            let document: Bytes = whole.into_string().unwrap_or_default();
            alloc::vec![(shape.values_of_string(&document), Span { from: 0, until: end })]
        }
        (Source::Fields, Kind::Hash) => states_of_fields(shape, &fields(shape, datum, nodes), end),
        _ => Vec::new(),
    }
}

/// The stored field of each column, with its end.
fn fields(shape: &Shape, datum: &Datum, nodes: Nodes<'_>) -> Vec<Option<(Bytes, u64)>> {
    // At the beginning of time nothing has expired, and a lifetime is an end.
    let head = (shape.prefix.keyspace, Some(datum.clone()));
    let mut slot: Option<Slot<'_>> = Slot::open(head, nodes, Moment::default(), u64::MAX).ok();
    let mut field = |name: Bytes| -> Option<(Bytes, u64)> {
        let mut run = |op: HashOp| slot.as_mut()?.run(&Op::Hash(op)).ok();
        let Output::Values(mut values) = run(HashOp::Get(alloc::vec![name.clone()]))? else {
            return None;
        };
        let Output::Int(end) = run(HashOp::Ttl(name))? else { return None };
        Some((values.pop()??, u64::try_from(end).unwrap_or(u64::MAX)))
    };
    shape
        .columns
        .iter()
        .map(|column| field(Bytes::copy_from_slice(column.place.as_bytes())))
        .collect()
}

fn states_of_fields(
    shape: &Shape,
    fields: &[Option<(Bytes, u64)>],
    end: u64,
) -> Vec<(Bytes, Span)> {
    let ends = fields.iter().flatten().map(|(_, until)| *until);
    let ends: BTreeSet<u64> =
        ends.filter(|until| *until < end && !planted!(IndexKeepsExpiredField)).collect();
    let (mut states, mut from): (Vec<(Bytes, Span)>, u64) = (Vec::new(), 0);
    for until in ends.into_iter().chain([end]) {
        let living = fields.iter().map(|field| field.clone().filter(|(_, end)| *end > from));
        let values: Bytes = shape.values_of_fields(living.map(|field| Some(field?.0)));
        match states.last_mut() {
            // The field that has gone was NULL before.
            Some((last, span)) if *last == values => span.until = until,
            _ => states.push((values, Span { from, until })),
        }
        from = until;
    }
    states
}

/// The states of a key in one index, before and after a write.
pub(super) struct Change {
    pub(super) id: u32,
    pub(super) old: Vec<(Bytes, Span)>,
    pub(super) new: Vec<(Bytes, Span)>,
}

impl Derived {
    /// The indexes that have the rows of a key.
    pub(super) fn over<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a Index> {
        let has_reached = |index: &&Index| match self.progress.get(&index.id).map(|it| &it.stage) {
            Some(Stage::Built(_)) => true,
            Some(Stage::Filling(next, _)) => key.bytes < next && !planted!(WritePassesBuild),
            Some(Stage::Counting(_)) | None => false,
        };
        self.schema.indexes().filter(|index| index.shape.covers(key)).filter(has_reached)
    }

    /// The changes that follow if a key gets the rows `saved`.
    pub(super) fn changes(
        &self,
        key: &Key,
        old: Option<&Datum>,
        saved: &Saved,
        nodes: Nodes<'_>,
    ) -> Vec<Change> {
        let change = |index: &Index| {
            let old = states(&index.shape, old, nodes);
            let new = states(&index.shape, saved.head.as_ref(), &mut |row| saved.node(row, nodes));
            Change { id: index.id, old, new }
        };
        self.over(key).map(change).collect()
    }

    /// Refuses changes that bring a new value into a unique index: no single shard can tell whether it is free.
    pub(super) fn check_unique(&self, changes: &[Change], at: Timestamp) -> Result<(), ValueError> {
        let values = |states: &[(Bytes, Span)]| -> Option<Bytes> {
            let (values, _) = states.iter().find(|(_, span)| span.has(at))?;
            (!has_null(values)).then(|| values.clone())
        };
        let is_new = |change: &&Change| {
            values(&change.new).is_some_and(|new| values(&change.old) != Some(new))
        };
        let enforced = |change: &Change| self.schema.enforced().find(|index| index.id == change.id);
        match changes.iter().filter(is_new).find_map(enforced).filter(|_| !planted!(WriteUnchecked))
        {
            Some(index) => Err(ErrorKind::Unchecked.because(index.name.clone())),
            None => Ok(()),
        }
    }

    /// The keyspace of the rows of an index with this shape that can be read at a timestamp.
    pub(super) fn readable(&self, shape: &Shape, at: Timestamp) -> Result<KeyspaceId, ValueError> {
        planted!(
            OtherRulesServe,
            if let Some(index) =
                self.schema.indexes().find(|index| index.shape.prefix == shape.prefix)
            {
                return Ok(KeyspaceId::of_index(index.id));
            }
        );
        let alike = || self.schema.indexes().filter(|index| *index.shape == *shape);
        let is_built = |index: &&Index| {
            let stage: Option<&Stage> = self.progress.get(&index.id).map(|it| &it.stage);
            matches!(stage, Some(Stage::Built(since)) if *since <= at)
                || planted!(IndexReadBeforeBuilt)
        };
        alike().find(is_built).map(|index| KeyspaceId::of_index(index.id)).ok_or_else(|| {
            ErrorKind::NoIndex.because(match alike().next() {
                Some(Index { name, .. }) => format!(
                    "index '{name}' is not built at the time of this read; see 'kv index list'"
                ),
                None => "the index does not exist any more".into(),
            })
        })
    }

    /// The state of each index here.
    #[doc(hidden)]
    pub fn builds(&self) -> Vec<(u32, Build)> {
        self.progress.iter().map(|(id, progress)| (*id, progress.build)).collect()
    }

    /// Returns whether the sweep has something to build or to remove.
    pub(super) fn has_work(&self) -> bool {
        !self.dropped.is_empty()
            || self.progress.values().any(|it| !matches!(it.stage, Stage::Built(_)))
    }

    /// Returns whether this sweep is for the indexes. The jobs take turns, because they may want the same rows.
    pub(super) fn takes_turn(&mut self) -> bool {
        let has_work: bool = self.has_work();
        self.turn = if has_work { (self.turn + 1) % TURN_COUNT } else { 0 };
        self.turn != 0
    }

    /// Follows a newer schema, behind the write at `newest`.
    pub(super) fn follow(&mut self, schema: Arc<Schema>, newest: Timestamp, gaps: &Gaps) {
        self.follow_feeds(&schema, newest, gaps);
        let mut before: BTreeMap<u32, Progress> = core::mem::take(&mut self.progress);
        for Index { id, shape, .. } in schema.indexes() {
            let new = || Progress {
                stage: Stage::Counting(shape.prefix.bytes.clone()),
                build: Build::default(),
            };
            self.progress.insert(*id, before.remove(id).unwrap_or_else(new));
        }
        planted!(DroppedIndexKeepsRows, before.clear());
        self.dropped.extend(before.into_keys().map(|id| (id, Bytes::new())));
        self.schema = schema;
    }
}
