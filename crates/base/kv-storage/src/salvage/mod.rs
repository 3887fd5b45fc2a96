//! All that one data directory has, for the day on which its shards have lost their majorities.
//!
//! Every entry of the log is applied, whether or not it is known to be committed: a write can be acknowledged before
//! this copy hears so. Then each prepared transaction ends as its anchor has decided, as far as this copy knows. That
//! changes the directory, so it is done on a copy.
//!
//! A directory whose rebuild has not ended has several stores: the new one, and those that were set aside as corrupt.
//! Each shard comes from the store in which it has got furthest. Corrupt blocks cost only the keys that depend on them,
//! and every [`Loss`] is reported.

mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Buf as _;
use kv_types::access::{Access, AccessView};
use kv_types::cluster::ClusterMap;
use kv_types::cluster_time::ClusterTime;
use kv_types::eventual::{Cell, Holdings, Reply, Request, Served, Subject, Ticket};
use kv_types::id::{Incarnation, LogId, LogIndex, RequestHandle, SessionId, ShardId, Timestamp};
use kv_types::index::{Schema, SchemaView};
use kv_types::keyspace::{Catalog, KeyspaceChange, Keyspaces};
use kv_types::machine::{Command, LocalQuery, Query};
use kv_types::op::{Key, Page, WriteResult};
use kv_types::read::{Answer, LocalAnswer, Run};
use kv_types::storage::{Entry, Outcome, Read, StorageDamage, StorageReply};
use kv_types::txn::{Decision, TxnOutcome};
use kv_types::values::{Done, Output, Script};
use kv_types::wire::repair::RowRange;
use kv_types::wire::{ClientReply, ClientRequest, MapView, Refusal};

use crate::engine::{Engine, damage_of};
use crate::vfs::Vfs;
use store::Store;

/// Something that corruption has destroyed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A whole store cannot be opened.
    Store(StorageDamage),
    /// The log cannot be read beyond this error, so the later writes of all shards are missing.
    Log(String),
    /// The last writes of a shard cannot be applied.
    Writes(ShardId, StorageDamage),
    /// Some rows in a range.
    Rows(RowRange),
    /// A key whose newest value is lost, or a part of that.
    Key(Key),
}

/// A data directory that answers reads as if it were a whole cluster.
#[derive(Debug)]
pub struct Salvage {
    stores: Vec<Store>,
    /// The store of each shard.
    sources: BTreeMap<ShardId, usize>,
    map: ClusterMap,
    catalog: Arc<Catalog>,
    schema: Arc<Schema>,
    access: Arc<Access>,
    /// The moment of all reads: behind every write.
    at: Timestamp,
    /// The last write that this copy has, unless its format version does not record that.
    last_write: Option<Timestamp>,
    /// True if any shard has types, and so anything that expires.
    is_typed: bool,
    /// The shards of which this copy has nothing.
    pub missing: Vec<ShardId>,
    /// What corruption has cost.
    pub losses: Vec<Loss>,
    /// The numbers of prepared transactions that were committed, and that were given up.
    pub settled_counts: [usize; 2],
}

/// The store in which each shard has applied the most; of equal ones the newest, which is not known to be corrupt.
fn furthest(stores: &[Store]) -> BTreeMap<ShardId, usize> {
    let mut best: BTreeMap<ShardId, (LogIndex, usize)> = BTreeMap::new();
    for (number, store) in stores.iter().enumerate() {
        for (shard, applied) in store.engine.all_applied() {
            if store.engine.is_evicted(shard) {
                continue;
            }
            let known = best.entry(shard).or_default();
            *known = (applied.index, number).max(*known);
        }
    }
    best.into_iter().map(|(shard, (_, number))| (shard, number)).collect()
}

fn refuse(reason: impl Into<String>) -> ClientReply {
    ClientReply::Refused(Refusal::InvalidStep { reason: reason.into() })
}

impl Salvage {
    /// Brings the stores of a directory to their ends. `copies` have one store each, the oldest first. Clients get
    /// `map`; values expire as of `now`.
    ///
    /// # Errors
    /// The corruption that leaves nothing to serve. *The copies are of no further use.*
    pub fn new(
        copies: Vec<Arc<dyn Vfs>>,
        incarnation: Incarnation,
        map: ClusterMap,
        now: Timestamp,
    ) -> Result<Self, StorageDamage> {
        let (mut stores, mut losses): (Vec<Store>, Vec<Loss>) = Default::default();
        for vfs in copies {
            match Store::open(vfs, incarnation) {
                Ok(store) => stores.push(store),
                Err(damage) => losses.push(Loss::Store(damage)),
            }
        }
        let sources: BTreeMap<ShardId, usize> = furthest(&stores);
        if let Some(Loss::Store(damage)) = losses.first().filter(|_| sources.is_empty()) {
            return Err(damage.clone());
        }
        let missing = map
            .shards
            .iter()
            .map(|entry| entry.shard)
            .filter(|shard| !sources.contains_key(shard))
            .collect();
        let mut this = Self {
            stores,
            sources,
            losses,
            map,
            catalog: Arc::default(),
            schema: Arc::default(),
            access: Access::first(true).into(),
            at: now,
            last_write: None,
            is_typed: false,
            missing,
            settled_counts: [0; 2],
        };
        this.settle_transactions()?;
        this.accept_losses()?;
        Ok(this)
    }

