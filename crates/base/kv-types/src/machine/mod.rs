//! The replicated state machine of a shard, which carries out the entries of the log.
//!
//! [`Machine::apply`] turns one committed [`Command`] into a [`WriteBatch`] and an [`Outcome`]. The
//! result depends on the log alone, because Raft keeps replicas equal only if equal logs make equal
//! states. So the machine reads no clock and no settings, draws no random numbers, and never
//! refuses an entry. The driver supplies a [`ReadView`] of the state so far, and stores the batch.
//!
//! The entry of a write contains its commit timestamp, which is the version of the new value. It
//! grows from write to write, and so do the versions of each key, which [`Machine::apply`] asserts.
//! A prepared transaction may write at a timestamp below the shard's newest, but never below an
//! earlier write of the same key, because its keys are locked from the preparation on
//! ([`transactions`]).
//!
//! # Exactly once
//!
//! A client retries a write until it gets the result, so the log may hold the same request more
//! than once. Each shard keeps the results of each session's requests ([`sessions`]), and answers a
//! copy from there.
//!
//! # The meta group
//!
//! Group 0 runs the same machine with other commands: it holds the cluster's map, plans the moves
//! of replicas ([`plan`]), opens sessions, and bounds the timestamps that its leader issues
//! ([`oracle`](crate::oracle)).
//!
//! **What this leaves out:** locks, which the leader manages, and the meaning of typed operations
//! ([`values`](crate::values)).

mod changes;
mod command;
mod counts;
mod derived;
mod digest;
mod etcd;
mod examine;
mod fetch;
mod gaps;
mod indexes;
mod inspect;
mod ledger;
pub(crate) mod local;
mod lost;
mod meta;
mod old_rules;
mod query;
mod quota;
mod recovery;
mod requests;
mod retention;
mod select;
mod sessions;
pub mod storage;
mod stored;
mod sweep;
mod transactions;
mod view;
mod writer;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

pub use command::{Command, MetaCommand, configuration_in};
pub use derived::Derived;
pub use etcd::EtcdSummary;
pub use gaps::Gaps;
pub use ledger::Tally;
pub use local::{LocalCommand, LocalOutcome, LocalQuery, LocalSummary, RefillStep};
pub use query::{Query, answer, look_up};
pub use quota::FEED_BYTES_MAX;
pub use retention::Summary;
pub use sessions::{SESSIONS_PER_SHARD_MAX, SessionTable};
pub use stored::{
    LocalShardId, StoredKey, StoredKeyError, UnknownFormat, decode_value, encode_value,
    unknown_value,
};
pub use transactions::Transactions;
pub use view::{ReadView, StoredPage, VersionedWrite, WriteBatch, joined};

pub use crate::topology::plan;
pub use crate::wire::snapshot::{
    CHUNK_BYTES_MAX, ChunkContent, ChunkRefusal, HISTORY_BYTES_MAX, History, MACHINE_BYTES_MAX,
    RowsBuilder, SnapshotChunk, SnapshotRow,
};

use crate::access::{Access, Extras};
use crate::cluster::ClusterMap;
use crate::cluster_time::TimeRecord;
use crate::codec;
use crate::group::Configuration;
use crate::id::{KeyspaceId, LogId, SessionId, Timestamp};
use crate::keyspace::Setting;
use crate::level::FormatLevel;
use crate::op::Key;
use crate::read::Answer;
use crate::storage::entry::Entry;
use crate::storage::outcome::Outcome;
use crate::txn::{Decided, Prepared, TxnId};
use crate::wire::snapshot::StateHash;
use crate::zones::Zones;
use digest::Digest;
use ledger::Ledger;
use local::Local;
use lost::Lost;
use sessions::Session;
use writer::{Source, Writer};

/// The number of entries between two comparisons of the replicas' states: few enough to find a
/// divergence while it is small, and enough to make the cost negligible.
pub const CHECKPOINT_ENTRIES: u64 = 1_024;

/// The state of a shard except its keys and values.
///
/// - `applied` moves by exactly one entry per [`Machine::apply`].
/// - Equal logs make equal machines, `state_hash` included.
///
/// A store keeps the machine together with the matching keys and values ([`Machine::encode`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    applied: LogId,
    sessions: SessionTable,
    /// The newest applied configuration; none if the group still has its first one.
    configuration: Option<Configuration>,
    /// In the meta group: the map, from the first command on.
    map: Option<ClusterMap>,
    /// In the meta group: the highest timestamp that may have been issued.
    bound: Timestamp,
    /// The newest commit timestamp of all writes that ran.
    newest: Timestamp,
    /// The oldest timestamp that the retention of the nodes keeps readable.
    watermark: Timestamp,
    transactions: Transactions,
    /// The level of the shard, which decides about the meaning of its entries.
    level: FormatLevel,
    ledger: Ledger,
    /// The state of a node's own log, which has nothing else.
    local: Option<Box<Local>>,
    state_hash: u64,
}

