//! The threads that read blocks from a slow disk, so that the engine's thread does not have to.

use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use kv_storage::lsm::Prefetch;
use kv_storage::scheduler::ReadId;

use super::engine::EngineWork;
use super::metrics::DiskMetrics;
use super::shared::Sink;

/// The reads that are under way at a time. At 0.5 ms each, that is 32,000 per second.
const THREAD_COUNT: u32 = 16;

type Job = (ReadId, Prefetch);

/// The pool. Its threads start with the first prefetch, and end after the pool.
#[derive(Debug)]
pub(super) struct Readers {
    jobs: Option<Sender<Job>>,
    engine: Sink<EngineWork>,
    metrics: Arc<DiskMetrics>,
}

impl Readers {
    pub(super) fn new(engine: Sink<EngineWork>, metrics: Arc<DiskMetrics>) -> Self {
        Self { jobs: None, engine, metrics }
    }

    pub(super) fn submit(&mut self, job: Job) {
        let jobs: &Sender<Job> =
            self.jobs.get_or_insert_with(|| start(&self.engine, &self.metrics));
        // Without any thread, the engine ends up reading for itself.
        if let Err(mpsc::SendError((id, _))) = jobs.send(job) {
            self.engine.send(vec![EngineWork::Prefetched(id)]);
        }
    }
}

fn start(engine: &Sink<EngineWork>, metrics: &Arc<DiskMetrics>) -> Sender<Job> {
    let (sender, jobs) = mpsc::channel();
    let jobs: Arc<Mutex<Receiver<Job>>> = Arc::new(Mutex::new(jobs));
    for number in 0..THREAD_COUNT {
        let (jobs, engine, metrics) = (Arc::clone(&jobs), engine.clone(), Arc::clone(metrics));
        let builder = thread::Builder::new().name(format!("reader-{number}"));
        if let Err(error) = builder.spawn(move || run(&jobs, &engine, &metrics)) {
            tracing::warn!("only {number} of {THREAD_COUNT} threads read from the disk: {error}");
            break;
        }
    }
    sender
}

fn run(jobs: &Mutex<Receiver<Job>>, engine: &Sink<EngineWork>, metrics: &DiskMetrics) {
    loop {
        // The lock ends with this statement.
        let job = jobs.lock().unwrap_or_else(PoisonError::into_inner).recv();
        let Ok((id, prefetch)) = job else { return };
        let began = Instant::now();
        prefetch.run();
        metrics.add_read_load(began.elapsed() / THREAD_COUNT);
        engine.send(vec![EngineWork::Prefetched(id)]);
    }
}
