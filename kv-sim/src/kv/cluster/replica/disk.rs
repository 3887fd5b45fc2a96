//! The work of a server's disk: one write at a time, for all waiting appends.
//!
//! An append is carried out only when its simulated time is over, so an earlier crash loses it. The
//! same holds for a step that brings the applied state to the disk, and for the chunk of a snapshot.
//! Applying and reading happen in memory, or take a few reads of the disk, and cost no simulated
//! time, unless they have to wait for a snapshot of their shard. On some servers, a client's read that misses the cache
//! waits for its prefetches, as on a slow disk in production.

use std::time::Duration;

use kv_core::node::Arrival;
use kv_core::raft::Role;
use kv_storage::engine::REST_AFTER;
use kv_storage::log::IDLE_BATCH_AFTER;
use kv_storage::scheduler::Results;
use kv_storage::scrub::Scrubbed;
use kv_types::id::{RequestId, SessionId, ShardId};
use kv_types::machine::{CHECKPOINT_ENTRIES, Command, configuration_in};
use kv_types::op::{Key, Value, WriteOp};
use kv_types::storage::{Append, Entry, StorageDamage, StorageReply, StorageRequest};
use kv_types::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Replica;
use crate::engine::{Io, IoToken, Kind, Outbox};
use crate::kv::cluster::release::Release;
use crate::kv::cluster::work::{AnyClient, takes_no_time};
use crate::kv::note::{Applied, Note};

/// Reads a part of the stored data, only to find damage.
type Scrubber = fn(&mut Replica) -> Result<Scrubbed, StorageDamage>;

/// Number of bytes read at once to find damage: a few blocks of the data on such a disk.
const SCRUB_BYTES: u64 = 16 * 1024;
/// Parts of the store that are searched for damage, each at its own pace.
pub(super) const SCRUBBERS: [Scrubber; 2] =
    [|replica| Ok(replica.engine.scrub(SCRUB_BYTES)), |replica| replica.log.scrub(SCRUB_BYTES)];
/// Interval at which a full disk is checked for space.
const SPACE_INTERVAL: Duration = Duration::from_millis(200);
/// The time for which newer users and roles wait for a busy disk: longer than a heartbeat, so that reports fall into
/// it.
const ACCESS_DELAY: Duration = Duration::from_millis(400);
/// The times that prefetches take, in turn. The long one lets other requests overtake.
const PREFETCH_MICROS: [u64; 8] = [100, 150, 100, 300, 100, 150, 100, 4_000];

impl Replica {
    /// Carries out the current work of the disk, as far as the disk lets it, because the process is
    /// about to die.
    pub(in crate::kv) fn crash_during_io(&mut self) {
        let Some((_, work)) = self.in_flight.take() else { return };
        // The process dies in any case, but a real one only if its store reports the failure.
        let attempt = |name: &str, succeeds: &mut dyn FnMut() -> bool| {
            let before: u64 = self.disk.counters().sync_errors;
            if succeeds() && self.disk.counters().sync_errors > before {
                self.probe.on_failure_ignored(name);
            }
        };
        attempt("an append", &mut || {
            self.log.append(&work.log.appends).map_or_else(|error| error.is_retryable(), |_| true)
        });
        attempt("a release", &mut || self.log.release(&work.log.releases).is_ok());
        for request in &work.engine {
            let _ = self.engine.execute(request);
        }
        if work.step {
            attempt("its tables", &mut || self.engine.work().is_ok());
        }
        if let Some(identity) = &work.identity {
            attempt("its identity", &mut || self.identity.store(identity).is_ok());
        }
    }

    pub(super) fn store(&mut self, now: Instant, request: StorageRequest, out: &mut Outbox<Note>) {
        match request {
            StorageRequest::Append(append) => {
                self.record_append(&append, out);
                self.queued.log.append(append);
                self.idle_at = Some(now + IDLE_BATCH_AFTER);
                self.rest_at = Some(now + REST_AFTER);
            }
            StorageRequest::StoreIdentity(identity) => self.queued.identity = Some(identity),
            StorageRequest::Release { shard, floor } => {
                out.record(Kind::StorageRequest, &floor.index.0.to_le_bytes(), || {
                    format!("release {shard} to {floor}")
                });
                self.queued.log.release(shard, floor);
            }
            request if takes_no_time(&request) && !self.must_wait(&request) => {
                self.execute(now, request, out);
            }
            request => self.queued.engine.push(request),
        }
    }

