//! The node's disk.
//!
//! Two threads work on it. The *log's* thread owns the log: it takes all appends that have piled up
//! during the previous sync, writes them as one batch, syncs once and answers them all: *group
//! commit*. The busier the node, the more appends share a sync. The *engine's* thread owns the
//! applied state. It applies entries, reads, and sends and receives snapshots. Between two requests
//! it brings the applied state to the disk, in steps, so that neither a slow read nor a compaction
//! ever delays a heartbeat.
//!
//! Waking a thread and being woken by it takes longer than a read from memory, and nearly as long as the
//! sync of a fast disk. So the executor does small work *in place* while the thread is idle and such work
//! has been quick ([`shared`]). The calls of the store, and their order, are the same either way.
//!
//! While the disk is slow, [`readers`] bring the blocks for the reads of clients into the cache, many at a time.
//!
//! From time to time each thread reads a part of its data only to find damage.
//!
//! The identity is written once in a node's life, on the executor's thread.
//!
//! A write or sync that fails stops the process. The content of the disk is unknown then, and a
//! node that went on could acknowledge writes that a crash takes back; recovery sorts this out at
//! the next start. A full disk is no failure: appends wait for room, and everything goes on when
//! there is some.

mod engine;
mod log;
mod metrics;
mod pace;
mod readers;
mod runs;
mod shared;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kv_storage::identity::IdentityFile;
use kv_storage::scheduler::{LogQueue, Results};
use kv_storage::vfs::{OsVfs, Vfs};
use kv_storage::writer::LogWriter;
use kv_storage::{OpenOptions, Opened};
use kv_types::access::Access;
use kv_types::cluster::Identity;
use kv_types::id::Incarnation;
use kv_types::runs::Runs;
use kv_types::storage::{Read, Recovered, Reopen, StorageReply, StorageRequest};
use tokio::sync::mpsc::UnboundedSender;

use crate::config::settings::Settings;
use crate::error::{ExitCode, NodeError, chain};
use crate::net::replies::{Held, Mailbox, MemoryBudget};
use crate::runtime::{open_files, random};
use engine::{EnginePart, EngineWork};
use log::LogPart;
pub(crate) use metrics::DiskMetrics;
use pace::Pace;
use readers::Readers;
use runs::RunsWriter;
use shared::Shared;

/// Interval at which a full disk is checked for space, and an append without room is tried again.
const SPACE_INTERVAL: Duration = Duration::from_millis(200);

/// The most bytes that the executor writes or applies itself in one go.
const IN_PLACE_BYTES_MAX: usize = 256 * 1024;

/// Results of one turn of a disk thread.
pub(crate) type Answers = Results<Held>;

/// Channel for the answers of the disk's threads.
pub(crate) type Replies = UnboundedSender<Answers>;

/// The executor's end of the disk.
#[derive(Debug)]
pub(crate) struct Disk {
    identity: IdentityFile,
    log: Shared<LogPart>,
    engine: Shared<EnginePart>,
    /// Requests for the engine, which wait for [`Disk::run_engine`].
    gathered: Vec<EngineWork>,
    /// The same for the log.
    unlogged: LogQueue,
    /// The run that the opening has begun, with the place of the log, until the node takes it.
    pub(crate) begun: Option<(Runs, u64)>,
    /// True if the directory has data but had no file `RUNS`, as after a deliberate rollback.
    pub(crate) is_copy: bool,
    runs: RunsWriter,
    /// The directory, for the file of the users and roles.
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) metrics: Arc<DiskMetrics>,
}

/// Opens the data directory and starts the disk's threads, whose answers go to `replies`. Their
/// reads for clients take memory from `reply_budget`. `reopen` is the request of a node that ran on the
/// directory before.
///
/// # Errors
/// [`NodeError`] if the directory cannot be used. *No data was changed.*
pub(crate) fn open(
    settings: &Settings,
    replies: Replies,
    (reply_budget, metrics): (Arc<MemoryBudget>, Arc<DiskMetrics>),
    reopen: Option<Reopen>,
) -> Result<(Recovered, Disk), NodeError> {
    let path = || settings.data_dir.clone();
    let directory =
        OsVfs::new(path()).map_err(|source| NodeError::DataDir { path: path(), source })?;
    let vfs: Arc<dyn Vfs> = Arc::new(directory.clone().observed_by(metrics.clone()));
    let drawn: u64 = random::number()?;
    let incarnation = settings.place.map_or(Incarnation(drawn), |place| place.incarnation(drawn));
    let name = settings.cluster_name.clone();
    let options = OpenOptions {
        reopen,
        tree: settings.memory.tree().with_reserve(settings.disk_reserve_bytes),
        table_files_max: open_files::tables_max(),
        ..OpenOptions::new(name, settings.id(), incarnation)
    };
    let opened = kv_storage::open(vfs.clone(), options)
        .map_err(|source| NodeError::Open { path: path(), source })?;
    let begun = kv_storage::runs::begin(&*vfs, &opened, random::number()? as u32)
        .inspect_err(|error| {
            tracing::warn!("cannot detect copied data directories until the next start: {error}")
        })
        .ok();
    let is_first_run = begun.as_ref().is_some_and(|(runs, _)| runs.past.is_empty());
    let is_copy = is_first_run && opened.recovered.identity.cluster.is_some();
    let (Opened { recovered, log, engine, identity, lock_gap }, runs) =
        (opened, RunsWriter::start(vfs.clone())?);
    if let Err(error) = directory.make_private() {
        tracing::warn!(
            "cannot restrict the permissions of {}, so other local users may read it: {error}",
            settings.data_dir.display()
        );
    }
    if let Some(error) = lock_gap {
        tracing::warn!(
            "the file system of {} does not support locks across machines ({error}); if it is shared, make \
             sure that no other machine starts a node on this directory",
            settings.data_dir.display()
        );
    }
    let log = LogWriter::new(log, Arc::clone(&vfs), settings.disk_reserve_bytes);
    let (id, pace) = (settings.id(), || Pace::new(settings.scrub_period));
    let log = Shared::start(format!("log-{id}"), |_| LogPart::new(log, pace(), replies.clone()))?;
    let engine = Shared::start(format!("engine-{id}"), |sink| {
        let readers = Readers::new(sink, Arc::clone(&metrics));
        EnginePart::new(engine, pace(), (reply_budget, replies), (readers, Arc::clone(&metrics)))
    })?;
    Ok((
        recovered,
        Disk {
            identity,
            log,
            engine,
            gathered: Vec::new(),
            unlogged: LogQueue::default(),
            begun,
            runs,
            is_copy,
            vfs,
            metrics,
        },
    ))
}

