//! `kv verify`: [records](recorder) what concurrent clients see of a running [server](target) while a user's command
//! injects [faults], checks that with kv-check, and [reports](report).

mod faults;
mod recorder;
mod report;
mod service;
mod target;

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum as _;
use kv_types::rng::Rng;

use crate::args::{VerifyArgs, Workload};
use crate::exit::ExitCode;
use crate::failure::Failure;
use crate::job::Signals;
use crate::redis::Tested;
use crate::session::Session;
use crate::{etcd, notation, output, progress};
use faults::Faults;
use recorder::{Counts, Recorder, Worker};
use report::{Checked, Verdict};
use service::Service;
pub(crate) use target::{Step, Target, Unsuccessful};

/// The histories stay in memory, so a long test paces its clients to about this many operations per workload.
const OPERATIONS_MAX: f64 = 500_000.0;
/// The least mean pause between two operations of a client, and the pause after one that has failed.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);
/// The least time for which the final reads and the cleanup wait for a server to come back.
const RECOVERY_MIN: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval of progress lines where there is no terminal for a bar.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const DELETE_BATCH_KEYS: usize = 500;

pub(crate) fn run(
    session: &Session,
    args: &VerifyArgs,
    out: &mut dyn Write,
) -> Result<ExitCode, Failure> {
    if session.client.store().is_guarded() {
        return Err(Failure::Usage(
            "verify uses keys of its own, which no lock protects; omit --guard".into(),
        ));
    }
    args.out.as_deref().map_or(Ok(()), prepare_directory)?;
    if session.client.store().is_eventual() {
        return Err(Failure::Usage(
            "an eventual keyspace promises neither linearizability nor transactions; verify a strict one".into(),
        ));
    }
    let seed: u64 = RandomState::new().hash_one(std::process::id());
    let prefix: String = format!("kv-verify/{seed:016x}/");
    let connect = |number: usize| -> Result<Box<dyn Target>, Failure> {
        Ok(match &args.url {
            Some(url) if etcd::is_url(url) => {
                Box::new(etcd::Remote::new(url, &args.tls, session.time_limit)?.for_client(number))
            }
            Some(url) => Box::new(Tested::new(url, &args.tls, session.time_limit, number)?),
            None => Box::new(session.another_client()?),
        })
    };
    // A delete needs the same permission as a write, and leaves nothing behind if the test cannot start.
    let mut cleaner: Box<dyn Target> = connect(0)?;
    let probe = cleaner.get(&prefix).and_then(|_| cleaner.delete(std::slice::from_ref(&prefix)));
    probe.map_err(|error| *error.failure)?;
    if args.workload != Some(Workload::Register) {
        cleaner.transact(&[Step::Read(prefix.clone())]).map_err(|error| *error.failure)?;
    }

    let mut servers: Vec<Box<dyn Target>> = match &args.url {
        Some(url) if etcd::is_url(url) => {
            boxed(etcd::Remote::new(url, &args.tls, session.time_limit)?.one_for_each_server())
        }
        Some(url) => {
            boxed(Tested::new(url, &args.tls, session.time_limit, 0)?.one_for_each_server())
        }
        None => Vec::new(),
    };
    // Clients would fall back to the other servers, and the test would pass without this one.
    for server in &mut servers {
        server.delete(std::slice::from_ref(&prefix)).map_err(|error| *error.failure)?;
    }
    if servers.len() as u64 > args.clients {
        return Err(Failure::Usage(format!(
            "each server needs a client; pass --clients {}",
            servers.len()
        )));
    }
    // Some Redis-compatible servers and proxies have no WATCH.
    let has_cas =
        args.workload != Some(Workload::Transactions) && cleaner.cas(&prefix, "0", "0").is_ok();
    if !has_cas && args.workload != Some(Workload::Transactions) {
        output::warn(
            session,
            "the server has rejected a compare-and-swap, so the test does without",
        );
    }

    let workloads = Workload::value_variants()
        .iter()
        .filter(|it| args.workload.is_none_or(|only| only == **it));
    let recorders: Vec<Recorder> =
        workloads.map(|workload| Recorder::new(*workload, &prefix, has_cas)).collect();
    let places = recorders.iter().flat_map(|recorder| (0..args.clients).map(move |_| recorder));
    let mut workers: Vec<Worker<'_>> = places
        .enumerate()
        .map(|(number, it)| Ok(it.worker(connect(number)?)))
        .collect::<Result<_, Failure>>()?;
    let signals = Signals::catch()
        .map_err(|error| Failure::Usage(format!("cannot handle signals: {error}")))?;
    let (fault_count, load_end, mut problem) =
        load(session, args, (&recorders, &mut workers), &signals, seed);

    let measured: Vec<(Counts, Service)> =
        recorders.iter().map(|it| (it.counts(), it.service(load_end))).collect();
    let mut patience =
        Patience { time: session.time_limit.max(RECOVERY_MIN), signals: &signals, is_over: false };
    // Only these reads expose a write that was lost after the last random read of its key.
    for (recorder, workers) in recorders.iter().zip(workers.chunks_mut(args.clients as usize)) {
        if !recorder.keys().iter().all(|key| patience.retry(|| workers[0].read(key))) {
            let why: String = recorder.take_last_error();
            problem.get_or_insert_with(|| format!("the keys could not be read at the end{why}"));
        }
    }
    let keys: Vec<String> = recorders.iter().flat_map(Recorder::keys).collect();
    if !keys.chunks(DELETE_BATCH_KEYS).all(|keys| patience.retry(|| cleaner.delete(keys).is_ok())) {
        problem.get_or_insert_with(|| "the server no longer accepted writes at the end".into());
        output::warn(
            session,
            &format!(
                "the test's keys could not be removed; delete all keys that start with {prefix}"
            ),
        );
    }

    // After a split brain, each server has keys of its own.
    for server in servers.iter_mut().skip(1) {
        _ = keys.chunks(DELETE_BATCH_KEYS).try_for_each(|keys| server.delete(keys));
    }

    let check = |(recorder, measured)| Checked::new(recorder, measured, args, problem.as_deref());
    let all: Vec<Checked> = recorders.iter().zip(measured).map(check).collect();
    let saved: io::Result<Option<PathBuf>> = save(args, &all);
    let directory: Option<&Path> = saved.as_ref().ok().and_then(Option::as_deref);
    let code: ExitCode = report::print(&all, fault_count, directory, session.style, out)?;
    match saved {
        Err(error) if code == ExitCode::Done => Err(Failure::Output(io::Error::other(format!(
            "the histories could not be saved: {error}"
        )))),
        Err(error) => {
            output::warn(session, &format!("the histories could not be saved: {error}"));
            Ok(code)
        }
        Ok(_) => Ok(code),
    }
}