    /// Returns true if something of the request's shard waits for the disk, which it must not
    /// overtake.
    fn must_wait(&self, request: &StorageRequest) -> bool {
        let is_of_shard = |other: &StorageRequest| other.shard() == request.shard();
        let in_flight = self.in_flight.iter().flat_map(|(_, write)| &write.engine);
        in_flight.chain(&self.queued.engine).any(is_of_shard)
    }

    /// Carries out a request of the engine.
    fn execute(&mut self, now: Instant, request: StorageRequest, out: &mut Outbox<Note>) {
        let mut results = Results::default();
        match request {
            StorageRequest::Apply { shard, entries } => {
                results.replies.extend(self.apply(shard, &entries, out))
            }
            StorageRequest::Read(read) => {
                let (first, _) = read.query.bounds();
                out.record(Kind::StorageRequest, &first.bytes, || format!("{read:?}"));
                if self.requests.contains_key(&read.handle) {
                    self.reads.read(now, &mut self.engine, (read, AnyClient), &mut results);
                } else {
                    results.replies.push(self.engine.read(&read));
                }
            }
            request => {
                let shard = request.shard().map_or(0, |shard| shard.0).to_le_bytes();
                out.record(Kind::StorageRequest, &shard, || format!("{request:?}"));
                self.reads.execute(&mut self.engine, &request, &mut results);
                if let StorageRequest::RemoveShard { shard } = request {
                    self.false_hashes.remove(&shard);
                    out.note(Note::Forgotten(shard));
                }
            }
        }
        self.on_results(now, results, out);
    }

    /// Tells the node of the engine's replies, and begins the work that they leave.
    fn on_results(&mut self, now: Instant, results: Results<()>, out: &mut Outbox<Note>) {
        for prefetch in self.reads.take_prefetches() {
            self.prefetch_count += 1;
            let micros: u64 = PREFETCH_MICROS[self.prefetch_count % PREFETCH_MICROS.len()];
            self.prefetches
                .insert((now + Duration::from_micros(micros), self.prefetch_count), prefetch);
        }
        self.queued.step |= self.engine.is_work_due();
        for reply in results.replies {
            if let StorageReply::Read { result, .. } = &reply {
                self.scratch.clear();
                kv_types::codec::encode_into(&result.as_ref().ok(), &mut self.scratch);
                out.record(Kind::StorageResult, &self.scratch, || format!("{reply:?}"));
            }
            record_snapshot(&reply, out);
            self.stored(now, [reply]);
        }
    }

    /// Runs the prefetches whose time is over.
    pub(super) fn check_prefetches(&mut self, now: Instant, out: &mut Outbox<Note>) {
        while let Some(due) = self.prefetches.first_entry().filter(|first| first.key().0 <= now) {
            let (id, prefetch) = due.remove();
            prefetch.run();
            let mut results = Results::default();
            self.reads.on_prefetched(now, &mut self.engine, id, &mut results);
            self.on_results(now, results, out);
        }
    }

    fn apply(
        &mut self,
        shard: ShardId,
        entries: &[Entry],
        out: &mut Outbox<Note>,
    ) -> Option<StorageReply> {
        if self.release == Release::Previous {
            entries.iter().for_each(|entry| self.check_known(entry));
        }
        if let Some(admission) = &self.admission {
            admission.on_applied(entries);
        }
        let other = self.misapplied(shard, entries);
        if other.is_some() {
            self.misapplies = false;
            out.note(Note::Misapplied(shard));
        }
        let mut reply = self.engine.apply(shard, other.as_deref().unwrap_or(entries));
        let StorageReply::Applied { applied, outcomes, states, .. } = &mut reply else {
            return Some(reply);
        };
        let count: usize = entries.partition_point(|entry| entry.id.index <= applied.index);
        // The shard is stalled.
        if count == 0 && !entries.is_empty() {
            return Some(reply);
        }
        let entries: &[Entry] = &entries[..count];
        self.probe.on_applied(shard, entries, outcomes);
        if self.false_hashes.contains(&shard) {
            states.iter_mut().for_each(|state| state.hash = !state.hash);
        }
        let configuration = |entry: &Entry| Some((entry.id, configuration_in(&entry.payload)?));
        let configurations = entries.iter().filter_map(configuration).collect();
        let hash = |payload: &[u8]| xxh3_64_with_seed(payload, 0);
        let entries: Vec<_> =
            entries.iter().map(|entry| (entry.id, hash(&entry.payload))).collect();
        let state_hash = self.engine.state_hash(shard);
        let last = entries.last().map(|(id, _)| id.index.0).unwrap_or_default();
        out.record(Kind::StorageRequest, &last.to_le_bytes(), || {
            format!("apply {shard} to {last}")
        });
        out.record(Kind::StorageResult, &state_hash.to_le_bytes(), || {
            format!("applied {shard}, state {state_hash:016x}")
        });
        let has_lost = self.engine.machine(shard).is_some_and(|it| !it.lost().is_empty());
        let state_hash: Option<u64> = (!has_lost).then_some(state_hash);
        out.note(Note::Applied(Applied { shard, entries, configurations, state_hash }));
        Some(reply)
    }