impl Disk {
    /// Takes a request. Only the identity is stored and answered at once.
    pub(crate) fn execute(&mut self, request: StorageRequest) -> Option<StorageReply> {
        match request {
            StorageRequest::Append(append) => self.unlogged.append(append),
            StorageRequest::Release { shard, floor } => self.unlogged.release(shard, floor),
            StorageRequest::StoreIdentity(identity) => {
                return Some(self.identity.store(&identity).unwrap_or_else(|error| stop(&error)));
            }
            StorageRequest::Apply { .. }
            | StorageRequest::Read(_)
            | StorageRequest::OpenSnapshot { .. }
            | StorageRequest::ReadSnapshot { .. }
            | StorageRequest::CloseSnapshot { .. }
            | StorageRequest::StageChunk { .. }
            | StorageRequest::InstallSnapshot { .. }
            | StorageRequest::DropStaged { .. }
            | StorageRequest::CopyRange { .. }
            | StorageRequest::RepairRange { .. }
            | StorageRequest::Yield { .. }
            | StorageRequest::Thaw { .. }
            | StorageRequest::AbandonRange { .. }
            | StorageRequest::Measure { .. }
            | StorageRequest::EvictIfLarger(_)
            | StorageRequest::Compact
            | StorageRequest::RemoveShard { .. } => {
                self.gathered.push(EngineWork::Request(request));
            }
        }
        None
    }

    /// Like [`Disk::execute`], for a read or scan that a client waits for. The read is put off
    /// until there is memory for the answer.
    pub(crate) fn read_for(&mut self, client: Arc<Mailbox>, read: Read) {
        self.gathered.push(EngineWork::ClientRead(read, client));
    }

    /// The users and roles with which a node starts; none if it must ask the others.
    pub(crate) fn first_access(
        &self,
        settings: &Settings,
        identity: &Identity,
    ) -> Result<Option<Arc<Access>>, NodeError> {
        let access = kv_storage::access::begin(&*self.vfs, identity, settings.security.is_strict());
        access
            .map(|it| it.map(Arc::new))
            .map_err(|source| NodeError::DataDir { path: settings.data_dir.clone(), source })
    }

    /// Stores the runs soon.
    pub(crate) fn remember(&self, runs: Runs) {
        self.runs.write(runs);
    }

    /// Returns whether requests wait for [`Disk::run_log`].
    pub(crate) fn owes_log(&self) -> bool {
        !self.unlogged.is_empty()
    }

    /// Does the work for the log in place, or hands it over. Returns whether it is answered.
    pub(crate) fn run_log(&mut self, writes_in_place: bool) -> bool {
        let is_done: bool = writes_in_place
            && (self.unlogged.only().zip(self.log.borrow()))
                .is_some_and(|(write, mut log)| log.try_in_place(write));
        if is_done {
            self.unlogged.take();
        } else if !self.unlogged.is_empty() {
            self.log.hand_over(std::iter::from_fn(|| self.unlogged.take()).collect());
        }
        is_done
    }

    /// The same for the engine.
    pub(crate) fn run_engine(&mut self, writes_in_place: bool) -> bool {
        if self.gathered.is_empty() {
            return false;
        }
        let is_done = self
            .engine
            .borrow()
            .is_some_and(|mut it| it.try_in_place(&mut self.gathered, writes_in_place));
        if !is_done {
            self.engine.hand_over(std::mem::take(&mut self.gathered));
        }
        is_done
    }

    /// Tells the engine that there may be memory for the answers of waiting reads.
    pub(crate) fn look_for_memory(&self) {
        self.engine.hand_over(Vec::new());
    }

    /// Lets the threads finish their work. Appends that find no room are dropped; they were never confirmed.
    pub(crate) fn close(mut self) {
        self.run_log(false);
        self.runs.close();
        self.log.close();
        self.engine.close();
    }
}

fn answer(to: &Replies, replies: Vec<StorageReply>) {
    if !replies.is_empty() {
        // An executor that has gone needs no answer.
        let _ = to.send(Answers { replies, held: Vec::new() });
    }
}

fn stop(error: &dyn std::error::Error) -> ! {
    tracing::error!(
        "cannot write to the disk: {}; the process is exiting because the state on disk is unknown. Fix the \
         disk, then restart the node",
        chain(error)
    );
    crate::observe::logging::finish();
    std::process::exit(ExitCode::Io as i32)
}

/// A directory for the data of several nodes, removed when it is closed.
pub(crate) fn temporary_dir() -> io::Result<tempfile::TempDir> {
    tempfile::Builder::new().prefix("kv-node-dev-").tempdir()
}
