//! All that one data directory has, for the day on which its shards have lost their majorities.
//!
//! Every entry of the log is applied, whether or not it is known to be committed: a write can be acknowledged before
//! this copy hears so. Then each prepared transaction ends as its anchor has decided, as far as this copy knows. That
//! changes the directory, so it is done on a copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use kv_types::access::{Access, AccessView};
use kv_types::cluster::ClusterMap;
use kv_types::cluster_time::ClusterTime;
use kv_types::eventual::{Cell, Holdings, Reply, Request, Served, Subject, Ticket};
use kv_types::id::{LogId, LogIndex, RequestHandle, SessionId, ShardId, Timestamp};
use kv_types::index::{Schema, SchemaView};
use kv_types::keyspace::{Catalog, KeyspaceChange, Keyspaces};
use kv_types::machine::{Command, LocalQuery, Query};
use kv_types::op::{Page, WriteResult};
use kv_types::read::{Answer, LocalAnswer, Run};
use kv_types::storage::{Entry, Outcome, Read, StorageDamage, StorageReply};
use kv_types::txn::{Decision, TxnOutcome};
use kv_types::values::{Done, Output, Script};
use kv_types::wire::{ClientReply, ClientRequest, MapView, Refusal};

use crate::Opened;
use crate::engine::Engine;

/// A data directory that answers reads as if it were a whole cluster.
#[derive(Debug)]
pub struct Salvage {
    engine: Engine,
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
    /// The numbers of prepared transactions that were committed, and that were given up.
    pub settled_counts: [usize; 2],
}

fn refuse(reason: impl Into<String>) -> ClientReply {
    ClientReply::Refused(Refusal::InvalidStep { reason: reason.into() })
}

impl Salvage {
    /// Brings a directory to its end. Clients get `map`; values expire as of `now`.
    ///
    /// # Errors
    /// The damage that was met. *The directory is of no further use.*
    pub fn new(opened: Opened, map: ClusterMap, now: Timestamp) -> Result<Self, StorageDamage> {
        let mut groups = opened.recovered.groups;
        groups.retain(|_, it| {
            !it.is_removed && (it.applied.index > LogIndex(0) || !it.entries.is_empty())
        });
        let missing =
            map.shards.iter().map(|it| it.shard).filter(|it| !groups.contains_key(it)).collect();
        let (engine, catalog) = (opened.engine, Arc::default());
        let mut this = Self {
            engine,
            map,
            catalog,
            schema: Arc::default(),
            access: Access::first(true).into(),
            at: now,
            last_write: None,
            is_typed: false,
            missing,
            settled_counts: [0; 2],
        };
        for (shard, group) in &groups {
            let behind: usize =
                group.entries.partition_point(|entry| entry.id.index <= group.applied.index);
            group.entries[behind..]
                .chunks(1_024)
                .try_for_each(|entries| this.apply(*shard, entries).map(drop))?;
        }
        for shard in groups.keys().copied().filter(|shard| *shard != ShardId::LOCAL) {
            this.run(shard, &Command::Noop)?;
            for (txn, prepared) in this.engine.transactions(shard).prepared {
                let fence =
                    Command::Decide { request: prepared.request, txn, decision: Decision::Abort };
                let answer = groups
                    .contains_key(&prepared.anchor)
                    .then(|| this.run(prepared.anchor, &fence))
                    .transpose()?;
                let outcome: TxnOutcome = match answer.flatten() {
                    Some(Outcome::Decided { outcome, .. }) => outcome,
                    Some(_) | None => TxnOutcome::Aborted,
                };
                this.settled_counts[usize::from(outcome == TxnOutcome::Aborted)] += 1;
                this.run(shard, &Command::Finish { txn, outcome })?;
            }
        }
        Ok(this)
    }

    /// Uses the users and roles of the file `ACCESS` if they are newer. A node outside the meta group has no others.
    pub fn offer_access(&mut self, access: Access) {
        if access.version > self.access.version {
            self.access = access.into();
        }
    }

    fn run(&mut self, shard: ShardId, command: &Command) -> Result<Option<Outcome>, StorageDamage> {
        let last: LogId = self.engine.applied(shard);
        self.apply(
            shard,
            &[Entry {
                id: LogId { index: last.index.next(), ..last },
                payload: command.encode().into(),
            }],
        )
    }

    /// Returns the last outcome.
    fn apply(
        &mut self,
        shard: ShardId,
        entries: &[Entry],
    ) -> Result<Option<Outcome>, StorageDamage> {
        let (mut outcomes, summary) = match self.engine.apply(shard, entries) {
            StorageReply::Applied { outcomes, summary, .. } => (outcomes, summary),
            StorageReply::Damaged(damage) => return Err(damage),
            reply => unreachable!("an apply is not answered with {reply:?}"),
        };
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
        match self.engine.read(&Read {
            handle: RequestHandle(0),
            shard,
            at_least: LogIndex(0),
            timestamp,
            query,
        }) {
            StorageReply::Read { result: Ok(answer), .. } => Ok(answer),
            reply => Err(refuse(format!("the copy cannot be read: {reply:?}")).into()),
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
        if self.engine.applied(ShardId::LOCAL).index == LogIndex(0) {
            return Ok(Answer::Page(Page::default()));
        }
        self.read(ShardId::LOCAL, Query::Local(query.into()))
    }
}
