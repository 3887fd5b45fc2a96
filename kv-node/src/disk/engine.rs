//! The work on the applied state.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kv_storage::UnknownVersion;
use kv_storage::engine::{Engine, REST_AFTER};
use kv_storage::lsm::TreeError;
use kv_storage::scheduler::{ReadId, ReadQueue};
use kv_storage::scrub::SCRUB_BYTES;
use kv_types::id::ShardId;
use kv_types::index::{Select, Selection};
use kv_types::machine::Query;
use kv_types::storage::{Read, StorageRequest};

use super::metrics::DiskMetrics;
use super::pace::Pace;
use super::readers::Readers;
use super::shared::{Gauge, Part};
use super::{Answers, Replies, SPACE_INTERVAL, answer, stop};
use crate::error::ExitCode;
use crate::net::replies::{Mailbox, MemoryBudget, Reader};

/// Pause between two steps of background work while no requests arrive.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// Number of reads in a row that may delay a step.
const READS_PER_STEP: usize = 256;

/// The rest after a step that could have waited, as a multiple of its length, while clients are active.
const REST_FACTOR: u32 = 12;
/// The longest such rest, and the time for which clients count as active after a request.
const REST_MAX: Duration = Duration::from_millis(100);

/// The most entries and reads that the executor carries out itself in one go.
const IN_PLACE_MAX: usize = 256;

/// The most rows of an index that count as one read: a shard's share of a usual page, which is mostly empty.
const LIGHT_ROWS_MAX: u32 = 100;

/// The keys of a batch that count as one read.
const KEYS_PER_READ: usize = 4;

/// The time of an entry or a read that finds everything in memory.
const QUICK: Duration = Duration::from_micros(40);

/// Longest interval between two checks of the reads that wait for memory.
const MEMORY_INTERVAL: Duration = Duration::from_millis(50);

/// Interval between two checks of the free space, and two updates of the metrics.
const STATS_INTERVAL: Duration = Duration::from_secs(1);

/// Work for the engine.
#[derive(Debug)]
pub(super) enum EngineWork {
    /// A request that is carried out at once.
    Request(StorageRequest),
    /// A read that may have to wait.
    ClientRead(Read, Arc<Mailbox>),
    /// A prefetch for such a read has ended.
    Prefetched(ReadId),
}

impl EngineWork {
    /// Returns true if it adds nothing that must be brought to the disk.
    fn only_reads(&self) -> bool {
        let Self::Request(request) = self else { return true };
        matches!(
            request,
            StorageRequest::Read(_)
                | StorageRequest::OpenSnapshot { .. }
                | StorageRequest::ReadSnapshot { .. }
                | StorageRequest::CloseSnapshot { .. }
        )
    }
}

/// The applied state, and what goes with it.
#[derive(Debug)]
pub(super) struct EnginePart {
    engine: Engine,
    pace: Pace,
    reads: ReadQueue<Reader>,
    readers: Readers,
    reply_budget: Arc<MemoryBudget>,
    metrics: Arc<DiskMetrics>,
    /// The origin of the times that `reads` gets.
    started_at: Instant,
    stats_at: Instant,
    replies: Replies,
    gauge: Gauge,
    /// Reads since the last step.
    read_count: usize,
    asked_at: Instant,
    rest_until: Instant,
    /// True if the thread knows of no background work.
    is_asleep: bool,
}

/// The number of entries and reads, unless the work is of a kind that may take long.
fn light_count(work: &[EngineWork]) -> Option<usize> {
    let (mut count, mut bytes) = (0, 0);
    for work in work {
        let query: &Query = match work {
            EngineWork::Request(StorageRequest::Apply { shard, entries })
                if *shard != ShardId::LOCAL =>
            {
                count += entries.len();
                bytes += entries.iter().map(|entry| entry.payload.len()).sum::<usize>();
                continue;
            }
            EngineWork::Request(StorageRequest::Read(read)) | EngineWork::ClientRead(read, _) => {
                &read.query
            }
            EngineWork::Request(_) | EngineWork::Prefetched(_) => return None,
        };
        count += match query {
            Query::Gets(keys) => keys.len().div_ceil(KEYS_PER_READ),
            Query::Selects(select, shards) if is_light_select(select) => shards.len(),
            query if is_light(query) => 1,
            _ => return None,
        };
    }
    (bytes <= super::IN_PLACE_BYTES_MAX).then_some(count)
}

/// Returns whether a read is of a few keys, or of a few rows of an index.
fn is_light(query: &Query) -> bool {
    if let Query::Fetch(fetch) = query {
        return fetch.keys.len() <= LIGHT_ROWS_MAX as usize;
    }
    let Query::Select(select, _) = query else {
        return matches!(query, Query::Get { .. } | Query::Run(_));
    };
    is_light_select(select)
}