/// Fails before the test, not after it, if its files cannot be written.
fn prepare_directory(directory: &Path) -> Result<(), Failure> {
    fs::create_dir_all(directory)
        .and_then(|()| tempfile::tempfile_in(directory))
        .and_then(|_| set_aside_results(directory))
        .map_err(|error| {
            Failure::Usage(format!("cannot write {}: {error}", notation::path(directory)))
        })
}

/// Moves the files of an earlier test to a new subdirectory. They must not pass for the results of this one, but may be
/// the only evidence of a violation.
fn set_aside_results(directory: &Path) -> io::Result<()> {
    let names: Vec<&str> =
        report::FILES.into_iter().filter(|name| directory.join(name).exists()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let mut candidates = (1_u64..).map(|number| directory.join(format!("earlier-{number}")));
    let earlier: PathBuf =
        candidates.find(|path| !path.exists()).expect("the candidates never end");
    fs::create_dir(&earlier)?;
    names.iter().try_for_each(|name| fs::rename(directory.join(name), earlier.join(name)))
}

/// A violation may never happen again, so its evidence is saved even if nobody has asked for it.
fn save(args: &VerifyArgs, all: &[Checked]) -> io::Result<Option<PathBuf>> {
    let directory: PathBuf = match &args.out {
        Some(directory) => directory.clone(),
        None if all.iter().all(|it| it.verdict != Verdict::Violation) => return Ok(None),
        None => tempfile::Builder::new().prefix("kv-verify-").tempdir()?.keep(),
    };
    report::write_files(&directory, all).map(|()| Some(directory))
}

fn boxed(targets: Vec<impl Target + 'static>) -> Vec<Box<dyn Target>> {
    targets.into_iter().map(|target| Box::new(target) as Box<dyn Target>).collect()
}

/// Runs the clients and the faults. Returns the number of faults, the end of the load, and any reason why the run
/// cannot pass.
fn load(
    session: &Session,
    args: &VerifyArgs,
    (recorders, workers): (&[Recorder], &mut [Worker<'_>]),
    signals: &Signals,
    seed: u64,
) -> (u64, Instant, Option<String>) {
    let (began, length) = (Instant::now(), Duration::from_secs(args.seconds));
    let pause: Duration = length.mul_f64(args.clients as f64 / OPERATIONS_MAX).max(PAUSE_MIN);
    let mut faults = Faults::new(args.fault.as_deref(), args.fault_interval, length, recorders);
    let (is_over, mut end, mut interruption) = (AtomicBool::new(false), began + length, None);
    let load_end = thread::scope(|scope| {
        for (number, worker) in workers.iter_mut().enumerate() {
            let (is_over, mut rng) =
                (&is_over, Rng::fork(seed.wrapping_add(number as u64), "verify"));
            scope.spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let mean: Duration = if worker.operate(&mut rng) {
                        pause
                    } else {
                        pause.max(PAUSE_AFTER_FAILURE)
                    };
                    thread::sleep(rng.duration(Duration::ZERO, 2 * mean));
                }
            });
        }
        let bar = progress::bar(session.style.format, "seconds", Some(args.seconds));
        let mut log_at: Instant = began + LOG_INTERVAL;
        while faults.poll(end) || Instant::now() < end && faults.problem.is_none() {
            thread::sleep(POLL_INTERVAL);
            bar.set_position(began.elapsed().as_secs());
            if let Some(signal) = signals.take() {
                faults.interrupt(session, interruption.is_some());
                (end, interruption) = (
                    end.min(Instant::now()),
                    Some(format!("the test was interrupted by {signal}")),
                );
            }
            if Instant::now() >= log_at && !io::stderr().is_terminal() {
                log_at += LOG_INTERVAL;
                let ok: u64 = recorders.iter().map(|recorder| recorder.counts().ok).sum();
                let (seconds, rounds) = (began.elapsed().as_secs(), faults.round_count);
                session.remark(&format!(
                    "{seconds} of {} s: {ok} operations succeeded, {rounds} faults",
                    args.seconds
                ));
            }
        }
        is_over.store(true, Ordering::Relaxed);
        Instant::now()
    });
    (faults.round_count, load_end, faults.problem.or(interruption))
}

/// Waits for a server to recover, but only once: after it has given up, each further step gets one attempt.
struct Patience<'a> {
    time: Duration,
    signals: &'a Signals,
    is_over: bool,
}

impl Patience<'_> {
    fn retry(&mut self, mut attempt: impl FnMut() -> bool) -> bool {
        let began = Instant::now();
        while !attempt() {
            self.is_over |= began.elapsed() >= self.time || self.signals.take().is_some();
            if self.is_over {
                return false;
            }
            thread::sleep(PAUSE_AFTER_FAILURE);
        }
        true
    }
}