    fn settle_transactions(&mut self) -> Result<(), StorageDamage> {
        let shards: Vec<ShardId> =
            self.sources.keys().copied().filter(|shard| *shard != ShardId::LOCAL).collect();
        for shard in shards {
            self.run(shard, &Command::Noop)?;
            for (txn, prepared) in self.engine(shard).transactions(shard).prepared {
                let fence =
                    Command::Decide { request: prepared.request, txn, decision: Decision::Abort };
                let has_anchor: bool = self.sources.contains_key(&prepared.anchor);
                let answer = if has_anchor { self.run(prepared.anchor, &fence)? } else { None };
                let outcome: TxnOutcome = match answer {
                    Some(Outcome::Decided { outcome, .. }) => outcome,
                    Some(_) | None => TxnOutcome::Aborted,
                };
                self.settled_counts[usize::from(outcome == TxnOutcome::Aborted)] += 1;
                self.run(shard, &Command::Finish { txn, outcome })?;
            }
        }
        Ok(())
    }

    /// Comes last, because an apply would take a lost key for one that does not exist.
    fn accept_losses(&mut self) -> Result<(), StorageDamage> {
        for (number, store) in self.stores.iter_mut().enumerate() {
            let is_source = |shard: &ShardId| self.sources.get(shard) == Some(&number);
            if !self.sources.keys().any(is_source) {
                continue;
            }
            let matters =
                |loss: &Loss| !matches!(loss, Loss::Writes(shard, _) if !is_source(shard));
            self.losses.extend(store.losses.drain(..).filter(matters));
            let ranges = store.engine.accept_losses(&mut store.lost_keys).map_err(damage_of)?;
            let ranges = ranges.into_iter().filter(|range| is_source(&range.rows.shard));
            self.losses.extend(ranges.map(|range| Loss::Rows(range.rows)));
            for (shard, mut key) in store.lost_keys.drain(..) {
                if is_source(&shard) && key.keyspace.is_of_clients() {
                    // The row of an eventual key begins with the number of its shard.
                    key.bytes.advance(if shard == ShardId::LOCAL { size_of::<u16>() } else { 0 });
                    self.losses.push(Loss::Key(key));
                }
            }
        }
        Ok(())
    }

    /// The engine with a shard. Any other one has it as an empty shard.
    fn engine(&mut self, shard: ShardId) -> &mut Engine {
        &mut self.stores[self.sources.get(&shard).copied().unwrap_or(0)].engine
    }

    /// The keyspaces, for the names in the [losses](Self::losses).
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Uses the users and roles of the file `ACCESS` if they are newer. A node outside the meta group has no others.
    pub fn offer_access(&mut self, access: Access) {
        if access.version > self.access.version {
            self.access = access.into();
        }
    }

    fn run(&mut self, shard: ShardId, command: &Command) -> Result<Option<Outcome>, StorageDamage> {
        let engine: &mut Engine = self.engine(shard);
        let last: LogId = engine.applied(shard);
        let entry = Entry {
            id: LogId { index: last.index.next(), ..last },
            payload: command.encode().into(),
        };
        let (mut outcomes, summary) = match engine.apply(shard, &[entry]) {
            StorageReply::Applied { outcomes, summary, .. } => (outcomes, summary),
            StorageReply::Damaged(damage) | StorageReply::Interrupted(damage) => {
                return Err(damage);
            }
            reply => unreachable!("an apply is not answered with {reply:?}"),
        };
        engine.check_not_stalled(shard)?;
        if let Some(summary) = summary {
            (self.at, self.is_typed) = (self.at.max(summary.newest), true);
            self.last_write =
                self.last_write.max(Some(summary.newest).filter(|newest| newest.0 > 0));
            if summary.catalog.version > self.catalog.version {
                self.catalog = summary.catalog;
            }
            if let Some(derived) =
                summary.derived.filter(|it| it.schema.version > self.schema.version)
            {
                self.schema = derived.schema;
            }
            self.access = summary.access.unwrap_or_else(|| Arc::clone(&self.access));
        }
        Ok(outcomes.pop().map(|(_, outcome)| outcome))
    }

    fn read(&mut self, shard: ShardId, query: Query) -> Result<Answer, Box<ClientReply>> {
        let timestamp: Timestamp = if self.is_typed { self.at } else { Timestamp::MAX };
        match self.engine(shard).read(&Read {
            handle: RequestHandle(0),
            shard,
            at_least: LogIndex(0),
            timestamp,
            query,
        }) {
            StorageReply::Read { result: Ok(answer), .. } => Ok(answer),
            StorageReply::Read { result: Err(error), .. } => {
                Err(refuse(format!("the copy cannot be read: {error}")).into())
            }
            reply => unreachable!("a read is not answered with {reply:?}"),
        }
    }