fn is_light_select(select: &Select) -> bool {
    match &select.what {
        Selection::Rows { limit, .. } => limit.rows <= LIGHT_ROWS_MAX,
        Selection::Holders { values, .. } => values.len() == 1,
        _ => false,
    }
}

impl EnginePart {
    pub(super) fn new(
        mut engine: Engine,
        pace: Pace,
        (reply_budget, replies): (Arc<MemoryBudget>, Replies),
        (readers, metrics): (Readers, Arc<DiskMetrics>),
    ) -> Self {
        engine.scrub_from(pace.position());
        let (reads, gauge, now) = (ReadQueue::default(), Gauge::default(), Instant::now());
        Self {
            engine,
            pace,
            reads,
            readers,
            reply_budget,
            metrics,
            started_at: now,
            stats_at: now,
            replies,
            gauge,
            read_count: 0,
            asked_at: now,
            rest_until: now,
            is_asleep: false,
        }
    }

    /// Takes the work and does it on the caller's thread, if that promises to be quick. Returns whether
    /// nothing is left for the engine's thread.
    pub(super) fn try_in_place(&mut self, work: &mut Vec<EngineWork>, may_write: bool) -> bool {
        let writes = !work.iter().all(EngineWork::only_reads);
        if !self.gauge.is_quick()
            || (writes && !may_write)
            || self.engine.is_memtable_full()
            || light_count(work).is_none_or(|count| count > IN_PLACE_MAX)
        {
            return false;
        }
        self.carry_out(work);
        !self.reads.awaits_memory() && !(self.is_asleep && self.engine.is_work_due())
    }

    /// Returns the number of answers.
    fn carry_out(&mut self, work: &mut Vec<EngineWork>) -> usize {
        let (began, count, mut answers) = (Instant::now(), light_count(work), Answers::default());
        let now = kv_types::time::Instant::ZERO + (began - self.started_at);
        self.reads.defers_misses = self.metrics.are_reads_slow();
        if self.reads.awaits_memory() {
            self.reads.serve(now, &mut self.engine, &mut answers);
        }
        answers.replies.reserve(work.len());
        for work in work.drain(..) {
            let (reads, engine) = (&mut self.reads, &mut self.engine);
            match work {
                EngineWork::Request(request) => reads.execute(engine, &request, &mut answers),
                EngineWork::ClientRead(read, client) => {
                    reads.read(now, engine, (read, Reader(client)), &mut answers)
                }
                EngineWork::Prefetched(id) => reads.on_prefetched(now, engine, id, &mut answers),
            }
        }
        for job in self.reads.take_prefetches() {
            self.readers.submit(job);
        }
        if let Some(version) = self.engine.unknown_version() {
            refuse(version);
        }
        let answer_count = answers.replies.len();
        if answer_count > 0 {
            self.asked_at = Instant::now();
            if let Some(count) = count {
                self.gauge.note(began, self.asked_at, QUICK * count as u32);
            }
            // An executor that has gone needs no answer.
            let _ = self.replies.send(answers);
        }
        answer_count
    }

    /// Returns true if a waiting read can be served. If not, [`MemoryBudget::freed`] tells when to check again.
    fn look_for_memory(&self) -> bool {
        if !self.reads.awaits_memory() {
            return false;
        }
        // The order matters: memory that is given back after the check is then reported.
        self.reply_budget.want();
        self.reads.can_serve()
    }

    fn step(&mut self) {
        if !self.engine.can_work_wait() {
            self.work();
            // A node that leads all shards applies something before nearly every step.
            if !self.engine.is_reclaiming() {
                return;
            }
        }
        let now: Instant = Instant::now();
        if now < self.rest_until {
            return;
        }
        self.work();
        if now < self.asked_at + REST_MAX {
            self.rest_until = now + (now.elapsed() * REST_FACTOR).min(REST_MAX);
        }
        if now > self.asked_at + REST_AFTER {
            self.engine.rest();
        }
    }

    fn work(&mut self) {
        self.read_count = 0;
        answer(&self.replies, self.engine.work().unwrap_or_else(|error| end(&error)));
    }
}

impl Part for EnginePart {
    type Work = EngineWork;

    fn turn(&mut self, mut work: Vec<EngineWork>) -> Duration {
        let began = Instant::now();
        let only_reads = work.iter().all(EngineWork::only_reads);
        let answer_count = self.carry_out(&mut work);
        if only_reads {
            self.metrics.add_read_load(began.elapsed());
        }
        if began >= self.stats_at {
            self.stats_at = began + STATS_INTERVAL;
            self.engine.look_at_space();
            self.metrics.set_tree(self.engine.stats().unwrap_or_default());
        }
        let is_behind = self.look_for_memory();
        self.read_count += answer_count;
        // Clients wait for reads, so these delay a step of background work, but not for ever: what
        // was applied must reach the disk.
        if answer_count == 0 || !only_reads || self.read_count >= READS_PER_STEP {
            self.step();
        }
        if self.pace.patience().is_zero() {
            self.pace.note(Ok(self.engine.scrub(SCRUB_BYTES)));
            if let Some(version) = self.engine.unknown_version() {
                refuse(version);
            }
        }
        self.is_asleep = !self.engine.is_work_due();
        // Reads that can be served come first; then a full disk, which must be checked for space;
        // then the engine's own work.
        let patience = if is_behind {
            Duration::ZERO
        } else if self.engine.is_full() {
            SPACE_INTERVAL
        } else if self.is_asleep {
            self.pace.patience().min(REST_AFTER / 5)
        } else {
            STEP_PAUSE
        };
        if self.reads.awaits_memory() { patience.min(MEMORY_INTERVAL) } else { patience }
    }
}