    /// An entry that an earlier release does not know would end its process, at every start again.
    fn check_known(&self, entry: &Entry) {
        let level = Command::decode(&entry.payload).map(|command| command.level());
        let is_known = level.as_ref().is_ok_and(|level| *level <= self.release.newest());
        assert!(is_known, "an entry that this release cannot read: {level:?}");
    }

    /// Replacement for entries with a write after which replicas are compared: a write that no
    /// client has made. Elsewhere the difference would be found as well, but clients might read it
    /// before. For the same reason a leader keeps its data, and only its hashes go wrong. None for a
    /// replica that is being filled.
    fn misapplied(&mut self, shard: ShardId, entries: &[Entry]) -> Option<Vec<Entry>> {
        if !self.misapplies {
            return None;
        }
        let is_checkpoint = |entry: &Entry| entry.id.index.0.is_multiple_of(CHECKPOINT_ENTRIES);
        let at = entries.iter().position(is_checkpoint)?;
        let Ok(Command::Write { request, commit_ts, .. }) = Command::decode(&entries[at].payload)
        else {
            return None;
        };
        let shards = self.node.status().shards;
        let status = shards.into_iter().find(|status| status.shard == shard)?;
        if status.is_suspect {
            return None;
        }
        if status.role == Role::Leader {
            return self.false_hashes.insert(shard).then(|| entries.to_vec());
        }
        let session = SessionId { nonce: !request.session.nonce, ..request.session };
        let request = RequestId { session, sequence: 1, acked_below: 1 };
        let op = WriteOp::Put { key: Key::new("misapplied"), value: Value::string("a lie") };
        let mut entries = entries.to_vec();
        entries[at].payload = Command::Write { request, op, commit_ts }.encode().into();
        Some(entries)
    }

    fn record_append(&mut self, append: &Append, out: &mut Outbox<Note>) {
        self.scratch.clear();
        for write in &append.writes {
            kv_types::codec::encode_into(write, &mut self.scratch);
        }
        out.record(Kind::StorageRequest, &self.scratch, || format!("{append:?}"));
    }

    /// Starts the waiting work, if the disk is free. All waiting appends share one sync.
    pub(super) fn start_io(&mut self, out: &mut Outbox<Note>) {
        if self.in_flight.is_some() || self.queued.is_empty() || self.retry_at.is_some() {
            return;
        }
        let work = self.queued.take_one_write();
        self.last_token += 1;
        let token = IoToken(self.last_token);
        out.start_io(Io { token, bytes: work.bytes() as u64, sync: true });
        self.in_flight = Some((token, work));
    }

    /// Does the disk's work when its simulated time is over, and tells the node.
    pub(super) fn finish_io(&mut self, now: Instant, token: IoToken, out: &mut Outbox<Note>) {
        if token.0 <= self.void_token {
            return;
        }
        let Some((expected, work)) = self.in_flight.take() else {
            panic!("{token:?} was not started");
        };
        assert_eq!(token, expected, "one storage operation is out at a time");
        if let Some(identity) = &work.identity {
            let reply = self.identity.store(identity).expect("the disk takes the identity");
            self.stored(now, [reply]);
        }
        if work.idle_batch {
            self.log.write_idle_batch().expect("the disk takes an empty batch");
        }
        let releases = match self.log.append(&work.log.appends) {
            Ok(replies) => {
                self.appended(now, replies, out);
                work.log.releases
            }
            Err(error) if error.is_retryable() => {
                out.record(Kind::StorageResult, &[], || "no room for appends".into());
                self.retry_at = Some(now + SPACE_INTERVAL);
                self.queued.log.put_back(work.log)
            }
            Err(error) => panic!("the disk takes appends: {error}"),
        };
        let damage = self.log.release(&releases).expect("the disk takes releases");
        damage.into_iter().for_each(|damage| self.stored(now, [damage]));
        work.engine.into_iter().for_each(|request| self.execute(now, request, out));
        if work.step {
            self.step_engine(now, out);
        }
        self.look_at_space(now);
    }