/// A part of a stored machine, behind the first one.
#[derive(serde::Serialize, serde::Deserialize)]
enum StoredPart<S, P, D, L> {
    Session(SessionId, S),
    Prepared(TxnId, P),
    Decided(TxnId, D),
    /// The level, unless it is the first.
    Level(FormatLevel),
    /// The accounts, from level 1 on.
    Ledger(L),
    /// The state of eventual keyspaces.
    Local(Box<Local>),
    /// The schema and the state of indexes, once there has been one.
    Derived(Box<Derived>),
    /// Users and roles, once they were changed.
    Access(Arc<Access>),
    /// Their extras, if there are any. This part follows `Access`.
    AccessExtras(Extras),
    /// The numbers of keys, and the first key that is not counted, from level 3 on. This part follows `Ledger`.
    KeyCounts(BTreeMap<KeyspaceId, u64>, Option<Key>),
    /// The zones, once there was one. This part follows `Ledger`.
    Zones(Arc<Zones>),
    /// In the meta group: the record of cluster time, from level 4 on. This part follows `Ledger`.
    Time(Arc<TimeRecord>),
    /// The periods that retention does not count, once there was one. This part follows `Ledger`.
    Gaps(Gaps),
    /// The state of the etcd API, once it was activated. This part follows `Ledger`.
    Etcd(Box<etcd::Etcd>),
    /// The ranges that corruption has destroyed, once there was one, from level 5 on. This part follows `Ledger`.
    Lost(Box<Lost>),
}

/// The input of the hash for a small entry.
const HASHED_BYTES_USUAL: usize = 1_024;

/// Number of the last variant of [`StoredPart`] in its encoding.
const LAST_PART: u8 = 14;

impl Machine {
    /// The machine before the first entry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Encodes the machine for a store: as parts, each after its length (32 bits, little endian).
    /// So each part stays below the codec's limit, however many sessions and transactions there
    /// are.
    pub fn encode(&self) -> Vec<u8> {
        type Part<'a> = StoredPart<&'a Session, &'a Prepared, &'a Decided, &'a Ledger>;
        let mut out = Vec::new();
        let Self { applied, configuration, map, bound, newest, watermark, state_hash, .. } = self;
        let sessions = &self.sessions;
        let times = (bound, newest, watermark);
        let head = (applied, configuration, map, times, state_hash, sessions.floor());
        push_part(&head, &mut out);
        let Transactions { prepared, decided } = &self.transactions;
        let sessions = sessions.sessions().map(|(id, session)| Part::Session(*id, session));
        let prepared = prepared.iter().map(|(txn, prepared)| Part::Prepared(*txn, prepared));
        let decided = decided.iter().map(|(txn, decided)| Part::Decided(*txn, decided));
        let level = self.level.has_ledger().then_some(Part::Level(self.level));
        let ledger = self.level.has_ledger().then_some(Part::Ledger(&self.ledger));
        let parts = sessions.chain(prepared).chain(decided).chain(level).chain(ledger);
        let counts = &self.ledger.counts;
        let counts = self
            .level
            .counts_keys()
            .then(|| Part::KeyCounts(counts.stored.clone(), counts.uncounted.clone()));
        let gaps = Some(&self.ledger.gaps).filter(|gaps| !gaps.all().is_empty());
        parts
            .chain(counts)
            .chain(self.ledger.time.clone().map(Part::Time))
            .chain(gaps.cloned().map(Part::Gaps))
            .chain(self.ledger.etcd.is_used().then(|| Part::Etcd(self.ledger.etcd.clone().into())))
            .chain(self.ledger.zones.clone().map(Part::Zones))
            .chain(self.local.clone().map(Part::Local))
            .chain(
                (self.ledger.lost.count > 0 || self.is_frozen())
                    .then(|| Part::Lost(self.ledger.lost.clone().into())),
            )
            .chain(self.derived().map(Part::Derived))
            .chain(self.ledger.access.clone().map(Part::Access))
            .chain(
                self.ledger
                    .access
                    .as_deref()
                    .and_then(Access::extras)
                    .cloned()
                    .map(Part::AccessExtras),
            )
            .for_each(|part| push_part(&part, &mut out));
        out
    }