    /// Answers the requests of reads, listings and backups, and refuses all others.
    pub fn answer(&mut self, request: ClientRequest) -> ClientReply {
        let (shard, query) = match request {
            ClientRequest::Read { shard, key, .. } | ClientRequest::ReadAt { shard, key, .. } => {
                (shard, Query::Get { key })
            }
            ClientRequest::ScanAt { shard, range, limit, .. } => {
                (shard, Query::Scan { range: range.closed(), limit: limit.clamped() })
            }
            ClientRequest::ListAt { shard, range, limit, string_bytes_max, direction, .. } => (
                shard,
                Query::List {
                    range: range.closed(),
                    limit: limit.clamped(),
                    string_bytes_max,
                    direction,
                },
            ),
            ClientRequest::Run { shard, key, op, .. } if !op.is_update() => {
                let (earlier, moment) = (Script::default(), Some(self.at.into()));
                (shard, Query::Run(Run { key, earlier, ops: vec![*op], moment }.into()))
            }
            ClientRequest::Inspect { shard, inspection, .. } => {
                let keys = inspection.keys().into();
                (shard, Query::Inspect(inspection, keys))
            }
            ClientRequest::Eventual(request) => {
                return self.answer_eventual(*request).unwrap_or_else(|it| *it);
            }
            other => return self.describe(&other),
        };
        self.read(shard, query).map_or_else(|refusal| *refusal, ClientReply::from)
    }

    fn describe(&self, request: &ClientRequest) -> ClientReply {
        match request {
            ClientRequest::Map => {
                ClientReply::Map(MapView { map: self.map.clone(), leaders: Vec::new() })
            }
            // This dates a backup. With the current time, stale data would pass for the newest.
            ClientRequest::Timestamp => ClientReply::Timestamp(self.last_write.unwrap_or(self.at)),
            ClientRequest::Time => ClientReply::Time(ClusterTime::of_timestamp(self.at).into()),
            // The client then asks for each key alone.
            ClientRequest::ReadMany { .. } => {
                ClientReply::ReadMany(kv_types::read::Lookups { at: self.at, results: Vec::new() })
            }
            ClientRequest::Access => {
                let view = AccessView {
                    access: Arc::clone(&self.access),
                    caller: None,
                    behind: Vec::new(),
                };
                let mut reply = ClientReply::Access(view.into());
                reply.add_access_extras();
                reply
            }
            ClientRequest::Schema => ClientReply::Schema(
                SchemaView { schema: Arc::clone(&self.schema), ..SchemaView::default() }.into(),
            ),
            ClientRequest::Keyspaces => {
                let catalog: Catalog = Catalog::clone(&self.catalog).without_retired();
                ClientReply::Keyspaces(Keyspaces {
                    followed: catalog.version,
                    catalog,
                    usage: BTreeMap::new(),
                })
            }
            &ClientRequest::OpenSession { nonce } => {
                ClientReply::SessionOpened(SessionId { opened_ts: self.at, nonce })
            }
            // Nothing changes here, so every moment is held.
            ClientRequest::ChangeKeyspace {
                change: KeyspaceChange::Hold(_) | KeyspaceChange::Release(_),
                ..
            } => ClientReply::Written(WriteResult::Done(
                Done { moment: None, result: Ok(Output::Int(0)) }.into(),
            )),
            _ => refuse("this is a salvaged copy, which serves only reads and backups"),
        }
    }

    fn answer_eventual(&mut self, request: Request) -> Result<ClientReply, Box<ClientReply>> {
        let reply: Reply = match request {
            Request::Catalog => Reply::Catalog(Arc::clone(&self.catalog)),
            // There is no other replica to wait for, and the operator has been told that keys may be missing.
            Request::Holdings(_) => Reply::Holdings(Holdings::default()),
            Request::Work { subject: Subject::Key { key, action, .. }, .. }
                if !action.is_update() =>
            {
                let mut cell = Cell::default();
                if let Answer::Local(answer) =
                    self.read_own(LocalQuery::Cells(vec![key.clone()]))?
                    && let LocalAnswer::Cells(found) = *answer
                {
                    cell = found
                        .cells
                        .get(&key)
                        .and_then(|bytes| Cell::decode(bytes, 0))
                        .unwrap_or_default();
                }
                let effect = cell
                    .read(&key, &action, self.at)
                    .map_err(|error| ClientReply::Refused(error.into()))?;
                Reply::Served(Served { effect, nodes: Vec::new() })
            }
            Request::Work { subject: page @ Subject::Page { .. }, .. } => {
                return self
                    .read_own(LocalQuery::Page(page, self.at.millis()))
                    .map(ClientReply::from);
            }
            other => return Ok(self.describe(&ClientRequest::Eventual(other.into()))),
        };
        Ok(ClientReply::Eventual(Ticket::default(), reply.into()))
    }

    fn read_own(&mut self, query: LocalQuery) -> Result<Answer, Box<ClientReply>> {
        if !self.sources.contains_key(&ShardId::LOCAL) {
            return Ok(Answer::Page(Page::default()));
        }
        self.read(ShardId::LOCAL, Query::Local(query.into()))
    }
}