    fn appended(&mut self, now: Instant, replies: Vec<StorageReply>, out: &mut Outbox<Note>) {
        for reply in &replies {
            if let StorageReply::Appended { id, .. } = reply {
                let id = id.0;
                out.record(Kind::StorageResult, &id.to_le_bytes(), || format!("durable: a{id}"));
            }
        }
        self.stored(now, replies);
    }

    fn step_engine(&mut self, now: Instant, out: &mut Outbox<Note>) {
        let replies = self.engine.work().expect("the disk takes tables");
        for reply in replies {
            if let StorageReply::Flushed { applied } = &reply {
                let indexes: Vec<u8> =
                    applied.values().flat_map(|applied| applied.index.0.to_le_bytes()).collect();
                out.record(Kind::StorageResult, &indexes, || format!("flushed: {applied:?}"));
            }
            record_snapshot(&reply, out);
            self.stored(now, [reply]);
        }
        if self.engine.is_full() {
            self.retry_at.get_or_insert(now + SPACE_INTERVAL);
        }
        self.queued.step |= self.engine.is_work_due();
    }

    pub(super) fn store_access(&mut self, now: Instant) {
        let Some(access) = self.node.unstored_access().cloned() else { return };
        // Only the disks of some servers are slow, so that the others can have a change long before.
        let delay: Duration = ACCESS_DELAY * (self.node.identity().node.0 % 2) as u32;
        if *self.access_at.get_or_insert(now + delay) <= now {
            self.access_at = None;
            if kv_storage::access::write(&self.disk, &access).is_ok() {
                self.step(now, [Arrival::Access(Some(access))]);
            }
        }
    }

    pub(super) fn look_at_space(&mut self, now: Instant) {
        let changed = self.log.look_at_space().expect("the disk knows its free space");
        self.engine.look_at_space();
        self.queued.step |= self.engine.is_work_due();
        if !changed.is_empty() {
            self.stored(now, changed);
            // A full disk is looked at until it has room.
            self.space_at = Some(now + SPACE_INTERVAL);
        }
    }

    pub(super) fn check_space(&mut self, now: Instant) {
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
        }
        if self.space_at.is_some_and(|at| at <= now) {
            self.space_at = self.log.is_full().then(|| now + SPACE_INTERVAL);
            self.look_at_space(now);
        }
    }

    /// Reads the next part of the stored data, if it is due, and tells the node of damage.
    pub(super) fn check_scrub(&mut self, now: Instant, out: &mut Outbox<Note>) {
        for (at, scrub) in SCRUBBERS.into_iter().enumerate() {
            if self.scrub_at[at].is_none_or(|due| now < due) {
                continue;
            }
            self.scrub_at[at] = match scrub(self) {
                Ok(scrubbed) => Some(now + scrubbed.pause(self.scrub_period)),
                Err(damage) => {
                    out.record(Kind::StorageResult, &damage.offset.to_le_bytes(), || {
                        format!("nobody has missed it yet: {damage}")
                    });
                    self.stored(now, [StorageReply::Decayed(damage)]);
                    None
                }
            };
            self.queued.step |= self.engine.is_work_due();
        }
    }

    pub(super) fn check_idle(&mut self, now: Instant) {
        if self.idle_at.is_some_and(|at| at <= now) {
            self.idle_at = None;
            self.queued.idle_batch = self.log.owes_idle_batch();
        }
        if self.rest_at.take_if(|at| *at <= now).is_some() {
            self.engine.rest();
            self.queued.step |= self.engine.is_work_due();
        }
    }
}

/// Records an answer about snapshots.
fn record_snapshot(reply: &StorageReply, out: &mut Outbox<Note>) {
    let number = match reply {
        StorageReply::SnapshotOpened { id } | StorageReply::SnapshotInstalled { id, .. } => {
            id.last.index.0
        }
        StorageReply::SnapshotRead { chunk, .. } => {
            chunk.as_ref().map_or(0, |chunk| chunk.checksum)
        }
        StorageReply::ChunkStaged { sequence, .. } => *sequence,
        StorageReply::ShardRemoved { shard } => shard.0.into(),
        _ => return,
    };
    out.record(Kind::StorageResult, &number.to_le_bytes(), || format!("{reply:?}"));
}