    /// Decodes a machine from [`Machine::encode`].
    ///
    /// # Errors
    /// [`CodecError`](codec::CodecError) if the bytes are no encoded machine. *Nothing was
    /// changed.*
    pub fn decode(bytes: &[u8]) -> Result<Self, codec::CodecError> {
        type Part = StoredPart<Session, Prepared, Decided, Ledger>;
        let (mut ledger, mut local) = (Ledger::default(), None);
        let mut rest = bytes;
        let (applied, configuration, map, (bound, newest, watermark), state_hash, floor) =
            codec::decode(take_part(&mut rest)?)?;
        let mut sessions = SessionTable::with_floor(floor);
        let mut transactions = Transactions::default();
        let mut level = FormatLevel::default();
        // The first part has a form of its own; all others name their kind.
        while !rest.is_empty() {
            match codec::decode::<Part>(take_part(&mut rest)?)? {
                Part::Session(id, session) => sessions.restore(id, session),
                Part::Prepared(txn, prepared) => {
                    transactions.prepared.insert(txn, prepared);
                }
                Part::Decided(txn, decided) => {
                    transactions.decided.insert(txn, decided);
                }
                Part::Level(raised) if raised > FormatLevel::NEWEST => {
                    return Err(codec::CodecError::Malformed(format!("{raised} is unknown")));
                }
                Part::Level(raised) => level = raised,
                Part::Ledger(stored) => ledger = stored,
                Part::Local(stored) => local = Some(stored),
                Part::Derived(stored) => ledger.derived = *stored,
                Part::Zones(stored) => ledger.zones = Some(stored),
                Part::Time(stored) => ledger.time = Some(stored),
                Part::Gaps(stored) => ledger.gaps = stored,
                Part::Etcd(stored) => ledger.etcd = *stored,
                Part::Lost(stored) => ledger.lost = *stored,
                Part::Access(stored) => ledger.access = Some(stored),
                Part::KeyCounts(stored, uncounted) => {
                    (ledger.counts.stored, ledger.counts.uncounted) = (stored, uncounted);
                    ledger.counts.complete_from = newest;
                }
                Part::AccessExtras(extras) => {
                    ledger.access = ledger.access.map(|access| access.with_extras(extras).into())
                }
            }
        }
        Ok(Self {
            applied,
            sessions,
            configuration,
            map,
            bound,
            newest,
            watermark,
            transactions,
            level,
            ledger,
            local,
            state_hash,
        })
    }

    /// The reason for which an undamaged machine cannot be decoded, if it has parts of a later
    /// version of the program.
    pub fn unknown_format(bytes: &[u8]) -> Option<UnknownFormat> {
        let mut rest = bytes;
        take_part(&mut rest).ok()?;
        while let Ok(part) = take_part(&mut rest) {
            if let Some(kind) = part.first().filter(|kind| **kind > LAST_PART) {
                let part = "a part of a state machine";
                return Some(UnknownFormat::kind(part, (*kind).into(), LAST_PART.into()));
            }
            let part = codec::decode::<StoredPart<(), (), (), ()>>(part);
            if let Ok(StoredPart::Level(level)) = part
                && level > FormatLevel::NEWEST
            {
                let (found, known) =
                    (format!("a shard of {level}"), format!("{}", FormatLevel::NEWEST));
                return Some(UnknownFormat { found, known });
            }
        }
        None
    }

    /// The last applied entry.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// The newest applied configuration of the group; none if the group still has its first one.
    /// Raft may already use a newer one that is not applied.
    pub fn configuration(&self) -> Option<&Configuration> {
        self.configuration.as_ref()
    }

    /// In the meta group: the cluster's map.
    pub fn map(&self) -> Option<&ClusterMap> {
        self.map.as_ref()
    }

    /// The newest commit timestamp of all writes that ran. No key has a newer version, and every
    /// later write gets one, except writes of transactions that have already prepared.
    pub fn newest(&self) -> Timestamp {
        self.newest
    }

    /// The oldest timestamp that can be read: versions that only an older read could see may be
    /// dropped.
    pub fn watermark(&self) -> Timestamp {
        planted!(HeldVersionsCollected, return self.watermark);
        self.kept_from(KeyspaceId::DEFAULT)
    }

    /// The unfinished transactions of this shard.
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// The level of the shard.
    pub fn level(&self) -> FormatLevel {
        self.level
    }

    /// Rolling hash over everything that was applied. Replicas that applied the same entry agree on
    /// it.
    pub fn state_hash(&self) -> u64 {
        self.state_hash
    }

