//! The content of a keyspace, by one read of each value that a key may have: no listing and no pages.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_router::{Answer, Call};
use kv_task::{Store as _, catalog, join_all};
use kv_types::cluster_time::{Gain, LAG_MS_MIN};
use kv_types::eventual::{Action, Reply, Subject};
use kv_types::id::{KeyspaceId, Timestamp};
use kv_types::index::{Column, Index, Source};
use kv_types::keyspace::{Keyspace, Setting};
use kv_types::op::Key;
use kv_types::values::{
    End, HashOp, KeyOp, Kind, ListOp, Op, Output, SetOp, SortedOp, Span, StreamOp, StringOp,
};

use super::Result;
use super::tasks::{self, Store};
use crate::engine::{Draw as _, Rng};

/// All types; an eventual keyspace has the first four.
pub(super) const KINDS: [Kind; 6] =
    [Kind::String, Kind::Set, Kind::SortedSet, Kind::Hash, Kind::List, Kind::Stream];

pub(super) fn key(number: u64) -> Bytes {
    format!("t{number}").into()
}

/// The name of an element. Many follow right behind another one, where a page may end.
pub(super) fn name(rng: &mut Rng) -> Bytes {
    format!("{}{}", rng.below(8), "\0".repeat(rng.index(3))).into()
}

/// A value of which a dozen make a collection with several rows.
pub(super) fn value(rng: &mut Rng) -> Bytes {
    format!("{:04}", rng.below(10_000)).repeat(rng.index(50)).into()
}

pub(super) fn score(rng: &mut Rng) -> f64 {
    (rng.below(9) as f64 - 4.0) / 3.0
}

/// A value of any type.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Content {
    pub(super) kind: Kind,
    pub(super) expires: Option<u64>,
    /// The elements by name or index, with value and expiry. Strings and members are names without a value.
    pub(super) elements: BTreeMap<Bytes, (Bytes, Option<u64>)>,
}

/// An index without its ids: name, prefix, source, columns and flags.
type IndexShape = (String, Bytes, Source, Vec<Column>, [bool; 2]);

/// A keyspace at a moment.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) at: Timestamp,
    pub(super) keyspace: Keyspace,
    pub(super) indexes: Vec<IndexShape>,
    pub(super) keys: BTreeMap<Bytes, Content>,
    /// True if cluster time has lagged behind all clocks, so that backups have converted expiry times.
    pub(super) has_lagged: bool,
}

impl State {
    /// The first difference from a later state that expiry does not explain.
    pub(super) fn difference(mut self, later: &Self) -> Option<String> {
        // The `time` workload checks the conversion.
        let expiring = self.keys.iter().chain(&later.keys).filter(|(_, content)| {
            later.has_lagged
                && (content.expires.is_some() || content.elements.values().any(|it| it.1.is_some()))
        });
        let converted: Vec<Bytes> = expiring.map(|(key, _)| key.clone()).collect();
        let lives = |end: Option<u64>| end.is_none_or(|end| end > later.at.millis());
        self.keys.retain(|_, content| {
            content.elements.retain(|_, (_, end)| lives(*end));
            lives(content.expires) && !content.elements.is_empty()
        });
        let name: &str = &later.keyspace.name;
        let [own, other]: [Vec<Setting>; 2] = [&self, later].map(|state| state.keyspace.settings());
        if own.len() != other.len() || own.iter().any(|setting| !other.contains(setting)) {
            return Some(format!("{name} has {other:?}, not {own:?}"));
        } else if self.indexes != later.indexes {
            return Some(format!("{name} has {:?}, not {:?}", later.indexes, self.indexes));
        }
        self.keys.keys().chain(later.keys.keys()).filter(|key| !converted.contains(key)).find_map(
            |key| {
                let (own, other) = (self.keys.get(key), later.keys.get(key));
                (own != other).then(|| format!("{key:?} of {name} is {other:?}, not {own:?}"))
            },
        )
    }
}

/// The reader of states.
pub(super) struct Reader {
    pub(super) store: Store,
    pub(super) key_count: u64,
    /// The number of all nodes, if the run has eventual keyspaces.
    pub(super) quorum: Option<u32>,
}

impl Reader {
    pub(super) async fn present(&self, name: &str) -> Result<State> {
        self.state(name, tasks::timestamp(&self.store).await?).await
    }