/// Ends the process after a failed step.
fn end(error: &TreeError) -> ! {
    match error {
        TreeError::UnknownVersion(version) => refuse(version),
        error => stop(error),
    }
}

/// Ends the process because of data in a format that this program does not know. The data stay as
/// they are.
fn refuse(version: &UnknownVersion) -> ! {
    tracing::error!(
        "a later version of kv-node wrote the data, and nothing was changed: start the node with that \
         version: {version}"
    );
    crate::observe::logging::finish();
    std::process::exit(ExitCode::Config as i32)
}

#[cfg(test)]
mod tests {
    use kv_storage::OpenOptions;
    use kv_storage::vfs::OsVfs;
    use kv_types::id::{Incarnation, LogId, NodeId, RequestId, SessionId, Timestamp};
    use kv_types::level::FormatLevel;
    use kv_types::machine::Command;
    use kv_types::op::{Key, Value, WriteOp};
    use kv_types::storage::Entry;

    use super::*;

    const FULL: ShardId = ShardId(1);
    const BUSY: ShardId = ShardId(2);
    const KEYS: u32 = 8_000;

    fn apply(engine: &mut Engine, shard: ShardId, command: impl FnOnce(u64) -> Command) {
        let index: u64 = engine.applied(shard).index.next().0;
        let entry = Entry { id: LogId::new(1, index), payload: command(index).encode().into() };
        engine.apply(shard, &[entry]);
    }

    fn write(engine: &mut Engine, shard: ShardId, op: WriteOp) {
        let session = SessionId { opened_ts: Timestamp(1), nonce: 7 };
        apply(engine, shard, |index| {
            let request = RequestId { session, sequence: index, acked_below: index };
            Command::Write { request, op, commit_ts: Timestamp(index) }
        });
    }

    fn put(key: u32) -> WriteOp {
        WriteOp::Put { key: Key::new(key.to_string()), value: Value::string("v".repeat(500)) }
    }

    /// Removes 4 MB, and lets a small write precede each of the next steps.
    fn assert_freed_under_writes(remove: fn(&mut Engine)) {
        let dir = tempfile::tempdir().unwrap();
        let vfs = Arc::new(OsVfs::new(dir.path().to_owned()).unwrap());
        let options = OpenOptions::new("kv", NodeId(1), Incarnation(1));
        let mut engine: Engine = kv_storage::open(vfs, options).unwrap().engine;
        apply(&mut engine, FULL, |_| Command::Level(FormatLevel::NEWEST));
        (0..KEYS).for_each(|key| write(&mut engine, FULL, put(key)));
        // A table of one shard would go as a whole.
        write(&mut engine, BUSY, put(0));
        engine.flush().unwrap();
        remove(&mut engine);
        engine.flush().unwrap();
        let bytes = |engine: &Engine| engine.stats().unwrap().level_bytes.iter().sum::<u64>();
        assert!(bytes(&engine) > 4_000_000);

        let (replies, _answers) = tokio::sync::mpsc::unbounded_channel();
        let (pace, budget) = (Pace::new(Duration::from_secs(86_400)), MemoryBudget::new(256 << 20));
        let readers = Readers::new(Default::default(), Arc::default());
        let mut part =
            EnginePart::new(engine, pace, (Arc::new(budget), replies), (readers, Arc::default()));
        for _ in 0..100 {
            write(&mut part.engine, BUSY, put(0));
            part.rest_until = Instant::now();
            part.step();
        }
        assert!(bytes(&part.engine) < 100_000, "{} bytes stay", bytes(&part.engine));
        assert!(!part.engine.is_reclaiming());
    }

    #[test]
    fn deleted_keys_give_their_space_back_at_a_node_that_applies_without_pause() {
        assert_freed_under_writes(|engine| {
            for key in 0..KEYS {
                write(engine, FULL, WriteOp::Delete { key: Key::new(key.to_string()) });
            }
            apply(engine, FULL, |index| Command::RaiseWatermark { watermark: Timestamp(index) });
        });
    }

    #[test]
    fn a_removed_shard_gives_its_space_back_at_a_node_that_applies_without_pause() {
        assert_freed_under_writes(|engine| _ = engine.remove_shard(FULL));
    }
}