    /// The hash of the state, if replicas compare theirs after the last applied entry.
    pub fn checkpoint(&self) -> Option<StateHash> {
        let index = self.applied.index;
        let is_one = index.0 > 0 && index.0.is_multiple_of(CHECKPOINT_ENTRIES);
        is_one.then_some(StateHash { index, hash: self.state_hash })
    }

    /// Applies the next entry.
    ///
    /// # Errors
    /// If the view cannot be read. The machine is then inconsistent and must not be used again.
    ///
    /// # Panics
    /// If the entry does not follow the last applied one, its payload is not a command, or its
    /// commit timestamp is too old. Each of these means that the log is not the committed one, and
    /// the node must stop.
    pub fn apply<V: ReadView>(
        &mut self,
        view: &V,
        entry: &Entry,
    ) -> Result<(WriteBatch, Outcome), V::Error> {
        let command = Command::decode(&entry.payload).expect("a committed payload decodes");
        self.apply_command(view, entry.id, command)
    }

    /// [`Machine::apply`] of the entry `id`, whose payload was decoded.
    ///
    /// # Errors
    /// As there.
    ///
    /// # Panics
    /// As there.
    pub fn apply_command<V: ReadView>(
        &mut self,
        view: &V,
        id: LogId,
        command: Command,
    ) -> Result<(WriteBatch, Outcome), V::Error> {
        assert_eq!(id.index, self.applied.index.next(), "entries are applied without a gap");
        assert!(id.term >= self.applied.term, "terms never shrink along the log");
        self.applied = id;
        // The allocator's buffer is in the processor's cache, unlike one that each of many machines keeps.
        let mut hashed: Vec<u8> = Vec::with_capacity(HASHED_BYTES_USUAL);
        let (mut batch, outcome) = match command {
            Command::Noop => (WriteBatch::default(), Outcome::None),
            Command::Write { request, op, commit_ts } => {
                self.apply_request(view, request, op, commit_ts.into())?
            }
            Command::Update { request, op, moment } => {
                self.apply_request(view, request, op, moment)?
            }
            Command::Sweep { commit_ts } => (self.sweep(view, commit_ts)?, Outcome::None),
            Command::ExpireLeases { keyspace, commit_ts, elapsed_ms } => {
                self.advance_to(commit_ts);
                let mut writer =
                    Writer::new(view, (&mut self.ledger, self.level), commit_ts, Source::Request);
                writer.expire_etcd_leases(keyspace, elapsed_ms)?;
                (writer.finish()?, Outcome::None)
            }
            Command::ChangeKeyspace { request, change } => {
                (WriteBatch::default(), self.change_keyspace(view, request, change)?)
            }
            Command::Catalog(catalog) => {
                self.follow(catalog);
                (WriteBatch::default(), Outcome::None)
            }
            Command::Schema(schema) => {
                self.follow_schema(schema);
                (WriteBatch::default(), Outcome::None)
            }
            Command::AcceptLosses(seen) => {
                let accepted = self.ledger.lost.accept(&seen);
                self.ledger.derived.restart_feeds_in(accepted, self.newest);
                (WriteBatch::default(), Outcome::None)
            }
            Command::RaiseBound(raise) => {
                let before = self.bound;
                self.bound = raise.apply(before);
                // Its proposer has not measured the lag, so the next raise must not take a difference for an outage.
                if let Some(time) = &mut self.ledger.time {
                    Arc::make_mut(time).lag_ms = None;
                }
                (WriteBatch::default(), Outcome::BoundRaised { before, bound: self.bound })
            }
            Command::RaiseTime(raise) => {
                let time = Arc::make_mut(self.ledger.time.get_or_insert_default());
                let (before, bound) = time.apply(&raise, self.bound);
                self.bound = bound;
                (WriteBatch::default(), Outcome::BoundRaised { before, bound })
            }
            Command::RaiseWatermark { watermark } => {
                self.watermark = self.watermark.max(watermark);
                self.ripen();
                let watermark = self.watermark;
                (WriteBatch::default(), Outcome::WatermarkRaised { watermark })
            }
            Command::Prepare { request, txn, anchor, part, floor } => {
                (WriteBatch::default(), self.prepare(request, txn, anchor, part, floor))
            }
            Command::Decide { request, txn, decision } => {
                self.decide(view, &request, txn, decision)?
            }
            Command::Finish { txn, outcome } => self.finish(view, txn, outcome)?,
            Command::Forget { txns } => (WriteBatch::default(), Outcome::Forgotten { txns }),
            Command::Meta(command) => {
                let outcome = meta::apply(
                    (&mut self.map, &mut self.ledger.catalog, &mut self.ledger.zones),
                    id.index,
                    command,
                );
                (WriteBatch::default(), outcome)
            }
            // No other node has this log, so there is no hash to compare, and no old version to read.
            Command::Local(command) => {
                self.watermark = Timestamp(id.index.0);
                let local: &mut Local = self.local.get_or_insert_default();
                let (batch, outcome) =
                    local.apply((view, &mut self.ledger.lost), self.watermark, *command)?;
                return Ok((batch, outcome.map_or(Outcome::None, |it| Outcome::Local(it.into()))));
            }
            Command::Configuration(configuration) => {
                // The outcome does not contain the configuration, so it is hashed here.
                match self.level.hashes_state() {
                    true => Digest(&mut hashed).configuration(&configuration),
                    false => codec::encode_into(&configuration, &mut hashed),
                }
                self.configuration = Some(configuration);
                (WriteBatch::default(), Outcome::None)
            }
            Command::Level(level) => {
                let counting = FormatLevel::COUNTS_REPLACED_STRINGS;
                if self.level < counting && level >= counting {
                    self.free_uncounted();
                }
                self.level = self.level.max(level);
                // A shard without keys then needs no sweep.
                Writer::new(view, (&mut self.ledger, self.level), self.newest, Source::Sweep)
                    .count_old_keys()?;
                (WriteBatch::default(), Outcome::LevelRaised { level: self.level })
            }
        };
        self.remove_stale_results(&mut batch);
        self.transactions.note(&outcome);
        self.roll_hash(hashed, &batch, &outcome);
        Ok((batch, outcome))
    }