    pub(super) async fn state(&self, name: &str, at: Timestamp) -> Result<State> {
        let keyspace: Keyspace =
            catalog::keyspaces(&self.store).await?.catalog.named(name)?.clone();
        let read = |number: u64| self.content(&keyspace, key(number), at);
        let mut keys: BTreeMap<Bytes, Content> = BTreeMap::new();
        for (number, content) in (0..).zip(join_all((0..self.key_count).map(read).collect()).await)
        {
            keys.extend(content?.map(|content| (key(number), content)));
        }
        let view = kv_index::schema(&self.store).await?;
        let own = view.schema.indexes().filter(|index| index.shape.prefix.keyspace == keyspace.id);
        let indexes = Vec::from_iter(own.cloned().map(
            |Index { name, shape, is_unique, is_finished, .. }| {
                let flags: [bool; 2] = [is_unique, is_finished];
                (name, shape.prefix.bytes.clone(), shape.source, shape.columns.clone(), flags)
            },
        ));
        let time = catalog::time(&self.store).await?;
        let is_large = |gain: &Gain| gain.lag_ms + gain.gained_ms >= LAG_MS_MIN;
        let has_lagged: bool = time.known_lag_ms() > 0 || time.gains.iter().any(is_large);
        Ok(State { at, keyspace, indexes, keys, has_lagged })
    }

    async fn content(
        &self,
        keyspace: &Keyspace,
        key: Bytes,
        at: Timestamp,
    ) -> Result<Option<Content>> {
        let act = |action: Action| self.read((keyspace.id, key.clone()), action, at);
        let run = |op: Op| act(Action::Run(op));
        let Output::Kind(kind) = run(Op::Key(KeyOp::Kind)).await? else { return Ok(None) };
        let (from, limit) = (End::Front, u64::MAX);
        let all = match kind {
            _ if keyspace.has_siblings() => act(Action::Siblings),
            Kind::String => run(Op::String(StringOp::Get)),
            Kind::List => run(Op::List(ListOp::Range(0, -1))),
            Kind::Set => run(Op::Set(SetOp::Members(None, limit))),
            Kind::SortedSet => {
                run(Op::Sorted(SortedOp::Range { span: Span::ALL, from, skip: 0, limit }))
            }
            Kind::Hash => run(Op::Hash(HashOp::Fields(Bytes::new(), limit))),
            _ => run(Op::Stream(StreamOp::Cells(Bytes::new()..StreamOp::END, from, limit))),
        };
        let pairs: Vec<(Bytes, Bytes)> = match all.await? {
            Output::Bytes(string) => vec![(string, Bytes::new())],
            Output::Items(items) if kind == Kind::List => {
                (0..items.len()).map(text).zip(items).collect()
            }
            Output::Items(items) => items.into_iter().map(|item| (item, Bytes::new())).collect(),
            Output::Scored(members) => {
                members.into_iter().map(|(name, score)| (name, text(score.0))).collect()
            }
            Output::Fields(fields, _) => fields,
            _ => Vec::new(),
        };
        let expires: Option<u64> = millis(run(Op::Key(KeyOp::ExpiresAt)).await?);
        let mut content = Content { kind, expires, elements: BTreeMap::new() };
        for (name, value) in pairs {
            let left: Option<u64> = match kind == Kind::Hash && !keyspace.id.is_eventual() {
                true => millis(run(Op::Hash(HashOp::Ttl(name.clone()))).await?),
                false => None,
            };
            content.elements.insert(name, (value, left.map(|left| at.millis() + left)));
        }
        Ok(Some(content))
    }

    async fn read(
        &self,
        (keyspace, bytes): (KeyspaceId, Bytes),
        action: Action,
        at: Timestamp,
    ) -> Result<Output> {
        let key = Key { keyspace, bytes };
        let call = match action {
            Action::Run(op) if !keyspace.is_eventual() => {
                Call::Run { key, op: op.into(), at: Some(at) }
            }
            // Each node has all writes.
            action => Call::Eventual(Subject::Key { key, action, quorum: None }.into(), None),
        };
        match self.store.call(call).await? {
            Answer::Done(done) => Ok(done.result?),
            Answer::Eventual(reply) => match *reply {
                Reply::Served(served) => Ok(served.effect.output),
                reply => unreachable!("{reply:?} answers no action"),
            },
            answer => unreachable!("{answer:?} answers no read"),
        }
    }
}

pub(super) fn text(number: impl ToString) -> Bytes {
    number.to_string().into()
}

fn millis(output: Output) -> Option<u64> {
    let Output::Int(millis) = output else { unreachable!("{output:?} is no time") };
    millis.try_into().ok()
}