    /// Like [`answer`], and also for the queries that need the machine.
    ///
    /// # Errors
    /// Those of the view.
    pub fn answer<V: ReadView>(
        &self,
        view: &V,
        query: &Query,
        at: Timestamp,
    ) -> Result<Answer, V::Error> {
        match (query, &self.local) {
            (Query::Local(query), Some(local)) => local.answer(view, query),
            (Query::Select(select, _), _) => select::answer(view, &self.ledger.derived, select, at),
            (Query::Changes(question), _) => self.changes(view, question),
            (Query::Inspect(inspection, _), _) => self.inspect(view, inspection, at),
            (Query::Run(run), _) => {
                let keyspace = self.ledger.catalog.get(run.key.keyspace);
                let default_ttl_ms = keyspace.and_then(|it| it.setting(Setting::DefaultTtlMs));
                query::try_out(view, run, at, default_ttl_ms)
            }
            (Query::Quotas(writes), _) => self.check_quotas(view, writes),
            _ => answer(view, query, at),
        }
    }

    fn advance_to(&mut self, commit_ts: Timestamp) {
        assert!(commit_ts > self.newest, "a shard's writes come in the order of their timestamps");
        self.note_gap(commit_ts);
        self.newest = commit_ts;
    }

    fn sweep<V: ReadView>(
        &mut self,
        view: &V,
        commit_ts: Timestamp,
    ) -> Result<WriteBatch, V::Error> {
        self.advance_to(commit_ts);
        let mut writer =
            Writer::new(view, (&mut self.ledger, self.level), commit_ts, Source::Sweep);
        writer.count_old_keys()?;
        writer.sweep(&self.transactions)?;
        writer.sweep_etcd()?;
        let batch = writer.finish()?;
        self.ripen();
        Ok(batch)
    }

    fn roll_hash(&mut self, mut hashed: Vec<u8>, batch: &WriteBatch, outcome: &Outcome) {
        if self.level.hashes_state() {
            Digest(&mut hashed).entry(self.applied, batch, outcome);
            Digest(&mut hashed).ledger(&self.ledger);
        } else {
            codec::encode_into(&(self.applied, outcome), &mut hashed);
            for write in &batch.writes {
                codec::encode_into(&(&write.key, write.version, &write.value), &mut hashed);
            }
        }
        self.state_hash = xxhash_rust::xxh3::xxh3_64_with_seed(&hashed, self.state_hash);
    }
}

fn push_part<T: serde::Serialize>(part: &T, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    codec::encode_into(part, out);
    let size = u32::try_from(out.len() - start - 4).expect("a part is far smaller than 4 GiB");
    out[start..start + 4].copy_from_slice(&size.to_le_bytes());
}

fn take_part<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], codec::CodecError> {
    let ends_early = || codec::CodecError::Malformed("a part ends early".into());
    let (size, behind) = rest.split_first_chunk::<4>().ok_or_else(ends_early)?;
    let size = usize::try_from(u32::from_le_bytes(*size)).map_err(|_| ends_early())?;
    let (part, behind) = behind.split_at_checked(size).ok_or_else(ends_early)?;
    *rest = behind;
    Ok(part)
}
